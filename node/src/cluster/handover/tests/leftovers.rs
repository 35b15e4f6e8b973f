//! A slot that has moved away, and comes back to a new primary before its first lease.

use super::*;
use capstan_proto::level::Level;
use capstan_proto::migration::{Migration, MigrationId, Way};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::SlotRun;

/// What a client reads of a key that was left, if the node has led while the slot was away, or has not.
async fn read_again(has_led: bool) -> String {
    let mut scene = Scene::before_hand_overs().await;
    let (core, slot, shard) = (scene.life.core.clone(), Slot::of_key(KEY.as_bytes()), scene.shard());
    assert_eq!(say(&core, &format!("SET {KEY} 1\n")).expect("served"), "+OK\r\n");
    let id = MigrationId { source: shard.id, attempt: ATTEMPT };
    let target = scene.topology.led_by(node(2)).map(|other| other.id);
    let (slots, given) =
        (vec![SlotRange { first: slot, last: slot }], SlotRun { first: slot, last: slot, owner: target });
    scene.topology.level = Level::FOURTH;
    scene.topology.set(Row::Migration(Migration { id, target, slots, way: Way::Copied }));
    scene.install().await;
    scene.topology.set(Row::MigrationGone(id));
    scene.topology.set(Row::Slots(given));
    scene.install().await;
    scene.topology.set(Row::Shard(ShardRow { epoch: shard.epoch.next(), ..shard }));
    if has_led {
        scene.install().await;
    }
    scene.topology.set(Row::Slots(SlotRun { owner: Some(id.source), ..given }));
    scene.install().await;
    scene.grant();
    say(&core, &format!("GET {KEY}\n")).expect("served")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_a_move_has_left_do_not_come_back_with_their_slot() {
    assert_eq!(read_again(true).await, "$-1\r\n");
    assert_eq!(read_again(false).await, "$1\r\n1\r\n", "it may be of the primary before, and new");
}
