//! Which acknowledged writes a promotion may cost. Pure.
//!
//! The statement errs on one side only: a loss is ruled out where that is proved, and a range begins at an instant up to which
//! the candidate is known to hold everything. It ends when the promotion is proposed, which is after the old primary has
//! stopped (I4). It travels as a clause in the promotion's evidence, so every release stores it and `apply` knows nothing of it.

use super::{View, candidates, disks, in_sync};
use crate::state::{Consent, Fence, Promote};
use capstan_proto::env::{Boot, UnixMs};
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use capstan_proto::rpc::v1;
use capstan_proto::topology::ShardRow;
use std::fmt;

/// What the clause begins with. It stands before the planner's evidence, whose end may be cut off.
const CLAUSE: &str = "writes at risk: ";

/// What a promotion means for the writes that were acknowledged before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The new primary has all of them.
    None,
    /// It may lack some.
    Possible {
        /// It has those that were acknowledged before this. Without it any may be missing.
        from: Option<UnixMs>,
        /// The old primary acknowledged nothing after this.
        until: UnixMs,
        /// It has the log up to here.
        after: Option<Position>,
    },
    /// It starts empty.
    All {
        /// The old primary acknowledged nothing after this.
        until: UnixMs,
    },
}

/// A log that has reached `position` holds every write that was acknowledged before an instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) position: Position,
    /// The instant on the wall clock of the node that said so.
    pub(crate) wall: UnixMs,
    /// The same on the leader's clock; late by the heartbeat's time in transit.
    pub(crate) at: Boot,
}

/// What the leader knows of times.
pub(crate) struct Times<'a> {
    /// Its own wall clock.
    pub(crate) now: UnixMs,
    /// The candidate's, if it tells it.
    pub(crate) candidate_now: Option<UnixMs>,
    /// Of the shard's primaries, and of the candidate.
    pub(crate) marks: &'a [Mark],
    /// When the promotion was proposed that began an epoch of the shard.
    pub(crate) began: &'a dyn Fn(ShardEpoch) -> Option<UnixMs>,
}

/// What this promotion may cost. Of two wall clocks the one counts that makes the range wider.
pub(crate) fn judge(view: &View<'_>, shard: &ShardRow, promote: &Promote, times: &Times<'_>) -> Loss {
    if is_lossless(view, shard, promote) {
        return Loss::None;
    }
    let until = times.candidate_now.map_or(times.now, |theirs| theirs.max(times.now));
    if promote.consent == Consent::NoCopyLeft && promote.position == Position::default() {
        return Loss::All { until };
    }
    let after = held(view, shard, promote);
    // Below the floor it lacks slots that moved here, whose keys were written at any time (rule `target-has-all-data`).
    let from = after.filter(|after| Some(*after) >= shard.floor).and_then(|after| {
        let ours = |at| UnixMs(times.now.0.saturating_sub(view.now.since(at).as_millis() as u64 + 1));
        let reached = times.marks.iter().filter(|mark| mark.position <= after);
        reached.map(|mark| mark.wall.min(ours(mark.at))).max().or_else(|| (times.began)(after.epoch))
    });
    Loss::Possible { from: from.map(|from| from.min(until)), until, after }
}

/// Whether it is proved that the candidate has every acknowledged write.
fn is_lossless(view: &View<'_>, shard: &ShardRow, promote: &Promote) -> bool {
    let best = candidates::CandidatePosition { node: promote.candidate, position: promote.position };
    match (&promote.consent, promote.fence) {
        (Consent::Operator { .. }, _) => false,
        (Consent::None, Fence::HandedOver) => true,
        (Consent::None | Consent::Recovered | Consent::NoCopyLeft, _) => {
            promote.why.ends_with(in_sync::NOTHING_LOST)
                || disks::of_primary(view, shard, best).is_some_and(|disk| disk.intact)
        }
    }
}

/// How far the candidate's copy of this shard goes, by its own word: a forced hand-over names the old primary's position.
fn held(view: &View<'_>, shard: &ShardRow, promote: &Promote) -> Option<Position> {
    let row = view.topology.nodes.get(&promote.candidate)?;
    if row.whole { view.present(row.id)?.position } else { disks::recovered(view, shard, row) }
}

/// The clause.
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
    /// What an event of the history says of it; nothing unless it is a promotion.
    #[must_use]
    pub fn of(event: &v1::HistoryEvent) -> Option<Self> {
        event.what.starts_with("promoted ").then(|| {
            // The last one: an operator's name comes before it.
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

    /// A promotion by an older release, or of a restarted primary by force.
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
