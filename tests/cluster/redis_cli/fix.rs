//! Tests each case of `redis-cli --cluster fix`, except for a slot with two owners, which cannot occur (I2).

use super::{Cluster, SLOTS_COUNTED, id, on, slots, tell, value, well};
use crate::counting::{KEYS_PER_SLOT, key};
use crate::nodes::ask;
use crate::operator::LIMIT;
use capstan_tests::process::wait_until;
use capstan_tests::wire::{Wire, encode};
use std::net::SocketAddr;

const OPEN: &str = "The following slots are open";
const NO_OWNER: &str = "No single clear owner";
const UNCOVERED: &str = "Not all 16384 slots are covered";

impl Cluster {
    fn three(&self) -> [SocketAddr; 3] {
        [0, 1, 2].map(|n| self.owners[n])
    }

    /// `check` finds this, `fix` says that, and then all is well.
    #[track_caller]
    fn fixes(&self, found: &str, says: &str) {
        assert!(wait_until(LIMIT, || self.tries("check", "").1.contains("[OK] All nodes agree")));
        self.fails("check", "", found);
        self.does("fix", "", says);
        self.agrees();
    }
}

fn importing(at: SocketAddr, slot: u16, from: SocketAddr) {
    tell(at, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(from)));
}

fn migrating(at: SocketAddr, slot: u16, to: SocketAddr) {
    tell(at, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(to)));
}

/// A move that was interrupted: so many of the checker's keys have left.
fn half_moved(slot: u16, from: SocketAddr, to: SocketAddr, keys: usize) {
    importing(to, slot, from);
    migrating(from, slot, to);
    for key in (0..keys).map(|number| key(slot, number)) {
        tell(from, &format!("MIGRATE 127.0.0.1 {} {key} 0 60000", to.port()));
        assert!(ask(from, &format!("GET {key}")).starts_with("-ASK "));
    }
}

/// Makes the node `at` import `slot`, and writes `count` keys there without the involvement of `owner`.
/// The value of each key is its name.
fn strays(at: SocketAddr, slot: u16, owner: SocketAddr, count: usize) -> Vec<String> {
    importing(at, slot, owner);
    let mut wire = Wire::connect(at).expect("it listens");
    let keys: Vec<String> = (0..count).map(|n| format!("{}@{at}", key(slot, n))).collect();
    for key in &keys {
        wire.ask(&["ASKING"]).expect("it answers");
        assert_eq!(wire.ask(&["SET", key, key]).expect("it answers"), b"+OK\r\n");
    }
    keys
}

/// The same, without a mark that would tell of them.
fn hidden_strays(at: SocketAddr, slot: u16, owner: SocketAddr, count: usize) -> Vec<String> {
    let keys = strays(at, slot, owner, count);
    tell(at, &format!("CLUSTER SETSLOT {slot} STABLE"));
    keys
}

#[track_caller]
fn owns(at: SocketAddr, slot: u16, keys: &[String]) {
    assert!(slots(at).contains(&slot), "{at} does not own {slot}:\n{}", ask(at, "CLUSTER NODES"));
    keys.iter().for_each(|key| assert_eq!(value(at, key), *key));
}

/// Says something after which a node does not answer.
fn last_words(at: SocketAddr, words: &[&str]) {
    assert!(Wire::connect(at).expect("it listens").ask(words).is_err());
}

