//! A server's current TLS credentials. They are replaced atomically, and only by a valid set.

use super::client::{Connector, MetaProtocol, server_name};
use super::errors::{TlsError, explained};
use super::files::Stamp;
use super::protocols;
use super::resumption::Sessions;
use super::settings::{ClientAuth, Settings};
use super::stream::Encrypted;
use super::trust::{Name, Verifier};
use super::turns::Turns;
use super::usable::{OwnChain, check_replacement};
use super::x509::Certificate;
use crate::auth::Secret;
use crate::env::{Clock, RealClock, Secured, Stream, UnixMs};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, BufReader};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};

/// The module's path in release 0.2.0, which operators' log filters may name.
pub(super) const LOG_TARGET: &str = "capstan_proto::tls::credentials";

/// How often the files are checked for changes.
const RELOAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A heartbeat has room for this much of an error.
const REPORTED_ERROR_BYTES_MAX: usize = 400;

/// The TLS configurations built from one reading of the files.
#[derive(Debug)]
struct Loaded {
    for_clients: Arc<ServerConfig>,
    for_peers: Arc<ServerConfig>,
    for_guests: Arc<ServerConfig>,
    for_metrics: Option<Arc<ServerConfig>>,
    for_browsers: Arc<ServerConfig>,
    connector: Connector,
    expires: Option<UnixMs>,
    own_chains: Vec<OwnChain>,
}

impl Loaded {
    fn read(settings: &Settings) -> Result<Self, TlsError> {
        let provider = Arc::new(protocols::provider(&settings.ciphers, &settings.ciphersuites)?);
        let versions = protocols::versions(&settings.protocols)?;
        let (mut own, mut as_client) = settings.identities(&provider)?;
        let authorities = Arc::new(settings.trusted()?);
        for (file, identity) in [(&settings.cert, &mut own), (&settings.client_cert, &mut as_client)] {
            authorities.complete(&mut identity.cert);
            settings.check_signatures(file.as_ref(), identity, &authorities)?;
        }
        let expires = [&own, &as_client].iter().filter_map(|it| authorities.expiry(&it.cert)).min();
        let verifier = |name, is_mandatory| {
            Arc::new(Verifier { authorities: Some(authorities.clone()), name, is_mandatory })
        };
        let server = |verifier: Option<Arc<Verifier>>| -> Result<ServerConfig, TlsError> {
            let builder =
                ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&versions);
            let builder = builder.map_err(TlsError::settings)?;
            let builder = match verifier {
                Some(verifier) => builder.with_client_cert_verifier(verifier),
                None => builder.with_no_client_auth(),
            };
            let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own.clone())));
            config.ignore_client_order = settings.prefer_server_ciphers;
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Ok(config)
        };
        let for_auth = |auth| {
            server(match auth {
                ClientAuth::Required => Some(verifier(Name::Any, true)),
                ClientAuth::Optional => Some(verifier(Name::Any, false)),
                ClientAuth::No => None,
            })
        };
        let mut for_clients = for_auth(settings.client_auth)?;
        if let Some((size, lifetime)) = settings.sessions {
            for_clients.session_storage = Arc::new(Sessions::new(size, lifetime));
            for_clients.send_tls13_tickets = 1;
        }
        let mut for_guests = for_auth(ClientAuth::Optional)?;
        for_guests.alpn_protocols = vec![MetaProtocol::Grpc.alpn().to_vec()];
        let of_peers = match settings.peer_name.as_str() {
            "" => verifier(Name::Any, true),
            name => verifier(Name::Fixed(server_name(name)?), true),
        };
        Ok(Self {
            own_chains: settings.own_chains(&own, &as_client, &of_peers),
            for_clients: Arc::new(for_clients),
            for_guests: Arc::new(for_guests),
            for_metrics: settings.metrics.map(for_auth).transpose()?.map(Arc::new),
            for_browsers: Arc::new(for_auth(ClientAuth::No)?),
            for_peers: Arc::new(server(Some(of_peers.clone()))?),
            connector: Connector::of(provider.clone(), &versions, of_peers, Some(as_client))?,
            expires: expires.map(UnixMs),
        })
    }

    fn check_own_chains(&self) -> Result<(), TlsError> {
        self.own_chains.iter().try_for_each(|chain| chain.check(now()))
    }

    /// Reads the files, and logs expired certificates and world-readable keys.
    fn read_and_check(settings: &Settings) -> Result<Self, TlsError> {
        let loaded = Self::read(settings)?;
        if loaded.expires.is_some_and(|at| at.0 < RealClock.wall().0) {
            tracing::error!(target: LOG_TARGET, "the TLS certificate or its CA has expired, and others will refuse it: renew it");
        }
        for key in [&settings.key, &settings.client_key].into_iter().flatten() {
            if std::fs::metadata(key).is_ok_and(|about| about.mode() & 0o007 != 0) {
                tracing::warn!(target: LOG_TARGET, path = %key.display(), "the TLS key can be read by every user: chmod 600 it");
            }
        }
        Ok(loaded)
    }
}

