//! Errors from loading credentials and from handshakes, with advice on fixing them.

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError, PeerMisbehaved};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Completes a sentence that starts with "the certificate".
pub(super) const UNSUPPORTED_SIGNATURE: &str = "has a signature that cannot be verified: have it signed with SHA-256, SHA-384 or \
    SHA-512 by a CA whose key is RSA of at least 2048 bits, ECDSA P-256, P-384 or P-521, or Ed25519 \
    (RSA-PSS needs an ordinary RSA key and `-sigopt rsa_pss_saltlen:digest`)";

/// Why credentials cannot be loaded. The messages never include a file's contents.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file is missing, unreadable or has the wrong content.
    #[error("{}: {why}", path.display())]
    File { path: PathBuf, why: String },
    /// The private key does not belong to the certificate.
    #[error("the key in {} does not match the certificate in {}", key.display(), cert.display())]
    KeyMismatch { cert: PathBuf, key: PathBuf },
    /// The settings are incomplete or contradict each other.
    #[error("{0}")]
    Settings(String),
}

impl TlsError {
    pub(super) fn file(path: &Path, why: impl ToString) -> Self {
        Self::File { path: path.to_owned(), why: why.to_string() }
    }

    pub(super) fn settings(why: impl ToString) -> Self {
        Self::Settings(why.to_string())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

/// Refuses a certificate. `why` completes a sentence that starts with "the other side's certificate".
pub(super) fn refusal(why: impl Into<String>) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Refusal(why.into()))))
}

/// Replaces a rustls error with a readable explanation. Socket errors are returned unchanged.
pub(super) fn explained(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(inner) => failure(inner),
        None => error,
    }
}

/// Converts a rustls error to an explained I/O error. Its kind is `InvalidData` if the other side does not
/// use TLS, and `PermissionDenied` otherwise.
pub(super) fn failure(error: &Error) -> io::Error {
    let why = match error {
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => {
            let why =
                "TLS: the other side answered in plain text: check the port, and that it has TLS turned on";
            return io::Error::new(io::ErrorKind::InvalidData, why);
        }
        Error::InvalidCertificate(error) => {
            format!("the other side's certificate {}", describe_certificate_error(error))
        }
        Error::NoCertificatesPresented => "the other side sent no certificate, and one is required".into(),
        Error::AlertReceived(alert) => describe_alert(*alert),
        Error::InvalidMessage(InvalidMessage::InvalidServerName)
        | Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "the other side sent a server name (SNI) that is not a host name: configure it without a port"
                .into()
        }
        Error::PeerIncompatible(_) => {
            "the two sides share no protocol version, cipher suite or algorithm".into()
        }
        other => other.to_string(),
    };
    io::Error::new(io::ErrorKind::PermissionDenied, format!("TLS: {why}"))
}

pub(super) fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA: check the CA file here, and that the other side sends its whole chain"
                .into()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired: renew it".into(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: check the clocks of both sides".into()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let presented = if presented.is_empty() { "none".to_owned() } else { presented.join(", ") };
            format!("is not valid for the name {} (its alternative names: {presented})", expected.to_str())
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage: accepting connections needs serverAuth, opening them clientAuth"
                .into()
        }
        CertificateError::Other(OtherError(why)) if why.is::<Refusal>() => why.to_string(),
        CertificateError::BadEncoding => "is not well-formed X.509: issue it again".into(),
        other => format!("is invalid: {other}"),
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the other side does not trust the CA that signed this side's certificate: check its CA file"
                .into()
        }
        AlertDescription::CertificateExpired => {
            "the other side says that this side's certificate has expired or is not valid yet".into()
        }
        AlertDescription::CertificateRequired => "the other side requires a client certificate".into(),
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "the other side rejected this side's certificate: check its names, CA and key usage".into()
        }
        AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure => {
            "the other side ended the handshake: check protocol versions and cipher suites, and whether it \
             requires a client certificate"
                .into()
        }
        other => format!("the other side ended the handshake with alert number {}", u8::from(other)),
    }
}
