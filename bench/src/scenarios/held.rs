//! Measures the latency in other lanes while a write command holds one lane for seconds. Meanwhile the
//! cluster state changes ten times a second, and node-wide operations keep running. The baseline is the same
//! load while another process uses the same CPU time.
//!
//! Over nine seconds, p99.9 is set by the one or two longest stalls, which on a few cores come from the
//! scheduler. So the other process runs in its own session like any service, since Linux divides CPU among
//! sessions. The cluster has only one meta server: with three on the same cores, which no deployment does,
//! the node and its clients would wait for each of them ten times a second.

use super::{VALUE_BYTES, no_errors};
use crate::admin::Admin;
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{Engine, now};
use crate::paced::{self, Sample, Source, StopCondition, Stream};
use crate::pairs::Pair;
use crate::proc::Cpu;
use crate::report::Row;
use crate::servers::Server;
use crate::stats::{Latency, median};
use capstan_testkit::process::wait_until;
use rustix::process::{Signal, set_parent_process_death_signal, setsid};
use std::hint::black_box;
use std::io;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The hash tag whose lane is held.
const HELD_TAG: &str = "{hh}";
/// Hash tags in other lanes, assuming 64 lanes.
const OTHER_TAGS: [&str; 8] = ["{aa}", "{ab}", "{ac}", "{ad}", "{ae}", "{af}", "{ag}", "{ah}"];
/// Client connections per tag.
const CONNECTIONS: usize = 6;
/// Keys per tag.
const KEYS: u64 = 10_000;
/// Length of two strings that take about 80 ms to compare.
const TEXT_BYTES: usize = 11_000;
/// Interval between changes of the cluster state.
const CHANGE_INTERVAL: Duration = Duration::from_millis(100);
/// The bound is 1.2 times the baseline's p99.9, plus this slack.
const SLACK_US: f64 = 1000.0;

/// The parameters of the scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// How long the lane is held.
    pub(crate) held: Duration,
    /// Commands per second in the other lanes, half SET and half GET.
    pub(crate) rate: f64,
    pub(crate) rounds: usize,
}

/// Measures a primary with a replica.
pub(crate) fn run(pair: &Pair, plan: Plan, say: &mut dyn FnMut(String)) -> io::Result<Vec<Row>> {
    let server = &pair.primary;
    let mut admin = server.admin()?;
    admin.ok(&["CONFIG", "SET", "cluster-node-timeout", "3000"])?;
    for (name, text) in [("a", "ab"), ("b", "ba")] {
        admin.ok(&["SET", &format!("{HELD_TAG}{name}"), &text.repeat(TEXT_BYTES / 2)])?;
    }
    // The quickest of several: the lane is held for no less than is asked.
    let once = (0..10).try_fold(Duration::MAX, |least, _| hold(server, 1).map(|took| took.min(least)))?;
    let times = (plan.held.as_secs_f64() / once.as_secs_f64()).ceil().max(1.0) as usize;
    let (mut beside_burner, mut beside_held, mut changes) = (Vec::new(), Vec::new(), 0);
    for round in 0..plan.rounds {
        let burnt = load(server, plan, round, || burn_elsewhere(plan.held))?;
        let held = load(server, plan, round, || hold(server, times))?;
        say(format!(
            "round {}: beside a burner {} | beside a lane held for {:.1} s {} | {} changes of the cluster state",
            round + 1,
            burnt.latency,
            held.lasted.as_secs_f64(),
            held.latency,
            held.changes
        ));
        changes += held.changes;
        beside_burner.push(burnt.latency.p999);
        beside_held.push(held.latency.p999);
    }
    let bound = 1.2 * median(&beside_burner) + SLACK_US;
    Ok(vec![
        Row {
            name: "a lane is held".to_owned(),
            unit: "us, p99.9 of other lanes' clients; beside it (redis' column) with a burner instead",
            result: median(&beside_held),
            bound: Some(bound),
            notes: vec![format!(
                "{} commands a second, {changes} changes of the cluster state, no error",
                plan.rate
            )],
            capstan: beside_held,
            redis: beside_burner,
            ..Row::default()
        }
        .with_columns(["a lane is held", "another process is busy"])
        .captioned(
            ("p999", "The p99.9 latency of clients in other lanes, in µs"),
            format!("For {} s", plan.held.as_secs_f64()),
        ),
    ])
}

/// One transaction that writes, then works; gives how long it took.
fn hold(server: &Server, times: usize) -> io::Result<Duration> {
    let mut admin = server.admin()?;
    let since = now();
    admin.ok(&["MULTI"])?;
    admin.call(&["SET", &format!("{HELD_TAG}x"), "1"])?;
    let [a, b] = ["a", "b"].map(|name| format!("{HELD_TAG}{name}"));
    for _ in 0..times {
        admin.call(&["LCS", &a, &b, "LEN"])?;
    }
    let reply = admin.call(&["EXEC"])?;
    match reply.items() {
        Some(items) if items.len() == times + 1 => Ok(Duration::from_nanos(now() - since)),
        _ => Err(io::Error::other(format!("EXEC gave {reply:?}"))),
    }
}

/// Has another process burn so much processor time; gives how long it took.
pub(crate) fn burn_elsewhere(time: Duration) -> io::Result<Duration> {
    let since = now();
    let seconds = time.as_secs_f64().to_string();
    let ended = Command::new(std::env::current_exe()?).args(["burn", &seconds]).status()?;
    if !ended.success() {
        return Err(io::Error::other(format!("the process that burns time ended with {ended}")));
    }
    Ok(Duration::from_nanos(now() - since))
}

