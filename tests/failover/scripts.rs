//! Tests of scripts in a cluster: which undeclared keys they may access on primaries, replicas and moving
//! slots, and long-running scripts.

use crate::cluster::{Cluster, ClusterAdmin, STEADY_LEASE_MS, signal};
use crate::talk::{Talk, ask, key_in};
use capstan_proto::env::{Clock, RealClock};
use capstan_tests::dev::Shape;
use capstan_tests::wait::LIMIT;
use capstan_tests::wire::encode;
use rustix::process::Signal;
use std::sync::Barrier;
use std::time::Duration;

const SET: &str = "'SET', key, 1";
const NOT_LOCAL: &str = "-ERR Script attempted to access a non local key in a cluster node";

/// A script that writes its undeclared keys only after a client has subscribed to `go`. Subscribing needs no
/// lane.
const WRITE_WAIT_WRITE: &str = "#!lua flags=allow-cross-slot-keys
    redis.call('INCR', KEYS[1])
    redis.call('PUBLISH', 'begun', '')
    repeat until redis.call('PUBSUB', 'NUMSUB', 'go')[2] > 0
    for _, key in ipairs(ARGV) do redis.call('INCR', key) end
    return #ARGV";

/// Starts a script that increments its declared key, and the others after `meanwhile`. Returns its reply.
fn around(port: u16, keys: &[&str], meanwhile: impl FnOnce()) -> String {
    let (mut runner, mut listener) = (Talk::to(port), Talk::to(port));
    listener.ask("SUBSCRIBE begun");
    runner.0.send(&encode(&[&["EVAL", WRITE_WAIT_WRITE, "1"], keys].concat())).expect("sent");
    assert!(listener.hear().contains("message begun"));
    meanwhile();
    listener.say("SUBSCRIBE go");
    runner.hear()
}

/// Runs a command in a script, once for each undeclared `key`.
fn on_each(client: &mut Talk, header: &str, command: &str, declared: &[&str], undeclared: &[&str]) -> String {
    let script = format!("{header}for _, key in ipairs(ARGV) do redis.call({command}) end return #ARGV");
    let count = declared.len().to_string();
    let reply = client.0.ask(&[&["EVAL", &script, &count], declared, undeclared].concat()).expect("a reply");
    String::from_utf8_lossy(&reply).trim_end().to_owned()
}

#[test]
#[ignore = "slow"]
fn undeclared_keys_follow_the_slot_the_role_and_a_migration() {
    let cluster = Cluster::with_long_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    let [here, there] = [1, 2].map(|number| cluster.shard(number));
    let [a, b, missing] = ["a", "b", "missing"].map(|name| key_in(7) + name);
    let (near, far) = (key_in(8), key_in(16383));
    let mut client = Talk::to(here.primary);
    let mut set =
        |header, declared: &[&str], keys: &[&str]| on_each(&mut client, header, SET, declared, keys);
    assert_eq!([set("", &[&a], &[&b]), set("", &[], &[&a, &b])], [":1", ":2"]);
    for reply in [set("#!lua\n", &[&a], &[&near]), set("#!lua\n", &[], &[&a, &near])] {
        assert!(reply.starts_with("-ERR Script attempted to access keys that do not hash"), "{reply}");
    }
    assert_eq!([set("", &[&a], &[&near]), set("", &[], &[&a, &near])], [":1", ":2"]);
    let two_slots = "'MSET', KEYS[1], 1, key, 1";
    let reply = on_each(&mut Talk::to(here.primary), "", two_slots, &[&a], &[&near]);
    assert!(
        reply.starts_with("-ERR Command 'mset' in script attempted to access keys that don't"),
        "{reply}"
    );
    let crossing = "#!lua flags=allow-cross-slot-keys\n";
    assert_eq!(set(crossing, &[&near], &[&a, &near]), ":2");
    for reply in [set("", &[], &[&far]), set("", &[&a], &[&far]), set(crossing, &[&a], &[&far])] {
        assert!(reply.starts_with(NOT_LOCAL), "{reply}");
    }
    assert!(set("", &[&far], &[]).starts_with("-MOVED 16383"));
    assert!(set("#!lua flags=no-cluster\n", &[], &[]).contains("'no-cluster'"));
    assert_eq!(client.ask(&format!("EVAL return(#redis.call('KEYS','*')) 1 {a}")), ":3");

    assert_eq!(client.ask(&format!("EVAL return(redis.call('SET',ARGV[1],'last')) 0 {b}")), "+OK");
    assert_eq!(client.ask("WAIT 1 0"), ":1");
    let mut reader = Talk::to(here.replicas[0]);
    let get = |command| format!("{command} return(redis.call('GET',ARGV[1])) 1 {a} {b}");
    assert!(reader.ask(&get("EVAL_RO")).starts_with("-MOVED 7"));
    reader.ask("READONLY");
    assert_eq!([reader.ask(&get("EVAL_RO")), reader.ask(&get("EVAL"))], ["last"; 2]);
    for declared in [&[&*a][..], &[]] {
        assert!(on_each(&mut reader, "", SET, declared, &[&b]).starts_with("-READONLY"));
    }
    assert!(on_each(&mut reader, "#!lua\n", SET, &[&a], &[]).starts_with("-MOVED 7"));

    let open = |port, how: &str, other| {
        ask(port, &format!("CLUSTER SETSLOT 7 {how} {}", ask(other, "CLUSTER MYID")))
    };
    cluster.wait("the slot is open", || open(there.primary, "IMPORTING", here.primary) == "+OK");
    assert_eq!(open(here.primary, "MIGRATING", there.primary), "+OK");
    assert_eq!(on_each(&mut client, "", SET, &[&a], &[&b]), ":1");
    assert!(on_each(&mut client, "", SET, &[&a], &[&missing]).starts_with(NOT_LOCAL));
    assert!(on_each(&mut client, "", SET, &[&missing], &[]).starts_with("-ASK 7"));
}

