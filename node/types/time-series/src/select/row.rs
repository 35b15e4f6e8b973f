//! The parts of a row, in which a node sends what one series contributes to a reply.
//!
//! A number is a little-endian `u32`. A text is its length plus one and its bytes, and a missing text is the number 0. The
//! samples come last, each as its timestamp and the bits of its values in little-endian words of eight bytes.

use crate::errors::tsdb;
use crate::reply;
use crate::samples::Sample;
use capstan_node_datatype::resp::{Error, Reply};

pub(super) const WORD_BYTES: usize = 8;

type Word = [u8; WORD_BYTES];

pub(super) fn put_number(out: &mut Vec<u8>, number: usize) {
    out.extend_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes());
}

pub(super) fn put_text(out: &mut Vec<u8>, text: Option<&[u8]>) {
    put_number(out, text.map_or(0, |text| text.len() + 1));
    out.extend_from_slice(text.unwrap_or_default());
}

pub(super) fn put_sample(out: &mut Vec<u8>, timestamp: u64, values: &[f64]) {
    out.extend_from_slice(&timestamp.to_le_bytes());
    values.iter().for_each(|value| out.extend_from_slice(&value.to_le_bytes()));
}

fn malformed() -> Error {
    tsdb("a node has sent a malformed part of the reply")
}

/// Reads a row, which may come from another node.
pub(super) struct RowReader<'a>(pub(super) &'a [u8]);

/// A sample with one value for each aggregator.
#[derive(Clone, Copy)]
pub(super) struct RowSample<'a>(&'a [Word]);

impl RowSample<'_> {
    fn time(self) -> u64 {
        self.0.first().copied().map_or(0, u64::from_le_bytes)
    }

    pub(super) fn first_value(self) -> Sample {
        Sample { time: self.time(), value: self.0.get(1).copied().map_or(f64::NAN, f64::from_le_bytes) }
    }

    pub(super) fn reply(self, out: &mut Reply) {
        out.array(self.0.len());
        reply::unsigned(out, self.time());
        self.0.iter().skip(1).for_each(|bits| reply::value(out, f64::from_le_bytes(*bits)));
    }
}

impl<'a> RowReader<'a> {
    pub(super) fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn number(&mut self) -> Result<usize, Error> {
        let (number, rest) = self.0.split_first_chunk().ok_or_else(malformed)?;
        self.0 = rest;
        Ok(u32::from_le_bytes(*number) as usize)
    }

    pub(super) fn optional_text(&mut self) -> Result<Option<&'a [u8]>, Error> {
        let Some(len) = self.number()?.checked_sub(1) else { return Ok(None) };
        self.0.split_off(..len).map(Some).ok_or_else(malformed)
    }

    pub(super) fn text(&mut self) -> Result<&'a [u8], Error> {
        self.optional_text()?.ok_or_else(malformed)
    }

    /// Returns the rest of the row as samples with `width` values each.
    pub(super) fn samples(self, width: usize) -> Result<impl ExactSizeIterator<Item = RowSample<'a>>, Error> {
        match self.0.as_chunks() {
            (words, []) if words.len().is_multiple_of(1 + width) => {
                Ok(words.chunks_exact(1 + width).map(RowSample))
            }
            _ => Err(malformed()),
        }
    }
}
