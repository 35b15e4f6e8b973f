//! Random writes, after which the series, its destinations and its copies must agree with a simple model.

use super::{check_script, is_close, sandbox, series};
use crate::TIME_SERIES;
use crate::aggregate::Aggregator;
use capstan_type_testkit::{OwnedChange, OwnedValue, Sandbox};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

/// Runs `test` with the seed in `SEED`, or with `count` fixed ones.
fn with_seeds(count: u64, test: impl Fn(&mut SmallRng)) {
    let chosen = std::env::var("SEED").ok().map(|seed| seed.parse().unwrap());
    for seed in chosen.map_or(0..count, |seed| seed..seed + 1) {
        println!("SEED={seed} cargo test -p capstan-type-time-series model");
        test(&mut SmallRng::seed_from_u64(seed));
    }
}

/// Returns a write of `key`, and applies it to `model`. A series without retention accepts it.
fn random_write(model: &mut BTreeMap<u64, f64>, rng: &mut SmallRng) -> String {
    let last = model.last_key_value().map_or(0, |(time, _)| *time);
    let time = if rng.random_bool(0.6) {
        last + rng.random_range(0..14)
    } else {
        last.saturating_sub(rng.random_range(0..40))
    };
    if rng.random_bool(0.12) {
        let to = time + rng.random_range(0..25);
        model.retain(|at, _| !(time..=to).contains(at));
        return format!("TS.DEL key {time} {to}");
    }
    let value = if rng.random_bool(0.2) { f64::NAN } else { f64::from(rng.random_range(-99..99)) / 4.0 };
    model.entry(time).and_modify(|old| *old = if value.is_nan() { *old } else { value }).or_insert(value);
    format!("TS.ADD key {time} {value} ON_DUPLICATE LAST")
}

fn with_all_rules() -> Sandbox {
    with_rules(&Aggregator::ALL.map(Aggregator::name))
}

/// Replaces `key` with what its RDB form holds, which lacks the dropped samples that its rules remember.
fn reload(sandbox: &mut Sandbox) {
    let loaded = OwnedValue::from_rdb(&TIME_SERIES, &sandbox.value(b"key").unwrap().to_rdb());
    sandbox.set_value(b"key", loaded.ok());
}

/// Returns whether a reader of the RDB form can tell from the retention up to which time samples were dropped.
fn retention_shows_dropped_samples(sandbox: &Sandbox) -> bool {
    let source = series(sandbox, "key");
    source.samples.last().is_some_and(|last| source.settings.oldest_kept(last.time) >= source.trimmed_before)
}

/// Deletes the closed buckets of the destination `name` that have no stored sample left, and in `whole` also their samples.
/// Then writes a sample that is older than the dropped ones.
fn backfill(name: &str, trimmed: &mut Sandbox, whole: &mut Sandbox) {
    let source = series(trimmed, "key");
    let (Some(oldest), Some(rule)) = (source.samples.first(), source.rules().first()) else { return };
    let Some(end) = rule.grid.bucket(oldest.time).start.checked_sub(1) else { return };
    check_script(trimmed, &format!("TS.DEL {name} 0 {end}\nTS.ALTER key RETENTION 0"));
    check_script(whole, &format!("TS.DEL key 0 {end}"));
    let backfill = "TS.ADD key 0 1 ON_DUPLICATE LAST";
    if !trimmed.run_line(backfill).starts_with('-') {
        check_script(whole, backfill);
    }
}

fn with_rules(aggregators: &[&str]) -> Sandbox {
    let mut sandbox = sandbox();
    check_script(&mut sandbox, "TS.CREATE key");
    for name in aggregators {
        check_script(
            &mut sandbox,
            &format!("TS.CREATE {name}\nTS.CREATERULE key {name} AGGREGATION {name} 10 3"),
        );
    }
    sandbox
}

/// Splits the reply to a range query into its rows.
fn rows(reply: &str) -> Vec<&str> {
    reply.split('*').skip(2).map(str::trim).collect()
}

#[test]
fn destinations_equal_the_aggregated_source_after_any_write() {
    with_seeds(3, |rng| {
        let (mut sandbox, mut model) = (with_all_rules(), BTreeMap::new());
        for _ in 0..100 {
            let write = random_write(&mut model, rng);
            check_script(&mut sandbox, &write);
            for name in Aggregator::ALL.map(Aggregator::name) {
                let expected = sandbox.run_line(&format!("TS.RANGE key - + ALIGN 3 AGGREGATION {name} 10"));
                let found = sandbox.run_line(&format!("TS.RANGE {name} - + LATEST"));
                assert!(is_close(&found, &expected), "{name} after {write}:\n{found}\n{expected}");
                let newest = sandbox.run_line(&format!("TS.GET {name} LATEST"));
                assert!(found.ends_with(&newest), "{name} after {write}: {newest}");
            }
            if rng.random_bool(0.2) {
                reload(&mut sandbox);
            }
        }
        let reply = sandbox.run_line("TS.RANGE key - +");
        let stored = rows(&reply).into_iter().map(|row| row[3..].split_once(" +").unwrap());
        let stored =
            stored.map(|(time, value)| (time.parse().unwrap(), value.parse::<f64>().unwrap().to_bits()));
        assert!(stored.eq(model.iter().map(|(time, value)| (*time, value.to_bits()))), "{reply}");
    });
}

