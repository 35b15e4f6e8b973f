//! The source loses writes that the standby has, and their slots move before the links return (rule
//! `set-aside-only-copy`).

use super::pair::{Pair, Side, Size};
use super::{reply, run_all};
use crate::aside::{exported, listed};
use crate::cluster::ClusterAdmin;
use crate::holders;
use crate::talk::key_in;
use crate::wired::Links;
use capstan_proto::slot::SLOTS;
use capstan_tests::fleet::node_name;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use rustix::process::Signal;

/// The slot of the lost write. It begins in the last shard of each cluster.
const LOST_SLOT: u16 = SLOTS - 1;
const UPPER_HALF: &str = "8192-16383";

/// Starts a pair without replicas. The standby has one key in the first slot and one in [`LOST_SLOT`].
fn start(source_shards: usize, standby_shards: usize) -> Pair {
    let [source, standby] = [source_shards, standby_shards].map(Size::without_replicas);
    let mut pair = Pair::start(source, standby, Links::Relayed, &["--appendfsync=always"]);
    let primary_of = pair.source.primaries();
    for key in [key_in(0), key_in(LOST_SLOT)] {
        run_all(primary_of(&key), [format!("SET {key} value")]);
    }
    pair.follow();
    pair
}

fn lost_key() -> String {
    key_in(LOST_SLOT) + "lost"
}

/// Writes [`lost_key`], cuts the network once the standby has it, and makes the source lose it. That takes a
/// restart from a copy of the node's files that was made before the write.
fn lose_write_during_cut(pair: &mut Pair) {
    let port = pair.source.primaries()(&lost_key());
    let directory = pair.source.fleet.path(&node_name(port));
    let (data, earlier_data) = (directory.join("data"), directory.join("earlier-data"));
    holders::copy(&data, &earlier_data);
    run_all(port, [format!("SET {} value", lost_key())]);
    pair.catch_up();
    pair.cut_until_links_end();

    let shard = pair.source.shards().into_iter().find(|shard| shard.primary == port).expect("a primary");
    pair.source.fleet.take_node(port).stop(Signal::INT);
    std::fs::remove_dir_all(&data).expect("the node has stored data");
    std::fs::rename(earlier_data, data).expect("the copy exists");
    pair.source.start_node(port);
    pair.source.wait_for_another_epoch(&shard);
    pair.source.wait_until_ready();
    assert_eq!(reply(port, &format!("EXISTS {} {}", key_in(LOST_SLOT), lost_key())), ":1");
}

/// Waits until the standby equals the source, and asserts that its node `port` has set `count` keys aside.
#[track_caller]
fn assert_keys_set_aside(pair: &Pair, port: u16, count: usize) {
    pair.assert_equal("the links have returned");
    assert_eq!(reply(port, &format!("EXISTS {}", lost_key())), ":0");
    assert_eq!(exported(&pair.standby.fleet.path(&node_name(port))), format!(":{count}"));
}

#[track_caller]
fn assert_nothing_is_set_aside(side: &Side) {
    for port in &side.ports {
        assert_eq!(listed(&side.fleet.path(&node_name(*port)), "name"), [""; 0], "node {port}");
    }
}

/// Removes the source's second shard, whose slots go to the first.
fn scale_in(pair: &Pair) {
    let port = pair.source.ports[1];
    pair.source.run(&format!("remove-node {} --yes", local(port)));
    until("the source has one shard", || pair.source.shards().len() == 1);
}

#[test]
#[ignore = "slow"]
fn lost_write_is_set_aside_when_its_shard_is_removed_from_the_source() {
    let mut pair = start(2, 1);
    lose_write_during_cut(&mut pair);
    scale_in(&pair);
    pair.cuts.mend();
    assert_keys_set_aside(&pair, pair.standby.ports[0], 3);
}

#[test]
#[ignore = "slow"]
fn lost_write_is_set_aside_when_its_old_shard_does_not_answer() {
    let mut pair = start(2, 1);
    lose_write_during_cut(&mut pair);
    pair.source.run(&format!("move-slots 2 1 {UPPER_HALF}"));
    pair.source.fleet.take_node(pair.source.ports[1]).stop(Signal::INT);
    pair.cuts.mend();
    assert_keys_set_aside(&pair, pair.standby.ports[0], 3);
}

