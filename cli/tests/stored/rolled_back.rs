//! Tests in which directories are put back from older copies, so that the meta group lacks a cluster state that
//! data nodes have seen (rule `same-lineage`). They follow docs/troubleshoot/disaster-recovery.md.

use super::{formed, is_refused, run};
use crate::servers::Servers;
use crate::{addresses, list, node, text};
use capstan_proto::level::Level;
use capstan_testkit::fleet::meta_name;
use capstan_testkit::process::utility;
use capstan_testkit::wait::wait_until;
use capstan_testkit::wire::info_field;
use std::path::Path;
use std::time::Duration;

/// The slot of the key `b`, which shard 1 owns at first.
const SLOT_OF_B: u16 = 3300;

fn copy_dir(from: &Path, to: &Path) {
    let status = utility("cp").arg("-aT").args([from, to]).status();
    assert!(status.expect("cp runs").success(), "{}", from.display());
}

/// Replaces the files of `dir` as a snapshot of a disk does: the file `lock` keeps its inode.
fn put_back(copy: &Path, dir: &Path) {
    let entries = std::fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
    for path in entries.filter(|path| !path.ends_with("lock")) {
        std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path)).expect("it is removed");
    }
    copy_dir(copy, dir);
}

/// Calls `change` with the directory of the only meta server, while that server is stopped.
fn with_stopped_meta(servers: &mut Servers, change: impl FnOnce(&mut Servers, &Path)) {
    let (port, dir) = (servers.meta_port(1), servers.path(&meta_name(1)));
    servers.stop_meta(port);
    change(servers, &dir);
    servers.meta(1, port, &[]);
}

fn copy_meta(servers: &mut Servers, name: &str) {
    with_stopped_meta(servers, |servers, dir| copy_dir(dir, &servers.path(name)));
}

fn put_meta_back(servers: &mut Servers, name: &str) {
    with_stopped_meta(servers, |servers, dir| put_back(&servers.path(name), dir));
}

/// Changes `writer`, the first field of the `SavedTopology` in a node's file `cluster-state`.
fn mark_as_written_by_another_release(file: &Path) {
    let mut bytes = std::fs::read(file).expect("the node has cached its state");
    bytes.truncate(bytes.len() - size_of::<u32>());
    assert_eq!(bytes[..3], [2, 8, Level::NEWEST.0 as u8], "the format, the field's tag and its value");
    bytes[2] -= 1;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    std::fs::write(file, bytes).expect("it is written");
}

fn until_succeeds(servers: &Servers, line: &str) {
    servers.wait(line, |all| all.verb(&Vec::from_iter(line.split(' '))).0 == 0);
}

/// Waits until `check` and `status` fail because exactly `nodes` are ahead of the meta group.
fn until_reported_ahead(servers: &Servers, nodes: &[String]) {
    let mut nodes = nodes.to_vec();
    nodes.sort();
    let names = format!("accept no writes: {}\n", nodes.join(", "));
    for subcommand in [&["check"][..], &["status", "--check"]] {
        servers.wait("the rollback is reported", |all| {
            let (code, report, _) = all.verb(subcommand);
            code == 1 && report.contains(&names)
        });
    }
}

fn lease_source(servers: &Servers, address: &str) -> String {
    let info = servers.tell(address, "INFO cluster");
    info_field(&info, "capstan_lease_source").expect("INFO has the field").to_owned()
}

fn until_granted(servers: &Servers, address: &str) {
    servers.wait("the primary has a grant", |all| {
        std::net::TcpStream::connect(address).is_ok() && lease_source(all, address) == "grant"
    });
}

fn primaries(servers: &Servers) -> Vec<String> {
    list(&run(servers, "shards")).iter().map(|shard| text(&shard["primary_address"]).to_owned()).collect()
}