/// Where the credentials come from.
#[derive(Debug)]
struct Source {
    settings: Settings,
    /// A fingerprint of the files at the last try to load them.
    stamp: Stamp,
    /// The files as last read, while they are invalid. They are judged again at every check, because a
    /// certificate becomes valid without a change of its file.
    waiting: Option<Arc<Loaded>>,
}

/// A server's reloadable TLS credentials. New connections use the latest ones; open connections are not
/// affected by a reload.
#[derive(Debug)]
pub struct Tls {
    /// Locked only to clone or to replace the pointer.
    loaded: Mutex<Arc<Loaded>>,
    /// Locked while the files are read.
    source: Mutex<Source>,
    /// Why the files could not be loaded after their last change, or empty if they were.
    reload_error: Mutex<String>,
    /// Whether this server's certificates have ever passed its own check. If not, the other servers probably trust a CA that
    /// this one lacks, and a failed check means nothing.
    own_chains_were_valid: AtomicBool,
    /// Each kind of port has its own turns, so that a storm of clients delays neither servers nor probes.
    pub(super) client_turns: Turns,
    server_turns: Turns,
    metrics_turns: Turns,
    console_turns: Turns,
}

impl Tls {
    /// Reads the files and starts a thread that reloads them whenever they change. This blocks on disk I/O.
    pub fn load(settings: Settings) -> Result<Arc<Self>, TlsError> {
        let stamp = settings.stamp();
        let loaded = Loaded::read_and_check(&settings)?;
        let tls = Arc::new(Self {
            own_chains_were_valid: loaded.check_own_chains().is_ok().into(),
            loaded: Mutex::new(Arc::new(loaded)),
            source: Mutex::new(Source { settings, stamp, waiting: None }),
            reload_error: Mutex::default(),
            client_turns: Turns::new(),
            server_turns: Turns::new(),
            metrics_turns: Turns::new(),
            console_turns: Turns::new(),
        });
        let weak = Arc::downgrade(&tls);
        let started =
            std::thread::Builder::new().name("capstan-tls".into()).spawn(move || follow_files(&weak));
        started.map_err(|why| {
            TlsError::settings(format!("the thread that reloads certificates cannot start: {why}"))
        })?;
        Ok(tls)
    }

    /// Switches to new settings and reads their files. On error nothing changes. This blocks on disk I/O.
    pub fn replace(&self, settings: Settings) -> Result<(), TlsError> {
        let mut source = self.source.lock();
        let stamp = settings.stamp();
        let next = Arc::new(Loaded::read_and_check(&settings)?);
        self.switch_to(next.clone())?;
        *source = Source { settings, stamp, waiting: (!self.reload_error().is_empty()).then_some(next) };
        Ok(())
    }

