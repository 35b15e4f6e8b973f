//! One Lua state: it compiles scripts, loads libraries, runs them and turns their results and errors into
//! replies.

use crate::cache::Cache;
use crate::call::create_string_list;
use crate::errors::{self, message};
use crate::library::Registered;
use crate::run::{Halt, Run};
use crate::sandbox::{self, EntryPoints};
use crate::{Error, Host, Library, Outcome, Script, to_resp};
use capstan_node_resp::Reply;
use capstan_node_resp::args::Args;
use mlua::{Function, Lua, LuaOptions, RegistryKey, StdLib, Table, Value};
use std::cell::Cell;
use std::fmt::Display;
use std::rc::Rc;

/// The index of the first key, after the command's name, the script and the number of keys.
const FIRST_KEY: usize = 3;
/// A full collection follows a run if memory use exceeds twice `live_bytes` by more than this many bytes.
const GARBAGE_BYTES_MAX: usize = 8 << 20;

/// The arguments of an EVAL or FCALL command, and its number of keys.
pub(crate) type Input<'a> = (Args<'a>, usize);

pub(crate) struct Interpreter {
    scripts: Cache<RegistryKey>,
    libraries: Cache<Vec<RegistryKey>>,
    entries: EntryPoints,
    run: Rc<Run>,
    /// The memory in use after the last full collection.
    live_bytes: usize,
    /// Whether the sandbox's own code was interrupted, so that its state is unknown.
    broken: Cell<bool>,
    lua: Lua,
}

/// The function to run, the sandbox entry point that runs it, and its name in error messages.
struct Target<'a> {
    entry: &'a Function,
    function: &'a RegistryKey,
    name: &'a dyn Display,
}

impl Interpreter {
    pub(crate) fn new(memory_max: usize) -> Result<Self, Error> {
        let build = || {
            let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
            let run = Rc::new(Run::new(&lua, memory_max)?);
            let entries = sandbox::install(&lua, &run)?;
            let (scripts, libraries) = (Cache::new(), Cache::new());
            Ok(Self { scripts, libraries, entries, run, live_bytes: 0, broken: Cell::new(false), lua })
        };
        build().map_err(|error| Error::err(format!("The Lua interpreter cannot start: {}", message(&error))))
    }

    pub(crate) fn compile(&mut self, script: &Script) -> Result<(), Error> {
        if self.scripts.get(script.sha()).is_none() {
            let function = self.load(script.body(), "@user_script").map_err(|error| {
                Error::err(format!("Error compiling script (new function): {}", message(&error)))
            })?;
            self.scripts.insert(script.sha(), script.source().len(), function);
            self.lua.expire_registry_values();
        }
        Ok(())
    }

    fn load(&self, source: &[u8], name: &str) -> mlua::Result<RegistryKey> {
        self.lua.create_registry_value(sandbox::compile(&self.lua, source, name, &self.entries.environment)?)
    }

    pub(crate) fn eval(
        &mut self,
        script: &Script,
        input: Input<'_>,
        host: &mut dyn Host,
        reply: &mut Reply,
    ) -> Result<Outcome, Error> {
        let sha = script.sha();
        loop {
            if let Some(function) = self.scripts.get(sha) {
                let target = Target { entry: &self.entries.script, function, name: &sha };
                return Ok(self.execute(&target, input, host, reply));
            }
            self.compile(script)?;
        }
    }

    pub(crate) fn fcall(
        &mut self,
        library: &Library,
        index: usize,
        input: Input<'_>,
        host: &mut dyn Host,
        reply: &mut Reply,
    ) -> Result<Outcome, Error> {
        loop {
            if let Some(callbacks) = self.libraries.get(library.sha()) {
                let found = callbacks.get(index).zip(library.functions().get(index));
                let (function, info) = found.ok_or_else(|| Error::err("Function not found"))?;
                let target = Target { entry: &self.entries.function, function, name: &info.name };
                return Ok(self.execute(&target, input, host, reply));
            }
            let registered = self.register(library.body(), host);
            if self.run.halt.take() == Some(Halt::Killed) {
                to_resp::error(reply, KILLED);
                return Ok(Outcome::Killed);
            }
            self.libraries.insert(library.sha(), library.code().len(), callbacks_of(library, registered?)?);
            self.lua.expire_registry_values();
        }
    }

