//! The value types of settings: parsing and formatting, with Redis' error messages.
//!
//! It does no I/O. [`super::Config`] decides whether a change is allowed in the node's current state.

use super::memory;
use super::output_limits::OutputLimits;
use capstan_proto::settings::{Form, check_name};

/// The type and valid range of a setting's value.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// `yes` or `no`.
    YesNo,
    /// An integer in the inclusive range from `min` to `max`.
    Int { min: i64, max: i64 },
    /// A power of two up to `max`.
    PowerOfTwo { max: i64 },
    /// An integer from 0 to `max`. A value below `floor` is raised to `floor`, with a warning.
    Floored { floor: i64, max: i64 },
    /// A size from `min` to `max` bytes, optionally written with a unit.
    Memory { min: i64, max: i64 },
    /// The value of `maxmemory`: a size in bytes, or a percentage of the memory that the process may use.
    Maxmemory,
    /// One of several words.
    Choice {
        /// All values that Redis knows.
        all: &'static [&'static str],
        /// The values of `all` that Capstan accepts.
        taken: &'static [&'static str],
        /// The error message for a value that Redis knows but Capstan does not accept.
        why: &'static str,
    },
    /// Any text.
    Text,
    /// Any text, hidden from logs.
    Secret,
    /// Text that this function validates and converts to canonical form.
    Checked(fn(&str) -> Result<String, String>),
    /// The value of `client-output-buffer-limit`: the limits of one or more client classes.
    OutputLimits,
    /// A setting that cannot be changed from its default. The string explains why.
    Fixed(&'static str),
}

/// A parsed value of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// An integer, a boolean (0 or 1) or the index of a choice.
    Number(i64),
    Text(String),
}

/// An announced host name must be shorter than this, as in Redis.
const HOSTNAME_MAX: usize = 256;

impl Kind {
    /// Returns whether a value of this kind must be hidden from logs.
    pub const fn is_secret(self) -> bool {
        match self {
            Self::Secret => true,
            Self::YesNo
            | Self::Int { .. }
            | Self::PowerOfTwo { .. }
            | Self::Floored { .. }
            | Self::Memory { .. }
            | Self::Maxmemory
            | Self::Choice { .. }
            | Self::Text
            | Self::Checked(_)
            | Self::OutputLimits
            | Self::Fixed(_) => false,
        }
    }

    /// Converts the `form` in which `capstan_proto` describes a cluster-wide setting's values to a `Kind`.
    #[must_use]
    pub const fn of(form: Form) -> Self {
        match form {
            Form::Number { min, max } => Self::Int { min: min as i64, max: max as i64 },
            Form::Clamped { floor, max } => Self::Floored { floor: floor as i64, max: max as i64 },
            Form::Bytes { max } => Self::Memory { min: 0, max: max as i64 },
            Form::YesNo => Self::YesNo,
            Form::Name => Self::Checked(check_name),
            Form::Word(words) => Self::Choice { all: words, taken: words, why: "" },
        }
    }

    /// Parses a value. The error is the reason in CONFIG SET's error reply. For [`Kind::OutputLimits`],
    /// classes missing from `text` get no limit here, whereas CONFIG SET keeps their current limits.
    pub fn read(&self, text: &str) -> Result<Value, String> {
        match *self {
            Self::YesNo => match text.to_ascii_lowercase().as_str() {
                "yes" => Ok(Value::Number(1)),
                "no" => Ok(Value::Number(0)),
                _ => Err("argument must be 'yes' or 'no'".into()),
            },
            Self::Int { min, max } => between(integer(text)?, min, max),
            Self::PowerOfTwo { max } => match integer(text)? {
                number if number > 0 && number <= max && number.count_ones() == 1 => {
                    Ok(Value::Number(number))
                }
                _ => Err(format!("argument must be a power of two between 1 and {max} inclusive")),
            },
            Self::Floored { floor, max } => match between(integer(text)?, 0, max)? {
                Value::Number(number) => Ok(Value::Number(number.max(floor))),
                text @ Value::Text(_) => Ok(text),
            },
            Self::Memory { min, max } => {
                between(memory::read(text).ok_or("argument must be a memory value")?, min, max)
            }
            Self::Maxmemory => match text.strip_suffix('%') {
                Some(digits) => super::memory_percent::read(digits),
                None => Self::Memory { min: 0, max: i64::MAX }.read(text),
            },
            Self::Choice { all, taken, why } => {
                let at = all.iter().position(|word| word.eq_ignore_ascii_case(text));
                let at = at
                    .ok_or_else(|| format!("argument(s) must be one of the following: {}", all.join(", ")))?;
                if taken.contains(&all[at]) { Ok(Value::Number(at as i64)) } else { Err(why.into()) }
            }
            Self::Text | Self::Secret => one_line(text),
            Self::Checked(check) => check(text).map(Value::Text),
            Self::OutputLimits => OutputLimits::default()
                .changed(text)
                .map(|limits| Value::Text(limits.to_string()))
                .map_err(Into::into),
            // Accept any text here. The caller checks whether it equals the setting's default.
            Self::Fixed(_) => Ok(Value::Text(text.into())),
        }
    }

