//! Two shards of Capstan or Redis with half of the slots each, and slot moves between them.

use super::{MOVING_SLOTS, Plan};
use crate::admin::Admin;
use crate::process::Process;
use crate::servers::{Kind, POLL_TIMEOUT, READY_TIMEOUT, Server};
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::wait::try_until;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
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
    Redis { cli: PathBuf, _servers: Vec<(Process, tempfile::TempDir)> },
}

fn server(kind: &Kind, address: SocketAddr, command: String) -> io::Result<Server> {
    Ok(Server { name: kind.name(), address, pid: Admin::patient(address, POLL_TIMEOUT)?.pid()?, command })
}

/// What a program has printed, if it has ended well.
fn printed(output: Output) -> io::Result<Vec<u8>> {
    let failed = || format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    if output.status.success() { Ok(output.stdout) } else { Err(io::Error::other(failed())) }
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
                    printed(cluster.verb(&["settings", "set", "migration-rate", "0"])?)
                })?;
                let line = format!("{} dev --shards 2 --replicas {replicas} --meta {meta}", binary.display());
                let [first, second] = [0, 1].map(|at| server(kind, cluster.nodes()[at], line.clone()));
                Ok(Self { servers: [first?, second?], owner: 0, backend: Backend::Capstan(cluster) })
            }
            Kind::Redis { binary } => Self::redis(kind, binary.with_file_name("redis-cli")),
            Kind::CapstanEmulated { .. } => Err(io::Error::other("a node alone moves no slots")),
        }
    }

    fn redis(kind: &Kind, cli: PathBuf) -> io::Result<Self> {
        let mut running = Vec::new();
        let [first, second] = [["0", "8191"], ["8192", "16383"]].map(|[first, last]| {
            let (dir, port) = (tempfile::tempdir()?, kind.free_base()?);
            let mut process = Process::start(kind.command(port, dir.path(), 0), dir.path())?;
            let line = process.line();
            let server = process
                .await_ready(READY_TIMEOUT, || server(kind, ([127, 0, 0, 1], port).into(), line.clone()))?;
            running.push((process, dir));
            server.admin()?.ok(&["CLUSTER", "ADDSLOTSRANGE", first, last]).map(|()| server)
        });
        let servers = [first?, second?];
        servers[0].admin()?.ok(&["CLUSTER", "MEET", "127.0.0.1", &servers[1].address.port().to_string()])?;
        for server in &servers {
            try_until(READY_TIMEOUT, "a cluster of two", || {
                let state = server.admin()?.text(&["CLUSTER", "INFO"])?;
                if state.contains("cluster_state:ok") { Ok(()) } else { Err(io::Error::other(state)) }
            })?;
        }
        Ok(Self { servers, owner: 0, backend: Backend::Redis { cli, _servers: running } })
    }

    /// Moves them to the other shard. Says how long their clients were held, where there is such a thing.
    pub(super) fn move_slots(&mut self) -> io::Result<Option<Duration>> {
        let sides = [self.owner, 1 - self.owner];
        self.owner = sides[1];
        match &self.backend {
            Backend::Capstan(cluster) => {
                let ([from, to], slots) =
                    (sides.map(|side| (side + 1).to_string()), format!("0-{}", MOVING_SLOTS - 1));
                let moved = printed(cluster.verb(&["move-slots", &from, &to, &slots, "--json"])?)?;
                let moved: serde_json::Value = serde_json::from_slice(&moved)?;
                // One that was undone has held clients, too.
                match moved["hold_us"].as_u64().filter(|_| moved["tries"] == 1) {
                    Some(hold) => Ok(Some(Duration::from_micros(hold))),
                    None => Err(io::Error::other(format!("not moved with one hold: {moved}"))),
                }
            }
            Backend::Redis { cli, .. } => {
                let [from, to] = sides.map(|side| self.servers[side].admin()?.text(&["CLUSTER", "MYID"]));
                let mut reshard = Command::new(cli);
                reshard.args(["--cluster", "reshard", &self.servers[0].address.to_string(), "--cluster-yes"]);
                reshard.args([
                    "--cluster-from",
                    &from?,
                    "--cluster-to",
                    &to?,
                    "--cluster-slots",
                    &MOVING_SLOTS.to_string(),
                ]);
                printed(reshard.stdout(Stdio::null()).output()?).map(|_| None)
            }
        }
    }
}
