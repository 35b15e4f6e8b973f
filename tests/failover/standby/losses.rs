//! The source loses its data or is lost itself, and the end of a pairing.

use super::pair::{Pair, Side, Size};
use super::{assert_contains, reply, run_all};
use crate::aside::exported;
use crate::cluster::ClusterAdmin;
use crate::talk::key_in;
use crate::wired::Links;
use capstan_proto::slot::SLOTS;
use capstan_tests::fleet::node_name;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;

/// Waits until the node at `port` accepts a write to `key`.
#[track_caller]
fn write_when_possible(port: u16, key: &str) {
    until("the node accepts writes", || {
        tell(local(port), &format!("SET {key} value")).is_ok_and(|answer| answer == "+OK")
    });
}

/// Rule `loss-stops-standby`.
#[test]
#[ignore = "slow"]
fn source_shard_that_returns_empty_does_not_empty_the_standby() {
    let mut pair = Pair::start(Size::without_replicas(2), Size::without_replicas(1), Links::Direct, &[]);
    let (emptied, standby) = (pair.source.shard(2), pair.standby.ports[0]);
    let (kept, lost, new) = (key_in(0), key_in(SLOTS - 1), key_in(SLOTS - 2));
    write_when_possible(pair.source.ports[0], &kept);
    write_when_possible(emptied.primary, &lost);
    pair.follow();

    pair.source.fleet.take_node(emptied.primary).stop(Signal::INT);
    let data = pair.source.fleet.path(&node_name(emptied.primary)).join("data");
    std::fs::remove_dir_all(data).expect("the node has stored data");
    pair.source.start_node(emptied.primary);
    pair.source.wait_for_another_epoch(&emptied);
    write_when_possible(emptied.primary, &new);
    assert_eq!(reply(emptied.primary, "DBSIZE"), ":1");

    until("the standby knows of the loss", || pair.standby.status()["source_has_lost_data"] == true);
    until("the source refuses a link", || {
        pair.standby
            .links()
            .iter()
            .any(|link| link["trouble"].as_str().is_some_and(|it| it.contains("lost data")))
    });
    pair.standby.wait_for_finding("standby-stopped");
    let found = || [&kept, &lost, &new].map(|key| reply(standby, &format!("EXISTS {key}")));
    assert_eq!(found(), [":1", ":1", ":0"]);

    assert_contains(&pair.follow(), "will be replaced");
    assert_eq!(found(), [":1", ":0", ":1"]);
    assert_eq!(pair.standby.status()["source_has_lost_data"], false);
    pair.assert_equal("accepted loss");
    assert_eq!(
        exported(&pair.standby.fleet.path(&node_name(standby))),
        ":2",
        "the replaced keys are set aside"
    );
}

#[test]
#[ignore = "slow"]
fn forced_failover_of_a_shard_that_imports_keys_stops_the_standby() {
    let mut pair =
        Pair::start(Size { shards: 2, replicas: 1 }, Size::without_replicas(1), Links::Direct, &[]);
    let (from, target, key) = (pair.source.shard(1).primary, pair.source.shard(2), key_in(0));
    write_when_possible(from, &key);
    pair.follow();
    run_all(target.primary, [format!("CLUSTER SETSLOT 0 IMPORTING {}", reply(from, "CLUSTER MYID"))]);
    run_all(from, [format!("CLUSTER SETSLOT 0 MIGRATING {}", reply(target.primary, "CLUSTER MYID"))]);
    run_all(from, [format!("MIGRATE 127.0.0.1 {} {key} 0 15000", target.primary)]);

    let printed = pair.source.printed(&["failover", "2", "--force", "--dry-run"]);
    assert!(printed.contains("warning: shard 2 imports slot 0"), "{printed}");
    pair.source.retry("failover 2 --force");
    pair.standby.wait_for_finding("standby-stopped");
    assert_eq!(reply(pair.standby.ports[0], &format!("GET {key}")), "value");
}

#[test]
#[ignore = "slow"]
fn standby_keeps_a_moved_key_that_an_outdated_replica_of_the_target_lacks() {
    let mut pair =
        Pair::start(Size { shards: 2, replicas: 1 }, Size::without_replicas(1), Links::Direct, &[]);
    let (from, target, key) = (pair.source.shard(1).primary, pair.source.shard(2), key_in(0));
    write_when_possible(from, &key);
    pair.follow();
    run_all(target.primary, [format!("CLUSTER SETSLOT 0 IMPORTING {}", reply(from, "CLUSTER MYID"))]);
    run_all(from, [format!("CLUSTER SETSLOT 0 MIGRATING {}", reply(target.primary, "CLUSTER MYID"))]);
    pair.source.fleet.take_node(target.replicas[0]).stop(Signal::INT);
    until("the replica counts as failed", || reply(from, "CLUSTER NODES").contains(",fail"));

    run_all(from, [format!("MIGRATE 127.0.0.1 {} {key} 0 15000", target.primary)]);
    let assign = format!("CLUSTER SETSLOT 0 NODE {}", reply(target.primary, "CLUSTER MYID"));
    [target.primary, from].into_iter().for_each(|port| run_all(port, [&assign]));
    pair.catch_up();

    pair.source.fleet.take_node(target.primary).stop(Signal::INT);
    pair.source.start_node(target.replicas[0]);
    pair.source.retry("failover 2 --force");
    pair.standby.wait_for_finding("standby-stopped");
    assert_eq!(reply(pair.standby.ports[0], &format!("GET {key}")), "value");
}

