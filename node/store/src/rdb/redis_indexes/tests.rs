//! Tests with a file that Redis Stack 7.4 (search 2.10.5) saved after these commands:
//!
//! ```text
//! FT.CREATE products ON HASH PREFIX 1 p: FILTER "@n>0" SCORE_FIELD s STOPWORDS 1 foo SCHEMA
//!     t AS title TEXT WEIGHT 2 PHONETIC dm:en NOSTEM g TAG n NUMERIC SORTABLE
//!     v VECTOR HNSW 12 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE M 8 EF_RUNTIME 200 EPSILON 0.5
//!     f VECTOR FLAT 6 TYPE FLOAT64 DIM 3 DISTANCE_METRIC IP
//! FT.SYNUPDATE products g1 Shoe sneaker
//! FT.SYNUPDATE products G2 shoe boot
//! FT.ALIASADD shop products
//! FT.ALIASADD store products
//! FT.CREATE users ON JSON TEMPORARY 100000 SCHEMA $.a AS a GEOSHAPE FLAT $.l AS l GEO
//!     $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2
//! FT.ALIASADD people users
//! FT.DICTADD d x
//! ```

use super::{Hnsw, Vector, from_parts, from_record};
use crate::rdb::input::Input;
use crate::rdb::skip;
use capstan_node_datatype::rdb::module;

const FILE: &[u8] = include_bytes!("redis-stack-7.4.rdb");

fn record() -> &'static [u8] {
    &FILE[175..670]
}

/// Writes each of `words` as an integer, a double or a string.
fn parts_of(words: &str) -> Vec<u8> {
    let mut parts = Vec::new();
    for word in words.split_whitespace() {
        match (word.parse(), word.parse()) {
            (Ok(integer), _) => module::write_unsigned(&mut parts, integer),
            (_, Ok(double)) => module::write_double(&mut parts, double),
            _ => module::write_text(&mut parts, format!("{word}\0").as_bytes()),
        }
    }
    parts.push(0);
    parts
}

#[test]
fn a_recorded_file_has_aliases_and_the_options_of_fields() {
    let indexes = from_record(record()).unwrap();
    let [users, products] = &indexes[..] else { panic!("{indexes:?}") };
    assert_eq!((&users.aliases, users.is_temporary), (&vec![b"people".to_vec()], true));
    assert_eq!((products.aliases.join(&b' '), products.is_temporary), (b"shop store".into(), false));
    let phonetic = products.fields.iter().filter(|field| field.is_phonetic).map(|field| &field.name);
    assert_eq!(Vec::from_iter(phonetic), [b"title"]);
    let hnsw = Some(Hnsw { m: 8, ef_construction: 200, ef_runtime: 200, epsilon: None });
    assert_eq!(
        Vec::from_iter(products.fields.iter().filter_map(|field| field.vector)),
        [
            Vector { element_type: "FLOAT32", dimensions: 2, metric: "COSINE", hnsw },
            Vector { element_type: "FLOAT64", dimensions: 3, metric: "IP", hnsw: None }
        ]
    );
}

/// Redis Stack 7.4 saves the flags 0x80053 for an index without options, and 0x81053 with SKIPINITIALSCAN.
#[test]
fn the_flags_of_an_index_tell_whether_it_skipped_the_existing_keys() {
    for (flags, expected) in [(0x80053, false), (0x81053, true)] {
        let parts = parts_of(&format!("1 i {flags} 1 t 0 1 0 0 HASH 0 0 0 0 0 1.0 0 0 0"));
        assert_eq!(from_parts(&parts, 23).unwrap()[0].skips_initial_scan, expected);
    }
}

#[test]
fn synonyms_stop_words_and_aliases_are_not_taken_for_names() {
    let phrases = |record: &[u8]| skip::module_aux(&mut Input::new(&record[1..])).unwrap();
    assert_eq!(phrases(record()), ["the search index 'users'", "the search index 'products'"]);
    let mut miscounted = record().to_vec();
    miscounted[13] = 3;
    assert_eq!(phrases(&miscounted), ["each of 3 search indexes"]);
}

/// The layouts are those in the source code of Redis' search module.
#[test]
fn older_and_newer_versions_of_a_vector_field_are_read() {
    for (version, numbers, epsilon) in [
        (20, "8 1 0 2 0 1024 8 100 50", None),
        (21, "8 1 0 2 0 0 1024 8 100 50", None),
        (24, "8 2 1 0 0 2 0 0 1024 8 100 50", None),
        (25, "8 2 1 0 0 2 0 0 8 100 50 0.5", Some(0.5)),
        (27, "8 2 1 0 0 2 0 0 8 100 50 0.5 1", Some(0.5)),
    ] {
        let index_all = if version >= 24 { "0" } else { "" };
        let words = format!("1 i 0 1 v 0 16 0 0 {numbers} HASH 0 0 0 0 0 1.0 0 {index_all} 0 1 alias");
        let index = from_parts(&parts_of(&words), version).unwrap().remove(0);
        let hnsw = Hnsw { m: 8, ef_construction: 100, ef_runtime: 50, epsilon };
        assert_eq!(index.fields[0].vector.unwrap().hnsw, Some(hnsw), "{version}");
        assert_eq!(index.aliases, [b"alias"], "{version}");
    }
}

#[test]
fn a_truncated_record_has_no_indexes_and_a_damaged_one_gains_none() {
    for at in 0..record().len() {
        assert_eq!(from_record(&record()[..at]), None, "{at}");
        for byte in [0, 1, 0x3f, 0x81, 0xff] {
            let mut damaged = record().to_vec();
            damaged[at] = byte;
            assert!(from_record(&damaged).is_none_or(|indexes| indexes.len() <= 2), "{at}");
        }
    }
}
