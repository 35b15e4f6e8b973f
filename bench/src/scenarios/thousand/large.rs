//! A meta group with a thousand [stand-ins](super::stand_ins) (Capstan only). Measures the idle leader's CPU,
//! the time until an open console shows a change, and the time of autopilot's planning rounds.

use super::fleet::Fleet;
use super::metas::Metas;
use super::{CHANGE_INTERVAL, LEADER_CORES_MAX, row, seconds};
use crate::proc::Cpu;
use crate::report::{Row, short};
use crate::scenarios::console::OpenPage;
use crate::servers::READY_TIMEOUT;
use crate::stats::median;
use bytes::Bytes;
use capstan_proto::env::{Clock, RealClock, RealNet};
use capstan_proto::rpc::v1::{self, autopilot_change::Switch, verb::Verb};
use capstan_proto::timing::{LEASE_TTL_DEFAULT_MS, heartbeat_every_ms};
use capstan_testkit::process::wait_until;
use capstan_testkit::wait::try_until;
use std::io;
use std::path::Path;
use std::time::Duration;

const ON_SCREEN_MS_MAX: f64 = 1000.0;
/// How long the cluster is left alone before it counts as idle.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// A little more than the time between two rounds of autopilot.
const ROUND_SAMPLE_INTERVAL: Duration = Duration::from_millis(1200);

/// The options of the `stand-ins` scenario.
#[derive(clap::Args, Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Number of stand-ins, two per shard and ten per host.
    #[arg(long, default_value_t = Self::FULL.nodes, value_parser = clap::value_parser!(u32).range(20..=2000))]
    nodes: u32,
    /// Number of changes to time.
    #[arg(long, default_value_t = Self::FULL.changes, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    changes: u32,
    /// Seconds for which the leader is measured, without and with an open console.
    #[arg(long, default_value_t = Self::FULL.rest, value_parser = clap::value_parser!(u64).range(1..))]
    rest: u64,
    /// Afterwards, keep the cluster for this many seconds to look at its console, and as long with a lost
    /// host.
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    linger: u64,
}

impl Plan {
    pub(crate) const FULL: Self = Self { nodes: 1000, changes: 40, rest: 10, linger: 0 };
    pub(crate) const SMALL: Self = Self { nodes: 40, changes: 4, rest: 1, linger: 0 };
}

pub(crate) fn run(binary: &Path, plan: Plan, say: &mut dyn FnMut(String)) -> io::Result<Vec<Row>> {
    RealNet::raise_descriptors()?;
    let metas = Metas::start(binary)?;
    let fleet = Fleet::form(&metas, plan.nodes)?;
    let replica = Bytes::copy_from_slice(&fleet.ids[fleet.ids.len() - 1].0);
    wait_until(SETTLE_TIME, || false);
    let mut rows = measure(&metas, plan, &replica)?;
    rows.extend(planning_rounds(&metas, plan, plan.nodes / 2)?);
    if plan.linger > 0 {
        say(format!("console: http://{}/", metas.consoles[0]));
        wait_until(Duration::from_secs(plan.linger), || false);
        fleet.lose_hosts(1);
        say("the first host is lost".to_owned());
        wait_until(Duration::from_secs(plan.linger), || false);
    }
    Ok(rows)
}

