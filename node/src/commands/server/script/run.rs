//! One run of a script: the checks on what it may do, and the execution of the commands that it calls.
//!
//! The checks and their order are those of Redis 7.2. The memory limit is checked once, before the script
//! starts, and no limit rejects a command after the script's first write.

use super::Form;
use super::lanes::Slots;
use super::long::Progress;
use crate::clients::scripts::Kind;
use crate::commands::framework::invoke::account::Account;
use crate::commands::framework::invoke::call::{self, Within};
use crate::commands::framework::invoke::{plain, replica};
use crate::commands::framework::lookup::{Command, CommandTable};
use crate::commands::framework::{acl_check, work};
use crate::commands::{Args, Ctx, Flags, Outcome, Spec};
use capstan_node_engine::config::Mode;
use capstan_node_engine::view::role::Role;
use capstan_node_lua::{Host, Tick};
use capstan_node_resp::key::{KeyAt, same};
use capstan_node_resp::{Error, Reply};
use std::cell::Cell;
use std::sync::atomic::Ordering;

/// Commands that are not writes but are propagated to replicas. Read-only scripts may not call them.
const REPLICATED: [&str; 3] = ["publish", "spublish", "pfcount"];
/// `KeyBuffers` with room for more keys than this are freed instead of being reused by the next script.
const REUSED_KEYS_MAX: usize = 1024;
/// A command's key is compared with this many declared keys. More comparisons would cost more than hashing
/// it.
const COMPARED_KEYS_MAX: usize = 2;

/// Reusable buffers for the keys of a command.
#[derive(Default)]
struct KeyBuffers {
    found: Vec<u32>,
    keys: Vec<KeyAt>,
}

thread_local! {
    /// A cache of buffers, which saves each script some allocations.
    static KEY_BUFFERS: Cell<KeyBuffers> = Cell::default();
}

/// A running script.
pub(super) struct Run<'r, 'c> {
    pub(super) ctx: &'r mut Ctx<'c>,
    /// The arguments of the EVAL or FCALL.
    pub(super) args: Args<'r>,
    pub(super) progress: Progress<'c>,
    pub(super) slots: Slots<'r, 'c>,
    account: Account<'c>,
    key_buffers: KeyBuffers,
    is_read_only: bool,
    /// Whether the script may call only the commands that a replica runs without a link to its primary.
    is_stale: bool,
    /// Whether `DENYOOM` commands are rejected until the script's first write.
    is_out_of_memory: bool,
    /// Whether the last command failed. Its error has already been counted in the statistics.
    has_failed: bool,
}

impl<'r, 'c> Run<'r, 'c> {
    /// Checks that the script may start, and prepares its run. `declared` is `None` if the script has no
    /// shebang line.
    pub(super) fn begin(
        ctx: &'r mut Ctx<'c>,
        args: Args<'r>,
        kind: Kind,
        form: Form,
        declared: Option<capstan_node_lua::Flags>,
    ) -> Result<Self, Error> {
        let core = ctx.core;
        let flags = declared.unwrap_or_default();
        let is_read_only = form == Form::ReadOnly || flags.contains(capstan_node_lua::Flags::NO_WRITES);
        let is_out_of_memory = !is_read_only
            && !flags.contains(capstan_node_lua::Flags::ALLOW_OOM)
            && ctx.session.scripts.is_out_of_memory;
        if flags.contains(capstan_node_lua::Flags::NO_CLUSTER) && core.engine.is_sharded {
            return Err(Error::err("Can not run script on cluster, 'no-cluster' flag is set."));
        }
        let is_stale = replica::refuses_stale_reads(core);
        if is_stale && !flags.contains(capstan_node_lua::Flags::ALLOW_STALE) {
            return Err(replica::master_down());
        }
        if declared.is_some() && !flags.contains(capstan_node_lua::Flags::NO_WRITES) {
            if form == Form::ReadOnly {
                return Err(Error::err("Can not execute a script with write flag using *_ro command."));
            }
            if is_out_of_memory {
                return Err(Error::OutOfMemory);
            }
            if args.key_count() == 0 && is_read_only_node(ctx) {
                return Err(Error::ReadOnly);
            }
            may_write(ctx, &[])?;
        }
        let may_cross = !core.engine.is_sharded
            || declared.is_none()
            || flags.contains(capstan_node_lua::Flags::ALLOW_CROSS_SLOT_KEYS);
        let now = core.now();
        Ok(Self {
            slots: Slots::new(args, core.lanes().home(ctx.session.db), may_cross),
            progress: Progress::new(kind, now),
            account: Account::of_each(core, now),
            key_buffers: KEY_BUFFERS.take(),
            ctx,
            args,
            is_read_only,
            is_stale,
            is_out_of_memory,
            has_failed: false,
        })
    }

