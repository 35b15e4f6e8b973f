//! An index that gets new fields, is searched in some of its slots, or is read in batches.

use super::{Fixture, SCHEMA, keys_of, unrestricted, vector, words};
use crate::{Aggregation, Batch, Document, Rules, Scope};
use capstan_base::slot::Slot;
use capstan_base::slot_set::SlotSet;
use std::cell::Cell;
use std::sync::Arc;

fn altered_shop() -> Fixture {
    let mut shop = Fixture::shop();
    shop.definition = Arc::new(
        crate::Definition::clone(&shop.definition)
            .with_fields(&words("note TEXT SORTABLE size NUMERIC INDEXMISSING"))
            .unwrap(),
    );
    shop.index.add_fields(Arc::clone(&shop.definition));
    shop
}

#[test]
fn added_fields_leave_the_others_intact() {
    let mut shop = altered_shop();
    assert_eq!(shop.keys("red", "SORTBY note"), "1 2 3");
    shop.set("4", &[("note", b"red"), ("size", b"7")]).unwrap();
    shop.set("5", &[]).unwrap();
    assert!(shop.index.remove(b"2"));
    assert_eq!(
        ["red", "hat", "@size:[7]", "ismissing(@size)"].map(|query| shop.keys(query, "DIALECT 2")),
        ["1 3 4", "3", "4", "5"]
    );
}

