//! What the servers themselves recorded: topologies, tenures and failovers, and from those the windows in which the
//! target's promise allows a loss.

use super::Stopwatch;
use super::cluster::Admin;
use super::faults::Kind;
use super::flags::Flags;
use super::site::Host;
use super::target::TRACE_FILE;
use crate::history::{Fault, History, SECOND, Tenure, Topology, Window, name_of, seconds};
use capstan_proto::slot::SLOTS;
use clap::ValueEnum;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};

const MILLISECOND: u64 = SECOND / 1000;
/// How old the last writes can be that a replica lacks when a fault strikes.
const REPLICATION_LAG: u64 = SECOND;
/// The same for a disk with `appendfsync everysec`: a second, and the time of one fsync.
const FSYNC_LAG: u64 = 2 * SECOND;
/// A failover is still attributed to a fault so long after its end.
const AFTERMATH: u64 = 5 * SECOND;

/// An entry of `capstan history`.
#[derive(serde::Deserialize)]
struct Event {
    index: u64,
    time_ms: u64,
    what: String,
    why: String,
}

pub(super) fn all_slots(start: u64, end: u64, why: String) -> Window {
    Window { start, end, slots: vec![(0, SLOTS - 1)], why }
}

/// Redis promises nothing around any fault, and to lose nothing by a planned change.
pub(super) fn of_redis(flags: &Flags, hosts: &[Host], history: &mut History) {
    for fault in history.faults.iter().filter(|fault| !fault.planned) {
        let end = fault.end + flags.node_timeout * MILLISECOND + AFTERMATH;
        history.windows.push(all_slots(
            fault.start.saturating_sub(FSYNC_LAG),
            end,
            format!("{} at {}", fault.name, seconds(fault.start)),
        ));
    }
    let logs = hosts.iter().filter_map(|host| fs::read_to_string(host.dir.join("log")).ok());
    history.run.failovers = logs.map(|log| log.matches("Failover election won").count()).sum();
}

/// The index of the newest event.
pub(super) async fn newest_event(admin: &Admin) -> Result<u64, String> {
    let events: Vec<Event> = admin.json(&["history", "--limit", "1"]).await?;
    Ok(events.last().map_or(0, |event| event.index))
}

/// Reads every version of the cluster state from event `first` on.
pub(super) async fn of_capstan(
    flags: &Flags,
    admin: &Admin,
    first: u64,
    stopwatch: Stopwatch,
    history: &mut History,
) -> Result<(), String> {
    let after = first.saturating_sub(1).to_string();
    let events: Vec<Event> = admin.json(&["history", "--limit", "10000", "--after", &after]).await?;
    for same in events.chunk_by(|a, b| a.index == b.index) {
        let (index, time) = (same[0].index, stopwatch.at_wall(same[0].time_ms));
        let shards = admin.shards(&["--at", &index.to_string()]).await?;
        let before = history.topologies.last().map(|version| &version.shards[..]).unwrap_or_default();
        for shard in
            shards.iter().filter(|new| before.iter().any(|old| old.id == new.id && old.epoch < new.epoch))
        {
            history.run.failovers += 1;
            let promotion = same.iter().find(|event| event.what.contains(&shard.primary)).unwrap_or(&same[0]);
            if let Some(start) =
                loss_begins(promotion, time, flags.node_timeout * MILLISECOND, &history.faults)
            {
                let why = format!("the unplanned failover of shard {} at {}", shard.number, seconds(time));
                // The event's time is rounded down to a millisecond, and so is the start of the run.
                history.windows.push(Window {
                    start,
                    end: time + 2 * MILLISECOND,
                    slots: shard.slots.clone(),
                    why,
                });
            }
        }
        history.topologies.push(Topology { index, shards });
    }
    let cuts = history.faults.iter().filter(|fault| fault.name == name_of(&Kind::PowerLoss));
    for cut in cuts.filter(|_| !flags.sets("appendfsync", "always")) {
        let start = if flags.sets("appendfsync", "no") { 0 } else { cut.start.saturating_sub(FSYNC_LAG) };
        history.windows.push(all_slots(start, cut.end, format!("the power loss at {}", seconds(cut.start))));
    }
    Ok(())
}

/// From when on a promotion may have lost writes, by docs/guarantees.md; nothing if it may have lost none.
fn loss_begins(promotion: &Event, time: u64, lease: u64, faults: &[Fault]) -> Option<u64> {
    let cause =
        faults.iter().rfind(|fault| !fault.planned && fault.start <= time && time <= fault.end + AFTERMATH);
    let is_harmless = |fault: &Fault| Kind::from_str(&fault.name, false).is_ok_and(Kind::loses_nothing);
    if promotion.why.starts_with("planned failover") || cause.is_some_and(is_harmless) {
        return None;
    }
    // Without a fault of ours, the primary fell silent a lease earlier.
    Some(cause.map_or(time.saturating_sub(lease), |fault| fault.start).saturating_sub(REPLICATION_LAG))
}

/// Condenses the serving traces of all nodes. Of a span that outlasted its lease only the beginning counts, since its replies were withheld.
pub(super) fn tenures(nodes: &[Host], stopwatch: Stopwatch) -> Result<Vec<Tenure>, String> {
    let mut tenures: BTreeMap<(String, u64, String), (u64, u64)> = BTreeMap::new();
    for path in nodes.iter().map(|host| host.dir.join(TRACE_FILE)) {
        let failed = |why: String| format!("the serving trace {} cannot be read: {why}", path.display());
        let mut node = String::new();
        for line in BufReader::new(File::open(&path).map_err(|why| failed(why.to_string()))?).lines() {
            let line = line.map_err(|why| failed(why.to_string()))?;
            let number = |word: &str| word.parse::<u64>().map_err(|_| failed(line.clone()));
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["node", id, "lanes", _] => id.clone_into(&mut node),
                [shard, epoch, _, from, to, kind] => {
                    let (from, to) = (number(from)?, number(if kind == "late" { from } else { to })?);
                    let span =
                        tenures.entry((shard.to_owned(), number(epoch)?, node.clone())).or_insert((from, to));
                    *span = (span.0.min(from), span.1.max(to));
                }
                _ => return Err(failed(line.clone())),
            }
        }
    }
    let tenure = |((shard, epoch, node), (from, to))| Tenure {
        shard,
        epoch,
        node,
        start: stopwatch.at_boot(from),
        end: stopwatch.at_boot(to),
    };
    Ok(tenures.into_iter().map(tenure).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unplanned_failover_may_lose_writes_and_not_after_every_fault() {
        let begins = |why: &str, name: &str| {
            let event = Event { index: 1, time_ms: 0, what: String::new(), why: why.to_owned() };
            let fault = Fault {
                name: name.to_owned(),
                start: 10 * SECOND,
                end: 17 * SECOND,
                planned: false,
                detail: String::new(),
            };
            loss_begins(&event, 12 * SECOND, 2 * SECOND, &[fault])
        };
        assert_eq!(begins("its lease expired", "isolate"), Some(9 * SECOND));
        assert_eq!(begins("planned failover 1", "isolate"), None);
        assert_eq!(begins("it restarted", "kill-all"), None);
    }
}
