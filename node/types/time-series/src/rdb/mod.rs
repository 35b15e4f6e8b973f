//! The RDB form of Redis' module type `TSDB-TYPE`.

pub(crate) mod chunks;
mod rule;
pub(crate) mod supplement;

use crate::aggregate::Aggregator;
use crate::labels::Labels;
use crate::rule::{Links, Rule};
use crate::samples::{Direction, Sample, TIME_MAX};
use crate::series::Series;
use crate::settings::{Policy, Settings};
use capstan_node_datatype::command::selection::Label;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{
    read_double, read_text, read_unsigned, write_double, write_text, write_unsigned,
};
use capstan_node_datatype::rdb::{self, FormatError, Owner};
use chunks::Encoding;
use std::ops::ControlFlow;

/// The encoding versions, named after what each has added.
pub(crate) const WITH_ALIGNMENT: u16 = 7;
pub(crate) const WITH_IGNORE: u16 = 8;
pub(crate) const WITH_NAN: u16 = 9;

/// The bits of a series' options.
const UNCOMPRESSED: u64 = 1;
const COMPRESSED: u64 = 2;

const INVALID_SETTING: FormatError = FormatError::Corrupt("invalid setting of a time series");

/// Returns the oldest version that can hold `series`, so that as many releases of Redis as possible can load it.
pub(crate) fn version(series: &Series) -> u16 {
    let mut needs_nan = series.rules().iter().any(|rule| {
        matches!(rule.aggregator, Aggregator::CountNan | Aggregator::CountAll)
            || rule.open.is_some_and(|open| open.accumulator.count == 0)
    });
    series.samples.scan(0..=TIME_MAX, Direction::Forward, &mut |run| {
        needs_nan = run.values.iter().fold(needs_nan, |found, value| found | value.is_nan());
        if needs_nan { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    if needs_nan { WITH_NAN } else { WITH_IGNORE }
}

pub(crate) fn write(series: &Series, owner: Owner<'_>, out: &mut Vec<u8>) {
    let (settings, last) = (series.settings, series.samples.last().unwrap_or(Sample { time: 0, value: 0.0 }));
    // RESTORE gives a series its new name, so a DUMP need not depend on the old one.
    let (key, source, rules): (&[u8], _, &[Rule]) = match owner.links {
        rdb::Links::Kept => (owner.key, series.source(), series.rules()),
        rdb::Links::Omitted => (b"", None, &[]),
    };
    write_text(out, key);
    write_unsigned(out, settings.retention_ms);
    write_unsigned(out, settings.chunk_bytes.into());
    write_unsigned(out, if settings.encoding == Encoding::Compressed { COMPRESSED } else { UNCOMPRESSED });
    write_unsigned(out, last.time);
    write_double(out, last.value);
    write_unsigned(out, series.samples.len() as u64);
    write_unsigned(out, settings.policy as u64);
    write_unsigned(out, source.is_some().into());
    source.into_iter().for_each(|source| write_text(out, source));
    write_unsigned(out, settings.ignore_ms);
    write_double(out, settings.ignore_difference);
    write_unsigned(out, series.labels.len() as u64);
    for label in series.labels.iter() {
        write_text(out, label.name);
        write_text(out, label.value);
    }
    write_unsigned(out, rules.len() as u64);
    if !rules.is_empty() {
        let version = version(series);
        rules.iter().for_each(|rule| rule::write(rule, version, out));
    }
    chunks::write(&series.samples, settings.encoding, settings.chunk_bytes.into(), out);
}

/// Reads a timestamp, a duration or a count.
fn read_number(input: &mut Input<'_>) -> Result<u64, FormatError> {
    Some(read_unsigned(input)?).filter(|number| *number <= TIME_MAX).ok_or(INVALID_SETTING)
}

/// Applies none of the limits of commands, so that every series of Redis loads. A count in the input
/// reserves no memory, so a false one only runs into the input's end. But a byte of LZF can hold hundreds of samples.
pub(crate) fn read(input: &mut Input<'_>, version: u16) -> Result<Series, FormatError> {
    let _key = read_text(input)?;
    let mut settings = Settings { retention_ms: read_number(input)?, ..Settings::DEFAULT };
    // Old releases accepted any size.
    settings.chunk_bytes = chunks::capacity(read_unsigned(input)?) as u32;
    if read_unsigned(input)? & UNCOMPRESSED != 0 {
        settings.encoding = Encoding::Uncompressed;
    }
    let (_last_time, _last_value, _count) =
        (read_unsigned(input)?, read_double(input)?, read_unsigned(input)?);
    if let number @ 1.. = read_unsigned(input)? {
        settings.policy = Policy::from_number(number).ok_or(INVALID_SETTING)?;
    }
    let source = if read_unsigned(input)? == 0 { None } else { Some(read_text(input)?.into()) };
    if version >= WITH_IGNORE {
        settings.ignore_ms = read_number(input)?;
        settings.ignore_difference =
            Some(read_double(input)?).filter(|it| *it >= 0.0).ok_or(INVALID_SETTING)?;
    }
    let pairs = (0..read_unsigned(input)?).map(|_| Ok((read_text(input)?, read_text(input)?)));
    let pairs = pairs.collect::<Result<Vec<_>, FormatError>>()?;
    let mut series =
        Series::new(settings, Labels::new(pairs.iter().map(|(name, value)| Label { name, value })));
    let rules = (0..read_unsigned(input)?).map(|_| rule::read(input, version));
    let mut rules = rules.collect::<Result<Vec<_>, _>>()?;
    series.samples = chunks::read(input, settings.encoding)?;
    rule::refine(&mut rules, &series);
    // Of two rules for one destination, only the first could be found again.
    let mut destinations = std::collections::BTreeSet::new();
    rules.retain(|rule| destinations.insert(rule.destination.clone()));
    rules.shrink_to_fit();
    series.set_links(Links { source, rules });
    // Redis drops only whole chunks, and hides the other samples that are too old. The RDB form does not say
    // which samples were dropped earlier, so any time before the oldest that is kept may have had one.
    series.trim(series.samples.last().map_or(0, |last| settings.oldest_kept(last.time)));
    Ok(series)
}
