//! The SLOWLOG and LATENCY commands, which report the data in `metrics/slow.rs`.

use crate::commands::framework::help;
use crate::commands::framework::lookup::{Command, CommandTable};
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::core::NodeCore;
use crate::metrics::graph::draw;
use crate::metrics::slow::{Event, LogKind};
use capstan_node_engine::config::Key;
use capstan_node_resp::Error;
use std::sync::atomic::Ordering::Relaxed;

/// The number of entries that SLOWLOG GET returns by default.
const COUNT_DEFAULT: i64 = 10;

/// Defaults for the SLOWLOG rows.
const LOG: Spec = Spec {
    container: "slowlog",
    arity: 2,
    flags: Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE),
    group: Group::Server,
    since: "2.2.12",
    ..Spec::DEFAULT
};

/// Defaults for the LATENCY rows.
const LATENCY: Spec = Spec {
    container: "latency",
    arity: 2,
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    group: Group::Server,
    since: "2.8.13",
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    ..Spec::DEFAULT
};

const HELP_FLAGS: Flags = Flags::LOADING.union(Flags::STALE);

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "latency",
        container: "",
        arity: -2,
        flags: Flags::empty(),
        complexity: "That of the subcommand",
        summary: "Reports latency spikes and command execution times",
        tips: &[],
        subcommands: LATENCY_ROWS,
        ..LATENCY
    },
    Spec {
        name: "slowlog",
        container: "",
        arity: -2,
        flags: Flags::empty(),
        complexity: "That of the subcommand",
        summary: "Reads and resets the log of slow commands",
        subcommands: LOG_ROWS,
        ..LOG
    },
];

static LOG_ROWS: &[Spec] = &[
    Spec {
        name: "get",
        arity: -2,
        complexity: "O(n), n = entries shown",
        summary: "Shows the newest slow commands",
        args: &[Arg::integer("count").optional()],
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        history: &[("4.0.0", "the client's address and name")],
        run: Handler::Node(get),
        ..LOG
    },
    Spec {
        name: "help",
        flags: HELP_FLAGS,
        since: "6.2.0",
        summary: "Lists the subcommands",
        run: Handler::Data(help::show),
        ..LOG
    },
    Spec {
        name: "len",
        summary: "Counts the entries of the slow log",
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        run: Handler::Node(len),
        ..LOG
    },
    Spec {
        name: "reset",
        complexity: "O(n), n = entries there are",
        summary: "Empties the slow log",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        run: Handler::Node(reset),
        ..LOG
    },
];

static LATENCY_ROWS: &[Spec] = &[
    Spec {
        name: "doctor",
        summary: "Describes the recorded latency spikes in plain text",
        run: Handler::Node(doctor),
        ..LATENCY
    },
    Spec {
        name: "graph",
        arity: 3,
        summary: "Draws the samples of an event as text",
        args: &[Arg::string("event")],
        run: Handler::Node(graph),
        ..LATENCY
    },
    Spec {
        name: "help",
        flags: HELP_FLAGS,
        summary: "Lists the subcommands",
        tips: &[],
        run: Handler::Data(help::show),
        ..LATENCY
    },
    Spec {
        name: "histogram",
        arity: -2,
        since: "7.0.0",
        complexity: "O(n), n = commands shown",
        summary: "Shows the distribution of command execution times",
        args: &[Arg::string("command").optional().multiple()],
        run: Handler::Node(histogram),
        ..LATENCY
    },
    Spec {
        name: "history",
        arity: 3,
        summary: "Shows the time and duration of an event's latency spikes",
        args: &[Arg::string("event")],
        run: Handler::Node(history),
        ..LATENCY
    },
    Spec {
        name: "latest",
        summary: "Shows the most recent latency spike of each event",
        run: Handler::Node(latest),
        ..LATENCY
    },
    Spec {
        name: "reset",
        arity: -2,
        summary: "Discards the latency samples of the given events, or of all",
        args: &[Arg::string("event").optional().multiple()],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        run: Handler::Node(latency_reset),
        ..LATENCY
    },
];

/// `SLOWLOG GET [count]`. A count of -1 returns all entries.
fn get(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let count = match args.len() {
        2 => COUNT_DEFAULT,
        3 => args.int_from(2, -1, "count should be greater than or equal to -1")?,
        _ => return Err(Error::Syntax),
    };
    write_entries(ctx, LogKind::Slow, count);
    Ok(())
}

/// Replies with the newest `count` entries of a log, or with all entries if `count` is negative.
pub(super) fn write_entries(ctx: &mut Ctx<'_>, kind: LogKind, count: i64) {
    let entries = ctx.core.slow.newest(kind, usize::try_from(count).unwrap_or(usize::MAX));
    ctx.out.array(entries.len());
    for entry in entries {
        ctx.out.array(6);
        ctx.out.count(usize::try_from(entry.id).unwrap_or(usize::MAX));
        ctx.out.count(usize::try_from(entry.at).unwrap_or(usize::MAX));
        ctx.out.int(i64::try_from(entry.amount).unwrap_or(i64::MAX));
        ctx.out.array(entry.args.len());
        entry.args.iter().for_each(|arg| ctx.out.bulk(arg));
        ctx.out.bulk(entry.client.0.as_bytes());
        ctx.out.bulk(entry.client.1.as_bytes());
    }
}

fn len(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.count(ctx.core.slow.len(LogKind::Slow));
    Ok(())
}