#[test]
#[ignore = "slow"]
fn opposing_scripts_without_flags_complete_from_their_first_run() {
    const ROUNDS: usize = 20;
    let cluster = Cluster::with_long_lease(Shape { shards: 1, replicas: 1, meta: 1 });
    let shard = cluster.shard(1);
    let keys = [7, 8, 9, 10].map(key_in);
    let start = Barrier::new(keys.len());
    std::thread::scope(|scope| {
        for (index, own) in keys.iter().enumerate() {
            let (start, other, port) = (&start, &keys[index ^ 1], shard.primary);
            scope.spawn(move || {
                // The loop keeps the first lane long enough for the other clients to take theirs.
                let script =
                    "redis.call('INCR', KEYS[1]) for i = 1, 2e5 do end redis.call('INCR', ARGV[1]) return 1";
                let mut client = Talk::to(port);
                start.wait();
                for _ in 0..ROUNDS {
                    let reply = client.0.ask(&["EVAL", script, "1", own, other]).expect("a reply");
                    assert_eq!(String::from_utf8_lossy(&reply), ":1\r\n");
                }
                assert_eq!(client.ask("WAIT 1 0"), ":1");
            });
        }
    });
    let mut replica = Talk::to(shard.replicas[0]);
    replica.ask("READONLY");
    for key in &keys {
        assert_eq!(replica.ask(&format!("GET {key}")), (2 * ROUNDS).to_string());
    }
    let measure = "local n = 0 for _, key in ipairs(redis.call('KEYS', '*')) do n = n + redis.call('STRLEN', key) end return n";
    assert_eq!(Talk::to(shard.primary).0.ask(&["EVAL", measure, "0"]).expect("a reply"), b":8\r\n");
}

/// Has twelve clients run a script that increments two keys of different slots, half of the clients in the
/// opposite order.
fn assert_opposing_scripts_run_whole(key_count: &str, padding_bytes: usize, in_transaction: bool) {
    const CLIENTS: usize = 12;
    const ROUNDS: usize = 15;
    let cluster = Cluster::with_long_lease(Shape { shards: 1, replicas: 0, meta: 1 });
    let port = cluster.shard(1).primary;
    let keys = [7, 8].map(key_in);
    // The loop makes the script long, so that waiting clients move off the I/O workers.
    let script = format!(
        "redis.call('INCR', KEYS[1] or ARGV[1]) for i = 1, 3e5 do end redis.call('INCR', ARGV[#ARGV]) return 1 --{}",
        "x".repeat(padding_bytes)
    );
    let run = |client: &mut Talk, first: usize| {
        if in_transaction {
            assert_eq!(client.ask("MULTI"), "+OK");
        }
        let reply =
            client.0.ask(&["EVAL", &script, key_count, &keys[first], &keys[first ^ 1]]).expect("a reply");
        let reply = String::from_utf8_lossy(&reply);
        if in_transaction {
            assert_eq!([reply.trim_end(), &client.ask("EXEC")], ["+QUEUED", "*1 :1"]);
        } else {
            assert_eq!(reply, ":1\r\n");
        }
    };
    // On a busy machine a first run could skip the gate, so it runs alone.
    run(&mut Talk::to(port), 0);
    std::thread::scope(|scope| {
        for index in 0..CLIENTS {
            scope.spawn(move || {
                let mut client = Talk::to(port);
                (0..ROUNDS).for_each(|_| run(&mut client, index % 2));
            });
        }
    });
    for key in &keys {
        assert_eq!(ask(port, &format!("GET {key}")), (CLIENTS * ROUNDS + 1).to_string());
    }
}

