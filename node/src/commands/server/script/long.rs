//! Long-running scripts. Such a script stops blocking a worker thread, keeps its lanes, and is listed so that
//! it can be killed.
//!
//! A script starts on a worker thread, because its running time is unknown, and it cannot move to another
//! thread once it has started. So the other tasks move instead: a new thread takes over the connections of
//! the worker thread, and the script keeps the old thread.
//!
//! More threads than CPUs finish no script sooner, and take CPU time from the thread that renews the lease.
//! So while many scripts run long already, the next one keeps its worker thread for longer.

use super::run::Run;
use crate::clients::scripts::{GATE, Kind, LongScript};
use crate::commands::framework::invoke::call::Within;
use crate::commands::{Ctx, Flags};
use crate::core::NodeCore;
use crate::metrics::busy::Running;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::flush;
use capstan_node_engine::persistence::watchdog::workers;
use capstan_node_lua::Sha;
use capstan_node_resp::Error;
use capstan_node_store::Access;
use capstan_proto::env::{BootInstant, UnixMs};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};

/// How long a script may block a worker thread. After that it counts as long-running, and the thread's other
/// tasks are handed to another thread.
pub(crate) const INLINE_MAX: Duration = Duration::from_millis(1);
/// The number of long-running scripts, beyond one per worker thread, that may begin after `INLINE_MAX`.
const EXTRA_LONG_SCRIPTS: usize = 2;
/// Each long-running script beyond that number lets a new script block its worker thread this much longer.
const CROWDED_INLINE_STEP: Duration = Duration::from_millis(100);
/// The longest that a script blocks a worker thread, however many others run.
const CROWDED_INLINE_MAX: Duration = Duration::from_millis(400);
/// The longest that a script waits for another thread to take over the tasks of its worker thread.
const HANDOFF_MAX: Duration = Duration::from_millis(10);
/// Maximum interval at which a long-running script repeats handing its thread's tasks to another thread (see
/// [`hand_off_worker_thread`]). Also the polling interval of this module's waits.
const REPEAT_MAX: Duration = Duration::from_millis(100);
/// The grace period before a script that obstructs a replica may be killed. For a promotion, the script must
/// have run this long. For replication, the primary's writes must have waited this long.
const BLOCKED_AFTER: Duration = Duration::from_millis(200);

/// The timing, write status and kill status of a running script.
pub(super) struct Progress<'c> {
    kind: Kind,
    /// The digest of the script's source. `None` for a function.
    pub(super) sha: Option<Sha>,
    /// The error text, if the node itself has killed the script.
    pub(super) killed_because: Option<&'static str>,
    began: BootInstant,
    /// The last reading of the clock.
    now: BootInstant,
    /// When the script next hands its thread's other tokio tasks to another thread.
    next_handoff: BootInstant,
    wrote: bool,
    /// The number of commands that the script has run.
    pub(super) commands: u64,
    long: Option<Listed<'c>>,
}

/// Keeps a script in the node's list of long-running scripts until dropped.
struct Listed<'c> {
    core: &'c NodeCore,
    script: Arc<LongScript>,
    _in_heartbeats: Running<'c>,
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.core.running_scripts.remove(&self.script);
    }
}

impl Progress<'_> {
    pub(super) const fn new(kind: Kind, now: BootInstant) -> Self {
        Self {
            kind,
            sha: None,
            killed_because: None,
            began: now,
            now,
            next_handoff: now.after(INLINE_MAX),
            wrote: false,
            commands: 0,
            long: None,
        }
    }

    pub(super) const fn has_written(&self) -> bool {
        self.wrote
    }

    pub(super) fn is_killed(&self) -> bool {
        self.long.as_ref().is_some_and(|long| long.script.is_killed())
    }

    /// Records that the script is about to write, after which it cannot be killed. Fails if it has already
    /// been killed.
    #[inline]
    pub(super) fn begin_writing(&mut self) -> Result<(), Error> {
        if self.long.as_ref().is_some_and(|long| !long.script.begin_writing()) {
            return Err(self.killed());
        }
        self.wrote = true;
        Ok(())
    }

    fn killed(&self) -> Error {
        let by_user = || Error::err(format!("Script killed by user with {} KILL...", container(self.kind)));
        self.killed_because.map_or_else(by_user, Error::err)
    }

    /// Records the finished script in the session and in the node's statistics.
    pub(super) fn end(self, ctx: &mut Ctx<'_>) {
        ctx.session.scripts.last_clock_read = self.now;
        if self.wrote {
            ctx.session.executed = ctx.session.executed.union(Flags::WRITE);
        }
        if self.commands > 0 {
            ctx.core.engine.stats.processed.fetch_add(self.commands, Ordering::Relaxed);
        }
    }
}

