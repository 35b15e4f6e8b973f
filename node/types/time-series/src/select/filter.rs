//! The filter expressions of a query by labels, such as `room=(hall,study)`.

use crate::errors::tsdb;
use capstan_node_datatype::command::selection::Label;
use capstan_node_datatype::erased::AnyValue;
use capstan_node_datatype::resp::Error;

/// The maximum number of expressions in a filter.
const EXPRESSIONS_MAX: usize = 100;
/// The maximum number of values in all expressions of a filter.
const VALUES_MAX: usize = 16_384;

/// A set of positions in [`Filter::expressions`].
type Positions = u128;

// GROUPBY adds one expression.
const _: () = assert!(EXPRESSIONS_MAX < Positions::BITS as usize);

/// States that a series has, or lacks, a label with some value.
#[derive(Debug)]
struct Expression {
    name: Vec<u8>,
    /// Sorted. `None` stands for any value.
    values: Option<Vec<Vec<u8>>>,
    must_match: bool,
}

impl Expression {
    /// Parses one expression. As in Redis, quotes and spaces are parts of a value.
    fn parse(text: &[u8]) -> Result<Self, Error> {
        let malformed = || tsdb("failed parsing labels");
        let (left, mut right) =
            text.split_at(text.iter().position(|byte| *byte == b'=').ok_or_else(malformed)?);
        while let [b'=', rest @ ..] = right {
            right = rest;
        }
        let (name, is_equality) = left.strip_suffix(b"!").map_or((left, true), |name| (name, false));
        let mut values: Vec<Vec<u8>> = match right {
            _ if name.is_empty() => return Err(malformed()),
            [] => return Ok(Self { name: name.to_vec(), values: None, must_match: !is_equality }),
            b"()" => Vec::new(),
            [b'(', list @ .., b')'] => {
                list.split(|byte| *byte == b',').take(VALUES_MAX + 1).map(Vec::from).collect()
            }
            [b'(', ..] => return Err(malformed()),
            value => vec![value.to_vec()],
        };
        if values.iter().any(Vec::is_empty) {
            return Err(malformed());
        }
        values.sort_unstable();
        Ok(Self { name: name.to_vec(), values: Some(values), must_match: is_equality })
    }

    /// Returns the values of which a selected series has one.
    fn required_values(&self) -> Option<&[Vec<u8>]> {
        self.values.as_deref().filter(|_| self.must_match)
    }

    fn matches(&self, label: Label<'_>) -> bool {
        let has_value =
            |values: &Vec<Vec<u8>>| values.binary_search_by(|value| value[..].cmp(label.value)).is_ok();
        self.name == label.name && self.values.as_ref().is_none_or(has_value)
    }
}

/// Selects the series that have a label and satisfy all expressions.
#[derive(Debug, Default)]
pub(super) struct Filter {
    expressions: Vec<Expression>,
}

impl Filter {
    /// Parses expressions, one of which must name the values of a label.
    pub(super) fn parse<'a>(words: impl Iterator<Item = &'a [u8]>) -> Result<Self, Error> {
        let (mut expressions, mut value_count) = (Vec::new(), 0);
        for word in words {
            let expression = Expression::parse(word)?;
            value_count += expression.values.as_ref().map_or(0, Vec::len);
            if expressions.len() == EXPRESSIONS_MAX || value_count > VALUES_MAX {
                return Err(tsdb(format_args!(
                    "a filter may have at most {EXPRESSIONS_MAX} expressions and {VALUES_MAX} values"
                )));
            }
            expressions.push(expression);
        }
        if !expressions.iter().any(|expression| expression.required_values().is_some()) {
            return Err(tsdb("please provide at least one matcher"));
        }
        Ok(Self { expressions })
    }

    /// Also requires a label called `name`.
    pub(super) fn with_label(mut self, name: &[u8]) -> Self {
        self.expressions.push(Expression { name: name.to_vec(), values: None, must_match: true });
        self
    }

    pub(super) fn required_labels(&self) -> Vec<Vec<Label<'_>>> {
        let lists = self.expressions.iter().filter_map(|expression| {
            let values = expression.required_values()?.iter();
            Some(values.map(|value| Label { name: &expression.name, value }).collect())
        });
        lists.collect()
    }

    pub(super) fn selects(&self, value: AnyValue<'_>) -> bool {
        let (mut matched, mut has_label): (Positions, bool) = (0, false);
        if *value.data_type == crate::TIME_SERIES {
            value.labels(&mut |label| {
                has_label = true;
                matched |= self.positions(|expression| expression.matches(label));
            });
        }
        has_label && matched == self.positions(|expression| expression.must_match)
    }

    fn positions(&self, test: impl Fn(&Expression) -> bool) -> Positions {
        self.expressions.iter().fold(0, |found, expression| found << 1 | Positions::from(test(expression)))
    }
}
