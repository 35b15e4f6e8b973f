//! The second half of the hot path: checks a connection's commands one at a time, in the same order as Redis,
//! and runs them under the locks of their lanes.
//!
//! [`attempt`] lists the checks in their order.

use super::lock::lock;
use super::{RunSummary, link, refusals, script, standby};
use crate::clients::blocking;
use crate::commands::framework::acl_check;
use crate::commands::framework::invoke::account::Account;
use crate::commands::framework::invoke::call::{self, Call, Within};
use crate::commands::framework::invoke::locks::{self, LaneSet, Now, Refused, WaitReason};
use crate::commands::framework::invoke::{links, open_slot, plain, replica};
use crate::commands::framework::lookup::Command;
use crate::commands::framework::session::{ReplyMode, Session};
use crate::commands::framework::work;
use crate::commands::keys::sort_needs_all_lanes;
use crate::commands::server::client::pause;
use crate::commands::{Ctx, Flags, Spec, sentinel, table};
use crate::core::NodeCore;
use crate::metrics::trace::TracedChunk;
use capstan_node_resp::args::OwnedArgs;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::moving::KeyTransfer;
use capstan_node_store::{Access, Data, Locked, WaitPolicy, Written};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// A command that may take long, and therefore runs on a blocking thread instead of a worker thread.
#[derive(Debug)]
pub struct LongCall {
    command: Option<Command>,
    args: OwnedArgs,
}

/// Why a [`LongCall`] has not run, and must be retried.
#[derive(Debug)]
pub enum Postponed {
    /// This transfer of MIGRATE is moving one of its keys.
    KeyIsMoving(Arc<KeyTransfer>),
    /// Clients are paused, or the node waits for its lease.
    Paused,
}

impl Call<'_> {
    /// Returns a copy that outlives the read buffer.
    #[must_use]
    pub fn to_long(self) -> LongCall {
        LongCall { command: self.command, args: self.args.to_owned() }
    }
}

impl LongCall {
    /// Returns the semaphore from which the command needs a permit to run.
    #[must_use]
    pub fn semaphore<'c>(&self, core: &'c NodeCore, session: &Session) -> &'c Semaphore {
        let flags = self.command.map_or(Flags::empty(), |command| command.spec.flags);
        let lanes = match flags.contains(Flags::EXEC) {
            true => super::queue::lanes(core, session),
            false => LaneSet::of(core, self.args.key_positions()),
        };
        let may_need_all = flags.contains(Flags::WHOLE_NODE)
            || links::may_need_lanes(core, session.multi.as_ref().map_or(flags, |multi| multi.flags))
            || self.command.is_some_and(|command| sort_needs_all_lanes(core, command.spec, self.args.args()));
        if may_need_all || lanes.are_several() { &core.multi_lane_permits } else { &core.long_permits }
    }

    /// Runs the command on a thread that may block.
    pub fn run(
        &self,
        core: &NodeCore,
        session: &mut Session,
        out: &mut Reply,
    ) -> Result<RunSummary, Postponed> {
        let call = Call { command: self.command, args: self.args.args(), keys: self.args.key_positions() };
        let now = Now::read(core);
        crate::commands::framework::login::refresh(core, session, now.boot);
        let mut ran = RunSummary { tenure: core.engine.serving.tenure(now.boot), ..RunSummary::default() };
        let _running = self.command.map(|command| core.control.busy.begin(command.spec.name, now.boot));
        let touched = TracedChunk::begin(&core.engine, core.trace.get(), now.boot);
        let account = Account::of_each(core, now.boot);
        let mut runner = Runner::new(WaitPolicy::Blocks, now, account);
        ran.under_lease = match run_command(core, session, out, &call, &mut runner) {
            Ok(under_lease) => under_lease,
            Err(WaitReason::Moving(transfer)) => return Err(Postponed::KeyIsMoving(transfer)),
            // On a thread that may block, `Long` does not occur, and `Busy` never stands for a locked lane.
            Err(WaitReason::Paused | WaitReason::Lease | WaitReason::Busy(_) | WaitReason::Long) => {
                return Err(Postponed::Paused);
            }
        };
        runner.account.close();
        if let Some(mut touched) = touched.filter(|_| ran.under_lease) {
            touched.set_start(runner.now.boot);
            touched.add(core.lanes(), call.keys);
            touched.end();
        }
        ran.add_writes(core, session, [call].into_iter(), runner.written);
        Ok(ran)
    }
}