    /// Runs the script, which writes its own reply. Restores the session's database and protocol version
    /// afterwards.
    pub(super) fn execute(
        mut self,
        interpret: impl FnOnce(&mut Self, &mut Reply) -> Result<capstan_node_lua::Outcome, Error>,
    ) -> Outcome {
        let (db, resp, within) = (self.ctx.session.db, self.ctx.session.resp, self.ctx.within);
        self.ctx.within = Within::Script;
        let mut out = std::mem::take(self.ctx.out);
        let before = out.len();
        let mut outcome = interpret(&mut self, &mut out);
        self.restore_slot_access();
        if let (Some(why), Ok(capstan_node_lua::Outcome::Killed)) = (self.progress.killed_because, &outcome) {
            out.truncate(before);
            outcome = Err(Error::err(why));
        }
        if matches!(outcome, Ok(capstan_node_lua::Outcome::Failed | capstan_node_lua::Outcome::Killed)) {
            self.count_failure(&out.bytes()[before..]);
        }
        let Self { ctx, account, key_buffers: room, progress, .. } = self;
        account.close();
        progress.end(ctx);
        *ctx.out = out;
        (ctx.session.db, ctx.session.resp, ctx.within) = (db, resp, within);
        ctx.data.set_db(db);
        if room.keys.capacity() <= REUSED_KEYS_MAX {
            KEY_BUFFERS.set(room);
        }
        outcome.map(drop)
    }

    /// Counts a failed script in the statistics. An error that it passed on from a command is not counted
    /// twice.
    #[cold]
    fn count_failure(&self, reply: &[u8]) {
        let core = self.ctx.core;
        if let Some(command) = self.ctx.table.command(self.args.at(0)) {
            core.engine.stats.command(command.id).failed.fetch_add(1, Ordering::Relaxed);
        }
        if !self.has_failed {
            let code = reply.iter().skip(1).take(32).take_while(|byte| byte.is_ascii_graphic());
            core.note_error(&Error::Custom(code.map(|byte| char::from(*byte)).collect()));
        }
    }

    /// Checks a command, locks its lanes and runs it. The reply is written to `ctx.out`.
    fn attempt(&mut self, command: Command, args: Args<'_>, keys: &[KeyAt]) -> Result<(), Error> {
        let (core, spec) = (self.ctx.core, command.spec);
        self.admit(command, args, keys)?;
        if self.ctx.session.link.is_some() && core.engine.is_sharded {
            self.check_confined(spec, args, keys)?;
        } else {
            self.take_lanes(spec, args, keys)?;
        }
        if work::may_be_long(spec, args) {
            let locked = self.ctx.data.locked();
            let lane = |slot| Some(&**locked.lane(core.lanes().of(slot))?);
            if work::of(spec, args, self.ctx.session.db, lane) > work::LARGE {
                self.mark_long();
            }
        }
        if spec.flags.contains(Flags::WRITE) {
            self.progress.begin_writing()?;
            if core.disk.must_mark_wal_before_write() {
                self.mark_long();
                core.disk.supersede_unread_wal();
            }
            if work::must_preserve_large(
                core.lanes(),
                self.ctx.data.locked(),
                spec,
                args,
                self.ctx.session.db,
            ) {
                self.mark_long();
            }
        }
        if let Some(request) = self.ctx.session.link_request_mut().filter(|request| request.is_tracking) {
            let (used, is_write) =
                (request.script_keys.get_or_insert_default(), spec.flags.contains(Flags::WRITE));
            args.keys().for_each(|key| used.add(key.bytes, is_write));
        }
        let now = core.now();
        self.check_handoff(now);
        self.account.restart_timer(now);
        let done = call::call(self.ctx, &mut self.account, command, args);
        debug_assert!(done.is_ok(), "nothing waits for a lane in here: {done:?}");
        // The command may have been SELECT.
        self.ctx.data.set_db(self.ctx.session.db);
        Ok(())
    }

    /// Performs the checks that need no lane.
    fn admit(&self, command: Command, args: Args<'_>, keys: &[KeyAt]) -> Result<(), Error> {
        let (spec, flags) = (command.spec, command.spec.flags);
        if !is_complete(spec, args) {
            return Err(Error::err("Wrong number of args calling Redis command from script"));
        }
        if flags.contains(Flags::NOSCRIPT) {
            return Err(Error::err("This Redis command is not allowed from script"));
        }
        if self.is_stale && !flags.contains(Flags::STALE) {
            return Err(Error::err("Can not execute the command on a stale replica"));
        }
        acl_check::permit_scripted(self.ctx, command, args)?;
        if self.is_read_only && (flags.contains(Flags::WRITE) || REPLICATED.contains(&spec.name)) {
            return Err(Error::err("Write commands are not allowed from read-only scripts."));
        }
        if self.progress.has_written() {
            return Ok(());
        }
        if flags.contains(Flags::WRITE) {
            if !self.slots.is_primary_for(self.ctx)
                && (self.slots.is_following(self.ctx) || is_read_only_node(self.ctx))
            {
                return Err(Error::ReadOnly);
            }
            may_write(self.ctx, keys)?;
        }
        if self.is_out_of_memory && flags.contains(Flags::DENYOOM) {
            return Err(Error::OutOfMemory);
        }
        Ok(())
    }
}

