//! Slots move on either side, and the standby serves all keys meanwhile.

use super::pair::{Pair, Size};
use super::pushes::Pushes;
use super::{reply, run_all};
use crate::talk::key_in;
use crate::wired::Links;
use capstan_tests::ports::port_of;
use capstan_tests::wait::{eventually, until};
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

/// The slot that moves key by key, from the source's first shard to its second.
const OPEN_SLOT: u16 = 7000;
/// The pause between two reads of the standby, which leaves the processor to the servers.
const READ_PAUSE: Duration = Duration::from_millis(5);

#[test]
#[ignore = "slow"]
fn standby_never_lacks_a_key_while_slots_move_on_either_side() {
    let size = Size::without_replicas(2);
    let mut pair = Pair::start(size, size, Links::Direct, &[]);
    let open_keys = ["a", "b", "c"].map(|name| key_in(OPEN_SLOT) + name);
    let keys = Vec::from_iter((0..40).map(|number| format!("key:{number}")).chain(open_keys.clone()));
    let primary_of = pair.source.primaries();
    keys.iter().for_each(|key| run_all(primary_of(key), [format!("SET {key} value")]));
    pair.follow();

    let pushes = Pushes::start(&pair, "resharding");
    std::thread::scope(|scope| {
        // Dropping the sender stops the reader, also when a step panics.
        let (_running, stopped) = mpsc::channel::<()>();
        let (keys, seed) = (&keys, pair.standby.ports[0]);
        scope.spawn(move || {
            for key in keys.iter().cycle().take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty)) {
                assert_is_served(seed, key);
                std::thread::park_timeout(READ_PAUSE);
            }
        });
        for (side, line) in [
            (&pair.source, "move-slots 1 2 0-4999"),
            (&pair.standby, "move-slots 2 1 8192-12999"),
            (&pair.standby, "move-slots 1 2 0-999"),
            (&pair.source, "move-slots 2 1 0-999"),
        ] {
            side.run(line);
            pushes.wait_for_more();
            pair.catch_up();
        }
        move_key_by_key(&pair, &open_keys);
        pair.catch_up();
    });
    let ledger = pushes.finish();
    pair.assert_equal("resharding");
    ledger.assert_complete(&pair.standby);

    let pushes = Pushes::start(&pair, "switchover");
    pair.switch_over();
    let ledger = pushes.finish();
    pair.assert_resumes("switchover");
    pair.assert_equal("switchover");
    ledger.assert_complete(&pair.source);
}

/// Asserts that the cluster of the node `seed` has `key`. LOADING would mean that it has given up the old data.
fn assert_is_served(seed: u16, key: &str) {
    let mut port = seed;
    let value = eventually("the standby answers", || {
        let answer = reply(port, &format!("GET {key}"));
        if answer.starts_with("-MOVED") {
            port = port_of(&answer);
        }
        Some(answer).filter(|it| !it.starts_with('-') || it.starts_with("-LOADING"))
    });
    assert_eq!(value, "value", "{key} at node {port}");
}

/// Rule `move-ends-following`: MIGRATE deletes each key at the old owner, which the standby must not repeat.
fn move_key_by_key(pair: &Pair, keys: &[String]) {
    let (from, to) = (pair.source.ports[0], pair.source.ports[1]);
    let [from_id, to_id] = [from, to].map(|port| reply(port, "CLUSTER MYID"));
    let set_slot = |port, how: &str| run_all(port, [format!("CLUSTER SETSLOT {OPEN_SLOT} {how}")]);
    set_slot(to, &format!("IMPORTING {from_id}"));
    set_slot(from, &format!("MIGRATING {to_id}"));
    let (neighbour, standby_of) = (key_in(OPEN_SLOT + 1), pair.standby.primaries());
    for key in keys {
        // The neighbour is on the same link, so its write arrives after the deletion would.
        run_all(from, [format!("MIGRATE 127.0.0.1 {to} {key} 0 15000"), format!("SET {neighbour} {key}")]);
        until("other slots are followed", || {
            reply(standby_of(&neighbour), &format!("GET {neighbour}")) == *key
        });
        keys.iter().for_each(|key| assert_is_served(standby_of(key), key));
    }
    let added = key_in(OPEN_SLOT) + "added";
    run_all(to, ["ASKING".to_owned(), format!("SET {added} value")]);
    [to, from].into_iter().for_each(|port| set_slot(port, &format!("NODE {to_id}")));
    pair.catch_up();
    assert_is_served(standby_of(&added), &added);
}