/// Returns two shards whose meta server has a copy `older` from before the key `b` moved to shard 2, and their
/// primaries.
fn moved_after_a_copy() -> (Servers, Vec<String>) {
    let mut servers = formed(2, 0);
    let nodes = primaries(&servers);
    copy_meta(&mut servers, "older");
    until_succeeds(&servers, &format!("move-slots 1 2 {SLOT_OF_B} --yes"));
    assert_eq!(servers.set("b", "after-the-move"), "+OK");
    (servers, nodes)
}

#[test]
fn nodes_stop_serving_until_their_meta_group_has_their_state_again() {
    let (mut servers, nodes) = moved_after_a_copy();
    copy_meta(&mut servers, "newer");
    put_meta_back(&mut servers, "older");
    until_reported_ahead(&servers, &nodes);
    servers.wait("no node has a lease", |all| nodes.iter().all(|node| lease_source(all, node) == "none"));

    put_meta_back(&mut servers, "newer");
    until_succeeds(&servers, "check");
    assert_eq!(servers.get("b"), "after-the-move");
    servers.stop_meta(servers.meta_port(1));
    servers.wait("they serve on promises again", |all| {
        nodes.iter().all(|node| lease_source(all, node) == "promises")
    });
}

#[test]
#[ignore = "slow"]
fn nodes_that_crash_right_after_a_migration_notice_that_their_group_has_forgotten_it() {
    let mut servers = formed(2, 0);
    let nodes = primaries(&servers);
    assert_eq!(servers.set("b", "kept"), "+OK");
    // After many consecutive changes, the nodes save the cluster state with a delay.
    for seconds in 100..160 {
        assert_eq!(servers.tell(&nodes[0], &format!("CONFIG SET history-length {seconds}")), "+OK");
    }
    copy_meta(&mut servers, "older");
    until_succeeds(&servers, &format!("move-slots 1 2 {SLOT_OF_B} --yes"));
    nodes.iter().for_each(|node| servers.crash_host(node));
    put_meta_back(&mut servers, "older");
    nodes.iter().for_each(|node| servers.node_at(node, &[]));
    until_reported_ahead(&servers, &nodes);
}

#[test]
#[ignore = "slow"]
fn nodes_ignore_a_rolled_back_group_that_overtakes_them_and_adoption_keeps_their_data() {
    let (mut servers, nodes) = moved_after_a_copy();
    put_meta_back(&mut servers, "older");
    until_reported_ahead(&servers, &nodes);
    // The group uses the versions of the nodes again, and higher ones.
    (5000..5040).for_each(|length| drop(run(&servers, &format!("settings set history-length {length}"))));
    // A node also names a cached state that it has to fetch again, as after an upgrade.
    servers.stop_node(&nodes[0]);
    mark_as_written_by_another_release(&servers.dir(&nodes[0]).join("cluster-state"));
    servers.node_at(&nodes[0], &[]);
    servers.wait_for_log(&nodes[0], "cannot register with the meta group yet");
    until_reported_ahead(&servers, &nodes);
    assert_eq!(lease_source(&servers, &nodes[1]), "none");
    is_refused(&servers, "rolling-restart --yes", "`capstan check` says what to do");
    assert_ne!(servers.verb(&["settings", "set", "maxmemory", "1mb"]).0, 0);
    assert!(servers.tell(&nodes[1], "INFO memory").contains("maxmemory:0\r"));

    assert!(servers.verb(&["check"]).1.contains("`capstan adopt 127.0.0.1:"));
    servers.lose_metas();
    servers.found(1);
    until_succeeds(&servers, &format!("adopt {} --patience 60 --yes", nodes[1]));
    until_succeeds(&servers, "check");
    assert_eq!(servers.tell(&nodes[1], "GET b"), "after-the-move");
    assert_ne!(run(&servers, "settings get history-length")["value"], "5039");
}