#[test]
fn accepted_writes_give_the_same_buckets_as_without_retention() {
    with_seeds(4, |rng| {
        for name in Aggregator::ALL.map(Aggregator::name) {
            let [mut trimmed, mut whole] = [(); 2].map(|()| with_rules(&[name]));
            let mut model = BTreeMap::new();
            for _ in 0..120 {
                if model.is_empty() || rng.random_bool(0.05) {
                    check_script(
                        &mut trimmed,
                        &format!("TS.ALTER key RETENTION {}", rng.random_range(1..40)),
                    );
                }
                // After a reload, a time-weighted average misses the changes of its neighbours, as it does in Redis.
                if rng.random_bool(0.05) && name != "twa" && retention_shows_dropped_samples(&trimmed) {
                    reload(&mut trimmed);
                }
                if rng.random_bool(0.03) && name != "twa" {
                    backfill(name, &mut trimmed, &mut whole);
                }
                let write = random_write(&mut model, rng);
                let time = write.split(' ').nth(2).unwrap().parse().unwrap();
                let [is_stored, was_stored] =
                    [&trimmed, &whole].map(|sandbox| series(sandbox, "key").samples.get(time).is_some());
                // Only `whole` would keep a number that a NaN repeats.
                if write.contains("NaN") && was_stored && !is_stored {
                    continue;
                }
                // The bucket before a deleted one would need its last sample, which the rule does not remember.
                if name == "twa"
                    && write.starts_with("TS.DEL")
                    && time < series(&trimmed, "key").trimmed_before
                {
                    continue;
                }
                let reply = trimmed.run_line(&write);
                if reply.starts_with('-') || reply == ":0" && write.starts_with("TS.DEL") {
                    continue;
                }
                check_script(&mut whole, &write);
                let query = format!("TS.RANGE {name} - + LATEST");
                let (found, expected) = (trimmed.run_line(&query), whole.run_line(&query));
                assert!(is_close(&found, &expected), "{name} after {write}:\n{found}\n{expected}");
            }
        }
    });
}

#[test]
fn reverse_and_counted_queries_are_parts_of_the_forward_one() {
    with_seeds(3, |rng| {
        let (mut sandbox, mut model) = (sandbox(), BTreeMap::new());
        (0..80).for_each(|_| _ = sandbox.run_line(&random_write(&mut model, rng)));
        for _ in 0..150 {
            let (from, count) = (rng.random_range(0..200), rng.random_range(1..6));
            let mut query = format!("key {from} {}", from + rng.random_range(0..150));
            let [first, second] = [(); 2].map(|()| Aggregator::ALL[rng.random_range(0..15)].name());
            let aggregation =
                format!("ALIGN 2 AGGREGATION {first},twa,last,{second} {}", rng.random_range(1..20));
            for option in
                ["FILTER_BY_VALUE -10 15", &aggregation.replace(",twa,last", ""), &aggregation, "EMPTY"]
            {
                if rng.random_bool(0.5) {
                    query = format!("{query} {option}");
                }
            }
            let forward = sandbox.run_line(&format!("TS.RANGE {query}"));
            let mut expected = rows(&forward);
            for command in ["TS.RANGE", "TS.REVRANGE"] {
                assert_eq!(
                    rows(&sandbox.run_line(&format!("{command} {query}"))),
                    expected,
                    "{command} {query}"
                );
                let counted = sandbox.run_line(&format!("{command} {query} COUNT {count}"));
                assert_eq!(
                    rows(&counted),
                    expected[..count.min(expected.len())],
                    "{command} {query} COUNT {count}"
                );
                expected.reverse();
            }
        }
    });
}

#[test]
fn a_copy_in_parts_converges_under_retention_and_rules() {
    with_seeds(8, |rng| {
        let (mut sandbox, mut model) = (with_all_rules(), BTreeMap::new());
        sandbox.checks_replica = false;
        (0..60).for_each(|_| _ = sandbox.run_line(&random_write(&mut model, rng)));
        let (mut copy, mut from, end) = (None, Some(0), sandbox.value(b"key").unwrap().borrowed().end());
        while let Some(start) = from {
            let original = sandbox.value(b"key").unwrap().borrowed();
            from = original
                .describe(start..end, 40, &mut |change| _ = OwnedChange::checked(change).apply_to(&mut copy));
            let alter = format!("TS.ALTER key RETENTION {}", rng.random_range(60..200));
            for line in [random_write(&mut model, rng), alter, random_write(&mut model, rng)] {
                sandbox.run_line(&line);
                let changes = sandbox.log().iter().filter(|(key, _)| key == b"key");
                changes.for_each(|(_, change)| _ = change.as_ref().unwrap().apply_to(&mut copy));
            }
        }
        assert_eq!(copy.unwrap().to_rdb(), sandbox.value(b"key").unwrap().to_rdb());
    });
}

#[test]
fn a_follower_that_compacts_by_itself_gets_the_same_data() {
    with_seeds(2, |rng| {
        let (mut primary, mut follower, mut model) = (with_all_rules(), with_all_rules(), BTreeMap::new());
        for sandbox in [&mut primary, &mut follower] {
            check_script(sandbox, "TS.ALTER key RETENTION 35");
        }
        for _ in 0..150 {
            primary.run_line(&random_write(&mut model, rng));
            for (key, change) in primary.log() {
                let mut send = |words: &[&[u8]]| assert!(!follower.run(words).starts_with(b"-"));
                change.as_ref().unwrap().borrowed().commands(key, &mut send).unwrap();
            }
        }
        for key in Aggregator::ALL.map(Aggregator::name).into_iter().chain(["key"]) {
            let query = format!("TS.RANGE {key} - + LATEST");
            assert_eq!(follower.run_line(&query), primary.run_line(&query), "{key}");
        }
    });
}
