//! The extensions of a certificate that affect whether OpenSSL accepts it.

use super::der::{self, BOOLEAN, Element, INTEGER, OCTET_STRING, OID, SEQUENCE};
use super::names::{DistinguishedName, GeneralName};

// Object identifiers below 2.5.29.
const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 14];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
pub(in crate::tls) const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
pub(in crate::tls) const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 31];
pub(in crate::tls) const POLICIES: &[u8] = &[0x55, 0x1d, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 33];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 54];
// Object identifiers below 1.3.6.1.5.5.7.
const IP_RESOURCES: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 7];
const AS_RESOURCES: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 8];
const PROXY: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 14];
const OCSP_NO_CHECK: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 48, 1, 5];
/// 2.16.840.1.113730.1.1, which OpenSSL calls `nsCertType`.
const NETSCAPE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];

// The bits of `Extensions::key_usage`.
pub(in crate::tls) const DIGITAL_SIGNATURE: u8 = 0x80;
pub(in crate::tls) const KEY_ENCIPHERMENT: u8 = 0x20;
pub(in crate::tls) const KEY_AGREEMENT: u8 = 0x08;
pub(super) const KEY_CERT_SIGN: u8 = 0x04;
// The bits of `Extensions::netscape_type`.
pub(in crate::tls) const NETSCAPE_CLIENT: u8 = 0x80;
pub(in crate::tls) const NETSCAPE_SERVER: u8 = 0x40;
pub(super) const NETSCAPE_CA: u8 = 0x04;

/// An extension whose value is still encoded.
#[derive(Debug, Clone, Copy)]
pub(in crate::tls) struct Extension<'a> {
    pub(in crate::tls) id: &'a [u8],
    pub(in crate::tls) is_critical: bool,
    pub(in crate::tls) value: &'a [u8],
}

impl<'a> Extension<'a> {
    /// The tag of the field of a certificate that holds its extensions.
    pub(in crate::tls) const LIST_TAG: u8 = 0xa3;

    /// Splits the field that holds a certificate's extensions.
    pub(in crate::tls) fn list(field: Element<'a>) -> Option<Vec<Self>> {
        let parse = |element: Element<'a>| {
            let (id, is_critical, value) = match element.children_of(SEQUENCE)?[..] {
                [id, value] => (id, false, value),
                [id, critical, value] => (id, critical.content_of(BOOLEAN)? != [0], value),
                _ => return None,
            };
            Some(Self { id: id.content_of(OID)?, is_critical, value: value.content_of(OCTET_STRING)? })
        };
        Element::first(field.content)?.children_of(SEQUENCE)?.into_iter().map(parse).collect()
    }
}

/// A reason to refuse a certificate wherever it occurs in a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::tls) enum Defect {
    /// An extension cannot be decoded, or occurs twice.
    Malformed,
    UnknownCritical,
    /// It is a proxy certificate of RFC 3820.
    Proxy,
}

/// How a certificate identifies its issuer's certificate, apart from the issuer's name.
#[derive(Debug, Clone, Default)]
pub(super) struct AuthorityId {
    pub(super) key_id: Option<Vec<u8>>,
    pub(super) serial: Option<Vec<u8>>,
    /// The issuer of the issuer's certificate.
    pub(super) issuer: Option<DistinguishedName>,
}

/// The names that a CA may sign.
#[derive(Debug, Clone, Default)]
pub(in crate::tls) struct NameConstraints {
    pub(in crate::tls) permitted: Vec<Subtree>,
    pub(in crate::tls) excluded: Vec<Subtree>,
}

/// One name constraint.
#[derive(Debug, Clone)]
pub(in crate::tls) struct Subtree {
    pub(in crate::tls) base: GeneralName,
    /// Whether it has a minimum or a maximum distance, which RFC 5280 forbids.
    pub(in crate::tls) has_distances: bool,
}

/// The decoded extensions of a certificate. `None` means that the extension is absent.
#[derive(Debug, Clone, Default)]
pub(in crate::tls) struct Extensions {
    pub(in crate::tls) ca_flag: Option<bool>,
    /// How many intermediate CAs may follow this CA in a chain.
    pub(in crate::tls) path_len: Option<usize>,
    pub(in crate::tls) key_usage: Option<u8>,
    pub(in crate::tls) extended_key_usage: Option<Vec<Vec<u8>>>,
    pub(in crate::tls) netscape_type: Option<u8>,
    pub(in crate::tls) alternative_names: Vec<GeneralName>,
    pub(in crate::tls) name_constraints: Option<NameConstraints>,
    /// Whether the certificate claims IP address blocks or AS numbers (RFC 3779).
    pub(in crate::tls) claims_resources: bool,
    pub(in crate::tls) defect: Option<Defect>,
    pub(super) key_id: Option<Vec<u8>>,
    pub(super) authority: AuthorityId,
}

