//! Tests that the data directories and backups of earlier releases load completely. The archives were made by
//! `write-fixture`.

use super::{Client, formed, run};
use crate::servers::Servers;
use crate::{list, node, text};
use serde_json::json;

/// An earlier release whose archive contains keys.
struct Release {
    archive: &'static str,
    level: u32,
    keys_per_prefix: u32,
}

const RELEASE_54BD699: Release =
    Release { archive: "tests/stored/release-54bd699.tar.gz", level: 5, keys_per_prefix: 12 };
const RELEASE_0_2_0: Release =
    Release { archive: "tests/stored/release-eb6574ec.tar.gz", level: 6, keys_per_prefix: 17 };
const RELEASE_0_3_0: Release =
    Release { archive: "tests/stored/release-7407ede6.tar.gz", level: 7, keys_per_prefix: 17 };
const RELEASE_0_4_0: Release =
    Release { archive: "tests/stored/release-61f26bab.tar.gz", level: 8, keys_per_prefix: 17 };
const PLAIN_GROUP_OF_0_4_0: Release =
    Release { archive: "tests/stored/release-61f26bab-plain.tar.gz", ..RELEASE_0_4_0 };
const RELEASE_0_5_0: Release =
    Release { archive: "tests/stored/release-723c0551.tar.gz", level: 9, keys_per_prefix: 24 };
const RELEASE_0_6_0: Release =
    Release { archive: "tests/stored/release-0a3e22f4.tar.gz", level: 10, keys_per_prefix: 25 };

/// Checks for the keys that `write-fixture` writes under each of its six prefixes: command, key, arguments,
/// expected reply.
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

/// Like `STORED`, for the data types of feature level 6.
const STORED_AT_LEVEL_6: [(&str, &str, &str, &str); 8] = [
    ("XLEN", "stream", "", ":200"),
    (
        "XPENDING",
        "stream",
        " group",
        "*4\r\n:2\r\n$3\r\n2-1\r\n$3\r\n3-1\r\n*1\r\n*2\r\n$8\r\nconsumer\r\n$1\r\n2",
    ),
    ("HPEXPIRETIME", "fields", " FIELDS 2 kept timed", "*2\r\n:-1\r\n:9000000000002"),
    ("ARGET", "array", " 1000001", "second"),
    ("ARCOUNT", "array", "", ":2"),
    ("PFCOUNT", "counted", "", ":3"),
    ("ZSCORE", "places", " Palermo", "3479099956230698"),
    ("HGET", "fields", " timed", "b"),
];

/// Like `STORED`, for the data types of feature level 9.
const STORED_AT_LEVEL_9: [(&str, &str, &str, &str); 10] = [
    ("JSON.GET", "json", " $.price", "[42]"),
    ("JSON.ARRLEN", "json", " .points", ":150"),
    ("BF.MEXISTS", "bloom", " a d absent", "*3\r\n:1\r\n:1\r\n:0"),
    ("CF.MEXISTS", "cuckoo", " a deleted", "*2\r\n:1\r\n:0"),
    ("CMS.QUERY", "counts", " a", "*1\r\n:42"),
    ("TOPK.QUERY", "top", " a b c", "*3\r\n:1\r\n:0\r\n:1"),
    ("TDIGEST.BYRANK", "digest", " 0 3", "*2\r\n$1\r\n1\r\n$2\r\n42"),
    ("VCARD", "vectors", "", ":9"),
    ("VSIM", "vectors", " VALUES 2 1 0 COUNT 2", "*2\r\n$2\r\ne2\r\n$2\r\ne3"),
    ("VSIM", "vectors", " VALUES 2 1 0 FILTER .number==7", "*1\r\n$2\r\ne7"),
];

/// Like `STORED`, for the suggestion dictionaries of feature level 10.
const STORED_AT_LEVEL_10: [(&str, &str, &str, &str); 3] = [
    ("FT.SUGLEN", "suggestions", "", ":2"),
    // `shoes` comes first only with the increment of its score.
    ("FT.SUGGET", "suggestions", " sh", "*2\r\n$5\r\nshoes\r\n$5\r\nshirt"),
    ("FT.SUGGET", "suggestions", " sho WITHPAYLOADS", "*2\r\n$5\r\nshoes\r\n$4\r\nblue"),
];

/// Searches of the indexes of feature level 9, with their expected replies.
const SEARCHES: [(&str, &str); 4] = [
    ("FT.SEARCH documents shoe LIMIT 0 0", "*1\r\n:6"),
    ("FT.SEARCH shop \"@colour:{red} @price:[42 42]\" LIMIT 0 0", "*1\r\n:6"),
    ("FT.SEARCH hashes \"@kept:{a} @timed:{b}\" LIMIT 0 0", "*1\r\n:4"),
    // The vector is about (12, 195), and the points of `{a}early:json` are at a height of 185.
    (
        "FT.SEARCH documents \"*=>[KNN 1 @point $point]\" PARAMS 2 point AAAACCCC NOCONTENT DIALECT 2",
        "*2\r\n:1\r\n$13\r\n{a}early:json",
    ),
];

