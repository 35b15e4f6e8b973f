//! Runs several servers as children of one process, under one directory. Shared by `capstan dev` and
//! `capstan machine`.
//!
//! The keeper locks the directory and keeps the servers running ([`children`]), both while its caller forms
//! the cluster and afterwards. It stops data nodes first and meta servers last. A second signal kills them.
//!
//! Under `capstan machine`, the keeper executes a new binary once its meta server has, which proves that the
//! binary runs. The keeper keeps its process id and its children, because stopping them would restart three
//! servers at once. The new binary finds the children in the directory's pid lists, and trusts an entry only
//! if the kernel confirms it. Those lists, and the lines that children print, are thus a contract between
//! releases. `capstan rolling-restart` does not list keepers, and does not upgrade one whose meta server is a
//! spare.

mod children;
mod gateway;
mod metrics;
mod process;
pub(crate) mod ready;
mod settings;

pub(crate) use children::{Kind, Server, inherited_variable};
pub(crate) use gateway::GatewayPorts;
pub(crate) use metrics::MetricsPorts;
pub(crate) use settings::{add_inherited_entries, has_password};

use crate::notify;
use crate::output::{self, Ended};
use crate::supervisor::{Signals, StopRequest};
use capstan_proto::env::{DirLock, Env};
use children::{ChildProcesses, Phase};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet};

/// The distance from a data node's client port to its peer port.
pub(crate) const PEER_OFFSET: u16 = 10_000;

/// How much of a cluster this process (`capstan dev` or `capstan machine`) runs as its child servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// The whole cluster. When the servers stop, there is no node to fail over to.
    Cluster,
    /// One machine. The cluster keeps running when these servers stop or are upgraded.
    Machine,
}

impl Extent {
    const fn subcommand(self) -> &'static str {
        match self {
            Self::Cluster => "dev",
            Self::Machine => "machine",
        }
    }
}

/// Holds the lock on the directory and runs the servers in it.
pub(crate) struct Keeper {
    pub(crate) env: Env,
    pub(crate) dir: PathBuf,
    extent: Extent,
    _lock: Arc<dyn DirLock>,
}

impl Server {
    /// Changes a data node to serve TLS instead of plain text on its port.
    pub(crate) fn tls_only(mut self) -> Self {
        self.args.iter_mut().filter(|arg| *arg == "--port").for_each(|arg| *arg = "--tls-port".to_owned());
        self.args.push("--port=0".to_owned());
        self
    }
}

impl Keeper {
    /// Creates the directory if needed, and locks it.
    pub(crate) fn open(env: Env, dir: &Path, extent: Extent) -> Result<Self, Ended> {
        let (shown, verb) = (dir.display(), extent.subcommand());
        let failed = |why: io::Error| match why.kind() {
            io::ErrorKind::WouldBlock => {
                Ended::refused(format!("{shown}: another `capstan {verb}` runs in this directory"))
            }
            _ => Ended::refused(format!("the data directory {shown}: {why}. Choose another with --dir")),
        };
        std::fs::create_dir_all(dir.join("logs")).map_err(failed)?;
        let dir = std::fs::canonicalize(dir).map_err(failed)?;
        let _lock = env.disk.lock_dir(&dir).map_err(failed)?;
        Ok(Self { env, dir, extent, _lock })
    }

    /// Describes a server whose directory and log file are named after `name`, with additional `flags`.
    pub(crate) fn server(&self, kind: Kind, name: String, port: u16, flags: Vec<String>) -> Server {
        let dir = self.dir.join(&name).display().to_string();
        let fixed = [kind.subcommand(), "--port", &port.to_string(), "--dir", &dir].map(str::to_owned);
        let args = fixed.into_iter().chain(flags).collect();
        let traces: &[&str] = match kind {
            Kind::Node => &["data"],
            Kind::Meta => &["store", "member"],
        };
        let has_data = traces.iter().any(|trace| Path::new(&dir).join(trace).exists());
        let log = self.dir.join("logs").join(format!("{name}.log"));
        Server { kind, name, port, metrics_port: None, args, variables: Vec::new(), log, has_data }
    }

    /// Returns whether this process has re-executed, and inherits running data nodes.
    pub(crate) fn has_running_nodes(&self) -> bool {
        children::has_running_nodes(&self.dir)
    }