const fn container(kind: Kind) -> &'static str {
    match kind {
        Kind::Eval => "SCRIPT",
        Kind::Function => "FUNCTION",
    }
}

/// Returns the BUSY error for a command that is blocked by a script of `kind` that has run past
/// `busy-reply-threshold`.
pub(crate) fn busy(kind: Kind) -> Error {
    let text = "BUSY Redis is busy running a script. You can only call";
    Error::Custom(format!("{text} {} KILL or SHUTDOWN NOSAVE.", container(kind)).into())
}

/// Returns `busy-reply-threshold`, or `None` if it is disabled.
pub(crate) fn threshold(core: &NodeCore) -> Option<Duration> {
    Some(Duration::from_millis(core.config().size(Key::BusyReplyThreshold))).filter(|limit| !limit.is_zero())
}

/// Returns whether `script` has run past `busy-reply-threshold`.
pub(crate) fn is_overdue(core: &NodeCore, script: &LongScript) -> bool {
    threshold(core).is_some_and(|limit| core.now().since(script.began) >= limit)
}

/// Returns the BUSY error if a lane for which `is_wanted` is true is held by a script that has run past
/// `busy-reply-threshold`.
pub(crate) fn overdue_holder(core: &NodeCore, is_wanted: impl Fn(usize) -> bool) -> Option<Error> {
    let script = core.running_scripts.holder(is_wanted)?;
    is_overdue(core, &script).then(|| busy(script.kind))
}

/// Returns the BUSY error if any script has run past `busy-reply-threshold`.
pub(crate) fn any_overdue(core: &NodeCore) -> Option<Error> {
    let oldest = core.running_scripts.list().into_iter().next()?;
    is_overdue(core, &oldest).then(|| busy(oldest.kind))
}

/// Waits until a script has run past `busy-reply-threshold`, and returns the BUSY error.
pub(crate) async fn until_overdue(core: &NodeCore) -> Error {
    loop {
        if let Some(busy) = any_overdue(core) {
            return busy;
        }
        tokio::time::sleep(REPEAT_MAX).await;
    }
}

/// Repeatedly kills the scripts that have run past `busy-reply-threshold` and have not written. Runs while
/// the node hands over its shard before shutdown, and never returns.
pub(crate) async fn kill_overdue(core: &NodeCore) {
    loop {
        let all = core.running_scripts.list();
        all.iter().filter(|script| is_overdue(core, script)).for_each(|script| _ = script.kill());
        tokio::time::sleep(REPEAT_MAX).await;
    }
}

/// Kills every long-running script that has not written. Returns the name of the oldest one that has written,
/// and so cannot be killed.
pub(crate) fn kill_all(core: &NodeCore) -> Option<String> {
    let mut left = core.running_scripts.list();
    left.retain(|script| !script.kill());
    left.first().map(|script| script.name.clone())
}

/// Waits, during shutdown, until every remaining client is stuck in a script that has written and has run
/// past `busy-reply-threshold`. Such a script cannot be killed. Exiting is safe: it still holds its lanes, so
/// none of its changes have reached the log.
pub(crate) async fn until_only_stuck_clients(core: &NodeCore) {
    loop {
        let all = core.running_scripts.list();
        let stuck = all.iter().filter(|script| is_overdue(core, script) && !script.kill()).count();
        if stuck >= core.clients.count() as usize {
            return;
        }
        tokio::time::sleep(REPEAT_MAX).await;
    }
}

