//! Encodes a stream in the oldest RDB encoding that can represent it.

use super::{NONE, SAME_NAMES};
use crate::object::stream::{Group, Id, Producers, Record, Stream};
use crate::rdb::listpack::ListpackBuilder;
use crate::rdb::{form, output};

/// Returns the RDB type byte of the oldest format that can represent `stream`, but none older than Redis
/// 7.0's. Consumers' active times do not affect the choice, because [`super::activity`] stores them
/// separately.
pub(in crate::rdb) fn oldest_form(stream: &Stream) -> u8 {
    if stream.groups().any(|(_, group)| group.released().len() > 0) {
        form::STREAM_5
    } else if !stream.producers().is_unused() {
        form::STREAM_4
    } else {
        form::STREAM_2
    }
}

/// Appends `stream` in the encoding of the type byte `form`, which must be `STREAM_2` (19) or later.
pub(in crate::rdb) fn write(stream: &Stream, form: u8, out: &mut Vec<u8>) {
    output::number(out, stream.entries.node_count() as u64);
    stream.entries.by_node().for_each(|records| node(records, out));
    output::number(out, stream.entries.len() as u64);
    for it in [stream.counters.last, stream.first_id(), stream.counters.max_deleted] {
        id(out, it);
    }
    output::number(out, stream.counters.added);
    output::number(out, stream.groups().len() as u64);
    for (name, it) in stream.groups() {
        output::text(out, name);
        group(it, form, out);
    }
    if form >= form::STREAM_4 {
        producers(stream.producers(), out);
    }
}

fn id(out: &mut Vec<u8>, id: Id) {
    output::number(out, id.ms);
    output::number(out, id.seq);
}

fn raw_ids(out: &mut Vec<u8>, ids: impl ExactSizeIterator<Item = Id>) {
    output::number(out, ids.len() as u64);
    ids.for_each(|id| out.extend_from_slice(&id.raw()));
}

fn node<'a>(records: impl Iterator<Item = Record<'a>> + Clone, out: &mut Vec<u8>) {
    let Some(first) = records.clone().next() else { return };
    let names: Vec<&[u8]> = first.texts().step_by(2).collect();
    let mut packing = ListpackBuilder::default();
    [records.clone().count(), 0, names.len()]
        .into_iter()
        .for_each(|count| packing.push_integer(count as i64));
    names.iter().for_each(|name| packing.push(name));
    packing.push_integer(0);
    for record in records {
        let (before, shares_names) = (packing.count(), record.texts().step_by(2).eq(names.iter().copied()));
        packing.push_integer(if shares_names { SAME_NAMES } else { 0 });
        packing.push_integer(record.id.ms.wrapping_sub(first.id.ms) as i64);
        packing.push_integer(record.id.seq.wrapping_sub(first.id.seq) as i64);
        if shares_names {
            record.texts().skip(1).step_by(2).for_each(|value| packing.push(value));
        } else {
            packing.push_integer(record.text_count() as i64 / 2);
            record.texts().for_each(|text| packing.push(text));
        }
        packing.push_integer((packing.count() - before) as i64);
    }
    output::plain(out, &first.id.raw());
    output::text(out, &packing.finish());
}

fn group(group: &Group, form: u8, out: &mut Vec<u8>) {
    id(out, group.progress.last);
    output::number(out, group.progress.read.unwrap_or(NONE));
    output::number(out, group.pending().len() as u64);
    for (id, pending) in group.pending() {
        out.extend_from_slice(&id.raw());
        out.extend_from_slice(&pending.delivered().to_le_bytes());
        output::number(out, pending.delivery.count);
    }
    output::number(out, group.consumers().len() as u64);
    for (name, consumer) in group.consumers() {
        output::text(out, name);
        out.extend_from_slice(&consumer.activity.seen.to_le_bytes());
        if form >= form::STREAM_3 {
            out.extend_from_slice(&consumer.activity.active.unwrap_or(NONE).to_le_bytes());
        }
        raw_ids(out, consumer.pending.iter().copied());
    }
    if form >= form::STREAM_5 {
        raw_ids(out, group.released());
    }
}

fn producers(producers: &Producers, out: &mut Vec<u8>) {
    let idempotency = producers.idempotency;
    output::number(out, idempotency.seconds);
    output::number(out, idempotency.tokens_max);
    output::number(out, producers.from(b"").count() as u64);
    for (name, producer) in producers.from(b"") {
        output::text(out, name);
        output::number(out, producer.tokens().len() as u64);
        for (token, entry) in producer.tokens() {
            output::text(out, token);
            id(out, entry);
        }
    }
    output::number(out, idempotency.added);
    output::number(out, idempotency.duplicates);
}
