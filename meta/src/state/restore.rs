//! Restores the last state of a lost meta group into a fresh one (rule `one-meta-group`).
//!
//! This module only computes the change. Nodes keep their incarnations and shards their primaries, in the
//! next generation. The lost group may have committed more than anyone observed, so epochs and attempt ids
//! jump beyond any value that it could have reached. Failovers and migrations in progress are aborted: a node
//! acts on the end of one only after seeing that end, which would then be part of the restored state (rule
//! `commit-ends-attempt`). The pairing stays as it is, so a standby or a fenced cluster does not become
//! writable. The nodes end a switchover that is in progress, as they do after any other interruption.

use super::change::{Change, EventText};
use super::outcome::Done;
use super::rejection::Rejection;
use super::{State, invariants};
use capstan_proto::event::{Kind, Subject};
use capstan_proto::ids::{AttemptId, ConfigEpoch, GroupId, ShardEpoch};
use capstan_proto::in_sync::{InSyncSet, Safety};
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::{Row, ShardPhase, ShardRow, Topology};
use capstan_proto::witness::WitnessSet;

/// How far epochs and attempt ids jump when the state of a lost meta group is restored. It exceeds any
/// plausible number of promotions that the lost group made after that state (one a second for eleven days),
/// and is round so that the old value stays recognizable.
pub(crate) const EPOCH_JUMP: u64 = 1_000_000;

/// A command that restores the state of a lost meta group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restore {
    /// The newest state of the lost group that was found.
    pub last: Topology,
    /// Which nodes were and were not asked for their state. Used only for the history.
    pub evidence: String,
}

impl State {
    /// Returns whether this meta group has never had a shard or a restore, so that restoring a lost group's
    /// state would overwrite nothing. Nodes without a shard may be registered, and a restore keeps them.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.shards_founded == 0 && self.version().generation == 0
    }
}

pub(super) fn judge(state: &State, restore: &Restore, rules: Rules) -> Result<Change, Rejection> {
    let (last, refused) = (&restore.last, Rejection::NotRestored);
    let group = state.group().ok_or(Rejection::NotFounded)?;
    if !state.is_fresh() {
        return Err(refused(
            "this group already has a cluster: start meta servers with empty directories".to_owned(),
        ));
    }
    let lost = last.group.filter(|lost| *lost != group);
    let lost = lost.ok_or_else(|| refused("the state is not that of another group".to_owned()))?;
    if last.level > state.topology.level {
        return Err(Rejection::LevelTooLow { needs: last.level, level: state.topology.level });
    }
    let mut rows = rows(last, group, if rules.on(Rule::LostGroupIsFenced) { EPOCH_JUMP } else { 0 });
    if state.topology.level >= Level::LINEAGE {
        rows.push(Row::Lineage(state.topology.lineage.restoring(last).into()));
    }
    let founds = last.shards.values().map(|shard| shard.number).max().unwrap_or_default();
    let mut after = State { shards_founded: founds, history: Default::default(), ..state.clone() };
    rows.iter().for_each(|row| after.topology.set(row.clone()));
    invariants::well_formed(&after).map_err(|broken| refused(broken.to_string()))?;
    let told = EventText {
        facts: Kind::ClusterRestored.into(),
        what: format!("restored the cluster of group {lost} from its version {}", last.version),
        why: "that group is lost; failovers and migrations that were under way are undone".to_owned(),
        evidence: restore.evidence.clone(),
        subject: Subject::default(),
    };
    let generation = Some(last.version.generation.saturating_add(1));
    Ok(Change { shards_created: founds, generation, ..Change::with_event(Done::Updated, rows, told) })
}

fn rows(last: &Topology, group: GroupId, leap: u64) -> Vec<Row> {
    let beyond = |number: u64| number.saturating_add(leap);
    let mut next = last.clone();
    next.migrations.clear();
    // An operator decides when the cluster is whole enough for autopilot again.
    super::autopilot::pausing_row(&last.autopilot).into_iter().for_each(|row| next.set(row));
    next.set(Row::Cluster { group, config_epoch: ConfigEpoch(beyond(last.config_epoch.0)) });
    for shard in last.shards.values() {
        next.set(Row::Shard(ShardRow {
            epoch: ShardEpoch(beyond(shard.epoch.0)),
            config_epoch: ConfigEpoch(beyond(shard.config_epoch.0)),
            last_attempt: AttemptId(beyond(shard.last_attempt.0)),
            phase: ShardPhase::Steady,
            // Empty the in-sync set, because the lost group may have removed a member after this state. The
            // primary proposes the members again.
            safety: Safety { in_sync: InSyncSet::default(), ..shard.safety },
            witness_set: WitnessSet::default(),
            ..shard.clone()
        }));
    }
    // The new group keeps its own feature level and lineage.
    next.rows().into_iter().filter(|row| !matches!(row, Row::Level(_) | Row::Lineage(_))).collect()
}

impl From<&Restore> for v1::Restoration {
    fn from(Restore { last, evidence }: &Restore) -> Self {
        let rows = last.rows().iter().map(Into::into).collect();
        Self { version: Some((&last.version).into()), rows, leases_ms: 0, evidence: evidence.clone() }
    }
}

impl TryFrom<v1::Restoration> for Restore {
    type Error = BadMessage;

    fn try_from(read: v1::Restoration) -> Result<Self, BadMessage> {
        let mut last = Topology::default();
        for row in read.rows {
            last.set(Row::try_from(row)?);
        }
        last.version = super::stored::version(read.version)?;
        Ok(Self { last, evidence: read.evidence })
    }
}
