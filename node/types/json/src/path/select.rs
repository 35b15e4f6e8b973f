//! Finds the matches of a path in a document, in Redis' order and within a budget of steps.

use super::filter::Regexes;
use super::{Path, Selector};
use crate::limits::{DEPTH_MAX, Exceeded, MATCHES_MAX, STEPS_BASE, STEPS_PER_BYTE};
use crate::location::Step;
use crate::value::{Json, Shape};

/// The maximum number of selectors in progress, which bounds the stack. Only filters can reach it.
const RECURSION_MAX: usize = 3 * DEPTH_MAX;
/// The number of packed bytes that can be skipped in the time of one step.
const SKIPPED_BYTES_PER_STEP: usize = 64;

/// The steps from the root to a match, as a linked list on the stack.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Trail<'t> {
    Root,
    Child(&'t Trail<'t>, Step<'t>),
}

impl Trail<'_> {
    /// Appends the bytes of the match's [`crate::location::Location`].
    pub(crate) fn append_to(&self, out: &mut Vec<u8>) {
        if let Self::Child(parent, step) = self {
            parent.append_to(out);
            step.append_to(out);
        }
    }
}

/// Why a walk ends early.
pub(super) enum Stop {
    /// The visitor needs no further match.
    Enough,
    Exceeded(Exceeded),
}

impl From<Exceeded> for Stop {
    fn from(limit: Exceeded) -> Self {
        Self::Exceeded(limit)
    }
}

type Walked = Result<(), Stop>;
type Visit<'v, 'd> = &'v mut dyn FnMut(Json<'d>, &Trail<'_>) -> Walked;

/// The meaning of filters, which Redis has corrected in 8.8 and in the maintenance releases of that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Current,
    /// A filter also tests a scalar itself, and an operand with several matches has no value. No command uses this.
    Uncorrected,
}

/// Evaluates paths on one document. All of them share one budget.
#[derive(Debug)]
pub(crate) struct Search<'d> {
    pub(super) root: Json<'d>,
    pub(super) regexes: Regexes,
    pub(super) dialect: Dialect,
    /// The number of values that the operands of the open filters hold.
    pub(super) operand_values: usize,
    steps_left: usize,
    recursion: usize,
}

impl<'d> Search<'d> {
    pub(crate) fn new(root: Json<'d>) -> Self {
        Self::in_dialect(root, Dialect::Current)
    }

    pub(crate) fn in_dialect(root: Json<'d>, dialect: Dialect) -> Self {
        let steps_left = STEPS_BASE + STEPS_PER_BYTE * root.size();
        Self { root, regexes: Regexes::default(), dialect, operand_values: 0, steps_left, recursion: 0 }
    }

