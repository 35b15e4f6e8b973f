//! Wildcard patterns. The expected keys are those that Redis Stack 7.4 finds.

use super::Fixture;
use super::highlights::shown;
use crate::{Error, Scope};

/// Returns an index in which each key has its name in every field.
fn words() -> Fixture {
    let mut fixture = Fixture::new("SCHEMA text TEXT NOSTEM tag TAG exact TAG CASESENSITIVE");
    for word in ["red", "Rod", "r", "été", "a*b", "axb", "it's", "new york", "the", r"a\b"] {
        fixture.set(word, &["text", "tag", "exact"].map(|field| (field, word.as_bytes()))).unwrap();
    }
    fixture
}

#[test]
fn question_mark_stands_for_a_letter_whose_lowercase_form_has_two_characters() {
    let mut fixture = Fixture::new("SCHEMA text TEXT NOSTEM");
    fixture.set("city", &[("text", "İstanbul".as_bytes())]).unwrap();
    for pattern in ["?stanbul", "İst*", "*?tanbul", "????????"] {
        assert_eq!(fixture.keys(&format!("@text:w'{pattern}'"), "DIALECT 2"), "city", "{pattern}");
    }
}

#[test]
fn pattern_matches_whole_words_and_tags() {
    let fixture = words();
    for (pattern, expected) in [
        ("r?d", ["Rod red", "Rod red", "red"]),
        ("R?D", ["Rod red", "Rod red", ""]),
        ("r*", ["Rod r red", "Rod r red", "r red"]),
        ("**d", ["Rod red"; 3]),
        ("?", ["a*b it's r", "r", "r"]),
        ("?t?", ["été", "", ""]),
        ("??t??", ["", "été", "été"]),
        (r"a\?b", ["axb", r"a*b a\b axb", r"a*b a\b axb"]),
        (r"a\xb", ["axb"; 3]),
        (r"it\'s", ["", "it's", "it's"]),
        (r"a\\\\b", ["", r"a\b", r"a\b"]),
        ("new*k", ["", "new york", "new york"]),
        ("th?", ["", "the", "the"]),
        ("*?*?*?*?", ["new york", "it's new york été", "it's new york été"]),
    ] {
        let queries = [
            format!("@text:w'{pattern}'"),
            format!("@tag:{{w'{pattern}'}}"),
            format!("@exact:{{w'{pattern}'}}"),
        ];
        assert_eq!(queries.map(|query| fixture.keys(&query, "DIALECT 2")), expected, "{pattern}");
    }
}

#[test]
fn pattern_can_be_a_parameter_and_needs_dialect_2() {
    let fixture = words();
    assert_eq!(fixture.keys("w'$typed' -@tag:{w'*o*'|axb}", "DIALECT 2 PARAMS 2 typed r?d"), "red");
    assert_eq!(
        [
            fixture.keys("w'r?d'", "DIALECT 1"),
            fixture.keys("w'r?d", "DIALECT 2"),
            fixture.keys("w''", "DIALECT 2")
        ],
        [""; 3]
    );
    let request = fixture.request("w'r?d'", "DIALECT 2").unwrap();
    assert_eq!(request.explain(&fixture.definition).unwrap(), ["WILDCARD{r?d}"]);
    assert_eq!(shown(b"a Rod", "w'r?d'", "RETURN 1 text HIGHLIGHT").unwrap(), [b"a <b>Rod</b>"]);
}

#[test]
fn slow_match_of_one_word_can_be_stopped() {
    let mut fixture = Fixture::new("SCHEMA text TEXT");
    fixture.set("key", &[("text", &[b'x'; 1 << 20])]).unwrap();
    let request = fixture.request(format!("w'*{}y'", "x".repeat(100_000)), "DIALECT 2").unwrap();
    let steps = std::cell::Cell::new(0);
    let should_stop = &|more| steps.replace(steps.get() + more) > 1_000_000;
    let view = fixture.index.view(Scope { should_stop, ..super::unrestricted() }).unwrap();
    assert_eq!(view.search(&request, None), Err(Error::Timeout));
}
