//! The cost of TLS compared with the faster of Redis and Valkey, and the cost of a user with key patterns
//! compared with the default user.

use super::applications::cpu_row;
use super::{CONNECTIONS, VALUE_BYTES, check, load};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::Engine;
use crate::proc::Cpu;
use crate::report::{Row, Topic};
use crate::servers::{Configuration, Kind, Server};
use capstan_testkit::ports::local;
use capstan_testkit::process::{free_port, run};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

const KEYS: u64 = 200_000;
/// Number of times that the servers alternate within a run.
const SLICES: u64 = 8;
/// Pipeline depth, operations per run, and the maximum ratio with TLS.
const DEPTHS: [(usize, u64, f64); 2] = [(1, 200_000, 0.9), (16, 1_000_000, 0.6)];
/// Maximum cost of a user with key patterns, as a ratio to the default user.
const PATTERNS_BOUND: f64 = 1.05;
/// The command that creates the restricted user. The benchmark's keys match the last pattern.
const USER: [&str; 9] =
    ["ACL", "SETUSER", "limited", "on", ">password", "+@all", "~session:*", "%R~config:*", "~key:*"];

const TLS: Topic = ("tls", "Server CPU per command over TLS, in µs");
const PATTERNS: Topic = ("patterns", "Capstan's CPU per command for a user with three key patterns, in µs");

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan first, then the others.
    pub(crate) kinds: &'a [&'a Kind],
    /// Capstan's binary, which makes the certificates.
    pub(crate) binary: &'a Path,
    /// Number of rounds in which the servers alternate.
    pub(crate) rounds: usize,
    /// Scale factor for the number of operations in each run.
    pub(crate) scale: f64,
}

impl Plan<'_> {
    /// Runs the parts that have `only` in their name.
    pub(crate) fn run(&self, only: &str) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let (mut configurations, mut rows) = (Vec::new(), Vec::new());
        if "tls".contains(only) {
            rows.extend(self.tls(&mut configurations)?);
        }
        if "patterns".contains(only) {
            rows.extend(self.patterns(&mut configurations)?);
        }
        Ok((configurations, rows))
    }

    /// Capstan is a standalone node here: `capstan dev --tls` has no plain port through which to load it.
    fn tls(&self, configurations: &mut Vec<Configuration>) -> io::Result<Vec<Row>> {
        let temp_dir = tempfile::tempdir()?;
        let dir = temp_dir.path().join("tls");
        let client = certificates(self.binary, &dir)?;
        let [cert, key, ca] =
            ["server.crt", "server.key", "ca.crt"].map(|name| dir.join(name).display().to_string());
        let (mut running, mut engines) = (Vec::new(), Vec::new());
        for kind in self.kinds {
            let port = free_port()?;
            let started = kind.alone().start_with(&[
                ("tls-port", &port.to_string()),
                ("tls-cert-file", &cert),
                ("tls-key-file", &key),
                ("tls-ca-cert-file", &ca),
                ("tls-auth-clients", "no"),
            ])?;
            load(&started.server, "key:", KEYS, VALUE_BYTES)?;
            configurations.push(started.server.configuration()?);
            engines.push(Engine::connect_with(local(port), CONNECTIONS, Some(&client))?);
            running.push(started);
        }
        let servers: Vec<&Server> = running.iter().map(|running| &running.server).collect();
        self.cells("TLS", TLS, &servers, &mut engines, None)
    }

    fn patterns(&self, configurations: &mut Vec<Configuration>) -> io::Result<Vec<Row>> {
        let running = self.kinds[0].start()?;
        let default = Server { name: "default user", ..running.server.clone() };
        let limited = Server { name: "with patterns", ..running.server.clone() };
        load(&default, "key:", KEYS, VALUE_BYTES)?;
        default.admin()?.ok(&USER)?;
        configurations.push(running.server.configuration()?);
        let mut engines =
            [Engine::connect(limited.address, CONNECTIONS)?, Engine::connect(default.address, CONNECTIONS)?];
        // Each connection gets one of these commands. The second shows that the patterns are in force.
        let mut on_each =
            |line| engines[0].closed(&mut Commands::like(line, Keys::Sequence(0), 0), 1, CONNECTIONS as u64);
        let (login, foreign) = (on_each("AUTH limited password")?.tally, on_each("GET foreign")?.tally);
        if [login.statuses, foreign.errors] != [CONNECTIONS as u64; 2] {
            return Err(io::Error::other(format!("AUTH gave {login:?}, and a foreign key {foreign:?}")));
        }
        self.cells("key patterns", PATTERNS, &[&limited, &default], &mut engines, Some(PATTERNS_BOUND))
    }

    /// SET and GET at each depth: the first side beside the cheapest other one.
    fn cells(
        &self,
        part: &str,
        topic: Topic,
        servers: &[&Server],
        engines: &mut [Engine],
        bound: Option<f64>,
    ) -> io::Result<Vec<Row>> {
        let mut rows = Vec::new();
        for verb in [CommandKind::Set, CommandKind::Get] {
            for (pipeline, ops, with_tls) in DEPTHS {
                let slice = ((ops as f64 * self.scale) as u64 / SLICES).max(1000);
                let mut figures = vec![vec![0.0; self.rounds]; servers.len()];
                for turn in 0..self.rounds * SLICES as usize {
                    for ((server, engine), figures) in servers.iter().zip(&mut *engines).zip(&mut figures) {
                        let keys = Keys::random(KEYS, turn as u64);
                        let mut commands = Commands::new(&[verb], "key:", keys, VALUE_BYTES);
                        let before = Cpu::of(server.pid)?;
                        check(server, verb, &engine.closed(&mut commands, pipeline, slice)?, VALUE_BYTES)?;
                        let micros = Cpu::of(server.pid)?.since(&before) as f64 / 1e3;
                        figures[turn / SLICES as usize] += micros / (slice * SLICES) as f64;
                    }
                }
                let name = format!("{part}: {} pipeline {pipeline}", verb.name());
                let row = cpu_row(name, servers, &figures, bound.or(Some(with_tls)));
                rows.push(row.captioned(topic, format!("{}, pipeline {pipeline}", verb.name())));
            }
        }
        Ok(rows)
    }
}

/// Makes certificates in a new directory, and the settings of a client that trusts them.
fn certificates(binary: &Path, dir: &Path) -> io::Result<Arc<ClientConfig>> {
    run(Command::new(binary).arg("certs").arg(dir))?;
    let mut roots = RootCertStore::empty();
    let ca = CertificateDer::from_pem_file(dir.join("ca.crt")).map_err(io::Error::other)?;
    roots.add(ca).map_err(io::Error::other)?;
    // Deprecated for its lack of post-quantum key exchange, which Capstan does not have either.
    #[allow(deprecated)]
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}
