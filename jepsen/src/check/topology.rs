//! Checks the cluster's own records: one owner per slot (I2), epochs that only grow (I3), and one serving
//! node at a time (I4).

use super::Anomaly;
use crate::history::{History, Shard, SlotTenure, Topology, seconds};
use std::collections::HashMap;

pub(super) fn check(history: &History, found: &mut Vec<Anomaly<'_>>) {
    let mut report = |name, text| found.push(Anomaly::corruption(name, text, &[]));
    let mut versions: Vec<&Topology> = history.topologies.iter().collect();
    versions.sort_by_key(|version| version.index);
    slots_served_out_of_turn(history, &versions).into_iter().for_each(|text| report("two-servers", text));
    let mut latest: HashMap<&str, &Shard> = HashMap::new();
    let mut primaries: HashMap<(&str, u64), &str> = HashMap::new();
    for Topology { index, shards } in versions {
        let mut ranges: Vec<_> = shards.iter().flat_map(|shard| &shard.slots).collect();
        ranges.sort_unstable();
        if let Some(pair) = ranges.windows(2).find(|pair| pair[1].0 <= pair[0].1) {
            report("two-owners", format!("Slot {} has two owners in version {index}.", pair[1].0));
        }
        for (at, shard) in shards.iter().enumerate() {
            let Shard { number, epoch, primary, .. } = shard;
            if shards[..at].iter().any(|other| other.primary == *primary || other.id == shard.id) {
                report(
                    "two-owners",
                    format!("Shard {number} or its primary is listed twice in version {index}."),
                );
            }
            if let Some(old) = latest.insert(&shard.id, shard)
                && (*epoch < old.epoch || *epoch == old.epoch && *primary != old.primary)
            {
                let from = format!("from node {} in epoch {}", old.primary, old.epoch);
                report(
                    "epoch-not-raised",
                    format!(
                        "Shard {number} went {from} to node {primary} in epoch {epoch} in version {index}."
                    ),
                );
            }
            primaries.insert((&shard.id, *epoch), primary);
        }
    }
    for (at, one) in history.tenures.iter().enumerate() {
        let served = format!("node {} served shard {} in epoch {}", one.node, one.shard, one.epoch);
        if primaries.get(&(one.shard.as_str(), one.epoch)).is_some_and(|primary| *primary != one.node) {
            report("served-without-promotion", format!("Another node was primary when {served}."));
        }
        for other in
            history.tenures[..at].iter().filter(|other| other.shard == one.shard && other.node != one.node)
        {
            let (old, new) = if one.epoch < other.epoch { (one, other) } else { (other, one) };
            if old.epoch == new.epoch || old.end > new.start {
                let until = format!(
                    "Node {} served shard {} in epoch {} until {}",
                    old.node,
                    old.shard,
                    old.epoch,
                    seconds(old.end)
                );
                report(
                    "two-servers",
                    format!(
                        "{until}, and node {} in epoch {} from {}.",
                        new.node,
                        new.epoch,
                        seconds(new.start)
                    ),
                );
            }
        }
    }
}

/// Describes each slot that shards served in another order than they owned it. That shows an old owner that
/// went on serving after the slot had moved, or a new one that began too early.
fn slots_served_out_of_turn(history: &History, versions: &[&Topology]) -> Vec<String> {
    let mut tenures: Vec<&SlotTenure> = history.slot_tenures.iter().collect();
    tenures.sort_by_key(|tenure| (tenure.slot, tenure.start));
    let out_of_turn = |tenures: &[&SlotTenure]| {
        let mut rest = versions;
        for SlotTenure { slot, shard, start, .. } in tenures {
            let has_slot = |row: &Shard| row.slots.iter().any(|(first, last)| (first..=last).contains(&slot));
            let owns =
                |version: &&Topology| version.shards.iter().any(|row| row.id == *shard && has_slot(row));
            let (index, time) = (rest.first()?.index, seconds(*start));
            let Some(at) = rest.iter().position(owns) else {
                return Some(format!(
                    "Shard {shard} served slot {slot} at {time}, when version {index} or a later one was in \
                     use. It owns the slot in none of these."
                ));
            };
            rest = &rest[at..];
        }
        None
    };
    tenures.chunk_by(|a, b| a.slot == b.slot).filter_map(out_of_turn).collect()
}
