//! Tests that nodes load the files of Redis 8.8 and Valkey 9.1, and end up with the same data as those
//! servers.

use crate::starts::{LIMIT, ask, copy, until_shown};
use capstan_tests::newer::Newer;
use capstan_tests::process::{Server, capstan_node_in, redis_server, wait_until};
use capstan_tests::wire::Wire;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

const LOGGING: [&str; 6] =
    ["--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0"];

/// Commands that create hashes with field expiry, in both encodings, for the base file.
const BEFORE: &str = "HSET early a 1 b 2 c 3; HEXPIRE early 9000 FIELDS 2 a b; HSET wide a 1 b 2 LONG 3; \
    HEXPIRE wide 9000 FIELDS 1 a; HEXPIRE wide 8000 FIELDS 1 b";
/// Commands that both Redis and Valkey support.
const BOTH: &str = "HEXPIRE wide 8500 GT FIELDS 2 a b; RENAME early late; HPERSIST late FIELDS 1 a; HSET late b 5; \
    HGETEX wide PERSIST FIELDS 2 a b; SET s 1; SET s 2 IFEQ 1; SET s EX IFEQ 2 PXAT 4000000000000 GET; \
    SET s 3 IFEQ EX KEEPTTL; SET s 4 IFEQ 0; MSETEX 2 m 1 n 2 NX EXAT 4000000000; MSETEX 1 m 3 XX KEEPTTL; MSETEX 1 n 4; \
    MSETEX 1 past 1 PXAT 5; HSET h f 1 g 2; HINCRBYFLOAT h f 1.5; HSETEX h FIELDS 2 i 1 j 2; HSETEX h FXX EX 900 FIELDS 1 f 1; \
    HINCRBYFLOAT h f 1.5; COPY h copied; HGETDEL copied FIELDS 2 f none; HPERSIST h FIELDS 1 f; HEXPIRE h 0 FIELDS 1 g; \
    HSETEX brief PX 1 FIELDS 1 f 1; HSET part f 1 g 2; HPEXPIRE part 1 FIELDS 1 f; \
    PFADD few a b c; PFCOUNT few; PFADD few d; PFADD none; PFMERGE merged few none; EXPIREAT merged 4000000000; PFADD merged e; \
    PFADD forced a; PFDEBUG TODENSE forced";
const REDIS: &str = "SET t 1; SET t 2 IFNE 9; SET t 3 IFDNE 0123456789abcdef; SET u 1; DELEX u; SET u 1; DELEX u IFEQ 1; \
    INCREX count BYFLOAT 1.5 EXAT 4000000000; INCREX count BYFLOAT 1; SET x abc; SET y defgh; SET z 7; BITOP DIFF b1 x y z; \
    BITOP DIFF1 b2 x y z; BITOP ANDOR b3 x y z; BITOP ONE b4 x y z missing; SET b5 1; BITOP ONE b5 missing; ZADD za 1 a 2 b; \
    SADD sa a c; ZUNIONSTORE zu 2 za sa WEIGHTS 2 0.5 AGGREGATE COUNT; ZINTERSTORE zi 2 za sa AGGREGATE COUNT; \
    HSETEX h FIELDS 1 k 1 KEEPTTL; VADD emptied VALUES 1 1 x; VREM emptied x; APPEND emptied text";
const VALKEY: &str = "SET u 1; DELIFEQ u 1; HSETEX fresh NX FIELDS 1 f 1; \
    GEOSEARCHSTORE polygon places BYPOLYGON 4 -20 -10 30 -15 25 40 0 10; \
    GEOSEARCHSTORE polygon-any places BYPOLYGON 3 -20 -10 30 -15 25 40 COUNT 3 ANY";

/// Every key with its expiry and its value, the elements in the order of their bytes.
fn content(at: SocketAddr) -> BTreeMap<String, Vec<String>> {
    let mut wire = Wire::connect(at).expect("it accepts");
    let mut ask = |words: &[&str]| -> Vec<String> {
        let reply = wire.ask(words).expect("a reply").escape_ascii().to_string();
        let lines = reply.split_terminator("\\r\\n");
        lines.filter(|line| words[0] == "GET" || !line.starts_with(['*', '$'])).map(Into::into).collect()
    };
    let mut all = BTreeMap::new();
    for key in ask(&["KEYS", "*"]) {
        let mut value = match &*ask(&["TYPE", &key]).concat() {
            "+hash" => ask(&["HGETALL", &key]).chunks(2).map(|pair| pair.join("=")).collect(),
            "+set" => ask(&["SMEMBERS", &key]),
            // Distances may differ in their last bits from one math library to another.
            "+zset" => (ask(&["ZRANGE", &key, "0", "-1", "WITHSCORES"]).chunks(2))
                .map(|pair| format!("{}={:.5}", pair[0], pair[1].parse::<f64>().expect("a score")))
                .collect(),
            _ => ask(&["GET", &key]),
        };
        value.sort();
        value.extend(ask(&["PEXPIRETIME", &key]));
        all.insert(key, value);
    }
    all
}

#[track_caller]
fn tell(server: &Server, lines: &str) {
    let replies = ask(server.address(), &lines.replace("LONG", &"x".repeat(100)));
    assert!(!replies.split(';').any(|reply| reply.starts_with('-')), "{replies}");
}

/// A node that starts with a copy of a server's file or directory.
fn node_with(server: &Server, name: &str, dir: &Path, flags: &[&str]) -> std::io::Result<Server> {
    copy(&server.dir().join(name), &dir.join(name));
    capstan_node_in(dir, flags)
}

