//! The `redis` table.

use crate::call::{Call, Module, number};
use crate::errors::{self, Raised, api_error};
use crate::host::LogLevel;
use crate::run::{Request, Run};
use crate::{Sha, from_resp, library};
use capstan_node_resp::Resp;
use capstan_node_resp::numbers::double;
use mlua::{Lua, Result, Table, Value};
use std::rc::Rc;

/// The Redis version that scripts see, which is the one that INFO reports.
const VERSION: (u32, u32, u32) = (7, 2, 4);
const LOG_LEVELS: [(&str, LogLevel); 4] = [
    ("LOG_DEBUG", LogLevel::Debug),
    ("LOG_VERBOSE", LogLevel::Verbose),
    ("LOG_NOTICE", LogLevel::Notice),
    ("LOG_WARNING", LogLevel::Warning),
];
const REPLICATION: [(&str, u32); 5] =
    [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];
/// Longer `redis.log` messages are truncated to this many bytes, as in Redis.
const LOG_MESSAGE_MAX: usize = 1023;

/// Builds the `redis` table for running scripts and functions.
pub(crate) fn for_running(lua: &Lua, run: &Rc<Run>) -> Result<Table> {
    let module = shared(lua, run)?;
    module.define("call", |call| command(call, OnError::Raise))?;
    module.define("pcall", |call| command(call, OnError::Return))?;
    module.define("error_reply", error_reply)?;
    module.define("status_reply", status_reply)?;
    module.define("sha1hex", sha1hex)?;
    module.define("setresp", setresp)?;
    module.define("set_repl", set_repl)?;
    module.define("acl_check_cmd", acl_check_cmd)?;
    // Effects are always replicated, and there is no debugger, so these behave as in Redis 7 outside a
    // debugging session.
    module.define("replicate_commands", |_| Ok(Value::Boolean(true)))?;
    module.define("breakpoint", |_| Ok(Value::Boolean(false)))?;
    module.define("debug", |_| Ok(()))?;
    for (name, value) in REPLICATION {
        module.table.raw_set(name, value)?;
    }
    Ok(module.table)
}

/// Builds the `redis` table for the body of a library.
pub(crate) fn for_loading(lua: &Lua, run: &Rc<Run>) -> Result<Table> {
    let module = shared(lua, run)?;
    module.define("register_function", library::register_function)?;
    Ok(module.table)
}

fn shared<'a>(lua: &'a Lua, run: &'a Rc<Run>) -> Result<Module<'a>> {
    let module = Module::new(lua, run)?;
    module.define("log", log)?;
    for (value, (name, _)) in LOG_LEVELS.into_iter().enumerate() {
        module.table.raw_set(name, value)?;
    }
    let (major, minor, patch) = VERSION;
    module.table.raw_set("REDIS_VERSION", format!("{major}.{minor}.{patch}"))?;
    module.table.raw_set("REDIS_VERSION_NUM", (major << 16) | (minor << 8) | patch)?;
    Ok(module)
}

#[derive(Clone, Copy)]
enum OnError {
    Raise,
    Return,
}

fn command(call: &Call<'_>, on_error: OnError) -> Result<Value> {
    let (lua, run) = (call.lua, call.run);
    if let Err(problem) = collect_arguments(call) {
        return match on_error {
            OnError::Raise => Err(api_error(problem)),
            OnError::Return => run.fields.wrap(lua, &run.fields.err, format!("ERR {problem}").as_bytes()),
        };
    }
    run.reply.borrow_mut().set_resp(run.resp.get());
    run.ask(Request::Call)?;
    let reply = run.reply.borrow();
    if let Some(integer) = from_resp::integer(reply.bytes()) {
        // A number allocates nothing, so the memory limit needs no attention.
        drop(reply);
        run.clear_reply();
        return Ok(Value::Number(integer));
    }
    let result = match (reply.bytes(), on_error) {
        ([b'-', text @ ..], OnError::Raise) => Err(Raised::Reply(errors::with_code(text)).into()),
        (bytes, OnError::Raise | OnError::Return) => {
            run.unmetered(lua, bytes.len(), || from_resp::convert(lua, &run.fields, reply.resp(), bytes))
        }
    };
    let size = reply.len();
    drop(reply);
    run.clear_reply();
    run.work(size / 64)?;
    result
}

