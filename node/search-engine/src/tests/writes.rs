//! Which keys and values are indexed, and the memory that they take.

use super::{Fixture, SCHEMA, vector};
use crate::JsonValue::{Array, Bool, Nested, Null, Number, String as Text};
use crate::{Document, Error, limits};

#[test]
fn definition_covers_its_prefixes_or_all_keys() {
    let definition = Fixture::new("PREFIX 2 a: b: SCHEMA tags TAG").definition;
    assert_eq!([b"a:1", b"b:1", b"A:1"].map(|key| definition.covers(key)), [true, true, false]);
    assert!(Fixture::new("PREFIX 0 SCHEMA tags TAG").definition.covers(b""));
}

#[test]
fn hash_with_a_wrong_value_is_refused_with_the_name_of_the_field() {
    let mut fixture = Fixture::new(SCHEMA);
    let not_finite = vector(&[0.0, f32::NAN]);
    for (field, value) in
        [("price", &b""[..]), ("price", b" 1"), ("price", b"nan"), ("place", b"abc"), ("place", &not_finite)]
    {
        let error = fixture.set("key", &[(field, value)]).unwrap_err().to_string();
        assert!(error.starts_with(&format!("Invalid value in field `{field}`")), "{error}");
    }
    let largest = vec![b'x'; limits::DOCUMENT_BYTES.max];
    assert_eq!(
        fixture.set("key", &[("title", b"x"), ("body", &largest)]),
        Err(Error::Exceeded(limits::DOCUMENT_BYTES))
    );
}

#[test]
fn json_values_are_indexed_only_in_a_field_of_their_type() {
    const VECTOR: &str = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
    let point = |x| Array(vec![Number(x), Number(0.0)]);
    // The query finds the key. Without one, the document is refused.
    for (kind, matches, query) in [
        ("TAG", vec![Bool(true)], Some("@field:{true}")),
        ("TAG", vec![Text(b" P,q")], Some("@field:{\\ p\\,q}")),
        ("TAG SEPARATOR |", vec![Array(vec![Text(b"p | q"), Null])], Some("@field:{q}")),
        ("TAG", vec![Number(1.0)], None),
        ("TEXT", vec![Text(b"red"), Text(b"hat")], Some("red hat -\"red hat\"")),
        ("TEXT", vec![Nested], None),
        ("NUMERIC", vec![Array(vec![Number(1.0), Number(3.0)])], Some("@field==1 @field==3 @field!=2")),
        ("NUMERIC", vec![Text(b"1")], None),
        (VECTOR, vec![point(9.0), point(1.0)], Some("@field:[VECTOR_RANGE 1 $origin]")),
        (VECTOR, vec![Null], Some("*")),
        (VECTOR, vec![Array(vec![])], None),
        (VECTOR, vec![point(1e300)], None),
    ] {
        let mut fixture = Fixture::new(&format!("ON JSON SCHEMA $.path AS field {kind}"));
        let document = Document::from_json(&fixture.definition, 0, |_| Ok(matches.clone()));
        assert_eq!(document.is_ok(), query.is_some(), "{kind}: {matches:?}");
        if let Some((document, query)) = document.ok().zip(query) {
            fixture.index.insert(b"key", &document, None).unwrap();
            assert_eq!(fixture.keys(query, "DIALECT 2"), "key", "{kind}: {matches:?}");
        }
    }
}

#[test]
fn phrase_is_found_after_a_partial_match_that_overlaps_it() {
    let mut fixture = Fixture::new(SCHEMA);
    fixture.set("key", &[("body", b"x x y x x x y x x x x")]).unwrap();
    assert_eq!(fixture.keys("\"x x y x x x x\"", ""), "key");
    assert_eq!(fixture.keys("\"y x x y\"", ""), "");
}

#[test]
fn phrase_may_end_in_a_backslash() {
    let mut fixture = Fixture::new(SCHEMA);
    fixture.set("key", &[("body", b"folder\\")]).unwrap();
    assert_eq!(fixture.keys(r#"@body:("folder\")"#, "DIALECT 2"), "key");
}

#[test]
fn memory_stays_level_while_every_value_is_replaced() {
    let mut fixture = Fixture::new(SCHEMA);
    let bytes = [1, 2, 3, 4, 5, 6].map(|round| {
        for key in 0..300 {
            let value = (round * 1000 + key).to_string();
            let body = format!("red item{value}shoes");
            fixture
                .set(
                    &key.to_string(),
                    &[("tags", value.as_bytes()), ("price", value.as_bytes()), ("body", body.as_bytes())],
                )
                .unwrap();
        }
        fixture.index.memory_bytes()
    });
    assert!(bytes[0] > 300 * 100 && bytes[5] < bytes[0] * 5 / 4, "{bytes:?}");
}

#[test]
fn records_keep_their_values_where_their_offsets_get_wider() {
    let mut fixture = Fixture::new("SCHEMA price NUMERIC");
    for key in (230..260).chain(65_500..65_540).map(|len| "k".repeat(len)) {
        fixture.set(&key, &[("price", b"7")]).unwrap();
        let hit = fixture.search("*", "SORTBY price").unwrap().hits.remove(0);
        assert!(
            hit.key == key.as_bytes() && hit.sort_number == Some(7.0) && fixture.index.remove(&hit.key),
            "{}",
            key.len()
        );
    }
}
