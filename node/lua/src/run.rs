//! The state of the running script, and its access to the host.
//!
//! Native functions last as long as the interpreter, but a host only for one run. So each run lends its host
//! to a scoped thread-local, where the native functions find it.

use crate::call::string_of;
use crate::errors::{self, Position};
use crate::host::{Command, Host, LogLevel, Tick};
use crate::library::Registered;
use capstan_node_resp::{Reply, Resp};
use mlua::{Function, Lua, LuaString, Result, Value};
use std::cell::{Cell, RefCell};

/// The number of Lua instructions, or comparable steps of a native function, between two calls of
/// `Host::tick`.
pub(crate) const TICK_EVERY: u32 = 1000;
/// Maximum bytes of the thread's stack that recursive native functions may use.
const STACK_BYTES_MAX: usize = 1 << 20;
/// For a larger input, `unmetered` still checks each allocation, because values can take many times the bytes
/// that they are read from.
const UNMETERED_BYTES_MAX: usize = 256 << 10;
/// Buffers larger than this are freed instead of reused.
const REUSED_BUFFER_BYTES_MAX: usize = 64 << 10;

scoped_tls_hkt::scoped_thread_local! {
    /// The host of the innermost run on this thread.
    static mut HOST: for<'a> &'a mut (dyn Host + 'a)
}

/// Why a script must stop, even if it catches errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Halt {
    Killed,
}

/// What the host is asked to do with [`Run::command`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum Request {
    Call,
    Tick,
    AclCheck,
    Log(LogLevel),
}

/// The keys of the Lua tables that represent reply types, interned once.
pub(crate) struct Fields {
    pub(crate) err: LuaString,
    pub(crate) ok: LuaString,
    pub(crate) double: LuaString,
    pub(crate) big_number: LuaString,
    pub(crate) verbatim_string: LuaString,
    pub(crate) map: LuaString,
    pub(crate) set: LuaString,
}

impl Fields {
    /// Creates the table `{field = value}`.
    pub(crate) fn wrap_value(&self, lua: &Lua, field: &LuaString, value: Value) -> Result<Value> {
        let table = lua.create_table_with_capacity(0, 1)?;
        table.raw_set(field, value)?;
        Ok(Value::Table(table))
    }

    /// Creates the table `{field = text}`.
    pub(crate) fn wrap(&self, lua: &Lua, field: &LuaString, text: &[u8]) -> Result<Value> {
        lua.create_table_from([(field, string_of(text))]).map(Value::Table)
    }
}

/// The state that the native functions of one interpreter share.
pub(crate) struct Run {
    pub(crate) memory_max: usize,
    pub(crate) fields: Fields,
    /// Lua's `next`, for walking a table without recursion.
    pub(crate) next: Function,
    /// The number of the current run, by which a library detects settings left from an earlier run.
    pub(crate) serial: Cell<u64>,
    /// The version that `redis.setresp` chose.
    pub(crate) resp: Cell<Resp>,
    pub(crate) command: RefCell<Command>,
    pub(crate) reply: RefCell<Reply>,
    pub(crate) allowed: Cell<Option<bool>>,
    pub(crate) halt: Cell<Option<Halt>>,
    /// The source position of the error that ends the run.
    pub(crate) position: Cell<Option<Position>>,
    /// The error of a Lua callback, while it passes through a native function.
    pub(crate) thrown: Cell<Value>,
    /// The state of `math.random`, once this run has seeded it.
    pub(crate) seed: Cell<Option<u64>>,
    /// The functions that a library has registered so far; `None` unless one is being loaded.
    pub(crate) registered: RefCell<Option<Registered>>,
    /// The total bytes in the buffers of native functions that are waiting for a callback to return.
    pub(crate) buffered_bytes: Cell<usize>,
    work: Cell<usize>,
    stack_base: Cell<usize>,
}

impl Run {
    pub(crate) fn new(lua: &Lua, memory_max: usize) -> Result<Self> {
        let fields = Fields {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
        };
        Ok(Self {
            memory_max,
            fields,
            next: lua.globals().raw_get("next")?,
            serial: Cell::new(0),
            resp: Cell::default(),
            command: RefCell::default(),
            reply: RefCell::default(),
            allowed: Cell::new(None),
            halt: Cell::new(None),
            position: Cell::new(None),
            thrown: Cell::default(),
            seed: Cell::new(None),
            registered: RefCell::new(None),
            buffered_bytes: Cell::new(0),
            work: Cell::new(0),
            stack_base: Cell::new(0),
        })
    }

