//! Replacements for those `string` functions that, in stock Lua, can run forever or overflow the native
//! stack.

use super::pattern::Matcher;
use crate::call::{Call, Module, type_name};
use crate::errors::{Raised, until_nul};
use mlua::{BorrowedBytes, Function, MultiValue, Result, Table, Value};

pub(super) fn install(string: &Module<'_>) -> Result<()> {
    string.define("find", find)?;
    string.define("match", first_match)?;
    let pcall: Function = string.lua.globals().raw_get("pcall")?;
    string.define("gsub", move |call| gsub(call, &pcall))?;
    string.define("rep", rep)
}

fn values<const N: usize>(offsets: [usize; N]) -> MultiValue {
    offsets.into_iter().map(|offset| Value::Number(offset as f64)).collect()
}

fn no_match() -> MultiValue {
    MultiValue::from_vec(vec![Value::Nil])
}

/// Appends the captures of a match to `out`. If there are none and `least` is 1, appends the whole match.
fn captures(
    matcher: &Matcher<'_>,
    found: (usize, usize),
    least: usize,
    mut out: MultiValue,
) -> Result<MultiValue> {
    for index in 0..matcher.capture_count().max(least) {
        out.push_back(matcher.capture(index, found)?);
    }
    Ok(out)
}

/// Returns the subject, the pattern and the start offset for `find` and `match`.
fn operands(call: &Call<'_>) -> Result<(BorrowedBytes, BorrowedBytes, usize)> {
    let (subject, pattern) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let (first, length) = (call.integer_or(3, 1)?, subject.len() as i64);
    let from = if first < 0 { first + length } else { first - 1 };
    Ok((subject, pattern, from.clamp(0, length) as usize))
}