#[test]
#[ignore = "slow"]
fn large_loss_stops_the_standby_although_its_shard_is_removed() {
    let mut pair = start(2, 1);
    let standby = pair.standby.ports[0];
    pair.source.run("settings set failover-max-loss 8");
    lose_write_during_cut(&mut pair);
    scale_in(&pair);
    pair.cuts.mend();
    [&pair.standby, &pair.source].iter().for_each(|side| side.wait_for_finding("standby-stopped"));
    assert_eq!(reply(standby, &format!("GET {}", lost_key())), "value");
    pair.follow();
    assert_keys_set_aside(&pair, standby, 3);
}

#[test]
#[ignore = "slow"]
fn shard_that_restarts_and_is_removed_during_a_cut_is_no_loss() {
    let mut pair = start(2, 1);
    pair.cut_until_links_end();
    let (port, shard) = (pair.source.ports[1], pair.source.shard(2));
    pair.source.fleet.take_node(port).stop(Signal::INT);
    pair.source.start_node(port);
    pair.source.wait_for_another_epoch(&shard);
    pair.source.wait_until_ready();
    scale_in(&pair);
    pair.cuts.mend();
    pair.assert_equal("scale-in during a cut");
    assert_nothing_is_set_aside(&pair.standby);
}

#[test]
#[ignore = "slow"]
fn lost_write_is_set_aside_when_its_slot_moves_within_the_standby() {
    let mut pair = start(1, 2);
    lose_write_during_cut(&mut pair);
    // The first move leaves the second shard without slots. The second must pass on the origin from the first.
    pair.standby.run(&format!("move-slots 2 1 {UPPER_HALF}"));
    pair.standby.run(&format!("move-slots 1 2 {LOST_SLOT}"));
    pair.crash(pair.standby.ports[1]);
    pair.cuts.mend();
    assert_keys_set_aside(&pair, pair.standby.ports[1], 2);
}

#[test]
#[ignore = "slow"]
fn moves_without_a_lost_write_set_nothing_aside() {
    let pair = start(2, 2);
    pair.cut_until_links_end();
    pair.source.run("move-slots 1 2 0");
    pair.standby.run("move-slots 1 2 0");
    pair.standby.run(&format!("move-slots 2 1 {LOST_SLOT}"));
    pair.cuts.mend();
    pair.assert_equal("moves during a cut");

    scale_in(&pair);
    pair.assert_equal("scale-in");
    assert_nothing_is_set_aside(&pair.standby);
}

#[test]
#[ignore = "slow"]
fn shards_that_exchange_slots_during_a_cut_do_not_wait_for_each_other() {
    let pair = start(2, 1);
    pair.cut_until_links_end();
    pair.source.run("move-slots 1 2 0");
    pair.source.run(&format!("move-slots 2 1 {LOST_SLOT}"));
    pair.cuts.mend();
    pair.assert_equal("exchange");
    assert!(!pair.standby.has_logged("their former shard"));
    assert_nothing_is_set_aside(&pair.standby);
}

#[test]
#[ignore = "slow"]
fn former_shard_that_is_silent_without_a_failover_is_no_loss() {
    let mut pair = start(2, 1);
    pair.cut_until_links_end();
    pair.source.run(&format!("move-slots 2 1 {UPPER_HALF}"));
    run_all(pair.source.ports[0], [format!("SET {} later", key_in(LOST_SLOT))]);
    pair.source.fleet.take_node(pair.source.ports[1]).stop(Signal::INT);
    pair.cuts.mend();
    until("the slot is copied again", || {
        reply(pair.standby.ports[0], &format!("GET {}", key_in(LOST_SLOT))) == "later"
    });
    assert_nothing_is_set_aside(&pair.standby);
}

/// Rule `loss-stops-standby`.
#[test]
#[ignore = "slow"]
fn loss_beyond_failover_max_loss_stops_the_standby_until_it_is_accepted() {
    let mut pair = start(1, 1);
    let standby = pair.standby.ports[0];
    pair.source.run("settings set failover-max-loss 8");
    // The second round shows that an acceptance covers only one loss.
    for _ in 0..2 {
        lose_write_during_cut(&mut pair);
        pair.cuts.mend();
        [&pair.standby, &pair.source].iter().for_each(|side| side.wait_for_finding("standby-stopped"));
        assert_eq!(reply(standby, &format!("GET {}", lost_key())), "value");

        pair.follow();
        pair.assert_equal("accepted loss");
        assert_eq!(reply(standby, &format!("EXISTS {}", lost_key())), ":0");
    }
}
