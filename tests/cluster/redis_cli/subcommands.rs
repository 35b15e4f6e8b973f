//! Tests every `redis-cli --cluster` subcommand except `fix`. `tests/compat/import.rs` tests `import` and
//! `backup` with values of every type.

use super::{COVERED, Cluster, id, on, own_line, slots, tell, value, well, words};
use crate::nodes::ask;
use crate::operator::LIMIT;
use capstan_tests::needs;
use capstan_tests::process::{redis_server, wait_until};
use std::net::SocketAddr;
use std::path::PathBuf;

#[test]
#[ignore = "needs redis-cli"]
fn create_gives_each_primary_its_share_and_a_replica_and_takes_no_node_twice() {
    on(7, |cluster| {
        let followed: Vec<String> = cluster.nodes.iter().map(|at| own_line(*at).remove(3)).collect();
        assert_eq!(followed.iter().filter(|primary| *primary == "-").count(), cluster.owners.len());
        for owner in &cluster.owners {
            assert!(slots(*owner).len().abs_diff(16384 / cluster.owners.len()) <= 1);
            assert!(followed.contains(&id(*owner)), "{owner} has no replica");
        }
        cluster.fails("create", &format!("{} {}", cluster.owners[0], cluster.owners[1]), "is not empty");
    });
}

/// These subcommands only read, so they share a cluster.
#[test]
#[ignore = "needs redis-cli"]
fn check_info_and_call_report_on_the_whole_cluster() {
    on(7, |cluster| {
        check_sees_the_same_cluster_from_every_node(cluster);
        info_counts_keys_and_primaries(cluster);
        call_reaches_all_nodes_or_those_of_a_role(cluster);
    });
}

fn check_sees_the_same_cluster_from_every_node(cluster: &Cluster) {
    for at in &cluster.nodes {
        let (well, said) = cluster.cli.cluster(&["check", &at.to_string()]);
        assert!(well && said.contains(COVERED) && said.contains("[OK] All nodes agree"), "{said}");
        assert_eq!(said.matches("replicates ").count(), cluster.nodes.len() - cluster.owners.len());
    }
}

fn info_counts_keys_and_primaries(cluster: &Cluster) {
    let (keys, primaries) = (cluster.counting.keys.len(), cluster.owners.len());
    cluster.does("info", "", &format!("[OK] {keys} keys in {primaries} masters."));
}

fn call_reaches_all_nodes_or_those_of_a_role(cluster: &Cluster) {
    let (all, primaries) = (cluster.nodes.len(), cluster.owners.len());
    for (only, count) in
        [("", all), ("--cluster-only-masters", primaries), ("--cluster-only-replicas", all - primaries)]
    {
        assert_eq!(cluster.does("call", &format!("PING {only}"), "").matches("PONG").count(), count);
    }
}

