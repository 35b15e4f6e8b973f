//! Tests of the settings that each node has: comparing them, changing them on all nodes, and `capstan check`.

use super::{list, text};
use capstan_testkit::admin::Admin;
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::{pause, signal};
use capstan_testkit::wait::until;
use capstan_testkit::wire::{self, Wire};
use rustix::process::Signal;
use serde_json::Value;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

fn tell(node: SocketAddr, command: &str) -> String {
    wire::tell(node, command).unwrap_or_else(|error| error.to_string())
}

/// Runs a subcommand, and returns its exit code and all that it has printed.
fn run(dev: &DevCluster, line: &str) -> (i32, String) {
    let (code, out, err) = dev.admin.run(&Vec::from_iter(line.split(' ')));
    (code, out + &err)
}

#[track_caller]
fn expect(dev: &DevCluster, line: &str, code: i32, words: &str) {
    let (exit, said) = run(dev, line);
    assert!(exit == code && said.contains(words), "{line}: exit code {exit}: {said}");
}

fn set(dev: &DevCluster, name: &str, value: &str) -> Value {
    dev.admin.json(&["settings", "set", name, value])
}

/// Writes 10 MB to a node, and returns whether it has accepted all of it.
fn fill(node: SocketAddr) -> bool {
    let (mut wire, value) = (Wire::connect(node).expect("a connection"), "x".repeat(50_000));
    (0..200).all(|at| wire.tell(&format!("SET key{at} {value}")).is_ok_and(|reply| reply == "+OK"))
}

