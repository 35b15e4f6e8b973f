//! Tests of Dragonfly-style cluster management: the admin port, REPLICAOF and DFLYCLUSTER.

mod cluster;

use crate::counting::Counting;
use capstan_tests::ports::{free_port, local};
use capstan_tests::process::capstan_node;
use capstan_tests::talk::{Talk, ask, key_in};
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use cluster::{Cluster, keys_in, ranges};
use serde_json::json;

const STATUS: &str = "DFLYCLUSTER SLOT-MIGRATION-STATUS";
const LOW: &[(u16, u16)] = &[(0, 8191)];
const HIGH: &[(u16, u16)] = &[(8192, 16383)];
const ALL: &[(u16, u16)] = &[(0, 16383)];

#[track_caller]
fn refuses(reply: &str, why: &str) {
    assert!(reply.starts_with('-') && reply.contains(why), "{reply}, without '{why}'");
}

#[test]
#[ignore = "slow"]
fn config_forms_two_shards_and_a_second_one_moves_a_range() {
    let cluster = Cluster::start(4);
    let nodes = &cluster.nodes;
    cluster.does(1, &format!("REPLICAOF localhost {}", nodes[0].port));
    cluster.does(3, &format!("SLAVEOF 127.0.0.1 {}", nodes[2].admin));
    assert!(cluster.admin(3, "INFO replication").contains(&format!("master_port:{}", nodes[2].port)));
    refuses(&ask(nodes[0].port, "SET key value"), "CLUSTERDOWN");
    refuses(&ask(nodes[0].port, "DFLYCLUSTER MYID"), "require the admin port");
    refuses(&ask(nodes[1].port, "REPLICAOF NO ONE"), "not allowed in cluster mode");

    let first = cluster.config(&[(&[0, 1], LOW), (&[2, 3], HIGH)]);
    let mut unknown = first.clone();
    unknown[1]["replicas"][0]["id"] = json!("0".repeat(40));
    refuses(&cluster.send(0, &unknown), "Invalid cluster configuration: unknown node id");
    refuses(&cluster.send(0, &cluster.config(&[(&[0], ALL), (&[2], HIGH)])), "overlap at slot 8192");
    refuses(&cluster.send(0, &cluster.config(&[(&[0], LOW)])), "no shard has 8192-16383");
    assert_eq!(cluster.events("accepted cluster configuration"), 0);
    cluster.push(&first);
    cluster.reaches(&first);
    cluster.fill(0, "one");

    let addresses: Vec<_> = nodes.iter().map(|node| local(node.port)).collect();
    let mut counting = Counting::start(&addresses, [1, 4096, 8191, 9000]);
    let second = cluster.config(&[(&[0, 1], &[(0, 4095)]), (&[2, 3], &[(4096, 16383)])]);
    cluster.push(&second);
    cluster.reaches(&second);
    cluster.push(&second);
    counting.lost_nothing();
    cluster.holds(2, "one");
    assert_eq!(cluster.events("accepted cluster configuration"), 2);
    let moved = keys_in(4096, 8191) + counting.keys.len() / 2;
    let finished = format!("*1 *6 in {} FINISHED :{moved} 0 [4096, 8191]", nodes[0].id);
    assert_eq!(cluster.admin(2, STATUS), finished);
    assert_eq!(cluster.admin(2, &format!("{STATUS} {}", nodes[1].id)), "*0");
    let info = cluster.admin(2, "DFLYCLUSTER GETSLOTINFO SLOTS 1 9000-9001");
    assert!(info.starts_with("*3 *9 :1 key_count :0 ") && info.contains(":9000 key_count :3 "), "{info}");
    drop(counting);

    // The slots of the counter are spared: it may write once more.
    assert_eq!(cluster.admin(2, "DFLYCLUSTER FLUSHSLOTS 4097 8000 9001 16383 12000 13000"), "+OK");
    let left = format!(":{}", keys_in(4096, 4096) + keys_in(8001, 9000) + 9);
    until("the primary and its replica have flushed", || {
        [2, 3].map(|n| cluster.admin(n, "DBSIZE")) == [&*left; 2]
    });
    refuses(&cluster.admin(3, "DFLYCLUSTER FLUSHSLOTS 0 16383"), "READONLY");
    refuses(&cluster.admin(2, "DFLYCLUSTER FLUSHSLOTS 0 16383 5 16384"), "Invalid slot");
    assert_eq!(cluster.admin(2, "DBSIZE"), left);
}

