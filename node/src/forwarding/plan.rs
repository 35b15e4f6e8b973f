//! Turns a gateway client's input into its next step. Never waits.
//!
//! A command is checked here as on the client port, before it is split or sent. Consecutive commands with keys form
//! one pipeline, as do transactions. A command that `Planner::runs_alone` selects, and a command that runs on this
//! node, waits for all earlier commands.

use super::batch::{Batch, PartKind, Target};
use super::merge::Merge;
use super::pipeline::Pipeline;
use super::route::{self, Route, RouteContext};
use super::{ClientState, caller_of, default_slot, encoded, error_reply, transaction};
use crate::commands::framework::invoke::call::{self, Call};
use crate::commands::framework::invoke::locks::Refused;
use crate::commands::framework::invoke::{pubsub, tracking};
use crate::commands::framework::lookup::Command;
use crate::commands::framework::session::{ReplyMode, Session};
use crate::commands::framework::{acl_check, login};
use crate::commands::keys::himport;
use crate::commands::server::{info, script};
use crate::commands::{Args, Flags, Spec};
use crate::core::NodeCore;
use crate::dispatch::chunk::{CHUNK_COMMANDS_MAX, End};
use crate::dispatch::input::Input;
use crate::dispatch::{self, Scratch};
use crate::gateway::pool::is_given_up;
use crate::gateway::wire;
use bytes::Bytes;
use capstan_node_engine::config::Key;
use capstan_node_resp::Error;
use capstan_node_resp::args::OwnedArgs;
use capstan_node_resp::parse::ProtocolError;
use capstan_proto::env::BootInstant;
use capstan_proto::slot::Slot;
use std::sync::atomic::Ordering::Relaxed;

const OK: Bytes = Bytes::from_static(b"+OK\r\n");
const QUEUED: Bytes = Bytes::from_static(b"+QUEUED\r\n");

/// What a gateway client's connection does next.
#[derive(Debug)]
pub(crate) enum Step {
    /// No complete command is left.
    Drained,
    /// The input is not a valid request.
    Failed(ProtocolError),
    /// The next command waits until this node's ACL users are confirmed.
    Paused,
    /// `dispatch` runs this many commands, which are still in the input.
    Local(usize),
    /// Like `Local(1)`, for an INFO that needs the key counts of all shards. It fails without them if `is_explicit`.
    Info {
        is_explicit: bool,
    },
    Forward {
        pipeline: Box<Pipeline>,
        is_drained: bool,
    },
    Alone {
        task: Task,
        command: Command,
        args: OwnedArgs,
        is_silent: bool,
    },
}

/// A command that takes several exchanges, or a link that its client holds.
#[derive(Debug)]
pub(crate) enum Task {
    Database,
    Algebra,
    /// WAIT or WAITAOF.
    Wait,
    /// A blocking XREAD from the end of streams in this slot.
    ReadNewEntries(Slot),
    /// A blocking TS.READ from the end of a series in this slot.
    ReadNewSamples(Slot),
    Watch(Slot),
    /// An EXEC after WATCH. Holds the encoded transaction.
    WatchedExec(PartKind, Vec<u8>),
}

