//! Durations and sizes with units, such as `500ms`, `1h30m` and `16GiB`, for settings and command-line flags.
//! No I/O.
//!
//! Units exist only in input and in text for people. Values are stored, replicated and reported as plain
//! numbers.

use super::kind::{Kind, Value};
use super::rows::{self, Row};

const SECOND_US: u64 = 1_000_000;

/// The suffixes of durations, each with its length in microseconds, largest first. They are case-sensitive,
/// because `1M` could mean a month.
const DURATIONS: &[(&str, u64)] = &[
    ("d", 86_400 * SECOND_US),
    ("h", 3600 * SECOND_US),
    ("m", 60 * SECOND_US),
    ("min", 60 * SECOND_US),
    ("s", SECOND_US),
    ("sec", SECOND_US),
    ("ms", 1000),
    ("us", 1),
];

/// The binary suffixes of sizes, each with its value in bytes, largest first. Sizes are formatted with these.
const BINARY_SIZES: &[(&str, u64)] =
    &[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Redis' suffixes of sizes in bytes: `k` is 1000, and `kb` is 1024.
const REDIS_SIZES: &[(&str, u64)] = &[
    ("k", 1000),
    ("kb", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
    ("t", 1_000_000_000_000),
    ("tb", 1 << 40),
];

/// Maximum number of digits after the decimal point. It ensures that those digits, multiplied by the largest
/// unit, fit in a `u128`.
const DECIMALS_MAX: usize = 18;

/// The unit of a number without a suffix in a setting or flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// `us`
    Microseconds,
    /// `ms`
    Milliseconds,
    /// `s`
    Seconds,
    /// `m`
    Minutes,
    /// `d`
    Days,
    /// `B`
    Bytes,
}

/// Why a text is not a duration or a size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text is not a number with a known suffix.
    #[error("must be a number of {}, or have a unit as in {}", .0.plural(), .0.examples())]
    Malformed(Unit),
    /// The value is not a whole number of this unit, such as `500ms` for a setting in seconds.
    #[error("must be a whole number of {}", .0.plural())]
    NotWhole(Unit),
    /// The result does not fit a signed 64-bit integer.
    #[error("is too large: the number of {} must be below 2^63", .0.plural())]
    TooLarge(Unit),
}

impl Unit {
    /// Returns the name of the unit in the plural.
    #[must_use]
    pub const fn plural(self) -> &'static str {
        match self {
            Self::Microseconds => "microseconds",
            Self::Milliseconds => "milliseconds",
            Self::Seconds => "seconds",
            Self::Minutes => "minutes",
            Self::Days => "days",
            Self::Bytes => "bytes",
        }
    }

    /// Returns valid values with suffixes, for help texts and errors.
    #[must_use]
    pub const fn examples(self) -> &'static str {
        match self {
            Self::Microseconds | Self::Milliseconds => "500ms, 2s or 1m",
            Self::Seconds => "30s, 5m or 1h",
            Self::Minutes => "5m or 1h",
            Self::Days => "90d",
            Self::Bytes => "100mb or 16GiB",
        }
    }

    /// Returns the length of this unit in microseconds, or 1 for `Bytes`.
    const fn scale(self) -> u64 {
        match self {
            Self::Microseconds | Self::Bytes => 1,
            Self::Milliseconds => 1000,
            Self::Seconds => SECOND_US,
            Self::Minutes => 60 * SECOND_US,
            Self::Days => 86_400 * SECOND_US,
        }
    }

    fn scale_of(self, suffix: &str) -> Option<u64> {
        let found = if self == Self::Bytes {
            BINARY_SIZES.iter().chain(REDIS_SIZES).find(|(name, _)| name.eq_ignore_ascii_case(suffix))
        } else {
            DURATIONS.iter().find(|(name, _)| *name == suffix)
        };
        found.map(|(_, scale)| *scale)
    }

    /// Parses `text`, such as `1h30m`, into a number of this unit. A number without a suffix is already in
    /// this unit. A value that would need rounding is an error.
    pub fn parse(self, text: &str) -> Result<u64, UnitError> {
        if !has_suffix(text) {
            return text.parse().map_err(|error: std::num::ParseIntError| match error.kind() {
                std::num::IntErrorKind::PosOverflow => UnitError::TooLarge(self),
                _ => UnitError::Malformed(self),
            });
        }
        let (mut rest, mut total, mut previous_scale) = (text, 0u128, u64::MAX);
        while !rest.is_empty() {
            let (number, after) = split_where(rest, |c| c.is_ascii_alphabetic());
            let (suffix, after) = split_where(after, |c| !c.is_ascii_alphabetic());
            // A duration may have several parts, largest first. A size has one.
            let scale = self.scale_of(suffix).filter(|scale| *scale < previous_scale);
            let scale = scale.filter(|_| self != Self::Bytes || after.is_empty());
            previous_scale = scale.ok_or(UnitError::Malformed(self))?;
            total += self.scaled(number, previous_scale)?;
            rest = after;
        }
        let own_scale = u128::from(self.scale());
        if !total.is_multiple_of(own_scale) {
            return Err(UnitError::NotWhole(self));
        }
        i64::try_from(total / own_scale).map(i64::unsigned_abs).map_err(|_| UnitError::TooLarge(self))
    }

    /// Multiplies the decimal `number` by `scale`. The result is below 2^105.
    fn scaled(self, number: &str, scale: u64) -> Result<u128, UnitError> {
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) || fraction.len() > DECIMALS_MAX {
            return Err(UnitError::Malformed(self));
        }
        let times_scale = |digits: &str| {
            let number: u64 = digits.parse().map_err(|_| UnitError::TooLarge(self))?;
            Ok(u128::from(number) * u128::from(scale))
        };
        let (numerator, denominator) = (times_scale(fraction)?, 10u128.pow(fraction.len() as u32));
        if !numerator.is_multiple_of(denominator) {
            return Err(UnitError::NotWhole(self));
        }
        Ok(times_scale(whole)? + numerator / denominator)
    }

    /// Formats `count` of this unit with the largest suffix that is exact, so that [`Self::parse`] reads it
    /// back.
    #[must_use]
    pub fn format(self, count: u64) -> String {
        let total = u128::from(count) * u128::from(self.scale());
        let suffixes = if self == Self::Bytes { BINARY_SIZES } else { DURATIONS };
        match suffixes.iter().find(|(_, scale)| count > 0 && total.is_multiple_of(u128::from(*scale))) {
            Some((suffix, scale)) => format!("{}{suffix}", total / u128::from(*scale)),
            None => count.to_string(),
        }
    }
}

