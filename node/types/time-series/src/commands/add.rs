//! The commands that store samples: TS.ADD, TS.MADD, TS.INCRBY and TS.DECRBY.

use super::definition::WriteOptions;
use super::rules;
use crate::change::Change;
use crate::compaction::Written;
use crate::errors::{bare_tsdb, tsdb, with_err_code, wrong_arity};
use crate::linked::{self, Live};
use crate::reply;
use crate::samples::{Sample, TIME_MAX};
use crate::series::Series;
use crate::settings::Policy;
use capstan_node_datatype::command::{Args, Context, Data, IfMissing, Node, Outcome};
use capstan_node_datatype::numbers::text::{parse_float, parse_int};
use capstan_node_datatype::resp::Error;
use capstan_node_datatype::resp::key::Key;

/// What a command asks to store.
#[derive(Debug, Clone, Copy)]
enum Request {
    /// The policy, if any, overrides that of the series.
    Add(Sample, Option<Policy>),
    /// The sample's value is added to the newest value.
    Increment(Sample),
}

/// Whether IGNORE applies. It does not to the destination of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Raw,
    Destination,
}

enum Decision {
    Store(Written),
    /// IGNORE drops the sample, and the reply is this timestamp of the newest one.
    Ignore(u64),
}

impl Decision {
    const fn time(&self) -> u64 {
        match self {
            Self::Store(written) => written.sample.time,
            Self::Ignore(time) => *time,
        }
    }
}

fn decide(series: &Series, role: Role, request: Request) -> Result<Decision, Error> {
    let Some(last) = series.samples.last() else {
        let sample = match request {
            Request::Add(sample, _) => sample,
            Request::Increment(step) => Sample { value: 0.0 + step.value, ..step },
        };
        return Ok(Decision::Store(Written { sample, replaced: None, is_appended: true }));
    };
    let (mut sample, policy) = match request {
        Request::Add(sample, policy) => (sample, policy.unwrap_or(series.settings.policy)),
        Request::Increment(step) if step.time < last.time => {
            return Err(bare_tsdb(
                "timestamp must be equal to or higher than the maximum existing timestamp",
            ));
        }
        Request::Increment(step) if (last.value + step.value).is_nan() => {
            return Err(tsdb("cannot increment/decrement NaN value"));
        }
        Request::Increment(step) => (Sample { value: last.value + step.value, ..step }, Policy::Last),
    };
    if sample.time < series.settings.oldest_kept(last.time) {
        return Err(tsdb("Timestamp is older than retention"));
    }
    if policy == Policy::Last && role == Role::Raw && series.settings.ignores(last, sample) {
        return Ok(Decision::Ignore(last.time));
    }
    let is_appended = sample.time > last.time;
    let replaced = if is_appended { None } else { series.samples.get(sample.time) };
    if let Some(old) = replaced {
        sample.value = policy.merge(old, sample.value).ok_or_else(|| {
            tsdb(
                "Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode, \
                 or either current or new value is NaN and DUPLICATE_POLICY is MAX/MIN/SUM",
            )
        })?;
    }
    Ok(Decision::Store(Written { sample, replaced, is_appended }))
}

/// Carries out `request`, and returns the timestamp to reply with. With `options`, creates the series if it is missing.
fn store(
    ctx: &mut Context<'_>,
    key: Key<'_>,
    request: Request,
    options: Option<WriteOptions<'_>>,
) -> Result<u64, Error> {
    // A series without links needs only this one lookup.
    let stored = ctx.data.edit::<Series, _>(key, IfMissing::Create, |edit| {
        let series = match edit.view().flatten() {
            Some(series) => series,
            None => {
                options.ok_or(Error::WrongType)?.create(|change| edit.apply(change))?;
                edit.view().flatten().ok_or(Error::WrongType)?
            }
        };
        if series.links.is_some() {
            return Ok(None);
        }
        let decision = decide(series, Role::Raw, request)?;
        if let Decision::Store(written) = decision {
            let change = Change::put(series, written.sample);
            edit.apply(change);
        }
        Ok(Some(decision.time()))
    })?;
    stored.map_or_else(|| store_linked(&mut ctx.data, ctx.node, key, request), Ok)
}

