//! A meta group that is short of CPU forms a cluster of stand-ins, and then loses a third of their hosts at once
//! (Capstan only). It may be slow, but must not blame a healthy node.

use super::fleet::Fleet;
use super::metas::Metas;
use super::stand_ins::NODES_PER_HOST;
use super::{row, seconds};
use crate::engine::pause;
use crate::report::Row;
use crate::scenarios::resync::joined;
use capstan_proto::env::{Clock, RealClock, RealNet};
use capstan_proto::timing::FAILURE_TIMEOUT_DEFAULT_MS;
use rustix::process::Signal;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The meta servers are stopped for a part of each such period, as by a cgroup's CPU quota.
const QUOTA_PERIOD: Duration = Duration::from_millis(100);
/// How long the cluster is watched after each phase, so that wrong marks have time to appear.
const WATCH_TIME: Duration = Duration::from_millis(FAILURE_TIMEOUT_DEFAULT_MS * 3 / 2);

/// The options of the `overloaded-meta` scenario.
#[derive(clap::Args, Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Number of stand-ins, two per shard and ten per host.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(30..=2000))]
    pub(crate) nodes: u32,
    /// Share of the time in which the meta servers may run.
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) percent: u32,
}

pub(crate) fn run(binary: &Path, plan: Plan) -> io::Result<Vec<Row>> {
    RealNet::raise_descriptors()?;
    let metas = Metas::start(binary)?;
    std::thread::scope(|scope| {
        let measuring = scope.spawn(|| measure(&metas, plan));
        while plan.percent < 100 && !measuring.is_finished() {
            let stopped = metas.signal(Signal::STOP);
            pause(QUOTA_PERIOD * (100 - plan.percent) / 100);
            stopped.and(metas.signal(Signal::CONT))?;
            pause(QUOTA_PERIOD * plan.percent / 100);
        }
        joined(measuring)
    })
}

fn measure(metas: &Metas, plan: Plan) -> io::Result<Vec<Row>> {
    let (first, began) = (metas.led()?, RealClock.boot());
    let fleet = Fleet::form(metas, plan.nodes)?;
    let forming_seconds = seconds(began);
    pause(WATCH_TIME);
    let (formed, began) = (fleet.state(), RealClock.boot());
    let lost = fleet.lose_hosts(plan.nodes / NODES_PER_HOST / 3);
    fleet.until("the lost primaries are not replaced", |state| {
        lost.iter().all(|node| state.led_by(*node).is_none())
    })?;
    let failover_seconds = seconds(began);
    pause(WATCH_TIME);
    let last = metas.led()?;
    let promotions: u64 = last.topology.shards.values().map(|shard| shard.epoch.0 - 1).sum();
    let count = |name: &str, count: u64| Row::single(name.to_owned(), "", count as f64);
    Ok(vec![
        Row::single(format!("{} nodes form", plan.nodes), "s", forming_seconds),
        count("commits for that", formed.version.index - first.topology.version.index),
        Row::single(format!("{} lost primaries are replaced", lost.len()), "s", failover_seconds),
        count("commits after the loss", last.topology.version.index - formed.version.index),
        count("elections", last.term - first.term),
        row("healthy nodes marked as failed", "", fleet.shared.wrong_marks.load(Relaxed) as f64, 0.0),
        row("healthy primaries replaced", "", promotions as f64 - lost.len() as f64, 0.0),
    ])
}