#[test]
#[ignore = "slow"]
fn opposing_scripts_in_transactions_run_whole() {
    assert_opposing_scripts_run_whole("1", 0, true);
}

#[test]
#[ignore = "slow"]
fn opposing_scripts_without_declared_keys_run_whole() {
    assert_opposing_scripts_run_whole("0", 0, false);
}

#[test]
#[ignore = "slow"]
fn opposing_scripts_with_a_long_source_run_whole() {
    assert_opposing_scripts_run_whole("1", 70_000, false);
}

#[test]
#[ignore = "slow"]
fn a_connection_that_asked_for_the_debugger_is_refused_instead_of_redirected() {
    let cluster = Cluster::with_long_lease(Shape { shards: 1, replicas: 1, meta: 1 });
    let mut client = Talk::to(cluster.shard(1).replicas[0]);
    let eval = format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {}", key_in(7));
    assert!(client.ask("SCRIPT DEBUG YES").starts_with("-ERR SCRIPT DEBUG is not supported"));
    let reply = client.ask(&eval);
    assert!(reply.starts_with("-ERR The script was not run"), "{reply}");
    assert_eq!([client.ask("MULTI"), client.ask("EVAL return(1) 0")], ["+OK", "+QUEUED"]);
    let reply = client.ask("EXEC");
    assert!(reply.starts_with("*1 -ERR The script was not run"), "{reply}");
    assert_eq!(client.ask("SCRIPT DEBUG NO"), "+OK");
    assert!(client.ask(&eval).starts_with("-MOVED 7"));
}

#[test]
#[ignore = "slow"]
fn keyless_script_is_atomic_across_a_planned_failover() {
    let cluster = Cluster::with_long_lease(Shape { shards: 1, replicas: 1, meta: 1 });
    cluster.long_hold_limit();
    let before = cluster.shard(1);
    let script = r#"EVAL "redis.call('INCR','{t}a') return redis.call('INCR','{t}b')" 0"#;
    let mut client = Talk::to(before.primary);
    let mut count = 1;
    assert_eq!(client.0.tell(script).expect("a reply"), ":1");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let end = RealClock.boot().after(LIMIT);
            while RealClock.boot() < end {
                match client.0.tell(script) {
                    Ok(reply) if reply == format!(":{}", count + 1) => count += 1,
                    ended => return ended.ok(),
                }
            }
            panic!("the old primary still runs scripts");
        });
        cluster.done(&["failover", "1"]);
        let last = writer.join().expect("no panic");
        assert!(
            last.as_ref().is_none_or(|last| last.starts_with(NOT_LOCAL) || last.starts_with("-READONLY")),
            "{last:?}"
        );
    });
    let values = ask(before.replicas[0], "MGET {t}a {t}b");
    // The last script has an unknown outcome if its connection was closed.
    assert!([count, count + 1].iter().any(|n| values == format!("*2 {n} {n}")), "{values} after {count}");
}

