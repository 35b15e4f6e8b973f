//! A sequence of 64-bit integers, or of their deltas, as offsets of a fixed width from a base. An offset that
//! does not fit is an exception, whose high bits are stored apart. All arithmetic wraps.
//!
//! | Part | Form |
//! | --- | --- |
//! | The width, plus 128 for deltas | byte |
//! | The first integer, only with deltas | signed varint |
//! | The base | signed varint |
//! | The number of exceptions | varint |
//! | The width of their high bits, only with exceptions | byte |
//! | Their positions, their signed high bits, and all offsets | three arrays of [`bits`] |
//!
//! The column does not store its length. It has an offset for each integer, or for each delta, of which there is one
//! fewer. A delta is an integer minus the one before it. A position is the index of an offset, counted from 0, in as
//! many bits as the highest index needs. High bits are zigzag-coded, like a signed [`varint`]. Each array ends on a
//! whole byte, and takes no bytes if its width is 0. No width exceeds 64.
//!
//! An integer or delta is `base + offset + (high bits << width)`. The high bits are 0 unless it is an exception.

use super::{bits, varint};

const DELTAS: u8 = 0x80;
/// Number of integers whose median stands for that of all.
const MEDIAN_PROBES: usize = 9;

/// How a column stores its integers: each as an offset of `width` bits from `base`.
#[derive(Clone, Copy)]
struct BaseAndWidth {
    base: u64,
    width: u32,
    /// The estimated size of the offsets and the exceptions.
    cost_bits: usize,
    has_exceptions: bool,
}

impl BaseAndWidth {
    /// Returns the narrowest choice without exceptions.
    fn around(numbers: impl Iterator<Item = u64>, count: usize) -> Self {
        let extend = |(min, max): (i64, i64), number: i64| (min.min(number), max.max(number));
        let (min, max) = numbers.map(u64::cast_signed).fold((i64::MAX, i64::MIN), extend);
        let (base, width) = if min > max { (0, 0) } else { (min, bits::width(max.abs_diff(min))) };
        Self { base: base.cast_unsigned(), width, cost_bits: count * width as usize, has_exceptions: false }
    }

    /// Returns a choice that makes exceptions of the integers far from the median, if that saves space.
    fn choose(numbers: &[u64]) -> Self {
        let count = numbers.len();
        let whole = Self::around(numbers.iter().copied(), count);
        if whole.width == 0 {
            return whole;
        }
        let mut probes: [u64; MEDIAN_PROBES] = std::array::from_fn(|i| numbers[i * count / MEDIAN_PROBES]);
        probes.sort_unstable_by_key(|probe| probe.cast_signed());
        let distance = |number: u64| varint::zigzag(number.wrapping_sub(probes[MEDIAN_PROBES / 2]));
        let mut counts_by_width = [0; 65];
        numbers.iter().for_each(|number| counts_by_width[bits::width(distance(*number)) as usize] += 1);

        let (mut best, mut exceptions) = (whole, count);
        for width in 0..whole.width {
            exceptions -= counts_by_width[width as usize];
            let exception_bits = position_width(count) + whole.width + 1 - width;
            let cost_bits = count * width as usize + exceptions * exception_bits as usize;
            if cost_bits < best.cost_bits {
                best = Self { width, cost_bits, ..whole };
            }
        }
        if best.width == whole.width {
            return whole;
        }
        let near = numbers.iter().copied().filter(|number| distance(*number) <= bits::mask(best.width));
        Self { cost_bits: best.cost_bits, has_exceptions: true, ..Self::around(near, count) }
    }

    fn write(self, numbers: &[u64], out: &mut Vec<u8>) {
        let offsets = numbers.iter().map(|number| number.wrapping_sub(self.base));
        let high = |offset: u64| varint::zigzag((offset.cast_signed() >> self.width).cast_unsigned());
        let outside = offsets.clone().zip(0..).filter(|(offset, _)| *offset > bits::mask(self.width));
        let mut exceptions = Vec::new();
        if self.has_exceptions {
            exceptions.extend(outside.map(|(offset, position)| (position, high(offset))));
        }
        varint::write(varint::zigzag(self.base), out);
        varint::write(exceptions.len() as u64, out);
        if let Some(high_width) = exceptions.iter().map(|(_, high)| bits::width(*high)).max() {
            out.push(high_width as u8);
            bits::pack(exceptions.iter().map(|(position, _)| *position), position_width(numbers.len()), out);
            bits::pack(exceptions.iter().map(|(_, high)| *high), high_width, out);
        }
        bits::pack(offsets, self.width, out);
    }
}

