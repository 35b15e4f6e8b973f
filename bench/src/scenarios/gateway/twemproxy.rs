//! twemproxy in front of three standalone Redis servers without persistence.

use crate::admin::Admin;
use crate::scenarios::control::cluster::SHARDS;
use crate::scenarios::load::Target;
use crate::servers::{self, Configuration, Kind, POLL_TIMEOUT, READY_TIMEOUT, Running, Server, spawn, words};
use capstan_testkit::ports::{PEER_OFFSET, free_port, local};
use capstan_testkit::process::on_path;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where Debian installs twemproxy. The directory is not on an ordinary user's PATH.
const DEBIAN_BINARY: &str = "/usr/sbin/nutcracker";
/// The size of twemproxy's buffers, of which each command and each reply takes at least one.
const BUFFER_BYTES: usize = 512;

/// A running proxy and its servers.
pub(super) struct Twemproxy {
    proxy: Running,
    version: String,
    backends: Vec<Running>,
}

impl Twemproxy {
    /// Starts servers of the kind `redis`, and the proxy `named` or else the installed one.
    pub(super) fn start(named: Option<&Path>, redis: &Kind) -> io::Result<Self> {
        let binary = binary(named)?;
        let version = version(&binary)?;
        let backends = (0..SHARDS).map(|_| redis.start_standalone(&[])).collect::<io::Result<Vec<_>>>()?;
        let port = free_port()?;
        let mut pool_file = tempfile::NamedTempFile::new()?;
        writeln!(pool_file, "pool:\n  listen: {}\n  redis: true\n  servers:", local(port))?;
        for (index, backend) in backends.iter().enumerate() {
            // With a name, a server's share of the keys does not depend on its port.
            writeln!(pool_file, "    - {}:1 shard{index}", backend.server.address)?;
        }
        let flags = format!(
            "--output /dev/stderr --pid-file pid --mbuf-size {BUFFER_BYTES} \
             --stats-addr 127.0.0.1 --stats-port {} --conf-file",
            port + PEER_OFFSET
        );
        let mut process =
            spawn(port, |_| [words(&binary, &flags), vec![pool_file.path().display().to_string()]].concat())?;
        let address = process.address();
        process.await_ready(READY_TIMEOUT, || Admin::patient(address, POLL_TIMEOUT)?.text(&["PING"]))?;
        let server = Server { name: "twemproxy", address, pid: process.pid(), command: process.line() };
        Ok(Self { proxy: Running { server, process }, version, backends })
    }

    /// Returns the proxy as the target of a load, which also counts the CPU time of its servers.
    pub(super) fn target(&self) -> Target<'_> {
        let server = &self.proxy.server;
        let pids = self.backends.iter().map(|backend| backend.server.pid).chain([server.pid]).collect();
        Target { server, addresses: vec![server.address], pids }
    }

    /// Returns the configurations of the proxy and of its servers.
    pub(super) fn configurations(&self) -> io::Result<Vec<Configuration>> {
        let proxy = Configuration {
            name: self.proxy.server.name.to_owned(),
            version: self.version.clone(),
            profile: None,
            command: self.proxy.server.command.clone(),
            settings: Vec::new(),
        };
        Ok([vec![proxy], servers::configurations(&servers::of(&self.backends))?].concat())
    }
}

/// Returns the absolute path of `named`, or else of the installed twemproxy.
fn binary(named: Option<&Path>) -> io::Result<PathBuf> {
    let path = named.map(Path::to_owned).or_else(|| on_path("nutcracker"));
    let path = path.unwrap_or_else(|| DEBIAN_BINARY.into());
    std::fs::canonicalize(&path).map_err(|why| {
        let advice = "run `apt install nutcracker`, or name its binary with --nutcracker";
        io::Error::other(format!("twemproxy is not at {}: {why}; {advice}", path.display()))
    })
}

/// Reads the version from the line `This is nutcracker-VERSION`, which twemproxy prints to its standard error.
fn version(binary: &Path) -> io::Result<String> {
    let printed = Command::new(binary).arg("--version").output()?.stderr;
    let printed = String::from_utf8_lossy(&printed);
    let version = printed.lines().find_map(|line| line.strip_prefix("This is nutcracker-"));
    version
        .map(str::to_owned)
        .ok_or_else(|| io::Error::other(format!("{} is not twemproxy", binary.display())))
}
