//! The names in a certificate: distinguished names, and the general names of its extensions.

use super::der::{self, Element, OID, SEQUENCE, SET};

/// 2.5.4.3.
pub(in crate::tls) const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// 1.2.840.113549.1.9.1.
pub(in crate::tls) const EMAIL_ADDRESS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];
/// 1.3.6.1.5.5.7.8.9: an `otherName` that holds a mail address in UTF-8.
const UTF8_MAILBOX: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 8, 9];

const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const T61_STRING: u8 = 0x14;
pub(in crate::tls) const IA5_STRING: u8 = 0x16;
const VISIBLE_STRING: u8 = 0x1a;
const UNIVERSAL_STRING: u8 = 0x1c;
const BMP_STRING: u8 = 0x1e;

/// One attribute of a distinguished name, such as `CN=alice`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::tls) struct Attribute {
    id: Vec<u8>,
    pub(in crate::tls) tag: u8,
    pub(in crate::tls) value: Vec<u8>,
}

impl Attribute {
    fn parse(element: Element<'_>) -> Option<Self> {
        let [id, value] = element.children_of(SEQUENCE)?[..] else { return None };
        Some(Self { id: id.content_of(OID)?.to_vec(), tag: value.tag, value: value.content.to_vec() })
    }

    /// Decodes the value, if it is a valid string.
    pub(in crate::tls) fn text(&self) -> Option<String> {
        let width = match self.tag {
            UTF8_STRING => return String::from_utf8(self.value.clone()).ok(),
            PRINTABLE_STRING | T61_STRING | IA5_STRING | VISIBLE_STRING => 1,
            BMP_STRING => 2,
            UNIVERSAL_STRING => 4,
            _ => return None,
        };
        self.value
            .chunks(width)
            .map(|digits| char::from_u32(der::unsigned(digits).try_into().ok()?))
            .collect()
    }

    /// Returns the form in which OpenSSL compares attributes: UTF-8 in lower case, with single spaces.
    fn canonical(&self) -> Self {
        let Some(text) = self.text() else { return self.clone() };
        let words = text.split([' ', '\t', '\n', '\x0b', '\x0c', '\r']).filter(|word| !word.is_empty());
        let value = Vec::from_iter(words).join(" ").to_ascii_lowercase().into_bytes();
        Self { id: self.id.clone(), tag: UTF8_STRING, value }
    }
}

/// The name of a subject or an issuer. Comparisons ignore string types, case and extra spaces.
#[derive(Debug, Clone)]
pub(in crate::tls) struct DistinguishedName {
    pub(in crate::tls) encoded: Vec<u8>,
    attributes: Vec<Attribute>,
    /// The parts of the name in order, each a sorted set of canonical attributes.
    canonical: Vec<Vec<Attribute>>,
}

impl PartialEq for DistinguishedName {
    fn eq(&self, other: &Self) -> bool {
        self.canonical == other.canonical
    }
}

impl DistinguishedName {
    pub(super) fn parse(element: Element<'_>) -> Option<Self> {
        let (mut attributes, mut canonical) = (Vec::new(), Vec::new());
        for part in element.children_of(SEQUENCE)? {
            let part: Vec<_> =
                part.children_of(SET)?.into_iter().map(Attribute::parse).collect::<Option<_>>()?;
            let mut sorted = Vec::from_iter(part.iter().map(Attribute::canonical));
            sorted.sort();
            canonical.push(sorted);
            attributes.extend(part);
        }
        Some(Self { encoded: element.encoded.to_vec(), attributes, canonical })
    }

    pub(in crate::tls) fn is_empty(&self) -> bool {
        self.attributes.is_empty()
    }

    pub(in crate::tls) fn starts_with(&self, prefix: &Self) -> bool {
        self.canonical.starts_with(&prefix.canonical)
    }

    /// Returns the attributes of one type, in the certificate's order.
    pub(in crate::tls) fn all(&self, id: &'static [u8]) -> impl Iterator<Item = &Attribute> {
        self.attributes.iter().filter(move |attribute| attribute.id == id)
    }
}

/// An alternative name, or the base of a name constraint.
#[derive(Debug, Clone)]
pub(in crate::tls) enum GeneralName {
    Email(Vec<u8>),
    Dns(Vec<u8>),
    Directory(DistinguishedName),
    Uri(Vec<u8>),
    /// An address. In a constraint, a mask follows it.
    Ip(Vec<u8>),
    /// Any other form: its tag, and for an `otherName` the identifier of its type.
    Other(u8, Vec<u8>),
}

impl GeneralName {
    pub(super) fn parse(element: Element<'_>) -> Option<Self> {
        let content = element.content.to_vec();
        Some(match element.tag {
            0x81 => Self::Email(content),
            0x82 => Self::Dns(content),
            0xa4 => Self::Directory(DistinguishedName::parse(Element::first(&content)?)?),
            0x86 => Self::Uri(content),
            0x87 => Self::Ip(content),
            0xa0 => {
                let [id, value] = der::elements(&content)?[..] else { return None };
                match id.content_of(OID)? {
                    UTF8_MAILBOX => Self::Email(Element::first(value.content)?.content.to_vec()),
                    id => Self::Other(element.tag, id.to_vec()),
                }
            }
            0xa3 | 0xa5 | 0x88 => Self::Other(element.tag, Vec::new()),
            _ => return None,
        })
    }
}
