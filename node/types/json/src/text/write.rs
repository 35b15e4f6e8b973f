//! Writes values as JSON text, either compact or with the layout that JSON.GET was given.

use crate::limits::{Exceeded, REPLY_BYTES_MAX};
use crate::packed::{self, Form, Header};
use crate::value::{Json, Shape, Text, needs_escape};

/// Returns the compact text of `value`.
pub(crate) fn to_text(value: Json<'_>) -> Vec<u8> {
    let mut text = Vec::with_capacity(expected_text_bytes(value));
    write_compact(value, &mut text);
    text
}

/// Returns a size that the text of most values stays below.
fn expected_text_bytes(value: Json<'_>) -> usize {
    value.size() + value.size() / 2 + 32
}

fn write_compact(value: Json<'_>, out: &mut Vec<u8>) {
    match value {
        Json::Packed(bytes) => _ = write_packed(bytes, out),
        Json::Expanded(container) => {
            let mut items = container.items_from(0);
            let write_next =
                |out: &mut Vec<u8>| items.next().into_iter().for_each(|item| write_compact(item, out));
            write_container(container.header(), out, write_next);
        }
    }
}

/// Writes a container with `header`. `write_next` writes one item after the other.
#[inline]
fn write_container(header: Header, out: &mut Vec<u8>, mut write_next: impl FnMut(&mut Vec<u8>)) {
    // In an object, the items with an even index are the names.
    let [open, after_even, close] = if header.form == Form::Object { *b"{:}" } else { *b"[,]" };
    out.push(open);
    for index in 0..header.items {
        if index > 0 {
            out.push(if index % 2 == 1 { after_even } else { b',' });
        }
        write_next(out);
    }
    out.push(close);
}

/// Writes the packed value at the start of `bytes`, and returns its packed size.
#[inline(always)]
fn write_packed(bytes: &[u8], out: &mut Vec<u8>) -> usize {
    /// A short string is copied with the bytes after it, because a fixed size needs no call of `memcpy`.
    const BLOCK_BYTES: usize = 64;
    match bytes.first_chunk::<BLOCK_BYTES>() {
        // The first byte of a short plain string is its size. Quotes replace it and the byte after the string.
        Some(block) if usize::from(block[0]) + 2 <= BLOCK_BYTES => {
            let (start, len) = (out.len(), usize::from(block[0]));
            out.extend_from_slice(block);
            let copy = &mut out[start..];
            (copy[0], copy[1 + len]) = (b'"', b'"');
            out.truncate(start + len + 2);
            1 + len
        }
        _ => write_any_packed(bytes, out),
    }
}

fn write_any_packed(bytes: &[u8], out: &mut Vec<u8>) -> usize {
    if let Some((header, mut at)) = Header::read(bytes).filter(|(header, _)| header.form.is_container()) {
        write_container(header, out, |out| at += write_packed(&bytes[at..], out));
        return at;
    }
    let size = packed::size(bytes);
    match packed::shape(&bytes[..size]) {
        Shape::Bool(true) => out.extend_from_slice(b"true"),
        Shape::Bool(false) => out.extend_from_slice(b"false"),
        Shape::Number(number) => number.write_text(out),
        Shape::String(text) => write_string(text, out),
        Shape::Null | Shape::Array(_) | Shape::Object(_) => out.extend_from_slice(b"null"),
    }
    size
}

#[inline]
pub(crate) fn write_string(text: Text<'_>, out: &mut Vec<u8>) {
    out.push(b'"');
    if text.is_plain {
        out.extend_from_slice(text.bytes);
    } else {
        write_escaped(text.bytes, out);
    }
    out.push(b'"');
}

fn write_escaped(mut bytes: &[u8], out: &mut Vec<u8>) {
    let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
    while let Some(at) = bytes.iter().position(|byte| needs_escape(*byte)) {
        out.extend_from_slice(&bytes[..at]);
        match bytes[at] {
            0x08 => out.extend_from_slice(b"\\b"),
            0x0c => out.extend_from_slice(b"\\f"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            byte @ (b'"' | b'\\') => out.extend_from_slice(&[b'\\', byte]),
            byte => out.extend_from_slice(&[b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 15)]),
        }
        bytes = &bytes[at + 1..];
    }
    out.extend_from_slice(bytes);
}

