//! Opens TLS connections.

use super::authorities::Authorities;
use super::errors::{TlsError, explained};
use super::stream::Encrypted;
use super::trust::{Name, Verifier};
use super::{files, protocols};
use crate::env::{Io, Net, RealNet, Stream};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, SupportedProtocolVersion};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// The paths at which Linux distributions keep their trusted CAs.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// A client's trusted CAs and its own certificate.
#[derive(Debug, Clone, Default)]
pub struct ClientOptions {
    /// A PEM file with the trusted CAs, or a directory of such files. `None` means the system's.
    pub ca: Option<PathBuf>,
    /// The client's certificate chain.
    pub cert: Option<PathBuf>,
    /// The key of that certificate.
    pub key: Option<PathBuf>,
    /// The server name to send (SNI) and to verify in the server's certificate. `None` means the host of the
    /// address.
    pub server_name: Option<String>,
    /// Accept any certificate.
    pub insecure: bool,
}

/// The protocol that follows the TLS handshake on a meta port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetaProtocol {
    /// The handshake that proves the cluster secret. It is the default; only a client without a secret names
    /// it explicitly in ALPN.
    Handshake,
    /// Standard gRPC.
    Grpc,
}

impl MetaProtocol {
    /// Returns the ALPN protocol name.
    pub(super) const fn alpn(self) -> &'static [u8] {
        match self {
            Self::Handshake => b"capstan",
            Self::Grpc => b"h2",
        }
    }
}

/// Opens TLS connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Connector {
    config: Arc<ClientConfig>,
    server_name: Option<ServerName<'static>>,
}

impl Connector {
    /// Creates a connector from the files in `options`. This blocks on disk I/O.
    pub fn new(options: &ClientOptions) -> Result<Self, TlsError> {
        let provider = Arc::new(protocols::provider("", "")?);
        let mut identity = match (&options.cert, &options.key) {
            (Some(cert), Some(key)) => Some(files::identity(cert, key, &provider)?),
            (None, None) => None,
            _ => return Err(TlsError::settings("a client certificate and its key must be given together")),
        };
        let host_name = options.server_name.as_deref().and_then(|name| server_name(name).ok());
        let (authorities, name) = if options.insecure {
            (None, Name::Any)
        } else {
            let system = || SYSTEM_BUNDLES.into_iter().map(PathBuf::from).find(|path| path.exists());
            let ca = options.ca.clone().or_else(system);
            let ca =
                ca.ok_or_else(|| TlsError::settings("this system has no trusted CAs: name a CA file"))?;
            let authorities = Authorities::new(files::authorities(&ca)?);
            if let Some(identity) = &mut identity {
                authorities.complete(&mut identity.cert);
            }
            let common_name = options.server_name.clone().filter(|_| host_name.is_none());
            (Some(Arc::new(authorities)), common_name.map_or(Name::Dialled, Name::Common))
        };
        let verifier = Verifier { authorities, name, is_mandatory: true };
        let connector = Self::of(provider, &protocols::versions("")?, Arc::new(verifier), identity)?;
        Ok(Self { server_name: host_name, ..connector })
    }

    pub(super) fn of(
        provider: Arc<CryptoProvider>,
        versions: &[&'static SupportedProtocolVersion],
        verifier: Arc<Verifier>,
        identity: Option<CertifiedKey>,
    ) -> Result<Self, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
        let builder =
            builder.map_err(TlsError::settings)?.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        // rustls caches sessions by host, but several servers may share a host.
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), server_name: None })
    }

    /// Connects to `host:port`. The caller must apply a timeout.
    pub async fn connect(&self, address: &str) -> io::Result<Stream> {
        self.secure(address, RealNet.connect(address).await?).await
    }

    /// Runs the handshake on a connection to `host:port`. The caller must apply a timeout.
    ///
    /// With TLS 1.3, a server's rejection of the client certificate is reported by the first read.
    pub async fn secure(&self, address: &str, stream: impl Io) -> io::Result<Stream> {
        Ok(Box::new(self.handshake(address, Box::new(stream)).await?))
    }

    /// Runs the handshake with a meta server, which chooses one of the `offered` protocols.
    pub async fn negotiate(
        &self,
        address: &str,
        stream: Stream,
        offered: &[MetaProtocol],
    ) -> io::Result<(Stream, MetaProtocol)> {
        let mut config = ClientConfig::clone(&self.config);
        config.alpn_protocols = offered.iter().map(|it| it.alpn().to_vec()).collect();
        let offering = Self { config: Arc::new(config), server_name: self.server_name.clone() };
        let mut stream = offering.handshake(address, stream).await?;
        stream.until_greeted().await?;
        let spoken = if stream.protocol() == Some(MetaProtocol::Grpc.alpn()) {
            MetaProtocol::Grpc
        } else {
            MetaProtocol::Handshake
        };
        Ok((Box::new(stream), spoken))
    }

    pub(super) async fn handshake(&self, address: &str, stream: Stream) -> io::Result<Encrypted> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        // A host that is not a valid server name can still be used if names are not checked.
        let unnamed = || ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let name = self.server_name.clone().or_else(|| server_name(host).ok()).unwrap_or_else(unnamed);
        let connecting = TlsConnector::from(self.config.clone()).connect(name, Encrypted::buffered(stream));
        match connecting.await {
            Ok(stream) => Ok(Encrypted::new(stream.into())),
            Err(error)
                if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) =>
            {
                let why = "TLS: the other side closed the connection during the handshake: does this port speak TLS?";
                Err(io::Error::new(error.kind(), why))
            }
            Err(error) => Err(explained(error)),
        }
    }
}

pub(super) fn server_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned())
        .map_err(|_| TlsError::settings(format!("'{name}' is not a host name or an IP address")))
}
