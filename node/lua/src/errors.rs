//! Converts errors as they pass from Rust into Lua, and from Lua to the client.
//!
//! mlua passes a Rust error to Lua as a userdata. Scripts expect strings and `{err = ...}` tables, so every
//! place that catches an error first converts it with [`caught`].

use crate::run::Run;
use mlua::{Lua, Value};

/// The name of the chunk that holds the sandbox's own Lua code.
pub(crate) const SANDBOX: &str = "=sandbox";
/// Limits the stack levels that are searched for a line of the script.
const LEVELS_MAX: usize = 12;

/// Why a script or a library is rejected: the full text of the error reply, including its code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

impl Error {
    pub(crate) fn err(text: impl AsRef<str>) -> Self {
        Self(format!("ERR {}", text.as_ref()))
    }
}

impl From<Error> for capstan_node_resp::Error {
    fn from(error: Error) -> Self {
        Self::Custom(error.0.into())
    }
}

/// An error that Rust code raises in a script.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Raised {
    /// The script sees a string.
    #[error("{0}")]
    Text(String),
    /// The script sees a table whose `err` is this error reply.
    #[error("{}", String::from_utf8_lossy(.0))]
    Reply(Vec<u8>),
    /// The script sees the value in [`Run::thrown`], which one of its own functions raised.
    #[error("error in a callback")]
    Thrown,
}

impl From<Raised> for mlua::Error {
    fn from(raised: Raised) -> Self {
        Self::external(raised)
    }
}

/// Creates the error that a function of the `redis` table raises: a table whose `err` is `ERR` followed by
/// `text`.
pub(crate) fn api_error(text: &str) -> mlua::Error {
    Raised::Reply(format!("ERR {text}").into_bytes()).into()
}

/// Creates Lua's out-of-memory error.
pub(crate) fn out_of_memory() -> mlua::Error {
    Raised::Text("not enough memory".into()).into()
}

/// A line of a script.
#[derive(Debug)]
pub(crate) struct Position {
    /// The chunk's name, such as `@user_script`.
    pub(crate) source: String,
    /// The prefix for error messages, such as `user_script:3: `.
    pub(crate) prefix: String,
    pub(crate) line: usize,
}

/// Returns the line that stack level `level` is running, or `None` for a native function or the sandbox's own
/// code.
pub(crate) fn position_at(lua: &Lua, level: usize) -> Option<Position> {
    lua.inspect_stack(level, |frame| {
        let (line, names) = (frame.current_line()?, frame.source());
        let source = names.source.filter(|source| source != SANDBOX)?;
        let prefix = format!("{}:{line}: ", names.short_src?);
        Some(Position { source: source.chars().take(256).collect(), prefix, line })
    })?
}

/// Returns the innermost running line of the script.
pub(crate) fn position(lua: &Lua) -> Option<Position> {
    (1..LEVELS_MAX).find_map(|level| position_at(lua, level))
}

/// Returns the text of an mlua error without its traceback.
pub(crate) fn message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } => message(cause),
        mlua::Error::SyntaxError { message, .. } => message.clone(),
        mlua::Error::RuntimeError(text) | mlua::Error::MemoryError(text) => {
            text.split("\nstack traceback:").next().unwrap_or_default().into()
        }
        mlua::Error::StackError => "stack overflow (too many values)".into(),
        other => other.to_string(),
    }
}

/// Converts a caught error to the value that the script should see.
pub(crate) fn caught(lua: &Lua, run: &Run, error: Value) -> mlua::Result<Value> {
    match error {
        Value::Error(error) => match error.downcast_ref::<Raised>() {
            Some(Raised::Reply(text)) => run.fields.wrap(lua, &run.fields.err, text),
            Some(Raised::Thrown) => caught(lua, run, run.thrown.take()),
            Some(Raised::Text(text)) => lua.create_string(text).map(Value::String),
            None => lua.create_string(message(&error)).map(Value::String),
        },
        Value::String(text) => {
            // An error inside one of the sandbox's wrappers is attributed to the script line that called it.
            let bytes = text.as_bytes();
            let Some(rest) = bytes.strip_prefix(b"sandbox:") else { return Ok(Value::String(text)) };
            let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
            let Some(rest) = rest[digits..].strip_prefix(b": ") else { return Ok(Value::String(text)) };
            let prefix = position(lua).map(|position| position.prefix).unwrap_or_default();
            lua.create_string([prefix.as_bytes(), rest].concat()).map(Value::String)
        }
        other => Ok(other),
    }
}

/// Returns the text of the error reply, without its `-`, for a value that a script raised and did not catch.
pub(crate) fn reply_text(lua: &Lua, run: &Run, error: Value) -> mlua::Result<Vec<u8>> {
    let coded = |text: &[u8]| [b"ERR ", text].concat();
    Ok(match caught(lua, run, error)? {
        Value::Table(table) => match table.raw_get(&run.fields.err)? {
            Value::String(text) => text.as_bytes().to_vec(),
            _ => coded(b"unknown error"),
        },
        Value::Nil => coded(b"nil"),
        Value::Boolean(value) => coded(value.to_string().as_bytes()),
        other => match lua.coerce_string(other.clone())? {
            Some(text) => coded(&text.as_bytes()),
            None => coded(crate::call::type_name(&other).as_bytes()),
        },
    })
}

/// Prefixes a one-word error text with `ERR`, and trims line breaks, as Redis does.
pub(crate) fn with_code(text: &[u8]) -> Vec<u8> {
    let text = until_nul(text);
    match memchr::memchr(b' ', text) {
        Some(space) => [&text[..=space], trim_line_breaks(&text[space + 1..])].concat(),
        None => [b"ERR ", trim_line_breaks(text)].concat(),
    }
}

/// Returns `text` up to its first NUL byte, as C code would see it.
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

pub(crate) fn trim_line_breaks(mut text: &[u8]) -> &[u8] {
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}