#[test]
#[ignore = "needs redis-cli"]
fn set_timeout_holds_on_every_node() {
    on(8, |cluster| {
        cluster.does("set-timeout", "7000", &format!("{} OK, 0 ERR.", cluster.nodes.len()));
        assert!(cluster.nodes.iter().all(|at| ask(*at, "CONFIG GET cluster-node-timeout").ends_with("7000")));
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn reshard_moves_slots_with_their_keys_from_one_primary_or_from_all() {
    on(6, |cluster| {
        let [first, second, third] = [0, 1, 2].map(|n| cluster.owners[n]);
        cluster.reshard(&id(first), third, 5);
        assert_eq!((own_line(third)[8].as_str(), slots(first)[0]), ("0-4", 5));
        assert_eq!(ask(first, "DBSIZE"), ":0");
        let before = [second, third].map(|at| slots(at).len());
        cluster.reshard("all", first, 6);
        assert!(slots(second).len() < before[0] && slots(third).len() < before[1]);
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn rebalance_simulates_goes_by_weights_and_fills_and_empties_a_primary() {
    on(7, |cluster| {
        let empty = cluster.grow("");
        cluster.does("rebalance", "", "No rebalancing needed");
        cluster.does("rebalance", "--cluster-use-empty-masters --cluster-simulate", "Moving ");
        assert_eq!(slots(empty), [0; 0]);
        // About ten slots: each of them is several commits.
        let weight =
            |weight: &str| format!("--cluster-weight {}={weight} --cluster-use-empty-masters", id(empty));
        cluster.does("rebalance", &weight("0.002"), "Moving ");
        cluster.agrees();
        assert!((6..=16).contains(&slots(empty).len()), "{:?}", slots(empty));
        assert_ne!(ask(empty, "DBSIZE"), ":0");
        cluster.does("rebalance", &weight("0"), "Moving ");
        assert_eq!(slots(empty), [0; 0]);
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn add_node_adds_a_primary_or_a_replica_of_a_chosen_or_named_one() {
    on(6, |cluster| {
        let primary = cluster.grow("");
        assert_eq!(own_line(primary)[2], "myself,master");
        let replica = cluster.grow("--cluster-slave");
        assert_eq!(own_line(replica)[3], id(primary));
        let owner = cluster.owners[1];
        let named = cluster.grow(&format!("--cluster-slave --cluster-master-id {}", id(owner)));
        assert_eq!(own_line(named)[3], id(owner));
        assert!(wait_until(LIMIT, || ask(named, "DBSIZE") == ask(owner, "DBSIZE")), "it gets no copy");
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn del_node_removes_a_node_without_slots_and_it_can_rejoin() {
    on(8, |cluster| {
        let remove = |at: SocketAddr| {
            let node = id(at);
            cluster.does("del-node", &node, "Sending CLUSTER RESET SOFT");
            assert!(ask(at, "CLUSTER INFO").contains("cluster_known_nodes:1\r"));
            assert_eq!(id(at), node);
            cluster.all_see(|lines| !lines.contains(&node) || lines.lines().count() == 1);
        };
        let [.., one, other] = cluster.nodes[..] else { panic!("replicas") };
        // A replica, whose copy must not be in its way when it comes back.
        remove(one);
        cluster.add(one, "");
        remove(other);
        cluster.add(other, &format!("--cluster-slave --cluster-master-id {}", id(one)));
        cluster.reshard(&id(cluster.owners[0]), one, 2);
        cluster.fails("del-node", &id(one), "is not empty");
        cluster.reshard(&id(one), cluster.owners[0], 2);
        // A primary, whose replica goes over to another.
        remove(one);
        assert!(cluster.owners.iter().any(|owner| id(*owner) == own_line(other)[3]));
        well(&cluster.fleet);
    });
}

fn redis() -> PathBuf {
    needs::program("redis-server")
}

#[test]
#[ignore = "needs Redis"]
fn import_brings_the_keys_of_a_real_redis() {
    let program = redis();
    on(7, |cluster| {
        let redis = redis_server(&program, &[]).expect("it starts");
        (0..50).for_each(|n| tell(redis.address(), &format!("SET imported:{n} {n}")));
        for (how, left) in [("--cluster-copy", ":50"), ("--cluster-replace", ":0")] {
            cluster.does("import", &format!("--cluster-from {} {how}", redis.address()), "Importing 50 keys");
            assert_eq!(ask(redis.address(), "DBSIZE"), left);
            (0..50)
                .for_each(|n| assert_eq!(value(cluster.owners[0], &format!("imported:{n}")), n.to_string()));
        }
    });
}

#[test]
#[ignore = "needs Redis"]
fn backup_writes_files_from_which_redis_loads_every_counter() {
    let program = redis();
    on(8, |cluster| {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, keys) = (dir.path().display().to_string(), &cluster.counting.keys);
        let counts = |at| keys.iter().map(|key| value(at, key).parse().ok()).collect::<Vec<Option<u64>>>();
        let before = counts(cluster.owners[0]);
        cluster.does("backup", &path, "[OK] Backup created");
        let after = counts(cluster.owners[0]);
        let restore = |owner: &SocketAddr| {
            let settings =
                format!("--dir {path} --dbfilename redis-node-127.0.0.1-{}-{}.rdb", owner.port(), id(*owner));
            let redis = redis_server(&program, &words(&settings)).expect("it starts with the file");
            counts(redis.address())
        };
        let files: Vec<_> = cluster.owners.iter().map(restore).collect();
        for (n, key) in keys.iter().enumerate() {
            let saved: Vec<_> = files.iter().map(|file| file[n]).filter(Option::is_some).collect();
            assert!(saved.len() == 1 && (before[n]..=after[n]).contains(&saved[0]), "{key}: {saved:?}");
        }
    });
}
