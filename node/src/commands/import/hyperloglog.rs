//! Replays PFADD, PFMERGE, PFCOUNT and PFDEBUG. A HyperLogLog is a string, and gets the bytes that Redis gives it with
//! the default `hll-sparse-max-bytes`.
//!
//! The header is `HYLL`, the encoding, three unused bytes and the cached count, whose top bit says that it is stale.
//! Dense: 16,384 registers of six bits, low bits first. Sparse: runs of equal registers, each `00llllll` or
//! `01llllll llllllll` (zeros) or `1vvvvvll`, with length and value less one.

use super::Filling;
use super::newer::Expiry;
use crate::commands::{Args, Outcome};
use crate::resp::Error;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that are not the index.
const RANK_BITS: usize = 50;
const HEADER: usize = 16;
const ENCODING_AT: usize = 4;
const CACHE_AT: usize = 8;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = HEADER + REGISTERS * 6 / 8;
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_VALUE_MAX: u8 = 32;
/// The longest run of registers that are not zero.
const RUN_MAX: usize = 4;
/// After a change, so many steps are spent on joining the runs around it.
const JOIN_STEPS: usize = 5;

/// Equal registers in the sparse encoding.
#[derive(Debug, Clone, Copy)]
struct Run {
    value: u8,
    len: usize,
    /// Where its bytes begin and end.
    at: usize,
    end: usize,
}

/// A string whose runs, or whose length if it is dense, cover exactly all registers.
struct Sketch(Vec<u8>);

impl Sketch {
    fn read(filling: &mut Filling<'_>, key: &[u8]) -> Result<Self, Error> {
        let Some(bytes) = filling.text(key)? else {
            let mut bytes = [&b"HYLL"[..], &[SPARSE], &[0; 11]].concat();
            push_run(&mut bytes, 0, REGISTERS);
            return Ok(Self(bytes));
        };
        let sketch = Self(bytes.to_vec());
        let is_valid = match bytes {
            [b'H', b'Y', b'L', b'L', DENSE, ..] => bytes.len() == DENSE_BYTES,
            [b'H', b'Y', b'L', b'L', SPARSE, ..] => {
                sketch.runs().map(|run| run.len).sum::<usize>() == REGISTERS
            }
            _ => false,
        };
        is_valid.then_some(sketch).ok_or_else(|| Error::err("the key is not a valid HyperLogLog"))
    }

    fn is_dense(&self) -> bool {
        self.0[ENCODING_AT] == DENSE
    }

    fn run_at(&self, at: usize) -> Option<Run> {
        let first = *self.0.get(at)?;
        let low = usize::from(first & 0x3f);
        let (value, len, bytes) = match first >> 6 {
            0 => (0, low, 1),
            1 => (0, (low << 8) | usize::from(*self.0.get(at + 1)?), 2),
            _ => (((first >> 2) & 0x1f) + 1, low & 3, 1),
        };
        Some(Run { value, len: len + 1, at, end: at + bytes })
    }

    fn runs(&self) -> impl Iterator<Item = Run> {
        std::iter::successors(self.run_at(HEADER), |run| self.run_at(run.end))
    }

    /// The two bytes that hold a dense register, where they begin, and the register's place in them.
    fn window(&self, index: usize) -> (u16, usize, usize) {
        let at = HEADER + index * 6 / 8;
        (u16::from_le_bytes([self.0[at], self.0.get(at + 1).copied().unwrap_or(0)]), at, index * 6 % 8)
    }

    fn registers(&self) -> Vec<u8> {
        match self.is_dense() {
            true => (0..REGISTERS)
                .map(|index| self.window(index))
                .map(|(bits, _, shift)| (bits >> shift) as u8 & 63)
                .collect(),
            false => self.runs().flat_map(|run| std::iter::repeat_n(run.value, run.len)).collect(),
        }
    }

    fn make_dense(&mut self) {
        if !self.is_dense() {
            let registers = self.registers();
            self.0.truncate(HEADER);
            self.0.resize(DENSE_BYTES, 0);
            self.0[ENCODING_AT] = DENSE;
            registers.into_iter().enumerate().for_each(|(index, value)| self.raise(index, value));
        }
    }

    /// Raises a register to at least this value.
    fn raise(&mut self, index: usize, value: u8) {
        if value == 0 || (!self.is_dense() && self.raise_sparse(index, value).is_some()) {
            return;
        }
        self.make_dense();
        let (bits, at, shift) = self.window(index);
        let value = u16::from(value).max((bits >> shift) & 63);
        let bytes = ((bits & !(63 << shift)) | (value << shift)).to_le_bytes();
        self.0[at..].iter_mut().zip(bytes).for_each(|(byte, new)| *byte = new);
    }

