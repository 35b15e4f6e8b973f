//! Expired keys: a primary removes them, a replica only hides them, and WATCH and the statistics notice.

use crate::watch::Watched;
use crate::{Access, Change, Data, Entry, Lanes, Locked};
use capstan_base::level::Level;
use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;

/// Returns lanes with a key that is about to expire, in a slot with the given `access`.
fn expired(access: Access) -> (Lanes, Key<'static>) {
    let lanes = Lanes::new(1, 1, 0);
    lanes.set_access(|_| access);
    lanes.open_batch().raise_level(Level::NEWEST);
    let key = key(&lanes, b"{t}brief");
    seen(&lanes).apply(key, Change::set(b"v", Some(UnixMs(5))));
    (lanes, key)
}

fn key<'k>(lanes: &Lanes, bytes: &'k [u8]) -> Key<'k> {
    Key { bytes, slot: Slot::of_key(bytes), hash: lanes.hash(bytes) }
}

fn seen(lanes: &Lanes) -> Data<'_> {
    Data::new(lanes, Locked::One(lanes.lock(0)), 0, UnixMs(7))
}

#[test]
fn a_primary_removes_an_expired_key_and_a_replica_only_hides_it() {
    for (access, stays) in [(Access::Mine, false), (Access::Replica, true), (Access::Following, true)] {
        let (lanes, brief) = expired(access);
        assert!(seen(&lanes).read(brief).is_none());
        assert_eq!(lanes.lock(0).find(0, brief).is_some(), stays, "{access:?}");
    }
}

#[test]
fn an_expired_key_counts_as_expired_when_it_is_overwritten() {
    for len in [10, 20_000] {
        let (lanes, brief) = expired(Access::Mine);
        let other = key(&lanes, b"{t}other");
        let mut data = seen(&lanes);
        data.apply(other, Change::set(&vec![1; len], None));
        data.rename(other, 0, brief);
        assert!(data.peek(brief).is_some_and(|entry| entry.expanded().value().len() == len));
        data.apply(other, Change::set(b"v", Some(UnixMs(5))));
        data.put(other, Entry::new(0, other.bytes, b"w", None));
        drop(data);
        assert_eq!(lanes.stats().expired, 2, "{len}");
    }
}

#[test]
fn expiry_dirties_a_watched_key_unless_it_expired_before_the_watch() {
    // Use a replica, because a primary would remove the key before it is watched.
    let (lanes, brief) = expired(Access::Replica);
    for (watched_at, changed) in [(4, true), (6, false)] {
        let mut watched = Watched::default();
        Data::new(&lanes, Locked::One(lanes.lock(0)), 0, UnixMs(watched_at)).watch(brief, &mut watched);
        assert_eq!(seen(&lanes).is_dirty(&watched), changed, "watched at {watched_at}");
    }
}
