//! Replays the writes of a Redis with `json-auto-create-deep-paths yes`, which creates the missing members of a path.
//!
//! Redis logs such a write unchanged, and an append-only file does not have the setting. But a write that changes
//! nothing is not logged. So if the one location of a logged write is missing, its server has created it. That does
//! not follow for a path with several matches, or for JSON.MSET, whose other parts may be the reason for the entry.

use super::plan::Targets;
use super::update::write;
use crate::change::{Action, Event};
use crate::location::{Location, Step};
use crate::packed::EMPTY_OBJECT;
use crate::path::{Path, PathText};
use crate::tree::Document;
use crate::value::{Json, Shape};
use capstan_node_datatype::command::{Context, IfMissing, Outcome};
use capstan_node_datatype::erased::AnyValue;
use capstan_node_datatype::resp::key::Key;
use std::borrow::Cow;

/// Returns how many of `names` lead from `value` to existing members, if the next one is missing from an object.
fn existing_levels(mut value: Json<'_>, names: &[Cow<'_, str>]) -> Option<usize> {
    for (level, name) in names.iter().enumerate() {
        let Shape::Object(_) = value.shape() else { return None };
        let Some(member) = value.child(Step::Name(name.as_bytes())) else { return Some(level) };
        value = member;
    }
    None
}

/// In a replay, creates the missing objects on a `path` with one match at most. The last member gets the packed value
/// `initial`. Without one, the caller stores that member, and a missing key is created too.
pub(super) fn create_in_replay(
    ctx: &mut Context<'_>,
    key: Key<'_>,
    path: PathText<'_>,
    initial: Option<&[u8]>,
) -> Outcome {
    if !ctx.node.replays_deep_paths() {
        return Ok(());
    }
    let (start, names) = path.parse()?.into_start_and_names();
    if names.is_empty() || !start.is_definite() {
        return Ok(());
    }
    write(ctx, key, Event::Set, IfMissing::Create, |root, plan| {
        let (mut location, existing) = match root {
            Some(root) => {
                let starts = Targets::find(root, &start)?;
                let Some((location, value)) = starts.iter().next() else { return Ok(()) };
                let Some(existing) = existing_levels(value, &names) else { return Ok(()) };
                (location.0.to_vec(), existing)
            }
            None if start.is_root() && initial.is_none() => {
                plan.push(Location::ROOT, Action::Replace(EMPTY_OBJECT))?;
                (Vec::new(), 0)
            }
            None => return Ok(()),
        };
        for (level, name) in names.iter().enumerate() {
            Step::Name(name.as_bytes()).append_to(&mut location);
            let value = if level + 1 < names.len() { Some(EMPTY_OBJECT) } else { initial };
            if let Some(value) = value.filter(|_| level >= existing) {
                plan.push(Location(&location), Action::Put(value))?;
            }
        }
        Ok(())
    })
}

/// Returns whether `path` names one member of an object that `document` lacks, but could have.
pub fn lacks_parent(document: AnyValue<'_>, path: &[u8]) -> bool {
    lacks_member(document, path, |start, names| if start.is_definite() { names.saturating_sub(1) } else { 0 })
}

/// Returns whether the write `command`, in lower case, has a `path` with several matches, and would create further
/// ones in `document` with `json-auto-create-deep-paths yes`.
pub fn depends_on_deep_paths(command: &str, document: AnyValue<'_>, path: &[u8]) -> bool {
    let creating = [
        "json.set",
        "json.mset",
        "json.merge",
        "json.arrappend",
        "json.arrinsert",
        "json.numincrby",
        "json.strappend",
    ];
    creating.contains(&command)
        && lacks_member(document, path, |start, names| if start.is_definite() { 0 } else { names })
}

/// Returns whether an object lacks one of the names at the end of `path`. `checked` gets the path before those names
/// and their number, and returns how many of the first ones count.
fn lacks_member(document: AnyValue<'_>, path: &[u8], checked: fn(&Path<'_>, usize) -> usize) -> bool {
    let path = str::from_utf8(path).ok().and_then(|text| PathText(text).parse().ok());
    let (Some(root), Some(path)) = (document.view::<Document>().flatten(), path) else { return false };
    let (start, mut names) = path.into_start_and_names();
    names.truncate(checked(&start, names.len()));
    !names.is_empty()
        && Targets::find(root, &start)
            .is_ok_and(|starts| starts.iter().any(|(_, value)| existing_levels(value, &names).is_some()))
}
