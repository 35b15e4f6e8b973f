//! The web console of a meta server (`docs/operate/console.md`).
//!
//! It runs on a thread of its own, and is a client of the meta group like any subcommand, so that no page
//! delays a heartbeat. [`listener`] accepts connections, [`guard`] checks each request, [`admission`] finds
//! its user, and [`routes`] answers with [`pages`], which do no I/O. [`actions`] runs subcommands.
//! [`reports`] asks the nodes for the data of live pages. [`measurements`] runs the scans and measurements
//! that an operator starts.
//!
//! The console calls with the cluster secret, and names its user in a header that can only lower the caller's
//! role. So the leader enforces the role, and a token stays on the host that received it. Pages are rendered
//! on the server, also for live updates, so each has one template and little script. An open console reads
//! the whole cluster state once a second.

mod actions;
mod admission;
mod guard;
mod listener;
mod measurements;
mod page_url;
mod pages;
mod reports;
mod rounds;
mod routes;
mod session;
mod trend;
mod updates;

use super::client::Client;
use super::live::Picture;
use super::live::feed::Feed;
use super::login::Login;
use crate::args::ConsoleArgs;
use crate::output::Ended;
use capstan_meta::monitor::Monitor;
use capstan_meta::server::MetaConfig;
use capstan_proto::auth::Secret;
use capstan_proto::env::{BootInstant, Env};
use capstan_proto::ids::Version;
use capstan_proto::rpc::transport::is_loopback;
use capstan_proto::usage::DETAILED_NODES_MAX;
use parking_lot::Mutex;
use session::{Sessions, User};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::LocalSet;
use trend::{AgedSample, Trend};

/// The timeout of a read from the meta group. It is short, so that a page soon says that its state is old.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of each request of an action, as for a subcommand.
const ACTION_TIMEOUT: Duration = Duration::from_secs(crate::args::options::DEFAULT_TIMEOUT_SECONDS);
/// The console stops following the cluster this long after the last page was shown or updated.
const IDLE_AFTER: Duration = Duration::from_secs(20);
/// How often the console looks for a new version of its own server's cluster state.
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The number of history events that the console keeps, which is the most that one reply has.
const EVENTS_MAX: usize = 10_000;
/// How long the first overview waits for the history of its charts. A later update brings the rest.
const TREND_TIMEOUT: Duration = Duration::from_millis(500);

/// The meta server that a console belongs to.
#[derive(Clone, Copy)]
pub(crate) struct ServerContext<'a> {
    pub(crate) env: &'a Env,
    pub(crate) config: &'a MetaConfig,
    /// The value of `--bind`.
    pub(crate) bind: &'a str,
    /// Whether the meta group uses TLS.
    pub(crate) has_tls: bool,
}

/// The state that all requests share.
struct Console {
    env: Env,
    monitor: Monitor,
    secret: Secret,
    /// The address of this console's meta server.
    meta: String,
    has_tls: bool,
    /// The accepted names in the `Host` header, beside `localhost` and IP addresses.
    hosts: Vec<String>,
    sessions: Sessions,
    /// The client for reads. Its clones share the connections that it has.
    reader: Mutex<Client>,
    /// The newest picture, or `None` while the console is idle.
    pictures: watch::Sender<Option<Arc<Picture>>>,
    /// The past figures of the whole cluster; empty while the console is idle.
    trend: watch::Sender<Trend>,
    wanted_until: Mutex<BootInstant>,
    wanted: Notify,
    /// One permit for each page that may be updated live.
    streams: Arc<Semaphore>,
    jobs: actions::Jobs,
    measurements: measurements::Measurements,
    reports: reports::Reports,
}

/// Starts the console, if `args` gives it a port. It runs until the process exits.
pub(crate) fn start(args: &ConsoleArgs, server: ServerContext<'_>) -> Result<(), Ended> {
    if args.console_port == 0 {
        return Ok(());
    }
    let (address, is_optional) = listen_address(args, server)?;
    let listener = match TcpListener::bind(&address) {
        Ok(listener) => listener,
        Err(error) if is_optional => {
            tracing::warn!(%error, address, "the console is off, because its port cannot be opened");
            return Ok(());
        }
        Err(error) => {
            return Err(Ended::refused(format!("cannot listen on {address} for the console: {error}")));
        }
    };
    let console = Arc::new(Console::new(args, server)?);
    let started = listener.set_nonblocking(true).and_then(|()| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _context = runtime.enter();
            tokio::net::TcpListener::from_std(listener)?
        };
        std::thread::Builder::new().name("capstan-console".to_owned()).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                tokio::join!(listener::accept(listener, Arc::clone(&console)), console.follow_while_wanted())
            })
        })
    });
    started.map_err(|error| Ended::refused(format!("the console cannot start: {error}")))?;
    tracing::info!(address, tls = server.has_tls, "listening for the console");
    Ok(())
}

/// Returns the address to listen on, and whether the server starts even if it cannot be bound.
fn listen_address(args: &ConsoleArgs, server: ServerContext<'_>) -> Result<(String, bool), Ended> {
    let is_protected = server.config.secret.is_set() && server.has_tls;
    let given = args.console_bind.as_deref().map(str::trim).filter(|bind| !bind.is_empty());
    let bind = given.unwrap_or(if is_protected { server.bind } else { "127.0.0.1" });
    let (host, is_optional) = bind.strip_prefix('-').map_or((bind, false), |host| (host, true));
    let (host, port) = (host.trim_matches(['[', ']']), args.console_port);
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let is_dev_console = server.config.secret.is_set() && args.console_token_file.is_some();
    let may_skip_tls = is_dev_console && args.console_allow_plain_http;
    if !is_protected && !may_skip_tls && !is_loopback(&address) {
        let (lack, flags) = match server.config.secret.is_set() {
            true => ("without TLS, where tokens could be read on the way,", "--tls-cert-file"),
            false => ("without a cluster secret", "--secret-file and --tls-cert-file"),
        };
        return Err(Ended::usage(format!(
            "{lack} the console listens on loopback only, not on {host}: give the server {flags}, or reach the \
             console through a tunnel such as `ssh -L {port}:127.0.0.1:{port}`"
        )));
    }
    Ok((address, is_optional))
}

