//! Words between percent signs.

use super::{Fixture, keys_of, unrestricted};
use crate::{Error, Scope, limits};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cell::Cell;
use std::collections::BTreeSet;

#[test]
fn each_percent_sign_allows_one_edit() {
    let shop = Fixture::shop();
    for (query, keys) in [
        ("%RAD%", "1 2 3"),
        ("%gren%", "4"),
        ("%greeen%", "4"),
        ("%geren%", ""),
        ("%%geren%%", "4"),
        ("%%grxxx%%", ""),
        ("%%%grxxx%%%", "4"),
        ("%éte%", "4"),
        ("%ete%", ""),
        (r"%rain\-prof%", "3"),
        ("@body:%rad%", "2"),
        ("-%rad%", "4 5"),
        ("%rad%%hut%", "3"),
        ("%gren%|%runz%", "2 4"),
        ("%runnings%", "1"),
        ("%the%", "2"),
    ] {
        assert_eq!([shop.keys(query, ""), shop.keys(query, "DIALECT 2")], [keys; 2], "{query}");
    }
    assert_eq!(shop.keys("%$word%", "DIALECT 2 PARAMS 2 word Gren"), "4");
    assert_eq!(shop.keys("%rad%", "INFIELDS 1 title"), "1 3");
}

#[test]
fn terms_of_a_fuzzy_word_score_like_those_of_a_prefix() {
    let shop = Fixture::shop();
    let [fuzzy, prefix] =
        ["%shoes% ~%blua%", "sho* ~blu*"].map(|query| shop.search(query, "DIALECT 2").unwrap());
    assert_eq!(keys_of(&fuzzy), "2 1");
    assert_eq!(fuzzy, prefix);
}

#[test]
fn skipping_terms_finds_what_testing_each_term_finds() {
    for letters in ["abzéèя語😀", "1abc", "1abz\0"] {
        check_fuzzy_words_of(&Vec::from_iter(letters.chars()));
    }
}

fn check_fuzzy_words_of(letters: &[char]) {
    let rng = &mut SmallRng::seed_from_u64(1);
    let escaped = |word: &str| word.replace('\0', "\\\0");
    let mut random_word = || {
        String::from_iter((0..rng.random_range(1..8)).map(|_| letters[rng.random_range(0..letters.len())]))
    };
    let words = BTreeSet::from_iter((0..1500).map(|_| random_word()));
    let mut fixture = Fixture::new("STOPWORDS 0 LANGUAGE_FIELD language SCHEMA text TEXT");
    for (word, language) in words.iter().zip(["english", "arabic", "turkish"].iter().cycle()) {
        fixture.set(word, &[("text", escaped(word).as_bytes()), ("language", language.as_bytes())]).unwrap();
    }
    fixture.set("not UTF-8", &[("text", b"a\xff b\xc3 \x80")]).unwrap();
    for edits in [1, 2, 3].repeat(20) {
        let (word, signs) = (random_word(), "%".repeat(edits));
        let near =
            words.iter().map(String::as_str).filter(|other| strsim::levenshtein(&word, other) <= edits);
        let options = format!("LIMIT 0 2000 DIALECT 2 PARAMS 2 word {word}");
        let found = fixture.keys(&format!("{signs}$word{signs}"), &options);
        assert_eq!(found, Vec::from_iter(near).join(" "), "{edits} edits of {word:?}");
    }
}

#[test]
fn fuzzy_word_with_too_many_terms_fails_instead_of_dropping_some() {
    let mut fixture = Fixture::new("SCHEMA text TEXT NOSTEM");
    let letter = |number: usize| char::from_u32(0x4e00 + number as u32).unwrap();
    let words =
        (0..=limits::EXPANSIONS.max).flat_map(|number| [letter(number / 400), letter(number % 400), ' ']);
    fixture.set("key", &[("text", String::from_iter(words).as_bytes())]).unwrap();
    assert_eq!(fixture.search("%%xy%%", ""), Err(Error::Exceeded(limits::EXPANSIONS)));
}

#[test]
fn fuzzy_word_reads_few_terms_and_counts_them() {
    const TERMS: usize = 50_000;
    let mut fixture = Fixture::new("SCHEMA text TEXT NOSTEM");
    let words = String::from_iter((0..TERMS).map(|number| format!("{number:05} ")));
    fixture.set("key", &[("text", words.as_bytes())]).unwrap();
    // The first search also computes the tables.
    assert_eq!(fixture.keys("%%12345%%", ""), "key");
    let steps = Cell::new(0);
    let exceeds_budget = |more| steps.replace(steps.get() + more) + more > TERMS;
    let view = fixture.index.view(Scope { should_stop: &exceeds_budget, ..unrestricted() }).unwrap();
    let total = |query| view.search(&fixture.request(query, "").unwrap(), None).map(|hits| hits.total);
    assert_eq!([total("%12345%"), total("%%12345%%")], [Ok(1), Err(Error::Timeout)]);
}
