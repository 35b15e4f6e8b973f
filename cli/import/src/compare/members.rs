//! Compares two sets whose members may expire.

use super::content::{Kind, are_close};
use crate::resp::number;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_store::Entry;
use capstan_node_store::hash::Hasher;
use capstan_node_store::object::Value;
use capstan_node_store::rdb::decode::TargetKey;
use capstan_node_store::rdb::payload;
use std::collections::HashMap;

/// The RDB type of a small set with expiring members: the earliest time, then a listpack of members and times.
const EXPIRING_LISTPACK: u8 = 34;
/// The RDB type of a large one: the earliest time, then each member after its distance from that time, plus 1.
const EXPIRING_TABLE: u8 = 35;
/// The RDB type of a hash in a listpack.
const HASH_LISTPACK: u8 = 16;

/// The expiry time of each member that has one, in milliseconds since the Unix epoch.
type Deadlines = HashMap<Vec<u8>, u64>;

/// Reads the expiry times from the DUMP payload of a set. Returns `None` if it is damaged.
fn deadlines(payload: &[u8], hasher: &Hasher) -> Option<Deadlines> {
    let (mut input, mut found) = (Input::new(payload), Deadlines::new());
    let form = input.byte().ok()?;
    if form == EXPIRING_TABLE {
        let earliest = u64::from_le_bytes(input.array().ok()?);
        for _ in 0..input.count().ok()? {
            let (distance, member) = (input.number().ok()?, input.text().ok()?);
            if distance > 0 {
                found.insert(member.into_owned(), earliest.checked_add(distance - 1)?);
            }
        }
    } else if form == EXPIRING_LISTPACK {
        // The listpack is that of a hash whose values are the times.
        input.array::<8>().ok()?;
        let (body, _checksum) = input.rest().split_last_chunk::<8>()?;
        let mut hash = [&[HASH_LISTPACK], body].concat();
        hash.extend(capstan_node_store::rdb::crc64::update(0, &hash).to_le_bytes());
        let entry = payload::read(&hash, TargetKey { db: 0, key: b"", hasher }).ok()?;
        let Value::Hash(times) = Value::of(&entry) else { return None };
        for field in times.fields() {
            if let time @ 1.. = number::<u64>(field.value)? {
                found.insert(field.name.to_vec(), time);
            }
        }
    }
    Some(found)
}

/// Returns the time at which the last member of `set` expires, or `None` if one of them never does.
pub(super) fn last_deadline(set: &Entry, hasher: &Hasher) -> Option<u64> {
    let (Value::Set(members), deadlines) = (Value::of(set), deadlines(&payload::write(set), hasher)?) else {
        return None;
    };
    members.iter().try_fold(0, |last, member| Some(last.max(*deadlines.get(&member[..])?)))
}

/// Returns how two sets differ. A member that one lacks is ignored if it expires by `now + tolerance`, because DUMP
/// output can include expired members.
pub(super) fn difference(sets: [&Entry; 2], hasher: &Hasher, now: u64, tolerance: u64) -> Option<Kind> {
    let [Value::Set(a), Value::Set(b)] = sets.map(Value::of) else { return Some(Kind::Type) };
    let [Some(of_a), Some(of_b)] = sets.map(|set| deadlines(&payload::write(set), hasher)) else {
        return Some(Kind::Opaque);
    };
    [(a, &of_a, b, &of_b), (b, &of_b, a, &of_a)].into_iter().find_map(|(set, ours, other, theirs)| {
        set.iter().find_map(|member| {
            let deadline = ours.get(&member[..]).copied();
            if other.contains(&member) {
                (!are_close(deadline, theirs.get(&member[..]).copied(), tolerance)).then_some(Kind::MemberTtl)
            } else {
                deadline.is_none_or(|at| at > now.saturating_add(tolerance)).then_some(Kind::Value)
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::super::content;
    use super::*;
    use crate::values::Dump;

    fn dump(body: &[u8]) -> Dump {
        let mut payload = [body, &[17, 0]].concat();
        payload.extend(capstan_node_store::rdb::crc64::update(0, &payload).to_le_bytes());
        Dump { payload: payload.into(), expires: None, is_protected: false, is_mark_known: true }
    }

    /// Returns a set with `a`, which expires at `time`, and `b`.
    fn table(time: u64) -> Dump {
        dump(&[&[EXPIRING_TABLE][..], &time.to_le_bytes(), b"\x02\x01\x01a\x00\x01b"].concat())
    }

    #[test]
    fn both_forms_give_the_times_of_members() {
        let listpack = b"\x11\x11\0\0\0\x04\0\x81a\x02\x64\x01\x81b\x02\0\x01\xff";
        let small = dump(&[&[EXPIRING_LISTPACK][..], &100_u64.to_le_bytes(), listpack].concat());
        for set in [small, table(100)] {
            assert_eq!(deadlines(&set.payload, &Hasher::seeded(1)), Some([(b"a".to_vec(), 100)].into()));
        }
    }

    #[test]
    fn set_whose_last_member_has_expired_is_not_missing() {
        let set = dump(&[&[EXPIRING_TABLE][..], &100_u64.to_le_bytes(), b"\x01\x01\x01a"].concat());
        assert_eq!(
            [99, 100].map(|now| content::difference(Some(&set), None, now, 0)),
            [Some(Kind::Missing), None]
        );
    }

    #[test]
    fn sets_differ_in_the_times_of_members_but_not_in_expired_ones() {
        let differs = |other: &Dump, now| content::difference(Some(&table(5000)), Some(other), now, 10);
        assert_eq!([differs(&table(5010), 1), differs(&table(5011), 1)], [None, Some(Kind::MemberTtl)]);
        assert_eq!(differs(&dump(b"\x02\x02\x01a\x01b"), 1), Some(Kind::MemberTtl));
        let only_b = dump(b"\x02\x01\x01b");
        assert_eq!([differs(&only_b, 1), differs(&only_b, 5000)], [Some(Kind::Value), None]);
        assert_eq!(differs(&Dump { is_protected: true, ..table(5000) }, 1), Some(Kind::Protection));
    }
}