/// Fails if anything has changed beside the drains of `replica`, which are the changes that are timed.
fn measure(metas: &Metas, plan: Plan, replica: &Bytes) -> io::Result<Vec<Row>> {
    let before = metas.led()?;
    let leader_cores = || {
        let (began, earlier) = (RealClock.boot(), Cpu::of(before.pid)?);
        wait_until(Duration::from_secs(plan.rest), || false);
        io::Result::Ok(Cpu::of(before.pid)?.since(&earlier) as f64 / 1e9 / seconds(began))
    };
    let idle_cores = leader_cores()?;
    let page = OpenPage::open(before.console, None)?;
    page.until_version(before.topology.version.index)?;
    let watched_cores = leader_cores()?;
    let mut took_ms = Vec::new();
    for number in 0..plan.changes {
        let asked = RealClock.boot();
        page.until_version(
            metas.commit([Verb::Drain(v1::DrainVerb { node: replica.clone(), end: number % 2 == 1 })])?,
        )?;
        took_ms.push(1e3 * seconds(asked));
        // The pauses differ, so that changes meet the console in every phase of its work.
        wait_until(CHANGE_INTERVAL * (number % 5) / 2, || false);
    }
    let after = metas.led()?;
    if after.term != before.term || after.topology.shards.values().any(|shard| shard.epoch.0 != 1) {
        return Err(io::Error::other("the cluster was not idle: there was an election or a failover"));
    }
    let slowest_ms = took_ms.iter().copied().fold(0.0, f64::max);
    let topic = ("idle", "CPU of the meta leader, in cores");
    let label = format!("{} idle nodes", plan.nodes);
    let notes = vec![format!("median {}", short(median(&took_ms)))];
    Ok(vec![
        row("the leader at rest", "cores", idle_cores, LEADER_CORES_MAX).captioned(topic, label.clone()),
        Row::single("with its console open".to_owned(), "cores", watched_cores)
            .captioned(topic, label + ", console open"),
        Row { notes, ..row("to the console, slowest", "ms", slowest_ms, ON_SCREEN_MS_MAX) }.captioned(
            ("console", "Time from a change request until the console has sent the new page, in ms"),
            format!("Slowest of {} changes", plan.changes),
        ),
    ])
}

/// Times autopilot's rounds, when the cluster has the wanted shape and when half of its shards are to be
/// drained. Autopilot is paused, so it plans as usual but takes no step, which stand-ins could not follow.
fn planning_rounds(metas: &Metas, plan: Plan, shards: u32) -> io::Result<Vec<Row>> {
    let change = |switch: Switch, shards| {
        let (replicas, meta_servers) = (Some(1), Some(3));
        let change =
            v1::AutopilotChange { shards: Some(shards), replicas, meta_servers, ..Default::default() };
        metas.commit([Verb::Autopilot(v1::AutopilotChange { switch: switch.into(), ..change })])
    };
    change(Switch::TurnOn, shards)?;
    let mut rows = Vec::new();
    for (name, wanted) in [("at rest", shards), ("halving the shards", shards / 2)] {
        change(Switch::Pause, wanted)?;
        let (leader, mut took_ms) = (metas.led()?, Vec::new());
        // A round that ends early, for example because nodes are down, would not show the real cost.
        try_until(READY_TIMEOUT, &format!("autopilot's plan, {name}"), || {
            let has_shape = leader.metric("capstan_meta_autopilot_has_shape")?;
            let obstacles = leader.metric("capstan_meta_autopilot_obstacles")?;
            match has_shape == f64::from(wanted == shards) && obstacles == 0.0 {
                true => Ok(()),
                false => {
                    Err(io::Error::other(format!("has_shape is {has_shape}, with {obstacles} obstacles")))
                }
            }
        })?;
        for _ in 0..plan.rest {
            wait_until(ROUND_SAMPLE_INTERVAL, || false);
            took_ms.push(1e3 * leader.metric("capstan_meta_autopilot_round_seconds")?);
        }
        let slowest_ms = took_ms.iter().copied().fold(0.0, f64::max);
        let bound_ms = heartbeat_every_ms(LEASE_TTL_DEFAULT_MS) as f64 / 10.0;
        let row = row(&format!("a planning round, {name}"), "ms", median(&took_ms), bound_ms);
        let topic = ("autopilot", "Time of one planning round of autopilot, in ms");
        let notes = vec![format!("slowest {}", short(slowest_ms))];
        rows.push(Row { notes, ..row }.captioned(topic, format!("{} nodes, {name}", plan.nodes)));
    }
    Ok(rows)
}
