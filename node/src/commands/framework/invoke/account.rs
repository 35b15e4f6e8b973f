//! What commands cost: how often each ran and for how long, for INFO, SLOWLOG and LATENCY.
//!
//! A chunk of a pipeline is counted as cheaply as can be: runs of equal commands are one addition, and one chunk in
//! [`SAMPLE_EVERY`] is timed for all. Where commands may take long (off the I/O workers, within EXEC), or where somebody asks for
//! short times, each is timed for itself. What was refused or queued has not run, and costs nothing here.

use super::stopwatch::Stopwatch;
use crate::commands::framework::lookup::Command;
use crate::commands::framework::session::Session;
use crate::commands::framework::{Args, Spec};
use crate::core::NodeCore;
use crate::engine::stats::SAMPLE_EVERY;
use capstan_proto::env::{Boot, UnixMs};
use std::sync::atomic::Ordering;

/// Counts commands that run one after the other.
pub(crate) struct Account<'c> {
    core: &'c NodeCore,
    watch: Stopwatch,
    /// When the chunk began, if its time stands for those that are not timed.
    sampled: Option<Boot>,
    /// How often each command counts in the histograms of the metrics port.
    weight: u64,
    /// The last command, and how often it has run in a row.
    id: usize,
    calls: u64,
}

impl<'c> Account<'c> {
    /// For commands that are timed together.
    #[inline]
    pub(crate) fn of_chunk(core: &'c NodeCore, now: Boot) -> Self {
        let mut watch = Stopwatch::start(core, now);
        let weight = core.sampled_times.weight(now, watch.each);
        watch.each |= weight != 0;
        let sampled = (core.engine.stats.samples_now() && !watch.each).then_some(now);
        Self { core, watch, sampled, weight, id: 0, calls: 0 }
    }

    /// For commands that are timed one by one.
    pub(crate) fn of_each(core: &'c NodeCore, now: Boot) -> Self {
        let mut watch = Stopwatch::start(core, now);
        watch.each = true;
        Self { core, watch, sampled: None, weight: core.sampled_times.weight(now, true), id: 0, calls: 0 }
    }

    /// The next command begins only now: what it has waited for its lanes is not its own time.
    pub(crate) const fn begins(&mut self, now: Boot) {
        self.watch.since = now;
    }

    /// The size from which a request or a reply may belong in COMMANDLOG.
    #[inline]
    pub(super) const fn large_from(&self) -> u64 {
        self.watch.thresholds.large
    }

    /// A command has run.
    #[inline(always)]
    pub(super) fn ran(&mut self, session: &Session, command: Command, args: Args<'_>) {
        if command.id != self.id {
            self.add();
            self.id = command.id;
        }
        self.calls += 1;
        if self.watch.each {
            let spent = self.watch.lap(self.core, session, command.spec, args);
            let nanos = spent.as_nanos() as u64;
            self.core.engine.stats.command(command.id).nanos.fetch_add(nanos, Ordering::Relaxed);
            if self.weight != 0 {
                self.core.sampled_times.record(command.id, nanos, self.weight);
            }
            if self.watch.thresholds.want_histograms() {
                self.core.latencies.record(command.id, nanos);
            }
        }
    }

    #[inline]
    fn add(&mut self) {
        if self.calls > 0 {
            self.core.engine.stats.command(self.id).calls.fetch_add(self.calls, Ordering::Relaxed);
            self.calls = 0;
        }
    }

    /// The last command has run.
    #[inline]
    pub(crate) fn close(mut self) {
        let any = self.calls > 0;
        self.add();
        if let Some(since) = self.sampled.filter(|_| any) {
            // It goes to the last command.
            let spent = self.core.now().since(since).as_nanos() as u64;
            let share = spent.saturating_mul(u64::from(SAMPLE_EVERY));
            self.core.engine.stats.command(self.id).nanos.fetch_add(share, Ordering::Relaxed);
        }
    }

    /// As [`close`](Self::close), for a chunk: these are its commands. `began`: when it did, on the wall.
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
