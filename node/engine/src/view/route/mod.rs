//! What a client is told about a slot that this node does not serve: Redis' decision order and Redis' words.
//!
//! The fast path asks one byte under the lane lock; only what is not plainly served comes here. Keys in different slots
//! were refused before (CROSSSLOT). [`decide`] is pure: view, command, connection in, error out.

use super::{Reached, View};
use crate::resp::Error;
use crate::store::Access;
use capstan_proto::migration::Mark;
use capstan_proto::slot::Slot;

/// What a command does to data, as far as routing cares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// Only reads.
    Read,
    /// Writes, or may.
    Write,
}

/// What the connection said about replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// READONLY: reads may come from a replica.
    ReadReplicas,
    /// Only primaries.
    PrimariesOnly,
}

/// Why a command does not run here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// Nobody owns the slot.
    Unowned,
    /// The cluster is down, or this node has no lease.
    Down,
    /// The cluster is down and would answer reads.
    DownForWrites,
    /// The primary of the slot's shard serves it.
    Moved(capstan_proto::ids::NodeId),
    /// The slot is open: this primary has what is not here.
    Ask(capstan_proto::ids::NodeId),
    /// The slot is open, and some of the keys are here.
    Split,
}

impl Refusal {
    /// In Redis' words.
    #[must_use]
    pub fn error<'a>(self, view: &View, slot: Slot, reached: impl Into<Reached<'a>>) -> Error {
        let Reached { ip, is_tls } = reached.into();
        match self {
            Self::Unowned => Error::SlotNotServed,
            Self::Down => Error::ClusterDown,
            Self::DownForWrites => Error::ClusterDownReadsOnly,
            Self::Split => Error::TryAgain,
            Self::Moved(to) | Self::Ask(to) => match view.topology().nodes.get(&to) {
                Some(node) => {
                    // An empty host: the client keeps the one that it used.
                    let (host, port) = (
                        view.endpoint(node, &ip).unwrap_or_default().into(),
                        node.addresses.port_for(is_tls),
                    );
                    match matches!(self, Self::Ask(_)) {
                        true => Error::Ask { slot, host, port },
                        false => Error::Moved { slot, host, port },
                    }
                }
                None => Error::ClusterDown,
            },
        }
    }
}

/// Redis' order: unowned, cluster down, served by a replica if the connection wishes, moved.
pub fn decide(view: &View, slot: Slot, access: Access, intent: Intent, wish: Wish) -> Result<(), Refusal> {
    let Some(shard) = view.owner(slot) else { return Err(Refusal::Unowned) };
    let is_primary_here = view.leads(shard);
    // Without a lease this node is as good as down for its own slots; for those of others it still knows the way.
    if !view.is_up() || is_primary_here {
        return match (view.reads_when_down(), intent, is_primary_here) {
            (false, _, _) => Err(Refusal::Down),
            (true, Intent::Write, _) => Err(Refusal::DownForWrites),
            (true, Intent::Read, true) => Ok(()),
            (true, Intent::Read, false) => elsewhere(view, shard, access, intent, wish),
        };
    }
    elsewhere(view, shard, access, intent, wish)
}

fn elsewhere(
    view: &View,
    shard: &capstan_proto::topology::ShardRow,
    access: Access,
    intent: Intent,
    wish: Wish,
) -> Result<(), Refusal> {
    // A replica that holds no complete copy would answer "missing" for keys that are there.
    let reads_here = intent == Intent::Read && wish == Wish::ReadReplicas && view.is_whole_replica();
    match access {
        Access::Replica if reads_here && shard.replicas.contains(&view.me()) => Ok(()),
        // An earlier life of this node is the primary: until the promotion of this one there is nowhere to go.
        _ if shard.primary == view.me() => Err(Refusal::Down),
        Access::Replica
        | Access::Elsewhere
        | Access::Staged
        | Access::Mine
        | Access::Migrating
        | Access::Importing
        | Access::Held
        | Access::Unassigned => Err(Refusal::Moved(shard.primary)),
    }
}

/// What of a command's keys is here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Found {
    /// One at least.
    pub some_here: bool,
    /// One at least is not.
    pub some_missing: bool,
    /// There are different ones.
    pub are_several: bool,
}

/// What becomes of a command on an open slot: its owner serves what it still has, and its next owner those who were sent on to
/// it, unless only a part of several keys is here.
pub fn decide_open(
    view: &View,
    slot: Slot,
    access: Access,
    found: Found,
    sent_on: bool,
) -> Result<(), Refusal> {
    let Found { some_here, some_missing, are_several } = found;
    if access == Access::Importing {
        return match (sent_on, are_several && some_missing) {
            (true, true) => Err(Refusal::Split),
            (true, false) => Ok(()),
            (false, _) => decide(view, slot, access, Intent::Write, Wish::PrimariesOnly),
        };
    }
    if access != Access::Migrating || !some_missing {
        return Ok(());
    }
    let mark = view.shard().and_then(|shard| view.topology().open.get(&(slot, shard.id)));
    match mark {
        Some(Mark::Migrating { to }) if !some_here => {
            let next = view.topology().shards.get(to);
            Err(next.map_or(Refusal::Down, |shard| Refusal::Ask(shard.primary)))
        }
        // Without a mark it has been closed at this moment.
        Some(Mark::Migrating { .. } | Mark::Importing { .. }) | None => Err(Refusal::Split),
    }
}

#[cfg(test)]
mod tests;
