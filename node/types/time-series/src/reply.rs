//! Writes values, samples and labels as Redis does.

use crate::range::Rows;
use crate::samples::Sample;
use capstan_node_datatype::command::selection::Label;
use capstan_node_datatype::resp::{Reply, Resp};

/// RESP2 has a value without an exponent if its magnitude is at least 1, and below this.
const PLAIN_BELOW: f64 = (1_u64 << 52) as f64;

/// Writes a double; in RESP2, a simple string with the shortest digits that identify the value.
pub(crate) fn value(out: &mut Reply, value: f64) {
    match out.resp() {
        Resp::Three => out.double(value),
        Resp::Two if value.is_nan() => out.simple("NaN"),
        Resp::Two if value.is_infinite() => out.simple(if value > 0.0 { "Infinity" } else { "-Infinity" }),
        Resp::Two => finite_text(out, value),
    }
}

fn finite_text(out: &mut Reply, value: f64) {
    let mut buffer = zmij::Buffer::new();
    let text = buffer.format_finite(value);
    if value == 0.0 || (1.0..PLAIN_BELOW).contains(&value.abs()) {
        return out.simple(text.strip_suffix(".0").unwrap_or(text));
    }
    // A larger integer of up to 17 digits is also written without an exponent, unless it ends in a zero.
    if (PLAIN_BELOW..1e17).contains(&value.abs()) {
        let plain = value.to_string();
        return out.simple(&if plain.ends_with('0') { format!("{value:E}") } else { plain });
    }
    out.raw(if value < 0.0 { b"+-" } else { b"+" });
    let text = text.trim_start_matches('-');
    let (mantissa, exponent) = match text.strip_prefix("0.") {
        Some(fraction) => {
            let digits = fraction.trim_start_matches('0');
            let (first, rest) = digits.split_at_checked(1).unwrap_or_default();
            out.raw(first.as_bytes());
            out.raw(if rest.is_empty() { b"" } else { b"." });
            (rest, digits.len() as i32 - fraction.len() as i32 - 1)
        }
        None => {
            text.split_once('e').map_or((text, 0), |(digits, power)| (digits, power.parse().unwrap_or(0)))
        }
    };
    for part in [mantissa, "E", itoa::Buffer::new().format(exponent), "\r\n"] {
        out.raw(part.as_bytes());
    }
}

/// Writes a timestamp, a duration or a count.
pub(crate) fn unsigned(out: &mut Reply, number: u64) {
    out.int(i64::try_from(number).unwrap_or(i64::MAX));
}

/// Writes a timestamp and its values as one array.
pub(crate) fn row(out: &mut Reply, timestamp: u64, values: &[f64]) {
    out.array(1 + values.len());
    unsigned(out, timestamp);
    values.iter().for_each(|number| value(out, *number));
}

pub(crate) fn rows(out: &mut Reply, rows: &Rows) {
    out.array(rows.len());
    rows.iter().for_each(|(time, values)| row(out, time, values));
}

/// Writes a sample, or an empty array for `None`.
pub(crate) fn sample(out: &mut Reply, sample: Option<Sample>) {
    match sample {
        Some(sample) => row(out, sample.time, &[sample.value]),
        None => out.array(0),
    }
}

/// Begins a map of `len` labels, series or groups. RESP2 has an array instead, with one element for each entry.
pub(crate) fn map_header(out: &mut Reply, len: usize) {
    match out.resp() {
        Resp::Two => out.array(len),
        Resp::Three => out.map(len),
    }
}

pub(crate) fn label(out: &mut Reply, name: &[u8], value: Option<&[u8]>) {
    if out.resp() == Resp::Two {
        out.array(2);
    }
    out.bulk(name);
    out.bulk_or_null(value);
}

pub(crate) fn labels<'a>(out: &mut Reply, labels: impl Iterator<Item = Label<'a>> + Clone) {
    map_header(out, labels.clone().count());
    labels.for_each(|Label { name, value }| label(out, name, Some(value)));
}