/// Like `SEARCHES`, for feature level 10: a synonym, the option FILTER, and the option PHONETIC.
const SEARCHES_AT_LEVEL_10: [(&str, &str); 3] = [
    ("FT.SEARCH documents sneakers LIMIT 0 0", "*1\r\n:6"),
    ("FT.SEARCH filtered * LIMIT 0 0", "*1\r\n:3"),
    ("FT.SEARCH filtered @name:shuz LIMIT 0 0", "*1\r\n:3"),
];

/// Checks the keys that were written before the checkpoints and the slot move, and after them.
fn has_everything(release: &Release, servers: &Servers, address: &str) {
    let mut client = Client::of(address);
    let newer = if release.level >= 6 { &STORED_AT_LEVEL_6[..] } else { &[] };
    let modules = if release.level >= 9 { &STORED_AT_LEVEL_9[..] } else { &[] };
    let suggestions = if release.level >= 10 { &STORED_AT_LEVEL_10[..] } else { &[] };
    for prefix in ["{a}early", "{b}early", "{c}early", "{a}late", "{b}late", "{c}late"] {
        for (command, key, arguments, answer) in STORED.iter().chain(newer).chain(modules).chain(suggestions)
        {
            let line = format!("{command} {prefix}:{key}{arguments}");
            assert_eq!(client.ask(&line), *answer, "{line}");
        }
    }
    if release.level >= 6 {
        assert_eq!(servers.tell(address, "FCALL echo_key 1 {b}"), "{b}");
        assert_eq!(servers.tell(address, "AUTH reader \"a password\""), "+OK");
    }
    if release.level >= 9 {
        for (search, answer) in SEARCHES {
            assert_eq!(servers.tell(address, search), answer, "{search}");
        }
    }
    if release.level >= 10 {
        for (search, answer) in SEARCHES_AT_LEVEL_10 {
            assert_eq!(servers.tell(address, search), answer, "{search}");
        }
    }
}

/// Starts the servers of an archive on new ports, and returns them with the addresses of the data nodes.
fn opened(archive: &str) -> (Servers, [String; 3]) {
    let mut servers = Servers::unpacked(archive);
    servers.meta(1, servers.meta_port(1), &[]);
    let move_meta = ["meta", "move", "1", &format!("127.0.0.1:{}", servers.meta_port(1))];
    servers.wait("the meta server has its new address", |all| all.verb(&move_meta).0 == 0);
    let nodes = [0, 1, 2].map(|number| servers.address(number));
    let is_plain = archive == PLAIN_GROUP_OF_0_4_0.archive;
    for (address, number) in nodes.iter().zip(1..) {
        std::fs::rename(servers.path(&format!("node-{number}")), servers.dir(address))
            .expect("it is unpacked");
        servers.node_at(address, if is_plain { &["--plain"] } else { &[] });
    }
    if archive == RELEASE_0_3_0.archive {
        // That release has witnesses but records no orderly stop, and the witness of shard 2 is a primary,
        // whose exit after SIGINT is not reported.
        servers.wait("the statement is accepted", |all| all.verb(&["confirm-stopped", "2"]).0 == 0);
    }
    servers.wait("all is well, at the newest level", |all| {
        all.verb(&["check"]).0 == 0 && all.json(&["topology"])["level"].as_u64() >= Some(6)
    });
    let rows = run(&servers, "nodes");
    assert_eq!(list(&rows).len(), 3, "{rows}");
    let shards = if is_plain { [1, 1, 1] } else { [1, 1, 2] };
    assert_eq!(nodes.each_ref().map(|at| node(&rows, at)["shard"].as_u64()), shards.map(Some));
    (servers, nodes)
}

fn directories_open_whole(release: &Release) {
    let (servers, nodes) = opened(release.archive);
    let primary = || text(&run(&servers, "shards")[0]["primary_address"]).to_owned();
    has_everything(release, &servers, &primary());
    // No key of a moved slot has reappeared in its old shard.
    let sizes = [2, 2, 4].map(|prefixes| format!(":{}", prefixes * release.keys_per_prefix));
    assert_eq!(nodes.each_ref().map(|at| servers.tell(at, "DBSIZE")), sizes);
    assert_eq!(run(&servers, "settings get hold-limit")["value"], "5000");
    assert!(servers.verb(&["history", "--json"]).1.contains("migration"), "the history is kept");
    if release.level >= 8 {
        let (_, autopilot, _) = servers.verb(&["autopilot"]);
        assert!(autopilot.contains("paused") && autopilot.contains("20 mins 34 secs"), "{autopilot}");
    }
    if release.level >= 9 {
        for address in &nodes {
            servers.wait_for_log(address, "vector graph restored");
        }
    }
    if release.level >= 10 {
        let autopilot = run(&servers, "autopilot");
        assert_eq!(autopilot["balanced_by"], "slots", "{autopilot}");
        assert_eq!(autopilot["weights"], json!({"2": 3.0}), "{autopilot}");
    }
    assert_eq!(servers.set("{c}new", "1"), "+OK");
    run(&servers, "move-slots 2 1 4000-8191");
    has_everything(release, &servers, &primary());
    run(&servers, "verify");
}

