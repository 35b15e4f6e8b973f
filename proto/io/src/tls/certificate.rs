//! The fields of an X.509 certificate that rustls does not expose.

use rustls::CertificateError;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{AnyRef, Decode, Reader, SliceReader, Tag, Tagged};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");

/// The side of a connection that a certificate identifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    /// Returns whether a list of extended key usages includes this purpose.
    pub(super) fn is_in(self, usages: &[ObjectIdentifier]) -> bool {
        const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
        const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
        let usage = match self {
            Self::Server => SERVER_AUTH,
            Self::Client => CLIENT_AUTH,
        };
        usages.contains(&usage) || usages.contains(&ANY_PURPOSE)
    }
}

/// A parsed certificate. Parsing verifies nothing.
#[derive(Debug, Clone)]
pub(super) struct Certificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) parsed: CertificateInner<Raw>,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        Some(Self { parsed: CertificateInner::from_der(der).ok()?, der: der.to_vec().into() })
    }

    pub(super) fn fields(&self) -> &TbsCertificateInner<Raw> {
        &self.parsed.tbs_certificate
    }

    /// Returns the bytes that the issuer has signed.
    pub(super) fn signed_bytes(&self) -> Option<&[u8]> {
        SliceReader::new(AnyRef::from_der(&self.der).ok()?.value()).ok()?.tlv_bytes().ok()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.names_as_issuer(self)
    }

    pub(super) fn names_as_issuer(&self, issuer: &Self) -> bool {
        self.fields().issuer == issuer.fields().subject
    }

    pub(super) fn is_version_1(&self) -> bool {
        self.fields().version == Version::V1 && self.fields().extensions.is_none()
    }

    /// Returns whether the certificate may sign others, by the rules of OpenSSL.
    pub(super) fn is_ca(&self) -> bool {
        let (Ok(constraints), Ok(usage)) =
            (self.fields().get::<BasicConstraints>(), self.fields().get::<KeyUsage>())
        else {
            return false;
        };
        match (constraints, usage.map(|(_, usage)| usage.key_cert_sign())) {
            (_, Some(false)) => false,
            (Some((_, constraints)), _) => constraints.ca,
            // Old roots have no basic constraints.
            (None, Some(true)) => self.is_self_issued(),
            (None, None) => self.is_self_issued() && self.is_version_1(),
        }
    }

    /// Returns how many intermediate CAs may follow this CA in a chain.
    pub(super) fn intermediates_max(&self) -> usize {
        let constraints = self.fields().get::<BasicConstraints>().ok().flatten();
        constraints.and_then(|(_, it)| it.path_len_constraint).map_or(usize::MAX, usize::from)
    }

    pub(super) fn allows(&self, purpose: Purpose) -> bool {
        let usages = self.fields().get::<ExtendedKeyUsage>();
        usages.is_ok_and(|usages| usages.is_none_or(|(_, usages)| purpose.is_in(&usages.0)))
    }

    /// Returns whether the key usages, if there are any, let a client authenticate with the key.
    pub(super) fn may_authenticate(&self) -> bool {
        let usage = self.fields().get::<KeyUsage>();
        usage.is_ok_and(|usage| usage.is_none_or(|(_, it)| it.digital_signature() || it.key_agreement()))
    }

    /// Returns whether the common name looks like a host name, and the certificate has no DNS name among its
    /// subject alternative names.
    ///
    /// OpenSSL applies a CA's name constraints to such a common name.
    pub(super) fn has_host_as_only_name(&self) -> bool {
        let names = self.fields().get::<SubjectAltName>().ok().flatten();
        let has_dns_name = names
            .is_some_and(|(_, names)| names.0.iter().any(|name| matches!(name, GeneralName::DnsName(_))));
        !has_dns_name && self.common_name().is_some_and(|name| name.contains('.'))
    }

    pub(super) fn constrains_names(&self) -> bool {
        self.fields().extensions.iter().flatten().any(|extension| extension.extn_id == NameConstraints::OID)
    }

    /// Returns whether the subject alternative names include a host name or an IP address. Also returns
    /// `true` if they cannot be parsed.
    pub(super) fn names_a_host(&self) -> bool {
        let is_host =
            |name: &GeneralName| matches!(name, GeneralName::DnsName(_) | GeneralName::IpAddress(_));
        match self.fields().get::<SubjectAltName>() {
            Ok(names) => names.is_some_and(|(_, names)| names.0.iter().any(is_host)),
            Err(_) => true,
        }
    }

    /// Returns the common name of the subject, if it has exactly one.
    pub(super) fn common_name(&self) -> Option<String> {
        let attributes = self.fields().subject.0.iter().flat_map(|part| part.0.iter());
        let names = Vec::from_iter(attributes.filter(|attribute| attribute.oid == COMMON_NAME));
        let [name] = &names[..] else { return None };
        let is_text = matches!(name.value.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String);
        String::from_utf8(name.value.value().to_vec()).ok().filter(|_| is_text)
    }

    /// Returns the end of the validity period, in seconds since 1970.
    pub(super) fn not_after(&self) -> u64 {
        self.fields().validity.not_after.to_unix_duration().as_secs()
    }

    pub(super) fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        if now.as_secs() > self.not_after() {
            Err(CertificateError::Expired)
        } else if now.as_secs() < self.fields().validity.not_before.to_unix_duration().as_secs() {
            Err(CertificateError::NotValidYet)
        } else {
            Ok(())
        }
    }
}

/// Returns the common name in the subject of the first certificate of a PEM text.
#[must_use]
pub fn common_name(pem: &str) -> Option<String> {
    Certificate::parse(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)?.common_name()
}
