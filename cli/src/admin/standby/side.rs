//! This cluster's side of its pair, as far as the cluster state shows it, for other subcommands. It does no I/O.

use crate::admin::view::View;
use crate::output::{Ended, counted};
use capstan_proto::ids::NodeId;
use capstan_proto::pairing::{PairRole, Pairing};
use capstan_proto::slot::{SLOTS, SlotRange};
use capstan_proto::topology::ShardRow;
use serde::{Serialize, Serializer};

#[derive(Debug, Default, Serialize)]
pub(in crate::admin) struct Side {
    /// `None` if the cluster is unpaired.
    #[serde(serialize_with = "role_name")]
    pub(super) role: Option<PairRole>,
    pub(super) generation: Option<u64>,
    pub(super) peer_addresses: Vec<String>,
    pub(super) uncopied_slots: u32,
    pub(super) is_switching_over: bool,
}

/// Why the other cluster is not the standby of this source, as after a promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherCluster {
    Unreached,
    Fenced,
}

impl OtherCluster {
    /// Decides from the pairings of the other cluster that the primaries have `heard`, some of which may be stale.
    pub(super) fn of(own: &Pairing, heard: &[Pairing]) -> Option<Self> {
        if own.role != PairRole::Active || own.generation.number <= 1 {
            return None;
        }
        let current = Vec::from_iter(heard.iter().filter(|theirs| theirs.generation == own.generation));
        if current.is_empty() {
            return Some(Self::Unreached);
        }
        current.iter().all(|theirs| theirs.role == PairRole::Fenced).then_some(Self::Fenced)
    }

    pub(super) fn state(self) -> &'static str {
        match self {
            Self::Unreached => "has not been reached",
            Self::Fenced => "is fenced",
        }
    }

    pub(super) fn advice(self) -> &'static str {
        match self {
            Self::Unreached => {
                "after a promotion, keep its clients cut off until it is fenced; if it is gone for good, run `capstan standby detach` here"
            }
            Self::Fenced => "run `capstan standby follow HOST:PORT` there, so that it rejoins as the standby",
        }
    }
}

fn role_name<S: Serializer>(role: &Option<PairRole>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(role.map_or("unpaired", PairRole::name))
}

impl Side {
    /// Returns `None` if the cluster is unpaired.
    pub(in crate::admin) fn of(view: &View) -> Option<Self> {
        let pairing = view.topology.pairing.as_deref()?;
        Some(Self {
            role: Some(pairing.role),
            generation: Some(pairing.generation.number),
            peer_addresses: pairing.peer_addresses.clone(),
            uncopied_slots: uncopied_slots(pairing),
            is_switching_over: pairing.switchover.is_some() || pairing.role == PairRole::Demoting,
        })
    }

    /// Describes the role in one line, and the `other` cluster if that is not a standby.
    pub(super) fn line_with(&self, other: Option<OtherCluster>) -> String {
        match (other, self.peer_addresses.first()) {
            (Some(other), Some(peer)) => {
                format!("source: accepts writes; the other cluster at {peer} {}", other.state())
            }
            _ => self.line(),
        }
    }

    /// Describes the role in one line.
    pub(in crate::admin) fn line(&self) -> String {
        let peer = self.peer_addresses.first().map_or("an unknown address", String::as_str);
        match self.role {
            None => format!("unpaired: {}", super::UNPAIRED),
            Some(PairRole::Active) => format!("source: accepts writes, and has a standby at {peer}"),
            Some(PairRole::Demoting) => format!("source: pauses writes for a switchover to {peer}"),
            Some(PairRole::Standby) if self.is_switching_over => {
                format!("standby: is taking over from {peer} in a switchover")
            }
            Some(PairRole::Standby) if self.uncopied_slots > 0 => format!(
                "standby: follows {peer}, and has copied {} of {SLOTS} slots; the others answer LOADING",
                u32::from(SLOTS).saturating_sub(self.uncopied_slots)
            ),
            Some(PairRole::Standby) => format!("standby: follows {peer}, and refuses writes"),
            Some(PairRole::Fenced) => {
                format!("fenced: refuses writes, because the cluster at {peer} was promoted")
            }
        }
    }
}

pub(in crate::admin) fn uncopied_slots(pairing: &Pairing) -> u32 {
    pairing.uncopied.iter().map(SlotRange::count).sum()
}

