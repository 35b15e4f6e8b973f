//! Redis' compressed chunk: the first sample, the encoder's state after the last one, and a string of Gorilla
//! codes. Bits fill the string from the lowest bit of its first byte.
//!
//! Each sample after the first has two codes. In the first, up to six one-bits select the width of a signed
//! delta of deltas, and a zero-bit ends fewer than six. The second is the XOR with the previous value: 0 if
//! there is no difference, 1 0 before the bits in the previous window, or 1 1 before a new window and its
//! bits.

use super::{Chunk, INCONSISTENT};
use crate::samples::{Sample, bits};
use capstan_node_datatype::rdb::FormatError;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{read_text, read_unsigned, write_text, write_unsigned};

/// The width of a delta of deltas, by the number of one-bits before it.
const TIME_WIDTHS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];
const ONES_MAX: u32 = 6;
/// The widths of a window's two fields: its leading zeros, and its length minus one.
const LEADING_BITS: u32 = 5;
const LENGTH_BITS: u32 = 6;

/// The part of an XOR that is stored, given by the numbers of zero-bits around it.
#[derive(Clone, Copy)]
struct Window {
    leading: u32,
    trailing: u32,
}

impl Default for Window {
    fn default() -> Self {
        Self { leading: 32, trailing: 32 }
    }
}

impl Window {
    fn len(self) -> u32 {
        64 - self.leading - self.trailing
    }
}

/// What the codes of the next sample refer to.
#[derive(Clone, Copy, Default)]
struct State {
    time: u64,
    delta: u64,
    value: u64,
    window: Window,
}

/// The lowest `width` bits of `bits`.
#[derive(Clone, Copy, Default)]
struct Field {
    bits: u64,
    width: u32,
}

impl State {
    /// Moves on to `sample`, and returns its codes.
    fn encode(&mut self, sample: Sample) -> [Field; 4] {
        let delta = sample.time.wrapping_sub(self.time);
        let [time_prefix, time] = time_code(delta.wrapping_sub(self.delta));
        let [value_prefix, value] = self.value_code(sample.value.to_bits() ^ self.value);
        (self.time, self.delta, self.value) = (sample.time, delta, sample.value.to_bits());
        [time_prefix, time, value_prefix, value]
    }

    fn value_code(&mut self, xor: u64) -> [Field; 2] {
        if xor == 0 {
            return [Field { bits: 0, width: 1 }, Field::default()];
        }
        let leading = xor.leading_zeros().min((1 << LEADING_BITS) - 1);
        let (old, new) = (self.window, Window { leading, trailing: xor.trailing_zeros() });
        let fits = new.leading >= old.leading && new.trailing >= old.trailing;
        let prefix = if fits && old.len() < LEADING_BITS + LENGTH_BITS + new.len() {
            Field { bits: 0b01, width: 2 }
        } else {
            self.window = new;
            let window = leading | (new.len() - 1) << LEADING_BITS;
            Field { bits: u64::from(0b11 | window << 2), width: 2 + LEADING_BITS + LENGTH_BITS }
        };
        [prefix, Field { bits: xor >> self.window.trailing, width: self.window.len() }]
    }

    /// Moves on to the next sample of `codes`.
    fn decode(&mut self, codes: &mut Codes<'_>) -> Option<()> {
        let mut ones = 0;
        while ones < ONES_MAX && codes.take(1)? == 1 {
            ones += 1;
        }
        let width = TIME_WIDTHS[ones as usize];
        self.delta = self.delta.wrapping_add(sign_extended(codes.take(width)?, width));
        self.time = self.time.wrapping_add(self.delta);
        if codes.take(1)? == 1 {
            if codes.take(1)? == 1 {
                let (leading, len) = (codes.take(LEADING_BITS)? as u32, codes.take(LENGTH_BITS)? as u32 + 1);
                self.window = Window { leading, trailing: 64_u32.checked_sub(leading + len)? };
            }
            self.value ^= codes.take(self.window.len())? << self.window.trailing;
        }
        Some(())
    }
}