fn reset(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.core.slow.clear(LogKind::Slow);
    ctx.out.ok();
    Ok(())
}

/// `LATENCY LATEST`
fn latest(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let events = ctx.core.slow.events();
    ctx.out.array(events.len());
    for (name, event) in events {
        let last = event.samples.back().map_or((0, 0), |last| (last.at, last.milliseconds));
        ctx.out.array(4);
        ctx.out.bulk(name.as_bytes());
        for number in [last.0, last.1, event.worst] {
            ctx.out.int(i64::try_from(number).unwrap_or(i64::MAX));
        }
    }
    Ok(())
}

/// `LATENCY HISTORY event`
fn history(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let events = ctx.core.slow.events();
    let named = events.into_iter().find(|(name, _)| args.is(2, name));
    let samples = named.map(|(_, event)| event.samples).unwrap_or_default();
    ctx.out.array(samples.len());
    for sample in samples {
        ctx.out.array(2);
        ctx.out.int(i64::try_from(sample.at).unwrap_or(i64::MAX));
        ctx.out.int(i64::try_from(sample.milliseconds).unwrap_or(i64::MAX));
    }
    Ok(())
}

/// `LATENCY RESET [event ...]`
fn latency_reset(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let named = |name: &str| args.len() == 2 || (2..args.len()).any(|at| args.is(at, name));
    ctx.out.count(ctx.core.slow.forget(named));
    Ok(())
}

/// `LATENCY GRAPH event`
fn graph(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let Some((name, event)) = ctx.core.slow.events().into_iter().find(|(name, _)| args.is(2, name)) else {
        let name = String::from_utf8_lossy(args.at(2));
        return Err(Error::err(format!("No samples available for event '{name}'")));
    };
    ctx.out.verbatim(*b"txt", draw(name, &event, ctx.now.0 / 1000).as_bytes());
    Ok(())
}

/// `LATENCY HISTOGRAM [command ...]`. While `latency-tracking` is off, a command without recorded times shows
/// its calls and an empty histogram.
fn histogram(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let core = ctx.core;
    let is_tracking = core.config().number(Key::LatencyTracking) != 0;
    let row = |command: &Command| {
        let (name, container) = (command.spec.full_name(), command.spec.container);
        let names = |at| args.is(at, &name) || (!container.is_empty() && args.is(at, container));
        if args.len() > 2 && !(2..args.len()).any(names) {
            return None;
        }
        let (calls, bounds) = match core.latencies.of(command.id) {
            Some(times) => (times.calls(), times.by_doubling_bounds()),
            None if is_tracking => return None,
            None => (core.engine.stats.command(command.id).calls.load(Relaxed), Vec::new()),
        };
        (calls > 0).then_some((name, calls, bounds))
    };
    let rows: Vec<_> = ctx.table.all().iter().filter_map(row).collect();
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    ctx.out.map(rows.len());
    for (name, calls, bounds) in rows {
        ctx.out.bulk(name.as_bytes());
        ctx.out.map(2);
        ctx.out.bulk(b"calls");
        ctx.out.int(signed(calls));
        ctx.out.bulk(b"histogram_usec");
        ctx.out.map(bounds.len());
        for (micros, calls) in bounds {
            ctx.out.int(signed(micros));
            ctx.out.int(signed(calls));
        }
    }
    Ok(())
}

/// Returns the fields of `INFO latencystats`.
pub(super) fn percentile_fields(core: &NodeCore, table: &CommandTable) -> Vec<(String, String)> {
    let wanted = core.config().text(Key::LatencyTrackingInfoPercentiles);
    if core.config().number(Key::LatencyTracking) == 0 {
        return Vec::new();
    }
    let field = |command: &Command| {
        let times = core.latencies.of(command.id)?;
        let one = |percent: &str| {
            let nanos = times.percentile(percent.parse().ok()?);
            Some(format!("p{percent}={}.{:03}", nanos / 1000, nanos % 1000))
        };
        let values: Vec<String> = wanted.split(' ').filter_map(one).collect();
        Some((format!("latency_percentiles_usec_{}", command.spec.full_name()), values.join(",")))
    };
    table.all().iter().filter_map(field).collect()
}

/// `LATENCY DOCTOR`
fn doctor(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let events = ctx.core.slow.events();
    let mut text: String = events.iter().map(|(name, event)| diagnosis(name, event)).collect();
    if ctx.core.config().number(Key::LatencyMonitorThreshold) == 0 {
        text.push_str("Nothing is watched: CONFIG SET latency-monitor-threshold to the milliseconds that are too many.\n");
    } else if events.is_empty() {
        text.push_str("Every command stayed below latency-monitor-threshold.\n");
    }
    ctx.out.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

/// Returns the LATENCY DOCTOR line for one event: its statistics and advice.
fn diagnosis(name: &str, event: &Event) -> String {
    let (count, worst) = (event.samples.len(), event.worst);
    let sum: u64 = event.samples.iter().map(|sample| sample.milliseconds).sum();
    let mean = sum / count.max(1) as u64;
    let advice = if name == "fast-command" {
        "Such commands need microseconds: the process was kept from running. Look for a busy machine, swapping or a hypervisor."
    } else {
        "SLOWLOG GET names them. Ask for less at a time (SCAN instead of KEYS, ranges instead of whole collections)."
    };
    format!("{name}: slow in {count} seconds, {mean} ms on average, {worst} ms at worst. {advice}\n")
}
