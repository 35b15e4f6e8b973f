//! SLOP and INORDER, as options and as attributes.

use super::Fixture;
use super::aggregations::run;
use crate::{Document, JsonValue};

/// Returns an index in which each key is its text with `_` for a space. A slash starts the second field.
fn texts(keys: &str) -> Fixture {
    let mut fixture = Fixture::new("SCHEMA first TEXT number NUMERIC second TEXT");
    for key in keys.split(' ') {
        let text = key.replace('_', " ");
        let (first, second) = text.split_once('/').unwrap_or((&text, ""));
        let number = key.len().to_string();
        let hash = [("first", first), ("second", second), ("number", &number)];
        fixture.set(key, &hash.map(|(name, value)| (name, value.as_bytes()))).unwrap();
    }
    fixture
}

fn assert_finds(keys: &str, cases: &[(&str, &str, &str)]) {
    let fixture = texts(keys);
    for (query, options, expected) in cases {
        for dialect in [1, 2] {
            let found = fixture.keys(query, &format!("{options} DIALECT {dialect}"));
            assert_eq!(found, *expected, "{query} {options} in dialect {dialect}");
        }
    }
}

#[test]
fn slop_counts_the_other_words_between_the_first_and_the_last() {
    assert_finds(
        "p/q p_q p_the_q p_x_q p_x_x_q q_p q_x_p",
        &[
            ("p q", "SLOP 0", "p/q p_q p_the_q q_p"),
            ("p q", "SLOP 1 INORDER", "p/q p_q p_the_q p_x_q"),
            ("q the p", "INORDER", "q_p q_x_p"),
            ("p x q", "SLOP 0", "p_x_q q_x_p"),
            ("p x q", "SLOP -1", "p_x_q p_x_x_q q_x_p"),
            ("x x", "INORDER", "p_x_x_q"),
            ("@first:(p q)", "SLOP 0 INORDER", "p_q p_the_q"),
            ("-(p q)", "SLOP 1", "p_x_x_q"),
        ],
    );
}

#[test]
fn attributes_apply_to_their_clause() {
    assert_finds(
        "p_q_x_r p_x_q_r q_p_r r_p_q",
        &[
            ("(p q)=>{$slop: 0}", "", "p_q_x_r q_p_r r_p_q"),
            ("(p q)=>{$slop: 0; $inorder: true; $weight: 2} r", "", "p_q_x_r r_p_q"),
            ("(p q)=>{$slop: 1; $inorder: false}", "SLOP 0 INORDER", "p_q_x_r p_x_q_r r_p_q"),
            ("(p q)=>{$slop: -1}", "SLOP 0 INORDER", "p_q_x_r r_p_q"),
            ("(p q)=>{$slop: 1} r", "SLOP 0 INORDER", "p_x_q_r"),
            ("((q p)|(r p))=>{$inorder: 1}", "", "q_p_r r_p_q"),
        ],
    );
}

#[test]
fn clauses_stand_where_their_words_match() {
    assert_finds(
        "p_q_r p_q_x_r p_r_q p_runs r_p_q_x_p",
        &[
            ("p run", "SLOP 0", "p_runs"),
            ("p ru*", "SLOP 0", "p_runs"),
            ("p %rans%", "SLOP 0", "p_runs"),
            ("p (r|runs)", "SLOP 0 INORDER", "p_r_q p_runs"),
            ("\"p q\" r", "SLOP 0", "p_q_r r_p_q_x_p"),
            ("\"p q\" r", "SLOP 1 INORDER", "p_q_r p_q_x_r"),
            ("r \"p q\" x", "SLOP 0 INORDER", "r_p_q_x_p"),
            ("x (\"p q\"|runs)", "SLOP 0 INORDER", ""),
            ("p ((r x)|runs)", "SLOP 1 INORDER", "p_runs"),
            ("p (q r)", "SLOP 0", "p_q_r p_r_q r_p_q_x_p"),
            ("p @number:[5 5] r ~x -runs", "SLOP 0", "p_r_q"),
            ("p (r|@number:[7 7])", "SLOP 0 INORDER", "p_q_x_r p_r_q"),
        ],
    );
}

#[test]
fn values_of_a_json_field_are_100_words_apart() {
    let mut fixture = Fixture::new("ON JSON SCHEMA text TEXT");
    let values = |_: &_| Ok(vec![JsonValue::String(b"p"), JsonValue::String(b"q")]);
    fixture
        .index
        .insert(b"key", &Document::from_json(&fixture.definition, 0, values).unwrap(), None)
        .unwrap();
    assert_eq!(["SLOP 99", "SLOP 100"].map(|slop| fixture.keys("p q", slop)), ["", "key"]);
}

#[test]
fn aggregations_take_the_options_too() {
    let rows = run(&[texts("p_q p_x_q q_p")], "p q", "SLOP 0 INORDER LOAD 1 __key");
    assert_eq!(rows.unwrap(), ":1 __key p_q");
}

#[test]
fn deepest_groups_fit_the_stack() {
    let levels = crate::limits::NESTING.max - 1;
    let query = format!("{}q{}", "(p ".repeat(levels), ")=>{$weight: 1}".repeat(levels));
    assert_finds("p_q p_x_q", &[(&query, "SLOP 0", "p_q")]);
}
