//! Tests of the `capstan` binary, with real servers and files. This file has those of the subcommands that
//! create and restart a whole cluster.

mod command_line;
mod config_files;
mod dev;
mod first_run;
mod gateway;
mod hosts;
mod joining;
mod lifecycle;
mod log;
mod logins;
mod memory;
mod next_start;
mod node_settings;
// Disk faults can be injected only in a debug build.
#[cfg(debug_assertions)]
mod refusals;
mod settings;
mod terminal;

mod manners;
mod outage;
mod past;
mod released_api;
mod reshape;
mod servers;
mod stored;
mod wanted_settings;
mod wanted_wal;
mod watching;

use serde_json::Value;
use servers::Servers;

/// Three machines of two nodes each.
const MACHINES: [&str; 6] = ["127.0.0.1", "127.0.0.1", "127.0.0.2", "127.0.0.2", "127.0.0.3", "127.0.0.3"];

fn list(value: &Value) -> &Vec<Value> {
    value.as_array().unwrap_or_else(|| panic!("a list: {value}"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("a text: {value}"))
}

fn addresses(servers: &Servers) -> Vec<String> {
    let nodes = servers.json(&["nodes"]);
    let mut all: Vec<String> = list(&nodes).iter().map(|node| text(&node["address"]).to_owned()).collect();
    all.sort();
    all
}

fn machine(address: &Value) -> &str {
    text(address).rsplit_once(':').expect("host and port").0
}

fn node<'a>(nodes: &'a Value, address: &str) -> &'a Value {
    list(nodes)
        .iter()
        .find(|node| node["address"] == address)
        .unwrap_or_else(|| panic!("{address} in {nodes}"))
}

/// Asserts that the human-readable output shows only short ids.
fn shows_no_long_id(servers: &Servers, verb: &[&str]) {
    let (code, out, err) = servers.verb(verb);
    assert_eq!(code, 0, "{verb:?}: {err}");
    let longest = out.split(|c: char| !c.is_ascii_hexdigit()).map(str::len).max();
    assert!(longest < Some(32), "{verb:?}: {out}");
}

#[test]
fn cluster_is_created_grows_and_explains_its_state() {
    let mut servers = Servers::start(1, &MACHINES);
    servers.wait("all have registered", |all| addresses(all).len() == MACHINES.len());
    let nodes = addresses(&servers);
    let names: Vec<&str> = nodes.iter().map(String::as_str).collect();
    let create = [&["create", "--replicas", "1"][..], &names].concat();

    let (code, said, _) = servers.verb(&[&create[..], &["--dry-run"]].concat());
    assert!(code == 0 && said.contains("0-5460") && said.contains("nothing was done"), "{said}");
    let (code, _, err) = servers.verb(&create);
    assert!(code == 1 && err.contains("--yes"), "{err}");
    assert_eq!(servers.json(&["shards"]), Value::Array(Vec::new()));

    let plan = servers.json(&[&create[..], &["--dry-run"]].concat());
    let create = [&create[..], &["--yes"]].concat();
    let created = servers.json(&create);
    assert_eq!(list(&created["shards"]).len(), 3, "{created}");
    for (shard, planned) in list(&created["shards"]).iter().zip(list(&plan["shards"])) {
        assert!(
            ["slots", "primary", "replicas"].iter().all(|it| shard[it] == planned[it]),
            "{plan} {created}"
        );
        assert_ne!(machine(&shard["primary"]), machine(&shard["replicas"][0]), "{created}");
    }
    assert_eq!(servers.json(&["status", "--check"])["state"], "ok");
    assert_eq!(servers.json(&create)["steps"], 0, "asked again it finds all there");

    let (code, said, _) = servers.verb(&["why", "--key", "foo"]);
    assert!(code == 0 && said.contains("slot 12182 belongs to shard 3") && said.contains("gave"), "{said}");
    let (_, said, _) = servers.verb(&["why", names[0]]);
    assert!(said.contains("of shard") && said.contains("registered"), "{said}");
    let (code, said, _) = servers.verb(&["check"]);
    assert!(code == 0 && said.contains("the meta group is one server"), "{said}");
    assert_eq!(servers.verb(&["check", "--strict"]).0, 1);

    let fresh = servers.node("127.0.0.1");
    servers.wait("it has registered", |all| addresses(all).contains(&fresh));
    let plan = servers.json(&["add-node", &fresh, "--dry-run"]);
    assert_eq!(node(&servers.json(&["nodes"]), &fresh)["role"], "unassigned");
    let added = servers.json(&["add-node", &fresh, "--yes"]);
    assert_eq!(added["said"], plan["said"]);
    let first = added["shard"].as_u64().expect("a shard");
    let other = if first == 1 { "2" } else { "1" };
    let plan = servers.json(&["replicate", &fresh, other, "--dry-run"]);
    assert_eq!(node(&servers.json(&["nodes"]), &fresh)["shard"].as_u64(), Some(first));
    assert_eq!(servers.json(&["replicate", &fresh, other])["said"], plan["said"]);
    let moved = servers.json(&["nodes"]);
    assert_eq!(node(&moved, &fresh)["shard"].to_string(), other);
    assert_eq!(node(&moved, &fresh)["whole"], true);

    let plan = servers.json(&["drain", "127.0.0.2", "--dry-run"]);
    assert!(!servers.verb(&["check"]).1.contains("drained"));
    let drained = servers.json(&["drain", "127.0.0.2"]);
    assert_eq!(drained["nodes"], plan["nodes"]);
    assert_eq!((list(&drained["nodes"]).len(), list(&drained["leads"]).len()), (2, 0), "{drained}");
    let nodes = servers.json(&["nodes"]);
    let there = list(&nodes).iter().filter(|node| machine(&node["address"]) == "127.0.0.2");
    assert!(there.clone().count() == 2 && there.clone().all(|node| node["role"] == "replica"), "{nodes}");
    servers.json(&["drain", "127.0.0.2", "--end"]);

    for verb in
        [&["nodes"][..], &["shards"], &["slots"], &["status"], &["history", "-v"], &["why", "1"], &["check"]]
    {
        shows_no_long_id(&servers, verb);
    }
}

