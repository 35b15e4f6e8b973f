//! Tests of the effect codec: round trips, and truncated, corrupted and random input.

use super::*;
use proptest::prelude::*;

fn change() -> impl Strategy<Value = (u8, Vec<u8>, Option<u64>, u32)> {
    (0u8..24, proptest::collection::vec(any::<u8>(), 0..64), any::<Option<u64>>(), any::<u32>())
}

fn built<'a>(kind: u8, value: &'a [u8], at: Option<u64>, offset: u32) -> Change<'a> {
    let at = at.map(UnixMs);
    let score = Score::new(f64::from(offset)).expect("a number");
    match kind {
        0 => Change::set(value, at),
        1 => Change::write(offset, value),
        2 => Change::expire(at),
        3 => Change::DELETE,
        4 => {
            let (field, value) = value.split_at(offset as usize % (value.len() + 1));
            Change::Hash(hash::Change::set(field, value, at))
        }
        5 if offset.is_multiple_of(2) => Change::Hash(hash::Change::Expire { field: value, at }),
        5 => Change::Hash(hash::Change::Delete { field: value }),
        6 => Change::List(list::Change::Push { end: End::Left, value }),
        7 => Change::List(list::Change::Push { end: End::Right, value }),
        8 => Change::List(list::Change::Pop { end: End::Left, count: offset }),
        9 => Change::List(list::Change::Pop { end: End::Right, count: offset }),
        10 => Change::List(list::Change::Set { index: offset, value }),
        11 => Change::List(list::Change::Insert { index: offset, value }),
        12 => {
            let indices = Indices::new(&value[..value.len() & !3]).expect("whole");
            Change::List(list::Change::Remove { indices })
        }
        13 => Change::Set(set::Change::Add { member: value }),
        14 => Change::Set(set::Change::Remove { member: value }),
        15 => Change::Zset(zset::Change::Set { member: value, score }),
        16 => Change::Zset(zset::Change::Remove { member: value }),
        17 => Change::Key(KeyChange::Marker { copy: u64::from(offset), piece: at.map_or(7, |at| at.0) }),
        18 => Change::Key(KeyChange::Rename { to: value }),
        19 if offset.is_multiple_of(2) => {
            Change::Key(KeyChange::Version(capstan_base::slot_version::SlotVersion {
                released: offset,
                acquired: !offset,
            }))
        }
        19 if offset.is_multiple_of(3) => Change::Key(KeyChange::ClearDatabase),
        19 if offset % 3 == 1 => Change::Key(KeyChange::SwapDatabases { other: offset as u8 }),
        19 => Change::Key(KeyChange::Clear),
        _ => {
            const WHOLE: [(Kind, &[u8]); 4] = [
                (Kind::Hash, b"\x01f\x00\x02ff\x03abc"),
                (Kind::List, b"\x00\x01a"),
                (Kind::Set, b"\x01a"),
                (Kind::Zset, b"\x09\0\0\0\0\0\0\0\0m"),
            ];
            let (kind, bytes) = WHOLE[usize::from(kind) % 4];
            let value = EncodedCollection::new(kind, bytes).expect("a whole collection");
            Change::Key(KeyChange::Put { value, expires: at })
        }
    }
}

#[test]
fn a_value_that_does_not_fit_its_operation_is_refused() {
    let effect = |change| Effect { slot: Slot::of_key(b"k"), db: 0, key: b"k", change };
    let mut bytes = Vec::new();
    encode(&effect(Change::Hash(hash::Change::Set { field: b"field", value: b"v" })), &mut bytes);
    bytes[HEAD] = 200;
    assert_eq!(decode(&bytes), Err(DecodeError::Value(OP_HASH_SET)), "a field longer than the value");
    bytes.clear();
    let score = Score::new(1.0).expect("a number");
    encode(&effect(Change::Zset(zset::Change::Set { member: b"m", score })), &mut bytes);
    bytes[HEAD..HEAD + 8].copy_from_slice(&f64::NAN.to_le_bytes());
    assert_eq!(decode(&bytes), Err(DecodeError::Value(OP_ZSET_SET)), "not a number");
    bytes.clear();
    encode(&effect(Change::Set(set::Change::Add { member: b"12345" })), &mut bytes);
    bytes[0] = OP_LIST_REMOVE;
    assert_eq!(decode(&bytes), Err(DecodeError::Value(OP_LIST_REMOVE)), "an index cut in two");
    for (kind, value) in
        [(Kind::Hash, &b"\x01f"[..]), (Kind::List, b"\x05a"), (Kind::Zset, b"\x01m"), (Kind::Text, b"\0")]
    {
        bytes.clear();
        encode(&effect(Change::Set(set::Change::Add { member: value })), &mut bytes);
        bytes[0] = OP_PUT;
        let _ = bytes.splice(HEAD..HEAD, (kind as u32).to_le_bytes());
        assert_eq!(decode(&bytes), Err(DecodeError::Value(OP_PUT)), "no whole {kind:?}");
    }
}

proptest! {
    #[test]
    fn sequence_of_effects_round_trips(
        effects in proptest::collection::vec(
            (0..capstan_base::slot::SLOTS, any::<u8>(), proptest::collection::vec(any::<u8>(), 0..40), change()),
            0..8)
    ) {
        let mut bytes = Vec::new();
        let built: Vec<_> = effects.iter().map(|(slot, db, key, (kind, value, at, offset))| Effect {
            slot: Slot::new(*slot).expect("below SLOTS"),
            db: *db,
            key,
            change: built(*kind, value, *at, *offset),
        }).collect();
        built.iter().for_each(|effect| encode(effect, &mut bytes));
        let mut rest = &bytes[..];
        for effect in &built {
            let (read, after) = decode(rest).expect("was written by encode");
            prop_assert_eq!(&read, effect);
            rest = after;
        }
        prop_assert!(rest.is_empty());
    }

    #[test]
    fn a_cut_or_flipped_entry_is_refused_or_read_but_never_panics(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..64), op in 0u8..70, cut in any::<usize>()
    ) {
        if let Some(first) = bytes.first_mut() { *first = op; }
        let _ = decode(&bytes);
        let effect = Effect {
            slot: Slot::of_key(&bytes), db: 1, key: &bytes,
            change: Change::set(b"value", Some(UnixMs(7))),
        };
        let mut whole = Vec::new();
        encode(&effect, &mut whole);
        let cut = cut % whole.len();
        prop_assert_eq!(decode(&whole[..cut]), Err(DecodeError::Short));
    }
}
