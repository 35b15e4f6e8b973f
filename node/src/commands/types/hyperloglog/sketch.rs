//! The byte format of a HyperLogLog, identical to Redis'. Performs no I/O.
//!
//! The header is `HYLL`, the encoding, three unused bytes, and the cached count, whose top bit marks it as
//! stale. The registers follow in one of two encodings:
//!
//! * Dense: 16,384 registers of six bits, low bits first.
//! * Sparse: runs of equal registers. A run of zeros is `00llllll` or `01llllll llllllll`, and any other run
//!   is `1vvvvvll`. The length `l` and the value `v` are stored minus one.

use super::estimate::{Histogram, REGISTERS, Register, estimate};
use capstan_node_resp::Error;

const HEADER: usize = 16;
const ENCODING_AT: usize = 4;
/// The byte offset of the cached count.
pub(super) const CACHE_AT: usize = 8;
/// The offset of the byte that holds [`STALE`].
pub(super) const STALE_AT: usize = HEADER - 1;
/// The bit that marks the cached count as out of date.
pub(super) const STALE: u8 = 0x80;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = HEADER + REGISTERS * 6 / 8;
const SPARSE_VALUE_MAX: u8 = 32;
/// Maximum length of a sparse run of non-zero registers.
const RUN_MAX: usize = 4;
/// How many runs of the sparse encoding are examined after a change, to merge neighbours that have the same
/// value.
const JOIN_STEPS: usize = 5;

/// One byte for each register.
pub(super) type Registers = [u8; REGISTERS];

/// A run of equal registers in the sparse encoding.
#[derive(Debug, Clone, Copy)]
struct Run {
    value: u8,
    len: usize,
    /// The run is encoded in the bytes `at..end`.
    at: usize,
    end: usize,
}

/// The start of a run of equal registers in the sparse encoding: its byte offset and the index of its first
/// register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    at: usize,
    index: usize,
}

const START: Position = Position { at: HEADER, index: 0 };

fn corrupt() -> Error {
    Error::Custom("INVALIDOBJ Corrupted HLL object detected".into())
}

/// A borrowed HyperLogLog whose header is valid, and whose length is correct if it is dense. Sparse runs are
/// validated when they are read.
#[derive(Debug, Clone, Copy)]
pub(super) struct View<'a>(&'a [u8]);

