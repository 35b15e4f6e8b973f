//! The servers under comparison: real processes on loopback, each in its own directory.

use crate::admin::Admin;
use crate::engine::now;
use capstan_testkit::dev::Shape;
use capstan_testkit::newer::Newer;
use capstan_testkit::process::{self, free_port, on_path, terminate, try_signal};
use capstan_testkit::redis_cluster;
use capstan_testkit::wire::{Value, info_field};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Timeout for a server to start serving its slots.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Reply timeout for polling servers that are starting or stopping.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// The kind of server to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `capstan dev --shards 1`: a node of a real cluster, serving under a lease.
    CapstanCluster {
        binary: PathBuf,
        /// Number of meta servers.
        meta: u16,
    },
    /// A standalone `capstan node`, with no meta group or lease.
    CapstanEmulated { binary: PathBuf },
    /// `redis-server` in cluster mode with all slots, without persistence.
    Redis { binary: PathBuf },
}

/// A server's version and settings, for the report.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Configuration {
    /// `capstan`, `redis` or `valkey`.
    pub(crate) name: String,
    /// The version from `INFO server`.
    pub(crate) version: String,
    /// For Capstan, the directory of its binary, which names the profile that it was built with.
    pub(crate) profile: Option<String>,
    /// The command line.
    pub(crate) command: String,
    /// `CONFIG GET *` of the serving process.
    pub(crate) settings: Vec<(String, String)>,
}

/// One process that answers clients.
#[derive(Debug, Clone)]
pub(crate) struct Server {
    /// The name shown in tables.
    pub(crate) name: &'static str,
    /// The client address.
    pub(crate) address: SocketAddr,
    /// The PID of the process that serves clients.
    pub(crate) pid: u32,
    /// The command line that started the server.
    pub(crate) command: String,
}

/// A server that was started, and is stopped on drop.
pub(crate) struct Running {
    pub(crate) server: Server,
    pub(crate) process: process::Server,
}

/// Starts a server that will listen on `port`, and does not wait for it. `line` gets its new directory.
pub(crate) fn spawn(port: u16, line: impl FnOnce(&Path) -> Vec<String>) -> io::Result<process::Server> {
    let mut server = process::Server::spawn(port, |dir| {
        let words = line(dir);
        let mut command = Command::new(&words[0]);
        // One worker and no WAL, as the Redis beside it, unless the command says otherwise.
        command.args(&words[1..]).envs([("CAPSTAN_WORKER_THREADS", "1"), ("CAPSTAN_APPENDONLY", "no")]);
        command
    })?;
    // With SIGTERM, `capstan dev` stops its children in order.
    server.process.stop_with = Signal::TERM;
    Ok(server)
}

/// Returns the command line of `program` with `arguments`. Two spaces enclose an empty argument.
pub(crate) fn words(program: &Path, arguments: &str) -> Vec<String> {
    [&*program.to_string_lossy()].into_iter().chain(arguments.split(' ')).map(str::to_owned).collect()
}

impl Running {
    /// Starts the [empty server](crate::floor), as another process of this program.
    pub(crate) fn floor() -> io::Result<Self> {
        let program = std::env::current_exe()?;
        Self::start("floor", |port, _| words(&program, &format!("floor {port}")))
    }

    /// Starts a standalone peer from a command line, in which `{port}` stands for its port.
    pub(crate) fn from_command_line(line: &str) -> io::Result<Self> {
        if !line.contains("{port}") {
            return Err(io::Error::other(format!("`{line}` has no port: write {{port}} in its place")));
        }
        let words = |port: u16, _: &Path| {
            line.split_whitespace().map(|word| word.replace("{port}", &port.to_string())).collect()
        };
        let mut running = Self::start("redis", words)?;
        running.server.pid = running.server.admin()?.pid()?;
        Ok(running)
    }

    /// Starts a server that is one process, and waits until it takes writes. `command` gets a free port and a
    /// new directory.
    fn start(name: &'static str, command: impl FnOnce(u16, &Path) -> Vec<String>) -> io::Result<Self> {
        let port = free_port()?;
        let mut process = spawn(port, |dir| command(port, dir))?;
        let address = process.address();
        process.await_ready(READY_TIMEOUT, || Admin::patient(address, POLL_TIMEOUT)?.ok(&["FLUSHALL"]))?;
        let server = Server { name, address, pid: process.pid(), command: process.line() };
        Ok(Self { server, process })
    }

    /// kill -9 of a server that is one process; says how long its next start takes until it has as many keys.
    pub(crate) fn kill_and_start(&mut self, limit: Duration) -> io::Result<Duration> {
        let before = self.server.admin()?.keys()?;
        self.server.kill()?;
        self.start_again(before, limit)
    }

