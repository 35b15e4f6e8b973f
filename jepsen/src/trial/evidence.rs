//! Collects the servers' own records of topologies and failovers. Derives from them the windows in which
//! the target's promise allows a loss.

use super::Stopwatch;
use super::cluster::Admin;
use super::faults::Kind;
use super::flags::Flags;
use super::site::Host;
use super::timing::Timing;
use crate::history::{Fault, History, SECOND, Shard, Topology, Window, name_of, seconds};
use capstan_proto::event::{self, Facts, Subject};
use capstan_proto::rpc::v1;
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
    /// Missing before release 0.5.0, like the next three fields.
    kind: Option<String>,
    attempt: Option<u64>,
    shard_id: Option<String>,
    #[serde(default)]
    node_ids: Vec<String>,
    /// Set only for a promotion, and only since feature level 6.
    loss: Option<Loss>,
    what: String,
    why: String,
    subject: String,
}

impl Event {
    /// Fills in the fields that an earlier release has only as sentences.
    fn complete(&mut self) {
        if self.kind.is_none() {
            let (what, why, subject) = (self.what.clone(), self.why.clone(), self.subject.clone());
            let message = v1::HistoryEvent { what, why, subject, ..Default::default() };
            let (facts, subject) = (Facts::of(&message), Subject::of(&message));
            self.kind = Some(facts.kind.name().to_owned());
            self.attempt = facts.attempt.map(|attempt| attempt.0);
            self.shard_id = subject.shard.map(|id| id.to_string());
            self.node_ids = subject.nodes.iter().map(ToString::to_string).collect();
        }
    }

    fn is(&self, kind: event::Kind) -> bool {
        self.kind.as_deref() == Some(kind.name())
    }

    /// Returns whether this promotion completes an attempt that none of `events` has begun by force.
    fn is_planned(&self, events: &[Self]) -> bool {
        let mut forced = events.iter().filter(|event| event.is(event::Kind::ForcedFailoverBegun));
        self.is(event::Kind::Promoted)
            && self.attempt.is_some()
            && !forced.any(|begun| begun.shard_id == self.shard_id && begun.attempt == self.attempt)
    }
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
    let mut events: Vec<Event> = admin.json(&["history", "--limit", "10000", "--after", &after]).await?;
    stop_nodes();
    events.iter_mut().for_each(Event::complete);
    let versions: Vec<&[Event]> = events.chunk_by(|a, b| a.index == b.index).collect();
    let states = shards_at(admin, &Vec::from_iter(versions.iter().map(|same| same[0].index))).await?;
    for (same, shards) in versions.into_iter().zip(states) {
        let (index, time) = (same[0].index, stopwatch.at_wall(same[0].time_ms));
        let before = history.topologies.last().map(|version| &version.shards[..]).unwrap_or_default();
        for shard in
            shards.iter().filter(|new| before.iter().any(|old| old.id == new.id && old.epoch < new.epoch))
        {
            history.run.failovers += 1;
            let is_promotion = |event: &&Event| {
                event.is(event::Kind::Promoted) && event.node_ids.first() == Some(&shard.primary)
            };
            let promotion = same.iter().find(is_promotion).unwrap_or(&same[0]);
            if !promotion.is_planned(&events)
                && let Some(start) = loss_begins(time, timing, &history.faults)
            {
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

/// Returns from when on an unplanned promotion at `time` may have lost writes, by docs/start/guarantees.md, or
/// `None` if it may have lost none.
fn loss_begins(time: u64, timing: Timing, faults: &[Fault]) -> Option<u64> {
    // A meta leader that is elected when a fault ends starts its wait for a silent primary only then.
    let silence = timing.silence_max().as_nanos() as u64;
    let is_recent = |fault: &Fault| fault.start <= time && time <= fault.end + silence + ATTRIBUTION_WINDOW;
    let cause = faults.iter().rfind(|fault| !fault.planned && is_recent(fault));
    let is_harmless = |fault: &Fault| Kind::from_str(&fault.name, false).is_ok_and(Kind::loses_nothing);
    if cause.is_some_and(is_harmless) {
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
    use serde_json::json;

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
    fn planned_and_forced_failovers_are_told_apart_in_every_release() {
        let earlier = |what: &str, why: &str| json!({"what": what, "why": why});
        let current =
            |kind: event::Kind, attempt: Option<u64>| json!({"kind": kind.name(), "attempt": attempt});
        let promoted = |why| earlier("promoted node a to primary of shard 1 in epoch 2", why);
        for (entry, is_planned) in [
            (promoted("planned failover 1"), true),
            (promoted("forced failover 2"), false),
            (promoted("its lease expired"), false),
            (current(event::Kind::Promoted, Some(1)), true),
            (current(event::Kind::Promoted, Some(2)), false),
            (current(event::Kind::Promoted, None), false),
        ] {
            let [begun, promotion] = [earlier("began forced failover 2", ""), entry].map(|fields| {
                let mut entry = json!({"index": 1, "time_ms": 0, "what": "", "why": "", "subject": ""});
                entry.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
                let mut event: Event = serde_json::from_value(entry).unwrap();
                event.complete();
                event
            });
            assert_eq!(promotion.is_planned(&[begun]), is_planned, "{}", promotion.why);
        }
    }

    #[test]
    fn an_unplanned_failover_may_lose_writes_but_not_after_every_fault() {
        let begins = |name: &str, at: u64| {
            let fault = Fault {
                name: name.to_owned(),
                start: 10 * SECOND,
                end: 17 * SECOND,
                planned: false,
                detail: String::new(),
            };
            loss_begins(at * SECOND, Timing::of_capstan(Level::SEVENTH, 1000, Some("yes")), &[fault])
        };
        assert_eq!(begins("isolate", 12), Some(9 * SECOND));
        assert_eq!(begins("kill-all", 12), None);
        // After a reboot of a whole shard, the fence is confirmed only a failure timeout later.
        assert_eq!(begins("meta-outage", 25), Some(9 * SECOND));
        assert_eq!(begins("isolate", 40), Some(33 * SECOND));
    }
}
