//! Determines which acknowledged writes a promotion may lose. It does no I/O.
//!
//! The result is conservative: a loss is ruled out only with proof. The time range at risk begins at an
//! instant up to which the candidate is known to have every write. It ends when the promotion is proposed,
//! which is after the old primary has stopped (I4). No decision of `apply` depends on it.
//!
//! The start comes from the primary's echoes or its heartbeats, and is usually up to half a second before the
//! fault. If the candidate has restarted and the meta leader has changed too, it is the failover that began
//! the candidate's last epoch. No start is known if the candidate lacks slots that were migrated to the
//! shard.

use super::{Promotion, View, candidates, disks, restart};
use crate::state::{Consent, Fence};
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::event::Loss;
use capstan_proto::ids::{NodeId, Position, ShardEpoch};
use capstan_proto::topology::ShardRow;
use std::fmt;

/// Which acknowledged writes the candidate of an automatic failover lacks, as far as the planner knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Shortfall {
    /// None, because the candidate is a member of the in-sync set.
    NoneAsInSyncMember,
    /// None, because the candidate's log continues that of this member of the in-sync set.
    NoneBecauseLogContinues(NodeId),
    /// None, because the candidate is the restarted primary and its WAL is intact.
    NoneOnDisk,
    /// At most the writes that were in flight when the primary failed.
    InFlight,
    /// Possibly more than those, for the reason `why`.
    BeyondInFlight { after: Option<Position>, why: String },
}

/// Formats the clause that ends the reason of a promotion.
impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoneAsInSyncMember => f.write_str("; a member of the in-sync set takes over"),
            Self::NoneBecauseLogContinues(member) => {
                write!(f, "; its log continues that of node {member}, a member of the in-sync set")
            }
            Self::NoneOnDisk => f.write_str("; its disk had all that was acknowledged"),
            Self::InFlight => Ok(()),
            Self::BeyondInFlight { after: Some(after), why } => {
                write!(f, "; possible loss of writes after {after}: {why}")
            }
            Self::BeyondInFlight { after: None, why } => write!(f, "; possible loss: {why}"),
        }
    }
}

/// Relates a log position to a time: a log that has reached `position` has every write that was acknowledged
/// before the time `wall`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeMark {
    pub(crate) position: Position,
    /// The time on the wall clock of the node that reported the mark.
    pub(crate) wall: UnixMs,
    /// The same time on the leader's clock. It is late by the heartbeat's transit time.
    pub(crate) at: BootInstant,
}

/// The timing information that the leader has for assessing a loss.
pub(crate) struct Times<'a> {
    /// The leader's wall clock.
    pub(crate) now: UnixMs,
    /// The candidate's wall clock, if it reports one.
    pub(crate) candidate_now: Option<UnixMs>,
    /// The pairs of log position and time that the shard's primaries and the candidate have reported.
    pub(crate) marks: &'a [TimeMark],
    /// Returns when the promotion that began the given epoch was proposed.
    pub(crate) began: &'a dyn Fn(ShardEpoch) -> Option<UnixMs>,
}

/// Returns the writes that `promotion` may lose. Where two wall clocks disagree, uses the one that makes the
/// range wider.
pub(crate) fn assess(view: &View<'_>, shard: &ShardRow, promotion: &Promotion, times: &Times<'_>) -> Loss {
    if is_lossless(view, shard, promotion) {
        return Loss::None;
    }
    let until = times.candidate_now.map_or(times.now, |theirs| theirs.max(times.now));
    let is_empty = promotion.position == Position::default() && !promotion.observed.has_keys_of_unknown_age;
    if promotion.consent == Consent::NoCopyLeft && is_empty {
        return Loss::All { until };
    }
    let after = candidate_position(view, shard, promotion);
    // A candidate below the floor lacks moved keys, which may have been written at any time (rule
    // `target-has-all-data`).
    let from = after.filter(|after| Some(*after) >= shard.floor).and_then(|after| {
        let ours = |at| UnixMs(times.now.0.saturating_sub(view.now.since(at).as_millis() as u64 + 1));
        let reached = times.marks.iter().filter(|mark| mark.position <= after);
        reached.map(|mark| mark.wall.min(ours(mark.at))).max().or_else(|| (times.began)(after.epoch))
    });
    Loss::Possible { from: from.map(|from| from.min(until)), until, after }
}

/// Returns whether the candidate provably has every acknowledged write.
fn is_lossless(view: &View<'_>, shard: &ShardRow, promotion: &Promotion) -> bool {
    let best = candidates::CandidatePosition { node: promotion.candidate, position: promotion.position };
    match (&promotion.consent, promotion.fence) {
        (Consent::Operator { .. }, _) => false,
        (Consent::None, Fence::HandedOver) => true,
        (Consent::None | Consent::Recovered | Consent::NoCopyLeft, _) => {
            promotion.has_all_acknowledged_writes
                || disks::of_primary(view, shard, best).is_some_and(|disk| disk.intact)
                || restart::final_dump(view, shard, promotion.candidate) == Some(promotion.position)
        }
    }
}

/// Returns the position that the candidate itself reports for this shard. `promotion.position` is not used,
/// because in a forced handover it is the old primary's position.
fn candidate_position(view: &View<'_>, shard: &ShardRow, promotion: &Promotion) -> Option<Position> {
    let row = view.topology.nodes.get(&promotion.candidate)?;
    if row.whole { view.current_heartbeat(row.id)?.position } else { disks::recovered(view, shard, row) }
}

#[cfg(test)]
mod tests;
