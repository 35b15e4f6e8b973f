//! The values in a hit or a row, and where they come from.

use capstan_node_resp::numbers::double;
use capstan_node_resp::numbers::text::parse_float;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

/// Numbers and integers come first, and other values are ordered like their variants.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub enum Value {
    Number(f64),
    Text(Vec<u8>),
    List(Vec<Self>),
    /// The names and values of [`Source::Everything`].
    Fields(Fields),
    Null,
    /// Left out of the reply.
    #[default]
    Missing,
    /// A JSON integer that an `f64` would round. Nodes below feature level 10 cannot decode it.
    Integer(i128),
}

/// Pairs of a name and a value, in one allocation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fields {
    /// Each name and each value, after its length as a little-endian `u32`.
    bytes: Vec<u8>,
}

impl Fields {
    /// Makes room for `count` fields, whose names and values have `bytes` in all.
    pub fn with_capacity(count: usize, bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(count * 2 * size_of::<u32>() + bytes) }
    }

    #[inline]
    pub fn push(&mut self, name: &[u8], value: &[u8]) {
        for string in [name, value] {
            self.bytes.extend_from_slice(&(string.len() as u32).to_le_bytes());
            self.bytes.extend_from_slice(string);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut bytes = &self.bytes[..];
        let mut next_string = move || {
            let len;
            (len, bytes) = bytes.split_first_chunk()?;
            bytes.split_off(..u32::from_le_bytes(*len) as usize)
        };
        std::iter::from_fn(move || next_string().zip(next_string()))
    }
}

/// A named value of each hit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    pub name: Vec<u8>,
    pub source: Source,
}

/// The caller reads `Path` and `Everything` from the key. The index provides the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The field of a hash, or a JSON path.
    Path(Vec<u8>, JsonForm),
    /// All fields of a hash, or a whole JSON document under the name `$`.
    Everything(JsonForm),
    Key,
    Score,
    Distance {
        vector: usize,
    },
    Number {
        field: usize,
    },
    /// Like `Number`, but an integer that an `f64` would round is its digits.
    ExactNumber {
        field: usize,
    },
    SortText {
        field: usize,
    },
    /// Like `SortText`, but a JSON boolean is 1 or 0, as it is for `Path`.
    TypedSortText {
        field: usize,
    },
    /// The list of a field's tags, as the index has them.
    Tags {
        field: usize,
    },
    /// Missing, unless a step of an aggregation sets it.
    Computed,
}

/// How the matches of a JSON path become a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonForm {
    /// The first match: a scalar as such, and a container as JSON text.
    FirstMatch,
    /// Like `FirstMatch`, but a large integer is a [`Value::Integer`] instead of its digits.
    FirstTyped,
    /// The JSON text of an array of all matches, as from dialect 3 on.
    AllMatches,
}

impl Source {
    pub const fn is_loaded(&self) -> bool {
        matches!(self, Self::Path(..) | Self::Everything(_))
    }

    /// Returns the field whose copy in the index is the value.
    pub(crate) const fn indexed_field(&self) -> Option<usize> {
        match *self {
            Self::Number { field }
            | Self::ExactNumber { field }
            | Self::SortText { field }
            | Self::Tags { field }
            | Self::TypedSortText { field } => Some(field),
            Self::Path(..)
            | Self::Everything(_)
            | Self::Key
            | Self::Score
            | Self::Distance { .. }
            | Self::Computed => None,
        }
    }
}

impl Value {
    /// Returns a value that a reply shows with all digits of `number`.
    pub(crate) fn unrounded(number: f64) -> Self {
        let is_kept = number.fract() == 0.0 && number.abs() < i64::MAX as f64
            || rounded_text(number).parse() == Ok(number);
        if is_kept { Self::Number(number) } else { Self::Text(double::text(number)) }
    }

    pub(crate) const fn exists(&self) -> bool {
        !matches!(self, Self::Null | Self::Missing)
    }