fn has_suffix(text: &str) -> bool {
    text.ends_with(|c: char| c.is_ascii_alphabetic())
}

fn split_where(text: &str, starts_second_part: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(starts_second_part).unwrap_or(text.len()))
}

impl Row {
    /// Returns the unit of a number without a suffix, if the setting is a duration or a size.
    #[must_use]
    pub fn base_unit(&self) -> Option<Unit> {
        match self.unit {
            "us" => Some(Unit::Microseconds),
            "ms" => Some(Unit::Milliseconds),
            "s" => Some(Unit::Seconds),
            "min" => Some(Unit::Minutes),
            "bytes" => Some(Unit::Bytes),
            _ => matches!(self.kind, Kind::Memory { .. } | Kind::Maxmemory).then_some(Unit::Bytes),
        }
    }

    /// Converts a value with a unit to a plain number. Any other text is returned unchanged.
    pub fn without_unit(&self, text: &str) -> Result<String, UnitError> {
        match self.base_unit().filter(|_| has_suffix(text)) {
            Some(unit) => unit.parse(text).map(|number| number.to_string()),
            None => Ok(text.to_owned()),
        }
    }

    /// Reads a value of this setting, with or without a unit. The error is the reason in CONFIG SET's error
    /// reply.
    pub fn read(&self, text: &str) -> Result<Value, String> {
        match self.without_unit(text) {
            Ok(plain) => self.kind.read(&plain),
            // Let `Kind::read` reject it, so that the error text matches Redis.
            Err(UnitError::Malformed(_)) => self.kind.read(text),
            Err(error @ (UnitError::NotWhole(_) | UnitError::TooLarge(_))) => {
                Err(format!("argument {error}"))
            }
        }
    }

    /// Returns whether `text` was below the setting's minimum, and so was raised to `value` when it was
    /// parsed.
    pub(super) fn was_raised(&self, text: &str, value: &Value) -> bool {
        matches!(self.kind, Kind::Floored { .. }) && self.without_unit(text) != Ok(self.kind.show(value))
    }
}

