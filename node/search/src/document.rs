//! Turns the values of a hash or a JSON document into what an index stores.
//!
//! As in Redis, one value of the wrong type keeps the whole key out of the index. A missing field does not.

use crate::definition::{Definition, Field, FieldKind, Sortable, VectorOptions};
use crate::error::{Error, quoted};
use crate::text::{for_each_word, lower_case};
use crate::{limits, packed};
use capstan_node_resp::numbers::text::parse_float;

/// The indexed values of one key. Valid only for an index with the same definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    pub(crate) fields: Vec<FieldValues>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FieldValues {
    /// Packed numbers, prepared vectors, or packed strings for tags and words. An empty string separates the
    /// words of two values.
    pub(crate) values: Vec<u8>,
    /// The first value of a SORTABLE TAG or TEXT field, as a packed string. Empty if there is none.
    pub(crate) sort_text: Vec<u8>,
}

/// A match of a JSON path.
#[derive(Debug, Clone, PartialEq)]
pub enum JsonValue<'a> {
    Null,
    Bool(bool),
    Number(f64),
    String(&'a [u8]),
    Array(Vec<Self>),
    /// An object, or an array within an array. No field can index these.
    Nested,
}

impl Document {
    /// Reads a hash. `value_of` returns the value at a field's path.
    pub fn from_hash<'a>(
        definition: &Definition,
        mut value_of: impl FnMut(&Field) -> Option<&'a [u8]>,
    ) -> Result<Self, Error> {
        Self::build(definition, |builder| {
            value_of(builder.field).map_or(Ok(()), |value| builder.add_hash_value(value))
        })
    }

    /// Reads a JSON document. `matches_of` returns the matches of a field's path.
    pub fn from_json<'a>(
        definition: &Definition,
        mut matches_of: impl FnMut(&Field) -> Vec<JsonValue<'a>>,
    ) -> Result<Self, Error> {
        Self::build(definition, |builder| {
            let (matches, is_vector) =
                (matches_of(builder.field), matches!(builder.field.kind, FieldKind::Vector(_)));
            let values = match &matches[..] {
                [JsonValue::Array(elements)] if !is_vector => elements,
                _ => &matches,
            };
            values.iter().try_for_each(|value| builder.add_json_value(value))
        })
    }

    fn build(
        definition: &Definition,
        mut fill: impl FnMut(&mut FieldBuilder<'_>) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let (mut fields, mut document_bytes) = (Vec::with_capacity(definition.fields.len()), 0);
        for field in &definition.fields {
            let mut builder = FieldBuilder { definition, field, document_bytes, out: FieldValues::default() };
            if field.is_searchable || field.sortable != Sortable::No || field.kind == FieldKind::Numeric {
                fill(&mut builder)?;
            }
            document_bytes = builder.document_bytes;
            fields.push(builder.out);
        }
        Ok(Self { fields })
    }
}

struct FieldBuilder<'a> {
    definition: &'a Definition,
    field: &'a Field,
    /// The size of the values that were added to this field and to the earlier ones.
    document_bytes: usize,
    out: FieldValues,
}

impl FieldBuilder<'_> {
    fn add_hash_value(&mut self, value: &[u8]) -> Result<(), Error> {
        match self.field.kind {
            FieldKind::Tag { .. } | FieldKind::Text { .. } => self.add_string(value),
            FieldKind::Numeric => {
                self.add_number(parse_float(value).ok_or_else(|| self.expected("a number"))?)
            }
            FieldKind::Vector(options) => self.add_vector(&options, value),
        }
    }

    fn add_json_value(&mut self, value: &JsonValue<'_>) -> Result<(), Error> {
        match (self.field.kind, value) {
            (_, JsonValue::Null) => Ok(()),
            (FieldKind::Tag { .. } | FieldKind::Text { .. }, JsonValue::String(text)) => {
                self.add_string(text)
            }
            (FieldKind::Tag { .. }, JsonValue::Bool(flag)) => self.add_string(flag.to_string().as_bytes()),
            (FieldKind::Numeric, JsonValue::Number(number)) => self.add_number(*number),
            (FieldKind::Vector(options), JsonValue::Array(elements)) => {
                let components = elements.iter().map(|element| match element {
                    JsonValue::Number(number) => Ok((*number as f32).to_le_bytes()),
                    _ => Err(self.expected("an array of numbers")),
                });
                let components = components.collect::<Result<Vec<_>, _>>()?;
                self.add_vector(&options, components.as_flattened())
            }
            (FieldKind::Tag { .. }, _) => Err(self.expected("a string or a boolean")),
            (FieldKind::Text { .. }, _) => Err(self.expected("a string")),
            (FieldKind::Numeric, _) => Err(self.expected("a number")),
            (FieldKind::Vector(_), _) => Err(self.expected("an array of numbers")),
        }
    }

    fn add_string(&mut self, text: &[u8]) -> Result<(), Error> {
        self.count_bytes(text.len().max(1))?;
        if self.out.sort_text.is_empty() {
            match self.field.sortable {
                Sortable::No => {}
                Sortable::LowerCase => packed::push_string(&mut self.out.sort_text, &lower_case(text)),
                Sortable::Unchanged => packed::push_string(&mut self.out.sort_text, text),
            }
        }
        if !self.field.is_searchable {
            return Ok(());
        }
        let values = &mut self.out.values;
        values.reserve(text.len() + 2);
        if let FieldKind::Tag { separator, is_case_sensitive } = self.field.kind {
            for tag in split_tags(text, separator) {
                if is_case_sensitive {
                    packed::push_string(values, tag);
                } else {
                    packed::push_string(values, &lower_case(tag));
                }
            }
            return Ok(());
        }
        if !values.is_empty() {
            packed::push_string(values, b"");
        }
        for_each_word(text, |word| {
            if !self.definition.stop_words.contains(word) {
                packed::push_string(values, word);
            }
        });
        Ok(())
    }

    fn add_number(&mut self, number: f64) -> Result<(), Error> {
        self.count_bytes(size_of::<f64>())?;
        // The addition turns -0 into 0, so that equal numbers have equal bytes.
        self.out.values.extend((number + 0.0).to_le_bytes());
        Ok(())
    }

    fn add_vector(&mut self, options: &VectorOptions, vector: &[u8]) -> Result<(), Error> {
        let prepared = options.prepare(vector).map_err(|expected| self.expected(&expected))?;
        self.count_bytes(prepared.len())?;
        self.out.values.extend(prepared);
        Ok(())
    }

    fn count_bytes(&mut self, bytes: usize) -> Result<(), Error> {
        self.document_bytes = limits::DOCUMENT_BYTES.check(self.document_bytes + bytes)?;
        Ok(())
    }

    fn expected(&self, expected: &str) -> Error {
        Error::Invalid(format!("Invalid value in field {}: expected {expected}", quoted(&self.field.name)))
    }
}

/// Returns the tags in `text` that are not empty. They are trimmed only if there is a separator.
fn split_tags(text: &[u8], separator: Option<u8>) -> impl Iterator<Item = &[u8]> {
    let tags = text.split(move |byte| Some(*byte) == separator);
    tags.map(move |tag| if separator.is_some() { tag.trim_ascii() } else { tag })
        .filter(|tag| !tag.is_empty())
}