/// The context in which commands run: several in a row on a worker thread, or one long command on a thread
/// that may block.
pub(super) struct Runner<'c> {
    /// Whether the thread may wait for a lane.
    pub(super) wait_policy: WaitPolicy,
    /// The time used for lease checks and key expiry.
    pub(super) now: Now,
    /// Records the commands' statistics.
    pub(super) account: Account<'c>,
    /// The estimated work of the commands so far, in elements.
    pub(super) work: usize,
    /// What the commands so far have written.
    pub(super) written: Written,
    /// The control messages and skipped commands of a link so far.
    pub(super) skipped: usize,
}

impl<'c> Runner<'c> {
    #[inline]
    pub(super) fn new(wait_policy: WaitPolicy, now: Now, account: Account<'c>) -> Self {
        Self { wait_policy, now, account, work: 0, written: Written::default(), skipped: 0 }
    }
}

/// Runs, queues or refuses one command, and writes its reply. Handles CLIENT REPLY SKIP and ASKING, which
/// apply to one command. Adds what the command has written to `runner.written`, also if it must run again.
///
/// Returns whether the command accessed data under the lease.
#[inline(always)]
pub(super) fn run_command(
    core: &NodeCore,
    session: &mut Session,
    out: &mut Reply,
    call: &Call<'_>,
    runner: &mut Runner<'_>,
) -> Result<bool, WaitReason> {
    if session.link.is_some() && link::intercept(core, session, out, call, runner) {
        return Ok(false);
    }
    let before = out.len();
    let (asked, reply) = (session.asking, session.reply);
    if reply == ReplyMode::SkipNext {
        session.reply = ReplyMode::On;
    }
    let attempted = attempt(core, session, out, call, runner).map_err(|refused| match refused {
        Refused::Wait(stop) => script::unless_overdue(core, call, stop),
        refused @ Refused::Error(_) => refused,
    });
    let under_lease = match attempted {
        Ok(under_lease) => under_lease,
        Err(refused) if link::stops_for(core, session, &refused) => {
            out.truncate(before);
            false
        }
        Err(Refused::Wait(stop)) => {
            out.truncate(before);
            session.reply = reply;
            return Err(stop);
        }
        Err(Refused::Error(error)) => {
            let error = if core.engine.is_in_plain_group() {
                plain::refuse_as_plain_redis(&core.clients, session, error)
            } else {
                error
            };
            call::refuse(core, session, out, call.command, &error);
            // ASK and TRYAGAIN reveal that a key is missing, so in strict mode they are treated like replies
            // with data (I8).
            core.engine.log.in_sync().is_strict() && matches!(error, Error::Ask { .. } | Error::TryAgain)
        }
    };
    // ASKING stays set for a whole transaction.
    if asked && session.multi.is_none() && call.command.is_none_or(|command| command.spec.name != "asking") {
        session.asking = false;
    }
    if reply == ReplyMode::SkipNext || session.reply != ReplyMode::On {
        out.truncate(before);
    }
    if reply == ReplyMode::SkipNext && session.answers_later() {
        // This command replies later, so keep the skip pending until the connection gets that reply.
        session.reply = reply;
    }
    Ok(under_lease)
}

