//! Compares an HNSW field with a FLAT one that has the same vectors.

use super::{Fixture, keys_of, unrestricted, vector};
use crate::{Document, Error, JsonValue, Page, Request, Scope};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cell::Cell;

const KEYS: usize = 3000;
const OPTIONS: &str = "TYPE FLOAT32 DIM 6 DISTANCE_METRIC L2";
type Point = [f32; 6];

/// Stores the `vectors_of` each key, and builds the graph.
fn fixture(mut vectors_of: impl FnMut(usize, &mut SmallRng) -> Vec<Point>) -> Fixture {
    let schema = format!(
        "ON JSON SCHEMA number NUMERIC flat VECTOR FLAT 6 {OPTIONS} graph VECTOR HNSW 10 {OPTIONS} M 8 EF_CONSTRUCTION 40"
    );
    let (mut fixture, rng) = (Fixture::new(&schema), &mut SmallRng::seed_from_u64(1));
    for number in 0..KEYS {
        store(&mut fixture, number, &vectors_of(number, rng));
    }
    while fixture.index.advance_graphs(&|| false) {}
    fixture
}

fn store(fixture: &mut Fixture, number: usize, points: &[Point]) {
    let to_json = |point: &Point| JsonValue::Array(point.map(|x| JsonValue::Number(x.into())).into());
    let document = Document::from_json(&fixture.definition, 0, |field| {
        Ok(if field.name == b"number" {
            vec![JsonValue::Number(number as f64)]
        } else {
            points.iter().map(to_json).collect()
        })
    });
    fixture.index.insert(number.to_string().as_bytes(), &document.unwrap(), None).unwrap();
}

fn search(fixture: &Fixture, query: &str, point: &[u8], scope: Scope<'_>) -> Result<Page, Error> {
    let options = super::words("DIALECT 2 LIMIT 0 10000 PARAMS 2 point");
    let request =
        Request::parse(&fixture.definition, &[&[query.as_bytes()], &options[..], &[point]].concat())?;
    Ok(fixture.index.view(scope)?.search(&request, None)?.into_page(&request))
}

/// Returns the fraction of the FLAT field's hits that the graph finds, and the ratio of their work.
fn compare(fixture: &Fixture, query: &str) -> (f64, f64) {
    let (rng, steps) = (&mut SmallRng::seed_from_u64(2), [Cell::new(0), Cell::new(0)]);
    let (mut found, mut expected) = (0, 0);
    for _ in 0..20 {
        let point = &vector(&rng.random::<Point>());
        let [graph, flat] = [("@graph", &steps[0]), ("@flat", &steps[1])].map(|(field, steps)| {
            let should_stop = &|more| {
                steps.update(|sum| sum + more);
                false
            };
            search(fixture, &query.replace("@field", field), point, Scope { should_stop, ..unrestricted() })
                .unwrap()
                .hits
        });
        let common = graph.iter().filter(|hit| flat.iter().any(|other| other.key == hit.key)).count();
        assert_eq!(graph.len(), if query.contains("KNN") { flat.len() } else { common }, "{query}");
        (found, expected) = (found + common, expected + flat.len());
    }
    (found as f64 / expected as f64, steps[0].get() as f64 / steps[1].get() as f64)
}

#[test]
fn graph_finds_nearly_all_matches_with_less_work() {
    let fixture = fixture(|_, rng| vec![rng.random()]);
    for query in [
        "*=>[KNN 10 @field $point]",
        "@number:[0 2000]=>[KNN 10 @field $point]",
        "@field:[VECTOR_RANGE 0.1 $point]",
    ] {
        let (recall, work) = compare(&fixture, query);
        assert!(recall > 0.9 && work < 0.6, "{query}: recall {recall}, work {work}");
    }
    assert!(compare(&fixture, "@field:[VECTOR_RANGE 0.5 $point]").0 > 0.99);
    assert_eq!(compare(&fixture, "*=>[KNN 10 @field $point EF_RUNTIME 100]").0, 1.0);
    let stopping = Scope { should_stop: &|steps| steps == 0, ..unrestricted() };
    assert_eq!(
        search(&fixture, "*=>[KNN 1 @flat $point]", &vector(&[0.0; 6]), stopping),
        Err(Error::Timeout)
    );
}

