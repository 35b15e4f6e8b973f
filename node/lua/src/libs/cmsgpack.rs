//! `cmsgpack`: MessagePack without the binary and extension types, as in Redis.

use crate::call::{Call, Module, STACK_VALUES_MAX, number};
use crate::run::Run;
use mlua::{MultiValue, Result, Table, Value};

/// Tables nested deeper than this are packed as nil, which also breaks cycles.
const PACK_DEPTH_MAX: usize = 16;
const UNPACK_DEPTH_MAX: usize = 1000;

pub(super) fn install(module: &Module<'_>) -> Result<()> {
    module.define("pack", pack)?;
    module.define("unpack", |call| unpack(call, 0, 0))?;
    module.define("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?))?;
    module.define("unpack_limit", |call| unpack(call, call.integer(2)?, call.integer_or(3, 0)?))?;
    module.table.raw_set("_NAME", "cmsgpack")?;
    module.table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")
}

fn pack(call: &Call<'_>) -> Result<Value> {
    if call.count() == 0 {
        return Err(call.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { run: call.run, out: Vec::with_capacity(64) };
    call.values.iter().try_for_each(|value| packer.value(value, 0))?;
    call.string(&packer.out)
}

struct Packer<'a> {
    run: &'a Run,
    out: Vec<u8>,
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            Value::Boolean(value) => self.out.push(0xc2 + u8::from(*value)),
            Value::Integer(value) => self.integer(*value),
            Value::Number(value) if *value == 0.0 => self.integer(0),
            Value::Number(value) if f64::from(*value as f32) == *value => {
                self.tagged(0xca, u64::from((*value as f32).to_bits()), 4);
            }
            Value::Number(value) => self.tagged(0xcb, value.to_bits(), 8),
            Value::String(text) => {
                let text = text.as_bytes();
                match text.len() as u64 {
                    length @ ..32 => self.out.push(0xa0 | length as u8),
                    length @ 32..0x100 => self.tagged(0xd9, length, 1),
                    length => self.long_head(0xda, length),
                }
                self.out.extend_from_slice(&text);
            }
            Value::Table(table) if depth < PACK_DEPTH_MAX => self.table(table, depth + 1)?,
            _ => self.out.push(0xc0),
        }
        self.run.check_size(self.out.len())?;
        self.run.work(4)
    }

    fn integer(&mut self, value: i64) {
        let (tag, size) = match value {
            -32..0x80 => return self.out.push(value as u8),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.tagged(tag, value as u64, size);
    }

    /// Packs a table: as an array if its keys are exactly 1 to n, and otherwise as a map.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (mut count, mut greatest) = (0, 0);
        table.for_each(|key: Value, _: Value| {
            count += 1;
            greatest = match key {
                Value::Integer(index @ 1..) => greatest.max(index as u64),
                _ => u64::MAX,
            };
            Ok(())
        })?;
        let (short_tag, long_tag) = if greatest == count { (0x90, 0xdc) } else { (0x80, 0xde) };
        match count {
            ..16 => self.out.push(short_tag | count as u8),
            _ => self.long_head(long_tag, count),
        }
        if greatest == count {
            return (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        table.for_each(|key: Value, value: Value| {
            self.value(&key, depth)?;
            self.value(&value, depth)
        })
    }

    /// Writes `tag` and a 16-bit length, or `tag + 1` and a 32-bit length.
    fn long_head(&mut self, tag: u8, length: u64) {
        if length < 0x1_0000 { self.tagged(tag, length, 2) } else { self.tagged(tag + 1, length, 4) }
    }

    fn tagged(&mut self, tag: u8, bits: u64, size: usize) {
        self.out.push(tag);
        self.out.extend_from_slice(&bits.to_be_bytes()[8 - size..]);
    }
}

/// Unpacks values. If `limit` and `offset` are both 0, returns all values. Otherwise the first result is the
/// next offset, or -1 at the end of the input.
fn unpack(call: &Call<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = call.text(1)?.as_bytes();
    let length = input.len();
    if offset < 0 || limit < 0 {
        return Err(
            call.error(format!("Invalid request to unpack with offset of {offset} and limit of {length}."))
        );
    }
    let Some(rest) = input.get(offset as usize..) else {
        return Err(call.error(format!("Start offset {offset} greater than input length {length}.")));
    };
    let wants_all = limit == 0 && offset == 0;
    let (mut unpacker, mut values) = (Unpacker { call, rest }, MultiValue::new());
    call.run.unmetered(call.lua, rest.len(), || {
        while !unpacker.rest.is_empty() && (wants_all || values.len() < limit as usize) {
            // Count stack slots as Redis does: the input, the returned offset and the values, but not the
            // other arguments.
            if 1 + usize::from(!wants_all) + values.len() >= STACK_VALUES_MAX {
                return Err(call.error(
                    "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
                ));
            }
            values.push_back(unpacker.value(0)?);
        }
        Ok(())
    })?;
    if !wants_all {
        let left = unpacker.rest.len();
        values.push_front(Value::Number(if left == 0 { -1.0 } else { (length - left) as f64 }));
    }
    Ok(values)
}

struct Unpacker<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        self.call.run.work(4)?;
        let tag = self.unsigned(1)? as u8;
        let count = match tag {
            0x80..=0x9f => u64::from(tag & 15),
            0xdc..=0xdf => self.unsigned(2 << (tag & 1))?,
            _ => return self.scalar(tag),
        };
        if depth == UNPACK_DEPTH_MAX || !self.call.run.has_stack() {
            return Err(self.call.error("stack overflow (too many nested data structures in input)"));
        }
        let table = if matches!(tag, 0x90..=0xdd) {
            self.array(count, depth + 1)
        } else {
            self.map(count, depth + 1)
        };
        table.map(Value::Table)
    }

    /// Reads an array without reserving capacity: `#` of an array with a nil depends on how the table grew,
    /// and must match Redis.
    fn array(&mut self, count: u64, depth: usize) -> Result<Table> {
        let table = self.call.lua.create_table()?;
        for index in 1..=count as usize {
            table.raw_seti(index, self.value(depth)?)?;
        }
        Ok(table)
    }

    fn map(&mut self, count: u64, depth: usize) -> Result<Table> {
        let table = self.call.lua.create_table()?;
        for _ in 0..count {
            let (key, value) = (self.value(depth)?, self.value(depth)?);
            if key.is_nil() || number(&key).is_some_and(f64::is_nan) {
                return Err(self.call.error(if key.is_nil() {
                    "table index is nil"
                } else {
                    "table index is NaN"
                }));
            }
            table.raw_set(key, value)?;
        }
        Ok(table)
    }

    #[inline(never)]
    fn scalar(&mut self, tag: u8) -> Result<Value> {
        Ok(Value::Number(match tag {
            0xc0 => return Ok(Value::Nil),
            0xc2 | 0xc3 => return Ok(Value::Boolean(tag == 0xc3)),
            0xa0..=0xbf => return self.call.string(self.take(usize::from(tag & 31))?),
            0xd9..=0xdb => {
                let length = self.unsigned(1 << (tag - 0xd9))?;
                return self.call.string(self.take(length as usize)?);
            }
            ..0x80 | 0xe0.. => f64::from(tag as i8),
            0xca => f64::from(f32::from_bits(self.unsigned(4)? as u32)),
            0xcb => f64::from_bits(self.unsigned(8)?),
            // Redis reads a number of 2^63 or more as negative.
            0xcc..=0xcf => self.unsigned(1 << (tag - 0xcc))? as i64 as f64,
            0xd0..=0xd3 => {
                let size = 1 << (tag - 0xd0);
                (((self.unsigned(size)? << (64 - 8 * size)) as i64) >> (64 - 8 * size)) as f64
            }
            _ => return Err(self.call.error("Bad data format in input.")),
        }))
    }

    fn unsigned(&mut self, size: usize) -> Result<u64> {
        Ok(self.take(size)?.iter().fold(0, |bits, byte| (bits << 8) | u64::from(*byte)))
    }

    fn take(&mut self, size: usize) -> Result<&'a [u8]> {
        let (taken, rest) =
            self.rest.split_at_checked(size).ok_or_else(|| self.call.error("Missing bytes in input."))?;
        self.rest = rest;
        Ok(taken)
    }
}
