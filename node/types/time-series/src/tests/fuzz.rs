//! Feeds damaged bytes to the decoders, and uses what they accept.

use super::{check_script, sandbox};
use crate::TIME_SERIES;
use crate::aggregate::Aggregator;
use capstan_type_testkit::{OwnedChange, OwnedValue, Sandbox};

/// Returns a sandbox whose `key` has a rule with an open bucket for each kind of state.
fn with_rules() -> Sandbox {
    let mut sandbox = sandbox();
    sandbox.checks_replica = false;
    check_script(&mut sandbox, "TS.CREATE key RETENTION 100 CHUNK_SIZE 48 LABELS a b");
    for name in Aggregator::ALL.map(Aggregator::name).into_iter().step_by(3).chain(["sum", "first"]) {
        check_script(
            &mut sandbox,
            &format!("TS.CREATE {name}\nTS.CREATERULE key {name} AGGREGATION {name} 10"),
        );
    }
    check_script(&mut sandbox, "TS.MADD key 1 1.5 key 12 nan key 13 -7 key 15 1e300");
    sandbox
}

fn use_fully(value: OwnedValue) {
    let mut sandbox = with_rules();
    assert!(OwnedValue::from_rdb(&TIME_SERIES, &value.to_rdb()).is_ok());
    sandbox.set_value(b"key", Some(value));
    for line in [
        "TS.GET twa LATEST",
        "TS.INFO key DEBUG",
        "TS.REVRANGE key - + COUNT 9 AGGREGATION twa,last 3 EMPTY",
        "TS.ADD key 14 2",
        "TS.INCRBY key 1 TIMESTAMP 31",
        "TS.DEL key 15 +",
    ] {
        sandbox.run_line(line);
    }
}

#[test]
fn time_series_payloads() {
    let sample = with_rules().value(b"key").unwrap().to_rdb();
    bolero::check!().for_each(|edits: &[u8]| {
        let mut bytes = sample.clone();
        for [high, low, new] in edits.as_chunks().0.iter().take(3) {
            bytes[usize::from(u16::from_be_bytes([*high, *low])) % sample.len()] = *new;
        }
        OwnedValue::from_rdb(&TIME_SERIES, &bytes).into_iter().for_each(use_fully);
    });
}

#[test]
fn time_series_effects() {
    let sample = with_rules().value(b"key").unwrap().to_rdb();
    bolero::check!().for_each(|bytes: &[u8]| {
        for op in TIME_SERIES.ops.clone() {
            let change = OwnedChange { data_type: &TIME_SERIES, op, bytes: bytes.to_vec() };
            if change.borrowed().is_valid() {
                let mut value = OwnedValue::from_rdb(&TIME_SERIES, &sample).ok();
                change.apply_to(&mut value);
                value.into_iter().for_each(use_fully);
            }
        }
    });
}
