//! Two shards of Capstan or Redis with half of the slots each, and slot moves between them.

use super::{MOVING_SLOTS, Plan};
use crate::admin::Admin;
use crate::servers::{Kind, READY_TIMEOUT, Running, Server};
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::run;
use capstan_testkit::wait::try_until;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Two running shards.
pub(super) struct Shards {
    /// The primary of each shard.
    pub(super) servers: [Server; 2],
    /// The index of the shard that currently owns the moving slots.
    pub(super) owner: usize,
    backend: Backend,
}

enum Backend {
    Capstan(DevCluster),
    Redis { cli: PathBuf, _servers: Vec<Running> },
}

impl Shards {
    pub(super) fn start(kind: &Kind, Plan { replicas, log, .. }: Plan) -> io::Result<Self> {
        match kind {
            Kind::CapstanCluster { binary, meta } => {
                let cluster = DevCluster::start_program(
                    binary.clone(),
                    Shape { shards: 2, replicas, meta: *meta },
                    &[],
                )?;
                for node in cluster.nodes() {
                    Admin::connect(node)?.ok(&[
                        "CONFIG",
                        "SET",
                        "appendonly",
                        if log { "yes" } else { "no" },
                    ])?;
                }
                // Known from the feature level on that is to be measured.
                try_until(READY_TIMEOUT, "the feature level", || {
                    cluster.admin.try_run(&["settings", "set", "migration-rate", "0"])
                })?;
                let line = format!("{} dev --shards 2 --replicas {replicas} --meta {meta}", binary.display());
                let [first, second] = [0, 1].map(|at| kind.server_at(cluster.nodes()[at], &line));
                Ok(Self { servers: [first?, second?], owner: 0, backend: Backend::Capstan(cluster) })
            }
            Kind::Redis { binary } => {
                let (running, cli) = (kind.start_redis_cluster(2, 2)?, binary.with_file_name("redis-cli"));
                let servers = [0, 1].map(|at| running[at].server.clone());
                Ok(Self { servers, owner: 0, backend: Backend::Redis { cli, _servers: running } })
            }
            Kind::CapstanEmulated { .. } => Err(io::Error::other("a node alone moves no slots")),
        }
    }

    /// Moves them to the other shard. Says how long their clients were held, where there is such a thing.
    pub(super) fn move_slots(&mut self) -> io::Result<Option<Duration>> {
        let sides = [self.owner, 1 - self.owner];
        self.owner = sides[1];
        match &self.backend {
            Backend::Capstan(cluster) => {
                let ([from, to], slots) =
                    (sides.map(|side| (side + 1).to_string()), format!("0-{}", MOVING_SLOTS - 1));
                let moved = cluster.admin.try_run(&["move-slots", &from, &to, &slots, "--json"])?;
                let moved: serde_json::Value = serde_json::from_str(&moved)?;
                // One that was undone has held clients, too.
                match moved["hold_us"].as_u64().filter(|_| moved["tries"] == 1) {
                    Some(hold) => Ok(Some(Duration::from_micros(hold))),
                    None => Err(io::Error::other(format!("not moved with one hold: {moved}"))),
                }
            }
            Backend::Redis { cli, .. } => {
                let [from, to] = sides.map(|side| self.servers[side].admin()?.text(&["CLUSTER", "MYID"]));
                let (node, from, to) = (self.servers[0].address, from?, to?);
                let line = format!(
                    "--cluster reshard {node} --cluster-yes --cluster-from {from} --cluster-to {to} \
                     --cluster-slots {MOVING_SLOTS}"
                );
                run(Command::new(cli).args(line.split(' ')).stdout(Stdio::null())).map(|()| None)
            }
        }
    }
}
