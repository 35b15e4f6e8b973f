//! Runs the commands of the registered data types, whose crates know neither the node nor the store.

use super::invoke::call::Within;
use super::invoke::links;
use super::session::Session;
use super::table::{Group, Handler, Spec};
use super::{Args, Ctx, Outcome, level, work};
use crate::core::NodeCore;
use capstan_node_datatype::Descriptor;
use capstan_node_datatype::command::blocking::{CannotBlock, Wait};
use capstan_node_datatype::command::{self, Command, Context, Data, EditBody, IfMissing, Keyspace, Node};
use capstan_node_datatype::erased::AnyValue;
use capstan_node_engine::config::Key as Setting;
use capstan_node_engine::config::memory::policy;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::Entry;
use capstan_node_store::edit::WithoutCommand;
use capstan_node_store::events::Class;
use capstan_node_store::eviction::Scope;
use capstan_node_store::object::{Collection, Value, ValueType};
use capstan_node_store::registered::{Registered, TYPES};
use capstan_proto::env::UnixMs;
use capstan_proto::level::Level;

/// With a `volatile-*` policy it is unknown how much eviction can free. A command may count on `maxmemory`
/// divided by this.
const VOLATILE_SHARE_DIVISOR: usize = 8;
/// With an `allkeys-*` policy, a value leaves `maxmemory` divided by this for tables and other keys. A larger
/// value could evict every key, and then itself.
const HEADROOM_DIVISOR: usize = 8;

/// Returns the rows of the commands of all registered types.
pub(crate) fn rows() -> Vec<Spec> {
    let rows_of = |data_type: &&'static Descriptor| {
        let data_type = *data_type;
        data_type.commands.iter().map(move |command| row(data_type, command))
    };
    TYPES.iter().flat_map(rows_of).collect()
}

fn row(data_type: &'static Descriptor, command: &'static Command) -> Spec {
    let &Command { name, arity, flags, keys, since, complexity, summary, args, .. } = command;
    Spec {
        name,
        arity,
        flags,
        keys,
        group: Group::Registered(data_type),
        since,
        complexity,
        summary,
        args,
        tips: if command.select.is_some() { &["dont_cache"] } else { &[] },
        work: (command.work.is_some() || command.total_work.is_some()).then_some(estimate as work::Work),
        run: Handler::Registered(data_type, command),
        ..Spec::DEFAULT
    }
}

/// Calls the command's own estimate of its work.
fn estimate(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let Handler::Registered(_, Command { work: Some(work), .. }) = value.spec.run else { return 0 };
    work(args, &command::work::Value(registered_value(value.entry()).ok().flatten()))
}

/// Runs `command`, which belongs to `data_type`.
pub(super) fn call(
    ctx: &mut Ctx<'_>,
    data_type: &'static Descriptor,
    command: &Command,
    args: Args<'_>,
) -> Outcome {
    if let Some(parse) = command.select {
        return super::selecting::run(ctx, parse, args);
    }
    let Ctx { core, session, out, data, within, now, .. } = ctx;
    let mut node = NodeServices {
        core,
        session,
        within: *within,
        is_import: level::is_import(data),
        now: *now,
        wait: None,
    };
    let mut keys = CommandKeys { core, data, within: *within, data_type };
    (command.run)(&mut Context { out, data: Data(&mut keys), node: &mut node }, args)?;
    node.wait.map_or(Ok(()), |wait| ctx.narrow().block_on_value(args, data_type, wait))
}

/// Updates the links of the value at `to`, which RENAME has just moved there from the key `from`.
pub(crate) fn follow_rename(
    ctx: &mut Ctx<'_>,
    data_type: &'static Descriptor,
    from: &[u8],
    to: Key<'_>,
) -> Outcome {
    let mut keys = CommandKeys { core: ctx.core, data: &mut ctx.data, within: ctx.within, data_type };
    data_type.operations.follow_rename(&mut Data(&mut keys), from, to)
}

pub(super) fn registered_value(found: Option<&Entry>) -> Result<Option<AnyValue<'_>>, Error> {
    found.map(|entry| Registered::of(Value::of(entry)).ok_or(Error::WrongType)).transpose()
}

struct CommandKeys<'c, 'a> {
    core: &'a NodeCore,
    data: &'c mut capstan_node_store::Data<'a>,
    within: Within,
    /// The type whose command runs.
    data_type: &'static Descriptor,
}