/// Copies the call's arguments into `Run::command`.
fn collect_arguments(call: &Call<'_>) -> std::result::Result<(), &'static str> {
    if call.count() == 0 {
        return Err("Please specify at least one argument for this redis lib call");
    }
    let mut command = call.run.command.borrow_mut();
    command.clear();
    for value in &call.values {
        match value {
            Value::String(text) => {
                let text = text.as_bytes();
                if command.size() + text.len() > call.run.memory_max {
                    return Err("Lua redis lib command arguments exceed the memory limit of scripts");
                }
                command.push(&text);
            }
            Value::Integer(value) if value.unsigned_abs() <= 1 << 62 => {
                command.push(itoa::Buffer::new().format(*value).as_bytes());
            }
            other => match number(other) {
                Some(value) => command.push(&argument_text(value)),
                None => return Err("Lua redis lib command arguments must be strings or integers"),
            },
        }
    }
    Ok(())
}

/// Formats a number as Redis 8 does for the argument of a command. Negative zero is the integer 0, so INCRBY
/// accepts it.
fn argument_text(value: f64) -> Vec<u8> {
    if value == 0.0 {
        b"0".to_vec()
    } else if value.is_nan() && value.is_sign_negative() {
        b"-nan".to_vec()
    } else {
        double::grisu_text(value)
    }
}

fn error_reply(call: &Call<'_>) -> Result<Value> {
    let text = match call.get(1) {
        Some(Value::String(text)) if call.count() == 1 => {
            let text = text.as_bytes();
            errors::with_code(text.strip_prefix(b"-").unwrap_or(&text))
        }
        _ => b"ERR wrong number or type of arguments".to_vec(),
    };
    call.run.fields.wrap(call.lua, &call.run.fields.err, &text)
}

fn status_reply(call: &Call<'_>) -> Result<Value> {
    let fields = &call.run.fields;
    match call.get(1) {
        Some(text @ Value::String(_)) if call.count() == 1 => {
            fields.wrap_value(call.lua, &fields.ok, text.clone())
        }
        _ => fields.wrap(call.lua, &fields.err, b"ERR wrong number or type of arguments"),
    }
}

fn sha1hex(call: &Call<'_>) -> Result<Value> {
    if call.count() != 1 {
        return Err(api_error("wrong number of arguments"));
    }
    let text = call.to_text(1)?.map(|text| text.as_bytes());
    let text = text.as_deref().unwrap_or_default();
    call.run.work(text.len() / 4)?;
    call.string(&Sha::of(text).hex())
}

fn setresp(call: &Call<'_>) -> Result<()> {
    if call.count() != 1 {
        return Err(api_error("redis.setresp() requires one argument."));
    }
    call.run.resp.set(match call.to_number(1)?.unwrap_or_default() as i64 {
        2 => Resp::Two,
        3 => Resp::Three,
        _ => return Err(api_error("RESP version must be 2 or 3.")),
    });
    Ok(())
}

/// Validates the argument and otherwise ignores it, because a replica that missed some of a script's effects
/// would diverge from its primary.
fn set_repl(call: &Call<'_>) -> Result<()> {
    if call.count() != 1 {
        return Err(api_error("redis.set_repl() requires one argument."));
    }
    match call.to_number(1)?.unwrap_or_default() as i64 {
        0..=3 => Ok(()),
        _ => Err(api_error("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}

fn acl_check_cmd(call: &Call<'_>) -> Result<Value> {
    collect_arguments(call).map_err(api_error)?;
    call.run.ask(Request::AclCheck)?;
    let allowed = call.run.allowed.take();
    allowed.map(Value::Boolean).ok_or_else(|| api_error("Invalid command passed to redis.acl_check_cmd()"))
}

fn log(call: &Call<'_>) -> Result<()> {
    if call.count() < 2 {
        return Err(api_error("redis.log() requires two arguments or more."));
    }
    let level =
        call.to_number(1)?.ok_or_else(|| api_error("First argument must be a number (log level)."))?;
    let level = usize::try_from(level as i64).ok().and_then(|level| LOG_LEVELS.get(level));
    let &(_, level) = level.ok_or_else(|| api_error("Invalid debug level."))?;
    let mut message = Vec::new();
    for n in 2..=call.count() {
        if let Some(text) = call.to_text(n)? {
            message.extend((n > 2).then_some(b' '));
            message.extend(text.as_bytes().iter().take(LOG_MESSAGE_MAX));
            message.truncate(LOG_MESSAGE_MAX);
        }
    }
    {
        let mut command = call.run.command.borrow_mut();
        command.clear();
        command.push(&message);
    }
    call.run.ask(Request::Log(level))
}
