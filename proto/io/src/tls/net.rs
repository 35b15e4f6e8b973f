//! Mutual TLS for connections between servers. The handshake of the cluster secret runs inside it.

use super::stream::Encrypted;
use super::{FIRST_BYTE, Tls};
use crate::auth::{self, Secret};
use crate::env::{BoxFuture, Env, Listener, Net, Secured, Stream};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

/// The module's path in release 0.2.0, which operators' log filters may name.
const LOG_TARGET: &str = "capstan_proto::tls::net";

/// The value of `tls-cluster`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClusterMode {
    /// Plain text only.
    #[default]
    No,
    /// The transition between `No` and `Yes`: accepts both TLS and plain text, and falls back to plain text
    /// if an outgoing TLS handshake fails.
    Optional,
    /// TLS only.
    Yes,
}

impl ClusterMode {
    /// The valid values of the setting.
    pub const WORDS: &[&str] = &["no", "optional", "yes"];

    /// Parses one of [`Self::WORDS`]. Any other text yields `No`.
    #[must_use]
    pub fn named(word: &str) -> Self {
        match word {
            "yes" => Self::Yes,
            "optional" => Self::Optional,
            _ => Self::No,
        }
    }
}

/// A network that encrypts connections according to `tls-cluster`.
#[allow(missing_debug_implementations)]
pub struct TlsNet {
    plain: Arc<dyn Net>,
    tls: Arc<Tls>,
    mode: ClusterMode,
}

impl TlsNet {
    /// Returns `env` with its network wrapped in a `TlsNet`. [`Net::tls`] then returns `tls`, even if `mode`
    /// is `No`.
    #[must_use]
    pub fn around(env: Env, tls: Arc<Tls>, mode: ClusterMode) -> Env {
        Env { net: Arc::new(Self { plain: env.net.clone(), tls, mode }), ..env }
    }

    /// `connect` opens a connection to `to` without TLS.
    async fn dial<F>(&self, to: &str, connect: impl Fn() -> F) -> io::Result<Stream>
    where
        F: Future<Output = io::Result<Stream>>,
    {
        let stream = connect().await?;
        if self.mode == ClusterMode::No {
            return Ok(stream);
        }
        let secured = async {
            let mut stream = self.tls.connector().handshake(to, stream).await?;
            stream.until_greeted().await?;
            io::Result::Ok(stream)
        };
        match secured.await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) if self.mode == ClusterMode::Optional => {
                if error.kind() == io::ErrorKind::PermissionDenied {
                    tracing::warn!(target: LOG_TARGET, to, %error, "connecting in plain text instead: fix this before you set tls-cluster yes");
                }
                connect().await
            }
            Err(error) => Err(error),
        }
    }

    /// Secures an accepted connection. `meta` is the cluster secret if this is a meta port, which also
    /// accepts standard gRPC clients.
    async fn secure_accepted(&self, stream: Stream, meta: Option<&Secret>) -> io::Result<Secured> {
        let mut stream = Encrypted::buffered(stream);
        let first = stream.fill_buf().await?.first().copied().ok_or(io::ErrorKind::UnexpectedEof)?;
        if first == FIRST_BYTE {
            return match meta {
                Some(secret) => self.tls.accept_at_meta(stream, secret).await,
                None => self.tls.accept_peer(stream).await.map(Secured::Peer),
            };
        }
        if self.mode == ClusterMode::Optional {
            return Ok(Secured::Plain(Box::new(stream)));
        }
        stream.write_all(&auth::tls_required()).await?;
        let why = "the other side connected in plain text, and tls-cluster is yes: give it TLS too";
        Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
    }
}

impl Net for TlsNet {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(self.dial(to, move || self.plain.connect(to)))
    }

    fn connect_watched<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(self.dial(to, move || self.plain.connect_watched(to)))
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.plain.listen(at)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        self.plain.resolve(address)
    }

    fn source_for(&self, to: SocketAddr) -> Option<IpAddr> {
        self.plain.source_for(to)
    }

    fn secure(&self, accepted: Stream) -> BoxFuture<'_, io::Result<Stream>> {
        match self.mode {
            ClusterMode::No => self.plain.secure(accepted),
            ClusterMode::Optional | ClusterMode::Yes => Box::pin(async move {
                let (Secured::Plain(stream) | Secured::Peer(stream) | Secured::Guest(stream, _)) =
                    self.secure_accepted(accepted, None).await?;
                Ok(stream)
            }),
        }
    }

    fn secure_meta<'a>(&'a self, accepted: Stream, secret: &'a Secret) -> BoxFuture<'a, io::Result<Secured>> {
        match self.mode {
            ClusterMode::No => self.plain.secure_meta(accepted, secret),
            ClusterMode::Optional | ClusterMode::Yes => {
                Box::pin(self.secure_accepted(accepted, Some(secret)))
            }
        }
    }

    fn connect_plain<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.plain.connect(to)
    }

    fn tls(&self) -> Option<&Arc<Tls>> {
        Some(&self.tls)
    }
}