/// Fails if the cluster's role in its pair forbids writes.
pub(in crate::admin) fn require_writable(view: &View) -> Result<(), Ended> {
    let what = match view.topology.pairing.as_ref().map(|pairing| pairing.role) {
        None | Some(PairRole::Active) => return Ok(()),
        Some(PairRole::Demoting) => "is switching over to its standby",
        Some(PairRole::Standby) => "is a standby",
        Some(PairRole::Fenced) => "is fenced",
    };
    Err(Ended::refused(format!(
        "nothing was changed: this cluster {what}, and accepts no writes. Use the source, which `capstan \
         standby` names, or run `capstan standby detach` first"
    )))
}

/// Fails if the cluster is a standby that lacks the keys of some slots.
pub(in crate::admin) fn require_copy(view: &View) -> Result<(), Ended> {
    match view.topology.pairing.as_deref().map_or(0, uncopied_slots) {
        0 => Ok(()),
        slots => Err(Ended::refused(format!(
            "this cluster is a standby that has no copy of {} yet: wait until `capstan standby` shows a complete copy",
            counted(slots.into(), "slot")
        ))),
    }
}

/// Says what follows if a source serves slots without their data (rule `loss-stops-standby`). Returns `None` if
/// the cluster is not a source.
pub(in crate::admin) fn consequence_of_loss(view: &View) -> Option<&'static str> {
    view.topology.pairing.as_ref().filter(|pairing| pairing.role.is_source()).map(|_| {
        "the standby stops following, and keeps its data. To serve that data instead, run `capstan standby \
         promote --force` on the standby"
    })
}

/// Returns a warning if the cluster is a source, and no candidate for the primary of `shard` has a complete copy.
pub(in crate::admin) fn warning_of_loss(
    view: &View,
    shard: &ShardRow,
    is_candidate: impl Fn(NodeId) -> bool,
) -> Option<String> {
    let consequence = consequence_of_loss(view)?;
    let members = shard.replicas.iter().chain([&shard.primary]).filter_map(|id| view.topology.nodes.get(id));
    let has_copy = members.filter(|row| is_candidate(row.id)).any(|row| row.whole && !row.dead);
    (!has_copy && !view.topology.runs_of(shard.id).is_empty())
        .then(|| format!("warning: if shard {} goes on without its data, or loses more than failover-max-loss, {consequence}", shard.number))
}

/// Returns a warning if the cluster is a source, and `shard` imports an open slot. A forced failover of such a
/// shard counts as a loss, whichever replica it promotes.
pub(in crate::admin) fn warning_of_open_slot(view: &View, shard: &ShardRow) -> Option<String> {
    let consequence = consequence_of_loss(view)?;
    let slot = view.topology.slots_imported_by(shard.id).next()?;
    Some(format!(
        "warning: shard {} imports slot {slot}, and may lose the keys that were moved so far. After a forced failover, {consequence}",
        shard.number
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, SHARD, node, well};
    use crate::admin::standby::fixtures::{own, paired, range};

    #[test]
    fn only_an_unpaired_or_active_cluster_is_writable() {
        assert!(require_writable(&well()).is_ok() && require_writable(&paired(PairRole::Active)).is_ok());
        for role in [PairRole::Demoting, PairRole::Standby, PairRole::Fenced] {
            assert!(require_writable(&paired(role)).is_err(), "{role:?}");
        }
    }

    #[test]
    fn only_a_source_without_another_copy_is_warned_of_a_loss() {
        let warns = |mut view: View, whole| {
            node(&mut view, REPLICA).whole = whole;
            warning_of_loss(&view, &view.topology.shards[&SHARD], |id| id == REPLICA).is_some()
        };
        assert!(warns(paired(PairRole::Active), false) && !warns(paired(PairRole::Active), true));
        assert!(!warns(paired(PairRole::Standby), false) && !warns(well(), false));
    }

    #[test]
    fn incomplete_copy_is_shown_and_refused() {
        let mut view = paired(PairRole::Standby);
        assert!(Side::of(&well()).is_none() && require_copy(&view).is_ok());
        own(&mut view).uncopied = vec![range(0, 383)];
        assert!(Side::of(&view).is_some_and(|side| side.line().contains("copied 16000 of 16384 slots")));
        assert!(require_copy(&view).is_err_and(|ended| ended.why().contains("384 slots")));
    }
}
