//! Compares the commands with a naive dictionary that scores and sorts all of its entries.

use super::sandbox;
use crate::text::fold;
use capstan_node_datatype::resp::{Reply, Resp};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

/// The weight and the payload of each string.
type Model = BTreeMap<String, (f32, Option<String>)>;

/// Returns the fewest edits that turn a non-empty beginning of `text` into `prefix`.
fn distance(text: &[char], prefix: &[char]) -> usize {
    let mut row = Vec::from_iter(0..=prefix.len());
    let mut read = |letter: &char| {
        let mut next = vec![row[0] + 1];
        for (at, wanted) in prefix.iter().enumerate() {
            next.push((row[at] + usize::from(wanted != letter)).min(row[at + 1] + 1).min(next[at] + 1));
        }
        row = next;
        row[prefix.len()]
    };
    text.iter().map(&mut read).min().unwrap()
}

fn score(text: &str, weight: f32, prefix: &str, is_fuzzy: bool) -> Option<f32> {
    let [folded, wanted] = [text, prefix].map(|text| Vec::from_iter(text.chars().map(fold)));
    let edits =
        if is_fuzzy { distance(&folded, &wanted) } else { folded.starts_with(&wanted).then_some(0)? };
    let half = wanted.len().div_ceil(2);
    let is_whole = folded.len() == wanted.len() && text.chars().take(half).eq(wanted[..half].iter().copied());
    let weight = if is_whole { i32::MAX as f32 } else { weight };
    let weight = (f64::from(weight) * (-2.0 * edits as f64).exp()) as f32;
    let gap = folded.len().abs_diff(prefix.len());
    (edits <= 1).then_some((f64::from(weight) / (1.0 + gap as f64).sqrt()) as f32)
}

fn expected_reply(model: &Model, prefix: &str, is_fuzzy: bool, count: usize) -> Vec<u8> {
    let mut found = Vec::from_iter(model.iter().filter_map(|(text, (weight, payload))| {
        let score = score(text, *weight, prefix, is_fuzzy)?;
        Some((score, String::from_iter(text.chars().map(fold)), text, payload))
    }));
    found.sort_by(|left, right| right.0.total_cmp(&left.0).then((&left.1, left.2).cmp(&(&right.1, right.2))));
    found.truncate(count);
    let mut out = Reply::over(Vec::new(), Resp::Two);
    out.array(3 * found.len());
    for (score, _, text, payload) in found {
        out.bulk(text.as_bytes());
        out.double(score.into());
        out.bulk_or_null(payload.as_ref().map(String::as_bytes));
    }
    out.into_bytes()
}

fn word(rng: &mut SmallRng, alphabet: &str, chars_min: usize) -> String {
    (0..rng.random_range(chars_min..8)).map(|_| alphabet.chars().choose(rng).unwrap()).collect()
}

fn check_seed(seed: u64) {
    let (mut rng, mut model, mut sandbox) = (SmallRng::seed_from_u64(seed), Model::new(), sandbox());
    sandbox.checks_replica = false;
    sandbox.run_line("FT.SUGADD key '' 1");
    let alphabet = ["abc", "aA", "abAéÉè", "a北京匕😀😁", "sSßſẞtȺⱥ"][seed as usize % 5];
    let weights = [1..=1, 1..=500, -3..=3, -500..=-1][seed as usize % 4].clone();
    // The dictionary first grows and then shrinks, so that buckets are split and merged.
    for step in 0..2000 {
        let known = model.keys().choose(&mut rng).cloned();
        let is_removal = rng.random_bool(if step < 1200 { 0.1 } else { 0.9 });
        let text = known.filter(|_| is_removal || rng.random_bool(0.2));
        let text = text.unwrap_or_else(|| word(&mut rng, alphabet, 1));
        let (command, reply) = if is_removal {
            (format!("FT.SUGDEL key {text}"), usize::from(model.remove(&text).is_some()))
        } else {
            let score = rng.random_range(weights.clone());
            let (is_increment, payload) = (
                !seed.is_multiple_of(4) && rng.random_bool(0.3),
                rng.random_bool(0.2).then(|| step.to_string()),
            );
            if score != 0 {
                let (weight, kept) = model.entry(text.clone()).or_default();
                *weight = score as f32 + if is_increment { *weight } else { 0.0 };
                *kept = payload.clone().or(kept.take());
            }
            let payload = payload.map_or(String::new(), |payload| format!("PAYLOAD {payload}"));
            let increment = if is_increment { "INCR" } else { "" };
            (format!("FT.SUGADD key {text} {score} {increment} {payload}"), model.len())
        };
        assert_eq!(sandbox.run_line(&command), format!(":{reply}"), "seed {seed}: {command}");
        if step % 16 == 0 {
            let (prefix, is_fuzzy) = (word(&mut rng, alphabet, 0), rng.random_bool(0.5));
            let count = *[1, 2, 5, 40, 5000].choose(&mut rng).unwrap();
            let fuzzy = if is_fuzzy { "FUZZY" } else { "" };
            let query = format!("FT.SUGGET key '{prefix}' WITHSCORES WITHPAYLOADS MAX {count} {fuzzy}");
            let expected = String::from_utf8(expected_reply(&model, &prefix, is_fuzzy, count)).unwrap();
            assert_eq!(
                sandbox.run_line(&query),
                expected.replace("\r\n", " ").trim_end(),
                "seed {seed}: {query}"
            );
        }
    }
}

#[test]
fn commands_agree_with_a_naive_dictionary() {
    (0..20).for_each(check_seed);
}

#[test]
fn folding_twice_changes_nothing() {
    assert_eq!(('\0'..='\u{1ffff}').find(|letter| fold(fold(*letter)) != fold(*letter)), None);
}
