//! redis-cli 8.8 and valkey-cli 9.1 each take one cluster through every `--cluster` subcommand.

use super::{COVERED, Cluster, id, own_line, slots, tell, value, well, with, words};
use crate::counting::key;
use crate::nodes::{RedisCli, ask};
use crate::operator::LIMIT;
use capstan_tests::newer::Newer;
use capstan_tests::process::{redis_server, wait_until};
use std::path::Path;

#[test]
#[ignore = "needs Redis and Valkey"]
fn redis_cli_8_does_every_subcommand() {
    every_subcommand(Newer::Redis);
}

#[test]
#[ignore = "needs Valkey"]
fn valkey_cli_9_does_every_subcommand() {
    every_subcommand(Newer::Valkey);
}

fn every_subcommand(tool: Newer) {
    let (cli, server) = (tool.program("cli"), tool.program("server"));
    with(RedisCli::at(cli), 6, |cluster| {
        cluster.does("check", "--cluster-search-multiple-owners", COVERED);
        cluster.does("info", "", &format!("[OK] {} keys in 3 ", cluster.counting.keys.len()));
        assert_eq!(cluster.does("call", "PING", "").matches("PONG").count(), 6);
        cluster.does("set-timeout", "7000", "6 OK, 0 ERR.");
        reshard_and_fix(cluster);
        grow_and_shrink(cluster, "");
        if tool == Newer::Valkey {
            grow_and_shrink(cluster, "--cluster-use-atomic-slot-migration");
        }
        import_and_back_up(cluster, &server);
        well(&cluster.fleet);
    });
}

fn reshard_and_fix(cluster: &Cluster) {
    let [first, second] = [0, 1].map(|n| cluster.owners[n]);
    cluster.reshard(&id(first), second, 2);
    assert_eq!((&slots(second)[..2], slots(first)[0]), (&[0, 1][..], 2));
    // A move that was interrupted after two keys.
    tell(second, &format!("CLUSTER SETSLOT 2 IMPORTING {}", id(first)));
    tell(first, &format!("CLUSTER SETSLOT 2 MIGRATING {}", id(second)));
    (0..2).for_each(|n| tell(first, &format!("MIGRATE 127.0.0.1 {} {} 0 60000", second.port(), key(2, n))));
    assert!(wait_until(LIMIT, || cluster.tries("check", "").1.contains("[OK] All nodes agree")));
    cluster.fails("check", "", "The following slots are open");
    cluster.does("fix", "", "Fixing open slot 2");
    cluster.agrees();
    assert!(slots(second).contains(&2));
}

/// Adds a primary and its replica, fills it by `reshard`, empties it by `rebalance`, and removes both.
fn grow_and_shrink(cluster: &mut Cluster, flags: &str) {
    let primary = cluster.grow("");
    let replica = cluster.grow(&format!("--cluster-slave --cluster-master-id {}", id(primary)));
    assert_eq!(own_line(replica)[3], id(primary));
    let (from, to) = (id(cluster.owners[2]), id(primary));
    cluster.does(
        "reshard",
        &format!("--cluster-from {from} --cluster-to {to} --cluster-slots 3 --cluster-yes {flags}"),
        "",
    );
    cluster.agrees();
    assert_eq!(slots(primary).len(), 3);
    let remove = |at| {
        let node = id(at);
        cluster.does("del-node", &node, "Sending CLUSTER RESET SOFT");
        let forgotten = |owner: &_| !ask(*owner, "CLUSTER NODES").contains(&node);
        assert!(wait_until(LIMIT, || cluster.owners.iter().all(forgotten)));
    };
    remove(replica);
    cluster.does("rebalance", &format!("--cluster-weight {to}=0 {flags}"), "Moving ");
    cluster.agrees();
    assert_eq!((slots(primary).len(), &*ask(primary, "DBSIZE")), (0, ":0"));
    remove(primary);
    cluster.nodes.retain(|at| ![primary, replica].contains(at));
}

fn import_and_back_up(cluster: &Cluster, server: &Path) {
    let source = redis_server(server, &[]).expect("it starts");
    let keys: Vec<String> = (0..20).map(|n| format!("imported:{n}")).collect();
    keys.iter().for_each(|key| tell(source.address(), &format!("SET {key} {key}")));
    cluster.does("import", &format!("--cluster-from {}", source.address()), "Importing 20 keys");
    assert_eq!(ask(source.address(), "DBSIZE"), ":0");
    keys.iter().for_each(|key| assert_eq!(value(cluster.owners[0], key), *key));

    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().display().to_string();
    cluster.does("backup", &path, "[OK] Backup created");
    let mut saved = Vec::new();
    for file in std::fs::read_dir(&path).expect("it is there") {
        let name = file.expect("a file").file_name().to_string_lossy().into_owned();
        if name.ends_with(".rdb") {
            let settings = format!("--dir {path} --dbfilename {name}");
            let restored = redis_server(server, &words(&settings)).expect("it starts with the file");
            saved.extend(keys.iter().filter(|key| value(restored.address(), key) == **key));
        }
    }
    saved.sort_by_key(|key| (key.len(), *key));
    assert_eq!(saved, keys.iter().collect::<Vec<_>>());
}
