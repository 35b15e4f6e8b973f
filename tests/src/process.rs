//! Servers as real processes: a node of ours, or Debian's redis-server to compare with. Loopback only, a folder of
//! its own each, killed by pid when dropped.

use crate::wire::Wire;
use capstan_proto::env::{Clock, RealClock};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// How long a server may take until it answers PING.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Peer ports are these plus 10000 and must stay below the ephemeral range.
const PORTS: std::ops::Range<u16> = 11_000..22_000;

/// For the environment of a cluster: a stall of this machine's disk is no reason for a hand-over. Every harness sets it.
pub const PATIENT: [(&str, &str); 1] = [("CAPSTAN_DISK_PATIENCE", "0")];

/// A running server.
pub struct Server {
    child: Child,
    address: SocketAddr,
    folder: tempfile::TempDir,
}

impl Server {
    /// Starts `program` with arguments made from the port and the folder, and waits until it answers.
    pub fn start(program: &Path, args: impl Fn(u16, &Path) -> Vec<String>) -> io::Result<Self> {
        let folder = tempfile::tempdir()?;
        let port = free_port()?;
        let log = std::fs::File::create(folder.path().join("stdout.log"))?;
        let child = Command::new(program)
            .args(args(port, folder.path()))
            .current_dir(folder.path())
            .envs(PATIENT)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let mut server = Self { child, address: SocketAddr::from(([127, 0, 0, 1], port)), folder };
        server.wait_ready()?;
        Ok(server)
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its folder: log and data.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A new connection to it.
    pub fn connect(&self) -> io::Result<Wire> {
        Wire::connect(self.address)
    }

    /// What it has printed.
    #[must_use]
    pub fn output(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("stdout.log")).unwrap_or_default()
    }

    /// Waits for an end that it was told to make.
    pub fn ends_well(&mut self) -> bool {
        wait_until(READY_WITHIN, || self.has_ended())
            && self.child.wait().is_ok_and(|status| status.success())
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    fn wait_ready(&mut self) -> io::Result<()> {
        let address = self.address;
        let answers = || {
            Wire::connect(address).and_then(|mut wire| wire.ask(&["PING"])).is_ok_and(|r| r == b"+PONG\r\n")
        };
        if wait_until(READY_WITHIN, || self.has_ended() || answers()) && !self.has_ended() {
            return Ok(());
        }
        Err(io::Error::other(format!("no PONG from {address}; its output:\n{}", self.output())))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Asks until the answer is yes or the time is over; says which.
pub fn wait_until(limit: Duration, mut done: impl FnMut() -> bool) -> bool {
    let start = RealClock.boot();
    loop {
        let asked = RealClock.boot();
        if done() {
            return true;
        }
        if RealClock.boot().since(start) > limit {
            return false;
        }
        // A question that starts a process would otherwise take a whole core from the servers that it waits for.
        let cost = RealClock.boot().since(asked);
        std::thread::park_timeout(cost.clamp(Duration::from_millis(5), Duration::from_millis(50)));
    }
}

/// A port that nobody listens on now, and that nobody in this process was given before: his server may be about to start.
pub fn free_port() -> io::Result<u16> {
    free_ports(&[0, 10_000])
}

/// A port from which the ports at these distances are free in that sense.
pub fn free_ports(distances: &[u16]) -> io::Result<u16> {
    use capstan_proto::env::{Random, RealRandom};
    static GIVEN: parking_lot::Mutex<BTreeSet<u16>> = parking_lot::Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock();
    for _ in 0..200 {
        let span = u64::from(PORTS.end - PORTS.start);
        let first = PORTS.start + (RealRandom.u64() % span) as u16;
        let ports = || distances.iter().map(|distance| first + distance);
        if ports().all(|port| !given.contains(&port) && try_port(port).is_ok()) {
            given.extend(ports());
            return Ok(first);
        }
    }
    Err(io::Error::other("no free port between 11000 and 22000"))
}

/// Binds without listening: a child that another thread starts just now keeps the socket for a moment, and one that listened
/// would keep the port's owner out.
fn try_port(port: u16) -> io::Result<()> {
    let socket = tokio::net::TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from(([127, 0, 0, 1], port)))
}

/// Whether no thread of a process runs: SIGSTOP takes its time, and the process goes on meanwhile.
#[must_use]
pub fn is_stopped(pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    let mut stats =
        threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    stats.all(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T')))
}

/// Our binary: `CAPSTAN_BIN`, else the one beside the test executable.
pub fn capstan_binary() -> io::Result<PathBuf> {
    if let Some(path) = std::env::var_os("CAPSTAN_BIN").filter(|p| !p.is_empty()) {
        return Ok(path.into());
    }
    let exe = std::env::current_exe()?;
    // A program lies in target/<profile> like capstan itself, a test in target/<profile>/deps.
    let mut beside = exe.ancestors().skip(1).take(2).map(|folder| folder.join("capstan"));
    beside.find(|path| path.is_file()).ok_or_else(|| {
        io::Error::other("no capstan binary: build it first (cargo build), or name it in CAPSTAN_BIN")
    })
}

/// A program on the PATH.
#[must_use]
pub fn on_path(program: impl AsRef<OsStr>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program.as_ref())).find(|file| file.is_file())
}

/// A node alone that owns every slot, with more settings of the caller's.
pub fn capstan_node(settings: &[&str]) -> io::Result<Server> {
    capstan_node_in(Path::new("data"), settings)
}

/// The same on a data folder that may outlive it. If it refuses to start, the error has its words.
pub fn capstan_node_in(dir: &Path, settings: &[&str]) -> io::Result<Server> {
    Server::start(&capstan_binary()?, |port, folder| {
        let (port, dir) = (port.to_string(), folder.join(dir).display().to_string());
        let fixed = ["node", "--port", &port, "--dir", &dir];
        fixed.iter().chain(settings).map(|s| (*s).to_owned()).collect()
    })
}

/// Redis without persistence, with more settings of the caller's.
pub fn redis_server(program: &Path, settings: &[&str]) -> io::Result<Server> {
    Server::start(program, |port, folder| {
        let (port, dir) = (port.to_string(), folder.display().to_string());
        let fixed =
            ["--port", &port, "--bind", "127.0.0.1", "--dir", &dir, "--save", "", "--appendonly", "no"];
        fixed.iter().chain(settings).map(|s| (*s).to_owned()).collect()
    })
}
