//! Collects the servers' own records of topologies and failovers. Derives from them the windows in which
//! the target's promise allows a loss.

use super::Stopwatch;
use super::cluster::Admin;
use super::faults::Kind;
use super::flags::Flags;
use super::site::Host;
use super::timing::Timing;
use crate::history::{Fault, History, SECOND, Shard, Topology, Window, name_of, seconds};
use capstan_proto::slot::SLOTS;
use clap::ValueEnum;
use std::fs;

const MILLISECOND: u64 = SECOND / 1000;
/// Maximum age of the writes that a replica may be missing when a fault begins.
const REPLICATION_LAG: u64 = SECOND;
/// Maximum age of unsynced writes with `appendfsync everysec`: one second, plus the time of one fsync.
const FSYNC_LAG: u64 = 2 * SECOND;
/// A failover is attributed to a fault for this long after the fault, and the wait for a silent primary, end.
const ATTRIBUTION_WINDOW: u64 = 5 * SECOND;
/// Sentinel demotes a former primary when it has reported that role for 8 s, and asks for it every 10 s.
const SENTINEL_DEMOTION_DELAY: u64 = 20 * SECOND;

/// Number of cluster state versions that are fetched concurrently.
const VERSIONS_AT_ONCE: usize = 3;

/// An entry of `capstan history`.
#[derive(serde::Deserialize)]
struct Event {
    index: u64,
    time_ms: u64,
    what: String,
    why: String,
    /// Set only for a promotion, and only since feature level 6.
    loss: Option<Loss>,
}

/// The cluster's report of what a promotion may have lost.
#[derive(serde::Deserialize)]
struct Loss {
    verdict: String,
    from_ms: Option<u64>,
    until_ms: Option<u64>,
}

pub(super) fn all_slots(start: u64, end: u64, why: String) -> Window {
    Window { start, end, slots: vec![(0, SLOTS - 1)], why, unacknowledged_only: false }
}

/// Redis promises nothing around any fault. Redis Cluster promises to lose nothing by a planned change, and
/// Sentinel does not.
pub(super) fn of_redis(flags: &Flags, hosts: &[Host], history: &mut History) {
    let aftermath = if flags.plain { SENTINEL_DEMOTION_DELAY } else { ATTRIBUTION_WINDOW };
    for fault in history.faults.iter().filter(|fault| flags.plain || !fault.planned) {
        let end = fault.end + flags.node_timeout_ms() * MILLISECOND + aftermath;
        history.windows.push(all_slots(
            fault.start.saturating_sub(FSYNC_LAG),
            end,
            format!("{} at {}", fault.name, seconds(fault.start)),
        ));
    }
    let logs = hosts.iter().filter_map(|host| fs::read_to_string(host.dir.join("log")).ok());
    let promotion = if flags.plain { "+promoted-slave" } else { "Failover election won" };
    history.run.failovers = logs.map(|log| log.matches(promotion).count()).sum();
}

/// The index of the newest event.
pub(super) async fn newest_event(admin: &Admin) -> Result<u64, String> {
    let events: Vec<Event> = admin.json(&["history", "--limit", "1"]).await?;
    Ok(events.last().map_or(0, |event| event.index))
}

