//! Which certificates are accepted from the other side.
//!
//! rustls decides, with two additions that OpenSSL accepts and that setups for Redis rely on: a self-signed certificate that
//! is itself in the CA file, and a certificate of X.509 version 1 that a trusted CA has signed directly (`openssl x509 -req`
//! makes those before OpenSSL 3.2).

use super::errors::TlsError;
use super::files::version_1;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use std::sync::Arc;
use x509_cert::Certificate;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode, Encode};
use x509_cert::spki::AlgorithmIdentifierOwned;

const NAME_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.30");

/// The trusted CAs.
#[derive(Debug)]
pub(super) struct Authorities {
    listed: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    of_clients: Arc<dyn ClientCertVerifier>,
}

impl Authorities {
    pub(super) fn new(
        listed: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Arc<Self>, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        let roots = Arc::new(roots);
        let of_clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let of_clients =
            of_clients.map_err(|_| TlsError::settings("none of the CA certificates can be parsed"))?;
        Ok(Arc::new(Self { listed, roots, of_clients }))
    }
}

/// The name that a certificate must be valid for.
#[derive(Debug, Clone)]
pub(super) enum Name {
    /// Any, as between Redis servers.
    Any,
    /// The one that was dialled.
    Dialled,
    /// This one.
    Fixed(ServerName<'static>),
}

/// Checks the certificates of servers and of clients.
#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` trusts every certificate.
    pub(super) authorities: Option<Arc<Authorities>>,
    pub(super) name: Name,
    /// A client without a certificate is refused.
    pub(super) is_mandatory: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Decides about a certificate that rustls has refused.
    fn reconsider(&self, leaf: &CertificateDer<'_>, now: UnixTime, refusal: Error) -> Result<(), Error> {
        let listed = self.authorities.iter().flat_map(|authorities| &authorities.listed);
        let Ok(parsed) = Certificate::from_der(leaf) else { return Err(refusal) };
        let content = &parsed.tbs_certificate;
        let is_self_signed = content.subject == content.issuer;
        if is_self_signed && listed.clone().any(|ca| ca[..] == leaf[..]) {
            // Trusted as it is.
        } else if version_1(leaf).is_some() {
            let mut authorities = listed.filter_map(|ca| Certificate::from_der(ca).ok());
            if !authorities.any(|ca| self.has_signed(&ca, &parsed)) {
                return Err(CertificateError::UnknownIssuer.into());
            }
        } else if is_self_signed {
            return Err(CertificateError::UnknownIssuer.into());
        } else {
            return Err(refusal);
        }
        if now.as_secs() < content.validity.not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_secs() > content.validity.not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired.into());
        }
        Ok(())
    }

    /// A CA that is restricted to certain names cannot vouch for a certificate without any.
    fn has_signed(&self, ca: &Certificate, leaf: &Certificate) -> bool {
        let mut extensions = ca.tbs_certificate.extensions.iter().flatten();
        if ca.tbs_certificate.subject != leaf.tbs_certificate.issuer
            || extensions.any(|extension| extension.extn_id == NAME_CONSTRAINTS)
        {
            return false;
        }
        let (Ok(content), Some(signature)) = (leaf.tbs_certificate.to_der(), leaf.signature.as_bytes())
        else {
            return false;
        };
        let all = self.algorithms.all.iter().copied();
        let mut named = all.filter(|it| is_named(&leaf.signature_algorithm, &it.signature_alg_id()));
        named.any(|algorithm| verifies(algorithm, ca, &content, signature))
    }

    fn check_name(&self, leaf: &CertificateDer<'_>, dialled: Option<&ServerName<'_>>) -> Result<(), Error> {
        let wanted = match (&self.name, dialled) {
            (Name::Any, _) | (Name::Dialled, None) => return Ok(()),
            (Name::Dialled, Some(name)) => name.to_owned(),
            (Name::Fixed(name), _) => name.clone(),
        };
        match ParsedCertificate::try_from(leaf) {
            Ok(parsed) => rustls::client::verify_server_name(&parsed, &wanted),
            Err(_) => {
                Err(CertificateError::NotValidForNameContext { expected: wanted, presented: Vec::new() }
                    .into())
            }
        }
    }

    fn tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(old) = version_1(leaf) else {
            return crypto::verify_tls12_signature(message, leaf, signed, &self.algorithms);
        };
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter().copied());
        match algorithms.any(|algorithm| verifies(algorithm, &old, message, signed.signature())) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(old) = version_1(leaf) else {
            return crypto::verify_tls13_signature(message, leaf, signed, &self.algorithms);
        };
        let key = old.tbs_certificate.subject_public_key_info.to_der();
        let key = key.map_err(|_| CertificateError::BadEncoding)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
    }
}

/// rustls has an algorithm's identifier without the two bytes of tag and length.
fn is_named(algorithm: &AlgorithmIdentifierOwned, identifier: &[u8]) -> bool {
    algorithm.to_der().is_ok_and(|der| der.get(2..) == Some(identifier))
}

/// Whether the key of `signer` has made the signature.
fn verifies(
    algorithm: &dyn SignatureVerificationAlgorithm,
    signer: &Certificate,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &signer.tbs_certificate.subject_public_key_info;
    is_named(&key.algorithm, &algorithm.public_key_alg_id())
        && algorithm.verify_signature(key.subject_public_key.raw_bytes(), message, signature).is_ok()
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(authorities) = &self.authorities {
            let verified = ParsedCertificate::try_from(leaf).and_then(|parsed| {
                rustls::client::verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &authorities.roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )
            });
            verified.or_else(|refusal| self.reconsider(leaf, now, refusal))?;
        }
        self.check_name(leaf, Some(dialled)).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    /// None, as Redis: a client then sends the certificate that it has, and learns what is wrong with it.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let authorities = self.authorities.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        let verified = authorities.of_clients.verify_client_cert(leaf, intermediates, now).map(|_| ());
        verified.or_else(|refusal| self.reconsider(leaf, now, refusal))?;
        self.check_name(leaf, None).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
