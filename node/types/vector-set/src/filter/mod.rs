//! Evaluates the FILTER expression of VSIM on the JSON attributes of an element.

mod parse;

use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value as Json;
use std::borrow::Cow;
use std::cell::Cell;

/// The limit of an expression's length times its evaluations, which take some seconds.
const EVALUATED_BYTES_MAX: usize = 1 << 30;

#[derive(Debug, Default)]
pub(crate) struct Filter {
    /// In postfix order.
    steps: Vec<Step>,
    /// The distinct fields that the steps read.
    fields: Vec<String>,
    text_bytes: usize,
    evaluations: Cell<usize>,
}

#[derive(Debug)]
enum Step {
    Constant(Value),
    Field(usize),
    Not,
    Binary(Operator),
}

/// Truth values are 0 and 1.
type Operator = fn(&Value, &Value) -> f64;

#[derive(Debug, Clone)]
enum Value {
    Null,
    Number(f64),
    Text(Vec<u8>),
    List(Vec<Self>),
}

impl Value {
    /// Returns `None` if `json` is or contains an object.
    fn from_json(json: Json) -> Option<Self> {
        Some(match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Number(flag.into()),
            Json::Number(number) => Self::Number(number.as_f64()?),
            Json::String(text) => Self::Text(text.into()),
            Json::Array(items) => Self::List(items.into_iter().map(Self::from_json).collect::<Option<_>>()?),
            Json::Object(_) => return None,
        })
    }

    /// What is no number counts as 0, as in Redis.
    fn number(&self) -> f64 {
        match self {
            Self::Number(number) => *number,
            Self::Text(text) => {
                str::from_utf8(text.trim_ascii_start()).ok().and_then(|text| text.parse().ok()).unwrap_or(0.0)
            }
            Self::Null | Self::List(_) => 0.0,
        }
    }

    fn is_true(&self) -> bool {
        match self {
            Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(_) => true,
        }
    }

    fn equals(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Text(left), Self::Text(right)) => left == right,
            (Self::Null, other) | (other, Self::Null) => matches!(other, Self::Null),
            _ => self.number() == other.number(),
        }
    }

    fn is_in(&self, container: &Self) -> bool {
        match (self, container) {
            (_, Self::List(items)) => items.iter().any(|item| self.equals(item)),
            (Self::Text(part), Self::Text(text)) => memchr::memmem::find(text, part).is_some(),
            _ => false,
        }
    }
}

/// Reads the first value of each named member of an object.
struct FieldReader<'a> {
    names: &'a [String],
    values: &'a mut [Option<Value>],
}

impl<'de> Visitor<'de> for FieldReader<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(member) = members.next_key::<String>()? {
            match self.names.iter().zip(&mut *self.values).find(|(name, _)| **name == member) {
                Some((_, value @ None)) => *value = Value::from_json(members.next_value()?),
                _ => _ = members.next_value::<IgnoredAny>()?,
            }
        }
        Ok(())
    }
}

impl Filter {
    /// An element without attributes, or without a field that the expression names, never matches.
    pub(crate) fn matches(&self, attributes: &[u8]) -> bool {
        self.evaluations.update(|count| count + 1);
        !attributes.is_empty() && !self.is_exhausted() && self.evaluate(attributes) == Some(true)
    }

    /// Returns whether the filter has done too much work, and matches nothing any more.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.evaluations.get() * self.text_bytes > EVALUATED_BYTES_MAX
    }

    fn evaluate(&self, attributes: &[u8]) -> Option<bool> {
        let (mut values, mut stack) = (vec![None; self.fields.len()], Vec::<Cow<'_, Value>>::new());
        // The fields before a syntax error count, as in Redis.
        let _ = serde_json::Deserializer::from_slice(attributes)
            .deserialize_map(FieldReader { names: &self.fields, values: &mut values });
        for step in &self.steps {
            let result = match step {
                Step::Constant(value) => Cow::Borrowed(value),
                Step::Field(position) => Cow::Borrowed(values[*position].as_ref()?),
                Step::Not => Cow::Owned(Value::Number((!stack.pop()?.is_true()).into())),
                Step::Binary(operator) => {
                    let (right, left) = (stack.pop()?, stack.pop()?);
                    Cow::Owned(Value::Number(operator(&left, &right)))
                }
            };
            stack.push(result);
        }
        stack.pop().map(|value| value.is_true())
    }
}