/// Returns a shard whose meta server and primary were put back together, and have since written other keys. The
/// replica has kept its directory. Also returns the addresses of the primary and the replica.
fn host_rolled_back() -> (Servers, String, String) {
    let mut servers = formed(2, 1);
    let primary = primaries(&servers).remove(0);
    let replica = addresses(&servers).into_iter().find(|node| *node != primary).expect("a replica");
    let restart_shard = |servers: &mut Servers, change: &dyn Fn(&Path, &Path)| {
        [&replica, &primary].into_iter().for_each(|node| servers.stop_node(node));
        with_stopped_meta(servers, |servers, dir| {
            change(dir, &servers.path("meta-copy"));
            change(&servers.dir(&primary), &servers.path("primary-copy"));
        });
        servers.node_at(&primary, &[]);
    };
    assert_eq!(servers.set("shared", "1"), "+OK");
    restart_shard(&mut servers, &copy_dir);
    servers.node_at(&replica, &[]);
    until_succeeds(&servers, "check");
    assert_eq!(servers.set("abandoned", "1"), "+OK");
    until_succeeds(&servers, "verify");

    restart_shard(&mut servers, &|dir, copy| put_back(copy, dir));
    servers.wait("the primary serves", |all| {
        all.verb(&["failover", "1", "--force", "--yes"]);
        std::net::TcpStream::connect(&primary).is_ok() && lease_source(all, &primary) == "grant"
    });
    assert_eq!(servers.set("later", "1"), "+OK");
    servers.node_at(&replica, &[]);
    until_reported_ahead(&servers, std::slice::from_ref(&replica));
    (servers, primary, replica)
}

#[test]
#[ignore = "slow"]
fn older_state_is_kept_by_emptying_the_nodes_that_are_ahead() {
    let (mut servers, primary, replica) = host_rolled_back();
    let epoch =
        |servers: &Servers| run(servers, "topology")["shards"][0]["epoch"].as_u64().expect("an epoch");
    let incarnation = |servers: &Servers| node(&run(servers, "nodes"), &primary)["incarnation"].as_u64();
    let (epoch_before, incarnation_before) = (epoch(&servers), incarnation(&servers));
    servers.kill_worker(&primary);
    servers.wait("the primary has registered again", |all| incarnation(all) > incarnation_before);
    until_reported_ahead(&servers, std::slice::from_ref(&replica));
    assert!(
        servers.verb(&["check"]).1.contains(&format!("other nodes may have the older state ({primary})"))
    );
    assert_eq!(epoch(&servers), epoch_before, "a shard with a node that is ahead does not fail over");

    servers.stop_node(&replica);
    std::fs::rename(servers.dir(&replica), servers.path("moved-away")).expect("it is moved");
    until_succeeds(&servers, &format!("lost {replica} --powered-off --yes"));
    servers.node_at(&replica, &[]);
    servers.wait("the repair gives the shard a replica", |all| {
        all.verb(&["repair", "--yes"]).0 == 0 && all.verb(&["check"]).0 == 0
    });
    until_succeeds(&servers, "verify");
    assert_eq!(["shared", "later"].map(|key| servers.get(key)), ["1", "1"]);
    assert_eq!(servers.tell(&replica, "DBSIZE"), ":2");
}

#[test]
#[ignore = "slow"]
fn adoption_keeps_only_one_of_two_contradicting_states() {
    let (mut servers, primary, replica) = host_rolled_back();
    servers.lose_metas();
    servers.found(1);
    let adopt = format!("adopt {replica} --patience 60 --yes");
    is_refused(&servers, &adopt, "contradicting cluster states");

    servers.stop_node(&primary);
    until_succeeds(&servers, &format!("{adopt} --without {primary}"));
    until_succeeds(&servers, &format!("lost {primary} --powered-off --yes"));
    until_granted(&servers, &replica);
    let exists = |key| servers.tell(&replica, &format!("EXISTS {key}"));
    assert_eq!(["shared", "abandoned", "later"].map(exists), [":1", ":1", ":0"]);

    servers.node_at(&primary, &[]);
    servers.wait("the other side is refused when it returns", |all| {
        all.verb(&["adopt", &primary, "--yes"]).2.contains("contradicts the adopted one")
    });
}

