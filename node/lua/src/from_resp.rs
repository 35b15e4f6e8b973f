//! Converts a command's reply to a Lua value.

use crate::call::{create_list, string_of};
use crate::errors::{self, api_error};
use crate::run::Fields;
use capstan_node_resp::Resp;
use capstan_node_resp::numbers::text::parse_int;
use mlua::{Lua, Result, Value};

/// No command nests its reply this deep.
const DEPTH_MAX: usize = 64;

/// Converts the one reply in `bytes`, whose protocol is `resp`.
pub(crate) fn convert(lua: &Lua, fields: &Fields, resp: Resp, bytes: &[u8]) -> Result<Value> {
    Reader { lua, fields, resp, rest: bytes }.value(0)
}

/// Returns the value of the one reply in `bytes`, if it is an integer.
#[inline]
pub(crate) fn integer(bytes: &[u8]) -> Option<f64> {
    parse_int(bytes.strip_prefix(b":")?.strip_suffix(b"\r\n")?).map(|value| value as f64)
}

struct Reader<'a> {
    lua: &'a Lua,
    fields: &'a Fields,
    resp: Resp,
    rest: &'a [u8],
}

fn malformed() -> mlua::Error {
    api_error("The command gave no reply that a script can read")
}

impl<'a> Reader<'a> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        let (kind, line) = self.line(depth)?;
        self.value_after(kind, line, depth)
    }

    /// Takes the first line of a value, and returns its type byte and the rest of the line.
    #[inline]
    fn line(&mut self, depth: usize) -> Result<(u8, &'a [u8])> {
        let end = self.rest.iter().position(|&byte| byte == b'\r').filter(|_| depth < DEPTH_MAX);
        let (&kind, line) = self.take(end.ok_or_else(malformed)?)?.split_first().ok_or_else(malformed)?;
        Ok((kind, line))
    }

    /// Converts the value whose first line has been taken.
    fn value_after(&mut self, kind: u8, line: &[u8], depth: usize) -> Result<Value> {
        let (lua, fields) = (self.lua, self.fields);
        match kind {
            b'$' | b'*' if line == b"-1" => Ok(Value::Boolean(false)),
            b'$' => lua.create_string(self.take(length(line)?)?).map(Value::String),
            b':' => parse_int(line).map(|value| Value::Number(value as f64)).ok_or_else(malformed),
            b'+' => fields.wrap(lua, &fields.ok, line),
            b'-' => fields.wrap(lua, &fields.err, &errors::with_code(line)),
            b'_' => Ok(Value::Nil),
            b'#' => Ok(Value::Boolean(line == b"t")),
            b'(' => fields.wrap(lua, &fields.big_number, line),
            b',' => {
                let value = std::str::from_utf8(line).ok().and_then(|text| text.parse().ok());
                fields.wrap_value(lua, &fields.double, Value::Number(value.ok_or_else(malformed)?))
            }
            b'=' => self.verbatim(length(line)?),
            b'*' | b'>' => {
                let count = length(line)?;
                // In RESP3 an element can be nil, and `#` then matches Redis only if the table grows as it
                // does there.
                let reserved = if self.resp == Resp::Two { count.min(self.rest.len()) } else { 0 };
                let table = create_list(lua, reserved)?;
                for index in 1..=count {
                    match self.line(depth + 1)? {
                        (b'$', line) if line != b"-1" => {
                            table.raw_seti(index, string_of(self.take(length(line)?)?))?;
                        }
                        (kind, line) => table.raw_seti(index, self.value_after(kind, line, depth + 1)?)?,
                    }
                }
                Ok(Value::Table(table))
            }
            b'%' | b'~' => {
                let count = length(line)?;
                let table = lua.create_table_with_capacity(0, count.min(self.rest.len()))?;
                for _ in 0..count {
                    let key = self.value(depth + 1)?;
                    let value = if kind == b'%' { self.value(depth + 1)? } else { Value::Boolean(true) };
                    table.raw_set(key, value)?;
                }
                fields.wrap_value(
                    lua,
                    if kind == b'%' { &fields.map } else { &fields.set },
                    Value::Table(table),
                )
            }
            _ => Err(malformed()),
        }
    }

    fn verbatim(&mut self, length: usize) -> Result<Value> {
        let (format, text) = self.take(length)?.split_at_checked(4).ok_or_else(malformed)?;
        let table = self.lua.create_table()?;
        table.raw_set("string", self.lua.create_string(text)?)?;
        table.raw_set("format", self.lua.create_string(&format[..3])?)?;
        self.fields.wrap_value(self.lua, &self.fields.verbatim_string, Value::Table(table))
    }

    /// Takes `length` bytes and the line break after them.
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or_else(malformed)?;
        self.rest = rest.strip_prefix(b"\r\n").ok_or_else(malformed)?;
        Ok(taken)
    }
}

fn length(line: &[u8]) -> Result<usize> {
    parse_int(line).and_then(|length| usize::try_from(length).ok()).ok_or_else(malformed)
}