impl<'a> View<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, Error> {
        match bytes {
            [b'H', b'Y', b'L', b'L', DENSE, ..] if bytes.len() == DENSE_BYTES => Ok(Self(bytes)),
            [b'H', b'Y', b'L', b'L', SPARSE, ..] if bytes.len() >= HEADER => Ok(Self(bytes)),
            _ => Err(Error::Custom("WRONGTYPE Key is not a valid HyperLogLog string value.".into())),
        }
    }

    pub(super) const fn bytes(self) -> &'a [u8] {
        self.0
    }

    pub(super) const fn is_dense(self) -> bool {
        self.0[ENCODING_AT] == DENSE
    }

    /// Returns the cached count, or `None` if it is stale.
    pub(super) fn cached(self) -> Option<i64> {
        let count = i64::from_le_bytes(*self.0[CACHE_AT..].first_chunk()?);
        (count >= 0).then_some(count)
    }

    #[inline]
    fn run_at(self, at: usize) -> Option<Run> {
        let first = *self.0.get(at)?;
        let low = usize::from(first & 0x3f);
        let (value, len, bytes) = match first >> 6 {
            0 => (0, low, 1),
            1 => (0, (low << 8) | usize::from(*self.0.get(at + 1)?), 2),
            _ => (((first >> 2) & 0x1f) + 1, low & 3, 1),
        };
        Some(Run { value, len: len + 1, at, end: at + bytes })
    }

    /// Calls `visit` with the index of each run's first register, and the run. Fails unless the runs cover
    /// exactly all registers.
    fn each_run(self, mut visit: impl FnMut(usize, Run)) -> Result<(), Error> {
        let Position { mut at, mut index } = START;
        while let Some(run) = self.run_at(at).filter(|run| index + run.len <= REGISTERS) {
            visit(index, run);
            (at, index) = (run.end, index + run.len);
        }
        if index == REGISTERS && at == self.0.len() { Ok(()) } else { Err(corrupt()) }
    }

    /// Searches from `from` for the run that contains register `index`. Returns the position of the preceding
    /// run (or `from`), the index of the found run's first register, and the found run.
    #[inline]
    fn find_run(self, from: Position, index: usize) -> Option<(Position, usize, Run)> {
        let (mut before, mut first, mut run) = (from, from.index, self.run_at(from.at)?);
        while first + run.len <= index {
            before = Position { at: run.at, index: first };
            (first, run) = (first + run.len, self.run_at(run.end)?);
        }
        Some((before, first, run))
    }

    /// Returns whether the stored register at `register.index` is less than `register.value`.
    pub(super) fn is_below(self, register: Register) -> Result<bool, Error> {
        if self.is_dense() {
            return Ok(self.dense_patch(register).is_some());
        }
        Ok(self.find_run(START, register.index).ok_or_else(corrupt)?.2.value < register.value)
    }

    /// Returns the byte offset and the two bytes to write in order to raise a dense register to `value`, or
    /// `None` if it is already that high.
    #[inline]
    pub(super) fn dense_patch(self, Register { index, value }: Register) -> Option<(usize, [u8; 2])> {
        // The last register fits entirely in the last byte, so its two-byte window starts one byte earlier.
        let at = (index * 6 / 8).min(DENSE_BYTES - HEADER - 2);
        let (shift, at) = (index * 6 - at * 8, HEADER + at);
        let (bits, value) = (u16::from_le_bytes([self.0[at], self.0[at + 1]]), u16::from(value));
        ((bits >> shift) & 63 < value)
            .then(|| (at, ((bits & !(63 << shift)) | (value << shift)).to_le_bytes()))
    }

    /// Iterates over the dense registers in groups of four.
    fn dense_groups(self) -> impl Iterator<Item = [u8; 4]> {
        let unpack = |&[a, b, c]: &[u8; 3]| [a & 63, (a >> 6 | b << 2) & 63, (b >> 4 | c << 4) & 63, c >> 2];
        self.0[HEADER..].as_chunks::<3>().0.iter().map(unpack)
    }

    /// Raises each register in `highest` to at least its value in this HyperLogLog.
    pub(super) fn merge_into(self, highest: &mut Registers) -> Result<(), Error> {
        if self.is_dense() {
            for (highest, values) in highest.as_chunks_mut::<4>().0.iter_mut().zip(self.dense_groups()) {
                *highest = std::array::from_fn(|n| highest[n].max(values[n]));
            }
            return Ok(());
        }
        self.each_run(|index, run| {
            if run.value > 0 {
                highest[index..index + run.len].iter_mut().for_each(|it| *it = run.value.max(*it));
            }
        })
    }

    /// Estimates the count from the registers, ignoring the cached count.
    pub(super) fn count(self) -> Result<i64, Error> {
        if self.is_dense() {
            return Ok(estimate(&Histogram::of(self.dense_groups())));
        }
        let mut histogram = Histogram([0; 64]);
        self.each_run(|_, run| histogram.0[usize::from(run.value)] += run.len as u32)?;
        Ok(estimate(&histogram))
    }

    /// Formats the sparse runs for PFDEBUG DECODE.
    pub(super) fn describe(self) -> Result<String, Error> {
        let mut words = Vec::new();
        self.each_run(|_, run| {
            words.push(match (run.value, run.end - run.at) {
                (0, 1) => format!("z:{}", run.len),
                (0, _) => format!("Z:{}", run.len),
                (value, _) => format!("v:{value},{}", run.len),
            });
        })?;
        Ok(words.join(" "))
    }
}

/// An owned, mutable HyperLogLog that has been fully validated.
#[derive(Debug)]
pub(super) struct Sketch {
    bytes: Vec<u8>,
    sparse_bytes_max: usize,
    /// Where the next search for a register may start: at a run at or before the last change. PFMERGE raises
    /// registers in ascending order, so this saves it from scanning from the start each time.
    resume: Position,
}