#[test]
#[ignore = "slow"]
fn forced_promotion_fences_the_old_source_which_rejoins_with_its_keys_set_aside() {
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Relayed, &[]);
    let (old, new) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(old, ["SET shared value"]);
    pair.follow();

    pair.cut();
    run_all(old, ["SET only-old value"]);
    pair.standby.assert_refuses("standby promote --yes", "--force");
    assert_contains(&reply(new, "SET only-new value"), "-READONLY");
    let promoted = pair.standby.fleet.meta_admin().json(&["standby", "promote", "--force", "--yes"]);
    assert!(promoted["generation"] == 2 && promoted["complete_before_ms"].is_u64(), "{promoted}");
    pair.exchange_sides();
    write_when_possible(new, "only-new");

    // The bytes that the cut has held back arrive now, and must have no effect.
    pair.cuts.mend();
    pair.standby.wait_for_role("fenced");
    pair.standby.wait_for_finding("cluster-fenced");
    until("the old source refuses writes", || {
        tell(local(old), "SET only-old value").is_ok_and(|answer| answer.starts_with("-READONLY"))
    });
    let found = |port| ["shared", "only-old", "only-new"].map(|key| reply(port, &format!("EXISTS {key}")));
    assert_eq!(found(old), [":1", ":1", ":0"]);
    assert_eq!(found(new), [":1", ":0", ":1"]);

    assert_contains(&pair.follow(), "set aside");
    assert_eq!(found(old), [":1", ":0", ":1"]);
    assert_eq!(exported(&pair.standby.fleet.path(&node_name(old))), ":2");
    pair.assert_equal("rejoin");
}

#[test]
#[ignore = "slow"]
fn detach_frees_both_sides_from_the_standby_and_only_the_source_from_the_source() {
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Direct, &[]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(source, ["SET shared value"]);
    pair.follow();

    assert_contains(&pair.standby.run("standby detach --yes"), "the source was told");
    assert_is_free(&pair.source);
    assert_is_free(&pair.standby);
    assert_contains(&pair.standby.run("standby detach --yes"), "nothing to do");

    // The bookmarks of the first pairing must not count in the second.
    run_all(standby, ["FLUSHALL"]);
    pair.follow();
    pair.assert_equal("second pairing");

    assert_contains(&pair.source.run("standby detach --yes"), "stays read-only");
    assert_is_free(&pair.source);
    until("the links are down", || pair.standby.links().iter().all(|link| link["is_up"] == false));
    assert_eq!(pair.standby.status()["role"], "standby");
    assert_contains(&reply(standby, "DEL shared"), "-READONLY");
    pair.standby.run("standby detach --yes");
    assert_is_free(&pair.standby);
}

#[test]
#[ignore = "slow"]
fn standby_that_was_detached_alone_copies_everything_when_it_follows_again() {
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Direct, &[]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(source, ["SET shared value"]);
    pair.follow();

    run_all(source, ["ACL SETUSER default -standby"]);
    assert_contains(&pair.standby.run("standby detach --yes"), "the source was not told");
    write_when_possible(standby, "shared");
    // Unlike FLUSHALL, this leaves the bookmarks of the same pair and generation.
    run_all(standby, ["DEL shared"]);
    run_all(source, ["ACL SETUSER default +@all"]);
    pair.follow();
    assert_eq!(reply(standby, "GET shared"), "value");
}

#[test]
#[ignore = "slow"]
fn full_standby_evicts_nothing_and_resumes_when_it_gets_more_memory() {
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Direct, &[]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    pair.follow();
    run_all(standby, ["CONFIG SET maxmemory-policy allkeys-lru", "CONFIG SET maxmemory 2mb"]);
    run_all(source, (0..100).map(|number| format!("SETRANGE key:{number} 100000 end")));
    // The standby notices its size at the next write.
    until("the standby stops", || {
        run_all(source, ["INCR writes"]);
        let is_full = |trouble: &str| trouble.contains("does not fit into maxmemory");
        pair.standby.links().iter().any(|link| link["trouble"].as_str().is_some_and(is_full))
    });
    assert_eq!(reply(standby, "STRLEN key:0"), ":100003");

    run_all(standby, ["CONFIG SET maxmemory 0"]);
    pair.assert_equal("more memory");
    pair.assert_resumes("more memory");
}

/// Asserts that `side` is unpaired, accepts writes, and has kept its data.
#[track_caller]
fn assert_is_free(side: &Side) {
    side.wait_for_role("unpaired");
    write_when_possible(side.ports[0], "own");
    assert_eq!(reply(side.ports[0], "GET shared"), "value");
}