/// Returns the time that TIME reports. As in Redis 7.2, the time is frozen in a script until
/// `busy-reply-threshold` has passed.
pub(crate) fn wall_time(ctx: &Ctx<'_>) -> UnixMs {
    let wall = ctx.core.engine.wall_time();
    let passed = Duration::from_millis(wall.0.saturating_sub(ctx.now.0));
    let is_frozen = ctx.within == Within::Script && threshold(ctx.core).is_none_or(|limit| passed < limit);
    if is_frozen { ctx.now } else { wall }
}

impl Run<'_, '_> {
    /// Records the current time. Once the script has run long, lets another thread take over this thread's
    /// tokio tasks, and repeats that at growing intervals.
    #[inline]
    pub(super) fn check_handoff(&mut self, now: BootInstant) {
        self.progress.now = now;
        if now >= self.progress.next_handoff {
            self.hand_off_unless_crowded(now);
        }
    }

    #[cold]
    fn hand_off_unless_crowded(&mut self, now: BootInstant) {
        let limit = inline_limit(self.ctx.core.running_scripts.count(), workers());
        if self.progress.long.is_some() || now.since(self.progress.began) >= limit {
            return self.hand_off_worker();
        }
        self.progress.next_handoff = now.after(INLINE_MAX);
        // Other connections have waited for this script, so they run before the client's next command.
        self.ctx.session.scripts.must_yield = true;
        flush::flush_gathered();
    }

    /// Marks the script as long-running and hands its worker thread's other tasks to another thread, unless
    /// that is already done. Called before a slow operation.
    pub(super) fn mark_long(&mut self) {
        if self.progress.long.is_none() {
            self.hand_off_worker();
        }
    }

    /// Prepares the script to block briefly. Fails if the script has been killed.
    pub(super) fn prepare_wait(&mut self) -> Result<(), Error> {
        self.mark_long();
        self.check_handoff(self.ctx.core.now());
        if self.progress.is_killed() { Err(self.progress.killed()) } else { Ok(()) }
    }

    /// Prepares the script to wait for lane `wanted`, or for the gate if `wanted` is `GATE`. Fails if the
    /// script has been killed. Also fails, with BUSY, if this script has not written and the lock's holder
    /// has run past `busy-reply-threshold`.
    pub(super) fn prepare_wait_for(&mut self, wanted: usize) -> Result<(), Error> {
        self.prepare_wait()?;
        if self.progress.wrote {
            return Ok(());
        }
        overdue_holder(self.ctx.core, |lane| lane == wanted).map_or(Ok(()), Err)
    }

    #[cold]
    fn hand_off_worker(&mut self) {
        let (core, progress) = (self.ctx.core, &mut self.progress);
        if progress.long.is_none() {
            let Progress { kind, began, wrote, .. } = *progress;
            let call = (kind == Kind::Function).then(|| self.args.to_owned());
            let function = || self.args.at(1).escape_ascii().to_string();
            let name = progress.sha.map_or_else(function, |sha| sha.to_string());
            let script = Arc::new(LongScript::new(kind, name, began, call, wrote));
            core.running_scripts.add(script.clone());
            core.engine.workers.record_handoff();
            let name = if kind == Kind::Eval { "eval" } else { "fcall" };
            progress.long =
                Some(Listed { core, script, _in_heartbeats: core.control.busy.begin(name, began) });
            self.publish_held_locks();
        }
        hand_off_worker_thread(self.ctx);
        let now = core.now();
        self.progress.next_handoff = now.after(now.since(self.progress.began).clamp(INLINE_MAX, REPEAT_MAX));
        self.kill_if_blocking_replica(now);
    }

    /// Kills this script if its lanes have kept this node, as a replica, from applying the primary's writes
    /// or from being promoted for too long.
    fn kill_if_blocking_replica(&mut self, now: BootInstant) {
        let core = self.ctx.core;
        let Some(Listed { script, .. }) = &self.progress.long else { return };
        if script.is_killed() || self.ctx.data.locked().all().next().is_none() {
            return;
        }
        let is_long_ago = |then| now.since(then) >= BLOCKED_AFTER;
        let why = if is_long_ago(script.began) && is_promoted(self.ctx) {
            "Script killed because this node is being promoted to primary. Run it again"
        } else if core.replication.applying_since().is_some_and(is_long_ago) && is_overdue(core, script) {
            "Script killed because it blocked replication and ran past busy-reply-threshold. Shorten it, or raise the threshold"
        } else {
            return;
        };
        if script.kill() {
            tracing::warn!(script = script.name, "{why}");
            self.progress.killed_because = Some(why);
        }
    }

