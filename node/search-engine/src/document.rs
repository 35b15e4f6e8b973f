//! Turns the values of a hash or a JSON document into what an index stores.
//!
//! As in Redis, one value of the wrong type keeps the whole key out of the index. A missing field does not.

use crate::definition::{Definition, Field, FieldKind, Sortable};
use crate::error::{Error, quoted};
use crate::geo::Point;
use crate::text::{Language, for_each_word, lower_case};
use crate::{limits, packed};
use capstan_distance::Expected;
use capstan_node_resp::numbers::text::parse_float;

/// Up to this magnitude, an `f64` holds every integer.
pub const EXACT_INTEGER_MAX: f64 = ((1u64 << f64::MANTISSA_DIGITS) - 1) as f64;
/// Starts a stop word among the words of a text. Those are in lower case, so no other starts like this.
pub(crate) const STOP_WORD_MARK: u8 = b'S';

/// The indexed values of one key. Valid only for an index with the same definition, or with further fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// The number of leading fields that were not read. They are empty here, and an index keeps its values for them.
    pub(crate) kept_fields: usize,
    pub(crate) fields: Vec<FieldValues>,
    /// The bits of the `f64` in the key's SCORE_FIELD, if it has a valid one.
    score_bits: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FieldValues {
    /// Packed numbers or points, prepared vectors, or packed strings for tags and words. An empty string
    /// separates the words of two values, and a stop word is [`STOP_WORD_MARK`] with its packed number.
    pub(crate) values: Vec<u8>,
    /// The first value of a SORTABLE TAG or TEXT field, as a packed string. Empty if there is none. After a JSON
    /// boolean, a second string has its value as one byte. A NUMERIC field has the digits of an integer that an `f64`
    /// would round.
    pub(crate) sort_text: Vec<u8>,
    pub(crate) absence: Option<Absence>,
}

