//! Compares random schemas, writes and searches with a model that scans every key. The keys are spread over one
//! to three indexes, whose hits are merged.

use super::{Fixture, keys_of, unrestricted};
use crate::{Document, Hits, JsonValue, Scope, Value};
use capstan_base::slot::{Slot, SlotRange};
use capstan_base::slot_set::SlotSet;
use capstan_base::time::UnixMs;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

/// Words with their stems.
const WORDS: [(&str, &str); 12] = [
    ("run", "run"),
    ("Runs", "run"),
    ("running", "run"),
    ("rune", "rune"),
    ("prune", "prune"),
    ("pruning", "prune"),
    ("red", "red"),
    ("RED", "red"),
    ("hat", "hat"),
    ("hats", "hat"),
    ("cities", "citi"),
    ("city", "citi"),
];

const STOP_WORDS: [&str; 2] = ["the", "not"];
const PARAMETERS: &str = "PARAMS 4 the The not not";

#[derive(Debug, Clone, Copy)]
struct Schema {
    is_case_sensitive: bool,
    is_stemmed: bool,
    is_sortable: bool,
}

#[derive(Debug)]
struct Row {
    tags: Vec<&'static str>,
    text: Vec<(&'static str, &'static str)>,
    /// For each word of `text`, the stop word before it.
    stop_words: Vec<Option<&'static str>>,
    numbers: Vec<i32>,
    point: Option<[i32; 2]>,
    expires: Option<UnixMs>,
}

type Predicate = Box<dyn Fn(&Row) -> bool>;

/// Picks later words less often, so that terms disappear and return.
fn random_word(rng: &mut SmallRng) -> (&'static str, &'static str) {
    let last = rng.random_range(0..WORDS.len());
    WORDS[rng.random_range(0..=last)]
}

/// Returns two or three suffixes with a slop. The model tries every choice of their positions.
fn random_proximity(rng: &mut SmallRng) -> (String, Predicate) {
    let suffixes = Vec::from_iter((0..rng.random_range(2..4)).map(|_| random_word(rng).0.to_lowercase()));
    let (slop, is_ordered) = (rng.random_range(0..2), rng.random_bool(0.5));
    let query = format!("((*{})=>{{$slop: {slop}; $inorder: {is_ordered}}})", suffixes.join(" *"));
    let is_match = move |row: &Row| {
        let mut choices = vec![Vec::new()];
        for suffix in &suffixes {
            let positions = (0..row.text.len()).filter(|at| row.text[*at].0.to_lowercase().ends_with(suffix));
            choices = positions
                .flat_map(|at| choices.iter().map(move |choice| [&choice[..], &[at]].concat()))
                .collect();
        }
        choices.iter().any(|choice| {
            let span = choice.iter().max().unwrap() + 1 - choice.iter().min().unwrap();
            span <= choice.len() + slop && (!is_ordered || choice.is_sorted_by(|left, right| left < right))
        })
    };
    (query, Box::new(is_match))
}

fn random_expiry(rng: &mut SmallRng) -> Option<UnixMs> {
    rng.random_bool(0.3).then(|| UnixMs(rng.random_range(0..4)))
}

impl Schema {
    fn definition(self) -> String {
        let case = if self.is_case_sensitive { "CASESENSITIVE" } else { "" };
        let sortable = if self.is_sortable { "SORTABLE" } else { "" };
        let stem = if self.is_stemmed { "" } else { "NOSTEM" };
        format!(
            "ON JSON SCHEMA tags TAG {case} {sortable} text TEXT {stem} numbers NUMERIC \
             point VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
        )
    }

    fn random_query(self, rng: &mut SmallRng, depth: usize) -> (String, Predicate) {
        if depth == 0 || rng.random_bool(0.3) {
            return self.random_clause(rng);
        }
        if rng.random_bool(0.3) {
            let (inner, is_inner) = self.random_query(rng, depth - 1);
            return (format!("-{inner}"), Box::new(move |row| !is_inner(row)));
        }
        let [(left, is_left), (right, is_right)] = [(); 2].map(|()| self.random_query(rng, depth - 1));
        if rng.random_bool(0.5) {
            (format!("({left} {right})"), Box::new(move |row| is_left(row) && is_right(row)))
        } else {
            (format!("({left}|{right})"), Box::new(move |row| is_left(row) || is_right(row)))
        }
    }

