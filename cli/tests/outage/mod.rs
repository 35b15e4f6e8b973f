//! Tests of what the subcommands show and allow while primaries have no grant.

mod reads;

use crate::past::formed;
use crate::servers::Servers;
use crate::{addresses, list, text};
use serde_json::Value;
use std::collections::BTreeSet;

/// Starts one shard, and waits until its replica is its witness. Returns the addresses of the primary and the
/// replica too.
fn witnessed_shard(metas: u16) -> (Servers, String, String) {
    let servers = formed(metas, 2);
    servers.wait("the replica is a witness", |all| {
        let shard = &all.json(&["shards"])[0];
        shard["witnesses"] == shard["replicas"]
    });
    let primary = text(&servers.json(&["shards"])[0]["primary_address"]).to_owned();
    let replica = addresses(&servers).into_iter().find(|address| *address != primary).expect("two nodes");
    (servers, primary, replica)
}

/// Returns the exit code and the JSON output of a subcommand that may fail.
fn report(servers: &Servers, line: &str) -> (i32, Value) {
    let (code, out, _) = servers.verb(&Vec::from_iter(line.split(' ').chain(["--json"])));
    (code, serde_json::from_str(&out).unwrap_or_default())
}

fn serves_on_promises(report: &Value, primary: &str) -> bool {
    let lease = &report["primaries"][0];
    lease["address"] == primary
        && lease["lease_source"] == "promises"
        && lease["on_promises_ms"].as_u64() > Some(0)
}

#[test]
#[ignore = "slow"]
fn status_and_check_show_that_a_shard_serves_without_the_meta_group() {
    let (mut servers, primary, replica) = witnessed_shard(3);
    let last = format!("--meta 127.0.0.1:{}", servers.meta_port(3));
    [1, 2].into_iter().for_each(|id| servers.stop_meta(servers.meta_port(id)));
    servers.wait("status finds the primary through the last meta server", |all| {
        let (code, status) = report(all, "status");
        code == 0 && status["slots"]["may_be_served"] == 16384 && serves_on_promises(&status, &primary)
    });
    servers.wait("check does too", |all| {
        let (code, check) = report(all, "check");
        code == 1 && check["wrong"][0]["kind"] == "no-quorum" && serves_on_promises(&check, &primary)
    });

    servers.stop_meta(servers.meta_port(3));
    let unanswered = format!("status {last} --timeout 1");
    let (code, out, err) = servers.verb(&Vec::from_iter(unanswered.split(' ')));
    assert!(code == 1 && out.is_empty(), "{code}: {out}");
    assert!(err.contains("may be serving on promises") && err.contains("--node"), "{err}");
    servers.wait("status finds the primary through its replica", |all| {
        let (code, status) = report(all, &format!("{unanswered} --node {replica}"));
        code == 1 && serves_on_promises(&status, &primary)
    });
}

#[test]
#[ignore = "slow"]
fn primary_that_vanishes_with_its_witness_is_lost_only_if_it_is_powered_off() {
    let (mut servers, primary, replica) = witnessed_shard(1);
    let (code, _, err) = servers.verb(&["lost", &primary, "--powered-off"]);
    assert!(code == 1 && err.contains("is not powered off"), "{err}");

    servers.lose_host(&replica);
    servers.lose_host(&primary);
    servers.wait("no witness confirms the fence", |all| {
        let (code, _, err) = all.verb(&["lost", &primary]);
        assert_eq!(code, 1, "{err}");
        err.contains("NOWITNESS") && err.contains("--powered-off")
    });
    let (_, check) = report(&servers, "check");
    assert!(list(&check["wrong"]).iter().any(|found| found["kind"] == "may-be-serving"), "{check}");
    servers.json(&["lost", &primary, "--powered-off"]);
    assert_eq!(servers.json(&["shards"])[0]["may_be_serving"], false);
}

#[test]
#[ignore = "slow"]
fn open_port_of_a_lost_primary_is_accepted_only_as_a_proxy() {
    let (mut servers, primary, replica) = witnessed_shard(1);
    let stated = ["lost", &primary, "--powered-off", "--behind-proxy"];
    let (code, _, err) = servers.verb(&stated);
    assert!(code == 1 && err.contains("it still answers"), "{err}");

    servers.lose_host(&replica);
    servers.lose_host(&primary);
    let _proxy = std::net::TcpListener::bind(&primary).expect("the primary's port is free");
    servers.wait("the open port is reported", |all| {
        let (code, _, err) = all.verb(&stated[..3]);
        assert_eq!(code, 1, "{err}");
        err.contains("add --behind-proxy")
    });
    servers.wait("the statement is accepted", |all| all.verb(&stated).0 == 0);
}

#[test]
#[ignore = "slow"]
fn adoption_leaves_out_a_primary_and_its_witness_only_if_they_are_powered_off() {
    let (mut servers, primary, replica) = witnessed_shard(1);
    let spare = servers.node("127.0.0.1");
    servers.wait("the spare knows the cluster", |all| {
        let version = |node: &Value| text(&node["version"]).to_owned();
        let versions = BTreeSet::from_iter(list(&all.json(&["nodes"])).iter().map(version));
        addresses(all).contains(&spare) && versions.len() == 1
    });
    servers.lose_metas();
    servers.found(1);
    let without = format!("{primary},{replica}");
    let adopt = ["adopt", &spare, "--without", &without, "--yes"];
    let stated = [&adopt[..], &["--powered-off"]].concat();
    servers.wait("the statement is required", |all| {
        let (code, _, err) = all.verb(&adopt);
        assert_eq!(code, 1, "{err}");
        err.contains("add --powered-off")
    });
    let (code, _, err) = servers.verb(&stated);
    assert!(code == 1 && err.contains("is not powered off"), "{err}");

    servers.lose_host(&replica);
    servers.lose_host(&primary);
    assert_eq!(servers.json(&stated)["adopted"][0], spare);
}
