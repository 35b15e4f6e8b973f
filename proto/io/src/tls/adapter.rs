//! Rewrites certificates that OpenSSL accepts into a form that webpki accepts too.
//!
//! * X.509 version 1, which `openssl x509 -req` makes before OpenSSL 3.2, becomes version 3.
//! * A client's or server's certificate loses `CA:TRUE`, which `openssl req -x509 -CA` sets.
//! * `certificatePolicies` is no longer critical. No policy is required, so every policy is acceptable.
//! * Name constraints and path lengths are removed. `chain` applies those of the original.
//!
//! webpki gets the copy, and the copy's signature is verified against the original bytes. A copy has the
//! names, key and validity of its original, and is a CA only if the original is one.

use super::x509::Certificate;
use super::x509::der::{BOOLEAN, Element, OCTET_STRING, OID, SEQUENCE, encode};
use super::x509::extensions::{BASIC_CONSTRAINTS, Extension, NAME_CONSTRAINTS, POLICIES};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

/// The encoded version field of X.509 version 3.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
/// The encoded basic constraints `CA:TRUE`, without a path length.
const UNLIMITED_CA: &[u8] = &[SEQUENCE, 3, BOOLEAN, 1, 0xff];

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
    /// For each rewritten certificate, the signed bytes of the copy, and the original.
    originals: Vec<(Vec<u8>, Certificate)>,
}

impl Adapter {
    /// Returns the certificate in a form that webpki accepts. Most certificates are returned unchanged.
    pub(super) fn adapt(&mut self, der: &CertificateDer<'_>, position: Position) -> CertificateDer<'static> {
        self.copy(der, position).unwrap_or_else(|| der.clone().into_owned())
    }

    fn copy(&mut self, der: &[u8], position: Position) -> Option<CertificateDer<'static>> {
        let original = Certificate::parse(der)?;
        let [signed, algorithm, signature] = Element::first(der)?.children_of(SEQUENCE)?[..] else {
            return None;
        };
        let mut fields = if original.is_version_1 { VERSION_3.to_vec() } else { Vec::new() };
        for field in signed.children_of(SEQUENCE)? {
            if field.tag == Extension::LIST_TAG {
                let kept =
                    Extension::list(field)?.into_iter().filter_map(|it| rewrite(it, &original, position));
                fields.extend(encode(field.tag, &encode(SEQUENCE, &Vec::from_iter(kept).concat())));
            } else {
                fields.extend(field.encoded);
            }
        }
        let signed = encode(SEQUENCE, &fields);
        if signed == original.signed_bytes {
            return None;
        }
        let copy = encode(SEQUENCE, &[&signed[..], algorithm.encoded, signature.encoded].concat());
        self.originals.push((signed, original));
        Some(copy.into())
    }

    /// Returns the certificate whose signature was verified when webpki verified that of `adapted`.
    pub(super) fn original(&self, adapted: &[u8]) -> Option<Certificate> {
        let adapted = Certificate::parse(adapted)?;
        Some(self.find(&adapted.signed_bytes).cloned().unwrap_or(adapted))
    }

    /// Finds the original of a copy. Several certificates can have the same copy, so the signature and the
    /// limits must both be taken from the one that this returns.
    fn find(&self, signed_bytes: &[u8]) -> Option<&Certificate> {
        self.originals.iter().find(|(copy, _)| copy == signed_bytes).map(|(_, original)| original)
    }

    /// Wraps `algorithm` so that the signature of a rewritten certificate is verified against the original's
    /// bytes.
    pub(super) fn wrap(&self, algorithm: &'static dyn SignatureVerificationAlgorithm) -> OnOriginals<'_> {
        OnOriginals { algorithm, adapter: self }
    }
}

/// Encodes an extension of `original` for its copy. Returns `None` if the copy omits it.
fn rewrite(mut extension: Extension<'_>, original: &Certificate, position: Position) -> Option<Vec<u8>> {
    match extension.id {
        NAME_CONSTRAINTS => return None,
        POLICIES => extension.is_critical = false,
        BASIC_CONSTRAINTS if original.extensions.ca_flag == Some(true) => match position {
            Position::Leaf => return None,
            Position::Intermediate => extension.value = UNLIMITED_CA,
        },
        _ => {}
    }
    let critical = if extension.is_critical { encode(BOOLEAN, &[0xff]) } else { Vec::new() };
    let fields = [encode(OID, extension.id), critical, encode(OCTET_STRING, extension.value)];
    Some(encode(SEQUENCE, &fields.concat()))
}

#[derive(Debug)]
pub(super) struct OnOriginals<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    adapter: &'a Adapter,
}

impl SignatureVerificationAlgorithm for OnOriginals<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = self.adapter.find(message).map_or(message, |original| &original.signed_bytes[..]);
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