    /// Runs the body of a library.
    pub(crate) fn register(&self, body: &[u8], host: &mut dyn Host) -> Result<Registered, Error> {
        let (lua, run) = (&self.lua, &*self.run);
        run.halt.set(None);
        let body = self
            .load(body, "@user_function")
            .map_err(|error| Error::err(format!("Error compiling function: {}", message(&error))))?;
        run.registered.replace(Some(Registered::default()));
        let failure = run.with_host(host, || {
            let (returned, value) = self.enter(&self.entries.library, (&body,))?;
            if returned { Ok(None) } else { errors::reply_text(lua, run, value).map(Some) }
        });
        let registered = run.registered.take().unwrap_or_default();
        let failure = match (run.halt.get(), failure) {
            (None, Ok(None)) => return Ok(registered),
            (Some(Halt::Killed), _) => "ERR FUNCTION LOAD timeout".into(),
            (None, Ok(Some(text))) => String::from_utf8_lossy(&text).into_owned(),
            (None, Err(error)) => format!("ERR {}", message(&error)),
        };
        Err(Error::err(format!("Error registering functions: {failure}")))
    }

    /// Calls a sandbox entry point. Returns `true` and the script's result, or `false` and its error.
    fn enter(&self, entry: &Function, arguments: impl mlua::IntoLuaMulti) -> mlua::Result<(bool, Value)> {
        entry.call(arguments).inspect_err(|_| self.broken.set(true))
    }

    fn execute(
        &self,
        target: &Target<'_>,
        input: Input<'_>,
        host: &mut dyn Host,
        reply: &mut Reply,
    ) -> Outcome {
        let (lua, run, start) = (&self.lua, &*self.run, reply.len());
        let failure = run.with_host(host, || {
            let (keys, arguments) = self.tables(input)?;
            match self.enter(target.entry, (target.function, &keys, &arguments))? {
                (true, value) => to_resp::convert(run, &value, reply).map(|()| None),
                (false, error) => errors::reply_text(lua, run, error).map(Some),
            }
        });
        let (outcome, text) = match (run.halt.get(), failure) {
            (None, Ok(None)) if reply.bytes().get(start) == Some(&b'-') => return Outcome::Failed,
            (None, Ok(None)) => return Outcome::Returned,
            (Some(Halt::Killed), _) => (Outcome::Killed, KILLED.to_vec()),
            (None, Ok(Some(text))) => (Outcome::Failed, text),
            (None, Err(error)) => (Outcome::Failed, format!("ERR {}", message(&error)).into_bytes()),
        };
        let place = match run.position.take() {
            Some(at) => format!(" script: {}, on {}:{}.", target.name, at.source, at.line),
            None => format!(" script: {}", target.name),
        };
        reply.truncate(start);
        to_resp::error(reply, &[errors::until_nul(&text), place.as_bytes()].concat());
        outcome
    }

    /// Builds the tables of keys and of other arguments.
    fn tables(&self, (args, keys): Input<'_>) -> mlua::Result<(Table, Table)> {
        let others = args.len().saturating_sub(FIRST_KEY);
        let keys = keys.min(others);
        let table = |from: usize, count| create_string_list(&self.lua, count, |index| args.at(from + index));
        let size = args.from(FIRST_KEY).map(<[u8]>::len).sum();
        self.run.unmetered(&self.lua, size, || {
            Ok((table(FIRST_KEY, keys)?, table(FIRST_KEY + keys, others - keys)?))
        })
    }

    /// Collects garbage if a run left much of it. Returns the bytes in use, or `None` if the interpreter must
    /// be dropped.
    pub(crate) fn collect_after_run(&mut self) -> Option<usize> {
        let (used, half) = (self.lua.used_memory(), self.run.memory_max / 2);
        if self.broken.get() {
            return None;
        }
        if used <= half.min(2 * self.live_bytes + GARBAGE_BYTES_MAX) {
            return Some(used);
        }
        // The second cycle frees what the first has finalised.
        self.lua.gc_collect().and_then(|()| self.lua.gc_collect()).ok()?;
        self.live_bytes = self.lua.used_memory();
        // Only the variables of libraries can hold this much, and they must not starve later scripts.
        (self.live_bytes <= half).then_some(self.live_bytes)
    }
}

const KILLED: &[u8] = b"ERR Script killed by user with SCRIPT KILL...";

/// Returns the callbacks in the order of the library's functions. A library's body cannot read a clock or a
/// random number, so it should register the same functions each time.
fn callbacks_of(library: &Library, registered: Registered) -> Result<Vec<RegistryKey>, Error> {
    if registered.infos != library.functions() {
        let name = library.name();
        return Err(Error::err(format!(
            "Library '{name}' registered other functions than when it was loaded"
        )));
    }
    Ok(registered.callbacks)
}
