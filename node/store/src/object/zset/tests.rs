//! Compares random changes of a sorted set with a map, and checks when its encoding changes.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn empty() -> Entry {
    Entry::packed(0, b"key", Kind::Zset, b"", None)
}

fn view(entry: &Entry) -> View<'_> {
    Zset::of(Value::of(entry)).expect("a sorted set")
}

fn score(value: i32) -> Score {
    Score::new(f64::from(value)).expect("a number")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 96 }, ..Default::default() })]
    #[test]
    fn sorted_set_behaves_like_a_sorted_map(
        members in 1u16..400, steps in proptest::collection::vec((0u8..5, any::<u16>(), -9i32..9), 0..700)
    ) {
        let hasher = Hasher::seeded(7);
        let (mut zset, mut model) = (empty(), BTreeMap::new());
        for (what, member, value) in steps {
            let number = u64::from(member % members);
            let member = format!("{}{}", ["m", "", "-", "0"][number as usize % 4], number.pow(5)).into_bytes();
            if what > 0 {
                let change = Change::Set { member: &member, score: score(value) };
                let done = Zset::change(&mut zset, &hasher, change);
                prop_assert_eq!(done, match model.insert(member, score(value)) {
                    None => Done::Added,
                    Some(old) if old == score(value) => Done::Nothing,
                    Some(_) => Done::Changed,
                });
            } else {
                let done = Zset::change(&mut zset, &hasher, Change::Remove { member: &member });
                let old = model.remove(&member);
                prop_assert_eq!(done, if old.is_some() { Done::Removed } else { Done::Nothing });
            }
            prop_assert_eq!((view(&zset).len(), view(&zset).is_empty()), (model.len(), model.is_empty()));
        }
        let zset = view(&zset);
        let mut sorted: Vec<Element<'_>> = model.iter().map(|(m, s)| (Member::Text(m), *s)).collect();
        sorted.sort_by(|a, b| (a.1, &*a.0).cmp(&(b.1, &*b.0)));
        prop_assert!(zset.iter().eq(sorted.iter().copied()));
        prop_assert!(zset.iter().rev().eq(sorted.iter().rev().copied()));
        let (third, two) = (sorted.len() / 3, sorted.len() * 2 / 3);
        prop_assert!(zset.range(third, two).eq(sorted[third..two].iter().copied()));
        prop_assert!(zset.range(third, two).rev().eq(sorted[third..two].iter().rev().copied()));
        for (rank, (member, score)) in sorted.iter().enumerate() {
            prop_assert_eq!(zset.rank(member), Some(rank));
            prop_assert_eq!(zset.score(member), Some(*score));
        }
        for value in -10..10 {
            let before = sorted.partition_point(|(_, there)| *there < score(value));
            prop_assert_eq!(zset.partition_by_score(|there| there < score(value)), before);
        }
        let placed = (0..zset.places()).filter_map(|at| zset.at_place(at)).count();
        prop_assert_eq!(placed, model.len());
    }
}

#[test]
fn sorted_set_is_packed_up_to_128_members_or_4000_bytes_with_a_long_one() {
    let hasher = Hasher::seeded(7);
    let set = |zset: &mut Entry, member: &str, value| {
        Zset::change(zset, &hasher, Change::Set { member: member.as_bytes(), score: score(value) });
    };
    let mut zset = empty();
    (0..128).for_each(|i| set(&mut zset, &format!("m{i}"), i));
    assert_eq!(view(&zset).encoding(), "listpack");
    set(&mut zset, "m5", -1);
    assert_eq!((view(&zset).encoding(), view(&zset).rank(b"m5")), ("listpack", Some(0)));
    set(&mut zset, "more", 0);
    assert_eq!((view(&zset).encoding(), view(&zset).len()), ("skiplist", 129));
    let mut zset = empty();
    set(&mut zset, &"m".repeat(3950), 0);
    set(&mut zset, "short", -1);
    assert_eq!((view(&zset).encoding(), view(&zset).rank(b"short")), ("listpack", Some(0)));
    set(&mut zset, &"m".repeat(60), 0);
    assert_eq!((view(&zset).encoding(), view(&zset).len()), ("skiplist", 3));
}

#[test]
fn a_member_keeps_its_place_in_a_large_set_when_its_score_changes() {
    let (hasher, mut zset) = (Hasher::seeded(7), empty());
    let member = |i: i32| format!("m{i}").into_bytes();
    let set = |zset: &mut Entry, i, value| {
        Zset::change(zset, &hasher, Change::Set { member: &member(i), score: score(value) });
    };
    (0..900).for_each(|i| set(&mut zset, i, 1));
    for i in 600..900 {
        Zset::change(&mut zset, &hasher, Change::Remove { member: &member(i) });
    }
    let places = |zset: &Entry| -> Vec<Option<Vec<u8>>> {
        let zset = view(zset);
        (0..zset.places()).map(|at| zset.at_place(at).map(|(member, _)| member.to_vec())).collect()
    };
    let before = places(&zset);
    (0..600).for_each(|i| set(&mut zset, i, i));
    assert!(places(&zset) == before && view(&zset).rank(b"m599") == Some(599));
}

#[test]
#[cfg_attr(miri, ignore = "too many elements")]
fn a_large_sorted_set_is_emptied_from_both_ends_with_prefetching() {
    const COUNT: i32 = 5000;
    let member = |rank: i32| format!("{rank:0100}").into_bytes();
    let mut zset = Indexed::new(&Hasher::seeded(7));
    for rank in (0..COUNT).map(|step| step * 7 % COUNT) {
        zset.set(&member(rank), score(rank));
    }
    for (lowest, highest) in (0..COUNT / 2).map(|rank| (rank, COUNT - 1 - rank)) {
        zset.prefetch_lowest();
        zset.prefetch_highest();
        let mut all = zset.range(0, zset.len());
        assert_eq!(all.next(), Some((Member::Text(&member(lowest)), score(lowest))));
        assert_eq!(all.next_back(), Some((Member::Text(&member(highest)), score(highest))));
        assert!(zset.remove(&member(lowest)) && zset.remove(&member(highest)));
    }
    assert_eq!(zset.len(), 0);
}
