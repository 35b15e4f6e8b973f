//! Determines which slots each shard's log can restore at which times, and picks a log for each slot. It does
//! no I/O.
//!
//! A migrated slot is written to its target's log from scratch. The base backup and the log of the slot's
//! final owner therefore contain the whole slot, wherever it was before, and logs never have to be merged.

use crate::admin::peer::{LogRecord, Stamp};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::{Slot, SlotRange};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The longest gap between two timestamp records (`Stamp`) of a log within which any time can be restored. A
/// longer gap may mean that the clock has jumped.
const GAP_MAX_MS: u64 = 2000;

/// The slots that a log can restore for times after `from`, up to and including `to`.
struct Span {
    from: UnixMs,
    to: UnixMs,
    slots: Vec<SlotRange>,
}

/// The times to which a shard's log can be restored, and for which slots, as far as the log has been read.
pub(super) struct Timeline {
    /// The time to restore, as given with `--until`.
    until: UnixMs,
    /// Slots that may hold data that is in neither the base backup nor the log read so far.
    unknown: BTreeSet<Slot>,
    /// The last batch that emptied one of the `unknown` slots, or the batch after which reading began.
    /// Timestamp records for earlier positions are ignored.
    known_since: u64,
    /// The last batch that changed anything.
    changed: u64,
    spans: Vec<Span>,
    /// The log's last timestamp record before the time to restore, without the slot ranges that include
    /// `unknown` slots. It has the default value before the first record, and after a gap in the log.
    pub(super) stamp: Stamp,
    /// Every write acknowledged before this time is in the log at or before the position of `stamp`.
    pub(super) complete: UnixMs,
    /// The last batch at which the shard was recorded as having no slot, not even part of one.
    pub(super) last_empty: u64,
    /// Whether the log has been read up to the time to restore.
    pub(super) is_finished: bool,
}

impl Timeline {
    /// Creates a timeline for a log that is read starting after `batch`.
    pub(super) fn new(until: UnixMs, batch: u64, unknown: BTreeSet<Slot>) -> Self {
        let (spans, stamp, complete, is_over) = Default::default();
        Self {
            until,
            unknown,
            known_since: batch,
            changed: batch,
            spans,
            stamp,
            complete,
            last_empty: 0,
            is_finished: is_over,
        }
    }

    /// Records a gap in the log that ends with `batch`.
    pub(super) fn skip(&mut self, batch: u64) {
        (self.unknown, self.known_since, self.changed) = (Slot::all().collect(), batch, batch);
        self.stamp = Stamp::default();
    }

    pub(super) fn note(&mut self, batch: u64, record: LogRecord<'_>) {
        match record {
            LogRecord::Emptied(slot, _) if self.unknown.remove(&slot) => {
                (self.known_since, self.changed) = (batch, batch)
            }
            LogRecord::Emptied(..) | LogRecord::Changed(..) => self.changed = batch,
            LogRecord::Stamp(stamp) if !self.is_finished && stamp.position.batch.0 >= self.known_since => {
                self.add_stamp(stamp)
            }
            LogRecord::Stamp(_) => {}
        }
    }

    fn add_stamp(&mut self, mut next: Stamp) {
        if next.is_bare {
            self.unknown.clear();
        }
        next.slots.retain(|run| self.unknown.range(run.first..=run.last).next().is_none());
        // Keep time monotonic, even if the clock was set back or the next primary's clock is behind.
        let before = self.spans.last().map_or(UnixMs(0), |span| UnixMs(span.to.0.saturating_sub(1)));
        let time = next.time.clamp(before, self.until);
        let is_same = self.changed <= self.stamp.position.batch.0 && next.slots == self.stamp.slots;
        let is_near = next.time.0.saturating_sub(self.stamp.time.0) <= GAP_MAX_MS;
        let is_contiguous = self.stamp != Stamp::default() && is_near;
        self.spans.last_mut().filter(|_| is_contiguous).into_iter().for_each(|span| span.to = time);
        self.is_finished = time == self.until;
        if self.is_finished {
            self.complete = if is_same { time } else { self.complete };
            return;
        }
        if next.is_bare {
            self.last_empty = next.position.batch.0;
        }
        let to = UnixMs(time.0 + 1);
        match self.spans.last_mut().filter(|span| is_contiguous && span.slots == next.slots) {
            Some(span) => span.to = to,
            None => self.spans.push(Span { from: time, to, slots: next.slots.clone() }),
        }
        (self.complete, self.stamp) = (next.time, next);
    }

    fn slots_at(&self, time: UnixMs) -> Option<&[SlotRange]> {
        let span = self.spans[..self.spans.partition_point(|span| span.from < time)].last()?;
        (time <= span.to).then_some(&span.slots)
    }

    /// Returns whether the log can be restored to the requested time, by replaying it up to `stamp`.
    pub(super) fn covers_target(&self) -> bool {
        self.slots_at(self.until).is_some() && self.stamp != Stamp::default()
    }
}