/// The white space in a text. The default is none.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Layout<'a> {
    /// Written at the start of a line, once for each level.
    pub(crate) indent: &'a [u8],
    pub(crate) newline: &'a [u8],
    /// Written between a name and its value.
    pub(crate) space: &'a [u8],
}

/// Builds a text of limited size from values and from containers around them.
#[derive(Debug)]
pub(crate) struct Writer<'a> {
    text: Vec<u8>,
    bytes_max: usize,
    /// The bytes that were counted and not kept, or `None` if the text is kept.
    measured_bytes: Option<usize>,
    is_full: bool,
    layout: Layout<'a>,
    depth: usize,
    /// Whether the innermost open container has no entry yet.
    is_first: bool,
}

impl<'a> Writer<'a> {
    pub(crate) const fn new(layout: Layout<'a>, bytes_max: usize) -> Self {
        Self {
            text: Vec::new(),
            bytes_max,
            measured_bytes: None,
            is_full: false,
            layout,
            depth: 0,
            is_first: true,
        }
    }

    /// Creates a writer that keeps no text, and only fails if that would be too large for a reply.
    pub(crate) fn measuring(layout: Layout<'a>) -> Self {
        Self { measured_bytes: Some(0), ..Self::new(layout, REPLY_BYTES_MAX) }
    }

    /// Returns whether a write has failed for the size of the text.
    pub(crate) const fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) fn into_text(self) -> Vec<u8> {
        self.text
    }

    /// Starts a container with `bracket`.
    pub(crate) fn open(&mut self, bracket: u8) {
        self.text.reserve(64);
        self.text.push(bracket);
        self.depth += 1;
        self.is_first = true;
    }

    pub(crate) fn close(&mut self, bracket: u8) -> Result<(), Exceeded> {
        self.depth -= 1;
        if !std::mem::take(&mut self.is_first) {
            self.new_line()?;
        }
        self.text.push(bracket);
        Ok(())
    }

    /// Starts an element of an array.
    pub(crate) fn element(&mut self) -> Result<(), Exceeded> {
        if !std::mem::take(&mut self.is_first) {
            self.text.push(b',');
        }
        self.new_line()
    }

    /// Starts a member of an object.
    pub(crate) fn member(&mut self, name: Text<'_>) -> Result<(), Exceeded> {
        self.element()?;
        write_string(name, &mut self.text);
        self.text.push(b':');
        self.repeat(self.layout.space, 1)
    }

    pub(crate) fn value(&mut self, value: Json<'_>) -> Result<(), Exceeded> {
        let Layout { indent, newline, space } = self.layout;
        let is_compact = indent.is_empty() && newline.is_empty() && space.is_empty();
        match value.shape() {
            Shape::Array(_) if !is_compact => {
                self.open(b'[');
                value.elements().try_for_each(|element| self.element().and_then(|()| self.value(element)))?;
                self.close(b']')
            }
            Shape::Object(_) if !is_compact => {
                self.open(b'{');
                value
                    .members()
                    .try_for_each(|(name, member)| self.member(name).and_then(|()| self.value(member)))?;
                self.close(b'}')
            }
            _ => {
                self.text.reserve(expected_text_bytes(value));
                write_compact(value, &mut self.text);
                self.count(0)
            }
        }
    }

    fn new_line(&mut self) -> Result<(), Exceeded> {
        self.repeat(self.layout.newline, 1)?;
        self.repeat(self.layout.indent, self.depth)
    }

    fn repeat(&mut self, white_space: &[u8], times: usize) -> Result<(), Exceeded> {
        self.count(white_space.len() * times)?;
        if self.measured_bytes.is_none() {
            (0..times).for_each(|_| self.text.extend_from_slice(white_space));
        }
        Ok(())
    }

    /// Fails unless the text so far has room for `bytes` more.
    fn count(&mut self, bytes: usize) -> Result<(), Exceeded> {
        let total = self.measured_bytes.unwrap_or(0) + self.text.len() + bytes;
        if self.measured_bytes.is_some() {
            self.measured_bytes = Some(total);
            self.text.clear();
        }
        self.is_full = total > self.bytes_max;
        if self.is_full { Err(Exceeded::ReplySize) } else { Ok(()) }
    }
}
