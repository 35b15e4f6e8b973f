//! Flags whose value is a duration, written as a bare number or with a unit.

use capstan_node::config::units::Unit;
use std::ops::RangeInclusive;

/// Returns a parser for a duration within `range`. A bare number, `range` and the result are all in `unit`.
pub(super) fn duration(
    unit: Unit,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync + 'static {
    move |text| match unit.parse(text) {
        Ok(count) if range.contains(&count) => Ok(count),
        Ok(_) => Err(format!(
            "it must be between {} and {}",
            unit.format(*range.start()),
            unit.format(*range.end())
        )),
        Err(error) => Err(format!("it {error}")),
    }
}

/// Parses the lifetime of a certificate, in days.
pub(super) fn days(text: &str) -> Result<u16, String> {
    const DAYS_MAX: u64 = 36_500;
    u16::try_from(duration(Unit::Days, 1..=DAYS_MAX)(text)?).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_converted_or_refused_with_the_reason() {
        let seconds = duration(Unit::Seconds, 1..=3600);
        assert_eq!(["2", "2s", "1m30s"].map(&seconds), [Ok(2), Ok(2), Ok(90)]);
        assert_eq!(seconds("2h"), Err("it must be between 1s and 1h".to_owned()));
        assert_eq!(seconds("500ms"), Err("it must be a whole number of seconds".to_owned()));
        assert!(seconds("soon").is_err_and(|why| why.contains("30s, 5m or 1h")));
        assert_eq!(days("90d"), Ok(90));
    }
}
