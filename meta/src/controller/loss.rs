//! Records each shard's log position over time, so that a promotion can report which writes it may lose. The
//! estimate itself is made in `planner/loss`.

use super::Controller;
use super::leader_state::{LeaderState, PlanningSnapshot};
use crate::planner::loss::{self, TimeMark, Times};
use crate::planner::{LastHeartbeat, Promotion};
use crate::state::{Observations, Promote, State};
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::event::{Kind, Loss};
use capstan_proto::ids::{ShardEpoch, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::topology::Topology;
use std::collections::BTreeMap;

/// The maximum number of timestamped log positions kept per shard. When it is reached, every second one of
/// the older half is dropped, so older ones are further apart.
const MARKS_MAX: usize = 64;

/// For each shard, the log positions that its primaries have reported, with their times, oldest first. They
/// show which writes a promotion may lose.
#[derive(Debug, Default)]
pub(super) struct PositionHistory(BTreeMap<ShardId, Vec<TimeMark>>);

impl PositionHistory {
    /// Records the position in a primary's heartbeat.
    pub(super) fn record(&mut self, heartbeat: &LastHeartbeat, beat: &v1::HeartbeatRequest) {
        if let Some(((shard, _), mark)) = heartbeat.claim.zip(mark(heartbeat, beat)) {
            add(self.0.entry(shard).or_default(), mark);
        }
    }

    pub(super) fn tidy(&mut self, topology: &Topology) {
        self.0.retain(|shard, _| topology.shards.contains_key(shard));
    }
}

fn add(marks: &mut Vec<TimeMark>, mark: TimeMark) {
    marks.pop_if(|last| last.position == mark.position);
    if marks.len() >= MARKS_MAX {
        let mut keeps = (0..).map(|n| n >= MARKS_MAX / 2 || n % 2 == 0);
        marks.retain(|_| keeps.next() == Some(true));
    }
    marks.push(mark);
}

fn mark(heartbeat: &LastHeartbeat, beat: &v1::HeartbeatRequest) -> Option<TimeMark> {
    let health = beat.health.as_ref()?;
    let lag_ms = health.lag_ms?;
    Some(TimeMark {
        position: heartbeat.position?,
        wall: UnixMs(health.wall_ms.saturating_sub(lag_ms)),
        at: BootInstant(heartbeat.received.0.saturating_sub(lag_ms.saturating_mul(1_000_000))),
    })
}

/// Returns when the promotion that began `epoch` was proposed, if it is still in the history.
fn began(state: &State, shard: ShardId, epoch: ShardEpoch) -> Option<UnixMs> {
    let mut events = state.history().iter().rev().filter(|event| event.subject.shard == Some(shard));
    let found = events.find(|event| {
        let facts = event.facts();
        facts.kind == Kind::Promoted && facts.epoch == Some(epoch)
    });
    found.map(|event| event.time)
}

impl Controller {
    /// Returns the command for `promotion`, with an estimate of the writes that it may lose.
    pub(super) fn promote_with_loss(
        &self,
        leader: &LeaderState,
        snapshot: &PlanningSnapshot<'_>,
        promotion: Promotion,
    ) -> Promote {
        let loss = self.assess_loss(leader, snapshot, &promotion);
        let Promotion {
            old, candidate, incarnation, position, fence, attempt, consent, why, evidence, ..
        } = promotion;
        Promote {
            shard: old.shard,
            candidate,
            incarnation,
            expected_epoch: old.epoch,
            position,
            fence,
            attempt,
            consent,
            why,
            evidence: match loss {
                Some(loss) => format!("{loss}; {evidence}"),
                None => evidence,
            },
            observed: Some(Observations { loss, ..promotion.observed }),
        }
    }

    fn assess_loss(
        &self,
        leader: &LeaderState,
        snapshot: &PlanningSnapshot<'_>,
        promotion: &Promotion,
    ) -> Option<Loss> {
        let (view, now) = (leader.view(snapshot), self.env.clock.wall());
        let shard = view.topology.shards.get(&promotion.old.shard)?;
        let beat = leader.reports.get(&promotion.candidate).map(|report| &report.last);
        let last = view.current_heartbeat(promotion.candidate).zip(beat);
        let mut marks = leader.marks.0.get(&shard.id).cloned().unwrap_or_default();
        marks.extend(last.and_then(|(heartbeat, beat)| mark(heartbeat, beat)));
        let candidate_now = last.and_then(|(heartbeat, beat)| {
            let since = view.now.since(heartbeat.received).as_millis() as u64;
            Some(UnixMs(beat.health.as_ref()?.wall_ms.saturating_add(since)))
        });
        let began = |epoch| began(snapshot.state, shard.id, epoch);
        Some(loss::assess(
            &view,
            shard,
            promotion,
            &Times { now, candidate_now, marks: &marks, began: &began },
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::at;

    #[test]
    fn marks_are_bounded_and_the_newest_and_the_oldest_stay() {
        let mut marks = Vec::new();
        for (batch, wall) in (1..=1000).map(|n| (n, n)).chain([(1000, 2000)]) {
            add(&mut marks, TimeMark { position: at(4, batch), wall: UnixMs(wall), at: BootInstant(0) });
            assert!(marks.len() <= MARKS_MAX);
        }
        let walls: Vec<u64> = marks.iter().map(|mark| mark.wall.0).collect();
        assert!(walls.starts_with(&[1]) && walls.ends_with(&[997, 998, 999, 2000]), "{walls:?}");
    }
}
