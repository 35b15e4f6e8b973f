//! Reads the keywords, numbers and counted lists in the arguments of a command.

use crate::error::{Error, quoted};
use crate::limits::{ARGUMENTS, Limit};
use capstan_node_resp::numbers::text::parse_float;
use std::ops::{Bound, Range, RangeInclusive};

/// The arguments that have not been read yet. In each method, `option` is the name to show in an error.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arguments<'a>(pub(crate) &'a [&'a [u8]]);

impl<'a> Arguments<'a> {
    /// Checks the number of arguments and their total size.
    pub(crate) fn with_size_limit(arguments: &'a [&'a [u8]], bytes: Limit) -> Result<Self, Error> {
        ARGUMENTS.check(arguments.len())?;
        bytes.check(arguments.iter().map(|argument| argument.len()).sum())?;
        Ok(Self(arguments))
    }

    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Skips the next argument if it is `keyword`.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|next| is_keyword(next, keyword)) && self.next().is_some()
    }

    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8], Error> {
        self.next().ok_or_else(|| missing(option))
    }

    pub(crate) fn count(&mut self, option: &str) -> Result<usize, Error> {
        let text = self.value(option)?;
        let count = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
        count.ok_or_else(|| bad_value(option, "a non-negative integer", text))
    }

    pub(crate) fn positive(&mut self, option: &str) -> Result<usize, Error> {
        match self.count(option)? {
            0 => Err(bad_value(option, "a positive integer", b"0")),
            count => Ok(count),
        }
    }

    pub(crate) fn number(&mut self, option: &str, range: RangeInclusive<f64>) -> Result<f64, Error> {
        let text = self.value(option)?;
        let expected = || format!("a number from {} to {}", range.start(), range.end());
        let number = parse_float(text).filter(|number| range.contains(number));
        number.ok_or_else(|| bad_value(option, &expected(), text))
    }

    /// Reads one end of a range. A leading `(` excludes the number.
    pub(crate) fn bound(&mut self, option: &str) -> Result<Bound<f64>, Error> {
        let text = self.value(option)?;
        let bound = match text {
            [b'(', number @ ..] => parse_float(number).map(Bound::Excluded),
            number => parse_float(number).map(Bound::Included),
        };
        bound.ok_or_else(|| bad_value(option, "a number", text))
    }

    /// Reads the offset and the count after LIMIT.
    pub(crate) fn page(&mut self) -> Result<Range<usize>, Error> {
        let (offset, count) = (self.count("LIMIT")?, self.count("LIMIT")?);
        Ok(offset..offset.saturating_add(count))
    }

    /// Reads an optional ASC or DESC.
    pub(crate) fn is_descending(&mut self) -> bool {
        !self.accept("ASC") && self.accept("DESC")
    }

    /// Reads a count, and then that number of arguments.
    pub(crate) fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]], Error> {
        let count = self.count(option)?;
        self.0.split_off(..count).ok_or_else(|| missing(option))
    }

    /// Reads one of the keywords of `choices`, and returns its value.
    pub(crate) fn choice<T: Copy>(&mut self, option: &str, choices: &[(&str, T)]) -> Result<T, Error> {
        let text = self.value(option)?;
        let chosen = choices.iter().find(|(keyword, _)| is_keyword(text, keyword));
        chosen.map(|(_, value)| *value).ok_or_else(|| {
            let keywords = Vec::from_iter(choices.iter().map(|(keyword, _)| *keyword));
            bad_value(option, &format!("one of {}", keywords.join(", ")), text)
        })
    }

    /// Fails if the next argument is one of the unsupported `features`.
    pub(crate) fn refuse(&mut self, features: &[&'static str]) -> Result<(), Error> {
        let named = features.iter().find(|feature| self.accept(feature));
        named.map_or(Ok(()), |feature| Err(Error::Unsupported(feature)))
    }
}

pub(crate) fn is_keyword(text: &[u8], keyword: &str) -> bool {
    text.eq_ignore_ascii_case(keyword.as_bytes())
}

pub(crate) fn bad_value(option: &str, expected: &str, found: &[u8]) -> Error {
    Error::Invalid(format!("Bad arguments for {option}: expected {expected}, found {}", quoted(found)))
}

pub(crate) fn unknown(argument: &[u8]) -> Error {
    Error::Invalid(format!("Unknown argument {}", quoted(argument)))
}

fn missing(option: &str) -> Error {
    Error::Invalid(format!("Bad arguments for {option}: an argument is missing"))
}
