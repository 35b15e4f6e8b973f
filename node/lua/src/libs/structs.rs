//! `struct`: packs values into binary strings by a format, with the sizes of a little-endian 64-bit machine.

use crate::call::{Call, Module, STACK_VALUES_MAX, number, truncate};
use crate::errors::until_nul;
use mlua::{MultiValue, Result, Value};

const INTEGER_SIZE_MAX: usize = 32;

pub(super) fn install(module: &Module<'_>) -> Result<()> {
    module.define("pack", pack)?;
    module.define("unpack", unpack)?;
    module.define("size", size)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    /// `cN`. A size of 0 means the whole string when packing, and the preceding value when unpacking.
    Characters,
    /// `s`: a NUL-terminated string.
    Terminated,
}

struct Item {
    kind: Kind,
    size: usize,
    /// The number of padding bytes that precede the item to align it.
    gap: usize,
}

/// The part of a format that is still to be read, and the settings so far.
struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Call<'a>, text: &'a [u8]) -> Self {
        Self { call, rest: until_nul(text), is_big_endian: false, alignment: 1 }
    }

    /// Returns the next item of the format, aligned for the data offset `offset`.
    fn next(&mut self, offset: usize) -> Result<Option<Item>> {
        while let Some((&option, rest)) = self.rest.split_first() {
            self.call.run.work(1)?;
            self.rest = rest;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.integer_size()?),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Double, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Characters, self.count(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.control(option)?;
                    continue;
                }
            };
            let mask = if kind == Kind::Characters { 0 } else { size.min(self.alignment).saturating_sub(1) };
            return Ok(Some(Item { kind, size, gap: (mask + 1 - (offset & mask)) & mask }));
        }
        Ok(None)
    }

    fn control(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'>' | b'<' => self.is_big_endian = option == b'>',
            b'!' => {
                self.alignment = self.count(8)?;
                if !self.alignment.is_power_of_two() {
                    return Err(self.call.error(format!("alignment {} is not a power of 2", self.alignment)));
                }
            }
            _ => {
                return Err(self
                    .call
                    .bad_argument(1, &format!("invalid format option '{}'", char::from(option))));
            }
        }
        Ok(())
    }

    fn count(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) =
            self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let count = digits
            .iter()
            .try_fold(0_i32, |sum, digit| sum.checked_mul(10)?.checked_add(i32::from(digit - b'0')));
        count.map(|count| count as usize).ok_or_else(|| self.call.error("integral size overflow"))
    }

    fn integer_size(&mut self) -> Result<usize> {
        match self.count(4)? {
            size @ ..=INTEGER_SIZE_MAX => Ok(size),
            size => Err(self
                .call
                .error(format!("integral size {size} is larger than limit of {INTEGER_SIZE_MAX}"))),
        }
    }

    /// Appends the low `size` bytes of `bits`, and zeros for those beyond the eighth.
    fn write(&self, out: &mut Vec<u8>, bits: u64, size: usize) {
        let start = out.len();
        out.extend(bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(size));
        if self.is_big_endian {
            out[start..].reverse();
        }
    }

    /// Returns the low 64 bits of the integer in `bytes`.
    fn read(&self, bytes: &[u8]) -> u64 {
        let shift_in = |bits: u64, byte: &u8| (bits << 8) | u64::from(*byte);
        if self.is_big_endian { bytes.iter().fold(0, shift_in) } else { bytes.iter().rev().fold(0, shift_in) }
    }
}

fn pack(call: &Call<'_>) -> Result<Value> {
    let text = call.text(1)?.as_bytes();
    let (mut format, mut out, mut n) = (Format::new(call, &text), Vec::new(), 1);
    while let Some(Item { kind, size, gap }) = format.next(out.len())? {
        out.resize(out.len() + gap, 0);
        n += usize::from(kind != Kind::Padding);
        if n > call.count() {
            let wanted =
                if matches!(kind, Kind::Characters | Kind::Terminated) { "string" } else { "number" };
            return Err(call.bad_argument(n, &format!("{wanted} expected, got nil")));
        }
        match kind {
            Kind::Signed | Kind::Unsigned => {
                let value = call.number(n)?;
                format.write(&mut out, if value < 0.0 { truncate(value) as u64 } else { value as u64 }, size);
            }
            Kind::Float => format.write(&mut out, u64::from((call.number(n)? as f32).to_bits()), size),
            Kind::Double => format.write(&mut out, call.number(n)?.to_bits(), size),
            Kind::Padding => out.push(0),
            Kind::Characters | Kind::Terminated => {
                let text = call.text(n)?.as_bytes();
                let wanted = text.get(..if size == 0 { text.len() } else { size });
                out.extend_from_slice(wanted.ok_or_else(|| call.bad_argument(n + 1, "string too short"))?);
                out.extend((kind == Kind::Terminated).then_some(0));
            }
        }
        call.run.check_size(out.len())?;
    }
    call.string(&out)
}

fn unpack(call: &Call<'_>) -> Result<MultiValue> {
    let (text, data) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let at = (call.integer_or(3, 1)? as usize).checked_sub(1);
    let mut at = at.ok_or_else(|| call.bad_argument(3, "offset must be 1 or greater"))?;
    let (mut format, mut values) = (Format::new(call, &text), MultiValue::new());
    while let Some(Item { kind, mut size, gap }) = format.next(at)? {
        let too_short = || call.bad_argument(2, "data string too short");
        at = at.saturating_add(gap);
        let rest = data.get(at..).ok_or_else(too_short)?;
        if kind == Kind::Terminated {
            size = memchr::memchr(0, rest).ok_or_else(|| call.error("unfinished string in data"))? + 1;
        } else if kind == Kind::Characters && size == 0 {
            let previous = match values.pop_back().unwrap_or_default() {
                text @ Value::String(_) => call.lua.coerce_number(text)?,
                other => number(&other),
            };
            size =
                truncate(previous.ok_or_else(|| call.error("format 'c0' needs a previous size"))?) as usize;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        at += size;
        // Count two more stack slots: the next value, and the offset that is returned last.
        if call.count() + values.len() + 2 > STACK_VALUES_MAX {
            return Err(call.error("stack overflow (too many results)"));
        }
        values.push_back(match kind {
            Kind::Signed => {
                let unused = 64 - 8 * size.clamp(1, 8);
                Value::Number((((format.read(bytes) << unused) as i64) >> unused) as f64)
            }
            Kind::Unsigned => Value::Number(format.read(bytes) as f64),
            Kind::Float => Value::Number(f64::from(f32::from_bits(format.read(bytes) as u32))),
            Kind::Double => Value::Number(f64::from_bits(format.read(bytes))),
            Kind::Padding => continue,
            Kind::Characters => call.string(bytes)?,
            Kind::Terminated => call.string(&bytes[..size - 1])?,
        });
    }
    values.push_back(Value::Number(at as i64 as f64 + 1.0));
    Ok(values)
}

fn size(call: &Call<'_>) -> Result<Value> {
    let text = call.text(1)?.as_bytes();
    let (mut format, mut total) = (Format::new(call, &text), 0);
    while let Some(Item { kind, size, gap }) = format.next(total)? {
        match (kind, size) {
            (Kind::Terminated, _) => return Err(call.bad_argument(1, "option 's' has no fixed size")),
            (Kind::Characters, 0) => return Err(call.bad_argument(1, "option 'c0' has no fixed size")),
            _ => total += gap + size,
        }
    }
    Ok(Value::Number(total as f64))
}