/// Stops all servers, calls `change` with the directory of each and the path of its copy, and starts them again.
fn restart_all(servers: &mut Servers, nodes: &[String], change: impl Fn(&Path, &Path)) {
    nodes.iter().for_each(|node| servers.stop_node(node));
    with_stopped_meta(servers, |servers, dir| {
        change(dir, &servers.path("meta-copy"));
        nodes.iter().for_each(|node| change(&servers.dir(node), &servers.path(&format!("copy-{node}"))));
    });
    nodes.iter().for_each(|node| servers.node_at(node, &[]));
    nodes.iter().for_each(|node| until_granted(servers, node));
    until_succeeds(servers, "check");
}

#[test]
#[ignore = "slow"]
fn cold_copy_of_the_whole_cluster_is_put_back() {
    let mut servers = formed(2, 0);
    let nodes = primaries(&servers);
    assert_eq!(servers.set("b", "copied"), "+OK");
    restart_all(&mut servers, &nodes, copy_dir);
    run(&servers, &format!("move-slots 1 2 {SLOT_OF_B} --yes"));
    assert_eq!(servers.set("b", "abandoned"), "+OK");
    restart_all(&mut servers, &nodes, |dir, copy| put_back(copy, dir));
    servers.wait("shard 1 serves the copied key", |all| all.tell(&nodes[0], "GET b") == "copied");
}

#[test]
#[ignore = "slow"]
fn point_in_time_restore_continues_only_a_backup_from_before_the_cold_copy() {
    let mut servers = formed(1, 0);
    let nodes = primaries(&servers);
    let [earlier, abandoned] = ["earlier", "abandoned"].map(|name| servers.path(name).display().to_string());
    run(&servers, "settings set log-retention 3600");
    servers.wait("the node keeps its log", |all| !all.files(&nodes[0], "stream-").is_empty());
    run(&servers, &format!("backup create {earlier}"));
    restart_all(&mut servers, &nodes, copy_dir);
    assert_eq!(servers.set("abandoned", "1"), "+OK");
    run(&servers, &format!("backup create {abandoned}"));

    restart_all(&mut servers, &nodes, |dir, copy| put_back(copy, dir));
    // The log passes the position of the abandoned backup, in an epoch of the same number.
    (0..100).for_each(|number| assert_eq!(servers.set(&format!("later-{number}"), "1"), "+OK"));
    let time = super::until::now(&servers, &earlier);
    let restore = |dir: &str| format!("backup restore {dir} --replace --yes --until {time}");
    is_refused(&servers, &restore(&abandoned), "its WAL does not continue that backup");
    run(&servers, &restore(&earlier));
    assert_eq!(
        ["DBSIZE", "EXISTS abandoned"].map(|command| servers.tell(&nodes[0], command)),
        [":100", ":0"]
    );
}

#[test]
#[ignore = "slow"]
fn source_from_before_a_move_sets_the_keys_of_the_moved_slots_aside() {
    let mut servers = formed(2, 0);
    let nodes = primaries(&servers);
    assert_eq!(servers.set("b", "before-the-move"), "+OK");
    let restart = |servers: &mut Servers, change: &dyn Fn(&Path, &Path)| {
        for node in &nodes {
            servers.stop_node(node);
            change(&servers.dir(node), &servers.dir(node).with_extension("older"));
            servers.node_at(node, &[]);
            until_granted(servers, node);
        }
    };
    // After this restart, the nodes' cached cluster states have their slots.
    restart(&mut servers, &|_, _| {});
    restart(&mut servers, &copy_dir);
    until_succeeds(&servers, &format!("move-slots 1 2 {SLOT_OF_B} --yes"));
    restart(&mut servers, &|dir, copy| put_back(copy, dir));
    servers.wait("the keys are set aside", |all| all.verb(&["check"]).1.contains("slots that have left it"));
}

