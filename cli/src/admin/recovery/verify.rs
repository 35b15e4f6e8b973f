//! `capstan verify`: compares each replica with its primary, a few slots at a time and at the same log
//! position (`node/engine/src/backup/sums.rs`). A slot that could not be compared never counts as identical.

use crate::admin::client::connect_with_secret;
use crate::admin::peer::{self, Peer, Request, SlotChecksum, owners, slots_of};
use crate::admin::view::View;
use crate::args::options::AdminOptions;
use crate::output::{self, Code, Ended};
use crate::progress::Meter;
use capstan_proto::ids::NodeId;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::ShardRow;
use serde::Serialize;
use std::collections::BTreeSet;

/// Maximum number of times that a replica is compared with its primary. Another pass is needed if, for some
/// slots, the replica could not take its checksums at the primary's log position.
const PASSES_MAX: usize = 3;
/// Maximum number of differing slots listed in text output.
const LISTED_SLOTS_MAX: usize = 8;

#[derive(Default, Serialize)]
struct Comparison {
    shard: u32,
    replica: String,
    /// The number of keys that the primary has in the compared slots.
    keys: u64,
    different: BTreeSet<Slot>,
    not_compared: BTreeSet<Slot>,
    error: Option<String>,
}

impl Comparison {
    fn note(&mut self, primary: &[SlotChecksum], replica: &[SlotChecksum]) {
        for (ours, theirs) in primary.iter().zip(replica) {
            self.keys += if self.not_compared.remove(&ours.slot) { ours.keys } else { 0 };
            self.different.extend((ours != theirs).then_some(ours.slot));
        }
    }

    /// Describes the problem, or returns `None` if all slots were compared and match.
    fn finding(&self) -> Option<String> {
        let count = |slots: &BTreeSet<Slot>| output::counted(slots.len() as u64, "slot");
        if !self.different.is_empty() {
            let named = Vec::from_iter(self.different.iter().take(LISTED_SLOTS_MAX).map(Slot::to_string));
            return Some(format!("DIFFERS in {}: {}", count(&self.different), named.join(" ")));
        }
        let why = self.error.as_deref().unwrap_or("they have moved, or take too long under writes");
        (!self.not_compared.is_empty()).then(|| format!("{} not compared: {why}", count(&self.not_compared)))
    }
}

pub(crate) async fn run(options: AdminOptions) -> Result<Ended, Ended> {
    let view = peer::wait_until_stable(&mut connect_with_secret(&options).await?, &options).await?;
    let mut all = Vec::new();
    for shard in owners(&view) {
        for &node in &shard.replicas {
            let not_compared = slots_of(&view, shard.id).iter().flat_map(SlotRange::slots).collect();
            let mut one = Comparison {
                shard: shard.number,
                replica: view.address(node),
                not_compared,
                ..Comparison::default()
            };
            one.error = compare(&options, &view, shard, node, &mut one)
                .await
                .err()
                .map(|ended| ended.why().to_owned());
            all.push(one);
        }
    }
    let cells = |one: &Comparison| {
        let finding = one.finding().unwrap_or_else(|| "identical".to_owned());
        vec![one.shard.to_string(), one.replica.clone(), one.keys.to_string(), finding]
    };
    match options.json {
        true => output::json(&all),
        false => output::table(&["SHARD", "REPLICA", "KEYS", "RESULT"], all.iter().map(cells)),
    }
    for shard in owners(&view).iter().filter(|shard| shard.replicas.is_empty() && !options.json) {
        output::line(format!("shard {} has no replica: there is nothing to compare", shard.number));
    }
    let is_well = all.iter().all(|one| one.finding().is_none());
    Ok(if is_well { Ended::Success } else { Ended::Reported { code: Code::Refused as u8 } })
}

async fn compare(
    options: &AdminOptions,
    view: &View,
    shard: &ShardRow,
    node: NodeId,
    found: &mut Comparison,
) -> Result<(), Ended> {
    let mut replica = Peer::of(options, view, node).await?;
    let mut meter = Meter::new("of a replica compared", replica.greeting.keys, options.json);
    for _ in 0..PASSES_MAX {
        let (mut primary, mut done) = (Peer::of(options, view, shard.primary).await?, false);
        while !done {
            replica.call(&Request::Pause).await?;
            let ours = primary.call(&Request::Sum).await?;
            let slots = ours.sums.iter().map(|sum| sum.slot).collect();
            let theirs = replica.call(&Request::SumAt(ours.position, slots)).await?;
            if theirs.position < ours.position {
                return Err(Ended::refused("it is far behind, or in a full sync"));
            }
            found.note(&ours.sums, &theirs.sums);
            if found.not_compared.is_empty() {
                return Ok(());
            }
            meter.at(found.keys);
            done = ours.done;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_is_identical_only_if_both_sides_report_the_same_checksum() {
        let sum = SlotChecksum { slot: Slot::of_key(b"foo"), keys: 1, checksum: 7 };
        let finding = |theirs: &[SlotChecksum]| {
            let mut one = Comparison { not_compared: [sum.slot].into(), ..Comparison::default() };
            one.note(&[sum], theirs);
            one.finding().unwrap_or_default()
        };
        assert_eq!(finding(&[sum]), "");
        assert!(finding(&[]).starts_with("1 slot not compared"));
        assert_eq!(finding(&[SlotChecksum { checksum: 8, ..sum }]), "DIFFERS in 1 slot: 12182");
    }
}
