//! The `tls-*` settings taken together: which credentials to load, and which combinations are invalid.

use super::{Change, Config, Key, PEER_PORT_OFFSET};
use capstan_io::tls::{ClientAuth, ClusterMode, Settings};
use std::path::PathBuf;
use std::time::Duration;

impl Config {
    /// `tls-port`, if it is set.
    #[must_use]
    pub fn tls_port(&self) -> Option<u16> {
        u16::try_from(self.number(Key::TlsPort)).ok().filter(|port| *port != 0)
    }

    /// Returns whether clients may connect without TLS. If a TLS port is set, `port 0` disables the plain
    /// port instead of picking a free one.
    #[must_use]
    pub fn has_plaintext_port(&self) -> bool {
        self.number(Key::Port) != 0 || self.tls_port().is_none()
    }

    /// The former name of [`Self::has_plaintext_port`].
    #[deprecated(since = "0.4.0", note = "renamed to `has_plaintext_port`")]
    #[must_use]
    pub fn has_plain_port(&self) -> bool {
        self.has_plaintext_port()
    }

    /// Returns the setting `tls-cluster`: whether connections between servers use TLS.
    #[must_use]
    pub fn tls_cluster(&self) -> ClusterMode {
        ClusterMode::named(&self.shown(Key::TlsCluster))
    }

    /// Returns the TLS settings as they will be after `changes`, or `None` if nothing uses TLS.
    #[must_use]
    pub fn tls_settings(&self, changes: &[Change]) -> Option<Settings> {
        let text = |key: Key| match changes.iter().find(|change| change.key == key) {
            Some(change) => key.row().kind.show(&change.value),
            None => self.shown(key),
        };
        let path = |key| Some(text(key)).filter(|path| !path.is_empty()).map(PathBuf::from);
        let is_on = |key| text(key) == "yes";
        let for_cluster = self.tls_cluster() != ClusterMode::No || is_on(Key::TlsReplication);
        let metrics = ClientAuth::of_metrics(&text(Key::MetricsTls));
        if self.tls_port().is_none() && !for_cluster && metrics.is_none() {
            return None;
        }
        let size = text(Key::TlsSessionCacheSize).parse().unwrap_or_default();
        let lifetime = Duration::from_secs(text(Key::TlsSessionCacheTimeout).parse().unwrap_or_default());
        Some(Settings {
            cert: path(Key::TlsCertFile),
            key: path(Key::TlsKeyFile),
            client_cert: path(Key::TlsClientCertFile),
            client_key: path(Key::TlsClientKeyFile),
            authorities: [Key::TlsCaCertFile, Key::TlsCaCertDir].into_iter().filter_map(path).collect(),
            client_auth: match text(Key::TlsAuthClients).as_str() {
                _ if self.tls_port().is_none() => ClientAuth::No,
                "no" => ClientAuth::No,
                "optional" => ClientAuth::Optional,
                _ => ClientAuth::Required,
            },
            metrics,
            for_cluster,
            peer_name: text(Key::TlsPeerName),
            protocols: text(Key::TlsProtocols),
            ciphers: text(Key::TlsCiphers),
            ciphersuites: text(Key::TlsCiphersuites),
            prefer_server_ciphers: is_on(Key::TlsPreferServerCiphers),
            sessions: is_on(Key::TlsSessionCaching).then_some((size, lifetime)),
        })
    }

    /// Checks that the TLS settings are consistent. The error is the name of the offending setting and the
    /// reason.
    pub(super) fn check_tls(&self) -> Result<(), (&'static str, String)> {
        if self.in_cluster() && self.number(Key::TlsReplication) != 0 && self.tls_cluster() == ClusterMode::No
        {
            let why = "replicas connect to the peer port, which only tls-cluster encrypts: set that too";
            return Err(("tls-replication", why.into()));
        }
        let Some(port) = self.tls_port() else { return Ok(()) };
        if i64::from(port) == self.number(Key::Port) {
            return Err((
                "tls-port",
                "it is the same as port: choose another, or set port 0 for TLS only".into(),
            ));
        }
        let highest = u16::MAX - PEER_PORT_OFFSET;
        if self.in_cluster() && !self.has_plaintext_port() && port > highest {
            let why = format!(
                "it must be {highest} at most, because the peer port is tls-port + {PEER_PORT_OFFSET}"
            );
            return Err(("tls-port", why));
        }
        Ok(())
    }
}