    pub(crate) fn to_number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Integer(integer) => Some(*integer as f64),
            Self::Text(text) => parse_float(text),
            Self::List(_) | Self::Fields(_) | Self::Null | Self::Missing => None,
        }
    }

    pub fn to_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Number(number) => Some(rounded_text(*number).into_bytes().into()),
            Self::Integer(integer) => Some(integer.to_string().into_bytes().into()),
            Self::Text(text) => Some(text.into()),
            Self::List(_) | Self::Fields(_) | Self::Null | Self::Missing => None,
        }
    }

    /// Returns the elements of a list, or else the value itself.
    pub(crate) fn elements(&self) -> &[Self] {
        if let Self::List(elements) = self { elements } else { std::slice::from_ref(self) }
    }

    /// Returns an estimate of the memory of `values`.
    pub fn bytes_of(values: &[Self]) -> usize {
        let allocated = values.iter().map(|value| match value {
            Self::Text(text) => text.len(),
            Self::List(elements) => Self::bytes_of(elements),
            Self::Fields(fields) => fields.bytes.capacity(),
            Self::Number(_) | Self::Integer(_) | Self::Null | Self::Missing => 0,
        });
        size_of_val(values) + allocated.sum::<usize>()
    }

    const fn variant_order(&self) -> u8 {
        match self {
            Self::Number(_) | Self::Integer(_) => 0,
            Self::Text(_) => 1,
            Self::List(_) => 2,
            Self::Fields(_) => 3,
            Self::Null | Self::Missing => 4,
        }
    }
}

/// Turns -0 into 0, and every NaN into one that sorts first. The sign of a computed NaN depends on the CPU.
#[inline]
pub(crate) fn canonical(number: f64) -> f64 {
    if number.is_nan() { f64::NAN.copysign(-1.0) } else { number + 0.0 }
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(left), Self::Number(right)) => canonical(*left).total_cmp(&canonical(*right)),
            (Self::Integer(left), Self::Integer(right)) => left.cmp(right),
            (Self::Integer(left), Self::Number(right)) => {
                (*left as f64).total_cmp(&canonical(*right)).then_with(|| left.cmp(&(*right as i128)))
            }
            (Self::Number(_), Self::Integer(_)) => other.cmp(self).reverse(),
            (Self::Text(left), Self::Text(right)) => left.cmp(right),
            (Self::List(left), Self::List(right)) => left.cmp(right),
            (Self::Fields(left), Self::Fields(right)) => left.cmp(right),
            _ => self.variant_order().cmp(&other.variant_order()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        if let (Self::Text(left), Self::Text(right)) = (self, other) {
            left == right
        } else {
            self.cmp(other).is_eq()
        }
    }
}

impl Eq for Value {}

impl Hash for Value {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Self::Number(number) => canonical(*number).to_bits().hash(state),
            Self::Integer(integer) => (*integer as f64).to_bits().hash(state),
            Self::Text(text) => state.write(text),
            Self::List(elements) => elements.hash(state),
            Self::Fields(_) | Self::Null | Self::Missing => state.write_u8(0),
        }
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Self::Number(flag.into())
    }
}

/// Writes an integer in full, and any other number with 12 significant digits, like C's `%.12g`.
pub(crate) fn rounded_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.11e}");
    let Some((digits, exponent)) = scientific.split_once('e') else { return scientific.to_ascii_lowercase() };
    match exponent.parse().unwrap_or(0) {
        -4..12 => scientific.parse().unwrap_or(number).to_string(),
        exponent => format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.')),
    }
}

#[test]
fn nan_of_either_sign_is_one_value_that_sorts_first() {
    let [positive, negative] = [1.0, -1.0].map(|sign| Value::Number(f64::NAN.copysign(sign)));
    assert_eq!(positive, negative);
    assert!(positive < Value::Number(f64::NEG_INFINITY) && positive < Value::Integer(i128::MIN));
}