    /// Like [`Self::kill_and_start`], with SIGTERM.
    pub(crate) fn stop_and_start(&mut self, limit: Duration) -> io::Result<Duration> {
        let before = self.server.admin()?.keys()?;
        terminate(self.server.pid, limit)?;
        self.start_again(before, limit)
    }

    fn start_again(&mut self, before: u64, limit: Duration) -> io::Result<Duration> {
        self.process.start_again()?;
        let began = now();
        self.server.pid = self.process.pid();
        match self.process.await_ready(limit, || self.server.admin()?.keys())? {
            keys if keys == before => Ok(Duration::from_nanos(now() - began)),
            keys => {
                Err(io::Error::other(format!("{} is back with {keys} of {before} keys", self.server.name)))
            }
        }
    }
}

impl Kind {
    /// The same as one process.
    pub(crate) fn alone(&self) -> Self {
        match self {
            Self::CapstanCluster { binary, .. } => Self::CapstanEmulated { binary: binary.clone() },
            Self::CapstanEmulated { .. } | Self::Redis { .. } => self.clone(),
        }
    }

    /// The one named, else Redis 8.8, else the redis-server on the PATH.
    pub(crate) fn redis(binary: Option<PathBuf>) -> io::Result<Self> {
        Ok(Self::Redis { binary: Self::redis_binary(binary)? })
    }

    /// Returns the program that [`Self::redis`] starts.
    pub(crate) fn redis_binary(named: Option<PathBuf>) -> io::Result<PathBuf> {
        named.or_else(|| Newer::Redis.installed("server")).or_else(|| on_path("redis-server")).ok_or_else(
            || {
                io::Error::new(
                    io::ErrorKind::NotFound,
                    "no redis-server on the PATH: apt install redis-server",
                )
            },
        )
    }

    /// The same with so many meta servers, if it has any.
    pub(crate) fn with_meta(&self, meta: u16) -> Self {
        match self {
            Self::CapstanCluster { binary, .. } => Self::CapstanCluster { binary: binary.clone(), meta },
            Self::CapstanEmulated { .. } | Self::Redis { .. } => self.clone(),
        }
    }

    /// For tables.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::CapstanCluster { .. } | Self::CapstanEmulated { .. } => "capstan",
            Self::Redis { binary } if binary.ends_with("valkey-server") => "valkey",
            Self::Redis { .. } => "redis",
        }
    }

    /// The command line; `capstan dev` brings the replicas with it, Redis' are servers of their own.
    pub(crate) fn command(&self, port: u16, dir: &Path, replicas: u16) -> Vec<String> {
        let dir = dir.display();
        match self {
            Self::CapstanCluster { binary, meta } => words(
                binary,
                &format!("dev --port {port} --dir {dir}/dev --shards 1 --replicas {replicas} --meta {meta}"),
            ),
            Self::CapstanEmulated { binary } => {
                words(binary, &format!("node --port {port} --dir {dir}/node --save="))
            }
            // Redis would wait five seconds for more replicas before it copies to the first one.
            Self::Redis { binary } => words(
                binary,
                &format!(
                    "--port {port} --bind 127.0.0.1 --dir {dir} --cluster-enabled yes --appendonly no \
                     --repl-diskless-sync-delay 0 --save  --daemonize no"
                ),
            ),
        }
    }

    /// Starts the command that `line` makes of a free port and a new directory, and waits until the port answers.
    pub(crate) fn launch(&self, line: impl FnOnce(u16, &Path) -> Vec<String>) -> io::Result<Running> {
        let port = match self {
            Self::CapstanCluster { meta, .. } => Shape { shards: 1, replicas: 1, meta: *meta }.free_base()?,
            Self::CapstanEmulated { .. } | Self::Redis { .. } => free_port()?,
        };
        let mut process = spawn(port, |dir| line(port, dir))?;
        let (address, command) = (process.address(), process.line());
        let server = process.await_ready(READY_TIMEOUT, || self.server_at(address, &command))?;
        Ok(Running { server, process })
    }

    /// Returns the server of this kind that answers at `address`, and that `command` has started.
    pub(crate) fn server_at(&self, address: SocketAddr, command: &str) -> io::Result<Server> {
        let pid = Admin::connect(address)?.pid()?;
        Ok(Server { name: self.name(), address, pid, command: command.to_owned() })
    }

    /// Starts a cluster of `nodes` servers of Redis or Valkey. The first `shards` of them are the primaries.
    pub(crate) fn start_redis_cluster(&self, nodes: usize, shards: usize) -> io::Result<Vec<Running>> {
        let start = |_| self.launch(|port, dir| self.command(port, dir, 0));
        let running = (0..nodes).map(start).collect::<io::Result<Vec<_>>>()?;
        redis_cluster::form(&Vec::from_iter(running.iter().map(|it| it.server.address)), shards)?;
        Ok(running)
    }

    /// Starts it as a standalone server without snapshots, and with its defaults except for `settings`.
    pub(crate) fn start_standalone(&self, settings: &[(&str, &str)]) -> io::Result<Running> {
        Running::start(self.name(), |port, dir| {
            let mut command: Vec<String> = match self {
                // `spawn` asks for one worker, which is not the default.
                Self::CapstanCluster { binary, .. } | Self::CapstanEmulated { binary } => {
                    ["env", "-u", "CAPSTAN_WORKER_THREADS", &binary.to_string_lossy(), "node"]
                        .map(String::from)
                        .into()
                }
                Self::Redis { binary } => vec![binary.display().to_string()],
            };
            let (port, dir) = (port.to_string(), dir.display().to_string());
            let common = [("port", port.as_str()), ("bind", "127.0.0.1"), ("dir", &dir), ("save", "")];
            command.extend(common.iter().chain(settings).flat_map(|(name, value)| flag(name, value)));
            command
        })
    }

    /// Starts it and waits until it serves every slot.
    pub(crate) fn start(&self) -> io::Result<Running> {
        self.start_with(&[])
    }

    /// The same with settings that both kinds of servers know.
    pub(crate) fn start_with(&self, settings: &[(&str, &str)]) -> io::Result<Running> {
        let mut running = self.launch(|port, dir| {
            let mut command = self.command(port, dir, 0);
            if let Self::Redis { .. } = self {
                command.extend(settings.iter().flat_map(|(name, value)| flag(name, value)));
            } else if !settings.is_empty() {
                // The nodes of `capstan dev` have its environment.
                let variables = settings.iter().map(|(name, value)| {
                    format!("CAPSTAN_{}={value}", name.to_uppercase().replace('-', "_"))
                });
                command.splice(..0, ["env".to_owned()].into_iter().chain(variables));
            }
            command
        })?;
        let address = running.server.address;
        if let Self::Redis { .. } = self {
            redis_cluster::form(&[address], 1)?;
        }
        running.process.await_ready(READY_TIMEOUT, || serves(&mut Admin::patient(address, POLL_TIMEOUT)?))?;
        running.server.admin()?.ok(&["FLUSHALL"]).map(|()| running)
    }
}

