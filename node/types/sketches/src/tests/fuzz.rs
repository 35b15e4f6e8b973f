//! Fuzz targets for the effects and the RDB forms of the three types.

use super::{count_min, from_hex, load, t_digest, top_k};
use crate::{COUNT_MIN, T_DIGEST, TOP_K};
use capstan_node_datatype::Descriptor;
use capstan_type_testkit::{OwnedChange, OwnedValue, Sandbox};

static SAMPLES: [(&Descriptor, &str); 4] = [
    (&COUNT_MIN, count_min::DUMP),
    (&TOP_K, top_k::DUMP),
    (&T_DIGEST, t_digest::DUMP),
    (&COUNT_MIN, count_min::SIZED_DUMP),
];

/// Larger values would only slow the fuzzer down.
const CHECKED_BYTES_MAX: usize = 16 << 10;

/// Checks that `value` can be written and read back, and that every command can run on it.
fn assert_usable(data_type: &'static Descriptor, value: OwnedValue) {
    if value.borrowed().memory() > CHECKED_BYTES_MAX {
        return;
    }
    OwnedValue::from_rdb(data_type, &value.to_rdb()).unwrap();
    let mut sandbox = Sandbox::new(data_type, 1);
    for command in data_type.commands {
        sandbox.set_value(b"key", Some(value.clone()));
        sandbox.run_sample(command.examples[0], "key", 1);
    }
}

#[test]
fn sketch_effects() {
    bolero::check!().for_each(|bytes: &[u8]| {
        let [kind, effects @ ..] = bytes else { return };
        let (data_type, dump) = SAMPLES[usize::from(*kind) % SAMPLES.len()];
        let mut value = Some(load(data_type, dump));
        for effect in effects.split(|byte| *byte == 0xfe) {
            let [op, bytes @ ..] = effect else { continue };
            let change = OwnedChange { data_type, op: data_type.ops.start() + op % 8, bytes: bytes.to_vec() };
            if change.borrowed().is_valid() {
                change.apply_to(&mut value);
                let _ = change.borrowed().commands(b"key", &mut |_| ());
            }
        }
        assert_usable(data_type, value.unwrap());
    });
}

/// Overwrites a part of a valid payload, since random bytes would rarely get past the header.
#[test]
fn sketch_payloads() {
    bolero::check!().for_each(|bytes: &[u8]| {
        let [kind, offset, patch @ ..] = bytes else { return };
        let (data_type, dump) = SAMPLES[usize::from(*kind) % SAMPLES.len()];
        let mut payload = from_hex(dump);
        let start = usize::from(*offset) % payload.len();
        payload.splice(start..payload.len().min(start + patch.len()), patch.iter().copied());
        if let Ok(value) = OwnedValue::from_rdb(data_type, &payload) {
            assert_usable(data_type, value);
        }
    });
}
