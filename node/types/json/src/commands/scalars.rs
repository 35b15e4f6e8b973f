//! The commands that change numbers, strings and booleans: JSON.NUMINCRBY, NUMMULTBY, NUMPOWBY, STRAPPEND and
//! TOGGLE.

use super::deep_paths::create_in_replay;
use super::update::{Update, last_result, reply_lengths};
use super::{bare_error, count_or_null, missing_path_or, parse_operand, path_arg, wrong_path_type};
use crate::change::{Action, Event};
use crate::number::Number;
use crate::packed;
use crate::path::PathText;
use crate::text::write::to_text;
use crate::value::{Json, Shape};
use capstan_node_datatype::command::{Args, Context, Outcome};
use capstan_node_datatype::resp::{Error, Reply, Resp};

const OVERFLOW: &str = "numeric overflow";

/// An operation on two numbers. Its result is an integer only if both are.
struct Arithmetic {
    event: Event,
    on_integers: fn(i128, i128) -> Result<i128, &'static str>,
    on_floats: fn(f64, f64) -> f64,
}

impl Arithmetic {
    fn calculate(&self, left: Number, right: Number) -> Result<Number, Error> {
        if let (Number::Integer(left), Number::Integer(right)) = (left, right) {
            let exact = (self.on_integers)(left.into(), right.into()).map_err(Error::err)?;
            return exact.try_into().map(Number::Integer).map_err(|_| Error::err(OVERFLOW));
        }
        // With an operand above `i64::MAX`, only a result beyond 64 bits becomes a float.
        let exact = left
            .to_i128()
            .zip(right.to_i128())
            .and_then(|(left, right)| (self.on_integers)(left, right).ok());
        if let Some(exact) = exact.and_then(Number::from_i128) {
            return Ok(exact);
        }
        let result = (self.on_floats)(left.to_f64(), right.to_f64());
        if result.is_finite() { Ok(Number::Float(result)) } else { Err(Error::err("result is not a number")) }
    }

    fn run(&self, ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
        let path = path_arg(args, 2)?;
        let accepts = |value: Json<'_>| matches!(value.shape(), Shape::Number(_));
        // An invalid operand is an error only if there is a number to change.
        let operand = parse_operand(args.at(3));
        if self.event == Event::NumIncrBy && ctx.node.replays_deep_paths() {
            create_in_replay(ctx, args.key(0), path, Some(&parse_operand(b"0")?))?;
        }
        let update = Update { key: args.key(0), path, event: self.event, accepts };
        let results = update.run(ctx, |plan, location, value| {
            let operand = packed::shape(operand.as_ref().map_err(Error::clone)?);
            let (Shape::Number(left), Shape::Number(right)) = (value.shape(), operand) else {
                return Err(bare_error("bad input number"));
            };
            let result = self.calculate(left, right)?;
            plan.replace(location, value, &packed::number(result))?;
            Ok(result)
        })?;
        reply_numbers(ctx.out, path, results)
    }
}

fn reply_numbers(out: &mut Reply, path: PathText<'_>, results: Vec<Option<Number>>) -> Outcome {
    if out.resp() == Resp::Three {
        out.array(results.len());
        for result in results {
            match result {
                Some(number) => reply_number(out, number),
                None => out.null(),
            }
        }
        return Ok(());
    }
    let mut text = Vec::with_capacity(32);
    if path.is_legacy() {
        // Redis' text, verbatim.
        let no_match = || missing_path_or(path.normalized(), "does not contains a number");
        last_result(results).ok_or_else(no_match)?.write_text(&mut text);
    } else {
        text.push(b'[');
        for (index, result) in results.into_iter().enumerate() {
            if index > 0 {
                text.push(b',');
            }
            match result {
                Some(number) => number.write_text(&mut text),
                None => text.extend_from_slice(b"null"),
            }
        }
        text.push(b']');
    }
    out.bulk(&text);
    Ok(())
}

/// Writes a number as an integer or a double of the protocol.
pub(super) fn reply_number(out: &mut Reply, number: Number) {
    match number {
        Number::Integer(integer) => out.int(integer),
        Number::Unsigned(_) | Number::Float(_) => out.double(number.to_f64()),
    }
}

pub(super) fn numincrby(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let on_integers = |left: i128, right| left.checked_add(right).ok_or(OVERFLOW);
    Arithmetic { event: Event::NumIncrBy, on_integers, on_floats: |left, right| left + right }.run(ctx, args)
}

pub(super) fn nummultby(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let on_integers = |left: i128, right| left.checked_mul(right).ok_or(OVERFLOW);
    Arithmetic { event: Event::NumMultBy, on_integers, on_floats: |left, right| left * right }.run(ctx, args)
}

pub(super) fn numpowby(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let on_integers = |base: i128, exponent: i128| match (base, exponent) {
        (1 | -1, _) => Ok(if exponent % 2 == 0 { 1 } else { base }),
        (_, ..0) => Err("an integer has no negative power; write the exponent as a float"),
        _ => exponent.try_into().ok().and_then(|exponent| base.checked_pow(exponent)).ok_or(OVERFLOW),
    };
    Arithmetic { event: Event::NumPowBy, on_integers, on_floats: f64::powf }.run(ctx, args)
}

pub(super) fn strappend(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (path, suffix) = match args.get(3) {
        Some(suffix) => (path_arg(args, 2)?, parse_operand(suffix)),
        None => (PathText::LEGACY_ROOT, parse_operand(args.at(2))),
    };
    if ctx.node.replays_deep_paths() {
        create_in_replay(ctx, args.key(0), path, Some(&parse_operand(br#""""#)?))?;
    }
    let accepts = |value: Json<'_>| matches!(value.shape(), Shape::String(_));
    let update = Update { key: args.key(0), path, event: Event::StrAppend, accepts };
    let lengths = update.run(ctx, |plan, location, value| {
        let suffix = Json::Packed(suffix.as_ref().map_err(Error::clone)?);
        let (Shape::String(text), Shape::String(added)) = (value.shape(), suffix.shape()) else {
            return Err(wrong_path_type("string", String::from_utf8_lossy(&to_text(suffix))));
        };
        plan.push(location, Action::AppendText(added.bytes))?;
        Ok(text.bytes.len() + added.bytes.len())
    })?;
    reply_lengths(ctx.out, path, lengths, || missing_path_or(path.normalized(), "not a string"))
}

pub(super) fn toggle(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let path = path_arg(args, 2)?;
    let accepts = |value: Json<'_>| matches!(value.shape(), Shape::Bool(_));
    let update = Update { key: args.key(0), path, event: Event::Toggle, accepts };
    let results = update.run(ctx, |plan, location, value| {
        let toggled = value.shape() == Shape::Bool(false);
        plan.replace(location, value, &packed::boolean(toggled))?;
        Ok(toggled)
    })?;
    if path.is_legacy() {
        let last = last_result(results).ok_or_else(|| missing_path_or(path.normalized(), "not a bool"))?;
        ctx.out.bulk(if last { b"true" } else { b"false" });
    } else {
        ctx.out.array(results.len());
        results.into_iter().for_each(|result| count_or_null(ctx.out, result.map(usize::from)));
    }
    Ok(())
}