    /// Puts `next` into use, unless that would replace a working certificate with an unusable one.
    fn switch_to(&self, next: Arc<Loaded>) -> Result<(), TlsError> {
        let current = self.loaded.lock().clone();
        check_replacement(&current.own_chains, &next.own_chains, now())?;
        // The CA of an unchanged certificate may have been removed.
        let refusal = self.check_still_valid(&next).err();
        self.own_chains_were_valid.fetch_or(next.check_own_chains().is_ok(), Relaxed);
        *self.loaded.lock() = next;
        match refusal {
            Some(error) => self.report(&error, "others will refuse the TLS certificate in use"),
            None => self.reload_error.lock().clear(),
        }
        Ok(())
    }

    /// Fails if the other side would refuse `next`, as far as this server can tell.
    fn check_still_valid(&self, next: &Loaded) -> Result<(), TlsError> {
        if self.own_chains_were_valid.load(Relaxed) { next.check_own_chains() } else { Ok(()) }
    }

    /// Keeps `error` for [`Self::reload_error`], and logs it with `message` unless it is known.
    fn report(&self, error: &TlsError, message: &str) {
        let mut text = error.to_string();
        text.truncate(text.floor_char_boundary(REPORTED_ERROR_BYTES_MAX));
        if self.reload_error() != text {
            tracing::warn!(target: LOG_TARGET, %error, "{message}");
            *self.reload_error.lock() = text;
        }
    }

    pub(super) fn reload_if_changed(&self) {
        let mut source = self.source.lock();
        let stamp = source.settings.stamp();
        let next = match source.waiting.take() {
            _ if stamp != source.stamp => Loaded::read_and_check(&source.settings).map(Arc::new),
            Some(waiting) => Ok(waiting),
            None => return,
        };
        source.stamp = stamp;
        let Err(error) = next.clone().and_then(|next| self.switch_to(next)) else {
            match self.reload_error().is_empty() {
                true => tracing::info!(target: LOG_TARGET, "reloaded the TLS certificates"),
                false => source.waiting = next.ok(),
            }
            return;
        };
        source.waiting = next.ok();
        self.report(&error, "the changed TLS files are invalid: keeping the previous ones");
    }

    /// Returns why the last change of the files was not loaded, or has made the certificate in use unacceptable. Otherwise
    /// returns an empty text.
    #[must_use]
    pub fn reload_error(&self) -> String {
        self.reload_error.lock().clone()
    }

    /// Checks that [`Self::load`] would accept the files. This blocks on disk I/O.
    pub fn check(settings: &Settings) -> Result<(), TlsError> {
        Loaded::read_and_check(settings).map(drop)
    }

    /// Checks that [`Self::replace`] would accept the files, and that others would accept their certificates. This blocks on disk I/O.
    pub fn check_replacement(&self, settings: &Settings) -> Result<(), TlsError> {
        let (current, next) = (self.loaded.lock().clone(), Loaded::read_and_check(settings)?);
        check_replacement(&current.own_chains, &next.own_chains, now())?;
        self.check_still_valid(&next)
    }

    /// Returns whether this server's certificate has alternative names, and none of them is among `hosts`.
    #[must_use]
    pub fn is_for_other_hosts(&self, hosts: &[&str]) -> bool {
        let loaded = self.loaded.lock().clone();
        loaded.own_chains.first().is_some_and(|chain| chain.is_for_other_hosts(hosts))
    }

    /// Returns the earliest expiry time of this server's certificates and the CAs that signed them.
    #[must_use]
    pub fn expires(&self) -> Option<UnixMs> {
        self.loaded.lock().expires
    }

    /// Returns a connector to other servers of the cluster that uses the current credentials.
    #[must_use]
    pub fn connector(&self) -> Connector {
        self.loaded.lock().connector.clone()
    }

    pub(super) fn for_clients(&self) -> Arc<ServerConfig> {
        self.loaded.lock().for_clients.clone()
    }

