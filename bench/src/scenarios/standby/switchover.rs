//! The pause of a switchover: from the last acknowledged write on the old source to the first on the new one.

use super::clusters::Cluster;
use super::{POLL_INTERVAL, time_row};
use crate::admin::Admin;
use crate::engine::{now, pause};
use crate::launch::say;
use crate::report::Row;
use crate::servers::{POLL_TIMEOUT, READY_TIMEOUT, Server};
use capstan_testkit::wait::wait_until;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const PAUSE_ROUND_TRIPS_MAX: u32 = 15;

/// Switches over once per round, in alternating directions.
pub(super) fn run(source: &Cluster, standby: &Cluster, rounds: usize) -> io::Result<Row> {
    let (mut clusters, mut pauses_ms) = ([source, standby], Vec::new());
    for round in 0..rounds {
        let pause_ms = switch_over(clusters[0], clusters[1])?;
        say(format!("round {}: the switchover paused writes for {pause_ms:.0} ms", round + 1));
        pauses_ms.push(pause_ms);
        clusters.reverse();
        clusters[0].level(Some(clusters[1]))?;
    }
    Ok(time_row("pause of writes in a switchover", pauses_ms, PAUSE_ROUND_TRIPS_MAX))
}

/// Switches over while one client tries to write to each cluster. Returns the pause in milliseconds.
fn switch_over(old: &Cluster, new: &Cluster) -> io::Result<f64> {
    let (last_on_old, first_on_new, is_over) = (AtomicU64::new(0), OnceLock::new(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| keep_writing(old.primary(), &is_over, |at| last_on_old.store(at, Ordering::Relaxed)));
        scope.spawn(|| keep_writing(new.primary(), &is_over, |at| _ = first_on_new.set(at)));
        let outcome = new.cli.try_run(&["standby", "switchover", "--yes"]);
        if outcome.is_ok() {
            wait_until(READY_TIMEOUT, || first_on_new.get().is_some());
        }
        is_over.store(true, Ordering::Relaxed);
        outcome
    })?;
    match (last_on_old.into_inner(), first_on_new.into_inner()) {
        (0, _) => Err(io::Error::other("the old source acknowledged no write before the switchover")),
        (_, None) => Err(io::Error::other("the new source acknowledged no write after the switchover")),
        (last, Some(first)) if first < last => {
            Err(io::Error::other("both clusters acknowledged writes at once"))
        }
        (last, Some(first)) => Ok((first - last) as f64 / 1e6),
    }
}

/// Tries to write until `is_over`, and passes the time of each acknowledgement to `acknowledged`.
fn keep_writing(server: &Server, is_over: &AtomicBool, acknowledged: impl Fn(u64)) {
    let connect = || Admin::patient(server.address, POLL_TIMEOUT);
    let mut connection = connect();
    while !is_over.load(Ordering::Relaxed) {
        match connection.as_mut().ok().and_then(|admin| admin.call(&["SET", "probe", "1"]).ok()) {
            Some(reply) if reply.is_ok() => acknowledged(now()),
            Some(_refusal) => {}
            // A cluster closes its clients' connections when its role changes.
            None => connection = connect(),
        }
        pause(POLL_INTERVAL);
    }
}
