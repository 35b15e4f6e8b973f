//! The list commands. Each effect describes a change at one end or at an index. Removing the last element
//! deletes the key.

mod blocking;
mod blocking_rows;
mod ends;
mod middle;
mod move_many;
mod move_many_rows;
mod moves;
mod positions;
mod read;
mod rows;

pub(crate) use blocking_rows::ROWS as BLOCKING_ROWS;
pub(super) use ends::mpop_count;
pub(crate) use move_many_rows::ROWS as MOVE_MANY_ROWS;
pub(super) use read::{inside_range, resolve_range};
pub(crate) use rows::ROWS;

use crate::commands::Args;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::Data;
use capstan_node_store::events::Class;
use capstan_node_store::object::End;

/// Raises the keyspace event for a push.
#[inline]
fn notify_push(data: &Data<'_>, key: Key<'_>, end: End) {
    data.notify(Class::LIST, if end == End::Left { "lpush" } else { "rpush" }, key);
}

/// Raises the keyspace events for a pop, including `del` if the list is now empty.
#[inline]
fn notify_pop(data: &mut Data<'_>, key: Key<'_>, end: End) {
    data.notify_removal(Class::LIST, if end == End::Left { "lpop" } else { "rpop" }, key);
}

/// Parses argument `i` as LEFT or RIGHT.
fn end(args: Args<'_>, i: usize) -> Result<End, Error> {
    if args.is(i, "LEFT") {
        Ok(End::Left)
    } else if args.is(i, "RIGHT") {
        Ok(End::Right)
    } else {
        Err(Error::Syntax)
    }
}
