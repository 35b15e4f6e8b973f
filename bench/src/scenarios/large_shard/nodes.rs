//! A primary and a replica with a WAL or AOF, which the benchmark itself stops and starts.

use crate::admin::Admin;
use crate::engine::pause;
use crate::proc::family_bytes;
use crate::process::Process;
use crate::servers::{Kind, READY_TIMEOUT, Server, serves};
use capstan_testkit::admin::Admin as Cli;
use capstan_testkit::ports::local;
use capstan_testkit::process::{alive, free_port, try_signal};
use capstan_testkit::wait::try_until;
use capstan_testkit::wire::info_field;
use rustix::process::Signal;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const STEP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The values repeat one byte, so compressed files would be unrealistically small. With the default buffer limit
/// and timeout, a long full sync under writes starts again for ever.
const PEER_SETTINGS: [(&str, &str); 4] = [
    ("--appendonly", "yes"),
    ("--rdbcompression", "no"),
    ("--client-output-buffer-limit", "replica 0 0 0"),
    ("--repl-timeout", "600"),
];

/// Polls until `condition` holds. An error counts as not yet.
fn until(what: &str, mut condition: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    try_until(STEP_TIMEOUT, what, || {
        let held =
            condition().and_then(|holds| holds.then_some(()).ok_or_else(|| io::Error::other("not yet")));
        held.inspect_err(|_| pause(POLL_INTERVAL))
    })
}

fn words(binary: &Path, arguments: &str) -> Vec<String> {
    [&*binary.to_string_lossy()].into_iter().chain(arguments.split(' ')).map(str::to_owned).collect()
}

/// Returns the size of the files below `dir`, which may change meanwhile.
fn dir_bytes(dir: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => dir_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

pub(super) struct Node {
    pub(super) server: Server,
    process: Mutex<Process>,
    dir: PathBuf,
}

impl Node {
    fn start(kind: &Kind, cli: Option<&Cli>, dir: PathBuf) -> io::Result<Self> {
        std::fs::create_dir(&dir)?;
        let port = free_port()?;
        let peer_settings =
            PEER_SETTINGS.into_iter().flat_map(|(name, value)| [name.to_owned(), value.to_owned()]);
        let command = match cli {
            Some(cli) => words(
                &cli.binary,
                &format!("node --port {port} --dir node --appendonly yes --meta {}", cli.meta),
            ),
            None => kind.command(port, &dir, 0).into_iter().chain(peer_settings).collect(),
        };
        let (mut process, address) = (Process::start(command, &dir)?, local(port));
        let pid = process.await_ready(READY_TIMEOUT, || Admin::connect(address)?.pid())?;
        let server = Server { name: kind.name(), address, pid, command: process.line() };
        Ok(Self { server, process: Mutex::new(process), dir })
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the bytes of memory and of files that the node has now.
    pub(super) fn usage(&self) -> (u64, u64) {
        let pid = self.process().pid();
        (family_bytes(pid).unwrap_or(0), dir_bytes(&self.dir))
    }

    pub(super) fn stop(&self) -> io::Result<()> {
        // Redis ignores SIGTERM while it writes its first AOF.
        self.until_on_disk()?;
        let pid = self.process().pid();
        try_signal(pid, Signal::TERM)?;
        until("the node does not stop", || Ok(!alive(pid)))
    }

    /// Starts the stopped node, and waits until it has loaded its files.
    pub(super) fn start_again(&self) -> io::Result<()> {
        self.process().start_again()?;
        self.until_zero(&["loading"])
    }

    /// Removes files and directories of the node, if it has them.
    pub(super) fn remove(&self, names: &[&str]) -> io::Result<()> {
        let mut present = names.iter().map(|name| self.dir.join(name)).filter(|path| path.exists());
        present.try_for_each(|path| {
            if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }
        })
    }

    fn until_zero(&self, fields: &[&str]) -> io::Result<()> {
        until(&format!("{} are not 0", fields.join(", ")), || {
            let info = self.server.admin()?.text(&["INFO", "persistence"])?;
            Ok(fields.iter().all(|name| info_field(&info, name) == Some("0")))
        })
    }

    pub(super) fn until_on_disk(&self) -> io::Result<()> {
        self.until_zero(&["aof_rewrite_in_progress", "aof_rewrite_scheduled"])
    }

    /// Waits until this replica has what `primary` had when their link came up.
    pub(super) fn until_in_sync(&self, primary: &Self) -> io::Result<()> {
        until("the replica has no link", || Ok(self.server.admin()?.replication()?.link_up))?;
        let offset = primary.server.admin()?.replication()?.offset;
        until("the replica does not catch up", || Ok(self.server.admin()?.replication()?.offset >= offset))
    }

    pub(super) fn take_over(&self) -> io::Result<()> {
        self.server.admin()?.ok(&["CLUSTER", "FAILOVER"])?;
        until("the replica does not take over", || serves(&mut self.server.admin()?).map(|()| true))
    }
}

pub(super) struct Shard {
    /// The first primary, and its replica.
    pub(super) nodes: [Node; 2],
    /// Capstan's command line, and its meta server.
    meta: Option<(Cli, Process)>,
    _dir: tempfile::TempDir,
}

impl Shard {
    pub(super) fn start(kind: &Kind) -> io::Result<Self> {
        let (dir, port) = (tempfile::tempdir()?, free_port()?);
        let meta = match kind {
            Kind::CapstanCluster { binary, .. } | Kind::CapstanEmulated { binary } => Some((
                Cli { binary: binary.clone(), meta: local(port).to_string(), secret: None },
                Process::start(words(binary, &format!("meta --port {port} --dir meta")), dir.path())?,
            )),
            Kind::Redis { .. } => None,
        };
        let start = |name| Node::start(kind, meta.as_ref().map(|(cli, _)| cli), dir.path().join(name));
        let (primary, replica) = (start("first")?, start("second")?);
        let tell = |node: &Node, command: &[&str]| {
            try_until(READY_TIMEOUT, command[1], || node.server.admin()?.ok(command))
        };
        tell(&primary, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        tell(&replica, &["CLUSTER", "MEET", "127.0.0.1", &primary.server.address.port().to_string()])?;
        tell(&replica, &["CLUSTER", "REPLICATE", &primary.server.admin()?.text(&["CLUSTER", "MYID"])?])?;
        try_until(READY_TIMEOUT, "the primary does not serve", || serves(&mut primary.server.admin()?))?;
        replica.until_in_sync(&primary)?;
        Ok(Self { nodes: [primary, replica], meta, _dir: dir })
    }

    /// Writes a backup into the directory of `primary`, with `capstan backup create` or BGSAVE.
    pub(super) fn back_up(&self, primary: &Node) -> io::Result<()> {
        let Some((cli, _)) = &self.meta else { return crate::scenarios::disk::save(&primary.server) };
        match cli.run(&["backup", "create", &primary.dir.join("backup").to_string_lossy()]) {
            (0, ..) => Ok(()),
            (_, _, why) => Err(io::Error::other(format!("capstan backup create: {why}"))),
        }
    }
}
