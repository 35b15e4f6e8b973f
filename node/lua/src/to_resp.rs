//! Converts a script's result to a reply. Tables are read with raw access, so no Lua code runs here.

use crate::call::{number, truncate};
use crate::errors::{trim_line_breaks, until_nul};
use crate::run::Run;
use capstan_node_resp::{Reply, Resp};
use mlua::{Result, Table, Value};

/// A table nested deeper than this becomes an error inside the reply.
const DEPTH_MAX: usize = 1000;

/// Writes one value. After an error, the caller must discard the partial output.
pub(crate) fn convert(run: &Run, value: &Value, reply: &mut Reply) -> Result<()> {
    Writer { run, start: reply.len(), reply }.value(value, 0)
}

/// Writes an error reply. `text` must already include the error code.
pub(crate) fn error(reply: &mut Reply, text: &[u8]) {
    line(reply, b'-', trim_line_breaks(until_nul(text)));
}

fn line(reply: &mut Reply, kind: u8, text: &[u8]) {
    reply.raw(&[kind]);
    for (index, part) in text.split(|byte| matches!(byte, b'\r' | b'\n')).enumerate() {
        if index > 0 {
            reply.raw(b" ");
        }
        reply.raw(part);
    }
    reply.raw(b"\r\n");
}

struct Writer<'a> {
    run: &'a Run,
    reply: &'a mut Reply,
    start: usize,
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Integer(value) => self.reply.int(*value),
            Value::Number(value) => self.reply.int(truncate(*value)),
            Value::Boolean(value) if self.run.resp.get() == Resp::Three => self.reply.boolean(*value),
            Value::Boolean(true) => self.reply.int(1),
            Value::Table(_) if depth >= DEPTH_MAX || !self.run.has_stack() => {
                error(self.reply, b"ERR reached lua stack limit");
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => self.reply.null(),
        }
        // A few tables that refer to each other can expand to a reply of any size.
        self.run.check_size(self.reply.len() - self.start)?;
        self.run.work(4)
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if self.scalar(table)? {
            return Ok(());
        }
        if let Value::Table(map) = table.raw_get(&self.run.fields.map)? {
            self.reply.map(count_pairs(&map)?);
            // Not `for_each`, which counts towards Lua's 200 nested native calls.
            for pair in map.pairs::<Value, Value>() {
                let (key, value) = pair?;
                self.value(&key, depth)?;
                self.value(&value, depth)?;
            }
            return Ok(());
        }
        if let Value::Table(set) = table.raw_get(&self.run.fields.set)? {
            self.reply.set(count_pairs(&set)?);
            return set.pairs::<Value, Value>().try_for_each(|pair| self.value(&pair?.0, depth));
        }
        self.array(table, depth)
    }

    /// Writes `table` if it represents a single value, such as `{ok = ...}`. Returns whether it did.
    #[inline(never)]
    fn scalar(&mut self, table: &Table) -> Result<bool> {
        let fields = &self.run.fields;
        if let Value::String(text) = table.raw_get(&fields.err)? {
            error(self.reply, &text.as_bytes());
        } else if let Value::String(text) = table.raw_get(&fields.ok)? {
            line(self.reply, b'+', until_nul(&text.as_bytes()));
        } else if let Some(value) = number(&table.raw_get(&fields.double)?) {
            self.reply.double(value);
        } else if let Value::String(digits) = table.raw_get(&fields.big_number)? {
            let digits = digits.as_bytes();
            match self.reply.resp() {
                Resp::Three => line(self.reply, b'(', &digits),
                Resp::Two => {
                    let blank = |&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte };
                    self.reply.bulk(&digits.iter().map(blank).collect::<Vec<u8>>());
                }
            }
        } else if let Value::Table(verbatim) = table.raw_get(&fields.verbatim_string)?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            let format = format.as_bytes();
            let format = std::array::from_fn(|at| until_nul(&format).get(at).copied().unwrap_or(b' '));
            self.reply.verbatim(format, &text.as_bytes());
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Writes an array, which ends at its first nil. That is nearly always at the table's length, so the
    /// header is written first and corrected if necessary.
    fn array(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (head, length) = (self.reply.len(), table.raw_len());
        self.reply.array(length);
        let body = self.reply.len();
        for index in 1..=length {
            let element: Value = table.raw_get(index)?;
            if element.is_nil() {
                let elements = self.reply.bytes()[body..].to_vec();
                self.reply.truncate(head);
                self.reply.array(index - 1);
                self.reply.raw(&elements);
                return self.run.work(elements.len() / 64);
            }
            self.value(&element, depth)?;
        }
        Ok(())
    }
}

/// Returns the number of keys in `table`.
fn count_pairs(table: &Table) -> Result<usize> {
    let mut count = 0;
    table.for_each(|_: Value, _: Value| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}
