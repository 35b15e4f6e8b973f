//! Synonyms and PHONETIC, and how FT.EXPLAIN shows a query.

use super::key_options::fill;
use super::{Fixture, keys_of};
use crate::text::sound_of;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

fn with_synonyms(mut fixture: Fixture, groups: &[&str]) -> Fixture {
    let synonyms = &mut Arc::make_mut(&mut fixture.definition).synonyms;
    groups.iter().for_each(|group| synonyms.add_group(group.split(' ').map(Vec::from)));
    fixture
}

#[test]
fn word_finds_the_other_words_of_its_groups_and_ranks_itself_first() {
    let mut texts = Fixture::new("SCHEMA text TEXT name TEXT NOSTEM");
    fill(
        &mut texts,
        &[("1", "text boy"), ("2", "text child"), ("3", "text kid"), ("4", "text boys"), ("5", "name boy")],
    );
    let texts = with_synonyms(texts, &["boy child", "child kid"]);
    for (query, options, keys) in [
        ("boy", "", "1 2 4 5"),
        ("Child", "", "1 2 3 5"),
        ("kids", "", "3"),
        ("@name:child", "", "5"),
        ("child", "VERBATIM", "2"),
        ("\"kid\"", "", "3"),
        ("-kid", "", "1 4 5"),
    ] {
        assert_eq!(texts.keys(query, options), keys, "{query} {options}");
    }
    assert_eq!(keys_of(&texts.search("kid", "").unwrap()), "3 2");
}

#[test]
fn synonyms_count_towards_the_size_of_a_query() {
    let group = Vec::from_iter((0..10_000).map(|number| format!("word{number}"))).join(" ");
    let texts = with_synonyms(Fixture::new("SCHEMA text TEXT"), &[&group]);
    assert_eq!(texts.keys("word1", ""), "");
    assert!(texts.keys(&"word1 ".repeat(10), "").starts_with("Too many bytes in a query"));
}

#[test]
fn phonetic_field_matches_the_words_that_sound_alike() {
    let mut people = Fixture::new("SCHEMA name TEXT PHONETIC dm:en city TEXT");
    fill(
        &mut people,
        &[("1", "name John"), ("2", "name Jon"), ("3", "name Joan"), ("4", "name Smith city John")],
    );
    for (query, options, keys) in [
        ("jon", "", "1 2 3"),
        ("smyth", "", "4"),
        ("@name:jo", "", ""),
        ("@city:jon", "", ""),
        ("jon", "VERBATIM", "2"),
        ("-jon", "", "4"),
        ("@name:(jon)=>{$phonetic: false}", "", "2"),
        ("@name:(jon)=>{$phonetic: true}", "", "1 2 3"),
    ] {
        assert_eq!(people.keys(query, options), keys, "{query} {options}");
    }
    assert_eq!(keys_of(&people.search("jon", "").unwrap()), "2 1 3");
    fill(&mut people, &[("1", "name Smith")]);
    assert_eq!([people.keys("jon", ""), people.keys("smyth", "")], ["2 3", "1 4"]);
}

#[test]
fn any_word_has_a_short_sound_or_none() {
    const SEED: u64 = 7;
    let mut random = SmallRng::seed_from_u64(SEED);
    for _ in 0..20_000 {
        let letters = b"abcdeghijlmnoprstuwxyzchsg1\xc3\xa9";
        let word = Vec::from_iter(
            (0..random.random_range(0..7)).map(|_| letters[random.random_range(0..letters.len())]),
        );
        assert!(sound_of(&word).is_none_or(|sound| (1..=4).contains(&sound.len())), "seed {SEED}: {word:?}");
    }
}

#[test]
fn explanation_shows_each_clause_with_its_expansions() {
    let shop = with_synonyms(Fixture::shop(), &["hats cap"]);
    let explain = |query| shop.request(query, "DIALECT 2").unwrap().explain(&shop.definition).unwrap();
    assert_eq!(
        explain("@title:hats -@tags:{sale|n\\\nw*}"),
        [
            "INTERSECT {",
            "  UNION {",
            "    @title:UNION {",
            "      hats",
            "      +hat(expanded)",
            "    }",
            "    {",
            "      UNION {",
            "        @title:cap",
            "      }",
            "    } => {$weight: 0.5;}",
            "  }",
            "  NOT{",
            "    TAG:@tags {",
            "      sale",
            "      PREFIX{n w*}",
            "    }",
            "  }",
            "}"
        ]
    );
    assert_eq!(
        explain("@price:[1 (5]=>[KNN 3 @place $origin]"),
        ["VECTOR {", "  NUMERIC {1 <= @price < 5}", "} => {K=3 nearest vectors in @place}"]
    );
    assert_eq!([explain("*"), explain("the")], [["<WILDCARD>"], ["<empty>"]]);
}