impl Sketch {
    /// Copies `old`, or creates an empty HyperLogLog. The sketch converts to dense instead of growing beyond
    /// `sparse_bytes_max`.
    pub(super) fn new(old: Option<View<'_>>, sparse_bytes_max: usize) -> Result<Self, Error> {
        let bytes = match old {
            Some(old) if old.is_dense() => old.0,
            Some(old) => old.each_run(|_, _| {}).map(|()| old.0)?,
            None => b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff",
        };
        // Reserve space for a few run splits, so that a short PFADD allocates only once.
        let mut copy = Vec::with_capacity(bytes.len() + 32);
        copy.extend_from_slice(bytes);
        Ok(Self { bytes: copy, sparse_bytes_max, resume: START })
    }

    pub(super) fn view(&self) -> View<'_> {
        View(&self.bytes)
    }

    pub(super) fn mark_stale(&mut self) {
        self.bytes[STALE_AT] |= STALE;
    }

    pub(super) fn make_dense(&mut self) {
        if self.view().is_dense() {
            return;
        }
        let mut registers = [0; REGISTERS];
        let merged = self.view().merge_into(&mut registers);
        debug_assert!(merged.is_ok(), "a sketch is valid");
        self.bytes.truncate(HEADER);
        self.bytes[ENCODING_AT] = DENSE;
        let pack = |&[a, b, c, d]: &[u8; 4]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
        self.bytes.extend(registers.as_chunks::<4>().0.iter().flat_map(pack));
    }

    /// Raises the register at `register.index` to at least `register.value`.
    #[inline]
    pub(super) fn raise(&mut self, register: Register) {
        if !self.view().is_dense() {
            if register.value == 0 || self.raise_sparse(register).is_some() {
                return;
            }
            self.make_dense();
        }
        if let Some((at, patch)) = self.view().dense_patch(register) {
            self.bytes[at..at + 2].copy_from_slice(&patch);
        }
    }

    /// Raises a register in the sparse encoding, by splitting the run of equal registers that contains it.
    /// Returns `None` if the result does not fit the sparse encoding.
    fn raise_sparse(&mut self, Register { index, value }: Register) -> Option<()> {
        // Start at `self.resume` only if the register comes after the run there, because the search must also
        // find the run that precedes the register's own.
        let has_passed = self.resume.index + self.view().run_at(self.resume.at)?.len <= index;
        let (before, first, run) =
            self.view().find_run(if has_passed { self.resume } else { START }, index)?;
        self.resume = before;
        if run.value >= value {
            return Some(());
        }
        if value > SPARSE_VALUE_MAX {
            return None;
        }
        let parts = [(run.value, index - first), (value, 1), (run.value, first + run.len - index - 1)];
        let split = parts.into_iter().flat_map(|(value, len)| encode_run(value, len));
        let (mut buffer, mut len) = ([0; 5], 0);
        for byte in split {
            (buffer[len], len) = (byte, len + 1);
        }
        let growth = len.saturating_sub(run.end - run.at);
        if growth > 0 && self.bytes.len() + growth > self.sparse_bytes_max {
            return None;
        }
        self.bytes.splice(run.at..run.end, buffer[..len].iter().copied());
        self.join_runs(before.at);
        Some(())
    }

    fn join_runs(&mut self, mut at: usize) {
        for _ in 0..JOIN_STEPS {
            let Some(run) = self.view().run_at(at) else { return };
            match self.view().run_at(run.end) {
                Some(next) if run.value != 0 && next.value == run.value && run.len + next.len <= RUN_MAX => {
                    self.bytes[at] += next.len as u8;
                    self.bytes.remove(next.at);
                }
                Some(_) | None => at = run.end,
            }
        }
    }
}

/// Encodes a run. Yields no bytes if `len` is 0.
fn encode_run(value: u8, len: usize) -> impl Iterator<Item = u8> {
    let (bytes, used) = match (value, len.checked_sub(1)) {
        (_, None) => ([0, 0], 0),
        (0, Some(len @ 0..64)) => ([len as u8, 0], 1),
        (0, Some(len)) => ([0x40 | (len >> 8) as u8, len as u8], 2),
        (_, Some(len)) => ([0x80 | ((value - 1) << 2) | len as u8, 0], 1),
    };
    bytes.into_iter().take(used)
}