#[test]
fn watch_and_follow_print_changes_until_interrupted() {
    let servers = Servers::start(1, &[]);
    let (history, status) = (
        servers.spawn_subcommand(&["history", "--follow"]),
        servers.spawn_subcommand(&["status", "--watch"]),
    );
    history.line_with("founded group");
    status.line_with("state    down");
    servers.wait("past versions are kept", |all| all.json(&["topology"])["level"].as_u64() >= Some(4));
    servers.json(&["settings", "set", "cluster-node-timeout", "4000"]);
    history.line_with("cluster-node-timeout");
    for at in ["0s ago", "2999-01-01T01:00:00+01:00"] {
        assert_eq!(servers.json(&["topology", "--at", at])["settings"]["cluster-node-timeout"], "4000");
    }
    assert_eq!((history.interrupt(), status.terminate()), (Some(0), Some(0)));
}

#[test]
#[ignore = "slow"]
fn meta_leadership_transfers_and_a_moved_server_is_found() {
    let mut servers = Servers::start(3, &[]);
    servers.wait("a quorum", |all| all.json(&["meta", "members"])["quorum"] == true);
    let leader = servers.json(&["meta", "members"])["leader"].as_u64().expect("a number");
    let next = leader % 3 + 1;
    let said = format!("would be done: meta server {next} becomes the leader\n");
    servers.wait("it could lead", |all| {
        all.verb(&["meta", "transfer", &next.to_string(), "--dry-run"]).1 == said
    });
    assert_eq!(servers.json(&["meta", "transfer", &next.to_string()])["leader"].as_u64(), Some(next));
    assert_ne!(servers.json(&["meta", "transfer"])["leader"].as_u64(), Some(next));

    let (old, new) = (servers.meta_port(3), servers.spare_port());
    let at = format!("127.0.0.1:{new}");
    let said = format!("meta server 3 is reached at {at} instead of 127.0.0.1:{old}");
    assert_eq!(servers.json(&["meta", "move", "3", &at, "--dry-run"])["said"], said);
    let (code, _, err) = servers.verb(&["meta", "move", "3", &at]);
    assert!(code == 1 && err.contains("no meta server answers"), "{err}");
    let (code, _, err) = servers.verb(&["meta", "move", "3", &format!("127.0.0.1:{}", servers.meta_port(2))]);
    assert!(code == 1 && err.contains("does not have the directory"), "{err}");
    servers.stop_meta(old);
    servers.meta(3, new, &["--join"]);
    servers.wait("it is found at its new address", |all| all.verb(&["meta", "move", "3", &at]).0 == 0);
    servers.wait("it follows there", |all| {
        let members = all.json(&["meta", "members"]);
        let moved = &members["members"][2];
        moved["address"] == at && moved["reachable"] == true && moved["lag"] == 0
    });
}

/// The supervisors keep their PIDs, so a service manager does not notice the restart.
#[test]
#[ignore = "slow"]
fn rolling_restart_restarts_every_process_and_keeps_the_data() {
    let mut servers = Servers::start(3, &["127.0.0.1", "127.0.0.1", "127.0.0.1", "127.0.0.1"]);
    servers.wait("all have registered", |all| addresses(all).len() == 4);
    let nodes = addresses(&servers);
    let names: Vec<&str> = nodes.iter().map(String::as_str).collect();
    servers.json(&[&["create", "--replicas", "1", "--yes"][..], &names].concat());
    assert_eq!(servers.set("hello", "world"), "+OK");

    let incarnations = |servers: &Servers| -> Vec<u64> {
        list(&servers.json(&["nodes"])).iter().filter_map(|node| node["incarnation"].as_u64()).collect()
    };
    assert_eq!(incarnations(&servers), [1; 4]);
    let restarted = servers.json(&["rolling-restart", "--yes"]);
    assert_eq!(list(&restarted).len(), 7, "{restarted}");
    assert!(text(&restarted[0]["process"]).starts_with("meta server"), "{restarted}");
    assert_eq!(incarnations(&servers), [2; 4]);
    assert!(servers.all_run(), "a process was replaced, not restarted");
    assert_eq!(servers.get("hello"), "world");
    servers.wait("all is well", |all| all.verb(&["status", "--check"]).0 == 0);
}