    fn random_clause(self, rng: &mut SmallRng) -> (String, Predicate) {
        let ((word, stem), (other, _)) = (random_word(rng), random_word(rng));
        let (min, max) = (rng.random_range(-25..20), rng.random_range(0..25));
        let fold = move |tag: &str| if self.is_case_sensitive { tag.to_owned() } else { tag.to_lowercase() };
        let is_tag = move |tag: &&str| fold(tag) == fold(word) || fold(tag).starts_with(&fold(other));
        let is_phrase = move |pair: &[(&str, &str)]| {
            pair[0].0.eq_ignore_ascii_case(word) && pair[1].0.eq_ignore_ascii_case(other)
        };
        let has_word = |test: fn(&str, &str) -> bool| -> Predicate {
            Box::new(move |row| {
                row.text.iter().any(|(stored, _)| test(&stored.to_lowercase(), &word.to_lowercase()))
            })
        };
        let stop_word = STOP_WORDS[rng.random_range(0..STOP_WORDS.len())];
        let has_stop_word = move |row: &Row| row.words().any(|(before, _)| before == Some(stop_word));
        let follows_stop_word = move |(before, stored): (Option<&str>, &str)| {
            before == Some(stop_word) && stored.eq_ignore_ascii_case(word)
        };
        let edits = rng.random_range(1..=3);
        let is_similar = move |(stored, _): &(&str, &str)| {
            strsim::levenshtein(&stored.to_lowercase(), &word.to_lowercase()) <= edits
        };
        match rng.random_range(0..14) {
            12 | 13 => random_proximity(rng),
            11 => (
                format!("{0}{word}{0}", "%".repeat(edits)),
                Box::new(move |row| row.text.iter().any(is_similar)),
            ),
            8 => (format!("\"{stop_word} {word}\""), Box::new(move |row| row.words().any(follows_stop_word))),
            9 => (format!("${stop_word}"), Box::new(has_stop_word)),
            10 => (format!("@text:({stop_word})"), Box::new(has_stop_word)),
            0 => (format!("@tags:{{{word}|{other}*}}"), Box::new(move |row| row.tags.iter().any(is_tag))),
            1 if self.is_stemmed => {
                (word.into(), Box::new(move |row| row.text.iter().any(|(_, stored)| *stored == stem)))
            }
            1 => (word.into(), has_word(|stored, word| stored == word)),
            2 => (format!("*{word}"), has_word(|stored, word| stored.ends_with(word))),
            3 => (format!("*{word}*"), has_word(|stored, word| stored.contains(word))),
            4 => (format!("\"{word} {other}\""), Box::new(move |row| row.text.windows(2).any(is_phrase))),
            5 => (
                format!("@point:[VECTOR_RANGE {max} $origin]"),
                Box::new(move |row| row.distance().is_some_and(|distance| distance <= max)),
            ),
            _ => (
                format!("@numbers:[({min} {max}]"),
                Box::new(move |row| row.numbers.iter().any(|number| (min + 1..=max).contains(number))),
            ),
        }
    }
}

impl Row {
    fn random(rng: &mut SmallRng) -> Self {
        Self {
            tags: (0..rng.random_range(0..3)).map(|_| random_word(rng).0).collect(),
            text: (0..rng.random_range(0..5)).map(|_| random_word(rng)).collect(),
            stop_words: (0..5).map(|_| STOP_WORDS.get(rng.random_range(0..4)).copied()).collect(),
            numbers: (0..rng.random_range(0..4)).map(|_| rng.random_range(-20..20)).collect(),
            point: rng.random_bool(0.8).then(|| [(); 2].map(|()| rng.random_range(-5..5))),
            expires: random_expiry(rng),
        }
    }

    /// Returns the words of the text, each with the stop word before it.
    fn words(&self) -> impl Iterator<Item = (Option<&'static str>, &'static str)> {
        self.stop_words.iter().zip(&self.text).map(|(before, (word, _))| (*before, *word))
    }

