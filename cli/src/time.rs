//! Times and durations, as printed and as read from flags.

use capstan_proto::env::{Clock, RealClock, UnixMs};
use jiff::civil::DateTime;
use jiff::fmt::friendly::{Designator, FractionalUnit, Spacing, SpanPrinter};
use jiff::{SignedDuration, Span, Timestamp, Unit};
use std::time::Duration;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

fn utc(ms: u64) -> DateTime {
    EPOCH.saturating_add(Duration::from_millis(ms))
}

/// Formats Unix milliseconds as `2026-11-22T20:07:44.123Z`.
pub(crate) fn time(ms: u64) -> String {
    format!("{:.3}Z", utc(ms))
}

/// Formats Unix milliseconds as `2026-11-22T20:07:44Z`.
pub(crate) fn time_in_seconds(ms: u64) -> String {
    utc(ms).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats Unix milliseconds as `2026-11-22 20:07:44.123 UTC`.
pub(crate) fn date_and_time(ms: u64) -> String {
    format!("{} {:.3} UTC", utc(ms).date(), utc(ms).time())
}

/// Formats Unix milliseconds as `20:07:44 UTC`.
pub(crate) fn time_of_day(ms: u64) -> String {
    utc(ms).strftime("%H:%M:%S UTC").to_string()
}

/// Formats Unix milliseconds as the date `2026-11-22` and the time `20:07:44.123`, both in UTC.
pub(crate) fn day_and_clock(ms: u64) -> (String, String) {
    (utc(ms).date().to_string(), format!("{:.3}", utc(ms).time()))
}

/// Formats a range of Unix milliseconds as `between 20:07:44.123 and 20:07:44.200 UTC`, with dates if they
/// differ.
pub(crate) fn between(from_ms: u64, until_ms: u64) -> String {
    let (from, until) = (utc(from_ms), utc(until_ms));
    if from.date() == until.date() {
        format!("between {:.3} and {:.3} UTC", from.time(), until.time())
    } else {
        format!("between {} and {}", date_and_time(from_ms), date_and_time(until_ms))
    }
}

/// Formats milliseconds as `850 ms`, `4.2 s` or `3 mins 5 secs`.
pub(crate) fn duration(ms: u64) -> String {
    let printer = SpanPrinter::new().spacing(Spacing::BetweenUnitsAndDesignators);
    let (printer, ms) = match ms {
        0..1000 => (printer.zero_unit(Unit::Millisecond), ms),
        1000..60_000 => (printer.fractional(Some(FractionalUnit::Second)).precision(Some(1)), ms),
        _ => (printer.designator(Designator::Short), ms - ms % 1000),
    };
    printer.unsigned_duration_to_string(&Duration::from_millis(ms))
}

/// Reads an RFC 3339 time with any offset. In UTC, leading zeros are optional.
pub(crate) fn parse(text: &str) -> Option<UnixMs> {
    let lenient = |_| DateTime::strptime("%Y-%m-%dT%H:%M:%S%.fZ", text).map(|it| it.duration_since(EPOCH));
    unix_ms(text.parse().map(Timestamp::as_duration).or_else(lenient).ok()?)
}

/// Reads the value of a flag: a time as for [`parse`], or one relative to now.
pub(crate) fn parse_flag(text: &str) -> Result<UnixMs, String> {
    parse(text).or_else(|| ago(text, RealClock.wall())).ok_or_else(|| {
        "expected a time such as 2026-11-22T20:07:44Z, 2026-11-22T21:07:44+01:00 or \"10m ago\"".to_owned()
    })
}

fn ago(text: &str, now: UnixMs) -> Option<UnixMs> {
    let span: Span = text.parse().ok().filter(|_| text.ends_with("ago"))?;
    unix_ms(utc(now.0).checked_add(span).ok()?.duration_since(EPOCH))
}

fn unix_ms(since_epoch: SignedDuration) -> Option<UnixMs> {
    since_epoch.as_millis().try_into().ok().map(UnixMs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_time_is_utc_and_reads_back() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_795_378_064_001, "2026-11-22T20:07:44.001Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!((time(ms).as_str(), parse(text)), (text, Some(UnixMs(ms))));
        }
        assert!(time(u64::MAX).starts_with("9999-"));
        assert_eq!(time_of_day(61_999), "00:01:01 UTC");
        assert_eq!(
            between(0, 86_400_001),
            "between 1970-01-01 00:00:00.000 UTC and 1970-01-02 00:00:00.001 UTC"
        );
    }

    #[test]
    fn a_time_has_any_offset_or_is_relative_to_now() {
        for text in ["1970-01-02T01:00:01.5+01:00", "1970-01-01 18:30:01.500999-05:30", "1970-1-2T0:0:1.500Z"]
        {
            assert_eq!(parse(text), Some(UnixMs(86_401_500)), "{text}");
        }
        for (text, ms) in [("10m ago", 600_000), ("1h 30m ago", 5_400_000), ("2 days ago", 172_800_000)] {
            assert_eq!(ago(text, UnixMs(200_000_000)), Some(UnixMs(200_000_000 - ms)), "{text}");
        }
        for text in
            ["", "10m", "99y ago", "2026-02-30T00:00:00Z", "2026-11-22 20:07:44", "1969-01-01T00:00:00Z"]
        {
            assert!(parse_flag(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_duration_changes_its_unit_with_its_size() {
        assert_eq!(
            [0, 999, 1250, 7000, 605_300].map(duration),
            ["0 ms", "999 ms", "1.2 s", "7.0 s", "10 mins 5 secs"]
        );
    }
}