/// Returns whether a command's reply may be sent only while the lease holds. That is not so for a replica's
/// reads.
///
/// A strict primary reveals data only under its lease, even for a command without keys (I8). Keyless commands
/// that may run during loading reveal no data, so INFO replies even if the lease has just expired, or the
/// node waits for the in-sync set.
#[inline]
fn depends_on_lease(
    core: &NodeCore,
    spec: &Spec,
    call: &Call<'_>,
    locked: &Locked<'_>,
    now: Now,
    leased: bool,
) -> Result<bool, Refused> {
    let (flags, holds_lanes) = (spec.flags, !matches!(locked, Locked::Visiting(_)));
    // `leased` was read before the lanes were locked. The command depends on that lease even if it has been
    // released since.
    let is_covered = || leased || core.engine.serving.covers(now.boot);
    let reveals_data = |by: Flags| holds_lanes || flags.intersects(by) && !flags.contains(Flags::LOADING);
    if !core.engine.log.in_sync().is_strict() {
        return Ok(reveals_data(Flags::WHOLE_NODE) && is_covered());
    }
    let needs_lease = reveals_data(Flags::WHOLE_NODE.union(Flags::READONLY));
    match needs_lease && is_covered() {
        false if needs_lease && call.keys.is_empty() => Err(locks::without_lease(core, now, None)),
        under_lease => Ok(under_lease),
    }
}

/// Checks and runs one command, and returns whether it accessed data under the lease.
///
/// The first check that fails decides the reply, so clients can see the order. A check that concerns few
/// commands costs the others only an inlined test.
#[inline(always)]
fn attempt(
    core: &NodeCore,
    session: &mut Session,
    out: &mut Reply,
    call: &Call<'_>,
    runner: &mut Runner<'_>,
) -> Result<bool, Refused> {
    // 1. The Sentinel port has its own commands and checks.
    if session.is_sentinel {
        return on_sentinel_port(core, session, out, call, runner);
    }
    // 2. The request itself: name, arity, permissions, and the slots of its keys.
    let command = admit(core, session, call, runner)?;
    let (spec, keyless) = (command.spec, super::queue::take_conditions(session, command, call)?);
    let call = keyless.as_ref().unwrap_or(call);
    // 3. The cluster's role: a standby takes no writes.
    standby::check(core, session, spec, call, runner)?;
    // 4. The node's state: memory, disk and replicas.
    let leased = core.engine.serving.covers(runner.now.boot);
    let is_replica = !leased && !session.is_behind_gateway() && replica::acts_as_one(core);
    refusals::check(core, session, spec, call, is_replica)
        .map_err(|error| refusals::routing_error_or(core, session, spec, call, runner, error))?;
    // 5. An open transaction queues the command. EXEC goes through the remaining checks.
    let (wait_policy, now, account) = (runner.wait_policy, &mut runner.now, &mut runner.account);
    if session.multi.is_some() && !spec.flags.contains(Flags::UNQUEUED) {
        pause::check(core, session, spec, call.args, now.boot)?;
        return super::queue::push(core, session, out, call, command, *now, wait_policy).map(|()| false);
    }
    // 6. A script's checks that need no lane.
    let runs_scripts =
        spec.flags.intersects(Flags::SCRIPT.union(Flags::EXEC)) && script::runs_script(session, spec);
    let (_gate, routed) =
        if runs_scripts { script::before(core, session, spec, call, wait_policy)? } else { (None, spec) };

    // The context is built first and the lane is locked into it, because moving a lock's guard is costly.
    let (table, data) =
        (table(), Data::new(core.lanes(), Locked::nothing(wait_policy), session.db, now.wall));
    let (within, earlier_batch) = (Within::Connection, runner.written.batch);
    let mut ctx = Ctx { core, table, session, out, data, now: now.wall, within, earlier_batch };

    // 7. Owner, role and lease (rule `check-under-lane-lock`). The lanes stay locked from here on.
    let access = lock_and_route(core, &mut ctx, spec, routed, call, now, wait_policy)?;
    // 8. CLIENT PAUSE. A command that may run during a pause removes no expired keys.
    if pause::check(core, ctx.session, spec, call.args, now.boot)? {
        ctx.data.keep_expired();
    }
    // 9. Whatever a script cannot wait for once it runs.
    let locked = ctx.data.locked();
    if runs_scripts {
        hold_scripts(core, ctx.session, spec, call, locked, *now)?;
    }
    // 10. An open slot: the keys may be on the other shard.
    if access.is_open() {
        open_slot::may_run(core, ctx.session, Some(spec), locked, call.args.keys(), *now)?;
    }
    // 11. The lease that a command without keys needs in strict mode.
    let mut under_lease = depends_on_lease(core, spec, call, locked, *now, leased)?;
    // 12. Slow work leaves the worker thread: the first write beside an unread WAL, and a long command.
    if core.disk.must_mark_wal_before_write() {
        refusals::mark_wal_before_write(core, ctx.session, spec, wait_policy)?;
    }
    match wait_policy {
        WaitPolicy::Worker => runner.work += short_work(core, spec, call, locked, ctx.session.db)?,
        WaitPolicy::Blocks => account.restart_timer(now.boot),
    }

    let called = call::call(&mut ctx, account, command, call.args);
    if runs_scripts && called.is_ok() {
        under_lease |= script::after(&mut ctx, *now);
    }
    let written = if ctx.data.has_ready() {
        blocking::serve(&core.engine, core.engine.serving.tenure(now.boot), ctx.data)
    } else {
        ctx.data.settle()
    };
    runner.written.merge(written);
    called?;
    Ok(under_lease)
}