/// Returns the slots to restore from each shard's log, or as an error the `needed` slots that no log has. If
/// two logs have a slot, the one that recorded the newer cluster state wins, because its shard received the
/// slot from the other.
pub(super) fn assign_slots(
    timelines: &[&Timeline],
    needed: &BTreeSet<Slot>,
) -> Result<Vec<Vec<SlotRange>>, Vec<SlotRange>> {
    let mut order =
        Vec::from_iter(timelines.iter().enumerate().filter(|(_, timeline)| timeline.covers_target()));
    order.sort_by_key(|(_, timeline)| Reverse(timeline.stamp.version));
    let (mut shares, mut given) = (vec![Vec::new(); timelines.len()], BTreeSet::new());
    for (place, timeline) in order {
        let slots = timeline.stamp.slots.iter().flat_map(SlotRange::slots);
        shares[place] = SlotRange::of(&slots.filter(|slot| given.insert(*slot)).collect());
    }
    if needed.is_subset(&given) { Ok(shares) } else { Err(SlotRange::of(&(needed - &given))) }
}

/// Returns the latest time at which `timelines` cover all `needed` slots.
pub(super) fn latest(timelines: &[&Timeline], needed: &BTreeSet<Slot>) -> Option<UnixMs> {
    let ends = BTreeSet::from_iter(timelines.iter().flat_map(|timeline| &timeline.spans).map(|span| span.to));
    ends.into_iter().rfind(|time| {
        let runs = timelines.iter().filter_map(|timeline| timeline.slots_at(*time)).flatten();
        needed.is_subset(&runs.flat_map(SlotRange::slots).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a recovery over `logs`, written with one word per batch. `w` writes to the only slot and `e`
    /// empties it. `+T` is a stamp at time T with the slot, `-T` one without it, and `bT` a bare one. `?` is
    /// a missing batch.
    ///
    /// Returns the index of the chosen log and its last batch, or as an error the latest time that can be
    /// restored.
    fn restored(until: u64, logs: &[&str]) -> Result<(usize, u64), Option<u64>> {
        let slot = Slot::of_key(b"k");
        let timelines = Vec::from_iter(logs.iter().enumerate().map(|(place, log)| {
            let mut timeline = Timeline::new(UnixMs(until), 0, BTreeSet::new());
            for (word, batch) in log.split(' ').zip(1..) {
                match word.split_at(1) {
                    ("w", _) => timeline.note(batch, LogRecord::Changed(slot, b"")),
                    ("e", _) => timeline.note(batch, LogRecord::Emptied(slot, b"")),
                    ("?", _) => timeline.skip(batch),
                    (sign, time) => {
                        let mut stamp = Stamp {
                            time: UnixMs(time.parse().expect("a time")),
                            is_bare: sign == "b",
                            ..Stamp::default()
                        };
                        (stamp.position.batch.0, stamp.version.index) = (batch - 1, place as u64);
                        stamp.slots.extend((sign == "+").then_some(SlotRange { first: slot, last: slot }));
                        timeline.note(batch, LogRecord::Stamp(stamp));
                    }
                }
            }
            timeline
        }));
        let (timelines, needed) = (Vec::from_iter(&timelines), BTreeSet::from([slot]));
        let shares =
            assign_slots(&timelines, &needed).map_err(|_| latest(&timelines, &needed).map(|time| time.0))?;
        let place = shares.iter().position(|share| !share.is_empty()).expect("somebody gives it");
        Ok((place, timelines[place].stamp.position.batch.0))
    }

    #[test]
    fn log_is_ignored_from_the_first_stamp_at_the_target_time() {
        assert_eq!(restored(200, &["w +100 w +200 w +300"]), Ok((0, 1)));
        assert_eq!(restored(201, &["w +100 w +200 w +300"]), Ok((0, 3)));
        assert_eq!(restored(250, &["w +100 w +300 w +200 +400"]), Ok((0, 1)), "a clock was set back");
        assert_eq!(restored(350, &["w +100 w +300 w +200 +400"]), Ok((0, 5)));
    }

    #[test]
    fn uncovered_time_is_refused_with_the_latest_covered_time() {
        assert_eq!(restored(50, &["w +100"]), Err(None));
        for log in ["w +100", "w +100 w +9000", "w +100 ? +200 +9000", "w +100 -101 -8000 +9000"] {
            assert_eq!(restored(5000, &[log]), Err(Some(101)), "{log}");
        }
        assert_eq!(restored(101, &["w +100 w +9000"]), Ok((0, 1)));
        assert_eq!(restored(5000, &["w +100 +9000 w +300 w +4900"]), Err(Some(101)), "a clock was ahead");
    }

    #[test]
    fn slot_comes_from_its_newest_owner_if_that_log_has_all_of_it() {
        let source = "w +100 -300 e -900";
        assert_eq!(restored(150, &[source, "? e w +200 +900"]), Ok((0, 1)));
        assert_eq!(restored(250, &[source, "? e w +200 +900"]), Ok((1, 3)));
        assert_eq!(restored(500, &[source, "? b50 w +200 +900"]), Ok((1, 3)), "key by key");
        assert_eq!(restored(500, &[source, "? w +200 +900"]), Err(Some(300)));
        assert_eq!(restored(350, &[source, "? e w +400"]), Err(Some(300)), "between two owners");
    }
}
