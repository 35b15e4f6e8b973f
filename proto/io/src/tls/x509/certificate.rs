//! A parsed certificate, and how it relates to its issuer.

use super::der::{Element, INTEGER, OID, SEQUENCE};
use super::extensions::{Extension, Extensions, KEY_CERT_SIGN, NETSCAPE_CA};
use super::names::{Attribute, COMMON_NAME, DistinguishedName, GeneralName};
use rustls::CertificateError;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::der::Decode;
use x509_cert::time::Time;

/// The tag of the version field, which a certificate of version 1 lacks.
const VERSION_TAG: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
/// 1.2.840.10045.2.1.
const EC_PUBLIC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];

/// A parsed certificate. Parsing verifies nothing.
#[derive(Debug, Clone)]
pub(in crate::tls) struct Certificate {
    pub(in crate::tls) der: CertificateDer<'static>,
    /// The bytes that the issuer has signed.
    pub(in crate::tls) signed_bytes: Vec<u8>,
    pub(in crate::tls) signature: AlgorithmAndBits,
    pub(in crate::tls) is_version_1: bool,
    serial: Vec<u8>,
    pub(in crate::tls) issuer: DistinguishedName,
    pub(in crate::tls) subject: DistinguishedName,
    /// The start of the validity period, in seconds since 1970.
    not_before: u64,
    /// The end of the validity period, in seconds since 1970.
    pub(in crate::tls) not_after: u64,
    /// The encoded `SubjectPublicKeyInfo`.
    pub(in crate::tls) key_info: Vec<u8>,
    pub(in crate::tls) key: AlgorithmAndBits,
    pub(in crate::tls) extensions: Extensions,
}

/// A public key or a signature.
#[derive(Debug, Clone)]
pub(in crate::tls) struct AlgorithmAndBits {
    /// The algorithm's identifier and parameters, without the enclosing tag and length, as in rustls.
    pub(in crate::tls) algorithm: Vec<u8>,
    pub(in crate::tls) bits: Vec<u8>,
}

impl AlgorithmAndBits {
    fn parse(algorithm: Element<'_>, bits: Element<'_>) -> Option<Self> {
        Some(Self { algorithm: algorithm.content_of(SEQUENCE)?.to_vec(), bits: bits.bits()?.to_vec() })
    }

    /// Returns the start of the algorithm's identifier, which keys and signatures of one family share.
    fn family(&self) -> Option<&[u8]> {
        Element::first(&self.algorithm).map(|id| id.content.get(..4).unwrap_or(id.content))
    }
}

impl Certificate {
    pub(in crate::tls) fn parse(der: &[u8]) -> Option<Self> {
        let whole = Element::first(der).filter(|it| it.encoded.len() == der.len())?;
        let [signed, algorithm, signature] = whole.children_of(SEQUENCE)?[..] else {
            return None;
        };
        let fields = signed.children_of(SEQUENCE)?;
        let has_version = fields.first()?.tag == VERSION_TAG;
        let [serial, _, issuer, validity, subject, key_info, ref rest @ ..] =
            fields[usize::from(has_version)..]
        else {
            return None;
        };
        let [not_before, not_after] = validity.children_of(SEQUENCE)?[..] else { return None };
        let [key_algorithm, key] = key_info.children_of(SEQUENCE)?[..] else { return None };
        let extensions = match rest.iter().find(|field| field.tag == Extension::LIST_TAG) {
            Some(field) => Extension::list(*field)?,
            None => Vec::new(),
        };
        Some(Self {
            der: der.to_vec().into(),
            signed_bytes: signed.encoded.to_vec(),
            signature: AlgorithmAndBits::parse(algorithm, signature)?,
            is_version_1: !has_version && extensions.is_empty(),
            serial: serial.content_of(INTEGER)?.to_vec(),
            issuer: DistinguishedName::parse(issuer)?,
            subject: DistinguishedName::parse(subject)?,
            not_before: unix_seconds(not_before)?,
            not_after: unix_seconds(not_after)?,
            key_info: key_info.encoded.to_vec(),
            key: AlgorithmAndBits::parse(key_algorithm, key)?,
            extensions: Extensions::decode(&extensions),
        })
    }

