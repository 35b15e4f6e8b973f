//! Judges one phase of a run with two clusters. Pure.
//!
//! Each write is a transaction that appends a unique number to two lists of one slot. The lists are never
//! repaired, so their final contents show every lost, repeated or torn write. All times are nanoseconds on
//! the run's stopwatch.

use serde::Serialize;
use std::collections::HashMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Side {
    East,
    West,
}

impl Side {
    pub(super) const BOTH: [Self; 2] = [Self::East, Self::West];

    pub(super) fn other(self) -> Self {
        match self {
            Self::East => Self::West,
            Self::West => Self::East,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::East => "east",
            Self::West => "west",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Outcome {
    /// The reply gave the write this position in its lists, counted from 1.
    Acknowledged(usize),
    Refused,
    Unknown,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Write {
    pub(super) id: u64,
    pub(super) side: Side,
    /// The index of the hash tag of the write's lists.
    pub(super) tag: usize,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) outcome: Outcome,
}

/// The start of a generation, which makes the other side the source.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) enum Change {
    /// The first command started at `start`, and the last one succeeded at `end`.
    Switchover { start: u64, end: u64 },
    /// The command started at `start`, and reported `complete_before`. The old source refused writes to all
    /// tags at `fenced`.
    Promotion { start: u64, complete_before: u64, fenced: u64 },
}

impl Change {
    /// Returns the time before which the new source must accept no write.
    fn start(self) -> u64 {
        match self {
            Self::Switchover { start, .. } | Self::Promotion { start, .. } => start,
        }
    }
}

/// The two lists of each hash tag in one cluster.
pub(super) type Lists = Vec<[Vec<u64>; 2]>;

#[derive(Debug, Serialize)]
pub(super) struct Phase {
    pub(super) first_source: Side,
    /// Any number of switchovers, or one promotion.
    pub(super) changes: Vec<Change>,
    pub(super) writes: Vec<Write>,
    /// The final lists of the source, and of the standby after it has caught up.
    pub(super) source: Lists,
    pub(super) standby: Lists,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Lost,
    Repeated,
    Misplaced,
    Phantom,
    Torn,
    BothWritable,
    Unequal,
}

/// A kind of violation, and the evidence for it.
pub(super) type Violation = (Kind, String);

impl Phase {
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(|write| matches!(write.outcome, Outcome::Acknowledged(_)))
    }

    /// Returns all violations, sorted by kind.
    pub(super) fn violations(&self) -> Vec<Violation> {
        let mut found = self.wrong_writers();
        if self.source != self.standby {
            let tag = self.source.iter().zip(&self.standby).take_while(|(one, other)| one == other).count();
            found.push((Kind::Unequal, format!("the clusters end with different lists of tag {tag}")));
        }
        for (tag, [left, right]) in self.source.iter().enumerate() {
            if left != right {
                let equal = left.iter().zip(right).take_while(|(one, other)| one == other).count();
                found.push((Kind::Torn, format!("the lists of tag {tag} differ after {equal} elements")));
            }
            found.extend(self.wrong_elements(tag, left));
        }
        found.sort_by_key(|(kind, _)| *kind);
        found
    }

    /// Compares the final list of a tag with the replies to its writes.
    fn wrong_elements(&self, tag: usize, list: &[u64]) -> Vec<Violation> {
        let (mut found, mut positions) = (Vec::new(), HashMap::new());
        for (at, id) in list.iter().enumerate() {
            if *positions.entry(*id).or_insert(at + 1) != at + 1 {
                found.push((Kind::Repeated, format!("write {id} is in the list of tag {tag} again")));
            }
        }
        for write in self.writes.iter().filter(|write| write.tag == tag) {
            match (write.outcome, positions.remove(&write.id)) {
                (Outcome::Acknowledged(_), None) if !self.may_lose(write) => {
                    found.push((Kind::Lost, format!("{write:?} is missing")));
                }
                (Outcome::Acknowledged(replied), Some(position)) if replied != position => {
                    found.push((Kind::Misplaced, format!("{write:?} is at position {position}")));
                }
                (Outcome::Refused, Some(_)) => found.push((Kind::Phantom, format!("{write:?} took effect"))),
                (Outcome::Acknowledged(_) | Outcome::Refused | Outcome::Unknown, _) => {}
            }
        }
        found
            .extend(positions.keys().map(|id| (Kind::Phantom, format!("no client wrote {id} to tag {tag}"))));
        found
    }

    fn may_lose(&self, write: &Write) -> bool {
        self.changes.iter().any(|change| match *change {
            Change::Switchover { .. } => false,
            Change::Promotion { complete_before, .. } => {
                write.side == self.first_source && write.end >= complete_before
            }
        })
    }

    /// Finds the writes that a side accepted entirely within a generation of the other side.
    ///
    /// After a switchover, the new generation has certainly begun once the new source has acknowledged a
    /// write, which is usually before the command returns.
    fn wrong_writers(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        // `source` is the only writer from `since` until the next change starts.
        let (mut source, mut since) = (self.first_source, 0);
        for next in self.changes.iter().copied().map(Some).chain([None]) {
            let until = next.map_or(u64::MAX, Change::start);
            let of_standby =
                || self.acknowledged().filter(move |write| write.side != source && write.start > since);
            found.extend(of_standby().filter(|write| write.end < until).map(|write| {
                (Kind::BothWritable, format!("{write:?}, but {} was the source from {since}", source.name()))
            }));
            since = match next {
                Some(Change::Switchover { end, .. }) => {
                    of_standby().map(|write| write.end).filter(|at| *at >= until).fold(end, u64::min)
                }
                Some(Change::Promotion { fenced, .. }) => fenced,
                None => break,
            };
            source = source.other();
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Acknowledged, Refused, Unknown};
    use super::Side::{East, West};
    use super::*;

    const SWITCHOVER: Change = Change::Switchover { start: 100, end: 200 };
    const PROMOTION: Change = Change::Promotion { start: 100, complete_before: 50, fenced: 200 };

    /// Builds a phase with one tag. Each write is a side, a start and an outcome, and takes 10 ns. The ids
    /// count from 1.
    fn phase(changes: &[Change], writes: &[(Side, u64, Outcome)], list: &[u64]) -> Phase {
        let writes = (1..).zip(writes).map(|(id, &(side, start, outcome))| Write {
            id,
            side,
            tag: 0,
            start,
            end: start + 10,
            outcome,
        });
        let lists = vec![[list.to_vec(), list.to_vec()]];
        let (changes, writes) = (changes.to_vec(), writes.collect());
        Phase { first_source: East, changes, writes, source: lists.clone(), standby: lists }
    }

    #[track_caller]
    fn assert_finds(phase: &Phase, kinds: &[Kind]) {
        let found = phase.violations();
        assert_eq!(Vec::from_iter(found.iter().map(|(kind, _)| *kind)), kinds, "{found:?}");
    }

    /// Builds a phase whose writes are all acknowledged and kept, in this order.
    fn kept(changes: &[Change], starts: &[(Side, u64)]) -> Phase {
        let writes = (1..).zip(starts).map(|(at, &(side, start))| (side, start, Acknowledged(at)));
        phase(changes, &Vec::from_iter(writes), &Vec::from_iter(1..=starts.len() as u64))
    }

    #[test]
    fn switchover_and_back_with_overlapping_replies_is_correct() {
        let back = Change::Switchover { start: 300, end: 400 };
        let starts = [(East, 10), (East, 155), (West, 150), (West, 320), (East, 350), (East, 500)];
        assert_finds(&kept(&[SWITCHOVER, back], &starts), &[]);
    }

    #[test]
    fn write_without_a_reply_may_be_kept_or_not() {
        assert_finds(&phase(&[SWITCHOVER], &[(East, 110, Unknown), (East, 120, Unknown)], &[2]), &[]);
    }

    #[test]
    fn lost_write_is_found() {
        assert_finds(&phase(&[SWITCHOVER], &[(East, 110, Acknowledged(1))], &[]), &[Kind::Lost]);
    }

    #[test]
    fn repeated_write_is_found() {
        assert_finds(&phase(&[SWITCHOVER], &[(East, 110, Unknown)], &[1, 1]), &[Kind::Repeated]);
    }

    #[test]
    fn write_at_another_position_than_its_reply_is_found() {
        let writes = [(East, 10, Acknowledged(1)), (West, 150, Acknowledged(1))];
        assert_finds(&phase(&[SWITCHOVER], &writes, &[1, 2]), &[Kind::Misplaced]);
    }

    #[test]
    fn refused_or_unsent_write_in_a_list_is_found() {
        assert_finds(&phase(&[], &[(West, 10, Refused)], &[1]), &[Kind::Phantom]);
        assert_finds(&phase(&[], &[], &[7]), &[Kind::Phantom]);
    }

    #[test]
    fn torn_transaction_is_found() {
        let mut torn = phase(&[PROMOTION], &[(East, 60, Unknown)], &[1]);
        torn.source[0][1].clear();
        torn.standby[0][1].clear();
        assert_finds(&torn, &[Kind::Torn]);
    }

    #[test]
    fn unequal_clusters_are_found() {
        let mut unequal = kept(&[], &[(East, 10)]);
        unequal.standby = vec![[Vec::new(), Vec::new()]];
        assert_finds(&unequal, &[Kind::Unequal]);
    }

    #[test]
    fn old_source_that_writes_after_the_new_one_is_found() {
        assert_finds(&kept(&[SWITCHOVER], &[(West, 120), (East, 140)]), &[Kind::BothWritable]);
    }

    #[test]
    fn standby_that_writes_outside_a_switchover_is_found() {
        assert_finds(&kept(&[SWITCHOVER], &[(West, 10), (East, 50)]), &[Kind::BothWritable]);
        assert_finds(&kept(&[SWITCHOVER], &[(East, 210)]), &[Kind::BothWritable]);
    }

    #[test]
    fn promotion_may_lose_only_writes_of_the_old_source_from_the_reported_time() {
        let lost = |side, start| phase(&[PROMOTION], &[(side, start, Acknowledged(1))], &[]);
        assert_finds(&lost(East, 45), &[]);
        assert_finds(&lost(East, 30), &[Kind::Lost]);
        assert_finds(&lost(West, 150), &[Kind::Lost]);
    }

    #[test]
    fn old_source_may_write_after_a_promotion_only_until_it_is_fenced() {
        let old_writes_at = |start| {
            phase(&[PROMOTION], &[(West, 120, Acknowledged(1)), (East, start, Acknowledged(1))], &[1])
        };
        assert_finds(&old_writes_at(150), &[]);
        assert_finds(&old_writes_at(210), &[Kind::BothWritable]);
    }
}
