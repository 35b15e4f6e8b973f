//! A server's `tls-*` settings, and the certificates that they name.

use super::authorities::Authorities;
use super::chain::Purpose;
use super::credentials::LOG_TARGET;
use super::errors::{TlsError, UNSUPPORTED_SIGNATURE};
use super::files::{self, Stamp};
use super::trust::Verifier;
use super::usable::OwnChain;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Whether a client must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientAuth {
    #[default]
    Required,
    /// A certificate is optional, but must be valid if presented.
    Optional,
    /// No certificate is requested.
    No,
}

impl ClientAuth {
    /// Returns the client authentication for a value of `metrics-tls`, or `None` for plain text.
    #[must_use]
    pub fn of_metrics(word: &str) -> Option<Self> {
        match word {
            "yes" => Some(Self::No),
            "mutual" => Some(Self::Required),
            _ => None,
        }
    }
}

/// The `tls-*` settings of a server.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// `tls-cert-file`.
    pub cert: Option<PathBuf>,
    /// `tls-key-file`.
    pub key: Option<PathBuf>,
    /// `tls-client-cert-file`: presented to other servers instead of `cert`.
    pub client_cert: Option<PathBuf>,
    /// `tls-client-key-file`.
    pub client_key: Option<PathBuf>,
    /// `tls-ca-cert-file` and `tls-ca-cert-dir`.
    pub authorities: Vec<PathBuf>,
    /// `tls-auth-clients`.
    pub client_auth: ClientAuth,
    /// `metrics-tls`.
    pub metrics: Option<ClientAuth>,
    /// Whether the credentials are also used between servers, which requires a CA.
    pub for_cluster: bool,
    /// `tls-peer-name`: the name that other servers' certificates must be valid for. If empty, any name is
    /// accepted.
    pub peer_name: String,
    /// `tls-protocols`.
    pub protocols: String,
    /// `tls-ciphers`.
    pub ciphers: String,
    /// `tls-ciphersuites`.
    pub ciphersuites: String,
    /// `tls-prefer-server-ciphers`.
    pub prefer_server_ciphers: bool,
    /// The size of the cache of resumable client sessions, and their lifetime. `None` disables resumption.
    pub sessions: Option<(usize, Duration)>,
}

impl Settings {
    /// Loads the certificates for incoming connections and for outgoing connections to other servers, in that
    /// order.
    pub(super) fn identities(
        &self,
        provider: &CryptoProvider,
    ) -> Result<(CertifiedKey, CertifiedKey), TlsError> {
        let (Some(cert), Some(key)) = (&self.cert, &self.key) else {
            return Err(TlsError::settings("TLS needs both tls-cert-file and tls-key-file"));
        };
        let own = files::identity(cert, key, provider)?;
        match (&self.client_cert, &self.client_key) {
            (Some(cert), Some(key)) => Ok((own, files::identity(cert, key, provider)?)),
            (None, None) => Ok((own.clone(), own)),
            _ => Err(TlsError::settings("set both tls-client-cert-file and tls-client-key-file, or neither")),
        }
    }

    pub(super) fn trusted(&self) -> Result<Authorities, TlsError> {
        let listed: Result<Vec<_>, _> = self.authorities.iter().map(|it| files::authorities(it)).collect();
        let mut listed = listed?.concat();
        let checks_clients = self.client_auth != ClientAuth::No || self.metrics == Some(ClientAuth::Required);
        if listed.is_empty() && (self.for_cluster || checks_clients) {
            let why = "tls-ca-cert-file or tls-ca-cert-dir is needed to check the other side's certificate \
                       (for tls-cluster, tls-auth-clients and metrics-tls mutual)";
            return Err(TlsError::settings(why));
        }
        // Without a CA only this server's own certificate is trusted.
        if let Some(own) = self.cert.as_ref().filter(|_| listed.is_empty()) {
            listed.extend(files::authorities(own)?.into_iter().take(1));
        }
        Ok(Authorities::new(listed))
    }

    /// Checks whether a trusted CA has signed this server's own certificate with an unsupported algorithm.
    /// The CA most likely signs the certificates of other servers and clients in the same way, so they would
    /// be locked out. This is an error if those certificates are required, and otherwise a warning.
    pub(super) fn check_signatures(
        &self,
        file: Option<&PathBuf>,
        identity: &CertifiedKey,
        authorities: &Authorities,
    ) -> Result<(), TlsError> {
        let Some(file) = file.filter(|_| authorities.cannot_verify(&identity.cert)) else { return Ok(()) };
        let error = TlsError::file(file, format!("the certificate {UNSUPPORTED_SIGNATURE}"));
        if self.for_cluster || self.client_auth == ClientAuth::Required {
            return Err(error);
        }
        tracing::warn!(target: LOG_TARGET, %error, "client certificates with the same kind of signature will be refused");
        Ok(())
    }

    /// Returns the chains that this server presents. `peers` is its verifier of other servers.
    pub(super) fn own_chains(
        &self,
        own: &CertifiedKey,
        as_client: &CertifiedKey,
        peers: &Arc<Verifier>,
    ) -> Vec<OwnChain> {
        let chain = |file: Option<&PathBuf>, identity: &CertifiedKey, purpose| OwnChain {
            file: file.or(self.cert.as_ref()).cloned().unwrap_or_default(),
            chain: identity.cert.clone(),
            purpose,
            peers: self.for_cluster.then(|| peers.clone()),
        };
        let mut chains = vec![chain(None, own, Purpose::Server)];
        chains.extend(self.for_cluster.then(|| chain(self.client_cert.as_ref(), as_client, Purpose::Client)));
        chains
    }

    pub(super) fn stamp(&self) -> Stamp {
        let own = [&self.cert, &self.key, &self.client_cert, &self.client_key];
        Stamp::of(own.into_iter().flatten().chain(&self.authorities))
    }
}