    /// Splits the register's run. Nothing if the result does not fit the sparse encoding.
    fn raise_sparse(&mut self, index: usize, value: u8) -> Option<()> {
        let (mut first, mut before, mut run) = (0, HEADER, self.run_at(HEADER)?);
        while first + run.len <= index {
            (first, before, run) = (first + run.len, run.at, self.run_at(run.end)?);
        }
        if run.value >= value {
            return Some(());
        }
        let mut split = Vec::new();
        push_run(&mut split, run.value, index - first);
        push_run(&mut split, value.min(SPARSE_VALUE_MAX), 1);
        push_run(&mut split, run.value, first + run.len - index - 1);
        let growth = split.len().saturating_sub(run.end - run.at);
        if value > SPARSE_VALUE_MAX || (growth > 0 && self.0.len() + growth > SPARSE_BYTES_MAX) {
            return None;
        }
        self.0.splice(run.at..run.end, split);
        self.join_runs(before);
        Some(())
    }

    fn join_runs(&mut self, mut at: usize) {
        for _ in 0..JOIN_STEPS {
            let Some(run) = self.run_at(at) else { return };
            match self.run_at(run.end) {
                Some(next) if run.value != 0 && next.value == run.value && run.len + next.len <= RUN_MAX => {
                    self.0[at] += next.len as u8;
                    self.0.remove(next.at);
                }
                Some(_) | None => at = run.end,
            }
        }
    }

    fn write_stale(mut self, filling: &mut Filling<'_>, key: &[u8]) {
        self.0[HEADER - 1] |= 0x80;
        filling.set_text(key, &self.0, Expiry::Keep);
    }
}

fn push_run(out: &mut Vec<u8>, value: u8, len: usize) {
    match (value, len.checked_sub(1)) {
        (_, None) => {}
        (0, Some(len @ 0..64)) => out.push(len as u8),
        (0, Some(len)) => out.extend([0x40 | (len >> 8) as u8, len as u8]),
        (_, Some(len)) => out.push(0x80 | ((value - 1) << 2) | len as u8),
    }
}

/// MurmurHash64A with Redis' seed.
fn hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |word: u64| word ^ (word >> 47);
    let (words, rest) = bytes.as_chunks::<8>();
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let mixed = fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ mixed).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash =
            (hash ^ rest.iter().rfold(0, |word, byte| (word << 8) | u64::from(*byte))).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

/// Ertl's estimator, which Redis uses.
fn estimate(registers: &[u8]) -> u64 {
    let (mut histogram, all) = ([0.0; 64], REGISTERS as f64);
    registers.iter().for_each(|value| histogram[usize::from(*value)] += 1.0);
    let (mut x, mut weight) = (1.0 - histogram[RANK_BITS + 1] / all, 1.0);
    let mut tau = 1.0 - x;
    // Each series has converged in a double long before its last term.
    for _ in 0..64 {
        (x, weight) = (x.sqrt(), weight / 2.0);
        tau -= (1.0 - x) * (1.0 - x) * weight;
    }
    let (mut x, mut weight) = (histogram[0] / all, 1.0);
    let mut sigma = x;
    for _ in 0..64 {
        x *= x;
        (sigma, weight) = (sigma + x * weight, weight * 2.0);
    }
    let sum = histogram[1..=RANK_BITS].iter().rfold(all * (tau / 3.0), |sum, count| (sum + count) / 2.0);
    (0.5 / std::f64::consts::LN_2 * all * all / (sum + all * sigma)).round() as u64
}

/// `PFADD key [element ...]`
pub(super) fn pfadd(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let mut sketch = Sketch::read(filling, args.at(1))?;
    for hash in args.from(2).map(hash) {
        let rank = ((hash >> INDEX_BITS) | (1 << RANK_BITS)).trailing_zeros() + 1;
        sketch.raise(hash as usize % REGISTERS, rank as u8);
    }
    sketch.write_stale(filling, args.at(1));
    Ok(())
}

/// `PFMERGE destination [source ...]`
pub(super) fn pfmerge(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let (mut sketch, mut highest) = (Sketch::read(filling, args.at(1))?, vec![0; REGISTERS]);
    for key in args.from(2) {
        let source = Sketch::read(filling, key)?;
        if source.is_dense() {
            sketch.make_dense();
        }
        highest
            .iter_mut()
            .zip(source.registers())
            .for_each(|(highest, value)| *highest = value.max(*highest));
    }
    highest.into_iter().enumerate().for_each(|(index, value)| sketch.raise(index, value));
    sketch.write_stale(filling, args.at(1));
    Ok(())
}

/// `PFCOUNT key`, which is logged when it has cached its count in the string.
pub(super) fn pfcount(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    if args.len() == 2 && filling.text(args.at(1))?.is_some() {
        let mut sketch = Sketch::read(filling, args.at(1))?;
        let count = estimate(&sketch.registers());
        sketch.0[CACHE_AT..HEADER].copy_from_slice(&count.to_le_bytes());
        filling.set_text(args.at(1), &sketch.0, Expiry::Keep);
    }
    Ok(())
}

/// `PFDEBUG TODENSE | GETREG key`, which are logged when they have changed the encoding.
pub(super) fn pfdebug(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let mut sketch = Sketch::read(filling, args.at(2))?;
    sketch.make_dense();
    filling.set_text(args.at(2), &sketch.0, Expiry::Keep);
    Ok(())
}