    /// Formats a value as CONFIG GET shows it.
    #[must_use]
    pub fn show(&self, value: &Value) -> String {
        match (self, value) {
            (_, Value::Text(text)) => text.clone(),
            (Self::YesNo, Value::Number(number)) => if *number == 0 { "no" } else { "yes" }.into(),
            (Self::Choice { all, .. }, Value::Number(at)) => {
                usize::try_from(*at).ok().and_then(|at| all.get(at)).copied().unwrap_or("").into()
            }
            (
                Self::Int { .. }
                | Self::PowerOfTwo { .. }
                | Self::Floored { .. }
                | Self::Memory { .. }
                | Self::Maxmemory
                | Self::Text
                | Self::Secret
                | Self::Checked(_)
                | Self::OutputLimits
                | Self::Fixed(_),
                Value::Number(number),
            ) => number.to_string(),
        }
    }
}

fn integer(text: &str) -> Result<i64, String> {
    let plain = !text.starts_with('+')
        && text != "-0"
        && (text == "0" || !text.trim_start_matches('-').starts_with('0'));
    let number = text.parse().ok().filter(|_| plain);
    number.ok_or_else(|| "argument couldn't be parsed into an integer".into())
}

fn between(number: i64, min: i64, max: i64) -> Result<Value, String> {
    if (min..=max).contains(&number) {
        return Ok(Value::Number(number));
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}

/// Accepts text without line breaks or zero bytes, so that it fits on one line of a file or reply.
fn one_line(text: &str) -> Result<Value, String> {
    if text.bytes().any(|b| matches!(b, b'\r' | b'\n' | 0)) {
        return Err("argument must not contain line breaks or zero bytes".into());
    }
    Ok(Value::Text(text.into()))
}

pub(super) fn event_classes(text: &str) -> Result<String, String> {
    let classes = capstan_node_store::events::Class::parse(text).map_err(|error| error.to_string())?;
    Ok(classes.to_string())
}

pub(super) fn hostname(text: &str) -> Result<String, String> {
    if text.len() >= HOSTNAME_MAX {
        return Err(format!("Hostnames must be less than {HOSTNAME_MAX} characters"));
    }
    if !text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_')) {
        return Err("Hostnames may only contain alphanumeric characters, hyphens, underscores or dots".into());
    }
    Ok(text.into())
}

/// Accepts a version of Redis. Each of its three numbers has one byte there.
pub(super) fn version(text: &str) -> Result<String, String> {
    let is_number = |part: &str| part.parse::<u8>().is_ok_and(|number| number.to_string() == part);
    if text.split('.').count() == 3 && text.split('.').all(is_number) {
        return Ok(text.into());
    }
    Err("argument must be a version such as 8.8.0: three numbers up to 255".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_values_get_redis_error_messages() {
        let error = |kind: Kind, text: &str| kind.read(text).expect_err(text);
        let int = Kind::Int { min: 1, max: 9 };
        assert_eq!(error(int, "x"), "argument couldn't be parsed into an integer");
        assert_eq!(error(int, "+1"), "argument couldn't be parsed into an integer");
        assert_eq!(error(int, "0"), "argument must be between 1 and 9 inclusive");
        assert_eq!(error(Kind::YesNo, "maybe"), "argument must be 'yes' or 'no'");
        assert_eq!(error(Kind::Memory { min: 0, max: 9 }, "abc"), "argument must be a memory value");
        let lanes = Kind::PowerOfTwo { max: 1024 };
        assert_eq!(lanes.read("1024"), Ok(Value::Number(1024)));
        for wrong in ["100", "2048", "0", "-1"] {
            assert_eq!(error(lanes, wrong), "argument must be a power of two between 1 and 1024 inclusive");
        }
        let choice = Kind::Choice { all: &["a", "b"], taken: &["a"], why: "not yet" };
        assert_eq!(error(choice, "c"), "argument(s) must be one of the following: a, b");
        assert_eq!(error(choice, "b"), "not yet");
        assert!(error(Kind::Text, "a\nb").contains("line breaks"));
        assert!(error(Kind::Checked(hostname), "a b").starts_with("Hostnames may only"));
        for wrong in
            ["", "8", "8.8", "8.8.", "8.8.0.1", "8.+8.0", "8.08.0", "8.8.256", "8.8.0-rc1", "8.8.0\n"]
        {
            assert!(error(Kind::Checked(version), wrong).starts_with("argument must be a version"));
        }
    }

    #[test]
    fn a_value_below_its_floor_is_raised_to_it() {
        let kind = Kind::Floored { floor: 3000, max: 10_000 };
        assert_eq!(kind.read("100"), Ok(Value::Number(3000)));
        assert_eq!(kind.read("4000"), Ok(Value::Number(4000)));
        assert!(kind.read("-1").is_err() && kind.read("10001").is_err());
    }
}