    fn distance(&self) -> Option<i32> {
        self.point.map(|[x, y]| x * x + y * y)
    }

    fn store(&self, key: &str, fixture: &mut Fixture) {
        let text = Vec::from_iter(self.words().flat_map(|(before, word)| before.into_iter().chain([word])))
            .join(", ");
        let numbers = |numbers: &[i32]| {
            Vec::from_iter(numbers.iter().map(|number| JsonValue::Number((*number).into())))
        };
        let document = Document::from_json(&fixture.definition, 0, |field| {
            Ok(match &field.name[..] {
                b"tags" => self.tags.iter().map(|tag| JsonValue::String(tag.as_bytes())).collect(),
                b"text" => vec![JsonValue::String(text.as_bytes())],
                b"numbers" => numbers(&self.numbers),
                _ => self.point.iter().map(|point| JsonValue::Array(numbers(point))).collect(),
            })
        });
        fixture.index.insert(key.as_bytes(), &document.unwrap(), self.expires).unwrap();
    }
}

/// Runs a random search on the model and on the indexes. Returns the number of hits.
fn compare_search(
    rng: &mut SmallRng,
    schema: Schema,
    rows: &BTreeMap<String, Row>,
    parts: &[Fixture],
) -> usize {
    let (mut query, is_match) = schema.random_query(rng, 3);
    let (now, first_slot) = (UnixMs(rng.random_range(0..4)), rng.random_range(0..4000));
    let slots =
        &SlotSet::of(&[SlotRange { first: Slot::new(first_slot).unwrap(), last: Slot::new(16383).unwrap() }]);
    let mut expected = Vec::from_iter(rows.iter().filter(|(key, row)| {
        is_match(row) && slots.has(Slot::of_key(key.as_bytes())) && row.expires.is_none_or(|at| at > now)
    }));
    if rng.random_bool(0.3) {
        let k = rng.random_range(0..12);
        query += &format!("=>[KNN {k} @point $origin]");
        expected.retain(|(_, row)| row.point.is_some());
        expected.sort_by_key(|(_, row)| row.distance());
        expected.truncate(k);
    }
    let order = match rng.random_range(0..3) {
        0 => {
            expected.sort_by_key(|(key, row)| (row.tags.is_empty(), row.tags.first(), *key));
            "SORTBY tags"
        }
        1 => {
            expected.sort_by_key(|(key, row)| std::cmp::Reverse((row.numbers.first(), *key)));
            "SORTBY numbers DESC"
        }
        _ => "SCORER DOCSCORE",
    };
    let (offset, count) = (rng.random_range(0..3), [0, 1, 5, 1000][rng.random_range(0..4)]);
    let options = format!("DIALECT 2 {PARAMETERS} {order} LIMIT {offset} {count}");
    let (request, mut merged) = (parts[0].request(&query, &options).unwrap(), Hits::default());
    for part in parts {
        let mut hits =
            part.index.view(Scope { slots, now, ..unrestricted() }).unwrap().search(&request, None).unwrap();
        for hit in hits.best.iter_mut().filter(|_| request.sort_source(&part.definition).is_some()) {
            let tag = rows[str::from_utf8(&hit.key).unwrap()].tags.first();
            hit.set_sort_value(&tag.map_or(Value::Missing, |tag| Value::Text(Vec::from(*tag))));
        }
        merged.merge(hits, &request);
    }
    let page = merged.into_page(&request);
    let keys = Vec::from_iter(expected.iter().skip(offset).take(count).map(|(key, _)| key.as_str()));
    assert_eq!((page.total, keys_of(&page)), (expected.len(), keys.join(" ")), "{query} {options}");
    keys.len()
}