#[test]
#[ignore = "slow"]
fn stale_config_changes_nothing_and_role_changes_lose_nothing() {
    let mut cluster = Cluster::start(2);
    let [first, swapped] = [[0, 1], [1, 0]].map(|nodes| cluster.config(&[(&nodes, ALL)]));
    cluster.push(&first);
    cluster.fill(0, "old");
    cluster.in_sync(1);
    cluster.does(1, "REPLICAOF NO ONE");
    cluster.reaches(&swapped);
    cluster.does(1, &format!("REPLICAOF 127.0.0.1 {}", cluster.nodes[0].port));
    cluster.reaches(&first);
    cluster.in_sync(1);

    cluster.stop(0);
    cluster.reaches(&swapped);
    cluster.fill(1, "new");
    cluster.push(&first);
    cluster.spawn(0);
    assert_eq!(cluster.id_of(0), cluster.nodes[0].id);
    cluster.push(&first);
    cluster.in_sync(0);
    cluster.holds(1, "new");
    assert_eq!((cluster.export(), cluster.events("accepted cluster configuration")), (swapped, 1));

    // A new text that names the old master has it promoted, with what was written without it.
    let alone = cluster.config(&[(&[0], ALL)]);
    cluster.push(&alone);
    cluster.reaches(&alone);
    cluster.holds(0, "new");
    refuses(
        &cluster.admin(0, &format!("REPLICAOF 127.0.0.1 {}", cluster.nodes[1].port)),
        "primary with slots",
    );
}

#[test]
#[ignore = "slow"]
fn shards_are_split_merged_and_replaced_without_losing_a_key() {
    let cluster = Cluster::start(3);
    cluster.push(&cluster.config(&[(&[0, 1], ALL)]));
    cluster.fill(0, "kept");
    let split = cluster.config(&[(&[0], LOW), (&[1, 2], HIGH)]);
    let crossed = cluster.config(&[(&[2], LOW), (&[0, 1], HIGH)]);
    // A master that holds data is named as another's replica.
    let merged = cluster.config(&[(&[2, 0], ALL)]);
    let replaced = cluster.config(&[(&[1], ALL)]);
    for (config, member) in [(split, 0), (crossed, 0), (merged, 0), (replaced, 1)] {
        cluster.push(&config);
        cluster.reaches(&config);
        cluster.settles();
        cluster.holds(member, "kept");
    }
}

#[test]
#[ignore = "slow"]
fn a_declared_migration_outlives_the_meta_leader_and_apply_reads_the_same_json() {
    let mut cluster = Cluster::start(2);
    let first = cluster.config(&[(&[0], ALL), (&[1], &[])]);
    cluster.push(&first);
    cluster.fill(0, &"v".repeat(2000));
    cluster.does(0, "CONFIG SET migration-rate 1");
    let mut moving = first.clone();
    let target = &cluster.nodes[1];
    moving[0]["migrations"] =
        json!([{"node_id": target.id, "ip": "127.0.0.1", "port": target.admin, "slot_ranges": ranges(HIGH)}]);
    cluster.push(&moving);
    let copying = format!("*1 *6 out {} SYNC :{} 0 [8192, 16383]", target.id, keys_in(8192, 16383));
    until("the source copies", || cluster.admin(0, STATUS) == copying);
    cluster.kill_meta_leader();
    cluster.push(&moving);
    assert_eq!(cluster.export(), first);
    cluster.does(0, "CONFIG SET migration-rate 0");
    until("the target has finished", || cluster.admin(1, STATUS).contains("FINISHED"));
    let closing = cluster.config(&[(&[0], LOW), (&[1], HIGH)]);
    cluster.push(&closing);
    assert_eq!([0, 1].map(|n| cluster.admin(n, STATUS)), ["*0", "*0"]);
    assert_eq!((cluster.export(), cluster.events("accepted cluster configuration")), (closing, 3));

    let (file, next) = (cluster.fleet.path("next.json"), cluster.config(&[(&[1, 0], ALL)]));
    std::fs::write(&file, format!("\u{feff}{next:#}")).expect("a file");
    let (code, _, error) = cluster.fleet.meta_admin().run(&["apply", "--yes", "-f", &file.to_string_lossy()]);
    assert_eq!(code, 0, "{error}");
    assert_eq!(cluster.export(), next);
    cluster.holds(1, &"v".repeat(2000));
}

