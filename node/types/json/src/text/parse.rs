//! Parses JSON text straight into the packed form. Redis uses `serde_json` too, so the errors are the same,
//! and so is the limit on depth.

use crate::limits::DOCUMENT_BYTES_MAX;
use crate::number::Number;
use crate::packed::Builder;
use crate::value::Text;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use std::fmt;

#[derive(Debug)]
pub(crate) enum ParseError {
    NotUtf8,
    Syntax(serde_json::Error),
    TooLarge,
}

/// What to do with text after the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trailing {
    Refuse,
    Ignore,
}

/// Returns the packed form of the value in `text`.
pub(crate) fn parse(text: &[u8], trailing: Trailing) -> Result<Vec<u8>, ParseError> {
    let text = str::from_utf8(text).map_err(|_| ParseError::NotUtf8)?;
    let mut builder = Builder::with_capacity(text.len().min(DOCUMENT_BYTES_MAX) + 16);
    let mut parser = serde_json::Deserializer::from_str(text);
    let parsed = ValueSeed(&mut builder).deserialize(&mut parser);
    if builder.size() > DOCUMENT_BYTES_MAX {
        return Err(ParseError::TooLarge);
    }
    parsed
        .and_then(|()| if trailing == Trailing::Refuse { parser.end() } else { Ok(()) })
        .map_err(ParseError::Syntax)?;
    Ok(builder.finish())
}

/// Stops the parser once the value is too large.
#[inline]
fn check_size<E: de::Error>(builder: &Builder) -> Result<(), E> {
    if builder.size() > DOCUMENT_BYTES_MAX { Err(E::custom("too large")) } else { Ok(()) }
}

/// Wraps a string that the parser has borrowed from its input, which it does only if there is no escape.
const fn unescaped(text: &str) -> Text<'_> {
    Text { bytes: text.as_bytes(), is_plain: true }
}

struct ValueSeed<'b>(&'b mut Builder);

impl<'de> DeserializeSeed<'de> for ValueSeed<'_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.0.null();
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.0.boolean(value);
        Ok(())
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.0.number(Number::Integer(value));
        Ok(())
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.0.number(value.into());
        Ok(())
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.0.number(Number::Float(value));
        Ok(())
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<(), E> {
        self.0.string(unescaped(value));
        Ok(())
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        self.0.string(Text::new(value.as_bytes()));
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let (open, mut len) = (self.0.open(), 0);
        while elements.next_element_seed(ValueSeed(self.0))?.is_some() {
            check_size(self.0)?;
            len += 1;
        }
        self.0.close_array(open, len);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let open = self.0.open();
        while members.next_key_seed(NameSeed(self.0))?.is_some() {
            members.next_value_seed(ValueSeed(self.0))?;
            check_size(self.0)?;
        }
        self.0.close_object(open);
        Ok(())
    }
}

struct NameSeed<'b>(&'b mut Builder);

impl<'de> DeserializeSeed<'de> for NameSeed<'_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for NameSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a member")
    }

    fn visit_borrowed_str<E>(self, name: &'de str) -> Result<(), E> {
        self.0.name(unescaped(name));
        Ok(())
    }

    fn visit_str<E>(self, name: &str) -> Result<(), E> {
        self.0.name(Text::new(name.as_bytes()));
        Ok(())
    }
}
