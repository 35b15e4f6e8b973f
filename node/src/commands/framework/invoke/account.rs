//! Counts the calls and the execution time of commands, for INFO, SLOWLOG and LATENCY.
//!
//! A chunk of pipelined commands is counted cheaply: a run of identical commands costs one atomic addition,
//! and only one chunk in [`SAMPLE_EVERY`] is timed, with its time scaled up. Commands are timed individually
//! where they may be slow (off the I/O workers, or inside EXEC), or when the settings need precise times.
//! Refused and queued commands have not run, and are not counted here.

use super::call::Within;
use super::stopwatch::Stopwatch;
use crate::commands::framework::lookup::Command;
use crate::commands::framework::session::Session;
use crate::commands::framework::{Args, Flags, Spec};
use crate::core::NodeCore;
use crate::metrics::slot_load::Load;
use capstan_node_engine::engine::stats::SAMPLE_EVERY;
use capstan_node_resp::args::OwnedArgs;
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::slot::Slot;
use std::sync::atomic::Ordering;

/// A command that goes on working after its handler has returned. A blocked command only waits, and is not timed.
#[derive(Debug)]
pub struct TimedCall {
    pub(crate) command: Command,
    pub(crate) args: OwnedArgs,
    pub(crate) began: BootInstant,
}

impl TimedCall {
    /// Records the time of the command, which has just ended.
    pub(crate) fn finish(&self, core: &NodeCore, session: &Session) {
        let mut account = Account::of_each(core, core.now());
        account.restart_timer(self.began);
        account.id = self.command.id;
        account.record_time(session, self.command, self.args.args(), Within::Connection, 0);
        account.close();
    }
}

/// Accumulates the statistics of commands that run consecutively.
pub(crate) struct Account<'c> {
    core: &'c NodeCore,
    watch: Stopwatch,
    /// When this chunk of pipelined commands started, if it is the one in `SAMPLE_EVERY` whose total time is
    /// measured to estimate the others.
    sampled: Option<BootInstant>,
    /// How many commands each timed command stands for in the sampled latency histograms, or 0 if these
    /// commands are not sampled for them.
    weight: u64,
    /// The id of the last command. `calls` is the number of its consecutive calls that have not been added to
    /// the shared counters yet, and `nanos` is their time if they were timed individually.
    id: usize,
    calls: u64,
    nanos: u64,
}

impl<'c> Account<'c> {
    /// Starts accounting for a chunk of pipelined commands, which are normally timed together and not one by
    /// one.
    #[inline]
    pub(crate) fn of_chunk(core: &'c NodeCore, now: BootInstant) -> Self {
        let mut watch = Stopwatch::start(core, now);
        let weight = core.sampled_times.weight(now, watch.times_each);
        watch.times_each |= weight != 0;
        let sampled = (core.engine.stats.samples_now() && !watch.times_each).then_some(now);
        Self { core, watch, sampled, weight, id: 0, calls: 0, nanos: 0 }
    }

    /// Starts accounting for commands that are timed individually.
    pub(crate) fn of_each(core: &'c NodeCore, now: BootInstant) -> Self {
        let mut watch = Stopwatch::start(core, now);
        watch.times_each = true;
        Self {
            core,
            watch,
            sampled: None,
            weight: core.sampled_times.weight(now, true),
            id: 0,
            calls: 0,
            nanos: 0,
        }
    }

    /// Restarts the timer for the next command, so that its wait for lanes is not counted.
    pub(crate) const fn restart_timer(&mut self, now: BootInstant) {
        self.watch.since = now;
    }

    /// Returns the size in bytes from which a request or a reply may qualify for COMMANDLOG.
    #[inline]
    pub(super) const fn large_from(&self) -> u64 {
        self.watch.thresholds.large
    }

    /// Records a command that has just finished.
    #[inline(always)]
    pub(super) fn record(
        &mut self,
        session: &Session,
        command: Command,
        args: Args<'_>,
        within: Within,
        reply_bytes: usize,
    ) {
        if command.id != self.id {
            self.flush_calls();
            self.id = command.id;
        }
        self.calls += 1;
        if self.watch.times_each && session.timed_call.is_none() {
            self.record_time(session, command, args, within, reply_bytes);
        }
    }

    #[inline(always)]
    fn record_time(
        &mut self,
        session: &Session,
        command: Command,
        args: Args<'_>,
        within: Within,
        reply_bytes: usize,
    ) {
        let spent = self.watch.lap(self.core, session, command.spec, args);
        let nanos = spent.as_nanos() as u64;
        self.nanos += nanos;
        if self.weight != 0 {
            self.core.sampled_times.record(command.id, nanos, self.weight);
            // A script counts as one command, with all that it calls.
            if within != Within::Script {
                record_load(self.core, command, args, nanos, reply_bytes, self.weight);
            }
        }
        if self.watch.thresholds.want_histograms() {
            self.core.latencies.record(command.id, nanos);
        }
    }

    #[inline]
    fn flush_calls(&mut self) {
        if self.calls > 0 {
            self.core.engine.stats.command(self.id).calls.fetch_add(self.calls, Ordering::Relaxed);
            self.calls = 0;
        }
        if self.nanos > 0 {
            self.core.engine.stats.command(self.id).nanos.fetch_add(self.nanos, Ordering::Relaxed);
            self.nanos = 0;
        }
    }

    /// Adds the pending counts to the shared counters. Call this after the last command.
    #[inline]
    pub(crate) fn close(mut self) {
        let any = self.calls > 0;
        self.flush_calls();
        if let Some(since) = self.sampled.filter(|_| any) {
            // The time of the whole chunk is attributed to its last command.
            let spent = self.core.now().since(since).as_nanos() as u64;
            let share = spent.saturating_mul(u64::from(SAMPLE_EVERY));
            self.core.engine.stats.command(self.id).nanos.fetch_add(share, Ordering::Relaxed);
        }
    }

    /// Like [`close`](Self::close), but also checks whether the pipelined `commands`, taken together, were
    /// slow. `began` is their wall-clock start time.
    #[inline]
    pub(crate) fn close_chunk<'a>(
        self,
        session: &Session,
        began: UnixMs,
        commands: impl Iterator<Item = (&'static Spec, Args<'a>)>,
    ) {
        self.watch.stop(self.core, session, began, commands);
        self.close();
    }
}

/// The commands whose time counts for the commands in them, or for their index.
const COUNTED_ELSEWHERE: [&str; 4] = ["exec", "ft.search", "ft.aggregate", "ft.hybrid"];

/// Adds a sampled command to the load of the slot of its first key or shard channel, if it has one.
#[inline(never)]
fn record_load(
    core: &NodeCore,
    command: Command,
    args: Args<'_>,
    nanos: u64,
    reply_bytes: usize,
    weight: u64,
) {
    let spec = command.spec;
    let has_shard_channel = spec.flags.contains(Flags::PUBSUB) && !spec.keys.specs().is_empty();
    let channel_slot = || args.get(1).filter(|_| has_shard_channel).map(Slot::of_key);
    if let Some(slot) = args.keys().next().map(|key| key.slot).or_else(channel_slot) {
        let (request_bytes, reply_bytes) = (args.encoded_len() as u64, reply_bytes as u64);
        core.slot_loads.record(
            slot,
            Load { commands: 1, execution_nanos: nanos, request_bytes, reply_bytes },
            weight,
        );
    } else if !COUNTED_ELSEWHERE.contains(&spec.name) {
        core.slot_loads.record_keyless(command.id, nanos, weight);
    }
}
