//! Tests that keys are freed only on a committed release of their slot, and then never come back (rule
//! `free-on-release`). They follow docs/troubleshoot/data.md.

use super::{client, is_refused, run, started};
use crate::servers::Servers;
use crate::{addresses, list, text};
use capstan_testkit::talk::key_in;
use capstan_testkit::wire::encode;
use std::path::PathBuf;

const HOST: &str = "127.0.0.1";
/// Number of slots that hold the test's keys. The first shard owns them initially.
const SLOTS: u16 = 4;

/// Shards of one node each. The first owns slots 0-8191, and the second all others. The harness can restart
/// only the last node.
struct Shards {
    servers: Servers,
    nodes: Vec<String>,
}

impl Shards {
    /// Starts a cluster. `order` gives the node that is the primary of each shard, in shard order.
    fn of(order: &[usize]) -> Self {
        let mut servers = started(0);
        servers.fleet.env.push(("CAPSTAN_DISK_AILS", "ails"));
        let all = Vec::from_iter(order.iter().map(|_| servers.node(HOST)));
        servers.wait("all have registered", |servers| addresses(servers).len() == all.len());
        servers.wait("the level is raised", |all| all.json(&["topology"])["level"].as_u64() >= Some(6));
        let nodes = Vec::from_iter(order.iter().map(|at| all[*at].clone()));
        nodes.iter().for_each(|node| drop(run(&servers, &format!("join {node} --new-shard"))));
        run(&servers, "add-slots 1 0-8191");
        run(&servers, "add-slots 2 8192-16383");
        let shards = Self { servers, nodes };
        shards.until_served();
        shards
    }

    fn until_served(&self) {
        self.servers.wait("every shard is served", |all| all.verb(&["status", "--check"]).0 == 0);
    }

    fn tell(&self, shard: usize, command: &str) -> String {
        self.servers.tell(&self.nodes[shard - 1], command)
    }

    /// Stops the node of `shard`, which must be the node that was started last.
    fn stop(&mut self, shard: usize) {
        self.servers.stop_node(&self.nodes[shard - 1]);
    }

    fn start(&mut self, shard: usize) {
        assert_eq!(self.servers.node(HOST), self.nodes[shard - 1]);
        self.until_back(shard);
    }

    fn until_back(&self, shard: usize) {
        let node = &self.nodes[shard - 1];
        self.servers.wait("it listens", |_| std::net::TcpStream::connect(node).is_ok());
        self.servers
            .wait("it is the primary again", |_| self.tell(shard, "CLUSTER BUMPEPOCH").starts_with('+'));
        self.until_served();
    }

    fn crash(&self, shard: usize) {
        let epoch = || run(&self.servers, "topology")["shards"][shard - 1]["epoch"].as_u64();
        let before = epoch();
        self.servers.kill_worker(&self.nodes[shard - 1]);
        self.servers.wait("it is promoted again", |_| epoch() > before);
        self.until_back(shard);
    }

    fn dir(&self, shard: usize) -> PathBuf {
        let log = || self.servers.files(&self.nodes[shard - 1], "manifest").pop();
        self.servers.wait("it has a checkpoint", |_| log().is_some());
        log().and_then(|file| Some(file.parent()?.parent()?.to_owned())).expect("its directory")
    }

    fn id(&self, shard: usize) -> String {
        let nodes = run(&self.servers, "nodes");
        let node = list(&nodes).iter().find(|node| text(&node["address"]) == self.nodes[shard - 1]);
        text(&node.expect("it is registered")["id"]).to_owned()
    }

    /// Returns how many of the test's keys a shard stores, regardless of who owns their slots.
    fn held(&self, shard: usize) -> usize {
        let count = |slot| self.tell(shard, &format!("CLUSTER COUNTKEYSINSLOT {slot}"))[1..].parse::<usize>();
        (0..SLOTS).map(|slot| count(slot).expect("a number")).sum()
    }

    /// Runs `command` for each key, and counts the `:1` replies.
    fn each(&self, command: &str) -> usize {
        let mut client = client(&self.servers);
        keys().iter().filter(|key| client.ask(&command.replace("KEY", key)) == ":1").count()
    }

    /// Gives empty slots to a shard as `redis-cli --cluster reshard` does.
    fn hand_to(&self, shard: usize, slots: std::ops::Range<u16>) {
        let id = self.id(shard);
        slots.for_each(|slot| {
            assert_eq!(self.tell(shard, &format!("CLUSTER SETSLOT {slot} NODE {id}")), "+OK")
        });
    }

    /// Starts a move to the second shard that will not finish, and waits until some of the test's keys have
    /// arrived.
    fn copy_slowly(&self) {
        // Slot 15 is copied later, and this value makes that take minutes.
        client(&self.servers).ask(&format!("SETRANGE {} 20000000 x", key_in(15)));
        run(&self.servers, "settings set migration-rate 100kb");
        run(&self.servers, "move-slots 1 2 0-15 --no-wait");
        self.servers.wait("the keys are copied", |_| self.held(2) == keys().len());
    }

