//! Tests of replica migration, of past topologies, and of rolling restarts that run into trouble.

use super::servers::Servers;
use super::{addresses, list, node, shows_no_long_id, text};
use serde_json::{Value, json};

/// Starts a cluster at feature level 4 or above, with one replica per shard. A leftover node becomes an extra
/// replica.
pub(crate) fn formed(metas: u16, nodes: usize) -> Servers {
    let servers = Servers::start(metas, &vec!["127.0.0.1"; nodes]);
    servers.wait("all have registered", |all| addresses(all).len() == nodes);
    servers.wait("the level is raised", |all| all.json(&["topology"])["level"].as_u64() >= Some(4));
    let names = addresses(&servers);
    let create = ["create", "--replicas", "1", "--yes"].into_iter().chain(names.iter().map(String::as_str));
    servers.json(&create.collect::<Vec<_>>());
    servers
}

fn members<'a>(topology: &'a Value, shard: u64, role: &str) -> Vec<&'a str> {
    let there = list(&topology["nodes"]).iter().filter(|node| node["shard"] == shard && node["role"] == role);
    there.map(|node| text(&node["address"])).collect()
}

#[test]
#[ignore = "slow"]
fn an_orphaned_primary_gets_a_replica_and_the_cluster_shows_how_it_was_before() {
    let mut servers = formed(3, 5);
    servers.json(&["settings", "set", "cluster-node-timeout", "3000"]);
    // One key in each shard.
    assert_eq!([servers.set("bar", "1"), servers.set("foo", "2")], ["+OK"; 2]);
    let before = servers.json(&["topology"]);
    let version = text(&before["version"]);
    let (rich, poor) = if members(&before, 1, "replica").len() == 2 { (1, 2) } else { (2, 1) };
    let gone = members(&before, poor, "replica")[0];
    servers.stop_node(gone);
    servers.wait("another one has come", |all| members(&all.json(&["topology"]), poor, "replica").len() == 2);
    let after = servers.json(&["topology"]);
    let moved = members(&after, poor, "replica").into_iter().find(|node| *node != gone).expect("two");
    assert_eq!(members(&after, rich, "replica").len(), 1, "{after}");
    let (_, why, _) = servers.verb(&["why", moved]);
    assert!(
        why.contains(&format!("migrated from shard {rich}")) && why.contains("had no living replica"),
        "{why}"
    );
    servers.wait("it takes over", |all| {
        all.verb(&["failover", &poor.to_string(), "--to", moved]);
        members(&all.json(&["topology"]), poor, "primary") == [moved]
    });
    assert_eq!([servers.get("bar"), servers.get("foo")], ["1", "2"]);

    // The meta server that answers next has been restarted, and has not been the leader before.
    let next = servers.json(&["meta", "members"])["leader"].as_u64().expect("a number") as u16 % 3 + 1;
    servers.stop_meta(servers.meta_port(next));
    servers.meta(next, servers.meta_port(next), &["--join"]);
    servers.wait("it leads", |all| all.verb(&["meta", "transfer", &next.to_string()]).0 == 0);
    for then in [version, version.trim_start_matches("0.")] {
        assert_eq!(servers.json(&["topology", "--at", then]), before);
    }
    assert_eq!(servers.json(&["topology", "--at", text(&before["time"])])["shards"], before["shards"]);
    assert_eq!(servers.json(&["diff", version, version])["changes"], json!([]));
    let diff = servers.json(&["diff", version, text(&after["version"])]);
    let change = list(&diff["changes"]).iter().find(|change| change["name"] == moved).expect("it differs");
    assert!(change["from"]["shard"] == rich && change["to"]["shard"] == poor, "{diff}");
    for verb in [&["topology", "--at", version][..], &["diff", version], &["why", moved]] {
        shows_no_long_id(&servers, verb);
    }
    for (then, code, says) in
        [("1", 1, "oldest version"), ("99999", 1, "only reached"), ("soon", 2, "or a version such as")]
    {
        let (ended, _, err) = servers.verb(&["topology", "--at", then]);
        assert!(ended == code && err.contains(says), "{then}: {err}");
    }
}

#[test]
#[ignore = "slow"]
fn rolling_restart_waits_for_another_and_keeps_its_plan_after_a_crash() {
    let servers = formed(1, 2);
    assert_eq!(servers.set("hello", "world"), "+OK");
    // Commit a change, so that the topology's time is later than the start of every process.
    servers.json(&["settings", "set", "hold-limit", "5000"]);
    let topology = servers.json(&["topology"]);
    let restart = |more| ["rolling-restart", "--since", text(&topology["time"]), more];
    let (primary, replica) = (members(&topology, 1, "primary")[0], members(&topology, 1, "replica")[0]);
    let incarnation = |all: &Servers, address| node(&all.json(&["nodes"]), address)["incarnation"].clone();
    servers.kill_worker(replica);
    servers.wait("its next incarnation is healthy", |all| {
        incarnation(all, replica) == 2 && all.verb(&["status", "--check"]).0 == 0
    });

    let named =
        |all: Value| list(&all).iter().map(|one| text(&one["process"]).to_owned()).collect::<Vec<_>>();
    let shown = named(servers.json(&restart("--dry-run")));
    assert_eq!(
        shown,
        ["meta server 1".to_owned(), format!("data node {replica}"), format!("data node {primary}")]
    );
    let first = servers.spawn_subcommand(&restart("--yes"));
    assert!(first.line_with(" -> ").contains(&shown[0]));
    let second = servers.spawn_subcommand(&restart("--yes"));
    second.line_with("is under way");
    shown[1..].iter().for_each(|process| assert!(first.line_with(" -> ").contains(process)));
    first.line_with("3 processes were restarted");
    second.line_with("0 processes were restarted");
    assert_eq!([incarnation(&servers, primary), incarnation(&servers, replica)], [2, 3]);
    assert_eq!(servers.get("hello"), "world");
}
