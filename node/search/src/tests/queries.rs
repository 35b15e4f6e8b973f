//! The meaning of queries and options, on [`Fixture::shop`].

use super::{Fixture, vector};
use crate::{Content, Returned};

fn assert_in_both_dialects(cases: &[(&str, &str)]) {
    let shop = Fixture::shop();
    for (query, keys) in cases {
        assert_eq!([shop.keys(query, ""), shop.keys(query, "DIALECT 2")], [*keys; 2], "{query}");
    }
}

#[test]
fn words_match_by_stem_and_stop_words_are_ignored() {
    assert_in_both_dialects(&[
        ("*", "1 2 3 4 5"),
        ("", ""),
        ("RED", "1 2 3"),
        ("run", "1 2"),
        ("shoes", "1 2"),
        ("the hat", "3 4"),
        ("-the", ""),
        ("-shoe", "1 3 4 5"),
        ("red hat|green", "3 4"),
        ("red,hat", "3"),
        ("red-hat", "1 2"),
        ("rain\\-proof", "3"),
        ("@title:red", "1 3"),
        ("@title|body:blue", "2 4"),
        ("-red -green", "5"),
        ("été", "4"),
        ("ra*", "1 3"),
        ("r*", ""),
        ("*oes", "1"),
        ("*ace*", "2"),
    ]);
}

#[test]
fn phrases_match_exact_words_in_one_field() {
    assert_in_both_dialects(&[
        ("\"red shoes\"", "1"),
        (r#""rain\-proof""#, "3"),
        ("\"shoes red\"", ""),
        ("\"shoe\"", "2"),
        ("\"running rain\"", "1"),
        ("\"running in the rain\"", "1"),
        ("\"shoes running\"", ""),
    ]);
}

#[test]
fn tags_and_ranges_match_whole_values() {
    assert_in_both_dialects(&[
        ("@tags:{SALE}", "1 2"),
        ("@tags:{new}", "3"),
        ("@tags:{ new  york | été }", "1 4"),
        ("@tags:{new\\ york}", "1"),
        ("@tags:{a\\-b\\@c\\.de}", "2"),
        ("@tags:{\"a-b@c.de\"}", "2"),
        ("@tags:{1.50}", "3"),
        ("@tags:{ne*}", "1 3"),
        ("@price:[10 20.5]", "1 2"),
        ("@price:[(10 +inf]", "2 4"),
        ("@price:[-inf (1e1]", "3"),
        ("@price:[-.5 (inf]", "1 2"),
        ("@price:[20 10]", ""),
        ("@price:[10]", "1"),
        ("@price<=-3", "3"),
        ("@price!=10", "2 3 4 5"),
    ]);
}

#[test]
fn dialects_differ_in_precedence() {
    let shop = Fixture::shop();
    for (query, in_one, in_two) in [
        ("-red hat", "1 2 4 5", "4"),
        ("-red|hat", "5", "3 4 5"),
        ("(red) (hat)|(green)", "3", "3 4"),
        ("@title:shoe red", "1", "1 2"),
        ("@body:rain|green", "1", "1 4"),
    ] {
        assert_eq!([shop.keys(query, ""), shop.keys(query, "DIALECT 2")], [in_one, in_two], "{query}");
    }
}

#[test]
fn options_narrow_and_order_the_hits() {
    let shop = Fixture::shop();
    for (query, options, keys) in [
        ("*", "SORTBY price", "3 1 2 4 5"),
        ("*", "SORTBY price DESC", "4 2 1 3 5"),
        ("*", "SORTBY title ASC LIMIT 1 3", "4 3 1"),
        ("red", "INKEYS 3 2 4 missing", "2"),
        ("red", "INFIELDS 1 body", "2"),
        ("red", "FILTER price (10 +inf", "2"),
        ("runs", "VERBATIM", "2"),
        ("the hat", "NOSTOPWORDS", ""),
        ("@tags:{$tag} @price:[-$min inf]", "DIALECT 2 PARAMS 4 tag A-b@c.de min 99", "2"),
        ("@tags:{$tag} @price:[$min inf]", r"DIALECT 2 PARAMS 4 tag a\-b@c.de min (10", "2"),
        ("@tags:{'a-b@c.de'} | 'shoes red' | 'red hat'", "DIALECT 2", "2 3"),
        ("$word", "DIALECT 2 PARAMS 2 word red|hat", ""),
        ("(the)=>[KNN 1 @place $origin]", "DIALECT 2", "4"),
        ("*=>[KNN 9 @place $origin]", "DIALECT 2", "4 1 3 2"),
        ("(red)=>[KNN 2 @place $origin EF_RUNTIME 5]", "DIALECT 2 SORTBY price", "3 1"),
        ("*=>[KNN 2 @place $origin]", "DIALECT 2 SORTBY __place_score DESC", "1 4"),
        (
            "@place:[VECTOR_RANGE 4 $origin]=>{$YIELD_DISTANCE_AS: far; $EPSILON: 0.1} hat",
            "DIALECT 2 SORTBY far",
            "4 3",
        ),
    ] {
        assert_eq!(shop.keys(query, options), keys, "{query} {options}");
    }
}

#[test]
fn return_names_the_content_unless_there_is_none() {
    let content = |options| Fixture::shop().request("*", options).unwrap().content;
    let returned = |source: &str, name: &str| Returned { source: source.into(), name: name.into() };
    assert_eq!(
        content("RETURN 4 $.a AS b c"),
        Content::Fields(vec![returned("$.a", "b"), returned("c", "c")])
    );
    assert_eq!(
        ["", "RETURN 0", "NOCONTENT RETURN 1 a"].map(content),
        [Content::All, Content::None, Content::None]
    );
}

#[test]
fn each_metric_gives_its_distance_at_every_length() {
    for dimensions in 1..40 {
        let stored = Vec::from_iter((1..=dimensions).map(|component| component as f32));
        let (count, sum) = (dimensions as f32, stored.iter().sum::<f32>());
        let squares: f32 = stored.iter().map(|component| component * component).sum();
        let cosine = sum / (squares * count).sqrt();
        for (metric, expected) in
            [("L2", squares - 4.0 * sum + 4.0 * count), ("IP", 1.0 - 2.0 * sum), ("COSINE", 1.0 - cosine)]
        {
            let mut fixture = Fixture::new(&format!(
                "SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC {metric}"
            ));
            fixture.set("key", &[("v", &vector(&stored))]).unwrap();
            let twos = String::from_utf8(vector(&vec![2.0; dimensions])).unwrap();
            let (query, options) = ("*=>[KNN 1 @v $twos AS far]", format!("DIALECT 2 PARAMS 2 twos {twos}"));
            let (request, page) =
                (fixture.request(query, &options).unwrap(), fixture.search(query, &options).unwrap());
            let (name, distance) = page.hits[0].named_distances(&request).next().unwrap();
            assert_eq!(name, b"far");
            assert!((distance - expected).abs() < 1e-5, "{metric} in {dimensions} dimensions: {distance}");
        }
    }
}

#[test]
fn deepest_query_fits_the_stack() {
    let levels = crate::limits::NESTING.max - 1;
    assert_in_both_dialects(&[(
        &format!("{}green{}", "(".repeat(levels), "|red hat)".repeat(levels)),
        "3 4",
    )]);
}
