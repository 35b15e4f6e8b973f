//! Encodes Lua values as JSON text.

use super::{ARRAY_MARK, DEPTH_MAX, INT_MAX, Settings, Switch};
use crate::call::{Call, number, type_name};
use mlua::{Result, Table, Value};

pub(super) fn encode(call: &Call<'_>, value: &Value, settings: &Settings) -> Result<Value> {
    let mut encoder = Encoder { call, settings, out: Vec::with_capacity(128) };
    encoder.document(value.clone())?;
    call.string(&encoder.out)
}

/// How far an open table has been written.
enum Progress {
    Array {
        written: i64,
        length: i64,
    },
    /// The last key, or nil before the first.
    Object(Value),
}

struct Encoder<'a> {
    call: &'a Call<'a>,
    settings: &'a Settings,
    out: Vec<u8>,
}

impl Encoder<'_> {
    /// Writes one value. Open tables are kept in a `Vec`, so that nesting does not use the native stack.
    fn document(&mut self, mut value: Value) -> Result<()> {
        let mut open: Vec<(Table, Progress)> = Vec::new();
        loop {
            if let Value::Table(table) = value {
                let (bracket, progress) = match self.array_length(&table, open.len() as i64 + 1)? {
                    Some(length) => (b'[', Progress::Array { written: 0, length }),
                    None => (b'{', Progress::Object(Value::Nil)),
                };
                self.out.push(bracket);
                open.push((table, progress));
            } else {
                self.scalar(&value)?;
            }
            value = loop {
                let Some((table, progress)) = open.last_mut() else { return Ok(()) };
                if let Some(next) = self.advance(table, progress)? {
                    break next;
                }
                open.pop();
            };
        }
    }

    /// Writes the comma and key that precede the table's next value, and returns that value. At the end,
    /// closes the table and returns `None`.
    fn advance(&mut self, table: &Table, progress: &mut Progress) -> Result<Option<Value>> {
        match progress {
            Progress::Array { written, length } if written == length => self.out.push(b']'),
            Progress::Array { written, .. } => {
                self.out.extend((*written > 0).then_some(b','));
                *written += 1;
                return table.raw_get(*written).map(Some);
            }
            Progress::Object(last) => match self.call.run.next.call((table, &*last))? {
                (Value::Nil, _) => self.out.push(b'}'),
                (key, value) => {
                    self.out.extend((!last.is_nil()).then_some(b','));
                    self.key(&key)?;
                    *last = key;
                    return Ok(Some(value));
                }
            },
        }
        Ok(None)
    }

    /// Returns the table's length if it is encoded as an array, or `None` if it is encoded as an object.
    fn array_length(&self, table: &Table, depth: i64) -> Result<Option<i64>> {
        let (settings, run) = (self.settings, self.call.run);
        if depth > settings.encode_max_depth.min(DEPTH_MAX) {
            return Err(self.call.error(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        run.check_size(self.out.len())?;
        run.work(8)?;
        if let Some(metatable) = table.metatable()
            && metatable.raw_get::<bool>(ARRAY_MARK)?
        {
            return Ok(Some(table.raw_len() as i64));
        }
        let (mut count, mut greatest) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            let (Value::Integer(index @ 1..=INT_MAX), _) = pair? else { return Ok(None) };
            (count, greatest) = (count + 1, index.max(greatest));
        }
        if settings.sparse_ratio > 0
            && greatest > count * settings.sparse_ratio
            && greatest > settings.sparse_safe
        {
            return match settings.sparse_convert {
                Switch::On => Ok(None),
                Switch::Off | Switch::Null => Err(self.cannot_serialise("table", "excessively sparse array")),
            };
        }
        Ok((count > 0).then_some(greatest))
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        match (key, number(key)) {
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (_, Some(value)) => {
                self.out.push(b'"');
                self.number(value)?;
                self.out.push(b'"');
            }
            _ => return Err(self.cannot_serialise(type_name(key), "table key must be a number or string")),
        }
        self.out.push(b':');
        Ok(())
    }

    fn scalar(&mut self, value: &Value) -> Result<()> {
        match (value, number(value)) {
            (_, Some(value)) => self.number(value)?,
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (Value::Boolean(value), _) => self.out.extend_from_slice(if *value { b"true" } else { b"false" }),
            _ if value.is_nil() || value.is_null() => self.out.extend_from_slice(b"null"),
            _ => return Err(self.cannot_serialise(type_name(value), "type not supported")),
        }
        self.call.run.check_size(self.out.len())?;
        self.call.run.work(4)
    }

    fn number(&mut self, value: f64) -> Result<()> {
        if value.is_finite() {
            write_general(&mut self.out, value, self.settings.precision as usize);
            return Ok(());
        }
        self.out.extend_from_slice(match self.settings.encode_invalid_numbers {
            Switch::Off => return Err(self.cannot_serialise("number", "must not be NaN or Inf")),
            Switch::Null => b"null",
            Switch::On if value.is_nan() => b"nan",
            Switch::On if value < 0.0 => b"-inf",
            Switch::On => b"inf",
        });
        Ok(())
    }

    fn string(&mut self, mut text: &[u8]) -> Result<()> {
        self.call.run.work(text.len() / 8)?;
        self.out.push(b'"');
        while let Some(at) = text.iter().position(|byte| matches!(byte, ..0x20 | b'"' | b'\\' | b'/' | 0x7f))
        {
            self.out.extend_from_slice(&text[..at]);
            self.out.push(b'\\');
            match text[at] {
                8 => self.out.push(b'b'),
                b'\t' => self.out.push(b't'),
                b'\n' => self.out.push(b'n'),
                12 => self.out.push(b'f'),
                b'\r' => self.out.push(b'r'),
                byte @ (b'"' | b'\\' | b'/') => self.out.push(byte),
                byte => {
                    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
                    self.out.extend_from_slice(&[b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
                }
            }
            self.call.run.check_size(self.out.len())?;
            text = &text[at + 1..];
        }
        self.out.extend_from_slice(text);
        self.out.push(b'"');
        Ok(())
    }

    fn cannot_serialise(&self, kind: &str, reason: &str) -> mlua::Error {
        self.call.error(format!("Cannot serialise {kind}: {reason}"))
    }
}

/// Writes a finite number as C's `%.{precision}g` does. The precision is between 1 and 14.
fn write_general(out: &mut Vec<u8>, value: f64, precision: usize) {
    let whole = value as i64;
    if (whole as f64).to_bits() == value.to_bits() && whole.unsigned_abs() < 10_u64.pow(precision as u32) {
        out.extend_from_slice(itoa::Buffer::new().format(whole).as_bytes());
        return;
    }
    let trimmed = |digits: &str| {
        if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
            .to_owned()
    };
    let scientific = format!("{value:.*e}", precision - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let text = if (-4..precision as i32).contains(&exponent) {
        trimmed(&format!("{value:.*}", (precision as i32 - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trimmed(mantissa))
    };
    out.extend_from_slice(text.as_bytes());
}
