//! GROUPBY and REDUCE, which combine the samples of all series that have the same value of a label.

use super::row::RowReader;
use super::shown_labels::{self, ShownLabels};
use crate::aggregate::{Accumulator, Aggregator};
use crate::errors::{tsdb, wrong_arity};
use crate::range::Options;
use crate::reply;
use crate::samples::{Direction, Sample};
use capstan_node_datatype::command::selection::{Label, Row};
use capstan_node_datatype::command::{Args, Outcome};
use capstan_node_datatype::resp::{Error, Reply, Resp};
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(super) struct Grouping {
    pub(super) label: Vec<u8>,
    reducer: Aggregator,
}

#[derive(Default)]
struct Group<'a> {
    keys: Vec<&'a [u8]>,
    /// The samples of all series, one series after the other.
    samples: Vec<Sample>,
}

impl Grouping {
    /// Parses `GROUPBY label REDUCE reducer` at `at`, which must end the command.
    pub(super) fn parse(args: Args<'_>, at: usize) -> Result<Self, Error> {
        if args.len() != at + 4 || !args.is(at + 2, "REDUCE") {
            return Err(wrong_arity(args));
        }
        let reducer = Aggregator::from_name(args.at(at + 3))
            .filter(|reducer| !matches!(reducer, Aggregator::First | Aggregator::Last | Aggregator::Twa));
        Ok(Self {
            label: args.at(at + 1).to_vec(),
            reducer: reducer.ok_or_else(|| tsdb("Invalid reducer type"))?,
        })
    }

    pub(super) fn reply(
        &self,
        rows: &[Row],
        options: &Options,
        shown: &ShownLabels,
        out: &mut Reply,
    ) -> Outcome {
        let mut groups: BTreeMap<&[u8], Group<'_>> = BTreeMap::new();
        for Row { key, bytes } in rows {
            let mut row = RowReader(bytes);
            let group = groups.entry(row.text()?).or_default();
            group.keys.push(key);
            group.samples.extend(row.samples(1)?.map(|sample| sample.first_value()));
        }
        reply::map_header(out, groups.len());
        for (value, Group { keys, samples }) in groups {
            super::begin_entry(out, &[&self.label, &b"="[..], value].concat(), 2);
            let (reducer, sources) = (self.reducer.name().as_bytes(), keys.join(&b','));
            let labels = [
                Label { name: &self.label, value },
                Label { name: b"__reducer__", value: reducer },
                Label { name: b"__source__", value: &sources },
            ];
            // RESP3 has the reducer and the sources in maps of their own.
            let is_resp3 = out.resp() == Resp::Three;
            let label_count = if is_resp3 && matches!(shown, ShownLabels::All) { 1 } else { labels.len() };
            shown_labels::reply_with_labels(out, &shown.choose(&labels[..label_count]));
            if is_resp3 {
                super::reply_with_list(out, "reducers", [reducer].into_iter());
                super::reply_with_list(out, "sources", keys.into_iter());
            }
            self.reply_with_reduced(samples, options, out);
        }
        Ok(())
    }

    /// Writes one sample for each timestamp of `samples`. Each series has applied COUNT too, which has dropped only samples
    /// beyond those that are written here.
    fn reply_with_reduced(&self, mut samples: Vec<Sample>, options: &Options, out: &mut Reply) {
        // The sort is stable, so values are added in the order of their keys, wherever those are stored.
        match options.direction {
            Direction::Forward => samples.sort_by_key(|sample| sample.time),
            Direction::Backward => samples.sort_by_key(|sample| Reverse(sample.time)),
        }
        let simultaneous = || samples.chunk_by(|one, other| one.time == other.time).take(options.count);
        let is_count =
            matches!(self.reducer, Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll);
        out.array(simultaneous().count());
        for samples in simultaneous() {
            let mut accumulator = Accumulator::new(self.reducer);
            samples.iter().for_each(|sample| accumulator.add_sample(*sample));
            let value = accumulator.result().unwrap_or(if is_count { 0.0 } else { f64::NAN });
            reply::row(out, samples.first().map_or(0, |sample| sample.time), &[value]);
        }
    }
}
