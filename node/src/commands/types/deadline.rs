//! Converts the expiry arguments of commands (seconds or milliseconds, relative or absolute) to deadlines.
//! Performs no I/O.
//!
//! Rejects the same values as Redis, in the same order: a non-integer, a non-positive value in a command that
//! also writes a value, and a deadline that overflows an `i64` of milliseconds.

use capstan_node_resp::Error;
use capstan_proto::env::UnixMs;

/// The unit of an expiry argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Seconds,
    Milliseconds,
}

/// The point in time that an expiry argument counts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeBase {
    /// The time of the command.
    Now,
    /// The Unix epoch.
    Epoch,
}

/// The format of a command's expiry argument.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpiryFormat {
    pub unit: Unit,
    pub from: TimeBase,
    /// The command's name, for error messages.
    pub command: &'static str,
}

impl ExpiryFormat {
    /// Converts `value` to a deadline for a command that requires it to be positive (SET EX, GETEX, SETEX).
    pub(crate) fn positive_deadline(self, value: i64, now: UnixMs) -> Result<UnixMs, Error> {
        if value <= 0 {
            return Err(Error::InvalidExpire(self.command));
        }
        let at = self.deadline_ms(value, now)?;
        u64::try_from(at).map(UnixMs).map_err(|_| Error::InvalidExpire(self.command))
    }

    /// Converts `value` to a deadline in Unix milliseconds, for the EXPIRE family. The result may be in the
    /// past, or even negative.
    pub(crate) fn deadline_ms(self, value: i64, now: UnixMs) -> Result<i64, Error> {
        let milliseconds = match self.unit {
            Unit::Seconds => value.checked_mul(1000),
            Unit::Milliseconds => Some(value),
        };
        let base = match self.from {
            TimeBase::Now => i64::try_from(now.0).ok(),
            TimeBase::Epoch => Some(0),
        };
        let at = milliseconds.zip(base).and_then(|(milliseconds, base)| milliseconds.checked_add(base));
        at.ok_or(Error::InvalidExpire(self.command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMs = UnixMs(1_000_000);

    fn expiry_format(unit: Unit, from: TimeBase) -> ExpiryFormat {
        ExpiryFormat { unit, from, command: "set" }
    }

    #[test]
    fn deadline_is_relative_to_now_or_to_the_epoch() {
        assert_eq!(
            expiry_format(Unit::Seconds, TimeBase::Now).positive_deadline(5, NOW),
            Ok(UnixMs(1_005_000))
        );
        assert_eq!(
            expiry_format(Unit::Milliseconds, TimeBase::Now).positive_deadline(5, NOW),
            Ok(UnixMs(1_000_005))
        );
        assert_eq!(expiry_format(Unit::Seconds, TimeBase::Epoch).positive_deadline(5, NOW), Ok(UnixMs(5000)));
        assert_eq!(expiry_format(Unit::Milliseconds, TimeBase::Epoch).deadline_ms(-5, NOW), Ok(-5));
    }

    #[test]
    fn out_of_range_expiry_is_refused() {
        let refused = Err(Error::InvalidExpire("set"));
        for value in [0, -1, i64::MIN, i64::MAX, i64::MAX / 1000, i64::MAX / 1000 + 1] {
            assert_eq!(
                expiry_format(Unit::Seconds, TimeBase::Now).positive_deadline(value, NOW),
                refused,
                "{value}"
            );
        }
        assert_eq!(
            expiry_format(Unit::Milliseconds, TimeBase::Now).deadline_ms(i64::MAX, NOW),
            Err(Error::InvalidExpire("set"))
        );
        assert!(expiry_format(Unit::Milliseconds, TimeBase::Epoch).positive_deadline(i64::MAX, NOW).is_ok());
    }
}
