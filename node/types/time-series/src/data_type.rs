//! Connects [`Series`] to the node.
//!
//! A copy begins with the definition and the links, at position 0. Any other position is a timestamp plus one.

use crate::change::{self, Change, Definition};
use crate::range::SAMPLES_PER_ELEMENT;
use crate::rule::Links;
use crate::samples::{Direction, Sample, TIME_MAX, packed};
use crate::series::Series;
use crate::{follower, linked, rdb};
use capstan_node_datatype::checksum::in_order;
use capstan_node_datatype::command::selection::Label;
use capstan_node_datatype::command::{Data, Outcome};
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, Owner, crc64};
use capstan_node_datatype::resp::key::Key;
use capstan_node_datatype::{DataType, Descriptor, Done, NoCommand, Place, SendCommand, Stored};
use std::ops::{ControlFlow, Range};

/// The bytes that a sample is taken to need in a part of a copy. It is an upper bound, which also limits a part's time.
const COPIED_SAMPLE_BYTES: usize = 16;

impl DataType for Series {
    const DESCRIPTOR: &'static Descriptor = &crate::TIME_SERIES;
    /// `None` for a blank value.
    type View<'a> = Option<&'a Self>;
    type Change<'a> = Change<'a>;

    fn view(stored: Stored<'_, Self>) -> Option<&Self> {
        stored.large()
    }

    /// A series without samples exists, as in Redis.
    fn is_empty(series: Option<&Self>) -> bool {
        series.is_none()
    }

    fn rdb_version(series: Option<&Self>) -> Option<u16> {
        series.map(rdb::version)
    }

    /// Converting a sample to the RDB form takes about four times as long as aggregating it.
    fn len(series: Option<&Self>) -> usize {
        series.map_or(0, |series| 1 + series.labels.len() + series.samples.len() / (SAMPLES_PER_ELEMENT / 4))
    }

    fn memory(&self) -> usize {
        self.samples.memory() + self.labels.memory() + self.links.as_deref().map_or(0, Links::memory)
    }

    fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        if from == 0 {
            self.labels.relocate(relocator);
            self.links.iter_mut().for_each(|links| relocator.visit_vec(&mut links.rules));
        }
        self.samples.relocate(from.saturating_sub(1), relocator).map(|next| next.saturating_add(1))
    }

    fn encode(change: Change<'_>, out: &mut Vec<u8>) -> u8 {
        change.encode(out)
    }

    fn decode(op: u8, bytes: &[u8]) -> Option<Change<'_>> {
        Change::decode(op, bytes)
    }

    fn is_valid(change: Change<'_>) -> bool {
        change.is_valid()
    }

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Create(_))
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        if let Change::Create(definition) = change {
            place.set_large(definition.to_series());
            return Done::Changed;
        }
        place.large_mut().map_or(Done::Nothing, |series| change.apply_to(series))
    }

    fn end(series: Option<&Self>) -> u64 {
        series.and_then(|series| series.samples.last()).map_or(1, |last| last.time + 2)
    }

    fn describe(
        series: Option<&Self>,
        positions: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        let series = series?;
        if positions.start == 0 {
            each(Change::Create(definition(series, series.trimmed_before)));
            series.links.iter().for_each(|links| each(Change::Links(&links.encoded())));
        }
        let times = positions.start.saturating_sub(1)..=positions.end.checked_sub(2)?.min(TIME_MAX);
        let (mut batch, mut room, mut next) = (Vec::new(), (bytes / COPIED_SAMPLE_BYTES).max(1), None);
        let mut send = |batch: &mut Vec<Sample>| {
            let mut encoded = Vec::new();
            packed::encode(batch, &mut encoded);
            each(Change::PutAll(&encoded));
            batch.clear();
        };
        series.samples.scan(times, Direction::Forward, &mut |run| {
            for (&time, &value) in run.times.iter().zip(run.values) {
                if room == 0 {
                    next = Some(time + 1);
                    return ControlFlow::Break(());
                }
                room -= 1;
                batch.push(Sample { time, value });
                if batch.len() == packed::SAMPLES_MAX {
                    send(&mut batch);
                }
            }
            ControlFlow::Continue(())
        });
        if !batch.is_empty() {
            send(&mut batch);
        }
        next
    }

    fn write_rdb(series: Option<&Self>, owner: Owner<'_>, out: &mut Vec<u8>) {
        series.into_iter().for_each(|series| rdb::write(series, owner, out));
    }

    fn read_rdb(input: &mut Input<'_>, version: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        rdb::read(input, version).map(|series| place.set_large(series))
    }

    fn supplement(series: Option<&Self>) -> Option<Vec<u8>> {
        rdb::supplement::write(series?)
    }

    fn read_supplement(mut place: Place<'_, Self>, bytes: &[u8]) -> Option<()> {
        rdb::supplement::read(place.large_mut()?, bytes)
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        follower::commands(change, key, send)
    }

    fn event(change: Change<'_>) -> Option<&'static str> {
        match change {
            Change::Create(_) => Some("ts.create"),
            Change::Alter(_) => Some("ts.alter"),
            Change::Put { .. } => Some("ts.add"),
            Change::Remove { .. } => Some("ts.del"),
            Change::PutAll(_) | Change::Links(_) | Change::RuleStates(_) | Change::Touch { .. } => None,
        }
    }

    fn wakes_readers(change: Change<'_>) -> bool {
        matches!(change, Change::Put { .. } | Change::PutAll(_))
    }

    fn begins_derived_changes(change: Change<'_>) -> bool {
        matches!(change, Change::Touch { is_in_other_slot: true })
    }

    fn links<'a>(series: Self::View<'a>, each: &mut dyn FnMut(&'a [u8])) {
        if let Some(links) = series.and_then(|series| series.links.as_deref()) {
            links.names().for_each(each);
        }
    }

    fn remove_links(mut place: Place<'_, Self>) {
        place.large_mut().into_iter().for_each(|series| series.links = None);
    }

    fn follow_rename(data: &mut Data<'_>, from: &[u8], to: Key<'_>) -> Outcome {
        linked::follow_rename(data, from, to)
    }

    fn labels<'a>(series: Self::View<'a>, each: &mut dyn FnMut(Label<'a>)) {
        series.into_iter().flat_map(|series| series.labels.iter()).for_each(each);
    }

    fn changes_labels(op: u8) -> bool {
        matches!(op, change::CREATE | change::ALTER)
    }

    /// Of an open bucket, only the start is included: the RDB form rounds the state of a variance.
    fn checksum(series: Option<&Self>) -> u64 {
        let Some(series) = series else { return 0 };
        let (mut defined, mut rules, mut samples) = (Vec::new(), Vec::new(), 1);
        Change::Create(definition(series, 0)).encode(&mut defined);
        for rule in series.rules() {
            rule.encode_definition(&mut rules);
            rules.extend(rule.open.map_or(u64::MAX, |open| open.start).to_le_bytes());
        }
        let mut bytes = Vec::new();
        series.samples.scan(0..=TIME_MAX, Direction::Forward, &mut |run| {
            bytes.clear();
            for (time, value) in run.times.iter().zip(run.values) {
                bytes.extend_from_slice(&time.to_le_bytes());
                bytes.extend_from_slice(&value.to_le_bytes());
            }
            samples = crc64::update(samples, &bytes);
            ControlFlow::Continue(())
        });
        in_order([&defined[..], &rules, &samples.to_le_bytes()].into_iter().chain(series.source()))
    }
}

fn definition(series: &Series, trim_before: u64) -> Definition<'_> {
    Definition { settings: series.settings, labels: series.labels.encoded(), trim_before }
}