#[test]
fn replica_with_another_eviction_policy_is_found_and_corrected() {
    let dev = DevCluster::start(Shape { shards: 1, replicas: 1, meta: 3 }, &["--maxmemory", "4mb"])
        .expect("a cluster");
    let (primary, replica) = (dev.nodes()[0], dev.nodes()[1]);
    expect(&dev, "settings get maxmemory", 0, "4194304");
    assert_eq!(tell(primary, "CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    assert_eq!(tell(primary, "CONFIG SET tls-key-file-pass hunter2"), "+OK");
    until("the cache is full", || fill(primary));

    until("check warns", || run(&dev, "check").1.contains(&format!("noeviction on its replica {replica}")));
    expect(&dev, "check --strict", 1, "`capstan settings set maxmemory-policy allkeys-lru --shard 1`");
    until("top warns", || run(&dev, "top --once").1.contains("maxmemory-policy"));
    let survey = dev.admin.json(&["settings", "nodes"]);
    let names = Vec::from_iter(list(&survey["settings"]).iter().map(|setting| text(&setting["name"])));
    assert!(names.contains(&"maxmemory-policy") && !names.contains(&"port"), "{names:?}");
    assert!(names.contains(&"tls-key-file-pass") && !survey.to_string().contains("hunter2"), "{survey}");

    expect(&dev, "settings set maxmemory-policy allkeys-lru --dry-run", 0, "would be done");
    expect(&dev, "settings get maxmemory-policy", 0, "noeviction");
    expect(&dev, "settings set maxmemory-policy allkeys-lru --shard 1 --yes", 0, "survives a restart");
    assert!(!run(&dev, "check --json").1.contains("setting-differs"));
    assert!(dev.log(&format!("node-{}", replica.port())).contains("maxmemory-policy"));
    assert!(!dev.dir().join(format!("node-{}/capstan.toml", primary.port())).exists());
    expect(&dev, "check --strict", 1, "a restart changes tls-key-file-pass");
    assert_eq!(tell(primary, "CONFIG REWRITE"), "+OK");
    until("check is content", || run(&dev, "check --strict").0 == 0);

    expect(&dev, "settings set maxmemory 1mb", 1, "would start to evict keys");
    expect(&dev, "settings set maxmemory lots", 1, "nothing was done");
    expect(&dev, "settings set requirepass secret", 1, "is a secret");
    expect(&dev, "settings set zone a", 1, "differs from node to node");
    expect(&dev, "settings set lanes 2", 1, "only at startup");
    expect(&dev, "settings set maxmemory-polcy x", 1, "there is no setting");
    expect(&dev, "settings nodes cluster-node-timeout", 0, "is cluster-wide");
    expect(&dev, "settings get maxmemory-polcy", 1, "'maxmemory-policy'");
    expect(&dev, "settings get maxmemory", 0, "4194304");
    expect(&dev, "settings set maxmemory 3mb --yes", 0, "the flag --maxmemory overrides");

    until("the failover succeeds", || run(&dev, "failover 1").0 == 0);
    until("the new primary evicts instead of refusing writes", || fill(replica));
    until("the new primary is listed", || {
        let listed = std::fs::read_to_string(dev.dir().join("primaries")).unwrap_or_default();
        dev.pid_at(replica.port()).is_some_and(|pid| listed == format!("{} {pid}\n", replica.port()))
    });
}

#[test]
#[ignore = "slow"]
fn change_survives_a_restart_unless_a_flag_overrides_it_and_reaches_a_missed_node_later() {
    let mut dev = DevCluster::start(Shape { shards: 1, replicas: 1, meta: 1 }, &["--timeout", "500"])
        .expect("a cluster");
    assert_eq!(set(&dev, "appendfsync", "always")["survives_restart"], true);
    assert_eq!(set(&dev, "timeout", "600")["survives_restart"], false);
    dev.stop().expect("it stops");
    dev.restart().expect("it starts");
    let value = |name| dev.admin.json(&["settings", "get", name])["value"].clone();
    assert_eq!([value("appendfsync"), value("timeout")], ["always", "500"]);

    let nodes = dev.admin.json(&["nodes"]);
    let replica = list(&nodes).iter().find(|node| node["role"] == "replica").expect("a replica");
    let address: SocketAddr = text(&replica["address"]).parse().expect("an address");
    let pid = dev.pid_at(address.port()).expect("a process");
    pause(pid);
    let (code, said) = run(&dev, "settings set slowlog-max-len 7");
    signal(pid, Signal::CONT);
    assert!(code == 0 && said.contains("1 node will get") && said.contains(&address.to_string()), "{said}");
    until("the node has the value", || tell(address, "CONFIG GET slowlog-max-len").ends_with("\n7"));
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_only_the_cluster_secret_changes_a_setting() {
    let dev = DevCluster::start(Shape { shards: 1, replicas: 0, meta: 3 }, &[]).expect("a cluster");
    let created = dev.admin.json(&["access", "create-token", "ada", "--role", "owner"]);
    let file = dev.dir().join("token");
    std::fs::write(&file, text(&created["token"])).expect("a file");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).expect("a private file");
    let owner = Admin { binary: dev.binary().to_owned(), meta: dev.admin.meta.clone(), secret: None };
    let path = file.to_str().expect("a path");
    let set_with_token = |value| owner.run(&["settings", "set", "timeout", value, "--token-file", path]);
    until("the token changes the setting", || set_with_token("100").0 == 0);

    let pids = Vec::from_iter(dev.meta()[1..].iter().map(|at| dev.pid_at(at.port()).expect("a process")));
    for pid in &pids {
        pause(*pid);
    }
    until("the secret changes the setting", || run(&dev, "settings set timeout 200").0 == 0);
    expect(&dev, "settings set timeout 200", 0, "the cluster state wants another value");
    expect(&dev, "settings set maxclients 99", 0, "because the meta group has no quorum");
    let (code, _, error) = set_with_token("300");
    for pid in pids {
        signal(pid, Signal::CONT);
    }
    let file = dev.dir().join(format!("node-{}/capstan.toml", dev.nodes()[0].port()));
    assert!(std::fs::read_to_string(file).expect("the file").contains("maxclients"));
    assert!(code == 1 && error.contains("confirms that token:ada is still valid"), "{error}");
    assert!(tell(dev.nodes()[0], "CONFIG GET timeout").contains("200"));
}