fn add_places_and_searches(server: &Server) {
    let place =
        |n: u32| (f64::from(n * 7919 % 3599) / 10.0 - 179.93, f64::from(n * 104_729 % 1697) / 10.0 - 84.87);
    let places: String = (0..1500).map(|n| format!(" {} {} p{n}", place(n).0, place(n).1)).collect();
    tell(server, &format!("GEOADD places{places}"));
    for n in 0..60 {
        let ((x, y), km) = (place(n * 13 + 2000), [0, 300, 900, 2500, 7000, 30_000][n as usize % 6]);
        let limit = ["", "COUNT 4 ANY", "COUNT 3", "COUNT 2 DESC", "ASC COUNT 9 ANY"][n as usize % 5];
        let lines = format!(
            "GEOSEARCHSTORE g{n}a places FROMLONLAT {x} {y} BYRADIUS {km} km {limit}; \
             GEOSEARCHSTORE g{n}b places FROMMEMBER p{n} BYBOX {km} 800 mi {limit} STOREDIST; \
             GEORADIUS places {x} {y} {km}000 ft {limit} STOREDIST g{n}c; GEORADIUSBYMEMBER places p{n} {km}000 m {limit} STORE g{n}d"
        );
        tell(server, &lines);
    }
}

fn add_hyperloglogs(server: &Server) {
    for count in [1, 50, 900, 1600, 9000] {
        let elements: String = (0..count).map(|n| format!(" element{}", n * count)).collect();
        tell(
            server,
            &format!("PFADD h{count}{elements}; PFMERGE all h{count}; COPY all all{count}; PFCOUNT h{count}"),
        );
    }
}

/// Restores a hash whose field expires, from a payload without a checksum; then takes the deadline back.
fn restore_without_checksum(server: &Server) {
    tell(server, "HSETEX dumped EX 900 FIELDS 1 f 1");
    let mut wire = server.connect().expect("it accepts");
    let reply = wire.ask(&["DUMP", "dumped"]).expect("a payload");
    let from = reply.iter().position(|byte| *byte == b'\n').expect("a length") + 1;
    let payload = [&reply[from..reply.len() - 10], &[0; 8]].concat();
    assert_eq!(wire.ask(&[&b"RESTORE"[..], b"restored", b"0", &payload]).expect("a reply"), b"+OK\r\n");
    tell(server, "DEL dumped; HPERSIST restored FIELDS 1 f");
}

#[test]
#[ignore = "needs Redis and Valkey"]
fn a_node_holds_what_a_newer_server_has_logged_or_saved() {
    for (newer, own) in [(Newer::Redis, REDIS), (Newer::Valkey, VALKEY)] {
        let program = newer.program("server");
        let server = redis_server(&program, &LOGGING).expect("it starts");
        tell(&server, &format!("{BEFORE}; BGREWRITEAOF"));
        until_shown(server.address(), &["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"]);
        add_places_and_searches(&server);
        add_hyperloglogs(&server);
        tell(&server, &format!("{BOTH}; {own}"));
        if newer == Newer::Redis {
            restore_without_checksum(&server);
        }
        assert!(wait_until(LIMIT, || ask(server.address(), "HLEN brief; HLEN part") == ":0;:1"));
        tell(&server, "SAVE");
        let wanted = content(server.address());
        for name in ["appendonlydir", "dump.rdb"] {
            let dir = tempfile::tempdir().expect("a directory");
            let found = content(node_with(&server, name, dir.path(), &[]).expect(name).address());
            let differ: Vec<_> =
                wanted.keys().chain(found.keys()).filter(|key| wanted.get(*key) != found.get(*key)).collect();
            let first = differ.first().map(|key| (wanted.get(*key), found.get(*key)));
            assert!(differ.is_empty(), "{newer:?}, {name}: {differ:?}; the first is {first:?}");
        }
    }
}

#[test]
#[ignore = "needs Redis and Valkey"]
fn the_files_of_both_sides_of_an_atomic_slot_migration_load() {
    for newer in [Newer::Redis, Newer::Valkey] {
        let program = newer.program("server");
        let settings = [&LOGGING[..], &["--cluster-enabled", "yes"]].concat();
        let [source, target] = [(); 2].map(|()| redis_server(&program, &settings).expect("it starts"));
        tell(
            &source,
            &format!("CLUSTER ADDSLOTSRANGE 0 16383; CLUSTER MEET 127.0.0.1 {}", target.address().port()),
        );
        [&source, &target]
            .iter()
            .for_each(|it| _ = wait_until(LIMIT, || ask(it.address(), "CLUSTER INFO").contains("state:ok")));
        // Key b is in slot 3300.
        tell(&source, "SET a stays; SET b 1; HSET {b}hash f v; ZADD {b}zset 1 m; SADD {b}set m");
        let id = ask(target.address(), "CLUSTER MYID").replace("$40\r\n", "");
        match newer {
            Newer::Redis => tell(&target, "CLUSTER MIGRATION IMPORT 3000 4000"),
            Newer::Valkey => tell(&source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3000 4000 NODE {id}")),
        }
        for (server, keys) in [(&source, ":1"), (&target, ":4")] {
            assert!(wait_until(LIMIT, || ask(server.address(), "DBSIZE") == keys), "{}", server.output());
        }
        for server in [&source, &target] {
            let (wanted, dir) = (content(server.address()), tempfile::tempdir().expect("a directory"));
            let node = node_with(server, "appendonlydir", dir.path(), &[]).expect("it starts");
            assert_eq!(content(node.address()), wanted, "{newer:?}");
        }
    }
}
