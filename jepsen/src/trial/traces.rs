//! Condenses the serving traces of a run's data nodes into tenures: which node served each shard, and which
//! shard served each slot that the workloads use.

use super::Stopwatch;
use super::site::Host;
use super::target::TRACE_FILE;
use crate::history::{History, SlotTenure, Tenure};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};

/// The start and the end of a span, in nanoseconds of `CLOCK_BOOTTIME`.
type Span = (u64, u64);

#[derive(Default)]
struct Traces {
    /// The first and the last time that each node served, by shard, epoch and node.
    tenures: BTreeMap<(String, u64, String), Span>,
    /// Every span, by slot and shard.
    spans: BTreeMap<u16, BTreeMap<String, Vec<Span>>>,
}

/// Adds the tenures of `nodes` to `history`. `slots` are all slots that clients have used.
pub(super) fn read(
    nodes: &[Host],
    slots: &[u16],
    stopwatch: Stopwatch,
    history: &mut History,
) -> Result<(), String> {
    let mut traces = Traces::default();
    for path in nodes.iter().map(|host| host.dir.join(TRACE_FILE)) {
        let file = File::open(&path).map_err(|why| why.to_string());
        file.and_then(|file| traces.add(BufReader::new(file), slots))
            .map_err(|why| format!("the serving trace {} cannot be read: {why}", path.display()))?;
    }
    traces.condense(stopwatch, history);
    Ok(())
}

/// Returns the slot that a span of `lane` has served. A trace names only lanes, so the slot is known if no
/// other of `slots` is in that lane.
fn slot_in_lane(slots: &[u16], lane: u64, lane_count: u64) -> Option<u16> {
    let mut in_lane = slots.iter().filter(|slot| u64::from(**slot).checked_rem(lane_count) == Some(lane));
    in_lane.next().copied().filter(|_| in_lane.next().is_none())
}

impl Traces {
    fn add(&mut self, trace: impl BufRead, slots: &[u16]) -> Result<(), String> {
        let (mut node, mut lane_count) = (String::new(), 0);
        for line in trace.lines() {
            let line = line.map_err(|why| why.to_string())?;
            let number = |word: &str| word.parse::<u64>().map_err(|_| line.clone());
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["node", id, "lanes", count] => (node, lane_count) = (id.to_owned(), number(count)?),
                [shard, epoch, lane, from, to, kind] => {
                    let (from, to) = (number(from)?, number(to)?);
                    // Of a span that outlasted its lease only the start counts, since its replies were
                    // withheld.
                    let until = if kind == "late" { from } else { to };
                    let key = (shard.to_owned(), number(epoch)?, node.clone());
                    let tenure = self.tenures.entry(key).or_insert((from, until));
                    *tenure = (tenure.0.min(from), tenure.1.max(until));
                    if let Some(slot) =
                        lane.parse().ok().and_then(|lane| slot_in_lane(slots, lane, lane_count))
                    {
                        let of_slot = self.spans.entry(slot).or_default();
                        of_slot.entry(shard.to_owned()).or_default().push((from, to));
                    }
                }
                _ => return Err(line.clone()),
            }
        }
        Ok(())
    }

    fn condense(self, stopwatch: Stopwatch, history: &mut History) {
        let times = |(from, to): Span| (stopwatch.at_boot(from), stopwatch.at_boot(to));
        for ((shard, epoch, node), span) in self.tenures {
            let (start, end) = times(span);
            history.tenures.push(Tenure { shard, epoch, node, start, end });
        }
        for (slot, shards) in &self.spans {
            for (shard, span) in turns(shards) {
                let (start, end) = times(span);
                history.slot_tenures.push(SlotTenure { slot: *slot, shard: shard.to_owned(), start, end });
            }
        }
    }
}

/// Orders the spans of one slot, and joins consecutive ones of the same shard.
///
/// A span starts before its command has locked the lane and looked at the slot's owner. So a span in which
/// one of another shard starts has no known order, and is left out.
fn turns(shards: &BTreeMap<String, Vec<Span>>) -> Vec<(&str, Span)> {
    let mut spans: Vec<(Span, &str)> =
        shards.iter().flat_map(|(shard, spans)| spans.iter().map(|span| (*span, shard.as_str()))).collect();
    spans.sort_unstable();
    // Built from the last span to the first.
    let mut turns: Vec<(&str, Span)> = Vec::new();
    for ((from, to), shard) in spans.into_iter().rev() {
        let next_of_another = turns.iter().rfind(|(other, _)| *other != shard);
        if next_of_another.is_some_and(|(_, (start, _))| *start <= to) {
            continue;
        }
        match turns.last_mut() {
            Some((same, turn)) if *same == shard => *turn = (from, turn.1.max(to)),
            Some(_) | None => turns.push((shard, (from, to))),
        }
    }
    turns.reverse();
    turns
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condensed(files: &[&str], slots: &[u16]) -> History {
        let (mut traces, mut history) = (Traces::default(), History::default());
        files.iter().for_each(|file| traces.add(file.as_bytes(), slots).unwrap());
        traces.condense(Stopwatch { boot: 0, wall_ms: 0 }, &mut history);
        history
    }

    fn turns_of(files: &[&str], slots: &[u16]) -> Vec<String> {
        let text = |it: &SlotTenure| format!("{} {} {}-{}", it.slot, it.shard, it.start, it.end);
        condensed(files, slots).slot_tenures.iter().map(text).collect()
    }

    const FIRST: &str = "node a lanes 64\ns 1 5 10 11 served\ns 1 5 20 21 served\ns 1 * 40 90 late\n";

    #[test]
    fn a_tenure_ends_at_the_start_of_a_span_that_outlasted_its_lease() {
        let expected = Tenure { shard: "s".into(), epoch: 1, node: "a".into(), start: 10, end: 40 };
        assert_eq!(condensed(&[FIRST], &[]).tenures, [expected]);
    }

    #[test]
    fn shards_take_turns_on_a_slot_that_is_alone_in_its_lane() {
        let between = "node b lanes 64\nt 1 5 15 16 served\n";
        assert_eq!(turns_of(&[FIRST], &[69, 70]), ["69 s 10-21"]);
        assert_eq!(turns_of(&[FIRST, between], &[69, 70]), ["69 s 10-11", "69 t 15-16", "69 s 20-21"]);
        assert_eq!(turns_of(&[FIRST, between], &[69, 5]), [""; 0]);
    }

    #[test]
    fn a_command_that_waited_while_its_slot_moved_is_left_out() {
        let target = "node b lanes 64\nt 1 5 15 30 served\nt 1 5 31 32 served\n";
        assert_eq!(turns_of(&[FIRST, target], &[69]), ["69 s 10-21", "69 t 31-32"]);
    }
}