/// Plans the next step, and removes its commands from `input` unless they run locally. Also returns the id of the
/// last of them.
pub(crate) fn plan(
    core: &NodeCore,
    session: &mut Session,
    state: &mut ClientState,
    input: &mut Input,
    scratch: &mut Scratch,
) -> (Step, Option<usize>) {
    let now = core.now();
    login::refresh(core, session, now);
    state.may_cache_script_reply = false;
    if std::mem::take(&mut session.was_exec_refused) {
        state.watch = None;
    }
    let (read, end) =
        scratch.read(core, session, input, &dispatch::limits(core, session), CHUNK_COMMANDS_MAX);
    let chunk = scratch.chunk(input.pending());
    if chunk.len() == 0 {
        input.consume(read);
        return (if let End::Failed(error) = end { Step::Failed(error) } else { Step::Drained }, None);
    }
    let (is_pinned, splits) = (core.lanes().home(session.db).is_some(), core.config().gateway_splits());
    let context = RouteContext { is_sharded: core.engine.is_sharded, is_pinned, splits };
    let mut planner = Planner { core, session, state, context, now };
    if let Some(step) = planner.local_step(chunk.calls()) {
        input.parser.reset();
        return (step, None);
    }

    let mut pipeline = Box::new(Pipeline::new(new_batch(core, planner.session, now)));
    pipeline.batch.reserve(chunk.len(), read);
    let (mut taken, mut last_command, mut other_step) = (0, None, None);
    for call in chunk.calls() {
        let Some((command, route)) =
            planner.route(&call).filter(|(it, route)| !planner.is_local(*it, call.args, route))
        else {
            break;
        };
        let is_alone = planner.runs_alone(command.spec, call.args, &route);
        if is_alone && taken > 0 {
            break;
        }
        let is_silent = planner.session.reply != ReplyMode::On;
        match planner.add(&mut pipeline, command, &call, route, is_silent) {
            Ok(task) => {
                other_step =
                    task.map(|task| Step::Alone { task, command, args: call.args.to_owned(), is_silent })
            }
            Err(Refused::Error(error)) => pipeline.add_reply(planner.refuse(command, &error), is_silent),
            Err(Refused::Wait(_)) => {
                other_step = (taken == 0).then_some(Step::Paused);
                break;
            }
        }
        planner.end_command();
        (taken, last_command) = (taken + 1, Some(command.id));
        if is_alone {
            break;
        }
    }
    core.gateway.counters.commands.fetch_add(taken as u64, Relaxed);
    let is_whole_chunk = taken == chunk.len();
    input.consume(if is_whole_chunk { read } else { chunk.end_of(taken) });
    if !is_whole_chunk {
        input.parser.reset();
    }
    let is_drained = is_whole_chunk && end == End::Unfinished;
    (other_step.unwrap_or(Step::Forward { pipeline, is_drained }), last_command)
}

/// Returns an empty batch for the commands of a gateway client.
pub(crate) fn new_batch(core: &NodeCore, session: &Session, now: BootInstant) -> Batch {
    let mut batch =
        Batch::new(caller_of(session), core.config().gateway_timeout(), core.engine.env.rules, now);
    batch.is_sequential = !core.config().gateway_splits();
    batch
}

struct Planner<'a> {
    core: &'a NodeCore,
    session: &'a mut Session,
    state: &'a mut ClientState,
    context: RouteContext,
    now: BootInstant,
}

