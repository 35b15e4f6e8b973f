//! A primary and a replica with a WAL or AOF, which the benchmark itself stops and starts.

use crate::engine::pause;
use crate::proc::family_bytes;
use crate::servers::{Kind, READY_TIMEOUT, Running, Server, serves, spawn, words};
use capstan_testkit::admin::Admin as Cli;
use capstan_testkit::ports::local;
use capstan_testkit::process::{self, free_port, terminate};
use capstan_testkit::redis_cluster;
use capstan_testkit::wait::try_until;
use capstan_testkit::wire::info_field;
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
    process: Mutex<process::Server>,
    dir: PathBuf,
}

impl Node {
    fn start(kind: &Kind, cli: Option<&Cli>) -> io::Result<Self> {
        let peer_settings =
            PEER_SETTINGS.into_iter().flat_map(|(name, value)| [name.to_owned(), value.to_owned()]);
        let Running { server, process } = kind.launch(|port, dir| match cli {
            Some(cli) => words(
                &cli.binary,
                &format!("node --port {port} --dir node --appendonly yes --meta {}", cli.meta),
            ),
            None => kind.command(port, dir, 0).into_iter().chain(peer_settings).collect(),
        })?;
        Ok(Self { server, dir: process.dir().to_owned(), process: Mutex::new(process) })
    }

    fn process(&self) -> MutexGuard<'_, process::Server> {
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
        terminate(pid, STEP_TIMEOUT)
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
    meta: Option<(Cli, process::Server)>,
}

impl Shard {
    pub(super) fn start(kind: &Kind) -> io::Result<Self> {
        let port = free_port()?;
        let meta = match kind {
            Kind::CapstanCluster { binary, .. } | Kind::CapstanEmulated { binary } => Some((
                Cli { binary: binary.clone(), meta: local(port).to_string(), secret: None },
                spawn(port, |_| words(binary, &format!("meta --port {port} --dir meta")))?,
            )),
            Kind::Redis { .. } => None,
        };
        let cli = meta.as_ref().map(|(cli, _)| cli);
        let (primary, replica) = (Node::start(kind, cli)?, Node::start(kind, cli)?);
        redis_cluster::form(&[primary.server.address, replica.server.address], 1)?;
        try_until(READY_TIMEOUT, "the primary does not serve", || serves(&mut primary.server.admin()?))?;
        replica.until_in_sync(&primary)?;
        Ok(Self { nodes: [primary, replica], meta })
    }

    /// Writes a backup into the directory of `primary`, with `capstan backup create` or BGSAVE.
    pub(super) fn back_up(&self, primary: &Node) -> io::Result<()> {
        let Some((cli, _)) = &self.meta else { return crate::scenarios::disk::save(&primary.server) };
        cli.try_run(&["backup", "create", &primary.dir.join("backup").to_string_lossy()]).map(drop)
    }
}
