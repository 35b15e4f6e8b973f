//! TLS on every port, with real processes, `redis-cli --tls`, and certificates from `capstan certs`, rcgen
//! and OpenSSL.

mod certificates;
mod clients;
mod clusters;
mod redis_rs;
mod roles;

use capstan_io::tls::{ClientOptions, Connector};
use capstan_jepsen::resp::Decoder;
use capstan_proto::env::Stream;
use capstan_testkit::needs;
use capstan_tests::admin::run;
use capstan_tests::fleet::Fleet;
use capstan_tests::ports::{free_ports, local};
use capstan_tests::process::capstan;
use capstan_tests::wait::{LIMIT, until};
use capstan_tests::wire::{Value, encode};
use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;

/// Fails the test unless a `redis-cli` with TLS is on the PATH.
fn require_redis_cli() {
    let (_, out, err) = run(Command::new(needs::program("redis-cli")).arg("--help"));
    if !(out + &err).contains("--tls") {
        needs::missing("a redis-cli that is built with TLS");
    }
}

/// A directory with the files of `capstan certs`.
struct Certs(PathBuf);

impl Certs {
    fn make(dir: PathBuf, flags: &[&str]) -> Self {
        let (code, _, err) = run(capstan(&["certs"]).arg(&dir).args(flags));
        assert_eq!(code, 0, "{err}");
        Self(dir)
    }

    fn file(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// For servers and admin subcommands.
    fn flags(&self) -> [String; 3] {
        [("cert", "server.crt"), ("key", "server.key"), ("ca-cert", "ca.crt")]
            .map(|(setting, name)| format!("--tls-{setting}-file={}", self.file(name)))
    }

    fn options(&self) -> ClientOptions {
        let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|name| Some(self.0.join(name)));
        ClientOptions { ca, cert, key, ..ClientOptions::default() }
    }

    /// Whether `redis-cli --tls` ended well, and what it printed.
    fn redis_cli(&self, line: &str) -> (bool, String) {
        let mut command = Command::new("redis-cli");
        command.args(["--tls", "--cacert", &self.file("ca.crt")]);
        command.args(["--cert", &self.file("client.crt"), "--key", &self.file("client.key")]);
        let (code, out, err) = run(command.args(line.split(' ')));
        (code == 0, (out + &err).trim().to_owned())
    }

    /// What the node on this port answers to redis-cli.
    fn ask(&self, port: u16, line: &str) -> String {
        self.redis_cli(&format!("-p {port} {line}")).1
    }

    fn copy_to(&self, dir: &Path, names: &[&str]) {
        names.iter().for_each(|name| _ = std::fs::copy(self.0.join(name), dir.join(name)).expect("a copy"));
    }
}

/// Starts a standalone node named `node` that has only a TLS port, and returns that.
fn standalone(fleet: &mut Fleet, certs: &Certs, flags: &[&str]) -> u16 {
    let port = free_ports(&[0]).expect("a port");
    let ports = ["node", "--port=0", &format!("--tls-port={port}")];
    fleet.start("node", capstan(&ports).args(certs.flags()).args(flags));
    until("the node listens", || TcpStream::connect(local(port)).is_ok());
    port
}

/// A blocking TLS connection.
struct Secure {
    stream: Stream,
    decoder: Decoder,
    runtime: Runtime,
}

impl Secure {
    fn connect(port: u16, options: &ClientOptions) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let connector = Connector::new(options).map_err(io::Error::other)?;
        let stream = within(&runtime, connector.connect(&local(port).to_string()))?;
        Ok(Self { stream, decoder: Decoder::default(), runtime })
    }

    fn send(&mut self, bytes: &[u8]) {
        within(&self.runtime, self.stream.write_all(bytes)).expect("it is sent");
    }

    fn value(&mut self) -> io::Result<Value> {
        loop {
            if let Some(value) = self.decoder.decode().map_err(io::Error::other)? {
                return Ok(value);
            }
            let mut chunk = [0; 16 << 10];
            match within(&self.runtime, self.stream.read(&mut chunk))? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                len => self.decoder.feed(&chunk[..len]),
            }
        }
    }

    fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Value {
        self.send(&encode(args));
        self.value().expect("a reply")
    }

    /// Why a client is not served.
    fn refusal(port: u16, options: &ClientOptions) -> String {
        let first = Self::connect(port, options).and_then(|mut it| it.value());
        first.expect_err("it is refused").to_string()
    }
}

fn within<T>(runtime: &Runtime, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    runtime.block_on(async { tokio::time::timeout(LIMIT, step).await? })
}

#[track_caller]
fn assert_says(text: &str, part: &str) {
    assert!(text.contains(part), "no '{part}' in:\n{text}");
}
