//! Stores consumers' active times next to a stream of type 19, which has no field for them.
//!
//! Type 21 has such a field, but Redis 7.0 cannot read it, and would reject every payload or file with a
//! consumer whose last read found nothing. So the times are stored where other servers ignore them: in an
//! auxiliary field before the key in a file, and after the value in a payload. Each consumer takes eight
//! bytes, ordered by group name and then by consumer name.

use super::{NONE, oldest_form};
use crate::Entry;
use crate::object::Object;
use crate::object::stream::{Activity, Change};
use crate::rdb::{FormatError, form, output};

/// The name of the RDB auxiliary field that holds the active times of a stream's consumers.
pub(in crate::rdb) const FIELD: &[u8] = b"capstan-active-times";

/// Returns the encoded name and value of the auxiliary field that holds the active times of a stream's
/// consumers. Returns `None` if `entry` is not a stream, or its own encoding preserves those times.
pub(in crate::rdb) fn field(entry: &Entry) -> Option<Vec<u8>> {
    let Some(Object::Stream(stream)) = entry.object() else { return None };
    let all = || stream.groups().flat_map(|(_, group)| group.consumers()).map(|(_, it)| it.activity);
    (oldest_form(stream) == form::STREAM_2 && all().any(|it| it.active != Some(it.seen))).then_some(())?;
    let times: Vec<u8> = all().flat_map(|it| it.active.unwrap_or(NONE).to_le_bytes()).collect();
    let mut out = Vec::new();
    output::plain(&mut out, FIELD);
    output::text(&mut out, &times);
    Some(out)
}

/// Sets the active times of a stream's consumers from `times`, the value of the auxiliary field that `field`
/// encodes.
pub(in crate::rdb) fn restore(entry: &mut Entry, times: &[u8]) -> Result<(), FormatError> {
    const MISMATCH: FormatError =
        FormatError::Corrupt("the active times do not match the consumers of a stream");
    let Some(Object::Stream(stream)) = entry.object_mut() else { return Err(MISMATCH) };
    let groups: Vec<Vec<u8>> = stream.groups().map(|(name, _)| name.to_vec()).collect();
    let (times, rest) = times.as_chunks::<8>();
    let mut times = times.iter().map(|time| u64::from_le_bytes(*time));
    for group in &groups {
        let consumers = stream.group(group).into_iter().flat_map(|group| group.consumers());
        let consumers: Vec<_> = consumers.map(|(name, it)| (name.to_vec(), it.activity.seen)).collect();
        for (name, seen) in &consumers {
            let active = Some(times.next().ok_or(MISMATCH)?).filter(|time| *time != NONE);
            stream.apply(Change::Consumer { group, name, activity: Activity { seen: *seen, active } });
        }
    }
    if times.next().is_none() && rest.is_empty() { Ok(()) } else { Err(MISMATCH) }
}
