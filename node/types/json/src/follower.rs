//! Turns a change into the command that makes it on a Redis server.

use crate::change::{Action, Change};
use crate::limits::PATH_BYTES_MAX;
use crate::location::{Location, Step};
use crate::packed;
use crate::text::write::{to_text, write_string};
use crate::value::{Json, Text};
use capstan_node_datatype::{NoCommand, SendCommand};

/// Sends the command for `change`. Fails only if no path expresses its location.
pub(crate) fn send_change(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
    // JSON.DEL deletes the key with the root's last element, which JSON.ARRPOP does not.
    let popped = match (change.location.split_last(), change.action) {
        (Some((Location::ROOT, Step::Index(index))), Action::Delete) => Some(index),
        _ => None,
    };
    let path = bracket_path(if popped.is_some() { Location::ROOT } else { change.location })?;
    let digits = |number: usize| number.to_string().into_bytes();
    let texts = |values| packed::values(values).map(|value| to_text(Json::Packed(value)));
    let (name, args): (&str, Vec<Vec<u8>>) = match change.action {
        Action::Replace(value) | Action::Put(value) => ("JSON.SET", texts(value).collect()),
        Action::Delete if let Some(index) = popped => ("JSON.ARRPOP", vec![digits(index)]),
        Action::Delete => ("JSON.DEL", Vec::new()),
        Action::Append(elements) => ("JSON.ARRAPPEND", texts(elements).collect()),
        Action::Insert { index, elements } => {
            ("JSON.ARRINSERT", std::iter::once(digits(index)).chain(texts(elements)).collect())
        }
        Action::Trim { start, end } => ("JSON.ARRTRIM", vec![digits(start), digits(end.saturating_sub(1))]),
        Action::AppendText(text) => {
            let mut quoted = Vec::new();
            write_string(Text::new(text), &mut quoted);
            ("JSON.STRAPPEND", vec![quoted])
        }
    };
    let words = [name.as_bytes(), key, &path].into_iter().chain(args.iter().map(Vec::as_slice));
    send(&words.collect::<Vec<_>>());
    Ok(())
}

/// Returns a path such as `$["a"][0]`. It has no escapes, because Redis' writes take them literally. So it
/// cannot express a name with a backslash, or with both kinds of quotes.
fn bracket_path(location: Location<'_>) -> Result<Vec<u8>, NoCommand> {
    let mut path = vec![b'$'];
    for step in location.steps() {
        path.push(b'[');
        match step {
            Step::Index(index) => path.extend_from_slice(itoa::Buffer::new().format(index).as_bytes()),
            Step::Name(name) if name.contains(&b'\\') => return Err(NoCommand),
            Step::Name(name) => {
                let quote = br#""'"#.iter().copied().find(|quote| !name.contains(quote)).ok_or(NoCommand)?;
                path.push(quote);
                path.extend_from_slice(name);
                path.push(quote);
            }
        }
        path.push(b']');
    }
    if path.len() > PATH_BYTES_MAX { Err(NoCommand) } else { Ok(path) }
}