/// Makes the checks of `call::admit`. A command that fails them may have to wait for the ACL users instead.
#[inline(always)]
fn admit(
    core: &NodeCore,
    session: &Session,
    call: &Call<'_>,
    runner: &Runner<'_>,
) -> Result<Command, Refused> {
    call::admit(core, session, call)
        .map_err(|error| acl_check::wait_or_refuse(core, session, call.command, runner.now.boot, error))
}

/// Does what [`lock`] does, with a shortcut for a single key whose lane is free.
#[inline(always)]
fn lock_and_route(
    core: &NodeCore,
    ctx: &mut Ctx<'_>,
    spec: &'static Spec,
    routed: &'static Spec,
    call: &Call<'_>,
    now: &mut Now,
    wait_policy: WaitPolicy,
) -> Result<Access, Refused> {
    if let ([key], WaitPolicy::Worker) = (call.keys, wait_policy)
        && !links::may_need_lanes(core, spec.flags)
        && let Some(held) = ctx.data.try_lock(core.lanes().of(key.slot))
    {
        return locks::may_touch(core, ctx.session, routed, held, key, *now);
    }
    lock(ctx, spec, routed, call, now, wait_policy)
}

/// Makes a script wait while MIGRATE moves keys that it may touch, or while a switchover holds back writes.
#[inline]
fn hold_scripts(
    core: &NodeCore,
    session: &Session,
    spec: &Spec,
    call: &Call<'_>,
    locked: &Locked<'_>,
    now: Now,
) -> Result<(), Refused> {
    let slot =
        call.keys.first().map(|key| key.slot).or_else(|| super::queue::first_checked_slot(core, session));
    locked.all().try_for_each(|lane| locks::has_no_moving_keys(session, lane, slot, now))?;
    if core.engine.is_following() {
        standby::hold_scripts(core, session, spec, call.args, now)?;
    }
    Ok(())
}

/// Returns the estimated work of a command, unless that is too much for a worker thread.
#[inline]
fn short_work(
    core: &NodeCore,
    spec: &Spec,
    call: &Call<'_>,
    locked: &Locked<'_>,
    db: u8,
) -> Result<usize, WaitReason> {
    let lane = |slot| Some(&**locked.lane(core.lanes().of(slot))?);
    let work = if work::may_be_long(spec, call.args) { work::of(spec, call.args, db, lane) } else { 0 };
    if work > work::LARGE || work::must_preserve_large(core.lanes(), locked, spec, call.args, db) {
        Err(WaitReason::Long)
    } else {
        Ok(work)
    }
}

#[cold]
fn on_sentinel_port(
    core: &NodeCore,
    session: &mut Session,
    out: &mut Reply,
    call: &Call<'_>,
    runner: &mut Runner<'_>,
) -> Result<bool, Refused> {
    let now = runner.now.wall;
    let data = Data::new(core.lanes(), Locked::nothing(runner.wait_policy), 0, now);
    let mut ctx =
        Ctx { core, table: table(), session, out, data, now, within: Within::Connection, earlier_batch: 0 };
    sentinel::run(&mut ctx, &mut runner.account, call)?;
    Ok(false)
}