    /// Resets the per-run state, and calls `work` with requests routed to `host`.
    pub(crate) fn with_host<R>(&self, host: &mut dyn Host, work: impl FnOnce() -> Result<R>) -> Result<R> {
        self.serial.set(self.serial.get() + 1);
        self.resp.set(Resp::Two);
        self.halt.set(None);
        self.position.set(None);
        self.seed.set(None);
        self.work.set(0);
        self.stack_base.set(stack_address());
        let result = HOST.set(host, work);
        self.thrown.set(Value::Nil);
        if self.command.borrow().capacity() > REUSED_BUFFER_BYTES_MAX {
            self.command.take();
        }
        result
    }

    fn serve(&self, host: &mut dyn Host, request: Request) {
        match request {
            Request::Call => host.call(&self.command.borrow(), &mut self.reply.borrow_mut()),
            Request::Tick => match host.tick() {
                Tick::Continue => {}
                Tick::Kill => self.halt.set(Some(Halt::Killed)),
            },
            Request::AclCheck => self.allowed.set(host.acl_check(&self.command.borrow())),
            Request::Log(level) => host.log(level, self.command.borrow().args().at(0)),
        }
    }

    /// Passes a request to the host, unless the script must end.
    pub(crate) fn ask(&self, request: Request) -> Result<()> {
        self.check_halt()?;
        if HOST.is_set() {
            HOST.with(|host| self.serve(host, request));
        }
        Ok(())
    }

    /// Empties [`Self::reply`] for the next command, and frees its buffer if it is large.
    #[inline]
    pub(crate) fn clear_reply(&self) {
        let mut reply = self.reply.borrow_mut();
        if reply.len() <= REUSED_BUFFER_BYTES_MAX { reply.truncate(0) } else { *reply = Reply::default() }
    }

    /// Asks the host whether the script may continue. Fails only if the script must stop.
    ///
    /// If an error comes from a hook, Lua runs the `xpcall` handler with hooks disabled. The sandbox skips
    /// that handler only for a halted script, so this function must not return any other error.
    pub(crate) fn tick(&self) -> Result<()> {
        self.ask(Request::Tick)?;
        self.check_halt()
    }

    /// Counts steps of a native function, which the instruction hook does not see.
    #[inline]
    pub(crate) fn work(&self, steps: usize) -> Result<()> {
        let done = self.work.get() + steps;
        if done < TICK_EVERY as usize {
            self.work.set(done);
            return Ok(());
        }
        self.work.set(0);
        self.tick()
    }

    fn check_halt(&self) -> Result<()> {
        match self.halt.get() {
            None => Ok(()),
            Some(Halt::Killed) => Err(errors::api_error("Script stopped")),
        }
    }

    /// Returns whether enough stack remains for a native function to recurse once more.
    #[inline]
    pub(crate) fn has_stack(&self) -> bool {
        self.stack_base.get().abs_diff(stack_address()) < STACK_BYTES_MAX
    }

    /// Checks the size of a buffer that Lua's allocator does not count.
    #[inline]
    pub(crate) fn check_size(&self, size: usize) -> Result<()> {
        if size > self.memory_max { Err(errors::out_of_memory()) } else { Ok(()) }
    }

    /// Calls `build`, which creates values from `size` bytes and must run no Lua code, checking the memory
    /// limit only once.
    ///
    /// While a limit is set, mlua wraps each allocation in a protected call, which costs more than the
    /// allocation.
    #[inline]
    pub(crate) fn unmetered<R>(
        &self,
        lua: &Lua,
        size: usize,
        build: impl FnOnce() -> Result<R>,
    ) -> Result<R> {
        self.check_size(lua.used_memory() + size)?;
        if size > UNMETERED_BYTES_MAX {
            return build();
        }
        lua.set_memory_limit(0)?;
        let result = build();
        lua.set_memory_limit(self.memory_max)?;
        result
    }
}

#[inline]
fn stack_address() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}
