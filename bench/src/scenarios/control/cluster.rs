//! The tutorial's cluster, of Capstan, Redis or Valkey: three shards with one replica each.

use crate::admin::Admin;
use crate::servers::{Configuration, Kind, POLL_TIMEOUT, READY_TIMEOUT, Running};
use capstan_proto::slot::Slot;
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::run;
use capstan_testkit::wait::try_until;
use capstan_testkit::wire::Value;
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;

pub(crate) const SHARDS: u16 = 3;

/// A primary and the one range of slots that it has in a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Primary {
    pub(super) id: String,
    pub(crate) address: SocketAddr,
    pub(super) slots: RangeInclusive<i64>,
}

impl Primary {
    /// Returns the primaries that the node at `admin` knows, ordered by their slots.
    pub(super) fn all(admin: &mut Admin) -> io::Result<Vec<Self>> {
        let reply = admin.call(&["CLUSTER", "SLOTS"])?;
        let all: Option<Vec<Self>> = reply.items().and_then(|ranges| ranges.iter().map(Self::read).collect());
        let mut all = all.filter(|all| all.len() == usize::from(SHARDS)).ok_or_else(|| {
            io::Error::other(format!("CLUSTER SLOTS does not show {SHARDS} shards: {reply:?}"))
        })?;
        all.sort_by_key(|primary| *primary.slots.start());
        Ok(all)
    }

    fn read(range: &Value) -> Option<Self> {
        let [first, last, primary, ..] = range.items()? else { return None };
        let [ip, port, id, ..] = primary.items()? else { return None };
        let address = SocketAddr::new(ip.text()?.parse().ok()?, port.integer()?.try_into().ok()?);
        Some(Self { id: id.text()?, address, slots: first.integer()?..=last.integer()? })
    }

    pub(super) fn owns(&self, key: &str) -> bool {
        self.slots.contains(&Slot::of_key(key.as_bytes()).number().into())
    }

    /// Returns a key that this primary owns.
    pub(crate) fn own_key(&self) -> String {
        (0..u32::MAX).map(|number| format!("key:{number}")).find(|key| self.owns(key)).unwrap_or_default()
    }
}

/// A running cluster in which every replica follows its primary.
pub(crate) struct Cluster {
    pub(crate) primaries: Vec<Primary>,
    pub(crate) configuration: Configuration,
    pub(super) nodes: Vec<SocketAddr>,
    pub(super) capstan: Option<DevCluster>,
    _redis: Vec<Running>,
}

impl Cluster {
    /// Starts Capstan with its default settings, or Redis or Valkey without persistence.
    pub(super) fn start(kind: &Kind) -> io::Result<Self> {
        Self::start_with(kind, &[])
    }

    /// Like [`Self::start`], with additional flags for `capstan dev`.
    pub(crate) fn start_with(kind: &Kind, dev_flags: &[&str]) -> io::Result<Self> {
        let (mut capstan, mut redis) = (None, Vec::new());
        let (nodes, command) = match kind {
            Kind::CapstanCluster { binary, meta } => {
                let shape = Shape { shards: SHARDS, replicas: 1, meta: *meta };
                let cluster = capstan.insert(DevCluster::start_program(binary.clone(), shape, dev_flags)?);
                (cluster.nodes(), format!("{} dev --meta {meta}", binary.display()))
            }
            Kind::Redis { .. } => {
                redis = kind.start_redis_cluster((2 * SHARDS).into(), SHARDS.into())?;
                (redis.iter().map(|it| it.server.address).collect(), redis[0].process.line())
            }
            Kind::CapstanEmulated { .. } => return Err(io::Error::other("a standalone node has no cluster")),
        };
        for node in &nodes {
            try_until(READY_TIMEOUT, "a complete cluster", || check_ready(*node))?;
        }
        let server = kind.server_at(nodes[0], &command)?;
        let (primaries, configuration) = (Primary::all(&mut server.admin()?)?, server.configuration()?);
        Ok(Self { primaries, configuration, nodes, capstan, _redis: redis })
    }
}

/// Fails unless `node` sees the whole cluster and, if it is a replica, follows its primary.
fn check_ready(node: SocketAddr) -> io::Result<()> {
    let mut admin = Admin::patient(node, POLL_TIMEOUT)?;
    let (info, nodes) = (admin.text(&["CLUSTER", "INFO"])?, admin.text(&["CLUSTER", "NODES"])?);
    let replication = admin.replication()?;
    let is_complete =
        info.contains("cluster_state:ok") && nodes.matches("slave").count() == usize::from(SHARDS);
    match is_complete && (replication.primary || replication.link_up) {
        true => Ok(()),
        false => Err(io::Error::other(format!("{node} has {replication:?}, and sees\n{nodes}"))),
    }
}

/// Runs `CLI --cluster LINE` without questions. A failure carries the end of the tool's output.
pub(super) fn cluster_tool(cli: &Path, line: &str) -> io::Result<()> {
    run(Command::new(cli).arg("--cluster").args(line.split(' ')).arg("--cluster-yes"))
}
