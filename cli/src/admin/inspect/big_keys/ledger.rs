//! Keeps account of a scan: which slots are counted, which are not and why, and the sums. It does no I/O.
//!
//! A slot enters the sums once, when a node has finished it. Until then its keys stay in its [`Assignment`],
//! and are discarded with it.

use super::{BigKey, BigKeys, Group, MissedSlots, Options, Progress};
use crate::admin::inspect::text::{KeyName, escaped};
use crate::admin::inspect::{percent, slot_numbered};
use crate::admin::view::View;
use capstan_proto::ids::NodeId;
use capstan_proto::key_tally::{KeyTally, STEP_SLOTS_MAX};
use capstan_proto::rpc::v1;
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::topology::ShardRow;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Ledger {
    options: Options,
    /// The slots that are not counted yet, each with the reason why its last attempt failed.
    remaining: BTreeMap<Slot, String>,
    tally: KeyTally,
    /// The number of keys that nodes have read, including those of failed attempts.
    keys_read: u64,
}

/// The slots that one primary is to scan.
pub(super) struct Assignment {
    pub(super) node: NodeId,
    slots: Vec<Slot>,
    /// Where the scan of the first slot continues, and what it has found so far.
    begun: Option<(v1::KeyScanCursor, KeyTally)>,
}

fn owner(view: &View, slot: Slot) -> Option<&ShardRow> {
    view.topology.shards.get(&view.topology.owner(slot)?)
}

