//! FT.HYBRID, on keys that are spread over several indexes.

use super::{Fixture, unrestricted, vector, words};
use crate::{Error, Hits, Hybrid, Side, Statistics};
use capstan_node_resp::{Reply, Resp};
use std::time::Duration;

/// By their text, the keys rank `a`, `b`, `c`. By their distance from 0, they rank `d`, `c`, `b`, `a`.
pub(super) fn shards(count: usize) -> Vec<Fixture> {
    let schema = "SCHEMA text TEXT size NUMERIC place VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    let mut shards = Vec::from_iter((0..count).map(|_| Fixture::new(schema)));
    let keys = [("a", "hat", 3u8), ("b", "hat x", 2), ("c", "hat x y", 1), ("d", "shoe", 0)];
    for (position, (key, text, place)) in keys.into_iter().enumerate() {
        let (size, place) = ([b'0' + place % 2], vector(&[place.into()]));
        shards[position % count]
            .set(key, &[("text", text.as_bytes()), ("size", &size), ("place", &place)])
            .unwrap();
    }
    shards
}

pub(super) fn run_on(shards: &[Fixture], line: &str) -> Result<String, Error> {
    let arguments = [words(line), vec![b"PARAMS", b"2", b"zero", &[0; 4]]].concat();
    let parse = || Hybrid::parse(&shards[0].definition, &arguments);
    let (hybrid, views) =
        (parse()?, Vec::from_iter(shards.iter().map(|shard| shard.index.view(unrestricted()).unwrap())));
    let pages = Side::BOTH.map(|side| {
        let (request, mut statistics, mut hits) =
            (parse().unwrap().into_request(side), Statistics::default(), Hits::default());
        views.iter().for_each(|view| statistics.merge(&view.statistics(&request).unwrap()));
        views.iter().for_each(|view| hits.merge(view.search(&request, Some(&statistics)).unwrap(), &request));
        hits.into_page(&request)
    });
    let mut out = Reply::over(Vec::new(), Resp::Two);
    hybrid.fuse(pages, &|_| false, &|_| true)?.write_hybrid(Duration::ZERO, &mut out);
    let text = String::from_utf8_lossy(out.bytes());
    let items =
        text.lines().filter(|line| !line.starts_with(['*', '$'])).take_while(|line| *line != "+warnings");
    Ok(Vec::from_iter(items.filter(|line| !line.starts_with('+'))).join(" "))
}

/// Returns the total and the rows, or the error. One index must agree with three.
fn run(line: &str) -> String {
    let [alone, spread] = [1, 3].map(|count| run_on(&shards(count), line));
    assert_eq!(alone, spread, "{line}");
    alone.unwrap_or_else(|error| error.to_string())
}

#[test]
fn ranks_of_both_sides_are_fused() {
    assert_eq!(
        run("SEARCH hat VSIM @place $zero COMBINE RRF 2 CONSTANT 0"),
        ":4 __score 1.25 __key a __score 1 __key d __score 0.833333333333 __key b __score 0.833333333333 __key c"
    );
    assert_eq!(run("SEARCH none VSIM @place $zero KNN 2 K 1"), ":1 __score 0.016393442623 __key d");
    assert_eq!(
        run("SEARCH hat VSIM @place $zero COMBINE RRF 2 WINDOW 1 LOAD 1 @__key"),
        ":2 __key a __key d"
    );
}

#[test]
fn scores_are_weighted_and_named() {
    assert_eq!(
        run(
            "SEARCH shoe SCORER DOCSCORE YIELD_SCORE_AS t VSIM @place $zero RANGE 2 RADIUS 1 YIELD_SCORE_AS v \
             COMBINE LINEAR 6 ALPHA 2 BETA 4 YIELD_SCORE_AS sum"
        ),
        ":2 sum 6 t 1 v 1 __key d sum 2 v 0.5 __key c"
    );
    assert_eq!(run("SEARCH @size<1 VSIM @place $zero COMBINE LINEAR LIMIT 0 1"), ":4 __score 0.7 __key d");
}

#[test]
fn first_filter_restricts_the_neighbours_and_later_steps_get_the_fused_rows() {
    for filter in ["FILTER @size>0", "FILTER 3 @size>0 POLICY ADHOC"] {
        assert_eq!(
            run(&format!("SEARCH none VSIM @place $zero KNN 2 K 1 {filter} LOAD 1 @__key")),
            ":1 __key c"
        );
    }
    let start = "SEARCH hat VSIM @place $zero LOAD 2 @__key @size";
    assert_eq!(
        run(&format!("{start} FILTER @size==0&&@__score>0 SORTBY 2 @__key DESC")),
        ":2 __key d size 0 __key b size 0"
    );
    assert_eq!(
        run(&format!("{start} GROUPBY 1 @size REDUCE COUNT 0 AS keys")),
        ":2 size 0 keys 2 size 1 keys 2"
    );
}

#[test]
fn bad_arguments_are_named() {
    for (line, error) in [
        ("hat VSIM @place $zero", "expected one of SEARCH"),
        ("SEARCH hat shoe VSIM @place $zero", "found `shoe`"),
        ("SEARCH hat VSIM @text $zero", "a VECTOR field"),
        ("SEARCH hat VSIM @place $one", "No such parameter `one`"),
        ("SEARCH hat VSIM @place abc", "4 bytes and not 3"),
        ("SEARCH hat VSIM @place $zero RANGE 2 EPSILON 1", "RADIUS is missing"),
        ("SEARCH hat VSIM @place $zero KNN 2 RADIUS 1", "Unknown argument `RADIUS`"),
        ("SEARCH hat VSIM @place $zero COMBINE RRF 2 ALPHA 1", "Unknown argument `ALPHA`"),
        ("SEARCH hat VSIM @place $zero COMBINE RRF 2 WINDOW 9999999", "Too many results"),
        ("SEARCH hat VSIM @place $zero WITHCURSOR", "WITHCURSOR is not supported"),
    ] {
        assert!(run(line).contains(error), "{line}: {}", run(line));
    }
}
