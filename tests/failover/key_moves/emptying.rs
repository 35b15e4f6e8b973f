//! The owner of a half-moved slot stops redirecting, and waits for the keys of the other shard.

use super::{OpenSlot, SHAPE, SLOT, close_slot, set_slot};
use crate::cluster::{Cluster, ClusterAdmin, now, pass_time, pause, signal};
use crate::talk::{Talk, ask, key_in};
use crate::wired::{Links, Wired};
use rustix::process::Signal;

#[test]
#[ignore = "slow"]
fn slot_that_is_closed_only_at_its_owner_waits_for_the_moved_keys_after_a_failover() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    slot.move_key(&slot.keys[1]);
    close_slot(slot.source.primary);
    assert!(!slot.cluster.succeeds(&["status", "--check"]));
    let mut reader = Talk::to(slot.source.replicas[0]);
    assert_eq!(reader.ask("READONLY"), "+OK");
    // No reply shows when the replica has the state without the MIGRATING mark.
    pass_time(now(), 300);
    assert!(reader.ask(&format!("GET {}", slot.keys[1])).starts_with("-MOVED"));
    slot.cluster.done(&["failover", "1"]);
    slot.assert_deletion_waits_for_a_repair(slot.cluster.wait_for_another_primary(&slot.source).primary);
}

#[test]
#[ignore = "slow"]
fn new_primary_waits_for_the_keys_after_a_claim_whose_tool_has_gone() {
    for is_closed_at_source in [false, true] {
        let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
        slot.move_key(&slot.keys[0]);
        if is_closed_at_source {
            close_slot(slot.source.primary);
        }
        slot.begin_fix(slot.target.primary);
        let owner = slot.cluster.shard(2);
        slot.cluster.done(&["failover", "2"]);
        slot.assert_deletion_waits_for_a_repair(slot.cluster.wait_for_another_primary(&owner).primary);
    }
}

#[test]
#[ignore = "slow"]
fn move_that_was_closed_at_its_source_can_be_resumed() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    let (from, to) = (slot.source.primary, slot.target.primary);
    slot.move_key(&slot.keys[0]);
    slot.move_key(&slot.keys[1]);
    close_slot(from);
    // An interrupted `redis-cli --cluster fix` has left two copies.
    assert_eq!(ask(to, &format!("MIGRATE 127.0.0.1 {from} {} 0 15000 COPY", slot.keys[1])), "+OK");
    slot.cluster.done(&["failover", "2"]);
    let to = slot.cluster.wait_for_another_primary(&slot.target).primary;
    assert_eq!([set_slot(to, "IMPORTING", from), set_slot(from, "MIGRATING", to)], ["+OK"; 2]);
    slot.write();
    slot.assert_writes_survive_a_repair();
}

#[test]
#[ignore = "slow"]
fn owner_waits_for_a_shard_that_is_down() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    let from = slot.source.primary;
    slot.cluster.done(&["settings", "set", "cluster-require-full-coverage", "no"]);
    slot.move_key(&slot.keys[1]);
    let workers = [slot.target.replicas[0], slot.target.primary].map(|port| slot.cluster.worker(port));
    workers.into_iter().for_each(pause);
    slot.cluster.wait("the target counts as failed", || ask(from, "CLUSTER NODES").contains("master,fail"));
    close_slot(from);
    let write = format!("EVAL return(redis.call('set','{}','new')) 0", slot.keys[0]);
    assert!(ask(from, &write).starts_with('-'));
    workers.into_iter().for_each(|worker| signal(worker, Signal::CONT));
    slot.assert_deletion_waits_for_a_repair(from);
}

#[test]
#[ignore = "slow"]
fn owner_stops_waiting_for_a_shard_that_is_declared_lost() {
    let mut cluster = Wired::start(2, 0, Links::Direct);
    let ([from, to], key) = ([1, 2].map(|number| cluster.shard(number).primary), key_in(SLOT));
    cluster.done(&["settings", "set", "cluster-require-full-coverage", "no"]);
    assert_eq!(ask(from, &format!("SET {key} old")), "+OK");
    assert_eq!([set_slot(to, "IMPORTING", from), set_slot(from, "MIGRATING", to)], ["+OK"; 2]);
    assert_eq!(ask(from, &format!("MIGRATE 127.0.0.1 {to} {key} 0 15000")), "+OK");
    close_slot(from);
    let target = cluster.node(to).id;
    cluster.stop(to);
    cluster.wait("the target is declared lost", || cluster.succeeds(&["lost", &target]));
    assert_eq!(ask(from, &format!("EXISTS {key}")), ":0");
    cluster.verb(&["repair", "--yes"]);
    assert!(!cluster.printed(&["check", "--json"]).contains("open-slots"));
}

#[test]
#[ignore = "slow"]
fn slot_stays_open_at_a_target_that_has_keys_of_it() {
    for is_target_first in [false, true] {
        let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
        let (from, to) = (slot.source.primary, slot.target.primary);
        slot.move_key(&slot.keys[1]);
        if is_target_first {
            close_slot(to);
            assert_eq!(slot.run(&format!("GET {}", slot.keys[1])), "old");
        }
        close_slot(from);
        close_slot(to);
        assert_eq!(set_slot(to, "NODE", from), "+OK");
        assert!(ask(to, "CLUSTER NODES").contains(&format!("[{SLOT}-<-")), "the slot was closed");
        slot.assert_deletion_waits_for_a_repair(from);
    }
}

#[test]
#[ignore = "slow"]
fn slot_closes_once_the_operator_has_deleted_the_moved_keys() {
    let slot = OpenSlot::in_cluster(Cluster::start(SHAPE));
    let (from, to) = (slot.source.primary, slot.target.primary);
    slot.move_key(&slot.keys[1]);
    close_slot(from);
    assert_eq!(ask(to, &format!("CLUSTER FLUSHSLOT {SLOT}")), "+OK");
    close_slot(to);
    assert!(!ask(to, "CLUSTER NODES").contains(&format!("[{SLOT}-<-")), "the slot is open");
    assert_eq!(ask(from, &format!("EXISTS {} {}", slot.keys[0], slot.keys[1])), ":1");
}
