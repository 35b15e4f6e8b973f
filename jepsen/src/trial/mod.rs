//! One run: a cluster, clients that record their operations, and faults. It produces a history, which is
//! checked elsewhere.

mod client;
mod cluster;
mod documents;
mod evidence;
pub(crate) mod faults;
pub(crate) mod flags;
mod load;
mod moves;
mod nemesis;
pub(crate) mod redis_cluster;
mod sentinel;
mod sequences;
mod site;
pub(crate) mod standby;
mod target;
mod timing;
mod traces;
mod witnesses;
mod workload;

use crate::history::{History, NOT_COMPLETED, Promise, name_of};
use capstan_proto::env::{Clock, RealClock};
use cluster::Cluster;
use flags::Flags;
use load::{Load, Names};
use nemesis::{Nemesis, UNFINISHED};
use site::Site;
use std::path::Path;
use std::time::Duration;
use timing::Timing;
use tokio::sync::watch;

/// The clock of a history: nanoseconds since the clients started.
#[derive(Debug, Clone, Copy)]
struct Stopwatch {
    boot: u64,
    wall_ms: u64,
}

impl Stopwatch {
    fn start() -> Self {
        Self { wall_ms: RealClock.wall().0, boot: RealClock.boot().0 }
    }

    fn now(self) -> u64 {
        self.at_boot(RealClock.boot().0)
    }

    fn at_boot(self, boot: u64) -> u64 {
        boot.saturating_sub(self.boot)
    }

    fn at_wall(self, wall_ms: u64) -> u64 {
        wall_ms.saturating_sub(self.wall_ms) * 1_000_000
    }
}

/// Becomes true when the user interrupts the run.
#[derive(Debug, Clone)]
pub(crate) struct Interrupt(pub(crate) watch::Receiver<bool>);

impl Interrupt {
    pub(crate) fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    pub(crate) async fn wait(&self) {
        let _ = self.0.clone().wait_for(|is_set| *is_set).await;
    }

    /// Does some work, unless or until the run is interrupted.
    async fn or<T>(&self, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        tokio::select! {
            biased;
            () = self.wait() => Err("the run was interrupted".to_owned()),
            done = work => done,
        }
    }
}

/// Runs one trial and returns its history. `dir` is for the servers' files. Call it on the thread that exits
/// last, because the servers die with that thread.
pub(crate) async fn record(
    flags: &Flags,
    seed: u64,
    dir: &Path,
    interrupt: &Interrupt,
) -> Result<History, String> {
    let mut history = match flags.nodes.is_empty() {
        true => with_own_cluster(flags, seed, dir, interrupt).await?,
        false => with_running_cluster(flags, seed, interrupt).await?,
    };
    let usual = match history.run.target.starts_with("Capstan") {
        true if flags.is_strict() => Promise::Linearizable,
        true => Promise::Async,
        false => Promise::BestEffort,
    };
    (history.run.seed, history.run.promise) = (seed, flags.promise.unwrap_or(usual));
    Ok(history)
}

async fn with_running_cluster(flags: &Flags, seed: u64, interrupt: &Interrupt) -> Result<History, String> {
    let mut history = History::default();
    let cluster = interrupt.or(target::find(flags)).await?;
    history.run.target = target::version(&cluster).await?;
    history.run.hosts = format!("a running cluster of {} nodes, without faults", cluster.nodes.len());
    let names = interrupt.or(Names::create(flags, &cluster, &mut history.run)).await?;
    let load = Load::start(flags, &cluster, names, seed, Stopwatch::start());
    let _ = tokio::time::timeout(Duration::from_secs(flags.seconds), interrupt.wait()).await;
    let mut recorded = load.stop().await?;
    history.run.incomplete.extend(interrupt.or(recorded.read_all(&cluster, flags.clients)).await.err());
    if let Err(why) = recorded.delete_keys(&cluster).await {
        eprintln!("some keys that begin with {}: are left in the cluster: {why}", flags.prefix);
    }
    history.ops = recorded.ops;
    Ok(history)
}