impl Keyspace for CommandKeys<'_, '_> {
    fn read(&mut self, key: Key<'_>) -> Result<Option<AnyValue<'_>>, Error> {
        registered_value(self.data.read(key))
    }

    fn peek(&mut self, key: Key<'_>) -> Result<Option<AnyValue<'_>>, Error> {
        registered_value(self.data.peek_value(key))
    }

    fn linked<'k>(&mut self, from: Key<'_>, name: &'k [u8]) -> Result<Option<Key<'k>>, Error> {
        links::find(self.core, self.data, from, name)
    }

    fn edit(
        &mut self,
        key: Key<'_>,
        data_type: &'static Descriptor,
        if_missing: IfMissing,
        body: EditBody<'_>,
    ) -> Outcome {
        if if_missing == IfMissing::Create {
            level::require(self.core, self.data, self.within, data_type.level, data_type.plural)?;
        }
        let may_be_followed =
            data_type.module().is_some() && self.core.config().number(Setting::FollowerModules) != 0;
        let without_command =
            if may_be_followed { WithoutCommand::LogValue } else { WithoutCommand::LogChange };
        self.data.edit_registered(key, data_type, if_missing, without_command, body)
    }

    fn notify(&mut self, event: &'static str, key: Key<'_>) {
        if self.data.raises_events() {
            self.data.notify(Class::of_type(self.data_type), event, key);
        }
    }

    fn notify_removal(&mut self, event: &'static str, key: Key<'_>) {
        if self.data.raises_events() {
            self.data.notify_removal(Class::of_type(self.data_type), event, key);
        }
    }
}

struct NodeServices<'c> {
    core: &'c NodeCore,
    session: &'c mut Session,
    within: Within,
    is_import: bool,
    now: UnixMs,
    /// The wait that begins when the command has returned.
    wait: Option<Wait>,
}

impl Node for NodeServices<'_> {
    fn random(&mut self) -> u64 {
        self.session.random_seed(self.core)
    }

    fn block(&mut self, wait: Wait) -> Result<(), CannotBlock> {
        if !self.within.may_wait() {
            return Err(CannotBlock);
        }
        self.wait = Some(wait);
        Ok(())
    }

    fn unix_ms(&self) -> u64 {
        self.now.0
    }

    fn level(&self) -> Level {
        if self.is_import { Level::NEWEST } else { self.core.lanes().open_batch().level() }
    }

    fn require_level(&self, needed: Level, what: &str) -> Outcome {
        match self.level() {
            level if level >= needed => Ok(()),
            level => Err(level::level_too_low(self.core, self.within, level, needed, what)),
        }
    }

    fn announces_redis(&self, major: u32, minor: u32) -> bool {
        let announced = self.core.config().text(Setting::AnnouncedRedisVersion);
        announced.split('.').map_while(|number| number.parse::<u32>().ok()).ge([major, minor])
    }

    fn replays_deep_paths(&self) -> bool {
        self.is_import && !self.session.replays_valkey
    }

    fn is_replaying(&self) -> bool {
        self.is_import
    }

    fn room(&self, value_bytes: usize) -> usize {
        // An import loads all data, as it does from an RDB file.
        if self.is_import { usize::MAX } else { room(self.core, value_bytes) }
    }
}

/// See [`Node::room`].
fn room(core: &NodeCore, value_bytes: usize) -> usize {
    let memory = &core.engine.memory;
    let Some(limit) = memory.limit() else { return usize::MAX };
    let free = memory.usable(limit).saturating_add(memory.tolerance(limit)).saturating_sub(memory.counted());
    match policy(core.config()).map(|policy| policy.scope) {
        None => free,
        Some(Scope::Volatile) => free.max(limit / VOLATILE_SHARE_DIVISOR),
        Some(Scope::AllKeys) => {
            let room_within = |bytes: usize| (bytes - bytes / HEADROOM_DIVISOR).saturating_sub(value_bytes);
            let unprotected_bytes = limit.saturating_sub(core.lanes().protected_bytes());
            // The value may itself be protected, and so count twice.
            room_within(unprotected_bytes).max(free).min(room_within(limit))
        }
    }
}

/// Fails with OOM if `entry` is a module's value that would not fit into `maxmemory` in place of a value of
/// `replaced_bytes`. RESTORE and COPY check this, because a short command can create gigabytes of such a value.
pub(crate) fn check_room_for(
    core: &NodeCore,
    session: &Session,
    entry: &Entry,
    replaced_bytes: usize,
) -> Outcome {
    let is_of_module =
        ValueType::of(entry).descriptor().is_some_and(|data_type| data_type.module().is_some());
    let growth_bytes = || entry.allocated().saturating_sub(replaced_bytes);
    if is_of_module && !session.is_import && growth_bytes() > room(core, replaced_bytes) {
        return Err(Error::OutOfMemory);
    }
    Ok(())
}
