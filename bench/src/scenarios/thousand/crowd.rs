//! Runs hundreds of data nodes (a crowd) in one process, which is queried with a line-based text protocol.
//!
//! Each node is the real core, with its own control path, log, peer port, directory, loopback address and
//! connections. Replicas follow their primaries. The nodes share one thread, and have no client ports or
//! supervisors.

use capstan_node::config::load;
use capstan_node::control::{self, ControlConfig};
use capstan_node::core::NodeCore;
use capstan_node::engine::run_batcher;
use capstan_node::services::peer_port;
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::ids::{NodeId, SpawnToken};
use capstan_testkit::process::wait_until;
use std::io::{self, BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;

/// About as many blocking threads as a single node has. Every thread that has ever read a view makes
/// replacing the view more expensive.
const BLOCKING_THREADS: usize = 8;

/// The nodes of a crowd.
#[derive(clap::Args, Debug, Clone, Copy)]
pub(crate) struct Members {
    /// The address of the first node. The others have consecutive addresses.
    pub(super) first: Ipv4Addr,
    /// The port that all nodes use.
    pub(super) port: u16,
    /// Number of nodes.
    pub(super) count: u32,
}

/// A state that all nodes of a crowd must reach.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(super) enum Wanted {
    /// The node serves clients using the version with this index, or a later one.
    At(u64),
    /// The node has registered, and appears in its own copy of the cluster state.
    Registered,
    /// The node is a replica that is recorded as having a complete copy.
    Whole,
    /// The node is a primary with a lease.
    Serving,
}

impl Wanted {
    fn is_so(self, core: &NodeCore) -> bool {
        let view = core.engine.view();
        match self {
            Self::At(index) => view.topology().version.index >= index,
            Self::Registered => {
                view.node(view.me()).is_some_and(|row| Some(row.incarnation) == view.incarnation())
            }
            Self::Whole => view.has_complete_copy(),
            Self::Serving => {
                core.engine.serving.covers(core.engine.env.clock.boot())
                    && view.shard().is_some_and(|own| view.leads(own))
            }
        }
    }
}

/// A handle to a crowd's process, which is killed on drop.
pub(super) struct Crowd {
    child: Child,
    questions: ChildStdin,
    answers: BufReader<ChildStdout>,
    /// The id and spawn token of each node, in address order.
    pub(super) incarnations: Vec<(NodeId, SpawnToken)>,
}

impl Crowd {
    /// Returns when all are registered.
    pub(super) fn start(members: Members, metas: &str, dir: &Path) -> io::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args([
                "crowd",
                &members.first.to_string(),
                &members.port.to_string(),
                &members.count.to_string(),
            ])
            .env("CAPSTAN_META", metas)
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let pipes = child.stdin.take().zip(child.stdout.take().map(BufReader::new));
        let (questions, answers) = pipes.ok_or_else(|| io::Error::other("a child without pipes"))?;
        let mut crowd = Self { child, questions, answers, incarnations: Vec::new() };
        crowd.incarnations = serde_json::from_str(&crowd.answer()?)?;
        Ok(crowd)
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns when each of its nodes has been seen so.
    pub(super) fn until(&mut self, wanted: Wanted) -> io::Result<()> {
        writeln!(self.questions, "{}", serde_json::to_string(&wanted)?)?;
        self.answer().map(drop)
    }

    fn answer(&mut self) -> io::Result<String> {
        (&mut self.answers)
            .lines()
            .next()
            .unwrap_or_else(|| Err(io::Error::other("a crowd of nodes has ended")))
    }

    /// kill -9; returns when the kernel says that it has ended.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(drop)
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Runs the crowd's process: starts its nodes, and answers queries until standard input is closed.
pub(crate) fn live(members: Members) -> io::Result<()> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).with_writer(io::stderr).init();
    let metas = std::env::var("CAPSTAN_META").map_err(io::Error::other)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(BLOCKING_THREADS)
        .enable_all()
        .build()?;
    let addresses = (0..members.count).map(|at| Ipv4Addr::from_bits(members.first.to_bits() + at));
    let cores = addresses.map(|ip| runtime.block_on(node(ip, members.port, &metas)));
    let cores = cores.collect::<io::Result<Vec<_>>>()?;
    until(&cores, Wanted::Registered)?;
    let views = cores.iter().map(|core| core.engine.view());
    let incarnations: Vec<_> =
        views.filter_map(|view| Some((view.me(), view.incarnation()?.token))).collect();
    println!("{}", serde_json::to_string(&incarnations)?);
    for question in io::stdin().lines() {
        until(&cores, serde_json::from_str(&question?)?)?;
        println!("they are");
    }
    Ok(())
}

fn until(cores: &[Arc<NodeCore>], wanted: Wanted) -> io::Result<()> {
    let mut left = cores.iter().peekable();
    let all_are = wait_until(crate::servers::READY_TIMEOUT, || {
        while left.next_if(|core| wanted.is_so(core)).is_some() {}
        left.peek().is_none()
    });
    let late = left.filter(|core| !wanted.is_so(core)).count();
    all_are.then_some(()).ok_or_else(|| io::Error::other(format!("{late} nodes were never {wanted:?}")))
}

async fn node(ip: Ipv4Addr, port: u16, metas: &str) -> io::Result<Arc<NodeCore>> {
    let own = ["dir", "bind", "cluster-announce-ip"].map(|name| (name, ip.to_string()));
    let flags = own.into_iter().chain([("port", port.to_string()), ("meta", metas.to_owned())]);
    let config = load::load(None, |_| None, flags.map(|(name, value)| (name.to_owned(), value)));
    let core = NodeCore::new(Env::real(), config.map_err(io::Error::other)?);
    // Nobody was before: the core is a new one.
    core.engine.set_port(port);
    core.replication.prepare(Secret::NONE);
    for listener in peer_port::bind(&core.control.services, &Secret::NONE).await.map_err(io::Error::other)? {
        tokio::spawn(peer_port::run(Arc::clone(&core.control.services), listener, Secret::NONE));
    }
    tokio::spawn(tokio::task::unconstrained(run_batcher(Arc::clone(&core.engine))));
    let controlled = control::run(Arc::clone(&core.control), ControlConfig::default());
    tokio::spawn(async move { eprintln!("node {ip} has ended: {:?}", controlled.await) });
    Ok(core)
}
