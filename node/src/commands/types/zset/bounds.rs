//! Score ranges and lexicographic ranges: parsing, and conversion to ranks.

use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::parse_float;
use capstan_node_store::object::Score;
use capstan_node_store::object::zset::View;

/// A range of scores.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ByScore {
    min: Bound<f64>,
    max: Bound<f64>,
}

/// A lexicographic range of members, for a set whose scores are all equal.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ByLex<'a> {
    min: Lex<'a>,
    max: Lex<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Bound<T> {
    value: T,
    exclusive: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Lex<'a> {
    /// `-`: before every member.
    First,
    /// A bound at a given member.
    At(Bound<&'a [u8]>),
    /// `+`: after every member.
    Last,
}

impl ByScore {
    pub(super) fn read(min: &[u8], max: &[u8]) -> Result<Self, Error> {
        let both = score_bound(min).zip(score_bound(max));
        let (min, max) = both.ok_or_else(|| Error::err("min or max is not a float"))?;
        Ok(Self { min, max })
    }

    /// Returns the ranks of the members whose scores are in this range, as half-open `(begin, end)`.
    pub(super) fn ranks(&self, zset: View<'_>) -> (usize, usize) {
        let Self { min, max } = *self;
        let begin = zset.partition_by_score(|score| {
            if min.exclusive { score.value() <= min.value } else { score.value() < min.value }
        });
        let end = zset.partition_by_score(|score| {
            if max.exclusive { score.value() < max.value } else { score.value() <= max.value }
        });
        (begin, end.max(begin))
    }
}

/// Parses a bound such as `1.5`, `(1.5` or `-inf` as C's `strtod` does. The whole text must be consumed, and
/// an empty text means 0.
fn score_bound(text: &[u8]) -> Option<Bound<f64>> {
    let (exclusive, text) = match text {
        [b'(', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    let text = text.trim_ascii_start();
    let value = if text.is_empty() {
        0.0
    } else {
        // `parse_float` rejects a number that overflows a double, but a range bound accepts it as infinity.
        parse_float(text).or_else(|| std::str::from_utf8(text).ok()?.parse().ok())?
    };
    Score::new(value).map(|score| Bound { value: score.value(), exclusive })
}

impl<'a> ByLex<'a> {
    pub(super) fn read(min: &'a [u8], max: &'a [u8]) -> Result<Self, Error> {
        let both = lex_bound(min).zip(lex_bound(max));
        let (min, max) = both.ok_or_else(|| Error::err("min or max not valid string range item"))?;
        Ok(Self { min, max })
    }

    /// Returns the ranks of the members in this range, as half-open `(begin, end)`.
    pub(super) fn ranks(&self, zset: View<'_>) -> (usize, usize) {
        let begin = match self.min {
            Lex::First => 0,
            Lex::Last => zset.len(),
            Lex::At(Bound { value, exclusive: true }) => zset.partition_by_member(|member| member <= value),
            Lex::At(Bound { value, exclusive: false }) => zset.partition_by_member(|member| member < value),
        };
        let end = match self.max {
            Lex::First => 0,
            Lex::Last => zset.len(),
            Lex::At(Bound { value, exclusive: true }) => zset.partition_by_member(|member| member < value),
            Lex::At(Bound { value, exclusive: false }) => zset.partition_by_member(|member| member <= value),
        };
        (begin, end.max(begin))
    }
}

fn lex_bound(text: &[u8]) -> Option<Lex<'_>> {
    match text {
        b"-" => Some(Lex::First),
        b"+" => Some(Lex::Last),
        [b'(', value @ ..] => Some(Lex::At(Bound { value, exclusive: true })),
        [b'[', value @ ..] => Some(Lex::At(Bound { value, exclusive: false })),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_store::Entry;
    use capstan_node_store::hash::Hasher;
    use capstan_node_store::object::zset::Change;
    use capstan_node_store::object::{Collection, Kind, Value, Zset};

    #[test]
    fn score_bounds_are_parsed_like_strtod() {
        let bound = |value, exclusive| Some(Bound { value, exclusive });
        for (text, expected) in [
            ("1.5", bound(1.5, false)),
            ("(1.5", bound(1.5, true)),
            ("-inf", bound(f64::NEG_INFINITY, false)),
            ("(+inf", bound(f64::INFINITY, true)),
            ("", bound(0.0, false)),
            ("(", bound(0.0, true)),
            (" 7", bound(7.0, false)),
            ("1e999", bound(f64::INFINITY, false)),
            ("7 ", None),
            ("nan", None),
            ("[1", None),
        ] {
            assert_eq!(score_bound(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn ranges_include_or_exclude_their_ends() {
        let mut zset = Entry::packed(0, b"key", Kind::Zset, b"", None);
        for (i, member) in [b"a", b"b", b"c", b"d"].into_iter().enumerate() {
            let score = Score::new(i as f64).expect("a number");
            Zset::change(&mut zset, &Hasher::seeded(1), Change::Set { member, score });
        }
        let zset = Zset::of(Value::of(&zset)).expect("a sorted set");
        for (min, max, expected) in [
            ("1", "2", (1, 3)),
            ("(1", "2", (2, 3)),
            ("1", "(2", (1, 2)),
            ("-inf", "+inf", (0, 4)),
            ("3", "1", (3, 3)),
        ] {
            let range = ByScore::read(min.as_bytes(), max.as_bytes()).expect("both are fine");
            assert_eq!(range.ranks(zset), expected, "{min} {max}");
        }
        for (min, max, expected) in
            [("-", "+", (0, 4)), ("[b", "(d", (1, 3)), ("(b", "[d", (2, 4)), ("+", "-", (4, 4))]
        {
            let range = ByLex::read(min.as_bytes(), max.as_bytes()).expect("both are fine");
            assert_eq!(range.ranks(zset), expected, "{min} {max}");
        }
        assert!(ByLex::read(b"b", b"+").is_err());
    }
}
