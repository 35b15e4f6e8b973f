//! Tests a slot that moves away, and returns before this node has freed its keys (rule `free-on-release`).

use super::*;
use capstan_proto::level::Level;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::SlotVersion;

/// Stores a key under the slot version `stored`. Returns what a client reads after the node learns that the
/// slot has left and returned.
async fn read_again(rules: Rules, stored: SlotVersion) -> String {
    let mut scene = Fixture::under(rules).await;
    let (core, slot, shard) = (scene.core.clone(), Slot::of_key(KEY.as_bytes()), scene.shard());
    assert_eq!(run_command(&core, &format!("SET {KEY} 1\n")).expect("served"), "+OK\r\n");
    core.engine.lanes.lock(core.engine.lanes.of(slot)).set_version(slot, stored);
    let (slots, version) = (SlotRange { first: slot, last: slot }, SlotVersion { released: 1, acquired: 2 });
    scene.topology.level = Level::SIXTH;
    scene.topology.set(Row::SlotVersion { shard: shard.id, slots, version });
    scene.topology.set(Row::Shard(ShardRow { epoch: shard.epoch.next(), ..shard }));
    scene.install().await;
    scene.grant();
    run_command(&core, &format!("GET {KEY}\n")).expect("served")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_left_by_a_migration_do_not_return_with_their_slot() {
    assert_eq!(read_again(Rules::ALL, SlotVersion::default()).await, "$-1\r\n");
    for kept in [SlotVersion { released: 1, acquired: 0 }, SlotVersion::IMPORTED] {
        assert_eq!(read_again(Rules::ALL, kept).await, "$1\r\n1\r\n", "{kept:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_rule_of_releases_keys_of_an_earlier_ownership_come_back() {
    let rules = Rules::ALL.without(Rule::KeysGoByRelease);
    assert_eq!(read_again(rules, SlotVersion::default()).await, "$1\r\n1\r\n");
}