impl Console {
    fn new(
        args: &ConsoleArgs,
        ServerContext { env, config, has_tls, .. }: ServerContext<'_>,
    ) -> Result<Self, Ended> {
        let meta = match config.listen.rsplit_once(':') {
            Some(("0.0.0.0", port)) => format!("127.0.0.1:{port}"),
            Some(("[::]", port)) => format!("[::1]:{port}"),
            Some(_) | None => config.listen.clone(),
        };
        let own_entry = config.peers.iter().filter(|peer| peer.id == config.id).map(|peer| &peer.address);
        let own =
            own_entry.chain(&config.announce).chain([&config.listen]).map(|address| guard::host_of(address));
        let hosts = own.chain(args.console_hosts.iter().map(|name| guard::host_of(name.trim())));
        let login = Login::Secret(config.secret.clone());
        Ok(Self {
            env: env.clone(),
            monitor: config.monitor.clone(),
            secret: config.secret.clone(),
            has_tls,
            hosts: hosts.map(str::to_owned).collect(),
            sessions: Sessions::new(env, &config.secret, args.console_token_file.as_deref())?,
            reader: Mutex::new(Client::with_login(env.clone(), login, vec![meta.clone()], READ_TIMEOUT)),
            meta,
            pictures: watch::Sender::new(None),
            trend: watch::Sender::new(Trend::default()),
            wanted_until: Mutex::default(),
            wanted: Notify::new(),
            streams: Arc::new(Semaphore::new(updates::STREAMS_MAX)),
            jobs: actions::Jobs::default(),
            measurements: measurements::Measurements::default(),
            reports: reports::Reports::default(),
        })
    }

    /// Returns a client that has the role of `user`, and names that user as the author of changes.
    fn client_of(&self, user: &User) -> Client {
        let login = Login::Console(self.secret.clone(), user.identity.clone());
        Client::with_login(self.env.clone(), login, vec![self.meta.clone()], ACTION_TIMEOUT)
    }

    /// Returns whether this console's meta server has applied `version`.
    fn has_applied(&self, version: Version) -> bool {
        let applied = self.monitor.state().map(|state| state.version());
        applied
            .is_some_and(|applied| applied.generation == version.generation && applied.index >= version.index)
    }

    /// Returns the newest picture of the cluster, after waiting for the first one if the console was idle.
    async fn picture(&self) -> Arc<Picture> {
        let mut pictures = self.pictures.subscribe();
        loop {
            *self.wanted_until.lock() = self.env.clock.boot().after(IDLE_AFTER);
            self.wanted.notify_one();
            if let Some(picture) = pictures.borrow_and_update().clone() {
                return picture;
            }
            // This cannot fail, because `self` owns the sender.
            let _ = pictures.changed().await;
        }
    }

    /// Publishes pictures for as long as pages ask for them. A console without users costs nothing.
    async fn follow_while_wanted(&self) -> ! {
        loop {
            self.wanted.notified().await;
            let (changed, client) = (Notify::new(), self.reader.lock().clone());
            let feed = Feed { client, events_max: EVENTS_MAX, changed: &changed };
            tokio::select! {
                biased;
                () = self.notify_until_idle(&changed) => {}
                never = feed.run(|picture| drop(self.pictures.send_replace(Some(Arc::new(picture))))) => match never {},
                never = self.follow_trend() => match never {},
            }
            self.pictures.send_replace(None);
            self.trend.send_replace(Trend::default());
        }
    }

    /// Adds each picture to the trend, after fetching the histories that the trend lacks.
    async fn follow_trend(&self) -> ! {
        let (mut pictures, mut client) = (self.pictures.subscribe(), self.reader.lock().clone());
        loop {
            let newest = pictures.borrow_and_update().clone();
            if let Some(picture) = newest.filter(|picture| picture.why_empty().is_none()) {
                let pictured_at = self.env.clock.boot();
                let lacking = self.trend.borrow().lacking(&picture, pictured_at);
                for nodes in lacking.chunks(DETAILED_NODES_MAX) {
                    let reports = client.usage(&picture.group, nodes).await;
                    self.trend.send_modify(|trend| trend.add_history(nodes, &reports, self.env.clock.boot()));
                }
                self.trend.send_modify(|trend| trend.add_recent(&picture, pictured_at));
            }
            // This cannot fail, because `self` owns the sender.
            let _ = pictures.changed().await;
        }
    }

    /// Returns the samples of the whole cluster, up to those of `picture`.
    async fn cluster_samples(&self, picture: &Picture) -> Vec<AgedSample> {
        let mut trend = self.trend.subscribe();
        let _ = tokio::time::timeout(TREND_TIMEOUT, async { trend.wait_for(Trend::is_loaded).await.is_ok() })
            .await;
        self.trend.borrow().samples(picture, self.env.clock.boot())
    }

    /// Notifies `changed` whenever this server has applied a change, and returns once no page is open.
    async fn notify_until_idle(&self, changed: &Notify) {
        let version = || self.monitor.state().map(|state| state.version());
        let mut known = version();
        while self.env.clock.boot() < *self.wanted_until.lock() {
            tokio::time::sleep(VERSION_POLL_INTERVAL).await;
            if std::mem::replace(&mut known, version()) != known {
                changed.notify_one();
            }
        }
    }
}