#[test]
#[ignore = "slow"]
fn rollback_is_remembered_while_the_node_that_is_ahead_is_down() {
    let (mut servers, primary, replica) = host_rolled_back();
    let epoch = |servers: &Servers| run(servers, "topology")["shards"][0]["epoch"].as_u64();
    let epoch_before = epoch(&servers);
    assert!(servers.verb(&["nodes"]).1.contains("ahead of the meta group"));
    servers.stop_node(&replica);
    servers.kill_worker(&primary);
    // This is longer than the meta leader remembers a silent node that has no shard.
    let is_forgotten =
        || !servers.verb(&["check"]).1.contains("ahead of it") || epoch(&servers) != epoch_before;
    assert!(!wait_until(Duration::from_secs(7), is_forgotten));
}

#[test]
#[ignore = "slow"]
fn schedule_removes_no_backup_while_a_node_is_ahead() {
    let (servers, ..) = host_rolled_back();
    let dir = servers.path("backups").display().to_string();
    for _ in 0..2 {
        let (code, _, errors) =
            servers.verb(&["backup", "schedule", &dir, "--once", "--every", "1s", "--keep", "1"]);
        assert!(code == 0 && errors.contains("the meta group was rolled back"), "{code} {errors}");
    }
    assert_eq!(list(&run(&servers, &format!("backup list {dir}"))).len(), 2);
}

#[test]
#[ignore = "slow"]
fn primary_from_a_snapshot_waits_for_its_replica_under_a_new_meta_leader() {
    let mut servers = formed(2, 1);
    let primary = primaries(&servers).remove(0);
    let replica = addresses(&servers).into_iter().find(|node| *node != primary).expect("a replica");
    assert_eq!(servers.set("key", "old"), "+OK");
    until_succeeds(&servers, "verify");
    let (dir, snapshot) = (servers.dir(&primary), servers.path("snapshot"));
    copy_dir(&dir, &snapshot);
    // An idle meta group commits nothing but the primaries' positions. The second commit has the write for certain.
    let commits = |servers: &Servers| servers.json(&["meta", "members"])["members"][0]["applied"].as_u64();
    for _ in 0..2 {
        let before = commits(&servers);
        assert_eq!(servers.set("key", "new"), "+OK");
        servers.wait("the primary's position is committed", |all| commits(all) > before);
    }
    until_succeeds(&servers, "verify");

    servers.stop_node(&replica);
    with_stopped_meta(&mut servers, |servers, _| {
        servers.crash_host(&primary);
        put_back(&snapshot, &dir);
    });
    servers.node_at(&primary, &[]);
    servers.wait("the shard waits for the replica", |all| {
        std::net::TcpStream::connect(&primary).is_ok()
            && all.verb(&["check"]).1.contains(&format!("capstan lost {replica}"))
    });
    assert!(!wait_until(Duration::from_secs(4), || lease_source(&servers, &primary) == "grant"));
    servers.node_at(&replica, &[]);
    until_granted(&servers, &replica);
    assert_eq!(servers.tell(&replica, "GET key"), "new");
}

#[test]
#[ignore = "slow"]
fn nodes_notice_that_a_majority_of_meta_servers_was_put_back() {
    let mut servers = Servers::start(3, &["127.0.0.1"; 2]);
    servers.wait("all have registered", |all| addresses(all).len() == 2);
    run(&servers, &format!("create --yes --replicas 0 {}", addresses(&servers).join(" ")));
    let nodes = primaries(&servers);
    let restart_two = |servers: &mut Servers, change: &dyn Fn(&Path, &Path)| {
        (1..=3).for_each(|id| servers.stop_meta(servers.meta_port(id)));
        for id in 1..=2 {
            change(&servers.path(&meta_name(id.into())), &servers.path(&format!("copy-{id}")));
            servers.meta(id, servers.meta_port(id), &[]);
        }
    };
    restart_two(&mut servers, &copy_dir);
    servers.meta(3, servers.meta_port(3), &[]);
    until_succeeds(&servers, &format!("move-slots 1 2 {SLOT_OF_B} --yes"));
    assert_eq!(servers.set("b", "after-the-move"), "+OK");
    restart_two(&mut servers, &|dir, copy| put_back(copy, dir));
    until_reported_ahead(&servers, &nodes);
    servers.wait("no node has a lease", |all| nodes.iter().all(|node| lease_source(all, node) == "none"));
}
