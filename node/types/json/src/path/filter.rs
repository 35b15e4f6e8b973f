//! Evaluates the condition of a filter.

use super::select::Stop;
use super::{Condition, Operator, Search, Term};
use crate::limits::{Exceeded, REGEX_BYTES_MAX};
use crate::value::{Json, Shape};
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};
use std::cmp::Ordering;

/// The number of compiled regular expressions that a search keeps.
const CACHED_REGEXES_MAX: usize = 16;
/// The steps that compiling a regular expression counts as.
const COMPILE_STEPS: usize = 1 << 15;
/// The number of bytes that can be compared in the time of one step.
const COMPARED_BYTES_PER_STEP: usize = 8;
/// The number of a pattern's states that can advance by one byte in the time of one step.
const STATES_PER_STEP: usize = 32;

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
}

impl Pattern {
    fn compile(text: &[u8]) -> Result<Self, Exceeded> {
        let source = String::from_utf8_lossy(text);
        let regex = match RegexBuilder::new(&source).size_limit(REGEX_BYTES_MAX).build() {
            Err(regex::Error::CompiledTooBig(_)) => return Err(Exceeded::RegexSize),
            compiled => compiled.ok(),
        };
        let parsed = regex_syntax::ParserBuilder::new().utf8(false).build().parse(&source);
        let steps_per_byte = 1 + parsed.map_or(0, |parsed| states(&parsed)) / STATES_PER_STEP;
        Ok(Self { text: text.to_vec(), regex, steps_per_byte })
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
            Condition::Exists(term) => Ok(self.value_of(term, current)?.is_some()),
            // Redis searches only strings of the document.
            Condition::Compare(Term::Literal(_), Operator::Matches, _) => Ok(false),
            Condition::Compare(left, operator, right) => {
                match (self.value_of(left, current)?, self.value_of(right, current)?) {
                    (Some(left), Some(right)) => self.compare(left, *operator, right),
                    _ => Ok(*operator == Operator::NotEqual),
                }
            }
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

    fn value_of<'t>(&mut self, term: &'t Term<'_>, current: Json<'d>) -> Result<Option<Json<'t>>, Exceeded>
    where
        'd: 't,
    {
        let (start, selectors) = match term {
            Term::Literal(value) => return Ok(Some(Json::Packed(value))),
            Term::FromCurrent(selectors) => (current, selectors),
            Term::FromRoot(selectors) => (self.root, selectors),
        };
        let mut only = None;
        self.walk_from(start, selectors, &mut |value, _| {
            if only.take().is_some() {
                return Err(Stop::Enough);
            }
            only = Some(value);
            Ok(())
        })?;
        Ok(only)
    }

    fn compare(&mut self, left: Json<'_>, operator: Operator, right: Json<'_>) -> Result<bool, Exceeded> {
        self.spend(left.size().min(right.size()) / COMPARED_BYTES_PER_STEP)?;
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
                self.spend(COMPILE_STEPS + 64 * pattern.len())?;
                self.regexes.0.truncate(CACHED_REGEXES_MAX - 1);
                self.regexes.0.push(Pattern::compile(pattern)?);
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
