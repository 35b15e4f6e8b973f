//! Determines which acknowledged writes a promotion may lose. It does no I/O.
//!
//! The result is conservative: a loss is ruled out only with proof. The time range at risk begins at an
//! instant up to which the candidate is known to have every write. It ends when the promotion is proposed,
//! which is after the old primary has stopped (I4). The result is stored as a text clause in the promotion's
//! evidence, so every release can store it and `apply` does not interpret it.
//!
//! The start comes from the primary's echoes or its heartbeats, and is usually up to half a second before the
//! fault. If the candidate has restarted and the meta leader has changed too, it is the failover that began
//! the candidate's last epoch. No start is known if the candidate lacks slots that were migrated to the
//! shard.

use super::{View, candidates, disks, in_sync, restart};
use crate::state::{Consent, Fence, Promote};
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use capstan_proto::rpc::v1;
use capstan_proto::topology::ShardRow;
use std::fmt;

/// The prefix of the clause, in a promotion's evidence, that describes the possible loss. The clause comes
/// before the planner's own evidence, because the end of the evidence may be truncated.
const CLAUSE: &str = "writes at risk: ";

/// The effect of a promotion on the writes that were acknowledged before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The new primary has every acknowledged write.
    None,
    /// The new primary may lack some acknowledged writes.
    Possible {
        /// The new primary has all writes acknowledged before this time. If `None`, any write may be missing.
        from: Option<UnixMs>,
        /// The old primary acknowledged no write after this time.
        until: UnixMs,
        /// The position up to which the new primary has the log.
        after: Option<Position>,
    },
    /// The new primary starts empty.
    All {
        /// The old primary acknowledged no write after this time.
        until: UnixMs,
    },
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

/// Returns the writes that `promote` may lose. Where two wall clocks disagree, uses the one that makes the
/// range wider.
pub(crate) fn assess(view: &View<'_>, shard: &ShardRow, promote: &Promote, times: &Times<'_>) -> Loss {
    if is_lossless(view, shard, promote) {
        return Loss::None;
    }
    let until = times.candidate_now.map_or(times.now, |theirs| theirs.max(times.now));
    if promote.consent == Consent::NoCopyLeft && promote.has_no_keys() {
        return Loss::All { until };
    }
    let after = candidate_position(view, shard, promote);
    // A candidate below the floor lacks migrated slots, whose keys may have been written at any time (rule
    // `target-has-all-data`).
    let from = after.filter(|after| Some(*after) >= shard.floor).and_then(|after| {
        let ours = |at| UnixMs(times.now.0.saturating_sub(view.now.since(at).as_millis() as u64 + 1));
        let reached = times.marks.iter().filter(|mark| mark.position <= after);
        reached.map(|mark| mark.wall.min(ours(mark.at))).max().or_else(|| (times.began)(after.epoch))
    });
    Loss::Possible { from: from.map(|from| from.min(until)), until, after }
}

/// Returns whether the candidate provably has every acknowledged write.
fn is_lossless(view: &View<'_>, shard: &ShardRow, promote: &Promote) -> bool {
    let best = candidates::CandidatePosition { node: promote.candidate, position: promote.position };
    match (&promote.consent, promote.fence) {
        (Consent::Operator { .. }, _) => false,
        (Consent::None, Fence::HandedOver) => true,
        (Consent::None | Consent::Recovered | Consent::NoCopyLeft, _) => {
            promote.why.ends_with(in_sync::NOTHING_LOST)
                || disks::of_primary(view, shard, best).is_some_and(|disk| disk.intact)
                || restart::final_dump(view, shard, promote.candidate) == Some(promote.position)
        }
    }
}

/// Returns the position that the candidate itself reports for this shard. `promote.position` is not used,
/// because in a forced handover it is the old primary's position.
fn candidate_position(view: &View<'_>, shard: &ShardRow, promote: &Promote) -> Option<Position> {
    let row = view.topology.nodes.get(&promote.candidate)?;
    if row.whole { view.current_heartbeat(row.id)?.position } else { disks::recovered(view, shard, row) }
}

/// Formats the loss as the "writes at risk" clause that is stored in a promotion's evidence.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(CLAUSE)?;
        match *self {
            Self::None => f.write_str("none"),
            Self::All { until } => write!(f, "all until {} (Unix ms)", until.0),
            Self::Possible { from, until, after } => {
                f.write_str("those")?;
                after.iter().try_for_each(|after| write!(f, " after {after}"))?;
                from.iter().try_for_each(|from| write!(f, " from {}", from.0))?;
                write!(f, " until {} (Unix ms)", until.0)
            }
        }
    }
}

impl Loss {
    /// Parses the loss recorded in a history event, or returns `None` if the event is not a promotion.
    #[must_use]
    pub fn of(event: &v1::HistoryEvent) -> Option<Self> {
        event.what.starts_with("promoted ").then(|| {
            // Use the last occurrence of `CLAUSE`, because an operator's name comes earlier in the evidence
            // and could contain the same text.
            let clause = event.evidence.rsplit_once(CLAUSE).and_then(|(_, rest)| rest.split(';').next());
            clause.and_then(Self::read).unwrap_or_else(|| Self::without_clause(event))
        })
    }

    fn read(clause: &str) -> Option<Self> {
        let word_after = |name| clause.split(' ').skip_while(|word| *word != name).nth(1);
        let time = |name| word_after(name)?.parse().ok().map(UnixMs);
        match clause.split(' ').next()? {
            "none" => Some(Self::None),
            "all" => Some(Self::All { until: time("until")? }),
            "those" => {
                let after = word_after("after").and_then(position);
                Some(Self::Possible { from: time("from"), until: time("until")?, after })
            }
            _ => None,
        }
    }

    /// Infers the loss from the other texts of a promotion whose evidence has no "writes at risk" clause: a
    /// promotion by an older release, or a forced promotion of a restarted primary.
    fn without_clause(event: &v1::HistoryEvent) -> Self {
        let until = UnixMs(event.time_ms);
        if event.what.ends_with("data lost") {
            return Self::All { until };
        }
        let is_intact = event.why.starts_with("the primary's")
            && event.why.ends_with("; its disk had all that was acknowledged");
        if is_intact || event.why.starts_with("planned failover") {
            return Self::None;
        }
        let at =
            event.evidence.split_once("; candidate at ").filter(|(how, _)| !how.ends_with("handed over"));
        Self::Possible {
            from: None,
            until,
            after: at.and_then(|(_, rest)| position(rest.split(';').next()?)),
        }
    }
}

fn position(text: &str) -> Option<Position> {
    let (epoch, batch) = text.split_once(':')?;
    Some(Position { epoch: ShardEpoch(epoch.parse().ok()?), batch: BatchNumber(batch.parse().ok()?) })
}

#[cfg(test)]
mod tests;
