//! What the cluster state and the witnesses' reports show about a primary that has no grant. The metrics and
//! the CLI share these judgements. They are for operators only: no fence relies on them.

use capstan_proto::rpc::v1;
use capstan_proto::topology::{ShardRow, Topology};
use capstan_proto::witness::{FenceStage, Witness, WitnessStatus};

/// Returns whether the shard's primary may be serving on promises. That is ruled out if its process has
/// ended, if it has no witnesses, or if one of them has exited, has stopped, or no longer hears from it.
/// `report_of` returns a witness's recent report about this shard.
#[must_use]
pub fn may_serve<'r>(
    topology: &Topology,
    shard: &ShardRow,
    report_of: impl Fn(&Witness) -> Option<&'r v1::WitnessReport>,
) -> bool {
    let gives_no_promise = |witness: &Witness| {
        witness.status == WitnessStatus::Exited
            || report_of(witness).is_some_and(|it| it.silent || it.stopped)
    };
    may_be_running(topology, shard)
        && shard.witness_set.may_serve()
        && !shard.witness_set.listed().iter().any(gives_no_promise)
}

/// Returns whether the shard is fenced, and its primary cannot be replaced until a witness confirms that.
#[must_use]
pub fn awaits_witness(topology: &Topology, shard: &ShardRow) -> bool {
    shard.witness_set.stage == FenceStage::Fenced && may_be_running(topology, shard)
}

/// Returns whether the cluster state records no end of the incarnation that was promoted in `shard`.
fn may_be_running(topology: &Topology, shard: &ShardRow) -> bool {
    topology.nodes.get(&shard.primary).is_some_and(|row| !row.dead && row.incarnation == shard.incarnation)
}

/// Returns the report among `reports` that is about the current epoch of `shard`.
#[must_use]
pub fn report_about<'r>(shard: &ShardRow, reports: &'r [v1::WitnessReport]) -> Option<&'r v1::WitnessReport> {
    reports.iter().find(|report| report.shard == shard.id.0[..] && report.epoch == shard.epoch.0)
}

/// Returns whether the shard would keep serving if the meta group failed now: it has a list of witnesses, is
/// not fenced, and the cluster state shows every witness as running.
#[must_use]
pub fn has_witnesses(topology: &Topology, shard: &ShardRow) -> bool {
    let is_running = |witness: &Witness| {
        let row = topology.nodes.get(&witness.node);
        witness.status == WitnessStatus::Running
            && row.is_some_and(|row| !row.dead && row.incarnation == witness.incarnation)
    };
    let set = &shard.witness_set;
    set.witnesses.is_some() && set.stage == FenceStage::Open && set.listed().iter().all(is_running)
}