    /// If the script is long-running, records the locks that it now holds in the node's list of such scripts,
    /// and marks them so that worker threads do not wait for them.
    #[inline]
    pub(super) fn publish_held_locks(&mut self) {
        if let Some(long) = &self.progress.long {
            let lanes = self.ctx.data.locked().all().map(|lane| lane.number());
            let gate = self.ctx.core.running_scripts.gate.is_held_by_this_thread().then_some(GATE);
            *long.script.holds.lock() = lanes.chain(gate).collect();
            mark_locks_long_held(self.ctx);
        }
    }
}

/// Returns how long a script may block its worker thread while `long_scripts` others run on their own
/// threads.
fn inline_limit(long_scripts: usize, workers: usize) -> Duration {
    let excess = (long_scripts + 1).saturating_sub(workers + EXTRA_LONG_SCRIPTS);
    let limit = CROWDED_INLINE_STEP.saturating_mul(u32::try_from(excess).unwrap_or(u32::MAX));
    limit.clamp(INLINE_MAX, CROWDED_INLINE_MAX)
}

/// Returns whether this node is being promoted, or has been promoted since the command locked its lanes as a
/// replica.
fn is_promoted(ctx: &Ctx<'_>) -> bool {
    let mut slots = ctx.data.locked().all().flat_map(|lane| lane.slots());
    let copied = slots.find(|(_, table)| table.access() == Access::Replica);
    // Acquire: once the promotion has ended, the view that is read next must be the new one.
    ctx.core.control.promoting.load(Ordering::Acquire)
        || copied.is_some_and(|(slot, _)| ctx.core.engine.view().access(slot).serves_reads())
}

/// Marks the lanes and the gate that this command holds as long-held, so that no worker thread waits for
/// them.
pub(super) fn mark_locks_long_held(ctx: &mut Ctx<'_>) {
    ctx.data.keep_lanes();
    let gate = &ctx.core.running_scripts.gate;
    if gate.is_held_by_this_thread() {
        gate.mark_long_hold();
    }
}

fn runtime_with_workers() -> Option<Handle> {
    Handle::try_current().ok().filter(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Blocks until `event` completes, but at most for `REPEAT_MAX`, so that a kill is noticed. Returns `false`
/// without waiting if the runtime has no other thread that could complete the event.
pub(crate) fn block_on(event: impl Future<Output = ()>) -> bool {
    let Some(runtime) = runtime_with_workers() else { return false };
    let limited = async { _ = tokio::time::timeout(REPEAT_MAX, event).await };
    tokio::task::block_in_place(|| runtime.block_on(limited));
    true
}

/// Makes another thread take over the tasks of this worker thread. This is harmless on any other kind of
/// thread.
///
/// `block_in_place` offers the tasks to tokio's pool of blocking threads, and takes them back afterwards
/// unless a thread has accepted them. The pool starts its jobs in order, so once a later job has run, a
/// thread has picked up the offer. That thread may still be too late, and tokio does not report the outcome,
/// so a long-running script calls this again at growing intervals.
pub(super) fn hand_off_worker_thread(ctx: &mut Ctx<'_>) {
    ctx.session.scripts.must_yield = true;
    flush::suspend();
    if let Some(runtime) = runtime_with_workers() {
        tokio::task::block_in_place(|| {
            let (runs, has_run) = mpsc::sync_channel(1);
            runtime.spawn_blocking(move || runs.send(()));
            let _ = has_run.recv_timeout(HANDOFF_MAX);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_keeps_its_worker_longer_the_more_scripts_have_threads() {
        let limits = [0, 3, 4, 5, 500].map(|long_scripts| inline_limit(long_scripts, 2));
        assert_eq!(
            limits,
            [INLINE_MAX, INLINE_MAX, CROWDED_INLINE_STEP, 2 * CROWDED_INLINE_STEP, CROWDED_INLINE_MAX]
        );
    }
}