impl Ledger {
    /// Creates the ledger for a scan of all slots that have an owner.
    pub(super) fn new(view: &View, options: Options) -> Self {
        let owned = Slot::all().filter(|slot| owner(view, *slot).is_some());
        let remaining = owned.map(|slot| (slot, "the slot has lost its owner".to_owned())).collect();
        Self { tally: KeyTally::new(options.limit), options, remaining, keys_read: 0 }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(super) fn progress(&self) -> Progress {
        Progress { slots: u64::from(SLOTS) - self.remaining.len() as u64, keys: self.keys_read }
    }

    /// Divides the remaining slots among their primaries in `view`.
    pub(super) fn assign(&self, view: &View) -> Vec<Assignment> {
        let mut by_node = BTreeMap::<NodeId, Vec<Slot>>::new();
        for (slot, shard) in self.remaining.keys().filter_map(|slot| Some((*slot, owner(view, *slot)?))) {
            by_node.entry(shard.primary).or_default().push(slot);
        }
        by_node.into_iter().map(|(node, slots)| Assignment { node, slots, begun: None }).collect()
    }

    /// Returns the next question, or `None` if the assignment is done.
    pub(super) fn question(&self, assignment: &Assignment) -> Option<v1::BigKeysQuestion> {
        (!assignment.slots.is_empty()).then(|| v1::BigKeysQuestion {
            slots: assignment
                .slots
                .iter()
                .take(STEP_SLOTS_MAX)
                .map(|slot| u32::from(slot.number()))
                .collect(),
            cursor: assignment.begun.as_ref().map(|(cursor, _)| *cursor),
            limit: self.options.limit,
            delimiter: self.options.delimiter.clone().into(),
            depth: self.options.depth,
            estimates_compression: false,
        })
    }

    /// Records the answer to the last [question](Self::question) of `assignment`.
    pub(super) fn record(&mut self, assignment: &mut Assignment, answer: v1::BigKeysAnswer) {
        let (finished, unfinished) =
            (answer.finished.unwrap_or_default(), answer.unfinished.unwrap_or_default());
        let types = finished.types.iter().chain(&unfinished.types);
        self.keys_read = types.map(|group| group.keys).fold(self.keys_read, u64::saturating_add);
        let mut skipped = BTreeMap::from_iter(answer.skipped.into_iter().map(|it| (it.slot, it.why)));
        let visited = assignment.slots.len().min(answer.visited as usize);
        for slot in assignment.slots.drain(..visited) {
            let begun = assignment.begun.take();
            if let Some(why) = skipped.remove(&u32::from(slot.number())) {
                self.remaining.insert(slot, why);
                continue;
            }
            self.remaining.remove(&slot);
            if let Some((_, earlier)) = begun {
                self.tally.absorb(earlier);
            }
        }
        self.tally.merge(finished);
        if let Some(cursor) = answer.cursor {
            let mut part = assignment.begun.take().map_or_else(|| self.tally.part(), |(_, part)| part);
            part.merge(unfinished);
            assignment.begun = Some((cursor, part));
        }
    }

    /// Records that the rest of `assignment` was not scanned.
    pub(super) fn give_up(&mut self, assignment: Assignment, why: &str) {
        self.remaining.extend(assignment.slots.into_iter().map(|slot| (slot, why.to_owned())));
    }

    pub(super) fn into_result(self, view: &View) -> BigKeys {
        let missed = self.missed(view);
        let summary = self.tally.into_summary();
        let (keys, bytes) = sum(&summary.types);
        let group = |group: &v1::KeyGroup| Group {
            name: escaped(&group.name),
            keys: group.keys,
            bytes: group.bytes,
            percent: percent(group.bytes, bytes),
        };
        let listed = &summary.prefixes[..summary.prefixes.len().min(self.options.limit as usize)];
        let (listed_keys, listed_bytes) = sum(listed);
        let other = v1::KeyGroup {
            keys: keys.saturating_sub(listed_keys),
            bytes: bytes.saturating_sub(listed_bytes),
            ..Default::default()
        };
        let largest = summary.largest.iter().map(|key| BigKey {
            name: KeyName::new(&key.name, key.name_length, key.database, key.slot),
            type_name: key.type_name.clone(),
            bytes: key.bytes,
            elements: key.elements,
            shard: slot_numbered(key.slot).and_then(|slot| owner(view, slot)).map(|shard| shard.number),
        });
        BigKeys {
            keys,
            bytes,
            expired_keys: summary.expired_keys,
            largest: largest.collect(),
            prefixes: listed.iter().map(group).collect(),
            other_prefixes: group(&other),
            prefixes_exact: !summary.prefixes_dropped,
            types: summary.types.iter().map(group).collect(),
            missed,
            compression_saving_bytes: None,
        }
    }

    /// Groups the remaining slots by shard and reason.
    fn missed(&self, view: &View) -> Vec<MissedSlots> {
        let mut groups = BTreeMap::<_, BTreeSet<Slot>>::new();
        for (slot, why) in &self.remaining {
            let shard = owner(view, *slot).map(|shard| (shard.number, shard.primary));
            groups.entry((shard, why)).or_default().insert(*slot);
        }
        let missed = groups.into_iter().map(|((shard, why), slots)| MissedSlots {
            shard: shard.map(|(number, _)| number),
            address: shard.map(|(_, primary)| view.address(primary)),
            slot_count: slots.len() as u64,
            slots: SlotRange::of(&slots).iter().map(|run| [run.first.number(), run.last.number()]).collect(),
            why: why.clone(),
        });
        missed.collect()
    }
}

/// Returns the keys and the bytes of all `groups`.
fn sum(groups: &[v1::KeyGroup]) -> (u64, u64) {
    groups
        .iter()
        .fold((0, 0), |(keys, bytes), it| (it.keys.saturating_add(keys), it.bytes.saturating_add(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, well};

    const CURSOR: v1::KeyScanCursor = v1::KeyScanCursor { bucket: 256, layout: 1 };

    fn start() -> (Ledger, Assignment) {
        let ledger = Ledger::new(&well(), Options { limit: 1, delimiter: ":".to_owned(), depth: 1 });
        let assignment = ledger.assign(&well()).remove(0);
        (ledger, assignment)
    }

    /// Returns a summary of `keys` keys of 10 bytes each.
    fn summary(prefix: &'static str, keys: u64) -> Option<v1::KeySummary> {
        let groups = |name: &'static str| vec![v1::KeyGroup { name: name.into(), keys, bytes: keys * 10 }];
        Some(v1::KeySummary { types: groups("string"), prefixes: groups(prefix), ..Default::default() })
    }

    fn part_of_a_slot(keys: u64) -> v1::BigKeysAnswer {
        v1::BigKeysAnswer { cursor: Some(CURSOR), unfinished: summary("a:", keys), ..Default::default() }
    }

    fn finished(visited: u32, keys: u64) -> v1::BigKeysAnswer {
        v1::BigKeysAnswer { visited, finished: summary("b:", keys), ..Default::default() }
    }

    #[test]
    fn slot_that_takes_several_steps_is_counted_when_it_is_finished() {
        let (mut ledger, mut assignment) = start();
        ledger.record(&mut assignment, part_of_a_slot(5));
        ledger.record(&mut assignment, part_of_a_slot(7));
        assert_eq!(ledger.question(&assignment).and_then(|question| question.cursor), Some(CURSOR));
        ledger.record(&mut assignment, finished(SLOTS.into(), 3));
        assert!(ledger.is_complete() && ledger.question(&assignment).is_none());
        let result = ledger.into_result(&well());
        assert_eq!((result.keys, result.prefixes[0].keys, result.other_prefixes.keys), (15, 12, 3));
    }

    #[test]
    fn interrupted_slots_start_again_at_the_new_primary_and_count_once() {
        let (mut ledger, mut assignment) = start();
        ledger.record(&mut assignment, part_of_a_slot(100));
        let skipped = vec![v1::SkippedSlot { slot: 0, why: "resized".to_owned() }];
        ledger.record(&mut assignment, v1::BigKeysAnswer { skipped, ..finished(10, 9) });
        ledger.record(&mut assignment, part_of_a_slot(100));
        assert_eq!(assignment.node, PRIMARY);
        ledger.give_up(assignment, "it is down");
        let missed = Vec::from_iter(ledger.missed(&well()).into_iter().map(|it| (it.shard, it.slots)));
        assert_eq!(missed, [(Some(1), vec![[10, 16383]]), (Some(1), vec![[0, 0]])]);

        let mut view = well();
        view.topology.shards.get_mut(&SHARD).expect("there").primary = REPLICA;
        let mut again = ledger.assign(&view).remove(0);
        let question = ledger.question(&again).expect("slots remain");
        assert_eq!((again.node, &question.slots[..2], question.cursor), (REPLICA, &[0, 10][..], None));
        ledger.record(&mut again, finished(SLOTS.into(), 200));
        let result = ledger.into_result(&view);
        assert_eq!((result.keys, result.missed.len()), (209, 0));
    }
}