/// What INDEXMISSING and INDEXEMPTY make searchable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    Missing,
    Empty,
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
    pub fn memory_bytes(&self) -> usize {
        self.fields
            .iter()
            .map(|field| size_of_val(field) + field.values.capacity() + field.sort_text.capacity())
            .sum()
    }

    /// Returns whether the fields that were read have nothing to store.
    pub fn is_blank(&self, definition: &Definition) -> bool {
        self.fields.iter().zip(&definition.fields).all(|(read, field)| {
            let is_absence_indexed = match read.absence {
                None => false,
                Some(Absence::Missing) => field.indexes_missing,
                Some(Absence::Empty) => field.indexes_empty,
            };
            read.values.is_empty() && read.sort_text.is_empty() && !is_absence_indexed
        })
    }

    /// Reads a hash, except for the first `kept_fields`. `value_of` returns the value at a field's path.
    pub fn from_hash<'a>(
        definition: &Definition,
        kept_fields: usize,
        mut value_of: impl FnMut(&Field) -> Option<&'a [u8]>,
    ) -> Result<Self, Error> {
        Self::build(definition, kept_fields, |builder| {
            let value = value_of(builder.field);
            builder.out.absence = value.is_none().then_some(Absence::Missing);
            value.map_or(Ok(()), |value| builder.add_hash_value(value))
        })
    }

    /// Reads a JSON document, except for the first `kept_fields`. `matches_of` returns the matches of a field's path.
    pub fn from_json<'a>(
        definition: &Definition,
        kept_fields: usize,
        mut matches_of: impl FnMut(&Field) -> Result<Vec<JsonValue<'a>>, Error>,
    ) -> Result<Self, Error> {
        Self::build(definition, kept_fields, |builder| {
            let (matches, is_vector) =
                (matches_of(builder.field)?, matches!(builder.field.kind, FieldKind::Vector(_)));
            builder.out.absence = matches.is_empty().then_some(Absence::Missing);
            let values = match &matches[..] {
                [JsonValue::Array(elements)] if !is_vector => elements,
                _ => &matches,
            };
            values.iter().try_for_each(|value| builder.add_json_value(value))
        })
    }

    pub(crate) fn set_score(&mut self, score: Option<f64>) {
        // The bounds keep the scores of all searches finite.
        self.score_bits = score.map(|score| (score.clamp(0.0, f32::MAX.into()) + 0.0).to_bits());
    }

    pub(crate) fn score(&self, definition: &Definition) -> f64 {
        self.score_bits.map_or(definition.default_score, f64::from_bits)
    }

    /// Appends the [mark](Language::mark) of `language` to each word that is stemmed.
    pub(crate) fn mark_words(&mut self, definition: &Definition, language: Language) {
        for (read, field) in self.fields.iter_mut().zip(&definition.fields) {
            if !matches!(field.kind, FieldKind::Text { is_stemmed: true, .. }) {
                continue;
            }
            for word in packed::strings(&std::mem::take(&mut read.values)) {
                match word {
                    [] | [STOP_WORD_MARK, ..] => packed::push_string(&mut read.values, word),
                    _ => packed::push_string(&mut read.values, &[word, &[language.mark()]].concat()),
                }
            }
        }
    }

    fn build(
        definition: &Definition,
        kept_fields: usize,
        mut fill: impl FnMut(&mut FieldBuilder<'_>) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let (mut fields, mut document_bytes) = (Vec::with_capacity(definition.fields.len()), 0);
        fields.resize_with(kept_fields, FieldValues::default);
        for field in definition.fields.iter().skip(kept_fields) {
            let mut builder = FieldBuilder { definition, field, document_bytes, out: FieldValues::default() };
            if field.is_searchable || field.sortable != Sortable::No || field.kind == FieldKind::Numeric {
                fill(&mut builder)?;
            }
            document_bytes = builder.document_bytes;
            fields.push(builder.out);
        }
        Ok(Self { kept_fields, fields, score_bits: None })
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
                let number = parse_float(value).ok_or_else(|| self.expected("a number"))?;
                let is_integer = || value.iter().all(|byte| byte.is_ascii_digit() || *byte == b'-');
                if number.abs() > EXACT_INTEGER_MAX && is_integer() {
                    self.count_bytes(value.len())?;
                    packed::push_string(&mut self.out.sort_text, value);
                }
                self.add_number(number)
            }
            FieldKind::Geo => self.add_point(value),
            FieldKind::Vector(options) => self.add_vector(options.space.prepare(value)),
        }
    }

    fn add_json_value(&mut self, value: &JsonValue<'_>) -> Result<(), Error> {
        match (self.field.kind, value) {
            (_, JsonValue::Null) => Ok(()),
            (FieldKind::Tag { .. } | FieldKind::Text { .. }, JsonValue::String(text)) => {
                self.add_string(text)
            }
            (FieldKind::Tag { .. }, JsonValue::Bool(flag)) => {
                let is_first = self.out.sort_text.is_empty();
                self.add_string(flag.to_string().as_bytes())?;
                if is_first && !self.out.sort_text.is_empty() {
                    packed::push_string(&mut self.out.sort_text, &[u8::from(*flag)]);
                }
                Ok(())
            }
            (FieldKind::Numeric, JsonValue::Number(number)) => self.add_number(*number),
            (FieldKind::Geo, JsonValue::String(text)) => self.add_point(text),
            (FieldKind::Vector(options), JsonValue::Array(elements)) => {
                let components = elements.iter().map(|element| match element {
                    JsonValue::Number(number) => Ok(*number),
                    _ => Err(self.expected("an array of numbers")),
                });
                let components = components.collect::<Result<Vec<_>, _>>()?;
                self.add_vector(options.space.prepare_components(&components))
            }
            (FieldKind::Tag { .. }, _) => Err(self.expected("a string or a boolean")),
            (FieldKind::Text { .. } | FieldKind::Geo, _) => Err(self.expected("a string")),
            (FieldKind::Numeric, _) => Err(self.expected("a number")),
            (FieldKind::Vector(_), _) => Err(self.expected("an array of numbers")),
        }
    }

    fn add_point(&mut self, text: &[u8]) -> Result<(), Error> {
        let point = Point::parse(text)
            .ok_or_else(|| self.expected("a longitude and a latitude, such as 2.35,48.86"))?;
        self.count_bytes(text.len())?;
        self.offer_sort_text(text);
        self.add_number(point.latitude).and_then(|()| self.add_number(point.longitude))
    }

    fn offer_sort_text(&mut self, text: &[u8]) {
        if self.out.sort_text.is_empty() {
            match self.field.sortable {
                Sortable::No => {}
                Sortable::LowerCase => packed::push_string(&mut self.out.sort_text, &lower_case(text)),
                Sortable::Unchanged => packed::push_string(&mut self.out.sort_text, text),
            }
        }
    }

    fn add_string(&mut self, text: &[u8]) -> Result<(), Error> {
        self.count_bytes(text.len().max(1))?;
        self.offer_sort_text(text);
        if !self.field.is_searchable {
            return Ok(());
        }
        if text.is_empty() {
            self.out.absence = Some(Absence::Empty);
        }
        let values = &mut self.out.values;
        values.reserve(text.len() + 2);
        if let FieldKind::Tag { separator, is_case_sensitive } = self.field.kind {
            for tag in split_tags(text, separator) {
                if tag.is_empty() {
                    self.out.absence = Some(Absence::Empty);
                } else if is_case_sensitive {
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
        for_each_word(text, |word| match self.definition.stop_words.number_of(word) {
            None => packed::push_string(values, word),
            Some(number) => {
                // The length is below 128, and so takes one byte.
                let start = values.len();
                values.extend([0, STOP_WORD_MARK]);
                packed::push_integer(values, number);
                values[start] = (values.len() - start - 1) as u8;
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

    fn add_vector(&mut self, prepared: Result<Vec<u8>, Expected>) -> Result<(), Error> {
        let prepared = prepared.map_err(|expected| self.expected(&expected.to_string()))?;
        self.count_bytes(prepared.len())?;
        limits::VECTORS_IN_FIELD.check(self.out.values.len() / prepared.len() + 1)?;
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

/// Returns the tags in `text`. They are trimmed only if there is a separator.
fn split_tags(text: &[u8], separator: Option<u8>) -> impl Iterator<Item = &[u8]> {
    let tags = text.split(move |byte| Some(*byte) == separator);
    tags.map(move |tag| if separator.is_some() { tag.trim_ascii() } else { tag })
}
