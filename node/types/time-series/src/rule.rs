//! Compaction rules, and the links that they make between a source and its destinations.

use crate::aggregate::{Accumulator, Aggregator, Grid};
use crate::fields::{read_bytes, read_flag, read_number, write_bytes, write_number};
use crate::samples::Sample;
use capstan_node_datatype::memory::allocation_size;
use capstan_node_datatype::rdb::input::Input;

/// The aggregate of a bucket's first samples, to which later ones can be added.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartialBucket {
    pub(crate) start: u64,
    pub(crate) accumulator: Accumulator,
}

impl PartialBucket {
    /// Returns the aggregate so far, unless the bucket has no value that the aggregator counts.
    pub(crate) fn sample(&self) -> Option<Sample> {
        self.accumulator.result().map(|value| Sample { time: self.start, value })
    }

    fn encode(open: Option<Self>, out: &mut Vec<u8>) {
        out.push(open.is_some().into());
        if let Some(open) = open {
            write_number(out, open.start);
            open.accumulator.encode(out);
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Rule {
    pub(crate) destination: Box<[u8]>,
    pub(crate) aggregator: Aggregator,
    pub(crate) grid: Grid,
    /// The bucket of the source's newest sample, which the destination does not have yet. `None` until the rule has seen
    /// a sample.
    pub(crate) open: Option<PartialBucket>,
    /// The aggregate of the dropped samples in the bucket that retention has reached. Buckets from this one on can
    /// be recomputed exactly. `None` if nothing is known of dropped samples.
    pub(crate) dropped: Option<PartialBucket>,
    /// The timestamp before which the samples of `dropped` lie, if it has any.
    pub(crate) dropped_before: u64,
}

impl Rule {
    pub(crate) const fn new(destination: Box<[u8]>, aggregator: Aggregator, grid: Grid) -> Self {
        Self { destination, aggregator, grid, open: None, dropped: None, dropped_before: 0 }
    }

    /// Appends the fields that writes to the source change.
    pub(crate) fn encode_state(&self, out: &mut Vec<u8>) {
        PartialBucket::encode(self.open, out);
        PartialBucket::encode(self.dropped, out);
        write_number(out, self.dropped_before);
    }

    /// Reads what [`Self::encode_state`] wrote. Changes nothing if the input is malformed.
    pub(crate) fn decode_state(&mut self, input: &mut Input<'_>) -> Option<()> {
        let mut read_bucket = || {
            if !read_flag(input)? {
                return Some(None);
            }
            let start = read_number(input)?;
            Some(Some(PartialBucket { start, accumulator: Accumulator::decode(self.aggregator, input)? }))
        };
        (self.open, self.dropped, self.dropped_before) =
            (read_bucket()?, read_bucket()?, read_number(input)?);
        Some(())
    }

    /// Appends everything but the state.
    pub(crate) fn encode_definition(&self, out: &mut Vec<u8>) {
        write_bytes(out, &self.destination);
        write_number(out, self.aggregator as u64);
        write_number(out, self.grid.duration_ms());
        write_number(out, self.grid.alignment());
    }

    fn decode(input: &mut Input<'_>) -> Option<Self> {
        let destination = read_bytes(input)?.into();
        let aggregator = Aggregator::from_number(read_number(input)?)?;
        let grid = Grid::new(read_number(input)?, read_number(input)?)?;
        let mut rule = Self::new(destination, aggregator, grid);
        rule.decode_state(input).map(|()| rule)
    }
}

/// The keys that a series names. A link counts only while the series at its other end names this one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Links {
    pub(crate) source: Option<Box<[u8]>>,
    pub(crate) rules: Vec<Rule>,
}

impl Links {
    pub(crate) fn encoded(&self) -> Vec<u8> {
        let mut out = vec![self.source.is_some().into()];
        self.source.iter().for_each(|source| write_bytes(&mut out, source));
        for rule in &self.rules {
            rule.encode_definition(&mut out);
            rule.encode_state(&mut out);
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut input, mut rules) = (Input::new(bytes), Vec::new());
        let source = if read_flag(&mut input)? { Some(read_bytes(&mut input)?.into()) } else { None };
        while !input.rest().is_empty() {
            rules.push(Rule::decode(&mut input)?);
        }
        rules.shrink_to_fit();
        Some(Self { source, rules })
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.source.as_deref().into_iter().chain(self.rules.iter().map(|rule| &*rule.destination))
    }

    /// Returns the bytes allocated, including the box that holds the links.
    pub(crate) fn memory(&self) -> usize {
        let names: usize = self.names().map(|name| allocation_size(name.len())).sum();
        allocation_size(size_of::<Self>()) + allocation_size(size_of_val(self.rules.as_slice())) + names
    }
}