#[test]
#[ignore = "needs redis-cli"]
fn fix_closes_open_slots_and_no_client_notices() {
    on(6, |cluster| {
        let [owner, other, third] = cluster.three();
        // `fix` finishes a move if no keys or most keys have moved, and undoes it if only a few have.
        for (slot, left, says, ends_at) in
            [(4, 0, "Case 1", other), (0, 1, NO_OWNER, owner), (0, 2, NO_OWNER, other)]
        {
            half_moved(slot, owner, other, left);
            cluster.counting.noticed_nothing();
            cluster.fixes(OPEN, says);
            owns(ends_at, slot, &[]);
        }

        // Two import it, and nobody sends.
        let keys = [other, third].map(|at| strays(at, 1, owner, 2)).concat();
        cluster.fixes(OPEN, "Case 2");
        owns(owner, 1, &keys);

        // One imports it, and another has keys without saying so.
        let keys = hidden_strays(third, 2, owner, 1);
        importing(other, 2, owner);
        cluster.fixes(OPEN, "in non-owner node");
        owns(owner, 2, &keys);

        // Two import it, and it is sent to one of them.
        [other, third].into_iter().for_each(|at| importing(at, 2, owner));
        migrating(owner, 2, third);
        cluster.fixes(OPEN, "Case 3");
        owns(third, 2, &[]);

        // It is sent to one who does not import it.
        migrating(owner, 3, other);
        cluster.fixes(OPEN, "Case 4");
        owns(owner, 3, &[]);
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn fix_assigns_an_unowned_slot_to_the_node_with_most_of_its_keys() {
    on(7, |cluster| {
        let [owner, other, _] = cluster.three();
        let give_up = |slot: u16| tell(owner, &format!("CLUSTER DELSLOTS {slot}"));
        give_up(SLOTS_COUNTED);
        cluster.fixes(UNCOVERED, "have no keys across the cluster");

        give_up(0);
        cluster.fixes(UNCOVERED, "have keys in just one node");
        owns(owner, 0, &[]);

        for (slot, count, ends_at) in [(1, KEYS_PER_SLOT - 1, owner), (3, KEYS_PER_SLOT + 1, other)] {
            let keys = hidden_strays(other, slot, owner, count);
            give_up(slot);
            cluster.fixes(UNCOVERED, "have keys in multiple nodes");
            owns(ends_at, slot, &keys);
        }

        // It is open besides.
        let keys = strays(other, 2, owner, KEYS_PER_SLOT - 1);
        give_up(2);
        importing(other, 2, owner);
        cluster.fixes(OPEN, NO_OWNER);
        owns(owner, 2, &keys);
        cluster.counting.lost_nothing();
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn fix_merges_keys_held_outside_the_owner_of_their_slot() {
    on(6, |cluster| {
        let [owner, other, _] = cluster.three();
        assert_eq!(ask(other, "CLUSTER ADDSLOTS 0"), "-ERR Slot 0 is already busy");
        let keys = hidden_strays(other, 0, owner, KEYS_PER_SLOT - 1);
        let more = hidden_strays(other, 1, owner, KEYS_PER_SLOT + 1);
        // It ends with 1 for what it has found, mended or not.
        let (_, said) = cluster.tries("fix", "--cluster-search-multiple-owners");
        assert!(said.contains("Slot 0 has 2 owners") && !said.contains("Failed"), "{said}");
        owns(owner, 0, &keys);
        owns(other, 1, &more);
        assert_eq!(ask(other, "CLUSTER COUNTKEYSINSLOT 0"), ":0");
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn command_waits_a_limited_time_for_a_key_that_fix_may_bring() {
    on(6, |cluster| {
        let [owner, other, _] = cluster.three();
        let (slot, mut tool) = (SLOTS_COUNTED, Wire::connect(owner).expect("it listens"));
        let keys = strays(other, slot, owner, 1);
        migrating(owner, slot, other);
        tool.ask(&["CLUSTER", "SETSLOT", &slot.to_string(), "STABLE"]).expect("it answers");
        let mut client = Wire::connect(owner).expect("it listens");
        client.send(&encode(&["EXISTS", &keys[0]])).expect("it reads");
        tell(other, &format!("MIGRATE 127.0.0.1 {} {} 0 60000", owner.port(), keys[0]));

        // The tool stays, and does nothing more.
        tell(owner, "CONFIG SET hold-limit 500");
        tool.ask(&["CLUSTER", "SETSLOT", &slot.to_string(), "STABLE"]).expect("it answers");
        assert_eq!(client.reply().expect("it answers"), b":1\r\n");
        assert_eq!(ask(owner, &format!("EXISTS {}", key(slot, 0))), ":0");
        tell(other, &format!("CLUSTER SETSLOT {slot} STABLE"));
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn fix_ends_a_move_whose_source_has_crashed() {
    on(8, |cluster| {
        let [owner, other, _] = cluster.three();
        half_moved(0, owner, other, KEYS_PER_SLOT - 1);
        (0..4).for_each(|_| cluster.counting.noticed_nothing());
        last_words(owner, &["DEBUG", "SEGFAULT"]);
        cluster.counting.survived_a_crash();
        well(&cluster.fleet);
        cluster.fixes(OPEN, NO_OWNER);
        owns(other, 0, &[]);
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn fix_takes_the_slots_of_a_primary_that_is_gone_only_when_it_is_told_to() {
    on(6, |cluster| {
        let owner = cluster.owners[0];
        tell(owner, "CONFIG SET cluster-allow-replica-migration no");
        let alone = cluster.grow("");
        tell(alone, &format!("CLUSTER SETSLOT {SLOTS_COUNTED} NODE {}", id(alone)));
        cluster.agrees();
        cluster.counting.noticed_nothing();
        last_words(alone, &["SHUTDOWN", "NOW"]);
        cluster.fails("fix", "", "unreachable masters");
        cluster.does(
            "fix",
            "--cluster-fix-with-unreachable-masters",
            &format!("Covering slot {SLOTS_COUNTED}"),
        );
        cluster.counting.lost_nothing();
    });
}