    /// Returns the kinds of problem that `capstan check` finds.
    fn problem_kinds(&self) -> Vec<String> {
        let report: serde_json::Value =
            serde_json::from_str(&self.servers.verb(&["check", "--json"]).1).expect("JSON");
        list(&report["wrong"]).iter().map(|found| text(&found["kind"]).to_owned()).collect()
    }
}

fn keys() -> Vec<String> {
    (0..SLOTS).map(key_in).flat_map(|tag| (0..5).map(move |n| format!("{tag}{n}"))).collect()
}

#[test]
#[ignore = "slow"]
fn copy_cancelled_while_the_target_was_down_stays_deleted() {
    let mut shards = Shards::of(&[0, 1]);
    shards.each("INCR KEY");
    shards.copy_slowly();
    shards.stop(2);
    run(&shards.servers, "migrations --cancel 1.1");
    // Without its copy of the cluster state, the node can rely only on the release.
    std::fs::remove_file(shards.dir(2).join("cluster-state")).expect("it has saved one");
    shards.start(2);
    assert_eq!((shards.held(2), shards.each("DEL KEY")), (0, keys().len()));
    shards.hand_to(2, 0..SLOTS);
    assert_eq!(shards.each("EXISTS KEY"), 0);

    // Keys written under the new ownership survive recovery from both the WAL and a checkpoint.
    shards.each("INCR KEY");
    shards.crash(2);
    let checkpoints = || shards.servers.files(&shards.nodes[1], "checkpoint");
    let before = checkpoints();
    shards.tell(2, "BGREWRITEAOF");
    shards.servers.wait("another checkpoint", |_| checkpoints().iter().all(|file| !before.contains(file)));
    shards.crash(2);
    assert_eq!(shards.each("EXISTS KEY"), keys().len());
}

#[test]
#[ignore = "slow"]
fn promoted_replica_keeps_a_returned_slot_from_its_full_sync() {
    let mut shards = Shards::of(&[0, 1]);
    shards.each("INCR KEY");
    run(&shards.servers, "move-slots 1 2 0-15");
    run(&shards.servers, "move-slots 2 1 0-15");
    let replica = shards.servers.node(HOST);
    shards.servers.wait("it has registered", |all| addresses(all).len() == 3);
    run(&shards.servers, &format!("add-node {replica} --shard 1"));
    shards.servers.wait("it takes over", |all| all.verb(&["failover", "1"]).0 == 0);
    assert_eq!(shards.each("EXISTS KEY"), keys().len());
    run(&shards.servers, "move-slots 1 2 0-15");
    shards.servers.wait("the old primary frees them as a replica", |_| shards.held(1) == 0);
}

#[test]
#[ignore = "slow"]
fn old_dump_revives_no_moved_key_and_new_dump_keeps_a_returned_slot() {
    let mut shards = Shards::of(&[1, 0]);
    let dir = shards.dir(1);
    shards.stop(1);
    std::fs::write(dir.join("capstan.toml"), "appendonly = \"no\"\n").expect("a file");
    std::fs::remove_dir_all(dir.join("data")).expect("its log");
    shards.start(1);
    shards.each("INCR KEY");
    assert_eq!(shards.tell(1, "SAVE"), "+OK");
    run(&shards.servers, "move-slots 1 2 0-15");
    shards.each("DEL KEY");
    shards.crash(1);
    run(&shards.servers, "repair --yes");
    assert_eq!((shards.held(1), shards.each("EXISTS KEY")), (0, 0));

    run(&shards.servers, "move-slots 2 1 0-15");
    shards.crash(1);
    assert_eq!(shards.each("EXISTS KEY"), 0, "the slots are back, and the dump is still the old one");
    shards.each("INCR KEY");
    assert_eq!(shards.tell(1, "SAVE"), "+OK");
    shards.crash(1);
    assert_eq!(shards.each("EXISTS KEY"), keys().len());
}

#[test]
#[ignore = "slow"]
fn slots_that_were_moved_off_a_full_disk_are_not_back_after_a_restart() {
    let shards = Shards::of(&[0, 1]);
    shards.each("INCR KEY");
    let ails = shards.dir(1).join("ails");
    std::fs::write(&ails, "full").expect("a file");
    run(&shards.servers, "move-slots 1 2 0-15");
    assert_eq!(shards.each("DEL KEY"), keys().len());
    // Kill the worker before its disk has space to log the deletion.
    let epoch = || run(&shards.servers, "topology")["shards"][0]["epoch"].as_u64();
    let before = epoch();
    shards.servers.kill_worker(&shards.nodes[0]);
    std::fs::write(&ails, "").expect("a file");
    shards.servers.wait("it is promoted again", |_| epoch() > before);
    shards.until_back(1);
    assert_eq!(shards.held(1), 0);
    assert_eq!(shards.tell(2, &format!("CLUSTER DELSLOTSRANGE 0 {SLOTS}")), "+OK");
    run(&shards.servers, &format!("add-slots 1 0-{SLOTS}"));
    assert_eq!(shards.each("EXISTS KEY"), 0);
}