impl Extensions {
    pub(super) fn decode(list: &[Extension<'_>]) -> Self {
        let mut decoded = Self::default();
        let mut seen = Vec::new();
        for extension in list {
            match extension.id {
                PROXY => decoded.defect = Some(Defect::Proxy),
                IP_RESOURCES | AS_RESOURCES => decoded.claims_resources = true,
                // No policy is required, so every policy is acceptable.
                POLICIES | POLICY_MAPPINGS | POLICY_CONSTRAINTS | INHIBIT_ANY_POLICY | OCSP_NO_CHECK => {}
                SUBJECT_KEY_ID | AUTHORITY_KEY_ID if extension.is_critical => {
                    decoded.defect = Some(Defect::UnknownCritical);
                }
                id => match decoded.read(extension) {
                    Some(Reading::Decoded) if !seen.contains(&id) => seen.push(id),
                    Some(Reading::Decoded) | None => decoded.defect = Some(Defect::Malformed),
                    Some(Reading::Unknown) if extension.is_critical => {
                        decoded.defect = Some(Defect::UnknownCritical);
                    }
                    Some(Reading::Unknown) => {}
                },
            }
        }
        decoded
    }

    /// Stores the value of one extension. Returns `None` if it is malformed.
    fn read(&mut self, extension: &Extension<'_>) -> Option<Reading> {
        let value = Element::first(extension.value);
        let items = || value?.children_of(SEQUENCE);
        match extension.id {
            SUBJECT_KEY_ID => self.key_id = Some(value?.content_of(OCTET_STRING)?.to_vec()),
            AUTHORITY_KEY_ID => self.authority = authority_id(&items()?)?,
            KEY_USAGE => {
                let bits = value?.bits().filter(|bits| bits.iter().any(|byte| *byte != 0))?;
                self.key_usage = bits.first().copied();
            }
            NETSCAPE_TYPE => self.netscape_type = Some(value?.bits()?.first().copied().unwrap_or(0)),
            EXTENDED_KEY_USAGE => {
                let usages = items()?.into_iter().map(|usage| Some(usage.content_of(OID)?.to_vec()));
                self.extended_key_usage = Some(usages.collect::<Option<_>>()?);
            }
            BASIC_CONSTRAINTS => {
                let items = items()?;
                let (is_ca, rest) = match &items[..] {
                    [flag, rest @ ..] if flag.tag == BOOLEAN => (flag.content != [0], rest),
                    rest => (false, rest),
                };
                self.ca_flag = Some(is_ca);
                self.path_len = match rest {
                    [] => None,
                    [len] if *len.content_of(INTEGER)?.first()? < 0x80 => Some(der::unsigned(len.content)),
                    _ => return None,
                };
            }
            ALTERNATIVE_NAMES => {
                self.alternative_names =
                    items()?.into_iter().map(GeneralName::parse).collect::<Option<_>>()?;
            }
            NAME_CONSTRAINTS => self.name_constraints = Some(name_constraints(&items()?)?),
            CRL_DISTRIBUTION_POINTS => {
                for point in items()? {
                    // A point needs a name or a CRL issuer.
                    point.children_of(SEQUENCE)?.iter().find(|field| matches!(field.tag, 0xa0 | 0xa2))?;
                }
            }
            _ => return Some(Reading::Unknown),
        }
        Some(Reading::Decoded)
    }
}

enum Reading {
    Decoded,
    Unknown,
}

fn authority_id(fields: &[Element<'_>]) -> Option<AuthorityId> {
    let mut id = AuthorityId::default();
    for field in fields {
        match field.tag {
            0x80 => id.key_id = Some(field.content.to_vec()),
            0xa1 => {
                for name in der::elements(field.content)? {
                    if let GeneralName::Directory(name) = GeneralName::parse(name)? {
                        id.issuer.get_or_insert(name);
                    }
                }
            }
            0x82 => id.serial = Some(field.content.to_vec()),
            _ => return None,
        }
    }
    Some(id)
}

fn name_constraints(fields: &[Element<'_>]) -> Option<NameConstraints> {
    let mut constraints = NameConstraints::default();
    for field in fields {
        let subtrees = match field.tag {
            0xa0 => &mut constraints.permitted,
            0xa1 => &mut constraints.excluded,
            _ => return None,
        };
        for subtree in der::elements(field.content)? {
            let parts = subtree.children_of(SEQUENCE)?;
            let (base, distances) = parts.split_first()?;
            // An explicit minimum of 0 is the default.
            let has_distances = distances.iter().any(|distance| distance.encoded != [0x80, 1, 0]);
            subtrees.push(Subtree { base: GeneralName::parse(*base)?, has_distances });
        }
    }
    Some(constraints)
}