#[test]
fn selective_filters_negations_and_adhoc_bf_are_exact() {
    let fixture = fixture(|_, rng| vec![rng.random()]);
    for query in ["@number:[0 30]=>[KNN 10 @field $point]", "@number:[7 9]=>[KNN 10 @field $point]"] {
        assert_eq!(compare(&fixture, query).0, 1.0, "{query}");
    }
    for query in ["*=>[KNN 10 @field $point HYBRID_POLICY ADHOC_BF]", "-@field:[VECTOR_RANGE 2 $point]"] {
        assert_eq!(compare(&fixture, query), (1.0, 1.0), "{query}");
    }
}

#[test]
fn knn_returns_k_keys_if_they_are_far_or_share_vectors_or_have_several() {
    let far = fixture(|number, rng| vec![rng.random::<Point>().map(|x| x + 9.0 * (number / 2000) as f32)]);
    assert_eq!(compare(&far, "@number:[2000 +inf]=>[KNN 10 @field $point]").0, 1.0);
    let shared = fixture(|number, _| vec![SmallRng::seed_from_u64(number as u64 % 30).random()]);
    let several = fixture(|_, rng| {
        let point: Point = rng.random();
        [0.0, 0.0, 0.01, 0.02].map(|shift| point.map(|x| x + shift)).into()
    });
    for fixture in [shared, several] {
        assert!(compare(&fixture, "*=>[KNN 10 @field $point]").0 > 0.9);
    }
}

#[test]
fn writes_are_visible_at_once_and_only_new_vectors_are_linked() {
    let mut fixture = fixture(|_, rng| vec![rng.random()]);
    let nearest = |fixture: &Fixture| {
        keys_of(&search(fixture, "*=>[KNN 1 @graph $point]", &vector(&[5.0; 6]), unrestricted()).unwrap())
    };
    store(&mut fixture, 8, &[[5.0; 6]]);
    assert_eq!((nearest(&fixture), fixture.index.pending_vectors()), ("8".into(), 1));
    fixture.index.advance_graphs(&|| false);
    [7, 8].into_iter().for_each(|number| store(&mut fixture, number, &[[5.0; 6]]));
    assert_eq!((nearest(&fixture), fixture.index.pending_vectors()), ("7".into(), 0));
    store(&mut fixture, 7, &[]);
    assert_eq!(nearest(&fixture), "8");
    (0..KEYS).for_each(|number| assert!(fixture.index.remove(number.to_string().as_bytes())));
    assert_eq!((fixture.index.has_graph_work(), fixture.index.memory_bytes()), (false, 0));
}

#[test]
fn keys_stay_reachable_beside_a_zero_vector_and_at_equal_distances() {
    const DIMENSIONS: usize = 400;
    let rng = &mut SmallRng::seed_from_u64(3);
    let random = Vec::from_iter((0..DIMENSIONS).map(|_| [(); DIMENSIONS].map(|()| rng.random::<u8>())));
    let one_hot =
        Vec::from_iter((0..DIMENSIONS).map(|hot| std::array::from_fn(|position| u8::from(position == hot))));
    for (vectors, m, ef, found_min) in [(random, 8, 10, 200), (one_hot, 2, 24, DIMENSIONS)] {
        let mut fixture = Fixture::new(&format!(
            "SCHEMA v VECTOR HNSW 8 TYPE INT8 DIM {DIMENSIONS} DISTANCE_METRIC L2 M {m}"
        ));
        for (key, vector) in [[0; DIMENSIONS]].iter().chain(&vectors).enumerate() {
            fixture.set(&key.to_string(), &[("v", vector)]).unwrap();
            fixture.index.advance_graphs(&|| false);
        }
        let query = format!("*=>[KNN 1 @v $point EF_RUNTIME {ef}]");
        let finds_itself = |vector: &&[u8; DIMENSIONS]| {
            search(&fixture, &query, *vector, unrestricted()).unwrap().hits[0].distances == [Some(0.0)]
        };
        let found = vectors.iter().filter(finds_itself).count();
        assert!(found >= found_min, "M {m}: {found} keys are found by their own vector");
    }
}
