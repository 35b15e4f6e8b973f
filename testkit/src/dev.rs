//! A whole cluster as real processes: `capstan dev` in a temporary directory.

use crate::admin::Admin;
use crate::deadline::OutputInTime;
use crate::fleet::show_logs_on_failure;
use crate::ports::{PEER_OFFSET, free_ports, local};
use crate::process::{IGNORE_DISK_STALLS, Process, capstan_binary};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The distance from the first data node's port to the first meta server's.
pub const META_OFFSET: u16 = 50;

/// The distance from a data node's port to its Sentinel port, in a plain group.
pub const SENTINEL_OFFSET: u16 = 25;

/// The size of the cluster that `capstan dev` starts.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// Number of shards.
    pub shards: u16,
    /// Replicas per shard.
    pub replicas: u16,
    /// Number of meta servers.
    pub meta: u16,
}

impl Shape {
    const fn nodes(self) -> u16 {
        self.shards * (1 + self.replicas)
    }

    /// Returns a value for `--port` at which all ports of a cluster of this shape are free.
    pub fn free_base(self) -> io::Result<u16> {
        free_ports(&Vec::from_iter((0..self.nodes()).chain(META_OFFSET..META_OFFSET + self.meta)))
    }
}

/// A running cluster. It is stopped with SIGTERM when it is dropped.
pub struct DevCluster {
    /// The `capstan dev` process.
    pub process: Process,
    /// Runs subcommands against this cluster.
    pub admin: Admin,
    base: u16,
    shape: Shape,
    args: Vec<String>,
    root: tempfile::TempDir,
}

impl DevCluster {
    /// Starts a cluster and waits until it is ready. `args` follow the default arguments.
    pub fn start(shape: Shape, args: &[&str]) -> io::Result<Self> {
        Self::start_program(capstan_binary()?, shape, args)
    }

    /// Like [`DevCluster::start`], with `binary` as the `capstan` executable.
    pub fn start_program(binary: PathBuf, shape: Shape, args: &[&str]) -> io::Result<Self> {
        let shards = shape.shards.to_string();
        Self::start_at(binary, shape.free_base()?, shape, &[&["--shards", &shards], args].concat())
    }

    /// Starts a plain group and waits until it is ready. `shape` must have one shard.
    pub fn start_plain(shape: Shape) -> io::Result<Self> {
        let nodes = (0..shape.nodes()).flat_map(|node| [node, node + SENTINEL_OFFSET]);
        let base = free_ports(&Vec::from_iter(nodes.chain(META_OFFSET..META_OFFSET + shape.meta)))?;
        Self::start_at(capstan_binary()?, base, shape, &["--plain"])
    }

    fn start_at(binary: PathBuf, base: u16, shape: Shape, args: &[&str]) -> io::Result<Self> {
        let (root, Shape { replicas, meta, .. }) = (tempfile::tempdir()?, shape);
        let usual = format!("--port {base} --replicas {replicas} --meta {meta}");
        let args = Vec::from_iter(usual.split(' ').chain(args.iter().copied()).map(str::to_owned));
        let process = spawn(&binary, root.path(), &args)?;
        let admin = admin(binary, base, meta, &root.path().join("cluster"));
        let mut cluster = Self { process, admin, base, shape, args, root };
        cluster.process.await_output("ready after")?;
        Ok(cluster)
    }

    /// Restarts the cluster in its directory after [`DevCluster::stop`], and waits until it is ready.
    pub fn restart(&mut self) -> io::Result<()> {
        self.restart_with(&self.args.clone())
    }

    /// Like [`DevCluster::restart`], with `args` instead of the flags of the first start.
    pub fn restart_with(&mut self, args: &[String]) -> io::Result<()> {
        self.process = spawn(self.binary(), self.root.path(), args)?;
        self.process.await_output("ready after")
    }

    /// Stops the cluster as Ctrl-C does, and waits until it has exited.
    pub fn stop(&mut self) -> io::Result<()> {
        self.process.stop(Signal::INT);
        Ok(())
    }

