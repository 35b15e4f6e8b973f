//! Scores, and the order that they give.

use super::{Fixture, keys_of};

fn texts(texts: &[&str]) -> Fixture {
    let mut fixture = Fixture::new("SCHEMA text TEXT");
    for (key, text) in texts.iter().enumerate() {
        fixture.set(&key.to_string(), &[("text", text.as_bytes())]).unwrap();
    }
    fixture
}

#[test]
fn scorers_follow_their_formulas() {
    let fixture = texts(&["foo baz", "foo bar bar qux"]);
    let bm25 = 2f64.ln() * 2.0 * 2.2 / (2.0 + 1.2 * (0.25 + 0.75 * 4.0 / 3.0));
    for (query, scorer, expected) in [
        ("foo ~bar", "TFIDF", 2.5),
        ("bar=>{$weight:3}", "TFIDF.DOCNORM", 3.0),
        ("bar", "BM25STD", bm25),
        ("bar", "DOCSCORE", 1.0),
    ] {
        let best = fixture.search(query, &format!("SCORER {scorer} LIMIT 0 1")).unwrap().hits.remove(0);
        assert!(best.key == b"1" && (best.score - expected).abs() < 1e-12, "{scorer}: {best:?}");
    }
}

#[test]
fn exact_words_rank_higher_and_only_matching_clauses_count() {
    let fixture = texts(&["runs far", "running late"]);
    let order = |query| keys_of(&fixture.search(query, "DIALECT 2").unwrap());
    assert_eq!(
        ["running", "run ~late", "run|(late never)", "run ~(-far)"].map(order),
        ["1 0", "1 0", "0 1", "1 0"]
    );
}
