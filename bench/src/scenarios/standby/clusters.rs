//! Clusters of one shard, and their pairing over a long link.

use super::ROUND_TRIP;
use crate::servers::{Kind, READY_TIMEOUT, Server, serves, spawn};
use capstan_testkit::dev::{self, Shape};
use capstan_testkit::ports::local;
use capstan_testkit::process;
use capstan_testkit::proxy::LongLink;
use capstan_testkit::wait::try_until;
use std::io;

/// Whether the nodes of a cluster write a WAL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wal {
    /// They do, and no checkpoint truncates it.
    On,
    Off,
}

/// A running `capstan dev`, which is stopped on drop.
pub(super) struct Cluster {
    /// The primary, followed by its replicas.
    nodes: Vec<Server>,
    pub(super) cli: capstan_testkit::admin::Admin,
    _process: process::Server,
}

impl Cluster {
    /// Starts an empty cluster, and waits until it is ready.
    pub(super) fn start(kind: &Kind, replicas: u16, wal: Wal) -> io::Result<Self> {
        let Kind::CapstanCluster { binary, meta } = kind else {
            return Err(io::Error::other("only a cluster can have a standby: remove --emulated"));
        };
        let base = Shape { shards: 1, replicas, meta: *meta }.free_base()?;
        let variables: &[&str] = match wal {
            Wal::On => &["env", "CAPSTAN_APPENDONLY=yes", "CAPSTAN_AUTO_AOF_REWRITE_PERCENTAGE=0"],
            Wal::Off => &[],
        };
        let mut process = spawn(base, |dir| {
            variables.iter().map(|word| (*word).to_owned()).chain(kind.command(base, dir, replicas)).collect()
        })?;
        process.process.await_output("ready after")?;
        let nodes = (base..=base + replicas).map(|port| kind.server_at(local(port), &process.line()));
        let nodes = nodes.collect::<io::Result<Vec<_>>>()?;
        process.await_ready(READY_TIMEOUT, || serves(&mut nodes[0].admin()?))?;
        nodes[0].admin()?.ok(&["FLUSHALL"])?;
        let cli = dev::admin(binary.clone(), base, *meta, &process.dir().join("dev"));
        Ok(Self { nodes, cli, _process: process })
    }

    pub(super) fn primary(&self) -> &Server {
        &self.nodes[0]
    }

    /// Makes this cluster the standby of `source`, and returns their link without waiting for the first copy.
    pub(super) fn follow(&self, source: &Self) -> io::Result<LongLink> {
        let link = LongLink::new(ROUND_TRIP);
        self.dial_through(&link, source)?;
        source.dial_through(&link, self)?;
        let address = source.primary().address.to_string();
        self.cli.try_run(&["standby", "follow", &address, "--yes", "--no-wait"])?;
        Ok(link)
    }

    fn dial_through(&self, link: &LongLink, other: &Self) -> io::Result<()> {
        let mut map = Vec::new();
        for node in &other.nodes {
            map.push(format!("{}={}", node.address, link.relay_to(node.address.port())?));
        }
        let map = map.join(" ");
        self.nodes
            .iter()
            .try_for_each(|node| node.admin()?.ok(&["CONFIG", "SET", "standby-address-map", &map]))
    }

    /// Waits until this cluster's replicas and `standby` have every write so far.
    pub(super) fn level(&self, standby: Option<&Self>) -> io::Result<()> {
        let (mut primary, marker) = (self.primary().admin()?, crate::engine::now().to_string());
        primary.ok(&["SET", "marker", &marker])?;
        primary.call(&["WAIT", &(self.nodes.len() - 1).to_string(), "0"])?;
        let Some(standby) = standby else { return Ok(()) };
        let mut standby = standby.primary().admin()?;
        try_until(READY_TIMEOUT, "the standby has not caught up", || {
            match standby.text(&["GET", "marker"])? == marker {
                true => Ok(()),
                false => Err(io::Error::other("it has an older marker")),
            }
        })
    }
}