    /// Returns the address of the first console and the token that logs in to it, from the printed URL.
    pub fn console(&self) -> io::Result<(SocketAddr, String)> {
        let output = self.output();
        let url = output.lines().find_map(|line| line.strip_prefix("  console: ")?.split_once("://"));
        let parts = url.and_then(|(_, rest)| rest.split_once("/#token="));
        let found = parts.and_then(|(address, token)| Some((address.parse().ok()?, token.to_owned())));
        found.ok_or_else(|| io::Error::other(format!("no console URL in {output}")))
    }

    /// Runs a subcommand against the cluster.
    pub fn verb(&self, args: &[&str]) -> io::Result<Output> {
        self.verb_command(args).output_in_time()
    }

    /// Returns the command for a subcommand against the cluster, without starting it.
    #[must_use]
    pub fn verb_command(&self, args: &[&str]) -> Command {
        self.admin.command(args)
    }

    /// Returns the id of the process that serves each port, read from `DIR/pids`.
    #[must_use]
    pub fn serving(&self) -> BTreeMap<u16, u32> {
        pids_by_port(&self.dir().join("pids"))
    }

    /// Returns the id of the process that serves `port`.
    #[must_use]
    pub fn pid_at(&self, port: u16) -> Option<u32> {
        self.serving().get(&port).copied()
    }

    /// Returns the process id of each data node's supervisor, read from `DIR/supervisors`.
    #[must_use]
    pub fn supervisors(&self) -> BTreeMap<u16, u32> {
        pids_by_port(&self.dir().join("supervisors"))
    }

    /// Returns the log of a server, which is named `node-PORT` or `meta-ID`.
    #[must_use]
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir().join(format!("logs/{name}.log"))).unwrap_or_default()
    }

    /// Returns the client ports of the data nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<SocketAddr> {
        (0..self.shape.nodes()).map(|at| local(self.base + at)).collect()
    }

    /// Returns the peer ports of the data nodes.
    #[must_use]
    pub fn peers(&self) -> Vec<SocketAddr> {
        self.nodes().iter().map(|node| local(node.port() + PEER_OFFSET)).collect()
    }

    /// Returns the addresses of the meta servers.
    #[must_use]
    pub fn meta(&self) -> Vec<SocketAddr> {
        (0..self.shape.meta).map(|at| local(self.base + META_OFFSET + at)).collect()
    }

    /// Returns the path of the cluster's `capstan` binary.
    #[must_use]
    pub fn binary(&self) -> &Path {
        &self.admin.binary
    }

    /// Returns the directory of the cluster.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.root.path().join("cluster")
    }

    /// Returns the file with the cluster secret that `capstan dev` generated.
    #[must_use]
    pub fn secret_file(&self) -> PathBuf {
        self.dir().join("secret")
    }

    /// Returns the output of `capstan dev` since its last start.
    #[must_use]
    pub fn output(&self) -> String {
        self.process.output()
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        show_logs_on_failure(self.root.path());
        show_logs_on_failure(&self.dir().join("logs"));
    }
}

/// Returns the [`Admin`] of the cluster that `capstan dev --port BASE --meta META --dir DIR` starts.
#[must_use]
pub fn admin(binary: PathBuf, base: u16, meta: u16, dir: &Path) -> Admin {
    let meta = Vec::from_iter((0..meta).map(|at| local(base + META_OFFSET + at).to_string())).join(",");
    Admin { binary, meta, secret: Some(dir.join("secret")) }
}

fn spawn(binary: &Path, root: &Path, args: &[String]) -> io::Result<Process> {
    let mut command = Command::new(binary);
    command.args(["dev", "--dir"]).arg(root.join("cluster")).args(args).envs(IGNORE_DISK_STALLS);
    let mut process = Process::logged(&mut command, root.join("dev.log"))?;
    process.stop_with = Signal::TERM;
    Ok(process)
}

/// Reads a file that has `PORT PID` on each line.
#[must_use]
pub fn pids_by_port(path: &Path) -> BTreeMap<u16, u32> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let pair = |line: &str| {
        let (port, pid) = line.split_once(' ')?;
        Some((port.parse().ok()?, pid.parse().ok()?))
    };
    text.lines().filter_map(pair).collect()
}
