//! Function libraries: parses a library's header, and collects the functions that its body registers.

use crate::call::Call;
use crate::errors::api_error;
use crate::host::{Command, Host, Tick};
use crate::interpreter::Interpreter;
use crate::script::{check_length, words};
use crate::{Error, Flags, MEMORY_MAX, Sha};
use capstan_node_resp::Reply;
use mlua::{Function, RegistryKey, Table, Value};
use std::collections::HashSet;

/// Maximum number of functions in one library.
const FUNCTIONS_MAX: usize = 10_000;
const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// A library whose code has been checked. Each thread loads the code again when it first calls one of the
/// functions.
#[derive(Debug, Clone)]
pub struct Library {
    name: String,
    code: Box<[u8]>,
    body_at: usize,
    sha: Sha,
    functions: Vec<FunctionInfo>,
}

/// A function, as FUNCTION LIST shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FunctionInfo {
    /// Letters, digits and underscores. No two names of a library differ only in case.
    pub name: String,
    /// The description given to `redis.register_function`.
    pub description: Option<Vec<u8>>,
    pub flags: Flags,
}

impl Library {
    /// Checks the header and runs the body in a fresh interpreter. Blocking.
    ///
    /// Polls `expired` meanwhile. For new code, `expired` should return `true` after
    /// [`LOAD_TIME_MAX`](crate::LOAD_TIME_MAX).
    pub fn load(code: &[u8], expired: &mut dyn FnMut() -> bool) -> Result<Self, Error> {
        check_length(code)?;
        if !code.starts_with(b"#!") {
            return Err(Error::err("Missing library metadata"));
        }
        let body_at = memchr::memchr(b'\n', code).ok_or_else(|| Error::err("Invalid library metadata"))?;
        let name = name_in(&code[..body_at])?;
        let functions = Interpreter::new(MEMORY_MAX)?.register(&code[body_at..], &mut Loader(expired))?.infos;
        if functions.is_empty() {
            return Err(Error::err("No functions registered"));
        }
        Ok(Self { name, code: code.into(), body_at, sha: Sha::of(code), functions })
    }

    /// Returns the name from the header.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the code as the client sent it.
    #[must_use]
    pub fn code(&self) -> &[u8] {
        &self.code
    }

    /// Returns the SHA1 digest of the code.
    #[must_use]
    pub const fn sha(&self) -> Sha {
        self.sha
    }

    /// Returns the functions in registration order. There is at least one.
    #[must_use]
    pub fn functions(&self) -> &[FunctionInfo] {
        &self.functions
    }

    pub(crate) fn body(&self) -> &[u8] {
        &self.code[self.body_at..]
    }
}

fn name_in(header: &[u8]) -> Result<String, Error> {
    let words = words(header).unwrap_or_default();
    let (engine, options) = words.split_first().ok_or_else(|| Error::err("Invalid library metadata"))?;
    let mut name = None;
    for option in options {
        let Some((_, value)) = option.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"))
        else {
            return Err(Error::err(format!("Invalid metadata value given: {option}")));
        };
        if name.replace(value).is_some() {
            return Err(Error::err("Invalid metadata value, name argument was given multiple times"));
        }
    }
    let name = name.ok_or_else(|| Error::err("Library name was not given"))?;
    if !is_name(name.as_bytes()) {
        return Err(Error::err(BAD_NAME));
    }
    match engine.strip_prefix("#!").unwrap_or(engine) {
        engine if engine.eq_ignore_ascii_case("lua") => Ok(name.into()),
        engine => Err(Error::err(format!("Engine '{engine}' not found"))),
    }
}

fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// The host for a library's body, which cannot run commands.
struct Loader<'a>(&'a mut dyn FnMut() -> bool);

impl Host for Loader<'_> {
    fn call(&mut self, _: &Command, reply: &mut Reply) {
        reply.error(&Error::err("A library cannot run commands while it is loaded").into());
    }

    fn tick(&mut self) -> Tick {
        if (self.0)() { Tick::Kill } else { Tick::Continue }
    }

    fn acl_check(&mut self, _: &Command) -> Option<bool> {
        Some(false)
    }
}

/// The functions that a library's body has registered in one interpreter.
#[derive(Default)]
pub(crate) struct Registered {
    pub(crate) infos: Vec<FunctionInfo>,
    pub(crate) callbacks: Vec<RegistryKey>,
    lower_case_names: HashSet<String>,
    /// The bytes of all names and descriptions, which Lua's allocator does not count.
    size: usize,
}

