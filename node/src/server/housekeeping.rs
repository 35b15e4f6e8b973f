//! Periodic tasks: samples the rates for INFO and the usage report ten times a second, checks all clients
//! once a second, and drives the `Reclaimer`, which frees memory in the background.

use super::usage::Meter;
use crate::clients::departure::{self, LeaseWatch};
use crate::clients::sweep::{self, Reason};
use crate::clients::{Client, ClientKind};
use crate::core::NodeCore;
use crate::metrics::gauges::{TICK, Totals};
use capstan_node_engine::config::{Key, Mode, memory};
use capstan_node_engine::engine::awake::AwakeClock;
use capstan_node_engine::engine::workers::LATE_AFTER;
use capstan_node_engine::log::UNREAD_LOG_BYTES;
use capstan_node_engine::view::serving::SILENCE_MAX;
use capstan_node_store::reclaim::Reclaimer;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The number of `TICK`s between two checks of all clients for idle timeouts and output buffer limits.
const SWEEP_TICKS: u32 = (sweep::SWEEP_INTERVAL.as_millis() / TICK.as_millis()) as u32;

/// The number of `TICK`s between two calls of `reclaim_tick`.
const RECLAIM_TICKS: u32 = (Reclaimer::TICK.as_millis() / TICK.as_millis()) as u32;

const _: () = assert!(TICK.as_millis() == crate::gateway::pool::TICK.as_millis());
const _: () = assert!(2 * TICK.as_millis() < LATE_AFTER.as_millis());
const _: () = assert!(2 * TICK.as_millis() < SILENCE_MAX.as_millis());

/// Returns whether `client` stays connected when the cluster becomes read-only. That holds for a link, for a client of the
/// Sentinel port, and for the other cluster of the pair, which must learn the outcome of its switchover.
fn stays_connected(core: &NodeCore, client: &Client) -> bool {
    let last = client.last_command().and_then(|id| crate::commands::table().all().get(id).copied());
    client.kind == ClientKind::Link
        || Some(client.to.port()) == core.config().sentinel_port()
        || last.is_some_and(|command| [command.spec.container, command.spec.name].contains(&"standby"))
}

/// Runs the periodic tasks. Never returns.
pub(super) async fn run(core: Arc<NodeCore>) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut count = 0u32;
    let mut clock = AwakeClock::new(LATE_AFTER, core.now());
    let mut meter = (core.engine.mode == Mode::Cluster).then(|| Meter::new(core.now()));
    let mut lease_watch = LeaseWatch::default();
    loop {
        ticks.tick().await;
        clock.tick(core.now());
        core.engine.workers.record_turn(clock.now());
        core.engine.serving.record_awake(clock.now());
        let stats = &core.engine.stats;
        let totals = Totals {
            commands: stats.processed.load(Relaxed),
            bytes_in: stats.bytes_in.load(Relaxed),
            bytes_out: stats.bytes_out.load(Relaxed),
        };
        core.gauges.tick(core.now(), totals);
        core.gauges.memory_peak((core.lanes().memory() + core.lanes().memory_pending()) as u64);
        if meter.is_some() || core.config().shows_slot_load() {
            core.sampled_times.adapt(core.gauges.rates().commands);
        }
        meter.iter_mut().for_each(|meter| meter.tick(&core));
        limit_backlog(&core, &clock);
        evict_clients(&core);
        lease_watch.tick(&core.engine, &core.clients);
        departure::close_former_writers(&core.clients, core.now(), |client| stays_connected(&core, client));
        core.acl.tick(core.now());
        core.gateway.tick(&core.clients, core.now());
        core.engine.log.follow_required(core.config());
        count = count.wrapping_add(1);
        if count.is_multiple_of(SWEEP_TICKS) {
            sweep_clients(&core, &clock);
            core.acl.sweep(core.now());
            capstan_node_engine::persistence::saving::save_if_due(&core.disk);
            core.targets.sweep(core.now());
            core.key_moves.sweep(core.now());
            core.search.sweep(core.now());
        }
        if count.is_multiple_of(RECLAIM_TICKS) {
            core.lanes().reclaim_tick();
            crate::metrics::cgroup::refresh_available_memory(core.config());
        }
    }
}

/// Applies `repl-backlog-size`, and the replicas' `client-output-buffer-limit`.
fn limit_backlog(core: &NodeCore, clock: &AwakeClock) {
    let (log, config) = (&core.engine.log, core.config());
    log.set_budgets(
        usize::try_from(config.size(Key::ReplBacklogSize)).unwrap_or(usize::MAX),
        UNREAD_LOG_BYTES,
    );
    log.review_holds(config.output_limits().replica, |since| clock.discount(since), clock.now());
    let disconnected = core.replication.output_limit_disconnects.swap(0, Relaxed);
    core.gauges.output_limit_disconnects.fetch_add(disconnected, Relaxed);
}

/// Disconnects the clients with the largest buffers while all together exceed `maxmemory-clients`.
fn evict_clients(core: &NodeCore) {
    let limit = memory::clients_limit(core.config()).filter(|_| !core.pause.is_on(core.now()));
    let Some(limit) = limit else { return };
    for (bytes, client) in crate::clients::memory::over_limit(core.clients.list(), limit) {
        tracing::warn!(client = client.id, from = %client.from, bytes, "maxmemory-clients reached: the connection is closed");
        core.eviction.clients.fetch_add(1, Relaxed);
        client.kill();
    }
}

/// Disconnects idle clients, and clients over their output buffer limit.
fn sweep_clients(core: &NodeCore, clock: &AwakeClock) {
    let limits = core.config().output_limits();
    let idle_max = Duration::from_secs(core.config().size(Key::Timeout));
    for client in core.clients.list() {
        let counter = match sweep::judge(&client, &limits, idle_max, clock) {
            None => continue,
            Some(Reason::Idle) => &core.gauges.idle_disconnects,
            Some(Reason::Output) => {
                tracing::warn!(
                    client = client.id,
                    from = %client.from,
                    waiting = client.waiting(),
                    "client-output-buffer-limit reached: the connection is closed"
                );
                &core.gauges.output_limit_disconnects
            }
        };
        counter.fetch_add(1, Relaxed);
        client.kill();
    }
}
