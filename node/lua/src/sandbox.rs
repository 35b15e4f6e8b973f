//! The native half of the sandbox in which scripts run. `sandbox.lua` is the other half.
//!
//! These known flaws of Lua 5.1 are closed, and each has a test in `node/lua/src/tests`:
//!
//! * Crafted bytecode: only source text is compiled.
//! * CVE-2025-49844, a use after free in the parser: the collector is stopped during compilation, and the
//!   reader of `load` finishes before compilation starts.
//! * CVE-2025-46817, overflows in `unpack` and in the lookup of an integer key: patched in `build.rs`.
//! * Many long, similar strings take quadratic time: `build.rs` makes Lua hash every byte.
//! * CVE-2025-46818, changed metatables of basic types: the metatable of strings is read-only, and `getfenv`,
//!   `setfenv` and `newproxy` are absent.
//! * CVE-2025-46819, an overflow in the lexer: the length of a source is limited.
//! * CVE-2022-24834 and CVE-2024-31449, overflows in `cjson`, `cmsgpack` and `bit`: these libraries and
//!   `struct` are written in safe Rust.
//! * Patterns that overflow the stack or backtrack without end: they are matched in Rust, with a depth limit,
//!   and can be stopped.

use crate::call::{Call, Module};
use crate::errors::{self, SANDBOX, message};
use crate::run::{Run, TICK_EVERY};
use crate::{SOURCE_MAX, api, libs};
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, Result, Table, Value, VmState};
use std::rc::Rc;

/// The sandbox's entry points. Each function returns `true` and a result, or `false` and an error.
pub(crate) struct EntryPoints {
    /// The globals of all scripts and libraries, read-only.
    pub(crate) environment: Table,
    /// Takes a script, its keys and its arguments.
    pub(crate) script: Function,
    /// Takes a function, its keys and its arguments.
    pub(crate) function: Function,
    /// Takes the body of a library.
    pub(crate) library: Function,
}

pub(crate) fn install(lua: &Lua, run: &Rc<Run>) -> Result<EntryPoints> {
    let native = Module::new(lua, run)?;
    native.define("caught", caught)?;
    native.define("locate", locate)?;
    native.define("compile", loadstring)?;
    native.define("work", |call| call.run.work(call.integer(1)? as usize))?;
    native.table.raw_set("redis", api::for_running(lua, run)?)?;
    native.table.raw_set("redis_for_loading", api::for_loading(lua, run)?)?;
    native.table.raw_set("SOURCE_MAX", SOURCE_MAX)?;
    libs::install(&native)?;
    let chunk = lua.load(include_str!("sandbox.lua")).set_name(SANDBOX);
    let (environment, script, function, library) = chunk.call(native.table)?;

    // This must be the global hook, because coroutines inherit no other.
    let hooked = Rc::clone(run);
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(TICK_EVERY), move |_, _| {
        hooked.tick().map(|()| VmState::Continue)
    })?;
    lua.set_memory_limit(run.memory_max)?;
    Ok(EntryPoints { environment, script, function, library })
}

/// Compiles source text. Bytecode is refused, because Lua does not verify it.
pub(crate) fn compile(lua: &Lua, source: &[u8], name: &str, environment: &Table) -> Result<Function> {
    // The parser does not protect the chunk's name from the collector (CVE-2025-49844).
    lua.gc_stop();
    let chunk = lua.load(source).set_name(name).set_mode(ChunkMode::Text);
    let function = chunk.set_environment(environment.clone()).into_function();
    lua.gc_restart();
    function
}

/// Implements `compile(source, name, environment)`, which returns a function, or nil and a message.
fn loadstring(call: &Call<'_>) -> Result<(Value, Value)> {
    let (source, name) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let Some(Value::Table(environment)) = call.get(3) else { return Err(call.expected(3, "table")) };
    if source.len() > SOURCE_MAX {
        return Ok((Value::Nil, call.string(b"chunk is too long")?));
    }
    call.run.work(source.len())?;
    // Messages show only the start of a name.
    let name = String::from_utf8_lossy(errors::until_nul(&name[..name.len().min(256)]));
    match compile(call.lua, &source, &name, environment) {
        Ok(function) => Ok((Value::Function(function), Value::Nil)),
        Err(error) => Ok((Value::Nil, call.string(message(&error).as_bytes())?)),
    }
}

/// Implements `caught(error)`, which returns the error as the script should see it, and whether the script
/// must stop.
fn caught(call: &Call<'_>) -> Result<(Value, Value)> {
    let error = errors::caught(call.lua, call.run, call.get(1).cloned().unwrap_or_default())?;
    Ok((error, Value::Boolean(call.run.halt.get().is_some())))
}

/// Handles an error that ends a run. Records the source position before the stack is unwound.
fn locate(call: &Call<'_>) -> Result<Value> {
    call.run.position.set(errors::position(call.lua));
    errors::caught(call.lua, call.run, call.get(1).cloned().unwrap_or_default())
}
