//! SeaweedFS as an S3 server on loopback, and a proxy in front of it that can fail requests.

use capstan_testkit::ports::{free_port, local};
use capstan_testkit::process::{Process, on_path};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

/// The paths that show whether the S3 port and the filer are ready.
const STATUS: &str = "/status";
const READY: &str = "/ready";
pub(super) const KEY_ID: &str = "the-key-id";
pub(super) const SECRET_KEY: &str = "the-secret-key";
const START_LIMIT: Duration = Duration::from_secs(90);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(5);

/// Has one empty bucket, `backups`.
pub(super) struct S3Server {
    _process: Process,
    _dir: tempfile::TempDir,
    pub(super) port: u16,
    /// The port of the filer, which shows the buckets as directories and needs no signature.
    filer: u16,
    /// The sockets that the server creates outside its directory, and leaves behind when it is killed.
    sockets: Vec<String>,
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.sockets.iter().for_each(|path| drop(std::fs::remove_file(path)));
    }
}

/// `.ci/setup` installs it beside the newer servers.
fn weed() -> Option<PathBuf> {
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    let target = target.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"));
    Some(target.join("newer/seaweedfs/bin/weed")).filter(|it| it.is_file()).or_else(|| on_path("weed"))
}

fn http(port: u16, method: &str, path: &str, body: &[u8]) -> io::Result<Vec<u8>> {
    let (mut stream, mut reply) = (TcpStream::connect(local(port))?, Vec::new());
    // A server that is still starting may never answer a request.
    stream.set_read_timeout(Some(if [STATUS, READY].contains(&path) {
        ATTEMPT_LIMIT
    } else {
        START_LIMIT
    }))?;
    write!(
        stream,
        "{method} {path} HTTP/1.0\r\nAccept: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )?;
    stream.write_all(body)?;
    stream.read_to_end(&mut reply)?;
    match reply.windows(4).position(|it| it == b"\r\n\r\n") {
        Some(end) if reply.get(9) == Some(&b'2') => Ok(reply.split_off(end + 4)),
        _ => Err(io::Error::other(format!("{method} {path}: {}", String::from_utf8_lossy(&reply)))),
    }
}

impl S3Server {
    pub(super) fn start() -> Self {
        let Some(program) = weed() else {
            capstan_testkit::needs::missing("SeaweedFS, from .ci/setup or as weed on the PATH")
        };
        let dir = tempfile::tempdir().expect("a directory");
        let credentials = serde_json::json!([{ "accessKey": KEY_ID, "secretKey": SECRET_KEY }]);
        let users = serde_json::json!({ "identities": [{ "name": "test", "credentials": credentials, "actions": ["Admin"] }] });
        std::fs::write(dir.path().join("users.json"), users.to_string()).expect("a file");
        let mut command = Command::new(program);
        command.current_dir(&dir).env_clear().args([
            "-logtostderr",
            "server",
            "-dir=.",
            "-s3",
            "-s3.config=users.json",
        ]);
        command.args([
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
            "-master.peers=none",
        ]);
        command.args(["-volume.max=64", "-master.volumeSizeLimitMB=1024", "-volume.minFreeSpace=0"]);
        command.args(["-s3.port.iceberg=0", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        let mut sockets = Vec::new();
        let [_, _, filer, port] = ["master", "volume", "filer", "s3"].map(|part| {
            let [port, grpc] = [(); 2].map(|()| free_port().expect("a port"));
            command.args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={grpc}")]);
            sockets.push(format!("/tmp/seaweedfs-{part}-grpc-{grpc}.sock"));
            port
        });
        let mut process = Process::logged(&mut command, dir.path().join("log")).expect("weed runs");
        let ready = process.await_ready(START_LIMIT, |_| {
            http(port, "GET", STATUS, &[])?;
            // This also waits for the volume server.
            http(filer, "PUT", READY, &[0; 4096])
        });
        ready.and_then(|_| http(filer, "POST", "/buckets/backups/", &[])).expect("SeaweedFS starts");
        Self { _process: process, _dir: dir, port, filer, sockets }
    }

    pub(super) fn get(&self, key: &str) -> Option<Vec<u8>> {
        http(self.filer, "GET", &format!("/buckets/backups/{key}"), &[]).ok()
    }

    pub(super) fn put(&self, key: &str, contents: &[u8]) {
        http(self.filer, "PUT", &format!("/buckets/backups/{key}"), contents).expect("it is stored");
    }

    /// Returns the number of multipart uploads that are neither completed nor aborted.
    pub(super) fn open_uploads(&self) -> usize {
        let listing =
            self.get(".uploads/").and_then(|it| serde_json::from_slice::<serde_json::Value>(&it).ok());
        listing.and_then(|it| it["Entries"].as_array().map(Vec::len)).unwrap_or(0)
    }
}

/// What the proxy does to requests that transfer a part or a range.
#[derive(Default)]
pub(super) struct Faults {
    /// Such requests get no reply.
    pub(super) stall: AtomicBool,
    /// The number of such requests that are still to be answered with an error.
    pub(super) failures: AtomicU32,
}

/// Starts a proxy to `server`, and returns its port.
pub(super) fn proxy(server: u16, faults: &Arc<Faults>) -> u16 {
    let (listener, faults) = (TcpListener::bind(local(0)).expect("a port"), Arc::clone(faults));
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let faults = Arc::clone(&faults);
            std::thread::spawn(move || forward(client, server, &faults));
        }
    });
    port
}

fn forward(mut client: TcpStream, server: u16, faults: &Faults) -> io::Result<()> {
    let mut upstream = TcpStream::connect(local(server))?;
    let (mut replies, mut back) = (upstream.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || io::copy(&mut replies, &mut back).and_then(|_| back.shutdown(Shutdown::Both)));
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = client.read(&mut buffer) {
        let head = String::from_utf8_lossy(&buffer[..length.min(1024)]);
        let is_transfer = head.contains("partNumber=") || head.contains("range: bytes=");
        let fails =
            is_transfer && faults.failures.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok();
        if fails {
            client.write_all(b"HTTP/1.1 503 Slow Down\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")?;
        }
        if fails || is_transfer && faults.stall.load(SeqCst) {
            let _ = io::copy(&mut client, &mut io::sink());
            break;
        }
        upstream.write_all(&buffer[..length])?;
    }
    upstream.shutdown(Shutdown::Both)
}
