//! Function libraries in the cluster state. `capstan_proto::library` validates a change, which becomes one
//! row per changed library.

use super::State;
use super::change::{Change, EventText};
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::library::{Conflict, Function, Library, LibraryChange, Scope};
use capstan_proto::topology::{Row, Topology};
use std::sync::Arc;

pub(super) fn judge(state: &State, change: &LibraryChange) -> Result<Change, Rejection> {
    super::pairing::check_own_definitions(&state.topology)?;
    let before = &state.topology.libraries;
    let after = before.after(change, Scope::Cluster).map_err(|conflict| rejection(&conflict))?;
    let (mut rows, mut told) = (Vec::new(), Vec::new());
    for gone in before.iter().filter(|library| after.get(&library.name).is_none()) {
        told.push(format!("deleted function library {}", gone.name));
        rows.push(Row::LibraryGone(gone.name.clone()));
    }
    for library in after.iter().filter(|library| before.get(&library.name) != Some(*library)) {
        let verb = if before.get(&library.name).is_some() { "replaced" } else { "loaded" };
        told.push(format!("{verb} function library {} ({} bytes)", library.name, library.code.len()));
        rows.push(Row::Library(Arc::clone(library)));
    }
    if rows.is_empty() {
        return Ok(Change::nothing(Done::Updated));
    }
    Ok(Change::with_event(
        Done::Updated,
        rows,
        EventText::plain(Kind::LibrariesChanged, told.join(", "), Subject::default()),
    ))
}

fn rejection(conflict: &Conflict) -> Rejection {
    let code = match conflict {
        Conflict::LibraryExists(_) => "LIBRARYEXISTS",
        Conflict::FunctionExists(_) => "FUNCTIONEXISTS",
        Conflict::NotFound => "UNKNOWNLIBRARY",
        Conflict::TooLarge { .. } => "FULL",
    };
    // Truncate the text, because rejections are remembered and a name can be as long as a whole library.
    let text = super::history::clip(&conflict.to_string(), super::history::WHY_MAX);
    Rejection::InWords { code: code.to_owned(), redis: Some(text.clone()), text }
}

/// Returns the row for the undo log that reverses a change to the function library `name`. The row omits the
/// library's code, because a few large libraries would otherwise fill the undo log.
pub(super) fn undo_row(before: &Topology, name: &str) -> Row {
    let Some(library) = before.libraries.get(name) else { return Row::LibraryGone(name.to_owned()) };
    let named = |function: &Function| Function { description: None, ..function.clone() };
    let functions = library.functions.iter().map(named).collect();
    Row::Library(Arc::new(Library { name: name.to_owned(), code: Vec::new(), functions }))
}
