//! What release 54bd699 has stored opens whole: the directories of a cluster, and a backup. `write-fixture` made the archive.

use super::{Client, client, formed, run};
use crate::servers::Servers;
use crate::{list, node};

const ARCHIVE: &str = "tests/stored/release-54bd699.tar.gz";

/// What the script leaves under each of its six prefixes: command, key, arguments, answer.
const STORED: [(&str, &str, &str, &str); 24] = [
    ("GET", "string", "", "text"),
    ("PTTL", "string", "", ":-1"),
    ("GET", "counter", "", "42"),
    ("BITPOS", "bits", " 1", ":100"),
    ("GET", "expiring", "", "text"),
    ("PEXPIRETIME", "expiring", "", ":9000000000000"),
    ("EXISTS", "expired", "", ":0"),
    ("EXISTS", "deleted", "", ":0"),
    ("HGET", "hash3", " 3", "e3"),
    ("PEXPIRETIME", "hash3", "", ":9000000000001"),
    ("HLEN", "hash200", "", ":199"),
    ("HEXISTS", "hash200", " 1", ":0"),
    ("HGET", "hash200", " 200", "e200"),
    ("LLEN", "list3", "", ":6"),
    ("LLEN", "list200", "", ":399"),
    ("LINDEX", "list200", " 0", "e1"),
    ("LINDEX", "list200", " -1", "e200"),
    ("SCARD", "set3", "", ":6"),
    ("SCARD", "set200", "", ":400"),
    ("SISMEMBER", "set200", " e77", ":1"),
    ("ZSCORE", "zset3", " e2", "2"),
    ("ZCARD", "zset200", "", ":200"),
    ("ZSCORE", "zset200", " e77", "77"),
    ("ZRANK", "zset200", " e77", ":76"),
];

/// Keys written before the checkpoints and the slot move, and after them.
fn has_everything(client: &mut Client) {
    for prefix in ["{a}early", "{b}early", "{c}early", "{a}late", "{b}late", "{c}late"] {
        for (command, key, arguments, answer) in STORED {
            let line = format!("{command} {prefix}:{key}{arguments}");
            assert_eq!(client.ask(&line), answer, "{line}");
        }
    }
}

#[test]
fn the_directories_of_a_cluster_of_release_54bd699_open_whole_on_other_ports() {
    let mut servers = Servers::unpacked(ARCHIVE);
    servers.meta(1, servers.meta_port(1), &[]);
    let move_meta = ["meta", "move", "1", &format!("127.0.0.1:{}", servers.meta_port(1))];
    servers.wait("the meta server has its new address", |all| all.verb(&move_meta).0 == 0);
    let nodes = [0, 1, 2].map(|number| servers.address(number));
    for (address, number) in nodes.iter().zip(1..) {
        std::fs::rename(servers.path(&format!("node-{number}")), servers.dir(address))
            .expect("it is unpacked");
        servers.node_at(address, &[]);
    }
    servers.wait("all is well, at the newest level", |all| {
        all.verb(&["check"]).0 == 0 && all.json(&["topology"])["level"].as_u64() >= Some(6)
    });
    has_everything(&mut Client::of(&nodes[0]));
    let rows = run(&servers, "nodes");
    assert_eq!(list(&rows).len(), 3, "{rows}");
    assert_eq!(nodes.each_ref().map(|at| node(&rows, at)["shard"].as_u64()), [1, 1, 2].map(Some));
    // No key of the slots that have moved is back at their old shard.
    assert_eq!(nodes.each_ref().map(|at| servers.tell(at, "DBSIZE")), [":24", ":24", ":48"]);
    assert_eq!(run(&servers, "settings get hold-limit")["value"], "5000");
    assert!(servers.verb(&["history"]).1.contains("migration"), "the history is kept");
    assert_eq!(servers.set("{c}new", "1"), "+OK");
    run(&servers, "move-slots 2 1 4000-8191");
    has_everything(&mut Client::of(&nodes[0]));
    run(&servers, "verify");
}

#[test]
fn a_backup_of_release_54bd699_is_restored_whole() {
    let (unpacked, servers) = (Servers::unpacked(ARCHIVE), formed(1, 0));
    let backup = unpacked.path("backup");
    assert_eq!(run(&servers, &format!("backup restore {} --yes", backup.display()))["keys"], 72);
    has_everything(&mut client(&servers));
    assert_eq!(run(&servers, "settings get hold-limit")["value"], "5000");
}