/// The other process.
pub(crate) fn burn(time: Duration) -> io::Result<()> {
    setsid()?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let mut sum = 0_u64;
    while u128::from(Cpu::of(std::process::id())?.nanos) < time.as_nanos() {
        (0..10_000_000_u64).for_each(|n| sum = black_box(sum.wrapping_mul(31).wrapping_add(n)));
    }
    Ok(())
}

struct Measurement {
    latency: Latency,
    lasted: Duration,
    changes: u64,
}

/// The clients of other lanes, while `work` is done and everybody else does what must go on.
fn load(
    server: &Server,
    plan: Plan,
    seed: usize,
    work: impl FnOnce() -> io::Result<Duration> + Send,
) -> io::Result<Measurement> {
    let mut engine = Engine::connect(server.address, OTHER_TAGS.len() * CONNECTIONS)?;
    let stream = |(at, letters): (usize, &&str)| Stream {
        source: Source::Commands(Commands::new(
            &[CommandKind::Set, CommandKind::Get],
            letters,
            Keys::random(KEYS, (seed * OTHER_TAGS.len() + at) as u64),
            VALUE_BYTES,
        )),
        conns: at * CONNECTIONS..(at + 1) * CONNECTIONS,
        starts: Duration::ZERO,
        rate: plan.rate / OTHER_TAGS.len() as f64,
        burst: 1,
        limit: u64::MAX,
    };
    let (done, changes) = (AtomicBool::new(false), AtomicU64::new(0));
    let (samples, lasted) = std::thread::scope(|scope| {
        let others: [(&str, Task); 4] = [
            ("changes", change_settings),
            ("looks", look_at_everything),
            ("scans", scan),
            ("waits", wait_and_leave),
        ];
        let others = others.map(|(what, task)| {
            let (done, changes) = (&done, &changes);
            scope.spawn(move || {
                task(server, done, changes).map_err(|e| io::Error::other(format!("{what}: {e}")))
            })
        });
        let working = scope.spawn(|| {
            let lasted = work();
            done.store(true, Ordering::Release);
            lasted
        });
        let samples = paced::run(
            &mut engine,
            OTHER_TAGS.iter().enumerate().map(stream).collect(),
            StopCondition::Until(&done),
        );
        done.store(true, Ordering::Release);
        for other in others {
            joined(other)?;
        }
        Ok::<_, io::Error>((samples?, joined(working)?))
    })?;
    no_errors(server, &mut engine)?;
    let all: Vec<Sample> = samples.into_iter().flatten().collect();
    let latency = Latency::within(&all, 0..u64::MAX);
    Ok(Measurement { latency, lasted, changes: changes.into_inner() })
}

pub(super) fn joined<T>(thread: std::thread::ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread of the benchmark panicked")))
}

type Task = fn(&Server, &AtomicBool, &AtomicU64) -> io::Result<()>;

/// Ten changes of the cluster state a second, each committed and in force here when it is answered.
fn change_settings(server: &Server, done: &AtomicBool, changes: &AtomicU64) -> io::Result<()> {
    let mut admin = server.admin()?;
    let mut due = Duration::from_nanos(now());
    while !wait_until(due.saturating_sub(Duration::from_nanos(now())), || done.load(Ordering::Acquire)) {
        due += CHANGE_INTERVAL;
        let value = if changes.fetch_add(1, Ordering::Relaxed).is_multiple_of(2) { "no" } else { "yes" };
        admin.ok(&["CONFIG", "SET", "cluster-require-full-coverage", value])?;
    }
    admin.ok(&["CONFIG", "SET", "cluster-require-full-coverage", "yes"])
}

/// What monitoring asks of the whole node.
fn look_at_everything(server: &Server, done: &AtomicBool, _: &AtomicU64) -> io::Result<()> {
    let mut admin = server.admin()?;
    while !wait_until(Duration::from_millis(20), || done.load(Ordering::Acquire)) {
        admin.text(&["INFO"])?;
        admin.keys()?;
        // Of a lane that is free: the held one's keys are there when it is let go.
        admin.call(&["RANDOMKEY"])?;
    }
    Ok(())
}

/// Goes through all keys again and again; at the lane that is held it waits, and nobody else does.
fn scan(server: &Server, done: &AtomicBool, _: &AtomicU64) -> io::Result<()> {
    let mut admin = server.admin()?;
    let mut cursor = "0".to_owned();
    while !wait_until(Duration::from_millis(20), || done.load(Ordering::Acquire)) {
        let reply = admin.call(&["SCAN", &cursor, "COUNT", "500"])?;
        let next = reply.items().and_then(|items| items.first()?.text());
        cursor = next.ok_or_else(|| io::Error::other(format!("SCAN gave {reply:?}")))?;
    }
    Ok(())
}

/// Clients that wait in vain for an element of another lane, and those that leave while they watch or wait.
fn wait_and_leave(server: &Server, done: &AtomicBool, _: &AtomicU64) -> io::Result<()> {
    let queue = format!("{}queue", OTHER_TAGS[0]);
    while !wait_until(Duration::from_millis(20), || done.load(Ordering::Acquire)) {
        let mut admin = Admin::connect(server.address)?;
        admin.ok(&["WATCH", &queue])?;
        let reply = admin.call(&["BLPOP", &queue, "0.01"])?;
        if reply.error().is_some() {
            return Err(io::Error::other(format!("BLPOP gave {reply:?}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::slot::Slot;

    #[test]
    fn keys_of_other_clients_are_outside_the_held_lane() {
        let lane = |tag: &str| Slot::of_key(tag.as_bytes()).index() % 64;
        let held = lane(HELD_TAG);
        assert!(OTHER_TAGS.iter().all(|tag| lane(tag) != held));
    }
}