#[test]
fn merged_indexes_answer_like_a_scan_of_every_key() {
    for seed in 0..24 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let schema = Schema {
            is_case_sensitive: seed & 1 != 0,
            is_stemmed: seed & 2 != 0,
            is_sortable: seed & 4 != 0,
        };
        println!("seed {seed}: {schema:?}");
        let part_count = 1 + seed as usize / 8;
        let mut parts = Vec::from_iter((0..part_count).map(|_| Fixture::new(&schema.definition())));
        let (mut rows, mut hits) = (BTreeMap::<String, Row>::new(), 0);
        for step in 0..900 {
            let number = rng.random_range(0..120);
            let (key, part) = (number.to_string(), &mut parts[number % part_count]);
            // The indexes fill, drain and fill again.
            if rng.random_bool(if step / 300 == 1 { 0.9 } else { 0.1 }) {
                assert_eq!(part.index.remove(key.as_bytes()), rows.remove(&key).is_some());
            } else if let Some(row) = rows.get_mut(&key).filter(|_| rng.random_bool(0.2)) {
                row.expires = random_expiry(rng);
                row.store(&key, part);
            } else {
                let row = Row::random(rng);
                row.store(&key, part);
                rows.insert(key, row);
            }
            if step % 5 == 0 {
                hits += compare_search(rng, schema, &rows, &parts);
            }
        }
        assert!(hits > 300, "only {hits} hits were compared");
        for Fixture { index, .. } in &mut parts {
            rows.keys().for_each(|key| _ = index.remove(key.as_bytes()));
            assert_eq!((index.key_count(), index.memory_bytes()), (0, 0));
        }
    }
}

#[test]
fn grouping_by_stored_bytes_gives_the_groups_of_whole_rows() {
    const REDUCERS: &str =
        "REDUCE COUNT 0 REDUCE SUM 1 numbers REDUCE TOLIST 1 tags REDUCE FIRST_VALUE 3 __key BY numbers";
    let schema = Schema { is_case_sensitive: false, is_stemmed: true, is_sortable: true };
    let (rng, mut index) = (&mut SmallRng::seed_from_u64(1), [Fixture::new(&schema.definition())]);
    (0..300).for_each(|number| Row::random(rng).store(&number.to_string(), &mut index[0]));
    for keys in ["0", "1 tags", "1 numbers", "2 numbers tags"] {
        // A step before GROUPBY makes the index build every row.
        let [plain, with_step] = ["", "FILTER 1"].map(|step| {
            super::aggregations::run(&index, "*", &format!("{step} GROUPBY {keys} {REDUCERS}")).unwrap()
        });
        assert_eq!(plain, with_step, "{keys}");
    }
}

#[test]
fn scores_and_aggregations_do_not_depend_on_how_keys_are_spread() {
    const PIPELINES: [&str; 4] = [
        "ADDSCORES SCORER BM25STD LOAD 1 __key SORTBY 2 __score DESC MAX 7",
        "ADDSCORES LOAD 1 __key LIMIT 2 5",
        "GROUPBY 1 tags REDUCE COUNT 0 REDUCE AVG 1 numbers REDUCE MIN 1 numbers REDUCE STDDEV 1 numbers",
        "GROUPBY 0 REDUCE QUANTILE 2 numbers 0.3 REDUCE TOLIST 1 tags REDUCE FIRST_VALUE 4 __key BY numbers DESC",
    ];
    let schema = Schema { is_case_sensitive: false, is_stemmed: true, is_sortable: true };
    for seed in 0..8 {
        println!("seed {seed}");
        let (rng, mut indexes) =
            (&mut SmallRng::seed_from_u64(seed), [(); 4].map(|()| Fixture::new(&schema.definition())));
        let (whole, parts) = indexes.split_at_mut(1);
        for number in 0..200 {
            let (row, key) = (Row::random(rng), (number % 150).to_string());
            row.store(&key, &mut parts[number % 3]);
            row.store(&key, &mut whole[0]);
        }
        for pipeline in PIPELINES.repeat(10) {
            let query = format!("{} ~{}", schema.random_query(rng, 2).0, schema.random_clause(rng).0);
            let [expected, merged] = [&*whole, parts].map(|indexes| {
                super::aggregations::run(indexes, &query, &format!("{PARAMETERS} {pipeline}")).unwrap()
            });
            assert_eq!(merged, expected, "{query} {pipeline}");
        }
    }
}