async fn with_own_cluster(
    flags: &Flags,
    seed: u64,
    dir: &Path,
    interrupt: &Interrupt,
) -> Result<History, String> {
    let mut history = History::default();
    let mut means = target::means(flags, &target::program(flags)?, dir);
    let (kinds, _) = faults::select(&flags.faults, means)?;
    let flags = &target::with_needed_settings(flags, &kinds);
    let (mut site, cluster) = target::start(flags, means, &kinds, dir)
        .map_err(|why| format!("the servers cannot be started: {why}"))?;
    let timing = interrupt
        .or(target::form(flags, &mut site, &cluster))
        .await
        .map_err(|why| format!("the cluster did not form: {why}"))?;
    means.has_witnesses = timing.has_witnesses;
    let (kinds, unavailable) = faults::select(&flags.faults, means)?;
    let place = if means.has_namespaces { "in namespaces" } else { "on loopback behind a proxy" };
    history.run.target = target::version(&cluster).await?;
    let shape =
        if flags.plain { "a group with Sentinel".to_owned() } else { format!("{} shards", cluster.shards) };
    history.run.hosts = format!("{shape} on {} data nodes, {place}", cluster.nodes.len());
    if flags.gateway {
        history.run.hosts += ", through gateways";
    }
    history.run.unavailable = unavailable;
    let names = interrupt.or(Names::create(flags, &cluster, &mut history.run)).await?;
    let first_event = match &cluster.admin {
        Some(admin) => evidence::newest_event(admin).await?,
        None => 0,
    };
    eprintln!("seed {seed}: {} is ready; {}", history.run.target, history.run.hosts);

    let stopwatch = Stopwatch::start();
    let load = Load::start(flags, &cluster, names, seed, stopwatch);
    let mut nemesis = Nemesis {
        flags,
        capabilities: means,
        timing,
        site: &mut site,
        cluster: &cluster,
        stopwatch,
        log: &mut history.faults,
    };
    let played = interrupt.or(nemesis.run(faults::schedule(&kinds, means.is_capstan, seed))).await;
    history
        .faults
        .iter_mut()
        .filter(|fault| fault.end == UNFINISHED)
        .for_each(|fault| fault.end = stopwatch.now());
    let healed = site.heal().map_err(|why| format!("the last fault cannot be healed: {why}"));
    let mut recorded = load.stop().await?;
    let read = interrupt.or(recorded.read_all(&cluster, flags.clients)).await;
    history.ops = recorded.ops;
    history.run.incomplete.extend([played, healed, read].into_iter().filter_map(Result::err));
    history.run.incomplete.dedup();
    gather_evidence(flags, timing, &mut site, &cluster, first_event, stopwatch, &mut history).await;
    Ok(history)
}

/// Adds the servers' own records to `history`, from the event with index `first_event` on.
async fn gather_evidence(
    flags: &Flags,
    timing: Timing,
    site: &mut Site,
    cluster: &Cluster,
    first_event: u64,
    stopwatch: Stopwatch,
    history: &mut History,
) {
    let Some(admin) = &cluster.admin else { return evidence::of_redis(flags, &site.hosts, history) };
    let stop_nodes = || site.kill(&Vec::from_iter(0..cluster.nodes.len()));
    if let Err(why) =
        evidence::of_capstan(flags, timing, admin, first_event, stopwatch, history, stop_nodes).await
    {
        let why = format!("the failovers are not known, so losses cannot be judged: {why}");
        history.run.incomplete.push(why);
        let whole_run = evidence::all_slots(0, stopwatch.now(), "failovers that are not known".to_owned());
        history.windows.push(whole_run);
    }
    site.kill(&Vec::from_iter(0..site.hosts.len()));
    let slots = Vec::from_iter(documents::tags(cluster).iter().map(|(_, slot)| *slot));
    if let Err(why) = traces::read(&site.hosts[..cluster.nodes.len()], &slots, stopwatch, history) {
        history.run.incomplete.push(why);
    }
    // Two shards serve a slot while it moves key by key.
    for fault in history.faults.iter().filter(|fault| fault.name == name_of(&faults::Kind::MoveKeys)) {
        let is_complete = !fault.detail.is_empty() && !fault.detail.starts_with(NOT_COMPLETED);
        history
            .slot_tenures
            .retain(|tenure| is_complete && !fault.detail.starts_with(&format!("slot {} ", tenure.slot)));
    }
}
