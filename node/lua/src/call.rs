//! One call of a native function from Lua: its arguments, with the checks and messages of Lua's own
//! libraries.

use crate::errors::{self, Raised};
use crate::run::Run;
use bstr::BStr;
use mlua::{Either, IntoLua, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};
use std::rc::Rc;

/// Maximum number of arguments and results of a native function that returns many values, as in Redis.
pub(crate) const STACK_VALUES_MAX: usize = 8000;
/// Maximum number of arguments of a native function. It leaves mlua room below the stack limit that
/// `build.rs` sets.
const ARGUMENTS_MAX: usize = 9000;
/// [`string_of`] checks strings of up to this many bytes for UTF-8. For longer ones it would not pay.
const CHECKED_STRING_BYTES_MAX: usize = 256;

/// The context and arguments of a call to a native function. Arguments are counted from 1, as in Lua's
/// messages.
pub(crate) struct Call<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) run: &'a Run,
    pub(crate) values: MultiValue,
}

/// A table that is being filled with native functions.
pub(crate) struct Module<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) run: &'a Rc<Run>,
    pub(crate) table: Table,
}

impl<'a> Module<'a> {
    pub(crate) fn new(lua: &'a Lua, run: &'a Rc<Run>) -> Result<Self> {
        Ok(Self { lua, run, table: lua.create_table()? })
    }

    pub(crate) fn define<R: IntoLuaMulti + 'static>(
        &self,
        name: &str,
        function: impl Fn(&Call<'_>) -> Result<R> + 'static,
    ) -> Result<()> {
        // Boxed, so that mlua's glue is compiled once for each result type and not for each function.
        self.define_boxed(name, Box::new(function))
    }

    fn define_boxed<R: IntoLuaMulti + 'static>(&self, name: &str, function: Native<R>) -> Result<()> {
        let run = Rc::clone(self.run);
        let function = self.lua.create_function(move |lua, values| {
            let call = Call { lua, run: &run, values };
            // From 10,000 arguments on, mlua reads Lua's pseudo-indices, such as the registry, in place of
            // the first ones.
            if call.count() > ARGUMENTS_MAX {
                return Err(call.error(format!("too many arguments (the limit is {ARGUMENTS_MAX})")));
            }
            function(&call)
        })?;
        self.table.raw_set(name, function)
    }
}

type Native<R> = Box<dyn Fn(&Call<'_>) -> Result<R>>;

impl Call<'_> {
    pub(crate) fn count(&self) -> usize {
        self.values.len()
    }

    /// Returns argument `n`, or `None` if there are fewer arguments.
    pub(crate) fn get(&self, n: usize) -> Option<&Value> {
        self.values.get(n - 1)
    }

    /// Returns whether argument `n` is present and not nil.
    pub(crate) fn has(&self, n: usize) -> bool {
        self.get(n).is_some_and(|value| !value.is_nil())
    }

    /// Returns argument `n` as a number, or `None` unless it is a number or a numeric string.
    pub(crate) fn to_number(&self, n: usize) -> Result<Option<f64>> {
        match self.get(n) {
            Some(text @ Value::String(_)) => self.lua.coerce_number(text.clone()),
            other => Ok(other.and_then(number)),
        }
    }

    pub(crate) fn number(&self, n: usize) -> Result<f64> {
        self.to_number(n)?.ok_or_else(|| self.expected(n, "number"))
    }

    pub(crate) fn integer(&self, n: usize) -> Result<i64> {
        self.number(n).map(truncate)
    }

    pub(crate) fn integer_or(&self, n: usize, default: i64) -> Result<i64> {
        if self.has(n) { self.integer(n) } else { Ok(default) }
    }

    /// Returns argument `n` as a string, or `None` unless it is a string or a number.
    pub(crate) fn to_text(&self, n: usize) -> Result<Option<LuaString>> {
        match self.get(n) {
            Some(Value::String(text)) => Ok(Some(text.clone())),
            Some(other) => self.lua.coerce_string(other.clone()),
            None => Ok(None),
        }
    }

    pub(crate) fn text(&self, n: usize) -> Result<LuaString> {
        self.to_text(n)?.ok_or_else(|| self.expected(n, "string"))
    }

    /// Creates an error whose message begins with the caller's source position.
    #[cold]
    pub(crate) fn error(&self, text: impl AsRef<str>) -> mlua::Error {
        let prefix = errors::position_at(self.lua, 1).map(|position| position.prefix).unwrap_or_default();
        Raised::Text(prefix + text.as_ref()).into()
    }

    /// Creates an error about argument `n`. The message uses the name by which the script called the
    /// function.
    #[cold]
    pub(crate) fn bad_argument(&self, n: usize, text: &str) -> mlua::Error {
        let (name, is_method) = self
            .lua
            .inspect_stack(0, |frame| {
                let names = frame.names();
                (names.name.map(String::from), names.name_what == Some("method"))
            })
            .unwrap_or_default();
        let name = name.as_deref().unwrap_or("?");
        if is_method && n == 1 {
            return self.error(format!("calling '{name}' on bad self ({text})"));
        }
        self.error(format!("bad argument #{} to '{name}' ({text})", n.saturating_sub(usize::from(is_method))))
    }

    #[cold]
    pub(crate) fn expected(&self, n: usize, wanted: &str) -> mlua::Error {
        self.bad_argument(n, &format!("{wanted} expected, got {}", self.get(n).map_or("no value", type_name)))
    }

    pub(crate) fn string(&self, bytes: &[u8]) -> Result<Value> {
        self.lua.create_string(bytes).map(Value::String)
    }
}

/// Returns the value of a Lua number. mlua presents whole numbers as integers, though Lua 5.1 has only
/// doubles.
pub(crate) fn number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(value) => Some(value as f64),
        Value::Number(value) => Some(value),
        _ => None,
    }
}

/// Drops the fraction. A value out of range becomes `i64::MIN`, as in Redis on x86-64.
pub(crate) fn truncate(value: f64) -> i64 {
    if value.abs() < i64::MAX as f64 { value as i64 } else { i64::MIN }
}

/// Creates a table for `length` non-nil elements. It gets the capacity that appending them one by one gives
/// in Redis, because `#` depends on the capacity once a script has set an element to nil.
pub(crate) fn create_list(lua: &Lua, length: usize) -> Result<Table> {
    lua.create_table_with_capacity(list_capacity(length), 0)
}

/// Like [`create_list`], but fills the table with the strings that `element` returns for the indices from 0.
#[inline]
pub(crate) fn create_string_list<'a>(
    lua: &Lua,
    length: usize,
    element: impl Fn(usize) -> &'a [u8],
) -> Result<Table> {
    // mlua takes the capacity from the number of values, so the list is padded with nil.
    let padded = (0..list_capacity(length)).map(|index| (index < length).then(|| string_of(element(index))));
    lua.create_sequence_from(padded)
}

/// Returns `bytes` in the form that mlua stores in a table most cheaply. It pushes a `&str` directly onto
/// Lua's stack, but creates and drops a handle for any other string.
#[inline]
pub(crate) fn string_of(bytes: &[u8]) -> impl IntoLua {
    let text = (bytes.len() <= CHECKED_STRING_BYTES_MAX).then(|| std::str::from_utf8(bytes).ok()).flatten();
    text.map_or(Either::Right(BStr::new(bytes)), Either::Left)
}

const fn list_capacity(length: usize) -> usize {
    if length == 0 { 0 } else { length.next_power_of_two() }
}

/// Returns the name that Lua's `type` function would return.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}
