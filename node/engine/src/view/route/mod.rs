//! Chooses the reply for a slot that this node does not serve, with Redis' order of checks and its error
//! texts.
//!
//! The fast path checks one byte under the lane lock, and a command gets here only if that byte does not
//! allow it outright.
//! Keys in different slots have already been refused with CROSSSLOT. [`decide`] is a pure function of the
//! view, the command and the connection.

use super::{LocalEndpoint, View};
use capstan_node_resp::Error;
use capstan_node_store::Access;
use capstan_proto::migration::Mark;
use capstan_proto::slot::Slot;

/// Whether a command reads or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Read,
    /// The command writes, or may write.
    Write,
}

/// Whether the connection allows reads from replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPreference {
    /// READONLY: reads may come from a replica.
    ReadReplicas,
    /// The default, or READWRITE.
    PrimariesOnly,
}

/// Why a command cannot run on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// No shard owns the slot.
    Unowned,
    /// The cluster is down, or this node has no lease.
    Down,
    /// The cluster is down, and only reads are allowed.
    DownForWrites,
    /// Redirect with MOVED to the given node, which is the primary of the slot's shard.
    Moved(capstan_proto::ids::NodeId),
    /// The slot is open and the keys are not here: redirect with ASK to the given primary.
    Ask(capstan_proto::ids::NodeId),
    /// The slot is open, and only some of the keys are here.
    Split,
}

impl Refusal {
    /// Converts the refusal into Redis' error reply.
    #[must_use]
    pub fn error<'a>(self, view: &View, slot: Slot, reached: impl Into<LocalEndpoint<'a>>) -> Error {
        let LocalEndpoint { ip, is_tls } = reached.into();
        match self {
            Self::Unowned => Error::SlotNotServed,
            Self::Down => Error::ClusterDown,
            Self::DownForWrites => Error::ClusterDownReadsOnly,
            Self::Split => Error::TryAgain,
            Self::Moved(to) | Self::Ask(to) => match view.topology().nodes.get(&to) {
                Some(node) => {
                    // An empty host makes the client reuse the host that it connected to.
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

/// Decides whether a command may run on a slot that this node does not serve as its primary. The checks are
/// in Redis' order: unowned slot, cluster down, read on a replica if the connection allows it, and otherwise
/// MOVED.
pub fn decide(
    view: &View,
    slot: Slot,
    access: Access,
    intent: Intent,
    preference: ReadPreference,
) -> Result<(), Refusal> {
    let Some(shard) = view.owner(slot) else { return Err(Refusal::Unowned) };
    let is_primary_here = view.leads(shard);
    // A primary gets here for its own slot only if it cannot serve it, for example without a lease. That
    // counts as down. It can still redirect for other slots.
    if !view.is_up() || is_primary_here {
        return match (view.reads_when_down(), intent, is_primary_here) {
            (false, _, _) => Err(Refusal::Down),
            (true, Intent::Write, _) => Err(Refusal::DownForWrites),
            (true, Intent::Read, true) => Ok(()),
            (true, Intent::Read, false) => elsewhere(view, slot, shard, access, intent, preference),
        };
    }
    elsewhere(view, slot, shard, access, intent, preference)
}

fn elsewhere(
    view: &View,
    slot: Slot,
    shard: &capstan_proto::topology::ShardRow,
    access: Access,
    intent: Intent,
    preference: ReadPreference,
) -> Result<(), Refusal> {
    // A replica would report existing keys as missing if its copy is incomplete, or if they have moved to another shard.
    let reads_here = intent == Intent::Read
        && preference == ReadPreference::ReadReplicas
        && view.has_complete_copy()
        && !view.topology().open.contains_key(&(slot, shard.id))
        && !view.topology().is_being_emptied(slot);
    match access {
        Access::Replica if reads_here && shard.replicas.contains(&view.me()) => Ok(()),
        // The cluster state names an earlier incarnation of this node as the primary. There is no other node
        // to redirect to until a promotion.
        _ if shard.primary == view.me() => Err(Refusal::Down),
        Access::Replica
        | Access::Elsewhere
        | Access::Staged
        | Access::Mine
        | Access::Migrating
        | Access::Importing
        | Access::Paused
        | Access::Following
        | Access::Unassigned => Err(Refusal::Moved(shard.primary)),
    }
}

/// Which of a command's keys exist on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyPresence {
    /// At least one key exists here.
    pub some_here: bool,
    /// At least one key does not exist here.
    pub some_missing: bool,
    /// The command has several distinct keys.
    pub are_several: bool,
}

/// Decides a command on an open slot. The owner serves the keys that it still has. The importing node serves
/// clients that were redirected to it (`asking`). A command with several keys gets TRYAGAIN if they may be
/// split between the two.
pub fn decide_open(
    view: &View,
    slot: Slot,
    access: Access,
    found: KeyPresence,
    asking: bool,
) -> Result<(), Refusal> {
    let KeyPresence { some_here, some_missing, are_several } = found;
    if access == Access::Importing {
        return match (asking, are_several && some_missing) {
            (true, true) => Err(Refusal::Split),
            (true, false) => Ok(()),
            (false, _) => decide(view, slot, access, Intent::Write, ReadPreference::PrimariesOnly),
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
        // If the MIGRATING mark is gone, the slot has just been closed, and the client should retry too.
        Some(Mark::Migrating { .. } | Mark::Importing { .. } | Mark::Emptying { .. }) | None => {
            Err(Refusal::Split)
        }
    }
}

#[cfg(test)]
mod tests;