/// Formats the stored `value` of the setting `name` with a unit, such as `5s` for `5000`. A value that is not
/// a duration or size is returned unchanged.
#[must_use]
pub fn with_unit(name: &str, value: &str) -> String {
    match rows::find(name).and_then(Row::base_unit).zip(value.parse().ok()) {
        Some((unit, count)) => unit.format(count),
        None => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Key, Mutability, ROWS, load};
    use Unit::{Bytes, Days, Microseconds, Milliseconds, Minutes, Seconds};

    #[test]
    fn suffixes_are_converted_and_bare_numbers_keep_their_meaning() {
        for (unit, text, number) in [
            (Seconds, "7", 7),
            (Seconds, "1m", 60),
            (Seconds, "1h30m", 5400),
            (Seconds, "2000ms", 2),
            (Milliseconds, "1.5s", 1500),
            (Milliseconds, "0s", 0),
            (Microseconds, "10ms", 10_000),
            (Minutes, "1d", 1440),
            (Days, "48h", 2),
            (Bytes, "1m", 1_000_000),
            (Bytes, "100MB", 100 << 20),
            (Bytes, "16GiB", 16 << 30),
            (Bytes, "1.5kib", 1536),
        ] {
            assert_eq!(unit.parse(text), Ok(number), "{text}");
        }
    }

    #[test]
    fn nothing_is_rounded_or_wrapped() {
        for (unit, text) in [(Seconds, "500ms"), (Seconds, "1.5s"), (Microseconds, "0.5us"), (Bytes, "0.1kb")]
        {
            assert_eq!(unit.parse(text), Err(UnitError::NotWhole(unit)), "{text}");
        }
        let huge = "9".repeat(50);
        for (unit, text) in [(Milliseconds, "18446744073709551615d"), (Bytes, "8388608TiB"), (Seconds, &huge)]
        {
            assert_eq!(unit.parse(text), Err(UnitError::TooLarge(unit)), "{text}");
        }
        for text in ["", "s", "-1s", "1.5", "1.s", ".5s", "1 s", "1M", "1s1m", "1s1s", "1h30", "1kb", "é1s"]
        {
            assert_eq!(Seconds.parse(text), Err(UnitError::Malformed(Seconds)), "{text}");
        }
        for text in ["1s", "1gb1mb", "mb"] {
            assert_eq!(Bytes.parse(text), Err(UnitError::Malformed(Bytes)), "{text}");
        }
    }

    #[test]
    fn a_formatted_value_is_exact_and_reads_back() {
        assert_eq!([0, 1500, 5000, 60_000].map(|ms| Milliseconds.format(ms)), ["0", "1500ms", "5s", "1m"]);
        assert_eq!([1000, 16 << 30].map(|bytes| Bytes.format(bytes)), ["1000B", "16GiB"]);
        for unit in [Microseconds, Milliseconds, Seconds, Minutes, Days, Bytes] {
            for count in [0, 1, 60, 1024, 86_400, 1 << 40, i64::MAX.unsigned_abs()] {
                assert_eq!(unit.parse(&unit.format(count)), Ok(count), "{count} {}", unit.plural());
            }
        }
    }

    #[test]
    fn every_duration_and_size_takes_a_unit_from_every_source() {
        let words = ["timeout", "time", "age", "lag", "wait", "keepalive", "retention", "rate", "bytes"];
        for row in ROWS {
            let Some(unit) = row.base_unit() else {
                assert!(!words.contains(&row.name.rsplit('-').next().unwrap()), "{} has no unit", row.name);
                continue;
            };
            let (text, number) =
                if unit == Bytes { ("2MiB", 2 << 20) } else { ("2m", 120_000_000 / unit.scale()) };
            let (file, flag) = (format!("{} = '{text}'", row.name), (row.name.to_owned(), text.to_owned()));
            let variable = |name: &str| (name == row.variable()).then(|| text.to_owned());
            let loaded = [
                load::load(Some(&file), |_| None, []),
                load::load(None, variable, []),
                load::load(None, |_| None, [flag]),
            ];
            for config in loaded {
                assert_eq!(config.expect(row.name).shown(row.key), number.to_string(), "{}", row.name);
            }
            assert_eq!(row.when, Mutability::Running, "{}", row.name);
            let config = load::load(Some("meta = 'a:1'"), |_| None, []).unwrap();
            let changes = config.plan(&[(row.name.as_bytes(), text.as_bytes())]).expect(row.name);
            assert_eq!((&changes[0].value, &changes[0].raised_from), (&Value::Number(number as i64), &None));
            assert_eq!(row.read(&with_unit(row.name, row.default)), row.read(row.default), "{}", row.name);
        }
    }

    #[test]
    fn config_set_takes_units_inside_lists_and_explains_a_refusal() {
        let config = Config::default();
        let set = |name: &str, text: &str| {
            let changes = config.plan(&[(name.as_bytes(), text.as_bytes())]);
            changes.map(|changes| config.apply(changes)).map_err(|error| error.to_string())
        };
        set("save", "1h 1 30 100").unwrap();
        set("client-output-buffer-limit", "pubsub 1MiB 1KiB 2m").unwrap();
        set("maxmemory-clients", "1GiB").unwrap();
        assert_eq!(config.shown(Key::Save), "3600 1 30 100");
        assert!(config.shown(Key::ClientOutputBufferLimit).ends_with("pubsub 1048576 1024 120"));
        assert_eq!(config.shown(Key::MaxmemoryClients), "1073741824");
        for (name, text, error) in [
            ("timeout", "500ms", "argument must be a whole number of seconds"),
            ("timeout", "99999d", "argument must be between 0 and 2147483647 inclusive"),
            ("timeout", "1kb", "argument couldn't be parsed into an integer"),
            ("maxclients", "1k", "argument couldn't be parsed into an integer"),
            ("maxmemory", "1s", "argument must be a memory value"),
            ("maxmemory", "99999999999gb", "argument is too large: the number of bytes must be below 2^63"),
            ("save", "60 1m", "Invalid save parameters"),
        ] {
            assert!(set(name, text).is_err_and(|said| said.ends_with(error)), "{name} {text}");
        }
    }
}