#[test]
#[ignore = "slow"]
fn while_a_script_runs_for_longer_than_a_lease_other_lanes_are_served() {
    let cluster = Cluster::start(Shape { shards: 1, replicas: 1, meta: 1 });
    let before = cluster.shard(1);
    let (mut runner, mut other) = (Talk::to(before.primary), Talk::to(before.primary));
    let (held, free) = (key_in(0), key_in(1));
    assert_eq!(other.ask("CONFIG SET busy-reply-threshold 50"), "+OK");
    runner.say(&format!("EVAL repeat--[[]]until(false) 1 {held}"));
    cluster.wait("the script is busy", || other.ask(&format!("GET {held}")).starts_with("-BUSY"));
    let end = RealClock.boot().after(Duration::from_millis(STEADY_LEASE_MS + 1000));
    let mut count = 0;
    while RealClock.boot() < end {
        count += 1;
        assert_eq!(
            other.ask(&format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {free}")),
            format!(":{count}")
        );
        assert_eq!(other.ask("WAIT 1 0"), ":1");
    }
    assert_eq!(other.ask("SCRIPT KILL"), "+OK");
    assert!(runner.hear().starts_with("-ERR Script killed by user"));
    assert_eq!(cluster.shard(1).epoch, before.epoch);
}

#[test]
#[ignore = "slow"]
fn cross_slot_script_completes_across_a_change_and_a_planned_failover() {
    let cluster = Cluster::with_long_lease(Shape { shards: 2, replicas: 1, meta: 1 });
    cluster.long_hold_limit();
    let (before, other) = (cluster.shard(1), cluster.shard(2));
    let port = before.primary;
    // Slots 1024 apart share a lane, however many lanes there are.
    let [first, same_lane, other_lane, fresh] = [7, 1031, 8, 9].map(key_in);
    let reply = around(port, &[&first, &same_lane, &other_lane], || {
        cluster.done(&["failover", "2"]);
        let moved = format!(":{}", other.replicas[0]);
        cluster.wait("the node knows", || ask(port, &format!("GET {}", key_in(16383))).ends_with(&moved));
    });
    assert_eq!(reply, ":2");
    cluster.wait("the subscriber has left", || ask(port, "PUBSUB NUMSUB go").ends_with(":0"));

    std::thread::scope(|scope| {
        let reply = around(port, &[&first, &same_lane, &other_lane, &fresh], || {
            scope.spawn(|| cluster.done(&["failover", "1"]));
            let candidate = format!(":{}", before.replicas[0]);
            let says_so =
                |line: &str| line.contains("paused for a planned failover") && line.contains(&candidate);
            cluster.wait("clients are paused", || cluster.logs().lines().any(says_so));
        });
        assert_eq!(reply, ":3");
    });
    let after = cluster.wait_for_another_primary(&before);
    let values = [first, same_lane, other_lane, fresh].map(|key| ask(after.primary, &format!("GET {key}")));
    assert_eq!(values, ["2", "2", "2", "1"]);
}

#[test]
#[ignore = "slow"]
fn an_endless_script_on_a_replica_blocks_neither_replication_nor_a_promotion() {
    let cluster = Cluster::with_long_lease(Shape { shards: 1, replicas: 1, meta: 1 });
    let before = cluster.shard(1);
    let key = key_in(7);
    let [mut writer, mut runner, mut other] =
        [before.primary, before.replicas[0], before.replicas[0]].map(Talk::to);
    assert_eq!([runner.ask("READONLY"), other.ask("READONLY")], ["+OK"; 2]);
    let mut start = |runner: &mut Talk, threshold: u32| {
        assert_eq!(other.ask("CONFIG SET busy-reply-threshold 20"), "+OK");
        runner.say(&format!("EVAL_RO repeat--[[]]until(false) 1 {key}"));
        cluster.wait("the script is busy", || other.ask(&format!("GET {key}")).starts_with("-BUSY"));
        let keyless = other.ask(&format!("EVAL_RO return(redis.call('GET',ARGV[1])) 0 {key}"));
        assert!(keyless.starts_with("-BUSY"), "{keyless}");
        assert_eq!(other.ask(&format!("CONFIG SET busy-reply-threshold {threshold}")), "+OK");
    };
    start(&mut runner, 20);
    assert_eq!(writer.ask(&format!("SET {key} 1")), "+OK");
    let reply = runner.hear();
    assert!(reply.starts_with("-ERR Script killed because it blocked replication"), "{reply}");
    assert_eq!(writer.ask("WAIT 1 0"), ":1");

    start(&mut runner, 0);
    signal(cluster.worker(before.primary), Signal::KILL);
    let reply = runner.hear();
    assert!(reply.starts_with("-ERR Script killed because this node is being promoted"), "{reply}");
    let after = cluster.wait_for_another_primary(&before);
    assert_eq!(ask(after.primary, &format!("GET {key}")), "1");
}