#[test]
#[ignore = "slow"]
fn imported_keys_outlast_moves_and_closed_slots_and_repair_brings_them_home() {
    let mut shards = Shards::of(&[0, 1, 2]);
    // The third shard has released these same slots before.
    run(&shards.servers, "move-slots 1 3 0-15");
    run(&shards.servers, "move-slots 3 1 0-15");
    let set = |key: &String| format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$1\r\n1\r\n", key.len());
    let dir = shards.dir(3);
    shards.stop(3);
    std::fs::write(dir.join("appendonly.aof"), String::from_iter(keys().iter().map(set))).expect("a file");
    shards.start(3);
    shards.servers.wait("their slots are open", |_| shards.problem_kinds() == ["open-slots"]);
    is_refused(&shards.servers, "move-slots 1 2 0-15", "is open");

    // The state after an interrupted `redis-cli --cluster fix`: one slot has a new owner, and others are
    // closed.
    shards.hand_to(2, 0..1);
    (1..SLOTS).for_each(|slot| assert_eq!(shards.tell(3, &format!("CLUSTER SETSLOT {slot} STABLE")), "+OK"));
    shards
        .servers
        .wait("check reports them", |_| shards.problem_kinds() == ["open-slots", "unexplained-keys"]);
    is_refused(&shards.servers, "move-slots 1 3 1-15", "run `capstan repair` first");
    run(&shards.servers, "move-slots 1 2 1-2");
    assert_eq!(shards.held(3), keys().len());
    run(&shards.servers, "repair --yes");
    assert_eq!(
        (shards.problem_kinds(), shards.held(3), shards.each("EXISTS KEY")),
        (Vec::new(), 0, keys().len())
    );
}

#[test]
#[ignore = "slow"]
fn a_backup_warns_of_unexplained_keys_and_a_restore_leaves_none_behind() {
    let (mut shards, temp_dir) = (Shards::of(&[0, 1]), tempfile::tempdir().expect("a directory"));
    let (dir, backup) = (shards.dir(2), temp_dir.path().display().to_string());
    shards.stop(2);
    let sets = keys().iter().flat_map(|key| encode(&["SET", key, "1"])).collect::<Vec<u8>>();
    std::fs::write(dir.join("appendonly.aof"), sets).expect("a file");
    shards.start(2);
    shards.servers.wait("their slots are open", |_| shards.problem_kinds() == ["open-slots"]);
    (0..SLOTS).for_each(|slot| assert_eq!(shards.tell(2, &format!("CLUSTER SETSLOT {slot} STABLE")), "+OK"));
    shards.servers.wait("check reports them", |_| shards.problem_kinds() == ["unexplained-keys"]);
    let (code, out, errors) = shards.servers.verb(&["backup", "create", &backup]);
    assert!(code == 0 && (out + &errors).contains("this backup will lack them"), "{errors}");
    let restore = format!("backup restore {backup} --replace --yes");
    is_refused(&shards.servers, &restore, "run `capstan repair` first");
    run(&shards.servers, "repair --yes");
    run(&shards.servers, &restore);
    assert_eq!((shards.problem_kinds(), shards.held(1), shards.held(2)), (Vec::new(), 0, 0));
}

fn adopt(shards: &mut Shards) {
    shards.servers.found(1);
    assert_eq!(shards.servers.node(HOST), shards.nodes[1]);
    let line = format!("adopt {} --yes --patience 60", shards.nodes[0]);
    shards.servers.wait("the adoption", |all| all.verb(&Vec::from_iter(line.split(' '))).0 == 0);
    shards.until_back(2);
    run(&shards.servers, "repair --yes --drop-duplicates");
}

#[test]
#[ignore = "slow"]
fn adopt_does_not_revive_deleted_keys_from_an_unfinished_copy() {
    let mut shards = Shards::of(&[0, 1]);
    run(&shards.servers, "settings set cluster-node-timeout 2000");
    run(&shards.servers, "settings set cluster-require-full-coverage no");
    shards.each("INCR KEY");
    shards.copy_slowly();
    shards.stop(2);
    shards.each("DEL KEY");
    shards.servers.lose_metas();
    shards.servers.kill_worker(&shards.nodes[0]);
    adopt(&mut shards);
    assert_eq!((shards.held(2), shards.each("EXISTS KEY")), (0, 0));
}

#[test]
#[ignore = "slow"]
fn adopt_follows_a_move_that_only_the_logs_know() {
    let mut shards = Shards::of(&[0, 1]);
    run(&shards.servers, "settings set cluster-node-timeout 2000");
    shards.each("INCR KEY");
    let states = [1, 2].map(|shard| shards.dir(shard).join("cluster-state"));
    let old = states.each_ref().map(|file| std::fs::read(file).expect("it has saved one"));
    run(&shards.servers, "move-slots 1 2 0-15");
    shards.each("INCR KEY");
    shards.stop(2);
    shards.servers.lose_metas();
    states.iter().zip(old).for_each(|(file, old)| std::fs::write(file, old).expect("a file"));
    shards.servers.kill_worker(&shards.nodes[0]);
    adopt(&mut shards);
    assert_eq!((shards.held(1), shards.held(2), shards.each("DECR KEY")), (0, keys().len(), keys().len()));
}
