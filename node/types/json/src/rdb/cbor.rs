//! Reads a document from CBOR (RFC 8949), with the typed arrays of RFC 8746 that Redis uses for numbers.

use super::{TOO_DEEP, TOO_LARGE};
use crate::limits::{DEPTH_MAX, DOCUMENT_BYTES_MAX};
use crate::number::Number;
use crate::packed::Builder;
use crate::precision::Precision;
use crate::value::Text;
use capstan_node_datatype::rdb::FormatError;
use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};
use std::borrow::Cow;

const INVALID: FormatError = FormatError::Corrupt("invalid CBOR in a JSON document");

/// Returns the packed form of the one value in `bytes`.
pub(super) fn parse(bytes: &[u8]) -> Result<Vec<u8>, FormatError> {
    let mut reader =
        Reader { rest: bytes, builder: Builder::with_capacity(bytes.len().min(DOCUMENT_BYTES_MAX)) };
    let header = reader.header()?;
    reader.value(header, 0)?;
    if reader.rest.is_empty() { Ok(reader.builder.finish()) } else { Err(INVALID) }
}

/// Converts the little-endian bytes of an element, extended with zeros, to its number.
type ReadElement = fn(u64) -> Number;

/// Returns the size and the conversion of the elements in the typed array with `tag`, and the type of floats.
fn element_type(tag: u64) -> Option<(usize, ReadElement, Option<Precision>)> {
    Some(match tag {
        64 => (1, Number::from, None),
        69 => (2, Number::from, None),
        70 => (4, Number::from, None),
        71 => (8, Number::from, None),
        72 => (1, |bits| Number::Integer((bits as i8).into()), None),
        77 => (2, |bits| Number::Integer((bits as i16).into()), None),
        78 => (4, |bits| Number::Integer((bits as i32).into()), None),
        79 => (8, |bits| Number::Integer(bits as i64), None),
        84 => (2, |bits| Number::Float(f16::from_bits(bits as u16).to_f64()), Some(Precision::Fp16)),
        85 => (4, |bits| Number::Float(f32::from_bits(bits as u32).into()), Some(Precision::Fp32)),
        86 => (8, |bits| Number::Float(f64::from_bits(bits)), Some(Precision::Fp64)),
        65536 => (2, |bits| Number::Float(bf16::from_bits(bits as u16).to_f64()), Some(Precision::Bf16)),
        _ => return None,
    })
}

struct Reader<'a> {
    rest: &'a [u8],
    builder: Builder,
}

impl<'a> Reader<'a> {
    fn header(&mut self) -> Result<Header, FormatError> {
        Decoder::from(&mut self.rest).pull().map_err(|_| INVALID)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], FormatError> {
        self.rest.split_off(..len).ok_or(INVALID)
    }

    /// Returns the header of a container's next entry, given that `count` entries have been read. Without a
    /// `len`, a break ends the container.
    fn next_entry(&mut self, len: Option<usize>, count: usize) -> Result<Option<Header>, FormatError> {
        if len == Some(count) {
            return Ok(None);
        }
        Ok(Some(self.header()?).filter(|header| len.is_some() || *header != Header::Break))
    }

    /// Reads a value inside `depth` containers.
    fn value(&mut self, header: Header, depth: usize) -> Result<(), FormatError> {
        match header {
            Header::Simple(simple::NULL) => self.builder.null(),
            Header::Simple(simple::FALSE) => self.builder.boolean(false),
            Header::Simple(simple::TRUE) => self.builder.boolean(true),
            Header::Positive(integer) => self.number(integer.into())?,
            Header::Negative(inverted) => self.number(match i64::try_from(inverted) {
                Ok(inverted) => Number::Integer(!inverted),
                Err(_) => Number::Float(-1.0 - inverted as f64),
            })?,
            Header::Float(float) => self.number(Number::Float(float))?,
            Header::Text(_) => {
                let text = self.text(header)?;
                self.builder.string(Text::new(text.as_bytes()));
            }
            Header::Array(_) | Header::Map(_) | Header::Tag(_) if depth == DEPTH_MAX => return Err(TOO_DEEP),
            Header::Array(len) => {
                let (open, mut count) = (self.builder.open(), 0);
                while let Some(element) = self.next_entry(len, count)? {
                    self.value(element, depth + 1)?;
                    count += 1;
                }
                self.builder.close_array(open, count);
            }
            Header::Map(len) => {
                let (open, mut count) = (self.builder.open(), 0);
                while let Some(name) = self.next_entry(len, count)? {
                    let (name, member) = (self.text(name)?, self.header()?);
                    self.builder.name(Text::new(name.as_bytes()));
                    self.value(member, depth + 1)?;
                    count += 1;
                }
                self.builder.close_object(open);
            }
            Header::Tag(tag) => self.typed_array(tag)?,
            Header::Simple(_) | Header::Bytes(_) | Header::Break => return Err(INVALID),
        }
        self.check_size()
    }

    fn check_size(&self) -> Result<(), FormatError> {
        if self.builder.size() > DOCUMENT_BYTES_MAX { Err(TOO_LARGE) } else { Ok(()) }
    }

    fn number(&mut self, number: Number) -> Result<(), FormatError> {
        if !number.to_f64().is_finite() {
            return Err(INVALID);
        }
        self.builder.number(number);
        self.check_size()
    }

    fn text(&mut self, header: Header) -> Result<Cow<'a, str>, FormatError> {
        if header != Header::Text(None) {
            return self.text_chunk(header).map(Cow::Borrowed);
        }
        let mut text = String::new();
        while let Some(chunk) = self.next_entry(None, 0)? {
            text.push_str(self.text_chunk(chunk)?);
        }
        Ok(Cow::Owned(text))
    }

    fn text_chunk(&mut self, header: Header) -> Result<&'a str, FormatError> {
        let Header::Text(Some(len)) = header else { return Err(INVALID) };
        str::from_utf8(self.take(len)?).map_err(|_| INVALID)
    }

    fn typed_array(&mut self, tag: u64) -> Result<(), FormatError> {
        let (element_bytes, read_element, precision) = element_type(tag).ok_or(INVALID)?;
        let bytes = match self.header()? {
            Header::Bytes(Some(len)) if len % element_bytes == 0 => self.take(len)?,
            _ => return Err(INVALID),
        };
        let open = self.builder.open();
        let elements = bytes
            .chunks_exact(element_bytes)
            .map(|element| read_element(element.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte))));
        let rounded_to = precision
            .filter(|precision| !elements.clone().all(|number| precision.looks_unrounded(number.to_f64())));
        for number in elements {
            self.number(
                rounded_to.map_or(number, |precision| Number::Float(precision.shortest(number.to_f64()))),
            )?;
        }
        self.builder.close_array(open, bytes.len() / element_bytes);
        Ok(())
    }
}
