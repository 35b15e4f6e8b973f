//! TS.INFO. Its chunks are those of the RDB form, because samples are stored in other blocks.

use crate::errors::wrong_arity;
use crate::linked::{self, Live};
use crate::rdb::chunks;
use crate::reply;
use crate::rule::Rule;
use crate::series::Series;
use capstan_node_datatype::command::work::{self, Value};
use capstan_node_datatype::command::{Args, Context, Outcome};
use capstan_node_datatype::erased::Large;
use capstan_node_datatype::resp::{Reply, Resp};

fn wants_chunks(args: Args<'_>) -> bool {
    args.len() == 3 && args.is(2, "DEBUG")
}

pub(super) fn info(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(wrong_arity(args));
    }
    let (key, out) = (args.key(0), &mut *ctx.out);
    linked::read(&mut ctx.data, key)?;
    let links = Live::of(&mut ctx.data, key)?.links;
    let series = linked::peek(&mut ctx.data, key)?;
    let Series { settings, samples, .. } = series;
    out.map(if wants_chunks(args) { 16 } else { 14 });
    for (name, number) in [
        ("totalSamples", samples.len() as u64),
        ("memoryUsage", series.total_memory() as u64),
        ("firstTimestamp", samples.first().map_or(0, |first| first.time)),
        ("lastTimestamp", samples.last().map_or(0, |last| last.time)),
        ("retentionTime", settings.retention_ms),
        ("chunkCount", chunks::count_estimate(samples, settings.encoding, settings.chunk_bytes.into())),
        ("chunkSize", settings.chunk_bytes.into()),
    ] {
        reply::unsigned(field(out, name), number);
    }
    field(out, "chunkType").simple(settings.encoding_name());
    field(out, "duplicatePolicy").simple(settings.policy.name());
    reply::labels(field(out, "labels"), series.labels.iter());
    field(out, "sourceKey").bulk_or_null(links.source.as_deref());
    write_rules(field(out, "rules"), &links.rules);
    reply::unsigned(field(out, "ignoreMaxTimeDiff"), settings.ignore_ms);
    field(out, "ignoreMaxValDiff").double(settings.ignore_difference);
    if wants_chunks(args) {
        field(out, "keySelfName").bulk(key.bytes);
        write_chunks(field(out, "Chunks"), series);
    }
    Ok(())
}

pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    if wants_chunks(args) { work::all(args, value) } else { 0 }
}

fn field<'r>(out: &'r mut Reply, name: &str) -> &'r mut Reply {
    out.simple(name);
    out
}

fn write_rules(out: &mut Reply, rules: &[Rule]) {
    reply::map_header(out, rules.len());
    for rule in rules {
        if out.resp() == Resp::Two {
            out.array(4);
            out.bulk(&rule.destination);
        } else {
            out.bulk(&rule.destination);
            out.array(3);
        }
        reply::unsigned(out, rule.grid.duration_ms());
        out.simple(&rule.aggregator.name().to_ascii_uppercase());
        reply::unsigned(out, rule.grid.alignment());
    }
}

fn write_chunks(out: &mut Reply, series: &Series) {
    let (settings, mut all) = (series.settings, Vec::new());
    chunks::describe(&series.samples, settings.encoding, settings.chunk_bytes.into(), &mut |chunk| {
        all.push(chunk)
    });
    out.array(all.len());
    for chunk in all {
        out.map(5);
        field(out, "startTimestamp").int(chunk.start_timestamp);
        field(out, "endTimestamp").int(chunk.end_timestamp);
        reply::unsigned(field(out, "samples"), chunk.samples);
        reply::unsigned(field(out, "size"), chunk.size);
        field(out, "bytesPerSample").double(chunk.bytes_per_sample);
    }
}
