//! Fencing between a lost meta group and its replacement (rule `one-meta-group`). This module does no I/O.
//!
//! The new group may listen at the lost group's addresses, and the lost group may come back. Each node
//! therefore names its group in its requests, and no other group answers it. It also names its newest
//! cluster state, so that a group which was put back from an older copy does not answer either (rule
//! `same-lineage`).
//!
//! Nodes that could not be adopted may still hold leases, so `capstan adopt` restores the cluster state in
//! the new group only after those have expired. This wait is kept only in memory. That is safe, because the
//! new group grants no leases before the state is restored, and a new leader starts the wait again.

use crate::state::State;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{GroupId, Version};
use capstan_proto::lineage::{Ancestry, StateId};
use capstan_proto::rpc::v1;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::timing::{LEASE_TTL_CEILING_MS, counted_by_leader};
use capstan_proto::topology::Topology;
use std::time::Duration;

/// Checks that a node belongs to this meta group, which its request names in `obeys`. Tools and earlier
/// releases name no group, and are always accepted.
pub(crate) fn check_group(
    state: &State,
    obeys: Option<&v1::Obeyed>,
    rules: Rules,
) -> Result<(), &'static str> {
    let Some(obeys) = obeys.filter(|_| rules.on(Rule::LostGroupIsFenced)) else { return Ok(()) };
    if state.group().is_none_or(|ours| ours.0 != obeys.group[..]) {
        return Err(
            "this node belongs to another meta group: give it the right --meta, or see `capstan adopt`",
        );
    }
    match obeys.adopted && state.version().generation == 0 {
        true => Err("this node is adopted, and `capstan adopt` has not restored the cluster state yet"),
        false => Ok(()),
    }
}

/// Returns how `seen`, the newest cluster state of a node of this meta group, relates to `state`.
pub(crate) fn ancestry(state: &State, seen: StateId, rules: Rules) -> Ancestry {
    if rules.on(Rule::SameLineage) { state.topology().ancestry_of(seen) } else { Ancestry::Included }
}

/// Returns why a node is refused that has seen version `seen` of a cluster state which its meta group lacks (rule
/// `same-lineage`).
pub(crate) fn why_ahead(seen: Version) -> String {
    format!(
        "this node has seen version {seen} of the cluster state, which the meta group lacks: the group's directories \
         were put back from an older copy. The node keeps its data, and `capstan check` says what to do"
    )
}

/// The wait for a lost meta group's leases to expire before its cluster state is restored. It records the
/// group and version of that state, and when the restore was first requested.
#[derive(Debug, Default)]
pub(crate) struct RestoreWait(Option<((Option<GroupId>, Version), BootInstant)>);

impl RestoreWait {
    /// Returns how long a lease granted by the lost meta group may still last. The wait is the failure
    /// timeout in `last`, that group's last state, or `leases_ms` if nodes know of a longer lease (rule
    /// `delay-shorter-lease`).
    pub(crate) fn remaining(
        &mut self,
        last: &Topology,
        leases_ms: u64,
        now: BootInstant,
        rules: Rules,
    ) -> Duration {
        if !rules.on(Rule::LostGroupIsFenced) {
            return Duration::ZERO;
        }
        let which = (last.group, last.version);
        self.0.take_if(|(asked, _)| *asked != which);
        let (_, since) = *self.0.get_or_insert((which, now));
        let ttl_max =
            Duration::from_millis(last.failure_timeout_ms().max(leases_ms).min(LEASE_TTL_CEILING_MS));
        since.after(counted_by_leader(ttl_max)).since(now)
    }
}