#[test]
fn reading_only_the_added_fields_gives_the_same_index_as_reading_all() {
    const ADDED: &str = "note TEXT WEIGHT 3 SORTABLE size NUMERIC INDEXMISSING";
    let old_schema = format!("{SCHEMA} label TAG INDEXMISSING");
    let (mut altered, mut created) =
        (Fixture::new(&old_schema), Fixture::new(&format!("{old_schema} {ADDED}")));
    let place = vector(&[1.0, 2.0]);
    type Fields<'a> = &'a [(&'a str, &'a [u8])];
    let hashes: [(&str, Fields<'_>); 4] = [
        (
            "1",
            &[
                ("title", b"red red hat"),
                ("price", b"1"),
                ("place", &place),
                ("note", b"red"),
                ("size", b"7"),
            ],
        ),
        ("2", &[("title", b"blue"), ("label", b"a"), ("note", b"red hat hat")]),
        ("3", &[("body", b"red"), ("tags", b"sale")]),
        ("invalid", &[("price", b"none"), ("note", b"red")]),
    ];
    for (key, hash) in hashes {
        assert_eq!(altered.set(key, hash), created.set(key, hash));
    }
    let kept_fields = altered.definition.fields().len();
    altered.definition = Arc::clone(&created.definition);
    altered.index.add_fields(Arc::clone(&created.definition));
    for (key, hash) in hashes {
        let value_at =
            |path: &[u8]| hash.iter().find(|(name, _)| name.as_bytes() == path).map(|(_, value)| *value);
        let added =
            Document::from_hash(&created.definition, kept_fields, |field| value_at(&field.path)).unwrap();
        assert!(!added.is_blank(&created.definition), "a missing size is indexed too");
        altered.index.insert(key.as_bytes(), &added, None).unwrap();
    }
    for (query, options) in [
        ("red|hat", "SCORER BM25STD WITHSCORES"),
        ("red|hat", "SCORER TFIDF WITHSCORES"),
        ("*", "SORTBY title"),
        ("*", "SORTBY note DESC"),
        ("ismissing(@label)", ""),
        ("ismissing(@size)", ""),
        ("@tags:{sale} | @price:[1 1]", ""),
        ("*=>[KNN 1 @place $origin]", ""),
    ] {
        let [found, expected] = [&altered, &created]
            .map(|fixture| fixture.search(query, &format!("{options} DIALECT 2")).unwrap());
        assert!(found == expected && found.total > 0, "{query} {options}: {found:?}, and not {expected:?}");
    }
}

#[test]
fn search_knows_whether_it_needs_added_fields() {
    let shop = altered_shop();
    for (query, options, expected) in [
        ("@title:red @price:[1 2]", "RETURN 1 size", false),
        ("red", "", true),
        ("red", "INFIELDS 1 note", true),
        ("@tags:{a} -(@title|note:red)", "DIALECT 2", true),
        ("ismissing(@size)", "DIALECT 2", true),
        ("*", "FILTER size 1 2", true),
        ("*", "SORTBY note", true),
    ] {
        assert_eq!(
            shop.request(query, options).unwrap().needs_fields_from(&shop.definition, 5),
            expected,
            "{query} {options}"
        );
    }
    let sum = Aggregation::parse(&shop.definition, &words("* GROUPBY 0 REDUCE SUM 1 @size"), Rules::Current)
        .unwrap();
    assert!(sum.request.needs_fields_from(&shop.definition, 5));
}

#[test]
fn document_counts_as_unchanged_only_if_every_field_is() {
    let mut fixture = Fixture::new(&format!("{SCHEMA} label TAG INDEXEMPTY"));
    let [near, far] = [1.0, 2.0].map(|x| vector(&[x, 0.0]));
    let values: [(&str, &[u8]); 11] = [
        ("title", b"red"),
        ("title", b"red!"),
        ("body", b"red hat"),
        ("body", b"hat red"),
        ("tags", b"a"),
        ("price", b"1"),
        ("price", b"2"),
        ("place", &near),
        ("place", &far),
        ("label", b""),
        ("unindexed", b""),
    ];
    let documents = values.map(|(name, value)| {
        Document::from_hash(&fixture.definition, 0, |field| (field.path == name.as_bytes()).then_some(value))
            .unwrap()
    });
    for stored in &documents {
        fixture.index.insert(b"key", stored, None).unwrap();
        for other in &documents {
            assert_eq!(
                fixture.index.has_document(b"key", other),
                stored == other,
                "{stored:?} and {other:?}"
            );
        }
    }
}

#[test]
fn only_the_first_search_of_some_slots_reads_all_records() {
    let [mut mixed, mut own] = [(); 2].map(|()| Fixture::new("SCHEMA title TEXT"));
    (0..5000).for_each(|number| mixed.set(&format!("{{staged}}{number}"), &[("title", b"other")]).unwrap());
    let (slots, steps) = (&SlotSet::from_iter([Slot::of_key(b"own")]), Cell::new(0));
    let should_stop = &|more| {
        steps.set(steps.get() + more);
        false
    };
    let request = own.request("red", "SCORER BM25STD WITHSCORES").unwrap();
    for round in 0..20 {
        for fixture in [&mut mixed, &mut own] {
            fixture
                .set(&format!("{{own}}{}", round % 4), &[("title", "red ".repeat(1 + round).as_bytes())])
                .unwrap();
            fixture.index.remove(format!("{{own}}{}", (round + 1) % 7).as_bytes());
        }
        mixed.set(&format!("{{staged}}new{round}"), &[("title", b"red")]).unwrap();
        let [found, expected] = [&mixed, &own].map(|fixture| {
            let view = fixture.index.view(Scope { slots, should_stop, ..unrestricted() }).unwrap();
            view.search(&request, None).unwrap().into_page(&request)
        });
        assert_eq!((found, steps.take() >= 5000), (expected, round == 0));
    }
}

#[test]
fn batches_have_each_key_once_although_the_keys_move_between_them() {
    let keys = ["", "a", "a\0", "aa", "b", "c", "d", "e", "f", "g", "h"];
    let (mut next, mut pages) = (Some(Vec::new()), Vec::new());
    while let Some(from) = next {
        let (batch, mut shards) = (Batch { from, keys_max: 2 }, [(); 2].map(|()| Fixture::new(SCHEMA)));
        keys.iter()
            .zip(pages.len()..)
            .for_each(|(key, number)| shards[number % 3 / 2].set(key, &[]).unwrap());
        let request = Aggregation::parse(&shards[0].definition, &words("*"), Rules::Current)
            .unwrap()
            .within(&batch)
            .request;
        let page;
        (page, next) = batch.merge(
            shards
                .map(|shard| shard.index.view(unrestricted()).unwrap().search(&request, None).unwrap())
                .into(),
        );
        pages.push(keys_of(&page));
    }
    assert!(pages.len() > 2);
    assert_eq!(pages.join(" "), keys.join(" "));
}