fn position_width(count: usize) -> u32 {
    bits::width(count.saturating_sub(1) as u64)
}

/// Appends `numbers` or their deltas, whichever are smaller.
pub(super) fn encode(numbers: &[u64], out: &mut Vec<u8>) {
    let plain = BaseAndWidth::choose(numbers);
    if plain.cost_bits > 0 {
        let deltas = deltas(numbers);
        let choice = BaseAndWidth::choose(&deltas);
        if choice.cost_bits < plain.cost_bits {
            return write_deltas(numbers, &deltas, choice, out);
        }
    }
    out.push(plain.width as u8);
    plain.write(numbers, out);
}

/// Appends the deltas of `numbers`.
pub(super) fn encode_ascending(numbers: &[u64], out: &mut Vec<u8>) {
    let deltas = deltas(numbers);
    write_deltas(numbers, &deltas, BaseAndWidth::choose(&deltas), out);
}

fn deltas(numbers: &[u64]) -> Vec<u64> {
    numbers.array_windows().map(|[before, after]| after.wrapping_sub(*before)).collect()
}

fn write_deltas(numbers: &[u64], deltas: &[u64], choice: BaseAndWidth, out: &mut Vec<u8>) {
    out.push(choice.width as u8 | DELTAS);
    varint::write(varint::zigzag(numbers.first().copied().unwrap_or(0)), out);
    choice.write(deltas, out);
}

/// An array of [`bits`].
#[derive(Clone, Copy)]
struct Array<'a> {
    /// Continues past the array's end, which keeps its last integers on the fast path of [`bits::read`].
    bytes: &'a [u8],
    width: u32,
}

impl<'a> Array<'a> {
    fn parse(input: &mut &'a [u8], count: usize, width: u32) -> Option<Self> {
        let bytes = *input;
        *input = bytes.get(bits::packed_len(count, width)..)?;
        (width <= u64::BITS).then_some(Self { bytes, width })
    }

    #[inline]
    fn get(self, index: usize) -> u64 {
        bits::read(self.bytes, index * self.width as usize, self.width)
    }
}

/// An encoded column whose parts have been located.
pub(super) struct Column<'a> {
    /// The first integer, if the offsets are those of deltas.
    first: Option<u64>,
    base: u64,
    exceptions: usize,
    positions: Array<'a>,
    highs: Array<'a>,
    offsets: Array<'a>,
}

impl<'a> Column<'a> {
    /// Consumes a column of `count` integers.
    pub(super) fn parse(input: &mut &'a [u8], count: usize) -> Option<Self> {
        let form = *input.split_off_first()?;
        let first = if form & DELTAS == 0 { None } else { Some(varint::unzigzag(varint::read(input)?)) };
        let count = count.checked_sub(first.is_some().into())?;
        let base = varint::unzigzag(varint::read(input)?);
        let exceptions = usize::try_from(varint::read(input)?).ok().filter(|number| *number <= count)?;
        let high_width = if exceptions == 0 { 0 } else { *input.split_off_first()? };
        let positions = Array::parse(input, exceptions, position_width(count))?;
        let highs = Array::parse(input, exceptions, high_width.into())?;
        let offsets = Array::parse(input, count, (form & !DELTAS).into())?;
        Some(Self { first, base, exceptions, positions, highs, offsets })
    }

    /// Returns `true` only if all integers are zero.
    pub(super) fn is_zero(&self) -> bool {
        self.first.is_none() && self.base == 0 && self.exceptions == 0 && self.offsets.width == 0
    }

    /// Fills `out`, which has the column's length. Fails if an exception lies outside the column.
    pub(super) fn decode(&self, out: &mut [u64]) -> Option<()> {
        let Some(mut sum) = self.first else { return self.unpack(out) };
        let (first, deltas) = out.split_first_mut()?;
        *first = sum;
        self.unpack(deltas)?;
        for delta in deltas {
            sum = sum.wrapping_add(*delta);
            *delta = sum;
        }
        Some(())
    }

    fn unpack(&self, out: &mut [u64]) -> Option<()> {
        let Array { bytes, width } = self.offsets;
        bits::unpack(bytes, width, self.base, out);
        for index in 0..self.exceptions {
            let number = out.get_mut(self.positions.get(index) as usize)?;
            *number = number.wrapping_add(varint::unzigzag(self.highs.get(index)).unbounded_shl(width));
        }
        Some(())
    }
}
