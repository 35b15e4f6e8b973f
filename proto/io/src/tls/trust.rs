//! The verifier that rustls calls: it checks the other side's chain, name and handshake signature.

use super::adapter::{Adapter, Position};
use super::authorities::Authorities;
use super::chain::{Names, Purpose};
use super::errors::refusal;
use super::signatures::ALGORITHMS;
use super::x509::Certificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;

/// The name that a certificate must be valid for.
#[derive(Debug, Clone)]
pub(super) enum Name {
    /// The name is not checked, as between Redis servers.
    Any,
    /// The name that was dialled. It is compared with the common name only if the certificate has no host
    /// among its alternative names.
    Dialled,
    /// This common name, which is not a host name. The certificate must have no host among its alternative
    /// names.
    Common(String),
    /// This alternative name.
    Fixed(ServerName<'static>),
}

/// Checks the certificates of servers and of clients.
#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` trusts every certificate.
    pub(super) authorities: Option<Arc<Authorities>>,
    pub(super) name: Name,
    /// Whether a client without a certificate is rejected.
    pub(super) is_mandatory: bool,
}

impl Verifier {
    /// Judges this side's own chain as another server with the same settings would.
    pub(super) fn verify_own(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(authorities) = &self.authorities else { return Ok(()) };
        self.check_name(leaf, None, authorities.verify(leaf, intermediates, purpose, now)?)
    }

    fn check_name(
        &self,
        leaf: &CertificateDer<'_>,
        dialled: Option<&ServerName<'_>>,
        names: Names,
    ) -> Result<(), Error> {
        let without_hosts =
            || Certificate::parse(leaf).filter(|leaf| names == Names::Unconstrained && !leaf.names_a_host());
        match (&self.name, dialled) {
            (Name::Any, _) | (Name::Dialled, None) => Ok(()),
            (Name::Fixed(name), _) => check_alternative_name(leaf, name),
            (Name::Dialled, Some(name)) => match without_hosts() {
                Some(leaf) => check_common_name(&leaf, &name.to_str()),
                None => check_alternative_name(leaf, name),
            },
            (Name::Common(name), _) => match without_hosts() {
                Some(leaf) => check_common_name(&leaf, name),
                None => Err(refusal(format!(
                    "is not valid for the name '{name}': give a host name or an IP address"
                ))
                .into()),
            },
        }
    }
}

pub(super) fn check_alternative_name(leaf: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    rustls::client::verify_server_name(&ParsedCertificate::try_from(&adapted(leaf))?, name)
}

fn check_common_name(leaf: &Certificate, wanted: &str) -> Result<(), Error> {
    let remedy = match leaf.common_name() {
        Some(name) if name.eq_ignore_ascii_case(wanted) => return Ok(()),
        Some(name) => format!(
            "it has only the common name \"{name}\". Expect that name with --sni \"{name}\" (admin subcommands: --tls-peer-name), \
             or issue the certificate with a subjectAltName",
            name = name.escape_debug()
        ),
        None => "it has no name. Issue the certificate with a subjectAltName".to_owned(),
    };
    Err(refusal(format!("is not valid for the name {wanted}: {remedy}")).into())
}

/// Returns `leaf` in a form from which rustls can read the key and the names.
fn adapted(leaf: &CertificateDer<'_>) -> CertificateDer<'static> {
    Adapter::default().adapt(leaf, Position::Leaf)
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
        let names = match &self.authorities {
            Some(authorities) => authorities.verify(leaf, intermediates, Purpose::Server, now)?,
            None => Names::Unconstrained,
        };
        self.check_name(leaf, Some(dialled), names).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, &adapted(leaf), signed, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, &adapted(leaf), signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    /// Returns no list of acceptable CAs, like Redis. A client then sends whichever certificate it has, and
    /// gets a specific error if that is invalid.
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
        let names = authorities.verify(leaf, intermediates, Purpose::Client, now)?;
        self.check_name(leaf, None, names).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, &adapted(leaf), signed, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, &adapted(leaf), signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
