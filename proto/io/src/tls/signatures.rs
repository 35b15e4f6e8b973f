//! The signature algorithms that can be verified: those of ring, and ECDSA with SHA-512 or P-521, which ring
//! lacks.

use super::x509::Certificate;
use p256::ecdsa::signature::hazmat::PrehashVerifier;
use rustls::SignatureScheme;
use rustls::crypto::{WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::sync::LazyLock;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// The size of the modulus of the smallest RSA key that ring accepts.
const RSA_BYTES_MIN: usize = 256;

/// The algorithms for the signature scheme `ECDSA_NISTP521_SHA512`. In TLS 1.3 it means only the first, with
/// P-521. In TLS 1.2 it means SHA-512 with any curve.
static WITH_SHA512: [Algorithm; 3] =
    [&Ecdsa(Curve::P521, Hash::Sha512), &Ecdsa(Curve::P384, Hash::Sha512), &Ecdsa(Curve::P256, Hash::Sha512)];
static OTHERS_OF_P521: [Algorithm; 2] =
    [&Ecdsa(Curve::P521, Hash::Sha256), &Ecdsa(Curve::P521, Hash::Sha384)];

/// The algorithms for certificates and handshakes.
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    // The provider is deprecated because of its key exchange, which is not used here.
    #[allow(deprecated)]
    let of_ring = ring::default_provider().signature_verification_algorithms;
    let scheme = (SignatureScheme::ECDSA_NISTP521_SHA512, &WITH_SHA512[..]);
    WebPkiSupportedAlgorithms {
        all: [of_ring.all, &WITH_SHA512[..], &OTHERS_OF_P521[..]].concat().leak(),
        mapping: [of_ring.mapping, &[scheme][..]].concat().leak(),
    }
});

/// Returns whether the key of `issuer` has signed `certificate`.
pub(super) fn has_signed(issuer: &Certificate, certificate: &Certificate) -> bool {
    let (message, signature) = (&certificate.signed_bytes, &certificate.signature.bits);
    certificate.issuer == issuer.subject
        && algorithm(issuer, certificate)
            .is_some_and(|algorithm| algorithm.verify_signature(&issuer.key.bits, message, signature).is_ok())
}

/// Returns the algorithm that verifies the signature of `issuer` on `certificate`, if there is one.
pub(super) fn algorithm(issuer: &Certificate, certificate: &Certificate) -> Option<Algorithm> {
    let key = &issuer.key;
    if key.algorithm[..] == alg_id::RSA_ENCRYPTION[..] && key.bits.len() < RSA_BYTES_MIN {
        return None;
    }
    ALGORITHMS.all.iter().copied().find(|algorithm| {
        certificate.signature.algorithm[..] == algorithm.signature_alg_id()[..]
            && key.algorithm[..] == algorithm.public_key_alg_id()[..]
    })
}

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Debug)]
struct Ecdsa(Curve, Hash);

impl Ecdsa {
    fn verify(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), p256::ecdsa::Error> {
        let digest = match self.1 {
            Hash::Sha256 => Sha256::digest(message).to_vec(),
            Hash::Sha384 => Sha384::digest(message).to_vec(),
            Hash::Sha512 => Sha512::digest(message).to_vec(),
        };
        match self.0 {
            Curve::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&digest, &p256::ecdsa::Signature::from_der(signature)?),
            Curve::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&digest, &p384::ecdsa::Signature::from_der(signature)?),
            Curve::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&digest, &p521::ecdsa::Signature::from_der(signature)?),
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.verify(key, message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}
