//! The functions in the expressions of APPLY and FILTER.

use super::dates;
use crate::arguments::is_keyword;
use crate::error::{Error, quoted};
use crate::geo::Point;
use crate::text::lower_case;
use crate::{Value, limits};
use jiff::civil::Date;
use std::borrow::Cow;
use std::ops::RangeInclusive;

type Operands<'a> = [Cow<'a, Value>];

#[derive(Debug)]
pub(crate) enum Function {
    Math(fn(f64) -> f64),
    /// Gets the date of a Unix time. Gives null if the time is out of range.
    Calendar(fn(Date) -> i64),
    /// Gives null if an operand is missing.
    Strict(fn(&Operands<'_>) -> Result<Value, Error>),
    /// Also gets missing operands.
    Lenient(fn(&Operands<'_>) -> Result<Value, Error>),
}

/// Each function with its name and the number of its operands.
static FUNCTIONS: &[(&str, RangeInclusive<usize>, Function)] = &[
    ("abs", 1..=1, Function::Math(f64::abs)),
    ("ceil", 1..=1, Function::Math(f64::ceil)),
    ("exp", 1..=1, Function::Math(f64::exp)),
    ("floor", 1..=1, Function::Math(f64::floor)),
    ("log", 1..=1, Function::Math(f64::ln)),
    ("log2", 1..=1, Function::Math(f64::log2)),
    ("sqrt", 1..=1, Function::Math(f64::sqrt)),
    ("to_number", 1..=1, Function::Math(|number| number)),
    ("minute", 1..=1, Function::Math(|seconds| seconds - seconds.rem_euclid(60.0))),
    ("hour", 1..=1, Function::Math(|seconds| seconds - seconds.rem_euclid(3600.0))),
    ("day", 1..=1, Function::Math(|seconds| seconds - seconds.rem_euclid(86_400.0))),
    ("month", 1..=1, Function::Calendar(|date| dates::midnight(date.first_of_month()))),
    ("year", 1..=1, Function::Calendar(|date| date.year().into())),
    ("monthofyear", 1..=1, Function::Calendar(|date| i64::from(date.month()) - 1)),
    ("dayofyear", 1..=1, Function::Calendar(|date| i64::from(date.day_of_year()) - 1)),
    ("dayofmonth", 1..=1, Function::Calendar(|date| date.day().into())),
    ("dayofweek", 1..=1, Function::Calendar(|date| date.weekday().to_sunday_zero_offset().into())),
    ("timefmt", 1..=2, Function::Strict(format_time)),
    ("parsetime", 2..=2, Function::Strict(parse_time)),
    ("to_str", 1..=1, Function::Strict(|operands| Ok(Value::Text(text(&operands[0])?.into())))),
    ("lower", 1..=1, Function::Strict(|operands| Ok(Value::Text(lower_case(&text(&operands[0])?))))),
    ("upper", 1..=1, Function::Strict(upper)),
    ("strlen", 1..=1, Function::Strict(|operands| Ok(Value::Number(text(&operands[0])?.len() as f64)))),
    ("startswith", 2..=2, Function::Strict(starts_with)),
    ("contains", 2..=2, Function::Strict(count_occurrences)),
    ("substr", 3..=3, Function::Strict(substring)),
    ("split", 1..=3, Function::Strict(split)),
    ("geodistance", 2..=4, Function::Strict(geo_distance)),
    ("format", 1..=usize::MAX, Function::Lenient(format)),
    ("exists", 1..=1, Function::Lenient(|operands| Ok(operands[0].exists().into()))),
    ("case", 3..=3, Function::Lenient(choose)),
];

pub(super) fn find(name: &[u8], operand_count: usize) -> Result<&'static Function, Error> {
    match FUNCTIONS.iter().find(|(known, ..)| is_keyword(name, known)) {
        Some((_, counts, function)) if counts.contains(&operand_count) => Ok(function),
        Some(_) => {
            Err(Error::Invalid(format!("Wrong number of arguments for the function {}", quoted(name))))
        }
        None => Err(Error::Invalid(format!("The function {} is not supported", quoted(name)))),
    }
}

impl Function {
    pub(super) fn call(&self, operands: &Operands<'_>) -> Result<Value, Error> {
        let result = match self {
            Self::Math(_) | Self::Calendar(_) | Self::Strict(_)
                if !operands.iter().all(|operand| operand.exists()) =>
            {
                Value::Null
            }
            Self::Math(calculate) => Value::Number(calculate(number(&operands[0])?)),
            Self::Calendar(calculate) => dates::date_of(number(&operands[0])?)
                .map_or(Value::Null, |date| Value::Number(calculate(date) as f64)),
            Self::Strict(call) | Self::Lenient(call) => call(operands)?,
        };
        limits::COMPUTED_BYTES.check(Value::bytes_of(std::slice::from_ref(&result))).map(|_| result)
    }
}

pub(super) fn number(value: &Value) -> Result<f64, Error> {
    value.to_number().ok_or_else(|| not_convertible(value, "a number"))
}

fn text(value: &Value) -> Result<Cow<'_, [u8]>, Error> {
    value.to_text().ok_or_else(|| not_convertible(value, "a string"))
}

fn not_convertible(value: &Value, expected: &str) -> Error {
    let found = value.to_text().map_or_else(|| "a list or null".into(), |text| quoted(&text));
    Error::Invalid(format!("Could not convert value to {expected}: found {found}"))
}

fn choose(operands: &Operands<'_>) -> Result<Value, Error> {
    Ok(Value::clone(&operands[if operands[0].is_true() { 1 } else { 2 }]))
}

fn upper(operands: &Operands<'_>) -> Result<Value, Error> {
    let text = text(&operands[0])?;
    Ok(Value::Text(
        str::from_utf8(&text).map_or_else(|_| text.to_ascii_uppercase(), |text| text.to_uppercase().into()),
    ))
}

fn starts_with(operands: &Operands<'_>) -> Result<Value, Error> {
    Ok(text(&operands[0])?.starts_with(&text(&operands[1])?).into())
}

fn count_occurrences(operands: &Operands<'_>) -> Result<Value, Error> {
    Ok(Value::Number(memchr::memmem::find_iter(&text(&operands[0])?, &text(&operands[1])?).count() as f64))
}

/// `substr(text, offset, count)` counts bytes. A negative offset or count is measured from the end.
fn substring(operands: &Operands<'_>) -> Result<Value, Error> {
    let position =
        |number: f64, len: usize| (if number < 0.0 { len as f64 + number } else { number } as usize).min(len);
    let text = text(&operands[0])?;
    let rest = &text[position(number(&operands[1])?, text.len())..];
    Ok(Value::Text(rest[..position(number(&operands[2])?, rest.len())].to_vec()))
}

/// `split(text, separators = ",", stripped = " ")`
fn split(operands: &Operands<'_>) -> Result<Value, Error> {
    let byte_set = |position: usize, default: &'static [u8]| {
        let mut set = [false; 256];
        let bytes = operands.get(position).map_or(Ok(default.into()), |operand| text(operand))?;
        bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
        Ok::<_, Error>(move |byte: &u8| set[usize::from(*byte)])
    };
    let (text, is_separator, is_stripped) = (text(&operands[0])?, byte_set(1, b",")?, byte_set(2, b" ")?);
    limits::COMPUTED_BYTES.check(text.len())?;
    let parts = text.split(is_separator).filter_map(|part| {
        let is_kept = |byte| !is_stripped(byte);
        Some(Value::Text(part[part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?].to_vec()))
    });
    Ok(Value::List(parts.collect()))
}

/// Gives the meters between two points, each a string or two numbers, rounded to centimeters.
fn geo_distance(operands: &Operands<'_>) -> Result<Value, Error> {
    let mut operands = operands.iter().map(|operand| &**operand);
    let mut point = || match operands.next().unwrap_or(&Value::Null) {
        Value::Number(longitude) => {
            Ok(Point { longitude: *longitude, latitude: number(operands.next().unwrap_or(&Value::Null))? })
        }
        other => Point::parse(&text(other)?).ok_or_else(|| not_convertible(other, "a point")),
    };
    Ok(Value::Number((point()?.meters_to(point()?) * 100.0).round() / 100.0))
}

/// `timefmt(seconds, format = "%FT%TZ")`
fn format_time(operands: &Operands<'_>) -> Result<Value, Error> {
    let format = operands.get(1).map_or(Ok(b"%FT%TZ".into()), |operand| text(operand))?;
    limits::TIME_FORMAT_BYTES.check(format.len())?;
    Ok(dates::format(number(&operands[0])?, &format).map_or(Value::Null, Value::Text))
}

/// `parsetime(text, format)`
fn parse_time(operands: &Operands<'_>) -> Result<Value, Error> {
    let format = text(&operands[1])?;
    limits::TIME_FORMAT_BYTES.check(format.len())?;
    Ok(dates::parse(&text(&operands[0])?, &format)
        .map_or(Value::Null, |seconds| Value::Number(seconds as f64)))
}

/// Replaces each `%s` in the first operand with the next one, and `%%` with `%`.
fn format(operands: &Operands<'_>) -> Result<Value, Error> {
    let (template, mut values, mut result) = (text(&operands[0])?, operands[1..].iter(), Vec::new());
    let mut bytes = template.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        if byte != b'%' || bytes.next_if_eq(&b'%').is_some() {
            result.push(byte);
            continue;
        }
        let value = bytes.next_if_eq(&b's').and(values.next());
        let value = value
            .ok_or_else(|| Error::Invalid("format() takes only %s and %%, and a value for each %s".into()))?;
        result.extend_from_slice(value.to_text().as_deref().unwrap_or(b"(null)"));
        limits::COMPUTED_BYTES.check(result.len())?;
    }
    Ok(Value::Text(result))
}