    pub(in crate::tls) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Returns whether the certificate claims to be signed with its own key. Like OpenSSL, this does not
    /// verify the signature.
    pub(in crate::tls) fn is_self_signed(&self) -> bool {
        self.identifies_as_issuer(self) && self.key.family() == self.signature.family()
    }

    /// Returns whether this certificate's issuer has the name and the key identifier of `issuer`.
    pub(in crate::tls) fn names_key_of(&self, issuer: &Self) -> bool {
        let key_ids = self.extensions.authority.key_id.as_ref().zip(issuer.extensions.key_id.as_ref());
        self.issuer == issuer.subject && key_ids.is_none_or(|(wanted, found)| wanted == found)
    }

    /// Returns whether everything that this certificate says about its issuer's certificate is true of
    /// `issuer`.
    pub(in crate::tls) fn identifies_as_issuer(&self, issuer: &Self) -> bool {
        let authority = &self.extensions.authority;
        self.names_key_of(issuer)
            && authority.serial.as_ref().is_none_or(|serial| *serial == issuer.serial)
            && authority.issuer.as_ref().is_none_or(|name| *name == issuer.issuer)
    }

    pub(in crate::tls) fn has_name_and_key_of(&self, other: &Self) -> bool {
        self.key_info == other.key_info && self.subject == other.subject
    }

    /// Returns whether the certificate may sign others, by the rules of OpenSSL.
    pub(in crate::tls) fn is_ca(&self) -> bool {
        let is_netscape_ca = self.extensions.netscape_type.is_some_and(|bits| bits & NETSCAPE_CA != 0);
        match (self.extensions.ca_flag, self.extensions.key_usage.map(|bits| bits & KEY_CERT_SIGN != 0)) {
            (_, Some(false)) => false,
            (Some(is_ca), _) => is_ca,
            // Old roots have no basic constraints.
            (None, Some(true)) => self.is_self_issued(),
            (None, None) => self.is_self_signed() && (self.is_version_1 || is_netscape_ca),
        }
    }

    /// Returns whether the key is on an elliptic curve that is given by its parameters instead of its name.
    pub(in crate::tls) fn has_unnamed_curve(&self) -> bool {
        let parts = super::der::elements(&self.key.algorithm).unwrap_or_default();
        matches!(parts[..], [id, curve] if id.content == EC_PUBLIC_KEY && curve.tag != OID)
    }

    /// Returns whether the subject alternative names include a host name or an IP address.
    pub(in crate::tls) fn names_a_host(&self) -> bool {
        let mut names = self.extensions.alternative_names.iter();
        names.any(|name| matches!(name, GeneralName::Dns(_) | GeneralName::Ip(_)))
    }

    /// Returns the first common name of the subject.
    pub(in crate::tls) fn common_name(&self) -> Option<String> {
        self.first_common_name()?.text()
    }

    /// Returns the bytes of the first common name, whatever its string type. Redis logs in the user of that
    /// name.
    pub(in crate::tls) fn user_name(&self) -> Option<Vec<u8>> {
        Some(self.first_common_name()?.value.clone())
    }

    fn first_common_name(&self) -> Option<&Attribute> {
        self.subject.all(COMMON_NAME).next().filter(|name| !name.value.is_empty())
    }

    pub(in crate::tls) fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        if now.as_secs() > self.not_after {
            Err(CertificateError::Expired)
        } else if now.as_secs() < self.not_before {
            Err(CertificateError::NotValidYet)
        } else {
            Ok(())
        }
    }
}

/// Decodes a time as seconds since 1970. An earlier time becomes 0.
fn unix_seconds(time: Element<'_>) -> Option<u64> {
    let is_before_1970 = match time.tag {
        UTC_TIME => matches!(time.content, [b'5' | b'6', ..]),
        _ => time.content < b"1970".as_slice(),
    };
    if is_before_1970 {
        return Some(0);
    }
    Some(Time::from_der(time.encoded).ok()?.to_unix_duration().as_secs())
}

/// Returns the first common name in the subject of the first certificate of a PEM text.
#[must_use]
pub fn common_name(pem: &str) -> Option<String> {
    Certificate::parse(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)?.common_name()
}