#[test]
#[ignore = "slow"]
fn move_to_a_full_target_reports_an_error_and_reset_cluster_reforms() {
    let cluster = Cluster::start(2);
    cluster.push(&cluster.config(&[(&[0], ALL), (&[1], &[])]));
    cluster.fill(0, "v");
    cluster.does(1, "CONFIG SET maxmemory 1");
    let halves = cluster.config(&[(&[0], LOW), (&[1], HIGH)]);
    cluster.push(&halves);
    until("the source shows why", || {
        let status = cluster.admin(0, STATUS);
        status.contains("ERROR") && status.contains("maxmemory")
    });
    refuses(&cluster.admin(0, "DFLYCLUSTER FLUSHSLOTS 8000 16383"), "still moving");
    cluster.does(1, "CONFIG SET maxmemory 0");
    cluster.settles();
    cluster.holds(0, "v");

    (0..2).for_each(|n| cluster.does(n, "FLUSHALL"));
    (0..2).for_each(|n| cluster.does(n, "CLUSTER RESET"));
    cluster.push(&halves);
    cluster.reaches(&halves);
}

#[test]
#[ignore = "slow"]
fn node_with_keys_cannot_be_a_replica_but_can_start_a_cluster() {
    let mut cluster = Cluster::start(2);
    cluster.stop(1);
    let (port, key) = (cluster.nodes[1].port, key_in(9000));
    cluster.fleet.start_node(port, &["--appendonly", "yes"]);
    until("the key is stored", || {
        tell(local(port), &format!("SET {key} mine")).is_ok_and(|reply| reply == "+OK")
    });
    cluster.stop(1);
    cluster.spawn(1);
    cluster.id_of(1);
    let follower = cluster.config(&[(&[0, 1], ALL)]);
    until("the node is known to have keys", || {
        let reply = cluster.send(0, &follower);
        assert!(reply.starts_with('-'), "{reply}");
        reply.contains("is not empty")
    });
    refuses(&cluster.admin(1, &format!("REPLICAOF 127.0.0.1 {}", cluster.nodes[0].port)), "not empty");
    cluster.does(0, &format!("REPLICAOF 127.0.0.1 {port}"));
    cluster.in_sync(0);
    cluster.push(&cluster.config(&[(&[1, 0], ALL)]));
    assert_eq!(cluster.client(1).ask(&format!("GET {key}")), "mine");
    until("the replica has the key", || cluster.admin(0, "DBSIZE") == ":1");
}

#[test]
#[ignore = "slow"]
fn the_admin_port_needs_the_password_and_stays_on_loopback_without_one() {
    let admin = free_port().expect("a free port");
    let node = capstan_node(&["--admin-port", &admin.to_string()]).expect("a node");
    assert_eq!(ask(node.address().port(), "CONFIG SET requirepass sesame"), "+OK");
    let mut talk = Talk::to(admin);
    refuses(&talk.ask("DFLYCLUSTER MYID"), "NOAUTH");
    assert_eq!(talk.ask("AUTH sesame"), "+OK");
    assert_eq!(talk.ask("DFLYCLUSTER MYID"), talk.ask("CLUSTER MYID"));
    refuses(&talk.ask("DFLYCLUSTER CONFIG []"), "Cluster is disabled");

    let refusal = |flags: &[&str]| capstan_node(flags).err().expect("it does not start").to_string();
    let taken = refusal(&["--admin-port", &admin.to_string()]);
    assert!(taken.contains("the admin port cannot be opened"), "{taken}");
    let open = refusal(&["--admin-port", &admin.to_string(), "--admin-bind", "0.0.0.0"]);
    assert!(open.contains("without a password"), "{open}");
}