impl Planner<'_> {
    /// Returns `None` for an unknown or incomplete command, whose error comes from `dispatch`.
    fn route(&self, call: &Call<'_>) -> Option<(Command, Route)> {
        let command = call.command.filter(|command| call::check_arity(command.spec, call).is_ok())?;
        Some((command, route::of(command.spec, call.args, self.context)))
    }

    fn is_local(&self, command: Command, args: Args<'_>, route: &Route) -> bool {
        let spec = command.spec;
        match (&self.session.multi, route) {
            (None, Route::Transaction) => matches!(spec.name, "exec" | "discard"),
            (None, _) => matches!(route, Route::Local | Route::Anywhere | Route::Info),
            (Some(multi), Route::Transaction) => match spec.name {
                "exec" => multi.aborted || self.transaction_slot(args) == Ok(None),
                name => name == "multi",
            },
            (Some(_), _) => spec.flags.contains(Flags::UNQUEUED),
        }
    }

    /// Returns the step for the leading `calls` that `dispatch` runs or refuses, if there are any.
    fn local_step<'c>(&mut self, calls: impl Iterator<Item = Call<'c>>) -> Option<Step> {
        let (mut count, is_queueing) = (0, self.session.multi.is_some());
        for call in calls {
            match self.route(&call) {
                Some((command, route)) if !self.is_local(command, call.args, &route) => break,
                Some((command, Route::Info)) if self.wants_key_counts(command, call.args) => {
                    let is_explicit = (1..call.args.len()).any(|at| call.args.is(at, "keyspace"));
                    return Some(if count == 0 { Step::Info { is_explicit } } else { Step::Local(count) });
                }
                Some(_) | None => {}
            }
            let name = call.command.map_or("", |command| command.spec.name);
            let ends_watch = is_queueing && name == "exec" || name == "reset" && call.args.len() == 1;
            if ends_watch && count > 0 {
                break;
            }
            count += 1;
            if ends_watch {
                self.state.watch = None;
            }
            // These change which commands are local.
            if is_queueing || ends_watch {
                break;
            }
        }
        (count > 0).then_some(Step::Local(count))
    }

    fn wants_key_counts(&self, command: Command, args: Args<'_>) -> bool {
        !login::needs_login(self.core, self.session)
            && acl_check::may_run(self.session, command, args)
            && info::wanted(args.from(1)).contains(&info::Section::Keyspace)
    }

    /// Returns whether a command that is not local shares no pipeline with others.
    fn runs_alone(&self, spec: &Spec, args: Args<'_>, route: &Route) -> bool {
        match (&self.session.multi, route) {
            (Some(multi), _) => {
                let selects = || multi.queue.iter().any(|(command, _)| command.spec.name == "select");
                spec.flags.contains(Flags::EXEC) && (self.state.watch.is_some() || selects())
            }
            (None, Route::Transaction) => spec.name == "watch",
            (None, Route::Slot(_)) => args.key_count() == 0 || route::may_block(spec, args),
            (None, Route::Split(_) | Route::Refused(_)) => false,
            (None, _) => true,
        }
    }

    /// Returns the slot whose primary runs the EXEC with the arguments `exec`, or `None` if this node can run it.
    fn transaction_slot(&self, exec: Args<'_>) -> Result<Option<Slot>, Error> {
        let Some(multi) = &self.session.multi else { return Ok(None) };
        let watch = self.state.watch.as_ref();
        if watch.is_some_and(|watch| watch.spans_slots) {
            return Err(route::cross_slot());
        }
        transaction::slot_of(
            multi,
            exec,
            watch.map(|it| it.slot),
            default_slot(self.core, self.session),
            self.context,
        )
    }

    /// Checks a command that is not local. Adds it to `pipeline`, or returns its task.
    fn add(
        &mut self,
        pipeline: &mut Pipeline,
        command: Command,
        call: &Call<'_>,
        route: Route,
        is_silent: bool,
    ) -> Result<Option<Task>, Refused> {
        self.admit(command, call)?;
        let bytes_max = dispatch::limits(self.core, self.session).request_max;
        let rewritten = himport::for_link(call, &self.session.fieldsets, bytes_max)?;
        let (spec, args) = (command.spec, rewritten.as_ref().map_or(call.args, OwnedArgs::args));
        if self.session.multi.is_some() && !spec.flags.contains(Flags::UNQUEUED) {
            transaction::check_queued(spec, &route).map_err(|error| self.count_refusal(error))?;
            self.queue(command, args)?;
            pipeline.add_reply(QUEUED, is_silent);
            return Ok(None);
        }
        self.track(spec, args);
        let (batch, encode) =
            (&mut pipeline.batch, |out: &mut Vec<u8>| wire::encode_command(args.from(0), out));
        let part_for = |target, may_wait| PartKind {
            target,
            commands: 1,
            is_repeatable: route::is_repeatable(spec),
            may_wait,
        };
        let merge = match route {
            Route::Transaction => return self.add_transaction_command(pipeline, spec, args, is_silent),
            Route::Refused(error) => return Err(self.count_refusal(error).into()),
            Route::Database => return Ok(Some(Task::Database)),
            Route::Algebra => return Ok(Some(Task::Algebra)),
            Route::Wait => return Ok(Some(Task::Wait)),
            Route::Slot(slot) if reads_new_entries(spec, args) => {
                return Ok(Some(Task::ReadNewEntries(slot)));
            }
            Route::Slot(slot) if reads_new_samples(spec, args) => {
                return Ok(Some(Task::ReadNewSamples(slot)));
            }
            Route::Slot(slot) => {
                batch.may_block |= route::may_block(spec, args);
                // A script always takes an exclusive link: it may be slow, and cannot change links once it has started.
                batch.add(part_for(Target::Slot(slot), spec.flags.contains(Flags::SCRIPT)), encode);
                Merge::First
            }
            Route::Split(merge) => {
                pipeline.add_split(spec, args, call.keys, merge, is_silent);
                return Ok(None);
            }
            Route::AllPrimaries(merge) => {
                self.add_for_primaries(batch, encode);
                merge
            }
            Route::AllNodes(merge) => {
                let view = self.core.engine.view();
                let others =
                    view.nodes().map(|row| row.id).filter(|id| *id != view.me() && !is_given_up(&view, *id));
                batch.caller.on_any_node = true;
                others
                    .chain([view.me()])
                    .for_each(|node| batch.add(PartKind::query(Target::Node(node)), encode));
                merge
            }
            Route::AnyPrimary | Route::Local | Route::Anywhere | Route::Info => {
                batch.add(part_for(Target::Slot(default_slot(self.core, self.session)), true), encode);
                Merge::First
            }
        };
        pipeline.end_command(merge, is_silent);
        Ok(None)
    }

    /// Makes the checks of the client port that concern neither slots nor the state of a node.
    fn admit(&self, command: Command, call: &Call<'_>) -> Result<(), Refused> {
        let (core, session, spec) = (self.core, &*self.session, command.spec);
        call::check_permitted(core, session, command, call).map_err(|error| {
            let error = if spec.flags.contains(Flags::EXEC) { call::discarded(&error) } else { error };
            acl_check::wait_or_refuse(core, session, Some(command), self.now, error)
        })?;
        pubsub::check_subscriber_mode(session, spec)?;
        if spec.flags.contains(Flags::SCRIPT) && spec.name.starts_with("eval") {
            script::check_debugger(&session.scripts)?;
        }
        Ok(())
    }

    fn add_for_primaries(&self, batch: &mut Batch, encode: impl Fn(&mut Vec<u8>) + Copy) {
        let view = self.core.engine.view();
        let shards = view.topology().shards.keys().filter(|shard| !view.runs_of(**shard).is_empty());
        shards.for_each(|shard| batch.add(PartKind::query(Target::Shard(*shard)), encode));
        if batch.len() == 0 {
            batch.add(PartKind::query(Target::Slot(Slot::FIRST)), encode);
        }
    }

    fn queue(&mut self, command: Command, args: Args<'_>) -> Result<(), Error> {
        let (args, bytes_max) = (args.to_owned(), self.core.config().size(Key::ClientQueryBufferLimit));
        self.session.multi.as_mut().map_or(Ok(()), |multi| multi.push(command, args, bytes_max))
    }

    fn add_transaction_command(
        &mut self,
        pipeline: &mut Pipeline,
        spec: &Spec,
        args: Args<'_>,
        is_silent: bool,
    ) -> Result<Option<Task>, Refused> {
        match spec.name {
            "exec" => return self.add_exec(pipeline, args, is_silent),
            // Unlike a refusal, this error does not abort the transaction.
            "watch" if self.session.multi.is_some() => {
                pipeline.add_reply(error_reply(&Error::WatchInMulti), is_silent);
                return Ok(None);
            }
            "watch" => return self.watch(args).map(Some),
            "multi" => self.session.multi = Some(Box::default()),
            _ => (self.session.multi, self.state.watch) = (None, None),
        }
        pipeline.add_reply(OK, is_silent);
        Ok(None)
    }

    fn watch(&mut self, args: Args<'_>) -> Result<Task, Refused> {
        let slot = route::common_slot(args, self.context);
        let watch = self.state.watch.get_or_insert_with(|| {
            Box::new(super::Watch {
                slot: slot.unwrap_or(Slot::FIRST),
                link: None,
                is_lost: false,
                spans_slots: false,
            })
        });
        if slot == Some(watch.slot) {
            return Ok(Task::Watch(watch.slot));
        }
        // A client that ignores the error must not get an unguarded transaction.
        watch.spans_slots = true;
        Err(self.count_refusal(route::cross_slot()).into())
    }

    fn add_exec(
        &mut self,
        pipeline: &mut Pipeline,
        args: Args<'_>,
        is_silent: bool,
    ) -> Result<Option<Task>, Refused> {
        let slot =
            self.transaction_slot(args).map_err(|error| self.count_refusal(error))?.unwrap_or(Slot::FIRST);
        let multi = self.session.multi.take().unwrap_or_default();
        multi.queue.iter().for_each(|(command, args)| self.track(command.spec, args.args()));
        let kind = transaction::part_kind(&multi, Target::Slot(slot));
        if self.state.watch.is_some() {
            let mut bytes = Vec::with_capacity(multi.size);
            transaction::encode(&multi, args, &mut bytes);
            return Ok(Some(Task::WatchedExec(kind, bytes)));
        }
        pipeline.may_select = multi.queue.iter().any(|(command, _)| command.spec.name == "select");
        pipeline.batch.add(kind, |out| transaction::encode(&multi, args, out));
        pipeline.end_command(Merge::First, is_silent);
        Ok(None)
    }

    /// Records the keys that a client with a cache is about to read, and invalidates those that it is about to write.
    fn track(&mut self, spec: &Spec, args: Args<'_>) {
        let Some(tracking) = &self.session.tracking else { return };
        let (gateway, engine) = (&self.core.gateway, &self.core.engine);
        self.state.may_cache_script_reply |= spec.flags.contains(Flags::SCRIPT) && tracking.tracks_reads();
        for key in args.keys() {
            if spec.flags.contains(Flags::WRITE) {
                gateway.invalidate_for_writer(engine, key.bytes, tracking.id);
            } else if tracking.tracks_reads() && spec.flags.intersects(Flags::READONLY.union(Flags::SCRIPT)) {
                gateway.track(engine, key.bytes, tracking.id);
            }
        }
    }

    /// Counts `error` as the refusal of something that the gateway cannot offer.
    fn count_refusal(&self, error: Error) -> Error {
        self.core.gateway.counters.refusals.fetch_add(1, Relaxed);
        error
    }

    /// Returns the reply for a command that will not run, which also aborts or ends a transaction.
    fn refuse(&mut self, command: Command, error: &Error) -> Bytes {
        if command.spec.flags.contains(Flags::EXEC) {
            self.state.watch = None;
        }
        encoded(self.session.resp, |out| call::refuse(self.core, self.session, out, Some(command), error))
    }

    /// Ends the settings that apply to one command.
    fn end_command(&mut self) {
        if self.session.reply == ReplyMode::SkipNext {
            self.session.reply = ReplyMode::On;
        }
        tracking::end_caching(self.session);
    }
}

/// Returns whether a command is a blocking TS.READ whose start depends on when it runs.
fn reads_new_samples(spec: &Spec, args: Args<'_>) -> bool {
    spec.name == "ts.read" && route::may_block(spec, args) && matches!(args.at(2), b"$" | b"+")
}

/// Returns whether a command is a blocking XREAD whose start depends on when it runs.
fn reads_new_entries(spec: &Spec, args: Args<'_>) -> bool {
    spec.name == "xread"
        && route::may_block(spec, args)
        && args.from(args.len() - args.key_count()).any(|id| matches!(id, b"$" | b"+"))
}
