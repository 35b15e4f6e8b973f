//! Each meta server in turn restarts at a new address while its name still resolves to the old one, as in a
//! rolling restart on Kubernetes with a caching name server.
//!
//! `CAPSTAN_STALE_SECONDS` sets how long each name stays stale.

use crate::site::{HOSTS, META, PASSWORD, Site, capstan, eventually, on_the_bed};
use capstan_jepsen::hosts::address;
use capstan_tests::process::wait_until;
use capstan_tests::wire::Wire;
use serde_json::Value;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

const BEFORE: [u8; 3] = [11, 12, 13];
const AFTER: [u8; 3] = [21, 22, 23];
/// The hosts of the data nodes, which stay where they are.
const DATA_HOSTS: [(&str, u8); 2] = [("four", 14), ("five", 15)];
/// How long a name stays stale after the leader has found the server, which takes a few election timeouts.
const STALE_SECONDS_DEFAULT: u64 = 2;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

fn start_meta(site: &mut Site, index: usize) {
    let peers = "1@one:7050,2@two:7050,3@three:7050";
    site.start(HOSTS[index], "meta", &format!("meta --bind 0.0.0.0 --id {} --peers {peers}", index + 1));
}

/// Returns the id and the term of the leader, once it has a quorum and reaches all three members.
#[track_caller]
fn leadership_when_all_are_reached() -> (u64, u64) {
    eventually("all meta servers are reached", || {
        let (said, group) = members(META)?;
        let members = group["members"].as_array().expect("a list");
        let is_whole = members.iter().filter(|it| it["reachable"] == true).count() == HOSTS.len();
        leadership(&group).filter(|_| is_whole).ok_or(said)
    })
}

fn members(meta: &str) -> Result<(String, Value), String> {
    let said = capstan(meta, "meta members --json")?;
    let group = serde_json::from_str(&said).expect("JSON");
    Ok((said, group))
}

fn leadership(group: &Value) -> Option<(u64, u64)> {
    group["leader"].as_u64().zip(group["term"].as_u64()).filter(|_| group["quorum"] == true)
}

/// Returns a connection to the primary.
fn connect_to_primary() -> Wire {
    let connect = |number| {
        let mut wire = Wire::connect((address(number), 7000).into()).ok()?;
        wire.tell(&format!("AUTH {PASSWORD}")).ok()?;
        (wire.tell("SET key value").ok()? == "+OK").then_some(wire)
    };
    eventually("a node accepts writes", || {
        DATA_HOSTS.into_iter().find_map(|(_, number)| connect(number)).ok_or_else(String::new)
    })
}

/// Writes without retries until the sender of `stop` is dropped. Returns the number of writes, or the first
/// reply that is not `OK`.
fn write_until(mut primary: Wire, stop: &Receiver<()>) -> Result<usize, String> {
    let mut writes = 0;
    while stop.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        match primary.tell("SET key value") {
            Ok(reply) if reply == "+OK" => writes += 1,
            other => return Err(format!("{other:?} after {writes} writes")),
        }
    }
    Ok(writes)
}

/// Restarts each meta server at its new address, and checks that only the loss of the leader's own host
/// changes the leader or the term.
fn restart_in_turn(site: &mut Site, stale_for: Duration) {
    for (index, host) in HOSTS.into_iter().enumerate() {
        let (id, other) = (index as u64 + 1, format!("{}:7050", HOSTS[(index + 1) % HOSTS.len()]));
        let mut expected = leadership_when_all_are_reached();
        site.kill(&[host]);
        if expected.0 == id {
            expected = eventually("another server leads", || {
                let (said, group) = members(&other)?;
                leadership(&group).filter(|(leader, _)| *leader != id).ok_or(said)
            });
        }
        site.bed.boot(host, address(AFTER[index])).expect("it boots");
        site.bed.resolve(host, Some(address(BEFORE[index]))).expect("a hosts file");
        start_meta(site, index);
        let learned = format!("is reached at {}:7050", address(AFTER[index]));
        site.await_log(HOSTS[expected.0 as usize - 1], "meta", &learned, 1);
        assert_eq!(leadership_when_all_are_reached(), expected, "while the name of {host} is stale");
        // The name stays stale for this long, whatever happens.
        wait_until(stale_for, || false);
        site.bed.resolve(host, Some(address(AFTER[index]))).expect("a hosts file");
        assert_eq!(leadership_when_all_are_reached(), expected, "after the restart of {host}");
    }
}

#[test]
#[ignore = "needs user namespaces and redis-cli"]
fn meta_servers_restart_at_new_addresses_unnoticed() {
    on_the_bed("stale_names::meta_servers_restart_at_new_addresses_unnoticed", |site| {
        let seconds = std::env::var("CAPSTAN_STALE_SECONDS").map(|it| it.parse().expect("a number"));
        let stale_for = Duration::from_secs(seconds.unwrap_or(STALE_SECONDS_DEFAULT));
        site.boot(BEFORE);
        (0..HOSTS.len()).for_each(|index| start_meta(site, index));
        for (host, number) in DATA_HOSTS {
            site.bed.boot(host, address(number)).expect("it boots");
            site.start(host, "node", &format!("node --bind 0.0.0.0 --port 7000 --dir node --meta {META}"));
        }
        eventually("the cluster is made", || capstan(META, "create four:7000 five:7000 --replicas 1 --yes"));
        let (primary, (writing, stop)) = (connect_to_primary(), mpsc::channel());
        let client = std::thread::spawn(move || write_until(primary, &stop));
        restart_in_turn(site, stale_for);
        drop(writing);
        assert!(client.join().expect("no panic").expect("no client sees an error") > 0);
    });
}
