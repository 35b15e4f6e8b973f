//! Fencing between a lost meta group and the one that replaces it (rule `one-meta-group`). Pure.
//!
//! The fresh group may listen where the lost one did, and the lost one may come back: so a node says whom it obeys, and nobody
//! else answers it. Nodes that could not be told may still hold leases: the restore waits until those are over. Before it the
//! group has no shard and grants nothing, so no later leader has to know of the wait.

use crate::state::State;
use capstan_proto::env::Boot;
use capstan_proto::ids::{GroupId, Version};
use capstan_proto::rpc::v1;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::timing::{LEASE_TTL_CEILING_MS, counted_by_leader};
use capstan_proto::topology::Topology;
use std::time::Duration;

/// Whether a node is answered, or why not. Tools and earlier releases do not say whom they obey.
pub(crate) fn answers(state: &State, obeys: Option<&v1::Obeyed>, rules: Rules) -> Result<(), &'static str> {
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

/// Which state this server was last asked to restore, and since when.
#[derive(Debug, Default)]
pub(crate) struct Interregnum(Option<((Option<GroupId>, Version), Boot)>);

impl Interregnum {
    /// How long a lease of the lost group may still last. Nodes may know of longer ones than its last TTL (rule `delay-shorter-lease`).
    pub(crate) fn left(&mut self, last: &Topology, leases_ms: u64, now: Boot, rules: Rules) -> Duration {
        if !rules.on(Rule::LostGroupIsFenced) {
            return Duration::ZERO;
        }
        let which = (last.group, last.version);
        self.0.take_if(|(asked, _)| *asked != which);
        let (_, since) = *self.0.get_or_insert((which, now));
        let ttl_max = Duration::from_millis(last.lease_ttl_ms().max(leases_ms).min(LEASE_TTL_CEILING_MS));
        since.after(counted_by_leader(ttl_max)).since(now)
    }
}
