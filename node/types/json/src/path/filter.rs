//! Evaluates the condition of a filter.

use super::{Condition, Dialect, Operator, Search, Term};
use crate::limits::{Exceeded, MATCHES_MAX, REGEX_BYTES_MAX};
use crate::value::{Json, Shape};
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};
use std::cmp::Ordering;

/// The most that the compiled regular expressions of a search may take together.
const CACHED_REGEX_BYTES_MAX: usize = 32 << 20;
/// The size up to which a regular expression is compiled at the first attempt.
const SMALL_REGEX_BYTES_MAX: usize = 2 << 20;
/// Compiling a regular expression counts as one step for this many bytes that it may take.
const COMPILED_BYTES_PER_STEP: usize = 64;
/// The number of bytes that can be compared in the time of one step.
const COMPARED_BYTES_PER_STEP: usize = 8;
/// The number of a pattern's states that can advance by one byte in the time of one step.
const STATES_PER_STEP: usize = 32;

/// The values of an operand. Most have one, which needs no allocation.
#[derive(Default)]
struct Values<'t> {
    first: Option<Json<'t>>,
    further: Vec<Json<'t>>,
}

impl<'t> Values<'t> {
    fn iter(&self) -> impl Iterator<Item = Json<'t>> {
        self.first.iter().chain(&self.further).copied()
    }
}

/// The patterns that a search has met, the latest last.
#[derive(Debug, Default)]
pub(super) struct Regexes(Vec<Pattern>);

#[derive(Debug)]
struct Pattern {
    text: Vec<u8>,
    /// `None` if the pattern is invalid.
    regex: Option<Regex>,
    /// The steps that a search takes for each byte, at worst.
    steps_per_byte: usize,
    /// The limit within which the pattern was compiled.
    bytes_max: usize,
}

impl Pattern {
    fn compile(text: &[u8], bytes_max: usize) -> Result<Self, Exceeded> {
        let source = String::from_utf8_lossy(text);
        let regex = match RegexBuilder::new(&source).size_limit(bytes_max).build() {
            Err(regex::Error::CompiledTooBig(_)) => return Err(Exceeded::RegexSize),
            compiled => compiled.ok(),
        };
        let parsed = regex_syntax::ParserBuilder::new().utf8(false).build().parse(&source);
        let steps_per_byte = 1 + parsed.map_or(0, |parsed| states(&parsed)) / STATES_PER_STEP;
        Ok(Self { text: text.to_vec(), regex, steps_per_byte, bytes_max })
    }
}

/// Counts the characters and classes in `pattern`, with its repetitions written out.
fn states(pattern: &Hir) -> usize {
    match pattern.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repeated) => {
            states(&repeated.sub).saturating_mul(repeated.max.unwrap_or(repeated.min).max(1) as usize)
        }
        other => other.subs().iter().map(states).fold(0, usize::saturating_add).max(1),
    }
}

impl<'d> Search<'d> {
    pub(super) fn holds(&mut self, condition: &Condition<'_>, current: Json<'d>) -> Result<bool, Exceeded> {
        self.spend(1)?;
        match condition {
            Condition::Any(operands) => self.any_evaluates_to(true, operands, current),
            Condition::All(operands) => Ok(!self.any_evaluates_to(false, operands, current)?),
            Condition::Exists(term) => self.exists(term, current),
            // Redis searches only strings of the document.
            Condition::Compare(Term::Literal(_), Operator::Matches, _) => Ok(false),
            Condition::Compare(left, operator, right) => self.compare_terms(left, *operator, right, current),
        }
    }

