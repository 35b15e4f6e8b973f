//! How long slots are silent after a host is lost, on the test bed of hosts.
//!
//! Three hosts run `capstan machine`, so each has a meta server, a primary and a replica. One host loses its
//! link and then its power: its packets are dropped, and nothing reports an exit. One client for each shard
//! writes throughout, and the figure is the longest time that any of them went without an acknowledgement.

use super::cluster::Primary;
use crate::admin::Admin;
use crate::engine::{now, pause};
use crate::launch::say;
use crate::report::Row;
use crate::servers::{POLL_TIMEOUT, READY_TIMEOUT};
use capstan_jepsen::hosts::{self, TestBed};
use capstan_testkit::process::stdout_of;
use capstan_testkit::wait::try_until;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::park_timeout;
use std::time::Duration;

/// The hosts' names, and the last bytes of their addresses.
const HOSTS: [(&str, u8); 3] = [("one", 11), ("two", 12), ("three", 13)];
const META: &str = "one:7050,two:7050,three:7050";
/// The file is on the test bed's own `/run`, which all hosts share.
const SECRET_FILE: &str = "/run/secret";
const PASSWORD: &str = "benchmark";
const LEASE_MS: &str = "1000";
/// How long the clients write before the loss. By then the replicas are in sync, and the longer leases
/// from before feature level 7 have expired.
const BEFORE_LOSS: Duration = Duration::from_secs(7);
/// How long the clients write after the loss. A longer silence is reported as this long.
const AFTER_LOSS: Duration = Duration::from_secs(8);
/// A client tries the next node after this time. The figures can be too high by as much.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(50);
/// The pause between two writes of a client.
const WRITE_PAUSE: Duration = Duration::from_millis(5);

/// The role of the meta server on the lost host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lost {
    Follower,
    Leader,
}

/// Runs this program again with the same arguments, in the namespaces that a test bed needs. Returns whether
/// it reached its targets.
pub(super) fn run_again_isolated() -> io::Result<bool> {
    if let Some(why) = hosts::unavailable() {
        return Err(io::Error::other(why));
    }
    let mut itself = hosts::isolated(std::env::current_exe()?);
    itself.args(std::env::args_os().skip(1));
    let status =
        itself.envs([("CAPSTAN_SECRET_FILE", SECRET_FILE), ("CAPSTAN_REQUIREPASS", PASSWORD)]).status()?;
    match status.code() {
        Some(0) => Ok(true),
        Some(1) => Ok(false),
        Some(_) | None => Err(io::Error::other(format!("the run on the test bed ended with {status}"))),
    }
}

/// Loses a host of a new cluster `rounds` times without the meta leader, and as often with it.
pub(super) fn run(binary: &Path, rounds: usize) -> io::Result<Vec<Row>> {
    std::fs::write(SECRET_FILE, "the secret of this benchmark")?;
    std::fs::set_permissions(SECRET_FILE, PermissionsExt::from_mode(0o600))?;
    let (mut bed, mut rows) = (TestBed::new()?, Vec::new());
    let cases =
        [(Lost::Follower, "lost host", 1500.0), (Lost::Leader, "lost host of the meta leader", 2300.0)];
    for (lost, name, bound_ms) in cases {
        let mut silences = Vec::new();
        for round in 1..=rounds {
            let silence_ms = lose_a_host(&mut bed, binary, lost)?;
            say(format!("round {round}: {name}: silent for {silence_ms:.0} ms"));
            silences.push(silence_ms);
        }
        let longest =
            Row::single(name.to_owned(), "ms of silence", silences.iter().copied().fold(0.0, f64::max));
        let median = Row { capstan: silences, bound: Some(bound_ms), ..longest.clone() };
        let topic = ("silence", "Time without an acknowledged write after a host is lost, in ms");
        rows.push(median.captioned(topic, format!("{name}: median")));
        rows.push(
            Row { name: format!("{name}, longest"), ..longest }.captioned(topic, format!("{name}: longest")),
        );
    }
    Ok(rows)
}

/// Starts a cluster, loses one host under writes, and removes the cluster. Returns the longest silence in
/// milliseconds.
fn lose_a_host(bed: &mut TestBed, binary: &Path, lost: Lost) -> io::Result<f64> {
    let primaries = start_cluster(bed, binary)?;
    let stop = AtomicBool::new(false);
    let (victim, silence_ns) = std::thread::scope(|scope| {
        let clients = Vec::from_iter(primaries.iter().map(|primary| scope.spawn(|| write(primary, &stop))));
        pause(BEFORE_LOSS);
        let victim = choose_host(binary, lost).and_then(|host| bed.kill(host).map(|()| host));
        pause(AFTER_LOSS);
        stop.store(true, Relaxed);
        (victim, clients.into_iter().map(|client| client.join().unwrap_or(u64::MAX)).max())
    });
    let victim = victim?;
    for (host, _) in HOSTS {
        if host != victim {
            bed.kill(host)?;
        }
        std::fs::remove_dir_all(bed.dir(host))?;
    }
    Ok(silence_ns.unwrap_or(u64::MAX) as f64 / 1e6)
}

