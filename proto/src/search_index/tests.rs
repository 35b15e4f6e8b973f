//! The rules and the stored form of a catalog.

use super::*;
use crate::rpc::v1;

fn row(name: &str, parts: &[&str]) -> Arc<IndexRow> {
    let parts = parts.iter().map(|part| part.split(' ').map(Vec::from).collect()).collect();
    Arc::new(IndexRow { name: name.into(), parts, ..IndexRow::default() })
}

#[test]
fn a_name_belongs_to_one_index_and_a_rejected_change_leaves_no_trace() {
    let mut catalog = Catalog::from_iter([row("old", &["x"]), row("new", &["x"])]);
    let add = |alias: &str, index: &str| IndexChange::AddAlias { alias: alias.into(), index: index.into() };
    for (change, expected) in [
        (IndexChange::Create(row("old", &["x"])), Err(Conflict::IndexExists)),
        (add("new", "old"), Err(Conflict::IndexExists)),
        (add("live", "old"), Ok(())),
        (add("live", "new"), Err(Conflict::AliasExists)),
        (add("other", "live"), Err(Conflict::IndexNotFound("live".into()))),
        (IndexChange::Replace(row("live", &["x"])), Err(Conflict::AliasExists)),
        (IndexChange::UpdateAlias { alias: "live".into(), index: "new".into() }, Ok(())),
        (IndexChange::Alter(row("new", &["x", "y"])), Ok(())),
        (IndexChange::Alter(row("new", &["x", "z"])), Err(Conflict::Outdated)),
        (add("live", "old"), Err(Conflict::AliasExists)),
        (IndexChange::Drop(row("new", &["x"])), Err(Conflict::Outdated)),
        (IndexChange::Drop(row("new", &["x", "y"])), Ok(())),
        (IndexChange::DeleteAlias { alias: "live".into() }, Err(Conflict::AliasNotFound)),
    ] {
        let before = catalog.clone();
        assert_eq!(IndexChange::try_from(v1::SearchIndexChange::from(&change)).unwrap(), change);
        assert_eq!(catalog.apply(&change), expected, "{change:?}");
        assert_eq!(catalog.is_same(&before), expected.is_err());
    }
    assert_eq!(catalog, Catalog::from_iter([row("old", &["x"])]));
}

#[test]
fn limits_bound_the_encoded_catalog() {
    let mut catalog = Catalog::default();
    let mut create = |name: usize, bytes| {
        catalog.apply(&IndexChange::Create(row(&name.to_string(), &[&"x".repeat(bytes)])))
    };
    assert_eq!(create(0, ROW_BYTES_MAX), Err(Conflict::RowTooLarge));
    assert_eq!((0..100).try_for_each(|name| create(name, ROW_BYTES_MAX - 100)), Err(Conflict::Full));
    assert!((encode(&catalog).len()..=CATALOG_BYTES_MAX).contains(&catalog.bytes()));
}

#[test]
fn stored_form_is_stable_and_detects_damage() {
    let catalog =
        Catalog::from_iter([edited(&row("i", &["a b", "c"]), |row| _ = row.aliases.insert("j".into()))]);
    let mut bytes = encode(&catalog);
    assert_eq!(bytes[..bytes.len() - 4], *b"\x01\n\x13\n\x01i\x12\x06\n\x01a\n\x01b\x12\x03\n\x01c\x1a\x01j");
    assert_eq!(decode(&bytes).unwrap(), catalog);
    bytes[5] ^= 1;
    assert!(decode(&bytes).is_err());
}

#[test]
fn synonyms_accumulate_and_survive_an_alteration_and_the_stored_form() {
    let add = |words: &[&str]| IndexChange::AddSynonyms {
        index: "books".into(),
        group: b"young".into(),
        words: words.iter().copied().map(Vec::from).collect(),
    };
    let mut catalog = Catalog::default();
    assert_eq!(catalog.apply(&add(&["boy"])), Err(Conflict::IndexNotFound("books".into())));
    let changes = [
        IndexChange::Create(row("books", &["x"])),
        add(&["boy", "kid"]),
        IndexChange::Alter(row("books", &["x", "y"])),
        add(&["child", "kid"]),
    ];
    for change in &changes {
        assert_eq!(
            IndexChange::try_from(crate::rpc::v1::SearchIndexChange::from(change)).as_ref(),
            Ok(change)
        );
        assert_eq!(catalog.apply(change), Ok(()));
    }
    let books = Arc::clone(catalog.get("books").expect("the index"));
    assert!(books.synonyms[&b"young"[..]].iter().eq([&b"boy"[..], b"child", b"kid"]));
    assert_eq!(decode(&encode(&catalog)).as_ref(), Ok(&catalog));
    assert_eq!(catalog.apply(&add(&[&"x".repeat(ROW_BYTES_MAX)])), Err(Conflict::RowTooLarge));
    assert_eq!(changes.map(|change| change.level().0), [9, 10, 9, 10]);
    assert_eq!(IndexChange::Replace(books).level(), Level::TENTH);
}