    /// Runs `servers`, which listen on `host`, until a signal arrives, `form` fails or a server fails
    /// permanently. `report` runs from the end of `form` until the servers begin to stop.
    pub(crate) fn run(
        &self,
        host: IpAddr,
        servers: Vec<Server>,
        form: impl Future<Output = Result<(), String>>,
        report: impl Future<Output = !>,
    ) -> Ended {
        // Use one thread. The children ask to be killed when their parent exits, and the kernel does that as
        // soon as the thread that started them exits.
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(why) => return Ended::refused(format!("the runtime cannot be started: {why}")),
        };
        LocalSet::new()
            .block_on(&runtime, self.keep(host, servers, form, report))
            .unwrap_or_else(|ended| ended)
    }

    async fn keep(
        &self,
        host: IpAddr,
        servers: Vec<Server>,
        form: impl Future<Output = Result<(), String>>,
        report: impl Future<Output = !>,
    ) -> Result<Ended, Ended> {
        let mut signals = Signals::new()
            .map_err(|why| Ended::refused(format!("signal handlers cannot be installed: {why}")))?;
        let meta_count = servers.iter().filter(|server| server.kind == Kind::Meta).count();
        let group_size = (self.extent == Extent::Cluster).then_some(meta_count);
        let family = ChildProcesses::new(&self.env, &self.dir, group_size);
        let inherited: Vec<_> = servers.iter().map(|server| family.inherit(server)).collect();
        let (phase, watching) = watch::channel(Phase::Forming);
        match inherited.iter().any(Option::is_some) {
            true => raise(&phase, Phase::Running),
            false => check_ports_free(host, &servers)?,
        }
        let (mut nodes, mut metas) = (JoinSet::new(), JoinSet::new());
        for (server, process) in servers.into_iter().zip(inherited) {
            let set = if server.kind == Kind::Node { &mut nodes } else { &mut metas };
            set.spawn_local(children::keep_running(server, process, Rc::clone(&family), watching.clone()));
        }
        let (mut form, mut forming) = (std::pin::pin!(form), true);
        let mut report = std::pin::pin!(report);
        notify::status("waiting for the cluster");
        let failed = |why| (Ended::refused(why), StopRequest::HandOver);
        let (ended, told) = loop {
            tokio::select! {
                biased;
                told = signals.next() => break (Ended::Success, told),
                result = &mut form, if forming => match result {
                    Ok(()) => {
                        forming = false;
                        notify::ready();
                        raise(&phase, Phase::Running);
                    }
                    Err(why) => break failed(why),
                },
                Some(result) = nodes.join_next() => if let Some(why) = failure(result) { break failed(why) },
                Some(result) = metas.join_next() => if let Some(why) = failure(result) { break failed(why) },
                never = &mut report, if !forming => match never {},
                () = family.loading.notified(), if forming => notify::loading(),
                // Re-execute for an upgrade. The children keep running, and the new program inherits them.
                () = family.meta_reexecuted.notified(), if self.extent == Extent::Machine => return Ok(Ended::Reexec),
            }
        };
        let first = self.announce_stop(told);
        let killing = phase.clone();
        tokio::task::spawn_local(async move {
            signals.next().await;
            raise(&killing, Phase::KillAll);
        });
        raise(&phase, first);
        while nodes.join_next().await.is_some() {}
        raise(&phase, Phase::StopAll);
        while metas.join_next().await.is_some() {}
        output::line("stopped");
        let failed_stops = family.failed_stops.take();
        // Ignore failed stops while forming: a node that is still starting may be killed by the stop signal
        // itself.
        match ended == Ended::Success && !forming && !failed_stops.is_empty() {
            true => Err(Ended::refused(failed_stops.concat())),
            false => Ok(ended),
        }
    }

    /// Reports in which order the servers stop, and returns the first phase of the stop.
    fn announce_stop(&self, request: StopRequest) -> Phase {
        let (first, order) = match (self.extent, request) {
            (Extent::Machine, StopRequest::HandOver) => (Phase::HandOver, "data nodes hand over first"),
            (Extent::Cluster, _) | (_, StopRequest::Stop) => (Phase::StopNodes, "data nodes first"),
        };
        notify::stopping();
        output::line(format!("stopping: {order}, then meta servers (a second signal kills them)"));
        first
    }
}

/// Checks that all ports are free before any server starts, so that one error can list all that are in use.
/// Otherwise the affected servers would just exit.
pub(crate) fn check_ports_free(host: IpAddr, servers: &[Server]) -> Result<(), Ended> {
    let ports = servers.iter().flat_map(|Server { kind, name, port, metrics_port, .. }| {
        let peers = (*kind == Kind::Node).then(|| (port + PEER_OFFSET, format!("the peers of {name}")));
        let metrics = metrics_port.map(|port| (port, format!("the metrics of {name}, see --metrics-port")));
        [(*port, name.clone())].into_iter().chain(peers).chain(metrics)
    });
    let taken = |(port, what): (u16, String)| {
        let why = std::net::TcpListener::bind((host, port)).err()?;
        Some(format!("port {port} ({what}): {why}\n"))
    };
    let taken: String = ports.filter_map(taken).collect();
    if taken.is_empty() {
        return Ok(());
    }
    Err(Ended::refused(format!("{taken}Stop what listens there, or choose another --port and --dir")))
}

fn raise(phase: &watch::Sender<Phase>, to: Phase) {
    phase.send_modify(|phase| *phase = to.max(*phase));
}

/// Returns the error if a server's task has failed permanently.
fn failure(result: Result<Result<(), String>, tokio::task::JoinError>) -> Option<String> {
    result.unwrap_or_else(|why| Err(why.to_string())).err()
}
