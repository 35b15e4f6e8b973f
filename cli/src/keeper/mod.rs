//! Several servers under one process, in one folder: what `capstan dev` and `capstan machine` have in common.
//!
//! It takes the folder, keeps the servers running ([`children`]) while its caller forms the cluster and ever after, and stops
//! them in order: data nodes first, then meta servers. A second signal kills.

mod children;
mod metrics;
mod process;
pub(crate) mod ready;

pub(crate) use children::{Kind, Server};
pub(crate) use metrics::MetricsPorts;

use crate::notify;
use crate::output::{self, Ended};
use crate::supervisor::{Signals, Told};
use capstan_proto::env::{Env, FolderLock};
use children::{Family, Phase};
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet};

/// Meta servers listen this far above the first data node.
pub(crate) const META_OFFSET: u16 = 50;
/// Peers connect this far above a data node's port.
pub(crate) const PEER_OFFSET: u16 = 10_000;

/// How much of a cluster the servers are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// All of it: when they stop there is nobody to hand over to.
    Cluster,
    /// One machine: the cluster goes on without them, and is upgraded around them.
    Machine,
}

impl Extent {
    const fn verb(self) -> &'static str {
        match self {
            Self::Cluster => "dev",
            Self::Machine => "machine",
        }
    }
}

/// Who has the folder.
pub(crate) struct Keeper {
    pub(crate) env: Env,
    pub(crate) dir: PathBuf,
    extent: Extent,
    _lock: Arc<dyn FolderLock>,
}

impl Server {
    /// The same data node with its port for TLS instead of plain text.
    pub(crate) fn tls_only(mut self) -> Self {
        self.args.iter_mut().filter(|arg| *arg == "--port").for_each(|arg| *arg = "--tls-port".to_owned());
        self.args.push("--port=0".to_owned());
        self
    }
}

impl Keeper {
    /// Makes the folder if it is not there, and takes it.
    pub(crate) fn take(env: Env, dir: &Path, extent: Extent) -> Result<Self, Ended> {
        let (shown, verb) = (dir.display(), extent.verb());
        let failed = |why: io::Error| match why.kind() {
            io::ErrorKind::WouldBlock => {
                Ended::refused(format!("{shown}: another `capstan {verb}` runs in this directory"))
            }
            _ => Ended::refused(format!("{shown}: {why}")),
        };
        std::fs::create_dir_all(dir.join("logs")).map_err(failed)?;
        let dir = std::fs::canonicalize(dir).map_err(failed)?;
        let _lock = env.disk.lock_folder(&dir).map_err(failed)?;
        Ok(Self { env, dir, extent, _lock })
    }

    /// A server with a folder and a log of this name, and with these flags besides.
    pub(crate) fn server(&self, kind: Kind, name: String, port: u16, flags: Vec<String>) -> Server {
        let dir = self.dir.join(&name).display().to_string();
        let fixed = [kind.verb(), "--port", &port.to_string(), "--dir", &dir].map(str::to_owned);
        let args = fixed.into_iter().chain(flags).collect();
        let has_data = kind == Kind::Node && Path::new(&dir).join("data").exists();
        let log = self.dir.join("logs").join(format!("{name}.log"));
        Server { kind, name, port, metrics_port: None, args, variables: Vec::new(), log, has_data }
    }

    /// Runs the servers, which listen on `host`, until it is told to stop; or until `form` fails. `report` runs from the end of
    /// `form` until the servers begin to stop.
    pub(crate) fn run(
        &self,
        host: IpAddr,
        servers: Vec<Server>,
        form: impl Future<Output = Result<(), String>>,
        report: impl Future<Output = Infallible>,
    ) -> Ended {
        // One thread: the kernel ties "dies with its parent" to the thread that started the child.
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
        report: impl Future<Output = Infallible>,
    ) -> Result<Ended, Ended> {
        let mut signals = Signals::new()
            .map_err(|why| Ended::refused(format!("signal handlers cannot be installed: {why}")))?;
        let family = Family::new(&self.env, &self.dir);
        let inherited: Vec<_> = servers.iter().map(|server| family.inherit(server)).collect();
        let (phase, watching) = watch::channel(Phase::Forming);
        match inherited.iter().any(Option::is_some) {
            true => raise(&phase, Phase::Running),
            false => free_ports(host, &servers)?,
        }
        let (mut nodes, mut metas) = (JoinSet::new(), JoinSet::new());
        for (server, process) in servers.into_iter().zip(inherited) {
            let set = if server.kind == Kind::Node { &mut nodes } else { &mut metas };
            set.spawn_local(children::keep(server, process, Rc::clone(&family), watching.clone()));
        }
        let (mut form, mut forming) = (std::pin::pin!(form), true);
        let mut report = std::pin::pin!(report);
        notify::status("waiting for the cluster");
        let failed = |why| (Ended::refused(why), Told::HandOver);
        let (ended, told) = loop {
            tokio::select! {
                biased;
                told = signals.next() => break (Ended::Well, told),
                result = &mut form, if forming => match result {
                    Ok(()) => {
                        forming = false;
                        notify::ready();
                        raise(&phase, Phase::Running);
                    }
                    Err(why) => break failed(why),
                },
                Some(result) = nodes.join_next() => if let Some(why) = gave_up(result) { break failed(why) },
                Some(result) = metas.join_next() => if let Some(why) = gave_up(result) { break failed(why) },
                never = &mut report, if !forming => match never {},
                () = family.loading.notified(), if forming => notify::loading(),
                // The children go on, and the program that follows inherits them (decision 0020).
                () = family.renewed.notified(), if self.extent == Extent::Machine => return Ok(Ended::Anew),
            }
        };
        let (first, said) = match (self.extent, told) {
            (Extent::Machine, Told::HandOver) => (Phase::HandOver, "data nodes hand over first"),
            (Extent::Cluster, _) | (_, Told::Stop) => (Phase::StopNodes, "data nodes first"),
        };
        notify::stopping();
        output::line(format!("stopping: {said}, then meta servers (a second signal kills them)"));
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
        // A node that is still starting may end by the signal itself.
        match ended == Ended::Well && !forming && !failed_stops.is_empty() {
            true => Err(Ended::refused(failed_stops.concat())),
            false => Ok(ended),
        }
    }
}

/// Says which port is taken before anything starts; a server that finds out later can only end.
pub(crate) fn free_ports(host: IpAddr, servers: &[Server]) -> Result<(), Ended> {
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

/// Why a server was given up, if it was.
fn gave_up(result: Result<Result<(), String>, tokio::task::JoinError>) -> Option<String> {
    result.unwrap_or_else(|why| Err(why.to_string())).err()
}