fn backup_is_restored_whole(release: &Release) {
    let (unpacked, servers) = (Servers::unpacked(release.archive), formed(1, 0));
    let backup = unpacked.path("backup");
    let restored = run(&servers, &format!("backup restore {} --yes", backup.display()));
    assert_eq!(restored["keys"], 6 * release.keys_per_prefix);
    has_everything(release, &servers, &servers.address(0));
    assert_eq!(run(&servers, "settings get hold-limit")["value"], "5000");
}

#[test]
#[ignore = "slow"]
fn the_cluster_state_of_release_028a142_opens_whole_on_other_ports() {
    let (servers, _) = opened("tests/stored/release-028a142.tar.gz");
    let shards = run(&servers, "shards");
    assert_eq!([&shards[0]["slots"], &shards[1]["slots"]], [&json!([[0, 8191]]), &json!([[8192, 16383]])]);
    assert_eq!(run(&servers, "settings get cluster-node-timeout")["value"], "4000");
    assert!(servers.verb(&["history", "--json"]).1.contains("cluster-node-timeout"), "the history is kept");
    assert_eq!(servers.set("{c}new", "1"), "+OK");
}

#[test]
#[ignore = "slow"]
fn the_directories_of_a_cluster_of_release_54bd699_open_whole_on_other_ports() {
    directories_open_whole(&RELEASE_54BD699);
}

#[test]
#[ignore = "slow"]
fn the_directories_of_a_cluster_of_release_0_2_0_open_whole_on_other_ports() {
    directories_open_whole(&RELEASE_0_2_0);
}

#[test]
#[ignore = "slow"]
fn the_directories_of_a_cluster_of_release_0_3_0_open_whole_on_other_ports() {
    directories_open_whole(&RELEASE_0_3_0);
}

#[test]
#[ignore = "slow"]
fn the_directories_of_a_cluster_of_release_0_4_0_open_whole_on_other_ports() {
    directories_open_whole(&RELEASE_0_4_0);
}

#[test]
#[ignore = "slow"]
fn the_directories_of_a_cluster_of_release_0_5_0_open_whole_on_other_ports() {
    directories_open_whole(&RELEASE_0_5_0);
}

#[test]
fn the_directories_of_a_cluster_of_release_0_6_0_open_whole_on_other_ports() {
    directories_open_whole(&RELEASE_0_6_0);
}

/// Checks the keys of the stored plain group, of which one is in database 3.
fn plain_group_has_everything(servers: &Servers) {
    let primary = text(&run(servers, "shards")[0]["primary_address"]).to_owned();
    has_everything(&PLAIN_GROUP_OF_0_4_0, servers, &primary);
    assert_eq!(servers.tell(&primary, "DBSIZE"), format!(":{}", 6 * PLAIN_GROUP_OF_0_4_0.keys_per_prefix));
    let script = "redis.call('SELECT', 3) return redis.call('GET', 'elsewhere')";
    assert_eq!(servers.tell(&primary, &format!("EVAL \"{script}\" 0")), "text");
}

#[test]
#[ignore = "slow"]
fn the_directories_of_a_plain_group_of_release_0_4_0_open_whole_on_other_ports() {
    let (servers, _) = opened(PLAIN_GROUP_OF_0_4_0.archive);
    plain_group_has_everything(&servers);
    run(&servers, "verify");
}

#[test]
fn a_backup_of_release_54bd699_is_restored_whole() {
    backup_is_restored_whole(&RELEASE_54BD699);
}

#[test]
#[ignore = "slow"]
fn a_backup_of_release_0_2_0_is_restored_whole() {
    backup_is_restored_whole(&RELEASE_0_2_0);
}

#[test]
#[ignore = "slow"]
fn a_backup_of_release_0_3_0_is_restored_whole() {
    backup_is_restored_whole(&RELEASE_0_3_0);
}

#[test]
#[ignore = "slow"]
fn a_backup_of_release_0_4_0_is_restored_whole() {
    backup_is_restored_whole(&RELEASE_0_4_0);
}

#[test]
#[ignore = "slow"]
fn a_backup_of_release_0_5_0_is_restored_whole() {
    backup_is_restored_whole(&RELEASE_0_5_0);
}

#[test]
fn a_backup_of_release_0_6_0_is_restored_whole() {
    backup_is_restored_whole(&RELEASE_0_6_0);
}

#[test]
#[ignore = "slow"]
fn a_backup_of_a_plain_group_of_release_0_4_0_is_restored_whole() {
    let (unpacked, mut servers) = (Servers::unpacked(PLAIN_GROUP_OF_0_4_0.archive), Servers::start(1, &[]));
    let address = servers.address(0);
    servers.node_at(&address, &["--plain"]);
    servers.wait("the group is formed", |all| all.verb(&["create", "--plain", "--yes", &address]).0 == 0);
    run(&servers, &format!("backup restore {} --yes", unpacked.path("backup").display()));
    plain_group_has_everything(&servers);
}
