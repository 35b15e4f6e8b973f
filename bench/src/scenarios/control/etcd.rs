//! Three etcd members with default settings and six watchers of one key, used through etcd's HTTP gateway.

use crate::servers::{Configuration, READY_TIMEOUT, spawn, words};
use capstan_testkit::newer;
use capstan_testkit::ports::{PEER_OFFSET, free_port, local};
use capstan_testkit::process::{Server, on_path};
use capstan_testkit::wait::try_until;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

const MEMBERS: usize = 3;
/// As many as the data nodes that watch Capstan's meta group.
const WATCHERS: usize = 6;
/// The requests. `c2xvdA==` is `slot` in Base64.
const PUT: &str = r#"{"key":"c2xvdA==","value":"c2xvdA=="}"#;
const WATCH: &str = r#"{"create_request":{"key":"c2xvdA=="}}"#;

/// A running etcd cluster.
pub(super) struct Etcd {
    pub(super) configuration: Configuration,
    /// The connection to the leader, to which a data node of Capstan sends its changes too.
    leader: Gateway,
    puts: usize,
    /// The number of puts that the watchers have received, in total.
    watched: Arc<AtomicUsize>,
    _members: Vec<Server>,
}

/// Returns `ETCD_BIN/etcd`, or the etcd that `.ci/setup bench` installs, or the one on the PATH.
fn binary() -> io::Result<PathBuf> {
    let installed = newer::directory("etcd", "ETCD_BIN").join("etcd");
    let found = std::fs::canonicalize(installed).ok().or_else(|| on_path("etcd"));
    found.ok_or_else(|| io::Error::other("etcd is not installed: run `.ci/setup bench`, or set ETCD_BIN"))
}

impl Etcd {
    pub(super) fn start() -> io::Result<Self> {
        let (binary, ports) =
            (binary()?, (0..MEMBERS).map(|_| free_port()).collect::<io::Result<Vec<u16>>>()?);
        let peer = |port: &u16| format!("http://{}", local(port + PEER_OFFSET));
        let all = Vec::from_iter(ports.iter().map(|port| format!("{port}={}", peer(port)))).join(",");
        let mut members = Vec::new();
        for port in &ports {
            let (client, peer) = (format!("http://{}", local(*port)), peer(port));
            let flags = format!(
                "--name {port} --data-dir data --initial-cluster {all} \
                 --listen-client-urls {client} --advertise-client-urls {client} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            );
            members.push(spawn(*port, |_| words(&binary, &flags))?);
        }
        let (leader, version) = members[0].await_ready(READY_TIMEOUT, || find_leader(&ports))?;
        let watched = Arc::new(AtomicUsize::new(0));
        for port in ports.iter().cycle().take(WATCHERS) {
            Gateway::connect(*port)?.watch(Arc::clone(&watched))?;
        }
        let (name, command) = ("etcd".to_owned(), members[0].line());
        let configuration = Configuration { name, version, profile: None, command, settings: Vec::new() };
        Ok(Self { configuration, leader, puts: 0, watched, _members: members })
    }

    /// Writes the watched key, and returns once that is committed.
    pub(super) fn put(&mut self) -> io::Result<()> {
        self.puts += 1;
        self.leader.call("kv/put", PUT).map(drop)
    }

    /// Fails unless every watcher receives every put.
    pub(super) fn check_watchers(&self) -> io::Result<()> {
        try_until(READY_TIMEOUT, "every put at etcd's watchers", || match self.watched.load(Relaxed) {
            count if count == WATCHERS * self.puts => Ok(()),
            count => Err(io::Error::other(format!("{count} events for {} puts", self.puts))),
        })
    }
}

/// Returns a connection to the member that leads, and its version.
fn find_leader(ports: &[u16]) -> io::Result<(Gateway, String)> {
    for port in ports {
        let mut member = Gateway::connect(*port)?;
        let status: serde_json::Value = serde_json::from_slice(&member.call("maintenance/status", "{}")?)?;
        if status["leader"].is_string() && status["leader"] == status["header"]["member_id"] {
            return Ok((member, status["version"].as_str().unwrap_or_default().to_owned()));
        }
    }
    Err(io::Error::other("etcd has no leader"))
}

/// An HTTP/1.1 connection to the JSON gateway of one member.
struct Gateway(BufReader<TcpStream>);

impl Gateway {
    fn connect(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(local(port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READY_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a request and reads the head of the response. Returns its `Content-Length`, if it has one.
    fn post(&mut self, route: &str, body: &str) -> io::Result<Option<usize>> {
        let head = format!("POST /v3/{route} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {}", body.len());
        self.0.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        let (status, mut length) = (self.line()?, None);
        if !status.starts_with("HTTP/1.1 200") {
            return Err(io::Error::other(format!("etcd answered {route} with {status}")));
        }
        loop {
            match self.line()?.as_str() {
                "" => return Ok(length),
                header => length = length.or_else(|| header.strip_prefix("Content-Length: ")?.parse().ok()),
            }
        }
    }

    /// Returns the next line, without its ending.
    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.0.read_line(&mut line)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.trim_end().to_owned()),
        }
    }

    /// Sends a request and returns the body of the response.
    fn call(&mut self, route: &str, body: &str) -> io::Result<Vec<u8>> {
        let length = self.post(route, body)?;
        let mut body = vec![0; length.ok_or_else(|| io::Error::other("etcd sent no Content-Length"))?];
        self.0.read_exact(&mut body).map(|()| body)
    }

    /// Watches the key, and counts its events in `watched` on a thread that ends with the member.
    fn watch(mut self, watched: Arc<AtomicUsize>) -> io::Result<()> {
        self.post("watch", WATCH)?;
        while !self.line()?.contains(r#""created":true"#) {}
        self.0.get_ref().set_read_timeout(None)?;
        std::thread::spawn(move || {
            while let Ok(line) = self.line() {
                watched.fetch_add(line.matches("mod_revision").count(), Relaxed);
            }
        });
        Ok(())
    }
}
