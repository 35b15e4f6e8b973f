//! Feeds damaged bytes to the decoders, and arbitrary ones to the commands.

use super::sandbox;
use crate::SUGGESTIONS;
use capstan_type_testkit::{OwnedChange, OwnedValue, conformance};

fn sample() -> OwnedValue {
    conformance::with_samples(&SUGGESTIONS, 4).value(b"key").unwrap().clone()
}

fn check_round_trip(value: &OwnedValue) {
    assert_eq!(OwnedValue::from_rdb(&SUGGESTIONS, &value.to_rdb()).unwrap().checksum(), value.checksum());
}

#[test]
fn suggestion_payloads() {
    let sample = sample().to_rdb();
    bolero::check!().for_each(|edits: &[u8]| {
        let mut bytes = sample.clone();
        for [offset, new] in edits.as_chunks().0.iter().take(3) {
            bytes[usize::from(*offset) % sample.len()] = *new;
        }
        OwnedValue::from_rdb(&SUGGESTIONS, &bytes).iter().for_each(check_round_trip);
    });
}

#[test]
fn suggestion_effects() {
    let sample = sample().to_rdb();
    bolero::check!().for_each(|bytes: &[u8]| {
        for op in SUGGESTIONS.ops.clone() {
            let mut value = Some(OwnedValue::from_rdb(&SUGGESTIONS, &sample).unwrap());
            OwnedChange { data_type: &SUGGESTIONS, op, bytes: bytes.to_vec() }.apply_to(&mut value);
            value.iter().for_each(check_round_trip);
        }
    });
}

#[test]
fn suggestion_strings() {
    bolero::check!().for_each(|bytes: &[u8]| {
        let (mut sandbox, lossy) = (sandbox(), String::from_utf8_lossy(&bytes[..bytes.len().min(40)]));
        for string in [bytes, lossy.as_bytes()] {
            let is_added = sandbox.run(&[b"FT.SUGADD", b"key", string, b"1"]) == b":1\r\n";
            let found = sandbox.run(&[b"FT.SUGGET", b"key", string, b"FUZZY"]);
            assert!(!is_added || found.starts_with(b"*1") || found.starts_with(b"-Invalid query length"));
            assert_eq!(sandbox.run(&[b"FT.SUGDEL", b"key", string]) == b":1\r\n", is_added);
        }
    });
}
