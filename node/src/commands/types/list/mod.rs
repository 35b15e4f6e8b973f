//! Lists. Effects say what happened at which end, or at which index; when the last element goes, so does the key.

mod blocking;
mod blocking_rows;
mod ends;
mod middle;
mod moves;
mod positions;
mod read;
mod rows;

pub(crate) use blocking_rows::ROWS as BLOCKING_ROWS;
pub(super) use ends::mpop_count;
pub(super) use read::{between, between_places};
pub(crate) use rows::ROWS;

use crate::commands::Args;
use crate::key::Key;
use crate::resp::Error;
use crate::store::Data;
use crate::store::events::Class;
use crate::store::object::End;

/// Raises the event of a push.
#[inline]
fn notify_push(data: &Data<'_>, key: Key<'_>, end: End) {
    data.notify(Class::LIST, if end == End::Left { "lpush" } else { "rpush" }, key);
}

/// Raises the events of a pop.
#[inline]
fn notify_pop(data: &mut Data<'_>, key: Key<'_>, end: End) {
    data.notify_removal(Class::LIST, if end == End::Left { "lpop" } else { "rpop" }, key);
}

/// An argument that names an end.
fn end(args: Args<'_>, i: usize) -> Result<End, Error> {
    if args.is(i, "LEFT") {
        Ok(End::Left)
    } else if args.is(i, "RIGHT") {
        Ok(End::Right)
    } else {
        Err(Error::Syntax)
    }
}