/// Reads every version of the cluster state from event `first` on. `stop_nodes` is called once the data nodes
/// are needed no more.
pub(super) async fn of_capstan(
    flags: &Flags,
    timing: Timing,
    admin: &Admin,
    first: u64,
    stopwatch: Stopwatch,
    history: &mut History,
    stop_nodes: impl FnOnce(),
) -> Result<(), String> {
    let after = first.saturating_sub(1).to_string();
    let events: Vec<Event> = admin.json(&["history", "--limit", "10000", "--after", &after]).await?;
    stop_nodes();
    let versions: Vec<&[Event]> = events.chunk_by(|a, b| a.index == b.index).collect();
    let states = shards_at(admin, &Vec::from_iter(versions.iter().map(|same| same[0].index))).await?;
    for (same, shards) in versions.into_iter().zip(states) {
        let (index, time) = (same[0].index, stopwatch.at_wall(same[0].time_ms));
        let before = history.topologies.last().map(|version| &version.shards[..]).unwrap_or_default();
        for shard in
            shards.iter().filter(|new| before.iter().any(|old| old.id == new.id && old.epoch < new.epoch))
        {
            history.run.failovers += 1;
            let promotions = same.iter().filter(|event| event.what.contains(&shard.primary));
            let promotion = promotions.min_by_key(|event| event.loss.is_none()).unwrap_or(&same[0]);
            if let Some(start) = loss_begins(promotion, time, timing, &history.faults) {
                history.windows.extend(windows(shard, promotion.loss.as_ref(), start, time, stopwatch));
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

async fn shards_at(admin: &Admin, indexes: &[u64]) -> Result<Vec<Vec<Shard>>, String> {
    let mut states = Vec::new();
    for some in indexes.chunks(VERSIONS_AT_ONCE) {
        let ask = |index: &u64| {
            let (admin, index) = (admin.clone(), index.to_string());
            tokio::spawn(async move { admin.shards(&["--at", &index]).await })
        };
        for asked in Vec::from_iter(some.iter().map(ask)) {
            states.push(asked.await.map_err(|why| why.to_string())??);
        }
    }
    Ok(states)
}

/// What an unplanned promotion at `time` may have lost. `start` is the checker's own estimate, which counts
/// for acknowledged writes only with a release that reports nothing.
fn windows(shard: &Shard, loss: Option<&Loss>, start: u64, time: u64, stopwatch: Stopwatch) -> Vec<Window> {
    let failover = format!("the unplanned failover of shard {} at {}", shard.number, seconds(time));
    // The cluster's times are rounded down to a millisecond, and so is the start of the run.
    let window = |start: u64, end: u64, why: String, unacknowledged_only| Window {
        start: start.saturating_sub(MILLISECOND).min(end),
        end: end + 2 * MILLISECOND,
        slots: shard.slots.clone(),
        why,
        unacknowledged_only,
    };
    let Some(loss) = loss else {
        return vec![window(
            start,
            time,
            format!("{failover}, for which the cluster reports no range"),
            false,
        )];
    };
    let mut windows = vec![window(start, time, format!("{failover}, since the write had no reply"), true)];
    if loss.verdict != "none" {
        let from = loss.from_ms.map_or(0, |from| stopwatch.at_wall(from));
        let until = loss.until_ms.map_or(time, |until| stopwatch.at_wall(until));
        let why = format!(
            "{failover}, which reported a possible loss from {} to {}",
            seconds(from),
            seconds(until)
        );
        windows.insert(0, window(from, until, why, false));
    }
    windows
}

/// From when on a promotion may have lost writes, by docs/start/guarantees.md; nothing if it may have lost none.
fn loss_begins(promotion: &Event, time: u64, timing: Timing, faults: &[Fault]) -> Option<u64> {
    // A meta leader that is elected when a fault ends starts its wait for a silent primary only then.
    let silence = timing.silence_max().as_nanos() as u64;
    let is_recent = |fault: &Fault| fault.start <= time && time <= fault.end + silence + ATTRIBUTION_WINDOW;
    let cause = faults.iter().rfind(|fault| !fault.planned && is_recent(fault));
    let is_harmless = |fault: &Fault| Kind::from_str(&fault.name, false).is_ok_and(Kind::loses_nothing);
    if promotion.why.starts_with("planned failover") || cause.is_some_and(is_harmless) {
        return None;
    }
    // Without a fault of ours, the primary fell silent at most that wait earlier.
    Some(cause.map_or(time.saturating_sub(silence), |fault| fault.start).saturating_sub(REPLICATION_LAG))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Op, Outcome, Promise};
    use crate::verdict::{Verdict, judge};
    use capstan_proto::level::Level;

    #[test]
    fn a_lost_write_must_lie_in_the_range_that_the_cluster_reported() {
        let verdict = |loss: &str, outcome| {
            let (id, primary, slots) = (String::new(), String::new(), vec![(0, SLOTS - 1)]);
            let shard = Shard { id, number: 1, epoch: 2, primary, slots };
            let loss: Option<Loss> = serde_json::from_str(loss).unwrap();
            let stopwatch = Stopwatch { boot: 0, wall_ms: 100_000 };
            let op = |at, outcome, action| Op::new(0, (at * SECOND, at * SECOND + 1), outcome, "k", action);
            let ops = vec![
                op(10, outcome, Action::Add { value: 1 }),
                op(11, Outcome::Ok, Action::Members { values: vec![1] }),
                op(13, Outcome::Ok, Action::Members { values: vec![] }),
            ];
            let windows = windows(&shard, loss.as_ref(), 9 * SECOND, 12 * SECOND, stopwatch);
            let mut history = History { ops, windows, ..History::default() };
            history.run.promise = Promise::Async;
            judge(&history, 100).verdict
        };
        for (loss, expected) in [
            (r#"{"verdict":"possible","from_ms":109500,"until_ms":112000}"#, Verdict::Allowed),
            (r#"{"verdict":"possible","from_ms":110100,"until_ms":112000}"#, Verdict::Broken),
            (r#"{"verdict":"possible","from_ms":null,"until_ms":109900}"#, Verdict::Broken),
            (r#"{"verdict":"all","from_ms":null,"until_ms":112000}"#, Verdict::Allowed),
            (r#"{"verdict":"none","from_ms":null,"until_ms":null}"#, Verdict::Broken),
            ("null", Verdict::Allowed),
        ] {
            assert_eq!(verdict(loss, Outcome::Ok), expected, "{loss}");
            assert_eq!(verdict(loss, Outcome::Unknown), Verdict::Allowed, "{loss}");
        }
    }

    #[test]
    fn only_an_unplanned_failover_may_lose_writes_and_not_after_every_fault() {
        let begins = |why: &str, name: &str, at: u64| {
            let event = Event { index: 1, time_ms: 0, what: String::new(), why: why.to_owned(), loss: None };
            let fault = Fault {
                name: name.to_owned(),
                start: 10 * SECOND,
                end: 17 * SECOND,
                planned: false,
                detail: String::new(),
            };
            loss_begins(&event, at * SECOND, Timing::of_capstan(Level::SEVENTH, 1000, Some("yes")), &[fault])
        };
        assert_eq!(begins("its lease expired", "isolate", 12), Some(9 * SECOND));
        assert_eq!(begins("planned failover 1", "isolate", 12), None);
        assert_eq!(begins("it restarted", "kill-all", 12), None);
        // After a reboot of a whole shard, the fence is confirmed only a failure timeout later.
        assert_eq!(begins("its lease expired", "meta-outage", 25), Some(9 * SECOND));
        assert_eq!(begins("its lease expired", "isolate", 40), Some(33 * SECOND));
    }
}