fn store_linked(data: &mut Data<'_>, node: &dyn Node, key: Key<'_>, request: Request) -> Result<u64, Error> {
    let mut live = Live::of(data, key)?;
    let role = if live.links.source.is_some() { Role::Destination } else { Role::Raw };
    let series = linked::peek(data, key)?;
    let decision = decide(series, role, request)?;
    // Even `IGNORE 0 0` drops a repetition of the newest sample. But an import repeats that sample in order to fill
    // the open bucket of a new rule.
    if let (Decision::Ignore(_), Request::Add(sample, _)) = (&decision, request)
        && series.samples.last() == Some(sample)
        && live.links.rules.iter().any(|rule| rule.open.is_none())
    {
        let written = Written { sample, replaced: Some(sample.value), is_appended: false };
        let plans = rules::prepare(data, node, key, &mut live.links.rules, written)?;
        live.drop_dead(data, key)?;
        rules::compact(data, key, live.links.rules, |compactor, index| {
            compactor.after_repetition(written, plans[index])
        })?;
        return Ok(sample.time);
    }
    if let Decision::Store(written) = decision {
        let change = Change::put(series, written.sample);
        let plans = rules::prepare(data, node, key, &mut live.links.rules, written)?;
        live.drop_dead(data, key)?;
        rules::apply_to_source(data, key, &mut live.links.rules, change)?;
        rules::compact(data, key, live.links.rules, |compactor, index| {
            compactor.after_put(written, plans[index])
        })?;
    }
    Ok(decision.time())
}

fn parse_timestamp(word: &[u8], node: &dyn Node) -> Result<u64, Error> {
    if word == b"*" {
        return Ok(node.unix_ms().min(TIME_MAX));
    }
    let time = parse_int(word).ok_or_else(|| tsdb("invalid timestamp"))?;
    time.try_into().map_err(|_| tsdb("invalid timestamp, must be a nonnegative integer"))
}

/// Parses a finite number in the syntax of JSON, or NaN.
fn parse_value(word: &[u8]) -> Option<f64> {
    let unsigned = word.strip_prefix(b"-").unwrap_or(word);
    let is_json = match unsigned {
        [b'0', b'0'..=b'9', ..] => false,
        [b'0'..=b'9', ..] => {
            let fraction = unsigned.iter().position(|byte| *byte == b'.').map(|dot| unsigned.get(dot + 1));
            fraction.is_none_or(|digit| digit.is_some_and(u8::is_ascii_digit))
        }
        _ => {
            return word
                .strip_prefix(b"+")
                .unwrap_or(unsigned)
                .eq_ignore_ascii_case(b"nan")
                .then_some(f64::NAN);
        }
    };
    str::from_utf8(word).ok()?.parse().ok().filter(|value: &f64| is_json && value.is_finite())
}

/// Parses the timestamp at `at`, and the value after it.
fn parse_sample(args: Args<'_>, at: usize, node: &dyn Node) -> Result<Sample, Error> {
    let value = parse_value(args.at(at + 1)).ok_or_else(|| tsdb("invalid value"))?;
    Ok(Sample { time: parse_timestamp(args.at(at), node)?, value })
}

fn as_not_a_series(error: Error) -> Error {
    if error == Error::WrongType { tsdb("the key is not a TSDB key") } else { error }
}

pub(super) fn add(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (key, options) = (args.key(0), WriteOptions::new(args, 4));
    let request = Request::Add(parse_sample(args, 2, ctx.node)?, options.policy("ON_DUPLICATE")?);
    let time = store(ctx, key, request, Some(options)).map_err(as_not_a_series)?;
    ctx.data.notify("ts.add", key);
    reply::unsigned(ctx.out, time);
    Ok(())
}

pub(super) fn add_many(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if args.len() % 3 != 1 {
        return Err(wrong_arity(args));
    }
    // The client repeats the whole command if a linked key is out of reach, so that must show before the first change.
    for key in args.keys() {
        if matches!(ctx.data.peek::<Series>(key), Ok(Some(Some(series))) if series.links.is_some()) {
            Live::of(&mut ctx.data, key)?;
        }
    }
    ctx.out.array(args.key_count());
    for (index, key) in args.keys().enumerate() {
        let sample = parse_sample(args, 3 * index + 2, ctx.node);
        match sample.and_then(|sample| store(ctx, key, Request::Add(sample, None), None)) {
            Ok(time) => {
                ctx.data.notify("ts.add", key);
                reply::unsigned(ctx.out, time);
            }
            Err(error) => ctx.out.error(&as_not_a_series(error)),
        }
    }
    Ok(())
}

pub(super) fn increment(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    step(ctx, args, 1.0, "ts.incrby")
}

pub(super) fn decrement(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    step(ctx, args, -1.0, "ts.decrby")
}

fn step(ctx: &mut Context<'_>, args: Args<'_>, sign: f64, event: &'static str) -> Outcome {
    let (key, options) = (args.key(0), WriteOptions::new(args, 3));
    let amount = parse_float(args.at(2)).ok_or_else(|| tsdb("invalid increase/decrease value"))?;
    let time = parse_timestamp(options.operand("TIMESTAMP").unwrap_or(b"*"), ctx.node)?;
    let request = Request::Increment(Sample { time, value: sign * amount });
    let time = store(ctx, key, request, Some(options)).map_err(with_err_code)?;
    ctx.data.notify(event, key);
    reply::unsigned(ctx.out, time);
    Ok(())
}