/// The arguments of `redis.register_function`.
#[derive(Default)]
struct Registration {
    name: Option<Vec<u8>>,
    callback: Option<Function>,
    description: Option<Vec<u8>>,
    flags: Flags,
}

/// Implements `redis.register_function(name, callback)`, and its form with a table of named arguments.
pub(crate) fn register_function(call: &Call<'_>) -> mlua::Result<()> {
    if call.run.registered.borrow().is_none() {
        return Err(api_error("redis.register_function can only be called on FUNCTION LOAD command"));
    }
    let given = match (call.count(), call.get(1)) {
        (1, Some(Value::Table(table))) => named_arguments(call, table)?,
        (1, _) => {
            return Err(api_error(
                "calling redis.register_function with a single argument is only applicable to Lua table \
                 (representing named arguments).",
            ));
        }
        (2, _) => positional_arguments(call)?,
        _ => return Err(api_error("wrong number of arguments to redis.register_function")),
    };
    let name =
        given.name.ok_or_else(|| api_error("redis.register_function must get a function name argument"))?;
    let callback =
        given.callback.ok_or_else(|| api_error("redis.register_function must get a callback argument"))?;
    if !is_name(&name) {
        return Err(api_error(BAD_NAME));
    }
    let name = String::from_utf8_lossy(&name).into_owned();
    let callback = call.lua.create_registry_value(callback)?;
    let mut registered = call.run.registered.borrow_mut();
    let registered = registered.get_or_insert_default();
    registered.size += name.len() + given.description.as_ref().map_or(0, Vec::len);
    if registered.infos.len() == FUNCTIONS_MAX || registered.size > crate::SOURCE_MAX {
        return Err(api_error(
            "The library has too many functions, or its descriptions are too long. Split it",
        ));
    }
    if !registered.lower_case_names.insert(name.to_ascii_lowercase()) {
        return Err(api_error("Function already exists in the library"));
    }
    registered.infos.push(FunctionInfo { name, description: given.description, flags: given.flags });
    registered.callbacks.push(callback);
    Ok(())
}

fn positional_arguments(call: &Call<'_>) -> mlua::Result<Registration> {
    let name = call
        .to_text(1)?
        .ok_or_else(|| api_error("first argument to redis.register_function must be a string"))?;
    let Some(Value::Function(callback)) = call.get(2) else {
        return Err(api_error("second argument to redis.register_function must be a function"));
    };
    Ok(Registration {
        name: Some(name.as_bytes().to_vec()),
        callback: Some(callback.clone()),
        ..Registration::default()
    })
}

fn named_arguments(call: &Call<'_>, table: &Table) -> mlua::Result<Registration> {
    let text = |value: Value, what: &str| match call.lua.coerce_string(value)? {
        Some(text) => Ok(text.as_bytes().to_vec()),
        None => Err(api_error(&format!("{what} given to redis.register_function must be a string"))),
    };
    let mut given = Registration::default();
    table.for_each(|key: Value, value: Value| {
        match (text(key, "named argument key")?.to_ascii_lowercase().as_slice(), value) {
            (b"function_name", value) => given.name = Some(text(value, "function_name argument")?),
            (b"description", value) => given.description = Some(text(value, "description argument")?),
            (b"callback", Value::Function(callback)) => given.callback = Some(callback),
            (b"callback", _) => {
                return Err(api_error(
                    "callback argument given to redis.register_function must be a function",
                ));
            }
            (b"flags", Value::Table(names)) => given.flags = flags(&names)?,
            (b"flags", _) => {
                return Err(api_error(
                    "flags argument to redis.register_function must be a table representing function flags",
                ));
            }
            _ => return Err(api_error("unknown argument given to redis.register_function")),
        }
        Ok(())
    })?;
    Ok(given)
}

fn flags(names: &Table) -> mlua::Result<Flags> {
    names.sequence_values::<Value>().try_fold(Flags::empty(), |flags, name| {
        let flag = name?.as_string().and_then(|name| Flags::named(&name.as_bytes().to_ascii_lowercase()));
        Ok(flags | flag.ok_or_else(|| api_error("unknown flag given"))?)
    })
}