    /// Takes `steps` from the budget.
    #[inline]
    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), Exceeded> {
        self.steps_left = self.steps_left.checked_sub(steps).ok_or(Exceeded::Steps)?;
        Ok(())
    }

    /// Calls `each` with every match. A value can match more than once.
    pub(crate) fn for_each(
        &mut self,
        path: &Path<'_>,
        mut each: impl FnMut(Json<'d>, &Trail<'_>) -> Result<(), Exceeded>,
    ) -> Result<(), Exceeded> {
        let mut matches = 0;
        self.walk_from(self.root, &path.0, &mut |value, trail| {
            matches += 1;
            if matches > MATCHES_MAX { Err(Exceeded::Matches.into()) } else { Ok(each(value, trail)?) }
        })
    }

    pub(crate) fn all(&mut self, path: &Path<'_>) -> Result<Vec<Json<'d>>, Exceeded> {
        let mut matches = Vec::new();
        self.for_each(path, |value, _| {
            matches.push(value);
            Ok(())
        })?;
        Ok(matches)
    }

    pub(crate) fn first(&mut self, path: &Path<'_>) -> Result<Option<Json<'d>>, Exceeded> {
        let mut first = None;
        self.walk_from(self.root, &path.0, &mut |value, _| {
            first = Some(value);
            Err(Stop::Enough)
        })?;
        Ok(first)
    }

    pub(super) fn walk_from(
        &mut self,
        start: Json<'d>,
        selectors: &[Selector<'_>],
        visit: Visit<'_, 'd>,
    ) -> Result<(), Exceeded> {
        match self.walk(start, &Trail::Root, selectors, visit) {
            Ok(()) | Err(Stop::Enough) => Ok(()),
            Err(Stop::Exceeded(limit)) => Err(limit),
        }
    }

    fn walk(
        &mut self,
        value: Json<'d>,
        trail: &Trail<'_>,
        selectors: &[Selector<'_>],
        visit: Visit<'_, 'd>,
    ) -> Walked {
        self.spend(1)?;
        let Some((selector, rest)) = selectors.split_first() else { return visit(value, trail) };
        if self.recursion == RECURSION_MAX {
            return Err(Exceeded::Steps.into());
        }
        self.recursion += 1;
        let walked = match selector {
            Selector::Name(name) => self.walk_name(value, trail, name, rest, visit),
            Selector::Names(names) => {
                names.iter().try_for_each(|name| self.walk_name(value, trail, name, rest, visit))
            }
            Selector::Index(index) => self.walk_index(value, trail, *index, rest, visit),
            Selector::Indexes(indexes) => {
                indexes.iter().try_for_each(|index| self.walk_index(value, trail, *index, rest, visit))
            }
            Selector::Slice { start, end, step } => {
                self.walk_slice(value, trail, (*start, *end, *step), rest, visit)
            }
            Selector::Wildcard => {
                for_each_child(value, trail, |child, trail| self.walk(child, trail, rest, visit))
            }
            Selector::Descent => self.walk(value, trail, rest, visit).and_then(|()| {
                for_each_child(value, trail, |child, trail| self.walk(child, trail, selectors, visit))
            }),
            Selector::Filter(condition) => {
                let dialect = self.dialect;
                let mut test = |candidate, trail: &Trail<'_>| {
                    if self.holds(condition, candidate)? {
                        self.walk(candidate, trail, rest, visit)
                    } else {
                        Ok(())
                    }
                };
                match value.shape() {
                    Shape::Array(_) | Shape::Object(_) => for_each_child(value, trail, test),
                    _ if dialect == Dialect::Uncorrected => test(value, trail),
                    _ => Ok(()),
                }
            }
        };
        self.recursion -= 1;
        walked
    }

    /// Pays for finding one child of `value`, which in a packed container means skipping the others.
    fn spend_on_lookup(&mut self, value: Json<'_>, name_bytes: usize) -> Result<(), Exceeded> {
        let skipped = match (value, value.shape()) {
            (Json::Packed(_), Shape::Array(len) | Shape::Object(len)) => len / 8,
            _ => 0,
        };
        self.spend(1 + skipped + name_bytes / SKIPPED_BYTES_PER_STEP)
    }

    fn walk_name(
        &mut self,
        value: Json<'d>,
        trail: &Trail<'_>,
        name: &str,
        rest: &[Selector<'_>],
        visit: Visit<'_, 'd>,
    ) -> Walked {
        self.spend_on_lookup(value, name.len())?;
        let step = Step::Name(name.as_bytes());
        value.child(step).map_or(Ok(()), |child| self.walk(child, &Trail::Child(trail, step), rest, visit))
    }

    fn walk_index(
        &mut self,
        value: Json<'d>,
        trail: &Trail<'_>,
        index: i64,
        rest: &[Selector<'_>],
        visit: Visit<'_, 'd>,
    ) -> Walked {
        self.spend_on_lookup(value, 0)?;
        let step = Step::Index(clamp_index(index, value.array_len().unwrap_or(0)));
        value.child(step).map_or(Ok(()), |child| self.walk(child, &Trail::Child(trail, step), rest, visit))
    }

    fn walk_slice(
        &mut self,
        value: Json<'d>,
        trail: &Trail<'_>,
        (start, end, step): (i64, i64, usize),
        rest: &[Selector<'_>],
        visit: Visit<'_, 'd>,
    ) -> Walked {
        let Some(len) = value.array_len() else { return Ok(()) };
        let range = clamp_index(start, len)..clamp_index(end, len);
        self.spend_on_lookup(value, 0)?;
        self.spend(range.len())?;
        let elements = value.items_from(range.start);
        range.zip(elements).step_by(step).try_for_each(|(index, element)| {
            self.walk(element, &Trail::Child(trail, Step::Index(index)), rest, visit)
        })
    }
}

/// Converts an index that counts from the end if it is negative to one within `0..=len`.
pub(crate) fn clamp_index(index: i64, len: usize) -> usize {
    let len = len as i64;
    (if index < 0 { len + index } else { index }).clamp(0, len) as usize
}

fn for_each_child<'d>(
    value: Json<'d>,
    trail: &Trail<'_>,
    mut each: impl FnMut(Json<'d>, &Trail<'_>) -> Walked,
) -> Walked {
    let mut visit = |step, child| each(child, &Trail::Child(trail, step));
    match value.shape() {
        Shape::Array(_) => {
            value.elements().enumerate().try_for_each(|(index, child)| visit(Step::Index(index), child))
        }
        Shape::Object(_) => {
            value.members().try_for_each(|(name, child)| visit(Step::Name(name.bytes), child))
        }
        _ => Ok(()),
    }
}