    /// Runs the handshake on a connection to the metrics port, if `metrics-tls` is on. The caller must apply
    /// a timeout.
    pub(crate) async fn accept_scraper(&self, stream: Stream) -> io::Result<Stream> {
        let config = self.loaded.lock().for_metrics.clone();
        let Some(config) = config else { return Ok(stream) };
        let mut stream = Encrypted::buffered(stream);
        // A silent client takes no turn.
        stream.fill_buf().await?;
        self.metrics_turns.drive(accept(config, stream)).await
    }

    /// Runs the handshake on a connection to the console's port. The caller must apply a timeout.
    pub async fn accept_browser(&self, stream: Stream) -> io::Result<Stream> {
        let config = self.loaded.lock().for_browsers.clone();
        let mut stream = Encrypted::buffered(stream);
        stream.fill_buf().await?;
        self.console_turns.drive(accept(config, stream)).await
    }

    pub(super) async fn accept_peer(&self, stream: BufReader<Stream>) -> io::Result<Stream> {
        let config = self.loaded.lock().for_peers.clone();
        self.server_turns.drive(accept(config, stream)).await
    }

    /// Runs the TLS handshake on a meta port. A client that offers HTTP/2 in ALPN becomes a `Secured::Guest`,
    /// a standard gRPC client that skips the handshake of the cluster secret. The exception is a client that
    /// also offers that handshake to a server without a secret.
    pub(super) async fn accept_at_meta(
        &self,
        stream: BufReader<Stream>,
        secret: &Secret,
    ) -> io::Result<Secured> {
        let loaded = self.loaded.lock().clone();
        self.server_turns.drive(accept_guest_or_peer(loaded, stream, secret.clone())).await
    }
}

fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(RealClock.wall().0))
}

async fn accept(config: Arc<ServerConfig>, stream: BufReader<Stream>) -> io::Result<Stream> {
    let stream = read_hello(stream).await?.into_stream(config).await.map_err(explained)?;
    Ok(Box::new(Encrypted::new(stream.into())))
}

async fn accept_guest_or_peer(
    loaded: Arc<Loaded>,
    stream: BufReader<Stream>,
    secret: Secret,
) -> io::Result<Secured> {
    let begun = read_hello(stream).await?;
    let [grpc, handshake] = [MetaProtocol::Grpc, MetaProtocol::Handshake]
        .map(|spoken| begun.client_hello().alpn().into_iter().flatten().any(|it| it == spoken.alpn()));
    let is_guest = grpc && (secret.is_set() || !handshake);
    let config = if is_guest { &loaded.for_guests } else { &loaded.for_peers };
    let stream = begun.into_stream(config.clone()).await.map_err(explained)?;
    let leaf = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let name = leaf.filter(|_| is_guest).and_then(|leaf| Certificate::parse(leaf)?.common_name());
    let stream = Box::new(Encrypted::new(stream.into()));
    Ok(if is_guest { Secured::Guest(stream, name) } else { Secured::Peer(stream) })
}

/// Reads the client's hello. Fails if the client has given up since, so that nothing is signed for it.
async fn read_hello(stream: BufReader<Stream>) -> io::Result<StartHandshake<BufReader<Stream>>> {
    let mut begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await.map_err(explained)?;
    match Pin::new(&mut begun.io).poll_fill_buf(&mut Context::from_waker(Waker::noop()))? {
        Poll::Ready([]) => Err(io::ErrorKind::UnexpectedEof.into()),
        Poll::Ready(_) | Poll::Pending => Ok(begun),
    }
}

/// Polls the files and reloads them on change, until the credentials are dropped.
fn follow_files(tls: &Weak<Tls>) {
    loop {
        std::thread::park_timeout(RELOAD_CHECK_INTERVAL);
        let Some(tls) = tls.upgrade() else { return };
        tls.reload_if_changed();
    }
}