/// Boots the hosts and waits until their cluster is healthy. Returns its primaries, one on each host.
fn start_cluster(bed: &mut TestBed, binary: &Path) -> io::Result<Vec<Primary>> {
    HOSTS.into_iter().try_for_each(|(host, number)| bed.boot(host, hosts::address(number)))?;
    for (host, _) in HOSTS {
        let mut machine = bed.command(host, binary)?;
        bed.start(host, machine.args(["machine", "one,two,three"]), "machine.log")?;
    }
    try_until(READY_TIMEOUT, "a healthy cluster", || {
        capstan(binary, &["check", "--strict"])?;
        capstan(binary, &["settings", "set", "cluster-node-timeout", LEASE_MS])?;
        let mut admin = connect(nodes()[0], POLL_TIMEOUT)?;
        let (lease, primaries) =
            (admin.call(&["CONFIG", "GET", "cluster-node-timeout"])?, Primary::all(&mut admin)?);
        if lease.items().and_then(|items| items.last()?.text()).as_deref() != Some(LEASE_MS) {
            return Err(io::Error::other(format!("the lease is not {LEASE_MS} ms: {lease:?}")));
        }
        match nodes().iter().all(|node| primaries.iter().any(|it| it.address.ip() == node.ip())) {
            true => Ok(primaries),
            false => Err(io::Error::other(format!("a host has no primary: {primaries:?}"))),
        }
    })
}

/// Returns a host whose meta server has the role `lost`.
fn choose_host(binary: &Path, lost: Lost) -> io::Result<&'static str> {
    let shown: serde_json::Value = serde_json::from_str(&capstan(binary, &["meta", "members", "--json"])?)?;
    let members = shown["members"].as_array().into_iter().flatten();
    let mut wanted = members.filter(|member| (member["id"] == shown["leader"]) == (lost == Lost::Leader));
    let name = wanted.next().and_then(|member| member["address"].as_str()?.split(':').next());
    let host = HOSTS.into_iter().map(|(host, _)| host).find(|host| Some(*host) == name);
    host.ok_or_else(|| io::Error::other(format!("no host has a meta server in the role {lost:?}: {shown}")))
}

/// Runs a subcommand, and returns its output if it succeeds.
fn capstan(binary: &Path, args: &[&str]) -> io::Result<String> {
    stdout_of("capstan", Command::new(binary).args(args).env("CAPSTAN_META", META).output())
}

/// Returns the address of one data node on each host.
fn nodes() -> [SocketAddr; 3] {
    HOSTS.map(|(_, number)| (hosts::address(number), 7000).into())
}

fn connect(node: SocketAddr, timeout: Duration) -> io::Result<Admin> {
    let mut admin = Admin::patient(node, timeout)?;
    admin.ok(&["AUTH", PASSWORD]).map(|()| admin)
}

/// Increments a key of `primary`'s shard until `stop` is set, following redirects and trying other nodes
/// after a failure. Returns the longest time without an acknowledgement, in nanoseconds.
fn write(primary: &Primary, stop: &AtomicBool) -> u64 {
    let key = primary.own_key();
    let (mut node, mut others, mut link) = (primary.address, nodes().into_iter().cycle(), None);
    let (mut acknowledged, mut longest) = (now(), 0);
    while !stop.load(Relaxed) {
        let reply = link.take().map_or_else(|| connect(node, CLIENT_TIMEOUT), Ok).and_then(|mut admin| {
            let reply = admin.call(&["INCR", &key])?;
            Ok((admin, reply.error()))
        });
        match reply {
            Ok((admin, None)) => {
                longest = longest.max(now() - acknowledged);
                (acknowledged, link) = (now(), Some(admin));
            }
            Ok((admin, Some(error))) => match redirect(&error) {
                Some(owner) => node = owner,
                None => link = Some(admin),
            },
            Err(_) => {
                let failed = node.ip();
                node = others.find(|other| other.ip() != failed).unwrap_or(node);
            }
        }
        park_timeout(WRITE_PAUSE);
    }
    longest.max(now() - acknowledged)
}

/// Returns the address in a MOVED error.
fn redirect(error: &str) -> Option<SocketAddr> {
    error.strip_prefix("MOVED ")?.split_once(' ')?.1.parse().ok()
}
