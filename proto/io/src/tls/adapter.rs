//! Lets webpki validate three kinds of certificate that OpenSSL accepts and webpki refuses for their form.
//!
//! * X.509 version 1, which `openssl x509 -req` makes before OpenSSL 3.2.
//! * A client's or server's certificate with `CA:TRUE`, which `openssl req -x509 -CA` makes.
//! * A critical `certificatePolicies` extension. No policy is required, so every policy is acceptable.
//!
//! webpki gets a copy without these traits, and the copy's signature is verified against the original bytes.
//! A copy has the names, key, validity and restrictions of its original, and is a CA only if the original is
//! one.

use super::certificate::Certificate;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_cert::Version;
use x509_cert::der::Encode;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::ext::pkix::{BasicConstraints, CertificatePolicies};

/// The position of a certificate in a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Leaf,
    Intermediate,
}

/// Rewrites the certificates of one chain into copies that webpki accepts. It remembers the originals,
/// because signatures must be verified against those.
#[derive(Debug, Default)]
pub(super) struct Adapter {
    /// For each rewritten certificate, the signed bytes of the copy and those of the original.
    originals: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Adapter {
    /// Returns the certificate in a form that webpki accepts. Most certificates are returned unchanged.
    pub(super) fn adapt(&mut self, der: &CertificateDer<'_>, position: Position) -> CertificateDer<'static> {
        self.copy(der, position).unwrap_or_else(|| der.clone().into_owned())
    }

    fn copy(&mut self, der: &[u8], position: Position) -> Option<CertificateDer<'static>> {
        let original = Certificate::parse(der)?;
        let mut copy = original.parsed.clone();
        let fields = &mut copy.tbs_certificate;
        if original.is_version_1() {
            fields.version = Version::V3;
        }
        let has_ca_flag = matches!(fields.get::<BasicConstraints>(), Ok(Some((_, it))) if it.ca);
        if position == Position::Leaf && has_ca_flag {
            fields.extensions.as_mut()?.retain(|extension| extension.extn_id != BasicConstraints::OID);
            fields.extensions.take_if(|extensions| extensions.is_empty());
        }
        for extension in fields.extensions.iter_mut().flatten() {
            extension.critical &= extension.extn_id != CertificatePolicies::OID;
        }
        if copy == original.parsed {
            return None;
        }
        self.originals.push((copy.tbs_certificate.to_der().ok()?, original.signed_bytes()?.to_vec()));
        Some(copy.to_der().ok()?.into())
    }

    /// Wraps `algorithm` so that the signature of a rewritten certificate is verified against the original's
    /// bytes.
    pub(super) fn wrap(&self, algorithm: &'static dyn SignatureVerificationAlgorithm) -> OnOriginals<'_> {
        OnOriginals { algorithm, adapter: self }
    }
}

#[derive(Debug)]
pub(super) struct OnOriginals<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    adapter: &'a Adapter,
}

impl SignatureVerificationAlgorithm for OnOriginals<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let original = self.adapter.originals.iter().find(|(copy, _)| copy == message);
        let message = original.map_or(message, |(_, original)| original.as_slice());
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