fn time_code(change: u64) -> [Field; 2] {
    let fits = |ones: &u32| sign_extended(change, TIME_WIDTHS[*ones as usize]) == change;
    let ones = (0..ONES_MAX).find(fits).unwrap_or(ONES_MAX);
    let width = TIME_WIDTHS[ones as usize];
    let prefix = Field { bits: bits::mask(ones), width: ONES_MAX.min(ones + 1) };
    [prefix, Field { bits: change & bits::mask(width), width }]
}

/// Interprets the lowest `width` bits as a number in two's complement.
fn sign_extended(bits: u64, width: u32) -> u64 {
    bits.cast_signed().unbounded_shl(64 - width).unbounded_shr(64 - width).cast_unsigned()
}

#[derive(Default)]
pub(super) struct Encoder {
    count: u64,
    first: State,
    last: State,
    words: Vec<u64>,
    used_bits: usize,
}

impl Encoder {
    fn append(&mut self, field: Field) {
        let (index, offset) = (self.used_bits / 64, self.used_bits as u32 % 64);
        self.used_bits += field.width as usize;
        self.words.resize(self.used_bits.div_ceil(64), 0);
        let parts = [field.bits << offset, field.bits.unbounded_shr(64 - offset)];
        self.words[index..].iter_mut().zip(parts).for_each(|(word, part)| *word |= part);
    }
}

impl Chunk for Encoder {
    fn push(&mut self, sample: Sample, capacity: usize) -> bool {
        if self.count == 0 {
            self.first = State { time: sample.time, value: sample.value.to_bits(), ..State::default() };
            self.last = self.first;
        } else {
            let mut next = self.last;
            let fields = next.encode(sample);
            if self.used_bits + fields.iter().map(|field| field.width as usize).sum::<usize>() > capacity * 8
            {
                return false;
            }
            fields.into_iter().for_each(|field| self.append(field));
            self.last = next;
        }
        self.count += 1;
        true
    }

    fn used_bytes(&self) -> usize {
        self.words.len() * 8
    }

    fn write(self, size: usize, out: &mut Vec<u8>) {
        let Self { count, first, last, words, used_bits } = self;
        let head = [size as u64, count, used_bits as u64, first.value, first.time];
        let state =
            [last.time, last.delta, last.value, last.window.leading.into(), last.window.trailing.into()];
        head.into_iter().chain(state).for_each(|number| write_unsigned(out, number));
        // Redis appends with a bitwise OR, so the unused bits must be zero.
        let mut bytes = Vec::from_iter(words.into_iter().flat_map(u64::to_le_bytes));
        bytes.resize(size, 0);
        write_text(out, &bytes);
    }
}

/// A cursor in the string of a chunk.
struct Codes<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl Codes<'_> {
    fn take(&mut self, width: u32) -> Option<u64> {
        let start = self.position;
        self.position += width as usize;
        (self.position.div_ceil(8) <= self.bytes.len()).then(|| bits::read(self.bytes, start, width))
    }
}

/// Reads a chunk, and calls `each` with its samples. Like Redis, it decodes as many samples as the chunk
/// counts, and ignores the bits after them and the stored state.
pub(super) fn read(
    input: &mut Input<'_>,
    mut each: impl FnMut(Sample) -> Result<(), FormatError>,
) -> Result<(), FormatError> {
    let mut numbers = [0; 10];
    for number in &mut numbers {
        *number = read_unsigned(input)?;
    }
    let [_size, count, _used_bits, value, time, ..] = numbers;
    let bytes = read_text(input)?;
    let (mut state, mut codes) =
        (State { time, value, ..State::default() }, Codes { bytes: &bytes, position: 0 });
    for index in 0..count {
        if index > 0 {
            state.decode(&mut codes).ok_or(INCONSISTENT)?;
        }
        each(Sample { time: state.time, value: f64::from_bits(state.value) })?;
    }
    Ok(())
}