fn flag(name: &str, value: &str) -> [String; 2] {
    [format!("--{name}"), value.to_owned()]
}

/// Starts a standalone server of each kind.
pub(crate) fn start_standalone(kinds: &[Kind], settings: &[(&str, &str)]) -> io::Result<Vec<Running>> {
    kinds.iter().map(|kind| kind.start_standalone(settings)).collect()
}

/// Returns the servers of `running`.
pub(crate) fn of(running: &[Running]) -> Vec<&Server> {
    running.iter().map(|running| &running.server).collect()
}

/// Asks each server for its version and settings.
pub(crate) fn configurations(servers: &[&Server]) -> io::Result<Vec<Configuration>> {
    servers.iter().map(|server| server.configuration()).collect()
}

/// Something that names a column of the report.
pub(crate) trait Named {
    fn label(&self) -> &'static str;
}

impl Named for Kind {
    fn label(&self) -> &'static str {
        self.name()
    }
}

impl Named for &'static str {
    fn label(&self) -> &'static str {
        self
    }
}

impl Named for &Server {
    fn label(&self) -> &'static str {
        self.name
    }
}

/// Fails unless every slot is served and writes are taken.
pub(crate) fn serves(admin: &mut Admin) -> io::Result<()> {
    let state = admin.text(&["CLUSTER", "INFO"])?;
    if !state.contains("cluster_state:ok") {
        return Err(io::Error::other(format!("CLUSTER INFO says {state:?}")));
    }
    admin.ok(&["SET", "ready", "yes"])
}

impl Server {
    /// A connection for questions.
    pub(crate) fn admin(&self) -> io::Result<Admin> {
        Admin::connect(self.address)
    }

    /// Sends SIGKILL to the process that serves clients.
    pub(crate) fn kill(&self) -> io::Result<()> {
        try_signal(self.pid, Signal::KILL)
    }

    /// What it says about itself.
    pub(crate) fn configuration(&self) -> io::Result<Configuration> {
        let mut admin = self.admin()?;
        let info = admin.text(&["INFO", "server"])?;
        let field = |name| info_field(&info, name);
        let version = ["capstan_version", "valkey_version", "redis_version"]
            .into_iter()
            .find_map(field)
            .unwrap_or_default()
            .to_owned();
        let profile = field("capstan_version").and_then(|_| crate::proc::profile(self.pid));
        let settings = admin.call(&["CONFIG", "GET", "*"])?;
        let texts: Vec<String> =
            settings.items().unwrap_or_default().iter().filter_map(Value::text).collect();
        let settings =
            texts.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        Ok(Configuration {
            name: self.name.into(),
            version,
            profile,
            command: self.command.clone(),
            settings,
        })
    }
}
