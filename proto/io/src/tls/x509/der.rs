//! Splits DER into its elements, and encodes an element.

pub(in crate::tls) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(in crate::tls) const OCTET_STRING: u8 = 0x04;
pub(in crate::tls) const OID: u8 = 0x06;
pub(in crate::tls) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// One element of DER.
#[derive(Debug, Clone, Copy)]
pub(in crate::tls) struct Element<'a> {
    pub(in crate::tls) tag: u8,
    pub(in crate::tls) content: &'a [u8],
    /// The whole element: tag, length and content.
    pub(in crate::tls) encoded: &'a [u8],
}

impl<'a> Element<'a> {
    /// Reads the element at the start of `bytes`.
    pub(in crate::tls) fn first(bytes: &'a [u8]) -> Option<Self> {
        let (&[tag, short_len], rest) = bytes.split_first_chunk()?;
        let (len, rest) = match short_len {
            0..=0x7f => (usize::from(short_len), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(short_len & 0x7f))?;
                (unsigned(digits), rest)
            }
            _ => return None,
        };
        let content = rest.get(..len)?;
        Some(Self { tag, content, encoded: &bytes[..bytes.len() - rest.len() + len] })
    }

    /// Returns the content, if the element has this tag.
    pub(in crate::tls) fn content_of(self, tag: u8) -> Option<&'a [u8]> {
        (self.tag == tag).then_some(self.content)
    }

    /// Returns the elements inside this one, if it has this tag.
    pub(in crate::tls) fn children_of(self, tag: u8) -> Option<Vec<Self>> {
        elements(self.content_of(tag)?)
    }

    /// Returns the bytes of a bit string.
    pub(super) fn bits(self) -> Option<&'a [u8]> {
        self.content_of(BIT_STRING)?.get(1..)
    }
}

/// Splits `bytes` into consecutive elements.
pub(super) fn elements(mut bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let element = Element::first(bytes)?;
        bytes = &bytes[element.encoded.len()..];
        found.push(element);
    }
    Some(found)
}

/// Decodes a big-endian number. The result saturates.
pub(super) fn unsigned(digits: &[u8]) -> usize {
    digits.iter().fold(0, |sum: usize, digit| sum.saturating_mul(256).saturating_add(usize::from(*digit)))
}

/// Encodes an element.
pub(in crate::tls) fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = content.len().to_be_bytes();
    let digits = &len[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        short @ 0..=0x7f => [&[tag, short as u8][..], content].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8][..], digits, content].concat(),
    }
}