    fn any_evaluates_to(
        &mut self,
        result: bool,
        operands: &[Condition<'_>],
        current: Json<'d>,
    ) -> Result<bool, Exceeded> {
        for operand in operands {
            if self.holds(operand, current)? == result {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether `operator` holds for any pair of the operands' values. `!=` is the negation of `==`.
    fn compare_terms(
        &mut self,
        left: &Term<'_>,
        operator: Operator,
        right: &Term<'_>,
        current: Json<'d>,
    ) -> Result<bool, Exceeded> {
        let held_before = self.operand_values;
        let (left, right) = (self.values_of(left, current)?, self.values_of(right, current)?);
        self.operand_values = held_before;
        let is_negated = operator == Operator::NotEqual;
        for left in left.iter() {
            for right in right.iter() {
                if self.compare(left, operator, right)? != is_negated {
                    return Ok(!is_negated);
                }
            }
        }
        Ok(is_negated)
    }

    fn exists(&mut self, term: &Term<'_>, current: Json<'d>) -> Result<bool, Exceeded> {
        let held_before = self.operand_values;
        let exists = self.values_of(term, current)?.first.is_some();
        self.operand_values = held_before;
        Ok(exists)
    }

    /// Returns the values of `term`, and adds their number to `operand_values`.
    fn values_of<'t>(&mut self, term: &'t Term<'_>, current: Json<'d>) -> Result<Values<'t>, Exceeded>
    where
        'd: 't,
    {
        let (start, selectors) = match term {
            Term::Literal(value) => {
                return Ok(Values { first: Some(Json::Packed(value)), further: Vec::new() });
            }
            Term::FromCurrent(selectors) => (current, selectors),
            Term::FromRoot(selectors) => (self.root, selectors),
        };
        let (mut values, room) = (Values::default(), MATCHES_MAX.saturating_sub(self.operand_values));
        self.walk_from(start, selectors, &mut |value, _| {
            match values.first {
                None => values.first = Some(value),
                Some(_) if values.further.len() < room => values.further.push(value),
                Some(_) => return Err(Exceeded::Matches.into()),
            }
            Ok(())
        })?;
        self.operand_values += values.further.len();
        let has_no_value = self.dialect == Dialect::Uncorrected && !values.further.is_empty();
        Ok(if has_no_value { Values::default() } else { values })
    }

    fn compare(&mut self, left: Json<'_>, operator: Operator, right: Json<'_>) -> Result<bool, Exceeded> {
        self.spend(1 + left.size().min(right.size()) / COMPARED_BYTES_PER_STEP)?;
        let is_equal = || left.equals(right, |left, right| left.compare(right) == Some(Ordering::Equal));
        let is_ordered = |test: fn(Ordering) -> bool| order(left.shape(), right.shape()).is_some_and(test);
        Ok(match operator {
            Operator::Equal => is_equal(),
            Operator::NotEqual => !is_equal(),
            Operator::Less => is_ordered(Ordering::is_lt),
            Operator::LessOrEqual => is_ordered(Ordering::is_le),
            Operator::Greater => is_ordered(Ordering::is_gt),
            Operator::GreaterOrEqual => is_ordered(Ordering::is_ge),
            Operator::Matches => match (left.shape(), right.shape()) {
                (Shape::String(text), Shape::String(pattern)) => self.is_match(text.bytes, pattern.bytes)?,
                _ => false,
            },
        })
    }

    /// Searches `text` for `pattern`. An invalid pattern matches nothing, as in Redis.
    fn is_match(&mut self, text: &[u8], pattern: &[u8]) -> Result<bool, Exceeded> {
        self.spend(pattern.len() / COMPARED_BYTES_PER_STEP)?;
        let index = match self.regexes.0.iter().position(|known| known.text == pattern) {
            Some(index) => index,
            None => {
                let mut compile = |bytes_max| {
                    self.spend(bytes_max / COMPILED_BYTES_PER_STEP + 64 * pattern.len())?;
                    Pattern::compile(pattern, bytes_max)
                };
                let compiled = compile(SMALL_REGEX_BYTES_MAX).or_else(|_| compile(REGEX_BYTES_MAX))?;
                let cached_bytes =
                    |patterns: &[Pattern]| patterns.iter().map(|pattern| pattern.bytes_max).sum::<usize>();
                while cached_bytes(&self.regexes.0) + compiled.bytes_max > CACHED_REGEX_BYTES_MAX {
                    self.regexes.0.pop();
                }
                self.regexes.0.push(compiled);
                self.regexes.0.len() - 1
            }
        };
        self.spend((1 + text.len()).saturating_mul(self.regexes.0[index].steps_per_byte))?;
        Ok(self.regexes.0[index].regex.as_ref().is_some_and(|regex| regex.is_match(text)))
    }
}

/// Orders two scalars of the same type.
fn order(left: Shape<'_>, right: Shape<'_>) -> Option<Ordering> {
    match (left, right) {
        (Shape::Null, Shape::Null) => Some(Ordering::Equal),
        (Shape::Bool(left), Shape::Bool(right)) => Some(left.cmp(&right)),
        (Shape::Number(left), Shape::Number(right)) => left.compare(right),
        (Shape::String(left), Shape::String(right)) => Some(left.bytes.cmp(right.bytes)),
        _ => None,
    }
}