/// Searches once, and calls `results` to build the return values from the match.
fn matched(
    call: &Call<'_>,
    subject: &[u8],
    pattern: &[u8],
    from: usize,
    results: impl FnOnce(&Matcher<'_>, (usize, usize)) -> Result<MultiValue>,
) -> Result<MultiValue> {
    let anchored = pattern.strip_prefix(b"^");
    let mut matcher = Matcher::new(call, subject, anchored.unwrap_or(pattern));
    let found = match anchored {
        Some(_) => matcher.match_at(from)?.map(|end| (from, end)),
        None => matcher.search(from)?,
    };
    found.map_or_else(|| Ok(no_match()), |found| results(&matcher, found))
}

fn find(call: &Call<'_>) -> Result<MultiValue> {
    let (subject, pattern, from) = operands(call)?;
    let is_plain = !matches!(call.get(4), None | Some(Value::Nil | Value::Boolean(false)));
    if is_plain || !until_nul(&pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        let found = memchr::memmem::find(&subject[from..], &pattern);
        call.run.work(found.unwrap_or(subject.len() - from) / 64)?;
        return Ok(found.map_or_else(no_match, |at| values([from + at + 1, from + at + pattern.len()])));
    }
    matched(call, &subject, &pattern, from, |matcher, found| {
        captures(matcher, found, 0, values([found.0 + 1, found.1]))
    })
}

fn first_match(call: &Call<'_>) -> Result<MultiValue> {
    let (subject, pattern, from) = operands(call)?;
    matched(call, &subject, &pattern, from, |matcher, found| captures(matcher, found, 1, MultiValue::new()))
}

/// Runs one step of `gmatch`: `search(subject, pattern, offset)` returns the next offset and the captures, or
/// no values.
pub(super) fn search(call: &Call<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let mut matcher = Matcher::new(call, &subject, &pattern);
    match matcher.search(call.integer(3)? as usize)? {
        Some((start, end)) => captures(&matcher, (start, end), 1, values([end.max(start + 1)])),
        None => Ok(MultiValue::new()),
    }
}

enum Replacement<'a> {
    Template(BorrowedBytes),
    Table(&'a Table),
    Function(&'a Value),
}

fn gsub(call: &Call<'_>, pcall: &Function) -> Result<(Value, Value)> {
    let (subject, pattern) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let most = call.integer_or(4, i64::MAX)?;
    let replacement = match (call.get(3), call.to_text(3)?) {
        (_, Some(template)) => Replacement::Template(template.as_bytes()),
        (Some(Value::Table(table)), _) => Replacement::Table(table),
        (Some(function @ Value::Function(_)), _) => Replacement::Function(function),
        _ => return Err(call.bad_argument(3, "string/function/table expected")),
    };
    let anchored = pattern.strip_prefix(b"^");
    let mut matcher = Matcher::new(call, &subject, anchored.unwrap_or(&pattern));
    let mut out = Output { call, bytes: Vec::new() };
    let (mut at, mut copied, mut count) = (0, 0, 0);
    while count < most && at <= subject.len() {
        let end = matcher.match_at(at)?;
        if let Some(end) = end {
            count += 1;
            out.push(&subject[copied..at])?;
            copied = end;
            let whole = &subject[at..end];
            match &replacement {
                Replacement::Template(template) => out.expand(template, &matcher, (at, end), whole)?,
                Replacement::Table(table) => {
                    let key = matcher.capture(0, (at, end))?;
                    out.substitute(whole, || table.get(key))?;
                }
                Replacement::Function(function) => {
                    let arguments =
                        captures(&matcher, (at, end), 1, MultiValue::from_vec(vec![(*function).clone()]))?;
                    out.substitute(whole, || call_back(call, pcall, arguments))?;
                }
            }
        }
        at = end.unwrap_or(at).max(at + 1);
        if anchored.is_some() {
            break;
        }
    }
    out.push(&subject[copied..])?;
    Ok((call.string(&out.bytes)?, Value::Number(count as f64)))
}

/// Calls a script's function through Lua's `pcall`, because mlua would turn its error value into a string.
fn call_back(call: &Call<'_>, pcall: &Function, arguments: MultiValue) -> Result<Value> {
    match pcall.call::<(bool, Value)>(arguments)? {
        (true, value) => Ok(value),
        (false, Value::Error(error)) => Err(*error),
        (false, error) => {
            call.run.thrown.set(error);
            Err(Raised::Thrown.into())
        }
    }
}

/// The result of `gsub` so far.
struct Output<'a> {
    call: &'a Call<'a>,
    bytes: Vec<u8>,
}

impl Output<'_> {
    fn push(&mut self, bytes: &[u8]) -> Result<()> {
        let run = self.call.run;
        run.check_size(run.buffered_bytes.get() + self.bytes.len() + bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        run.work(1 + bytes.len() / 64)
    }

    fn expand(
        &mut self,
        mut template: &[u8],
        matcher: &Matcher<'_>,
        found: (usize, usize),
        whole: &[u8],
    ) -> Result<()> {
        while let Some(escape) = memchr::memchr(b'%', template) {
            self.push(&template[..escape])?;
            // After a final `%`, Lua reads the string's terminator.
            match template.get(escape + 1).copied().unwrap_or(0) {
                b'0' => self.push(whole)?,
                digit @ b'1'..=b'9' => {
                    self.substitute(whole, || matcher.capture(usize::from(digit - b'1'), found))?
                }
                other => self.push(&[other])?,
            }
            template = template.get(escape + 2..).unwrap_or_default();
        }
        self.push(template)
    }

    /// Appends the value that `produce` returns. `produce` may run script code, including a nested `gsub`.
    fn substitute(&mut self, whole: &[u8], produce: impl FnOnce() -> Result<Value>) -> Result<()> {
        let run = self.call.run;
        if !run.has_stack() {
            return Err(self.call.error("C stack overflow"));
        }
        let held = run.buffered_bytes.replace(run.buffered_bytes.get() + self.bytes.len());
        let value = produce();
        run.buffered_bytes.set(held);
        match value? {
            Value::Nil | Value::Boolean(false) => self.push(whole),
            value => {
                let kind = type_name(&value);
                let text = self.call.lua.coerce_string(value)?;
                let text =
                    text.ok_or_else(|| self.call.error(format!("invalid replacement value (a {kind})")))?;
                self.push(&text.as_bytes())
            }
        }
    }
}

fn rep(call: &Call<'_>) -> Result<Value> {
    let text = call.text(1)?.as_bytes();
    let count = usize::try_from(call.integer(2)?).unwrap_or(0);
    let size = text.len().saturating_mul(count);
    call.run.check_size(size.saturating_add(call.lua.used_memory()))?;
    call.run.work(size / 64)?;
    call.string(&text.repeat(if size == 0 { 0 } else { count }))
}
