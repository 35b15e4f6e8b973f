//! Times commands for SLOWLOG and LATENCY. `metrics/slow.rs` describes what is measured and what that costs.

use crate::commands::framework::session::Session;
use crate::commands::framework::{Args, Ctx, Flags, Spec, secrets};
use crate::core::NodeCore;
use crate::metrics::slow::{LogKind, LoggedCommand, Thresholds};
use capstan_proto::env::{BootInstant, UnixMs};
use std::time::Duration;

/// Times a sequence of commands, either individually or as a whole.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stopwatch {
    /// The thresholds from the current settings.
    pub thresholds: Thresholds,
    /// The start time of the current command, or of the first command if they are timed together.
    pub since: BootInstant,
    /// Whether each command is timed individually.
    pub times_each: bool,
}

impl Stopwatch {
    /// Starts timing the first command at `now`.
    #[inline]
    #[must_use]
    pub(crate) fn start(core: &NodeCore, now: BootInstant) -> Self {
        let thresholds = Thresholds::of(core.config());
        Self { thresholds, since: now, times_each: thresholds.must_time_each() }
    }

    /// Returns the duration of the command that just finished, logs it if it was slow, and restarts the timer
    /// for the next command.
    pub(crate) fn lap(
        &mut self,
        core: &NodeCore,
        session: &Session,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Duration {
        let now = core.now();
        let spent = now.since(self.since);
        self.note(core, session, spent, spec, args, 0);
        self.since = now;
        spent
    }

    /// Finishes timing `commands` that were timed together, and logs one of them if they were slow. `began`
    /// is their wall-clock start time. To save a precise clock reading, they count as fast if the coarse wall
    /// clock has not passed `began`.
    #[inline]
    pub(crate) fn stop<'a>(
        &self,
        core: &NodeCore,
        session: &Session,
        began: UnixMs,
        commands: impl Iterator<Item = (&'static Spec, Args<'a>)>,
    ) {
        if !self.times_each && core.engine.env.clock.wall_lately() > began {
            self.log_if_slow(core, session, commands);
        }
    }

    #[cold]
    fn log_if_slow<'a>(
        &self,
        core: &NodeCore,
        session: &Session,
        commands: impl Iterator<Item = (&'static Spec, Args<'a>)>,
    ) {
        // The last command may be timed by itself, once it ends.
        let spent =
            session.timed_call.as_ref().map_or_else(|| core.now(), |call| call.began).since(self.since);
        if !self.thresholds.are_met(spent) {
            return;
        }
        // Commands that MULTI has queued have not run yet.
        let has_run = |spec: &Spec| session.multi.is_none() || spec.flags.contains(Flags::UNQUEUED);
        let mut commands: Vec<_> = commands.filter(|(spec, _)| has_run(spec)).collect();
        commands.pop_if(|_| session.timed_call.is_some());
        let had_more_to_do = commands.iter().find(|(spec, _)| !spec.flags.contains(Flags::FAST));
        if let Some(&(spec, args)) = had_more_to_do.or(commands.first()) {
            self.note(core, session, spent, spec, args, commands.len() - 1);
        }
    }

    fn note(
        &self,
        core: &NodeCore,
        session: &Session,
        spent: Duration,
        spec: &'static Spec,
        args: Args<'_>,
        others: usize,
    ) {
        if self.thresholds.are_met(spent) {
            let slow = slow(spec, args, others, spent, core.engine.wall_time().0 / 1000);
            core.slow.note(core.config(), &slow, || client_of(session));
        }
    }
}

/// Returns the address and the name of the session's client.
pub(crate) fn client_of(session: &Session) -> (String, String) {
    session.client.as_ref().map(|client| (client.shown_address(), client.names().name)).unwrap_or_default()
}

/// Builds the record of a command for SLOWLOG and LATENCY. `others` is the number of commands that were timed
/// together with it, and `at` is in Unix seconds.
pub(crate) fn slow<'a>(
    spec: &Spec,
    args: Args<'a>,
    others: usize,
    spent: Duration,
    at: u64,
) -> LoggedCommand<'a> {
    let (is_fast, is_skipped) = (spec.flags.contains(Flags::FAST), spec.flags.contains(Flags::SKIP_SLOWLOG));
    let secrets = secrets::positions(spec, args);
    LoggedCommand { name: spec.full_name(), is_fast, is_skipped, secrets, args, others, spent, at }
}

/// Adds a completed command to COMMANDLOG's log of large requests or of large replies, if it reaches that
/// log's size threshold. `reply` is the size of the reply in bytes.
#[cold]
pub(super) fn note_sizes(ctx: &Ctx<'_>, spec: &Spec, args: Args<'_>, reply: usize) {
    let command = slow(spec, args, 0, Duration::ZERO, ctx.now.0 / 1000);
    let request: usize = args.from(0).map(<[u8]>::len).sum();
    for (kind, bytes) in [(LogKind::LargeRequest, request), (LogKind::LargeReply, reply)] {
        ctx.core.slow.log(ctx.core.config(), kind, bytes as u64, &command, || client_of(ctx.session));
    }
}
