//! Tests that a node loads its newest keys, and no older ones, however the wanted value of `appendonly` has changed.

use crate::servers::Servers;
use capstan_testkit::wire::info_field;

fn run(servers: &Servers, line: &str) {
    servers.json(&Vec::from_iter(line.split(' ')));
}

/// Starts the node, and waits until it serves as a primary with a complete WAL.
fn start_with_wal(servers: &mut Servers, node: &str) {
    servers.node_at(node, &[]);
    servers.wait("it serves with a WAL", |all| {
        let field = |name| info_field(&all.tell(node, "INFO everything"), name).map(str::to_owned);
        std::net::TcpStream::connect(node).is_ok()
            && ["capstan_lease_source", "aof_enabled", "aof_rewrite_in_progress"].map(field)
                == ["grant", "1", "0"].map(|value| Some(value.to_owned()))
    });
}

fn one_node() -> (Servers, String) {
    let servers = Servers::start(1, &["127.0.0.1"]);
    servers.wait("it has registered", |all| crate::addresses(all).len() == 1);
    let node = crate::addresses(&servers).remove(0);
    run(&servers, &format!("create {node} --replicas 0 --yes"));
    assert_eq!(servers.set("old", "1"), "+OK");
    (servers, node)
}

#[test]
#[ignore = "slow"]
fn outdated_wal_is_not_loaded_after_the_wal_was_turned_on_in_the_nodes_absence() {
    let (mut servers, node) = one_node();
    run(&servers, "settings set appendonly no --yes");
    servers.wait("the WAL is off", |all| all.tell(&node, "INFO persistence").contains("aof_enabled:0"));
    assert_eq!(servers.tell(&node, "FLUSHALL"), "+OK");
    servers.stop_node(&node);
    run(&servers, "settings set appendonly yes");
    start_with_wal(&mut servers, &node);
    assert_eq!(servers.set("new", "1"), "+OK");
    servers.stop_node(&node);
    start_with_wal(&mut servers, &node);
    assert_eq!(["EXISTS old", "EXISTS new"].map(|command| servers.tell(&node, command)), [":0", ":1"]);
    assert!(servers.dir(&node).join("data.unread-1").is_dir());
}

#[test]
#[ignore = "slow"]
fn node_without_its_copy_of_the_wanted_settings_fetches_them_before_it_ignores_a_wal() {
    let (mut servers, node) = one_node();
    run(&servers, "settings set appendonly yes");
    servers.stop_node(&node);
    std::fs::remove_file(servers.dir(&node).join("wanted-settings")).expect("it was saved");
    std::fs::write(servers.dir(&node).join("capstan.toml"), "appendonly = \"no\"\n").expect("a file");
    start_with_wal(&mut servers, &node);
    assert_eq!(servers.get("old"), "1");
}

/// Restarts the node with `--appendonly no`, sends it `command`, and lets its host crash.
fn run_without_wal(servers: &mut Servers, node: &str, command: &str, reply: &str) {
    servers.node_at(node, &["--appendonly", "no"]);
    servers.wait("it serves", |all| {
        std::net::TcpStream::connect(node).is_ok() && all.tell(node, "EXISTS old") == ":0"
    });
    assert_eq!(servers.tell(node, command), reply);
    servers.crash_host(node);
}

#[test]
#[ignore = "slow"]
fn wal_that_later_writes_have_superseded_is_loaded_only_on_request() {
    let (mut servers, node) = one_node();
    servers.stop_node(&node);
    run_without_wal(&mut servers, &node, "DEL old", ":0");
    // A later incarnation without writes must not make the WAL look current again.
    run_without_wal(&mut servers, &node, "DBSIZE", ":0");
    std::fs::write(servers.dir(&node).join("capstan.toml"), "appendonly = \"yes\"\n").expect("a file");
    servers.node_at(&node, &[]);
    servers.wait_for_log(&node, "keys that clients have seen gone would come back");
    servers.wait("it has refused to start", |_| std::net::TcpStream::connect(&node).is_err());
    servers.node_at(&node, &["--appendonly", "yes"]);
    servers.wait("it has the old key", |all| {
        std::net::TcpStream::connect(&node).is_ok() && all.tell(&node, "EXISTS old") == ":1"
    });
    servers.stop_node(&node);
    start_with_wal(&mut servers, &node);
    assert_eq!(servers.get("old"), "1");
}

#[test]
#[ignore = "slow"]
fn wal_is_loaded_again_if_the_node_has_taken_no_write_without_it() {
    let (mut servers, node) = one_node();
    servers.stop_node(&node);
    run_without_wal(&mut servers, &node, "EVAL return(0) 0", ":0");
    start_with_wal(&mut servers, &node);
    assert_eq!(servers.get("old"), "1");
}

#[test]
#[ignore = "slow"]
fn write_of_a_script_supersedes_the_wal_before_it_is_acknowledged() {
    let (mut servers, node) = one_node();
    servers.stop_node(&node);
    run_without_wal(&mut servers, &node, "EVAL return(redis.call([[DEL]],KEYS[1])) 1 old", ":0");
    servers.node_at(&node, &[]);
    servers.wait_for_log(&node, "keys that clients have seen gone would come back");
}
