//! Evaluates the condition of a filter.

use super::select::Stop;
use super::{Condition, Operator, Search, Term};
use crate::limits::{Exceeded, REGEX_BYTES_MAX};
use crate::value::{Json, Shape};
use regex::bytes::{Regex, RegexBuilder};
use std::cmp::Ordering;

/// The number of compiled regular expressions that a search keeps.
const CACHED_REGEXES_MAX: usize = 16;
/// The steps that compiling a regular expression counts as.
const COMPILE_STEPS: usize = 1 << 15;
/// The number of bytes that can be compared in the time of one step.
const COMPARED_BYTES_PER_STEP: usize = 8;

/// The patterns that a search has met, each compiled unless it is invalid.
#[derive(Debug, Default)]
pub(super) struct Regexes(Vec<(Vec<u8>, Option<Regex>)>);

impl<'d> Search<'d> {
    pub(super) fn holds(&mut self, condition: &Condition<'_>, current: Json<'d>) -> Result<bool, Exceeded> {
        self.spend(1)?;
        match condition {
            Condition::Any(operands) => self.has_operand_with(true, operands, current),
            Condition::All(operands) => Ok(!self.has_operand_with(false, operands, current)?),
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

    fn has_operand_with(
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
        self.spend((1 + text.len()) * (1 + pattern.len() / 32))?;
        let search = |regex: &Option<Regex>| regex.as_ref().is_some_and(|regex| regex.is_match(text));
        if let Some((_, regex)) = self.regexes.0.iter().find(|(known, _)| known == pattern) {
            return Ok(search(regex));
        }
        self.spend(COMPILE_STEPS + 64 * pattern.len())?;
        let regex =
            match RegexBuilder::new(&String::from_utf8_lossy(pattern)).size_limit(REGEX_BYTES_MAX).build() {
                Err(regex::Error::CompiledTooBig(_)) => return Err(Exceeded::RegexSize),
                compiled => compiled.ok(),
            };
        let is_match = search(&regex);
        self.regexes.0.truncate(CACHED_REGEXES_MAX - 1);
        self.regexes.0.push((pattern.to_vec(), regex));
        Ok(is_match)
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
