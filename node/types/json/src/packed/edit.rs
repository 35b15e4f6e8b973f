//! Changes a packed value in place, and corrects the headers of the containers around the change.

use super::{Child, Form, Header, append_string, find, size, size_of_first, values};
use crate::change::Action;
use crate::location::{Location, Step};
use crate::value::Text;
use capstan_node_datatype::memory::allocation_size;
use std::ops::Range;

/// Replaces `range` of `buffer` with `bytes`. The buffer grows by size classes, which wastes no memory and
/// still makes appending take constant time on average.
#[inline]
pub(super) fn replace(buffer: &mut Vec<u8>, range: Range<usize>, bytes: &[u8]) {
    let (old_len, end) = (buffer.len(), range.start + bytes.len());
    if end != range.end {
        let new_len = old_len - range.len() + bytes.len();
        if new_len > buffer.capacity() {
            buffer.reserve_exact(allocation_size(new_len) - old_len);
        }
        buffer.resize(new_len.max(old_len), 0);
        buffer.copy_within(range.end..old_len, end);
        buffer.truncate(new_len);
    }
    buffer[range.start..end].copy_from_slice(bytes);
}

/// Applies `action` at `location` within the value that starts at the offset `at`. Returns `None`, and
/// changes nothing, if the action does not fit the value.
pub(crate) fn edit(
    buffer: &mut Vec<u8>,
    at: usize,
    location: Location<'_>,
    action: Action<'_>,
) -> Option<()> {
    if let (true, Action::Replace(value) | Action::Put(value)) = (location.is_root(), action) {
        let end = at + size(&buffer[at..]);
        replace(buffer, at..end, value);
        return Some(());
    }
    let (mut header, header_bytes) = Header::read(&buffer[at..])?;
    let (old_len, body) = (buffer.len(), at + header_bytes..at + header_bytes + header.body_bytes);
    match location.split_first() {
        None => edit_body(buffer, body, &mut header, action)?,
        Some((step, rest)) => match (find(&buffer[at..], step), step, action) {
            (Some(child), _, Action::Delete) if rest.is_root() => {
                delete_child(&mut header, buffer, at, body.end, &child);
            }
            (Some(child), ..) => edit(buffer, at + child.value.start, rest, action)?,
            (None, Step::Name(name), Action::Put(value)) if rest.is_root() && header.form == Form::Object => {
                let mut member = Vec::with_capacity(name.len() + value.len() + 16);
                append_string(Text::new(name), &mut member);
                member.extend_from_slice(value);
                replace(buffer, body.end..body.end, &member);
                header.items += 2;
            }
            (None, ..) => return None,
        },
    }
    header.body_bytes = header.body_bytes + buffer.len() - old_len;
    replace(buffer, at..at + header_bytes, &header.encode());
    Some(())
}

/// Applies an action on a whole array or string. Updates `header`, except for the size of the body.
fn edit_body(
    buffer: &mut Vec<u8>,
    body: Range<usize>,
    header: &mut Header,
    action: Action<'_>,
) -> Option<()> {
    let offset_of = |buffer: &[u8], index| body.start + size_of_first(&buffer[body.start..], index);
    match (header.form, action) {
        (Form::Array, Action::Append(elements)) => {
            replace(buffer, body.end..body.end, elements);
            header.items += values(elements).count();
        }
        (Form::Array, Action::Insert { index, elements }) if index <= header.items => {
            let at = offset_of(buffer, index);
            replace(buffer, at..at, elements);
            header.items += values(elements).count();
        }
        (Form::Array, Action::Trim { start, end }) if start < end && end <= header.items => {
            let kept = offset_of(buffer, start)..offset_of(buffer, end);
            replace(buffer, kept.end..body.end, &[]);
            replace(buffer, body.start..kept.start, &[]);
            header.items = end - start;
        }
        (Form::Plain | Form::Escaped, Action::AppendText(text)) => {
            replace(buffer, body.end..body.end, text);
            if !Text::new(text).is_plain {
                header.form = Form::Escaped;
            }
        }
        _ => return None,
    }
    Some(())
}

/// Removes `child` from the container at `at..end`. An object's last member moves into the gap.
fn delete_child(header: &mut Header, buffer: &mut Vec<u8>, at: usize, end: usize, child: &Child) {
    let gap = at + child.start..at + child.value.end;
    if header.form == Form::Object {
        let following = &mut buffer[gap.end..end];
        let sizes = values(following).map(<[u8]>::len);
        let (name_bytes, value_bytes) = sizes.fold((0, 0), |(_, previous), size| (previous, size));
        following.rotate_right(name_bytes + value_bytes);
        header.items -= 1;
    }
    header.items -= 1;
    replace(buffer, gap, &[]);
}