impl Host for Run<'_, '_> {
    fn call(&mut self, command: &capstan_node_lua::Command, reply: &mut Reply) {
        let (core, sent) = (self.ctx.core, command.args());
        let translated = core.renames.translate(sent);
        let found = translated.args(sent).and_then(|args| Some((row_of(self.ctx.table, args)?, args)));
        let row = found.map(|(row, _)| row);
        let mut key_buffers = std::mem::take(&mut self.key_buffers);
        self.ctx.session.resp = reply.resp();
        std::mem::swap(self.ctx.out, reply);
        let outcome = match found {
            Some((row, args)) => {
                key_buffers.find(self.ctx, row.spec, args, self.args);
                self.attempt(row, args.with_keys(&key_buffers.keys), &key_buffers.keys)
            }
            None => Err(Error::err("Unknown Redis command called from script")),
        };
        std::mem::swap(self.ctx.out, reply);
        self.key_buffers = key_buffers;
        match outcome {
            Ok(()) => self.progress.commands += 1,
            Err(mut error) => {
                // READONLY invites a retry, which must not repeat a write.
                if core.engine.is_in_plain_group() && !self.progress.has_written() {
                    error = plain::refuse_as_plain_redis(&core.clients, self.ctx.session, error);
                }
                call::refuse(core, self.ctx.session, reply, row.filter(is_counted), &error);
            }
        }
        self.has_failed = reply.bytes().first() == Some(&b'-');
    }

    fn tick(&mut self) -> Tick {
        self.check_handoff(self.ctx.core.now());
        if self.progress.is_killed() { Tick::Kill } else { Tick::Continue }
    }

    fn acl_check(&mut self, command: &capstan_node_lua::Command) -> Option<bool> {
        let translated = self.ctx.core.renames.translate(command.args());
        let args = translated.args(command.args())?;
        row_of(self.ctx.table, args).map(|row| acl_check::may_run(self.ctx.session, row, args))
    }
}

impl KeyBuffers {
    /// Finds the keys of a command. `script_args` are the arguments of the EVAL or FCALL, whose first keys
    /// are not hashed again.
    #[inline]
    fn find(&mut self, ctx: &Ctx<'_>, spec: &Spec, args: Args<'_>, script_args: Args<'_>) {
        self.found.clear();
        self.keys.clear();
        if spec.accepts_argc(args.len()) {
            spec.keys.find(args, &mut self.found);
        }
        self.keys.extend(self.found.iter().map(|&arg| {
            let key = args.at(arg as usize);
            match script_args.keys().take(COMPARED_KEYS_MAX).find(|declared| same(declared.bytes, key)) {
                Some(declared) => KeyAt { arg, slot: declared.slot, hash: declared.hash },
                None => KeyAt {
                    arg,
                    slot: ctx.core.lanes().slot_of(ctx.session.db, key),
                    hash: ctx.core.lanes().hash(key),
                },
            }
        }));
    }
}

/// Returns whether to pass this command to `call::refuse`, which counts a rejection in its statistics. EXEC
/// is excluded, because refusing it there would also clear the client's watched keys.
fn is_counted(row: &Command) -> bool {
    !row.spec.flags.contains(Flags::EXEC)
}

#[inline]
fn row_of(table: &CommandTable, args: Args<'_>) -> Option<Command> {
    let command = table.command(args.at(0))?;
    match args.get(1).filter(|_| !command.spec.subcommands.is_empty()) {
        Some(name) => table.subcommand(command, name),
        None => Some(command),
    }
}

const fn is_complete(spec: &Spec, args: Args<'_>) -> bool {
    spec.accepts_argc(args.len()) && (spec.subcommands.is_empty() || spec.runs_alone(args.len()))
}

/// Returns whether this node is a replica, or belongs to a cluster that takes no writes.
fn is_read_only_node(ctx: &Ctx<'_>) -> bool {
    let engine = &ctx.core.engine;
    engine.mode == Mode::Cluster && engine.role() != Role::Primary
        || engine.is_following() && engine.view().is_read_only()
}

/// Checks that the state of the disk and the number of replicas allow writes.
#[inline]
fn may_write(ctx: &Ctx<'_>, keys: &[KeyAt]) -> Result<(), Error> {
    if ctx.core.disk.is_troubled() {
        capstan_node_engine::persistence::refusal(&ctx.core.disk, true, false, keys)?;
    }
    if ctx.core.engine.log.lacks_replicas() {
        return Err(Error::NoReplicas);
    }
    Ok(())
}
