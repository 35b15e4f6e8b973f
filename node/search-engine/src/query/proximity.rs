//! SLOP and INORDER: turns the intersections of a query into conditions on the positions of their words.

use super::Filter;
use crate::arguments::{Arguments, bad_value};
use crate::{Error, limits};

/// How the words of an intersection must stand in a text. The default allows anything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// The most other words between the first word and the last.
    pub(crate) slop: Option<usize>,
    pub(crate) is_ordered: bool,
}

impl Proximity {
    /// Reads the value of `option`. As in Redis, a negative one sets no slop.
    pub(crate) fn parse_slop(&mut self, option: &str, arguments: &mut Arguments<'_>) -> Result<(), Error> {
        let text = arguments.value(option)?;
        let slop = str::from_utf8(text).ok().and_then(|text| text.parse::<i32>().ok());
        self.slop = slop.ok_or_else(|| bad_value(option, "a 32-bit integer", text))?.try_into().ok();
        Ok(())
    }

    /// Applies this condition to each intersection in `filter`. The own slop of an intersection takes precedence.
    pub(super) fn apply_to(self, filter: &mut Filter) -> Result<(), Error> {
        if self == Self::default() {
            return Ok(());
        }
        match filter {
            Filter::And(clauses) => {
                let mut flat = Vec::with_capacity(clauses.len());
                flatten(std::mem::take(clauses), &mut flat);
                flat.iter_mut().try_for_each(|clause| self.apply_to(clause))?;
                *filter = if flat.iter().filter(|clause| clause.positioned_words() > 0).count() > 1 {
                    limits::PROXIMATE_WORDS.check(flat.iter().map(Filter::positioned_words).sum())?;
                    Filter::Proximate(flat, self)
                } else {
                    Filter::And(flat)
                };
                Ok(())
            }
            Filter::Proximate(clauses, own) => {
                *own = Self { slop: own.slop.or(self.slop), is_ordered: own.is_ordered || self.is_ordered };
                clauses.iter_mut().try_for_each(|clause| self.apply_to(clause))
            }
            Filter::Or(clauses) => clauses.iter_mut().try_for_each(|clause| self.apply_to(clause)),
            Filter::Not(clause) | Filter::Optional(clause) | Filter::Weighted(clause, _) => {
                self.apply_to(clause)
            }
            _ => Ok(()),
        }
    }
}

/// Appends `clauses` to `flat`, each intersection as its own clauses.
fn flatten(clauses: Vec<Filter>, flat: &mut Vec<Filter>) {
    for clause in clauses {
        match clause {
            Filter::And(inner) => flatten(inner, flat),
            other => flat.push(other),
        }
    }
}

impl Filter {
    /// Counts the words and phrases that can give a match of this clause a position in the text.
    pub(crate) fn positioned_words(&self) -> usize {
        match self {
            Self::Word { .. } | Self::Fuzzy(_) | Self::Phrase { .. } => 1,
            Self::Optional(_) => 0,
            _ => self.scored_clauses().iter().map(Self::positioned_words).sum(),
        }
    }
}
