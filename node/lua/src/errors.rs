//! Errors on their way from Rust into Lua, and out of Lua to the client.
//!
//! mlua hands a Rust error to Lua as a userdata. Scripts expect strings and `{err = ...}` tables, so each place that catches
//! an error first passes it through [`caught`].

use crate::run::Run;
use mlua::{Lua, Value};

/// The name of the chunk that holds the sandbox's own Lua code.
pub(crate) const SANDBOX: &str = "=sandbox";
/// How many calls are searched for a line of the script.
const LEVELS_MAX: usize = 12;

/// Why a script or a library is refused: the whole text of the error reply, with its code.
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

/// An error of the `redis` table.
pub(crate) fn refusal(text: &str) -> mlua::Error {
    Raised::Reply(format!("ERR {text}").into_bytes()).into()
}

/// The error of a full interpreter, in Lua's words.
pub(crate) fn out_of_memory() -> mlua::Error {
    Raised::Text("not enough memory".into()).into()
}

/// A line of a script.
#[derive(Debug)]
pub(crate) struct Position {
    /// The chunk's name, such as `@user_script`.
    pub(crate) source: String,
    /// `user_script:3: `, as messages begin.
    pub(crate) prefix: String,
    pub(crate) line: usize,
}

/// The line that the call at `level` is running, unless it is a native function or the sandbox's own.
pub(crate) fn position_at(lua: &Lua, level: usize) -> Option<Position> {
    lua.inspect_stack(level, |frame| {
        let (line, names) = (frame.current_line()?, frame.source());
        let source = names.source.filter(|source| source != SANDBOX)?;
        let prefix = format!("{}:{line}: ", names.short_src?);
        Some(Position { source: source.chars().take(256).collect(), prefix, line })
    })?
}

/// The innermost line of the script that is running.
pub(crate) fn position(lua: &Lua) -> Option<Position> {
    (1..LEVELS_MAX).find_map(|level| position_at(lua, level))
}

/// The text of an error of mlua, without its traceback.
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

/// An error value as the script must see it.
pub(crate) fn caught(lua: &Lua, run: &Run, error: Value) -> mlua::Result<Value> {
    match error {
        Value::Error(error) => match error.downcast_ref::<Raised>() {
            Some(Raised::Reply(text)) => run.fields.wrap(lua, &run.fields.err, text),
            Some(Raised::Thrown) => caught(lua, run, run.thrown.take()),
            Some(Raised::Text(text)) => lua.create_string(text).map(Value::String),
            None => lua.create_string(message(&error)).map(Value::String),
        },
        Value::String(text) => {
            // An error inside one of the sandbox's wrappers is the fault of the line that called it.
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

/// The error reply, without its `-`, for a value that a script raised and did not catch.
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

/// Gives an error text a code if it has only one word, and trims line breaks, as Redis does.
pub(crate) fn with_code(text: &[u8]) -> Vec<u8> {
    let text = until_nul(text);
    match memchr::memchr(b' ', text) {
        Some(space) => [&text[..=space], trim_line_breaks(&text[space + 1..])].concat(),
        None => [b"ERR ", trim_line_breaks(text)].concat(),
    }
}

/// The part that C code would see of a string.
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

pub(crate) fn trim_line_breaks(mut text: &[u8]) -> &[u8] {
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}
