//! Tests of the three types through their commands. Unless a test says otherwise, expected replies and
//! payloads are those of Redis.

mod count_min;
mod fuzz;
mod t_digest;
mod top_k;

use crate::{COUNT_MIN, T_DIGEST, TOP_K};
use capstan_node_datatype::Descriptor;
use capstan_type_testkit::{OwnedValue, Sandbox, conformance};

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
const OUT_OF_MEMORY: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

/// Returns a sandbox in which the key `string` has another type.
fn sandbox(data_type: &'static Descriptor) -> Sandbox {
    let mut sandbox = Sandbox::new(data_type, 1);
    sandbox.set_string(b"string");
    sandbox
}

#[track_caller]
fn expect(sandbox: &mut Sandbox, table: &[(&str, &str)]) {
    for (line, reply) in table {
        assert_eq!(sandbox.run_line(line), *reply, "{line}");
    }
}

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn load(data_type: &'static Descriptor, hex: &str) -> OwnedValue {
    OwnedValue::from_rdb(data_type, &from_hex(hex)).unwrap()
}

/// Returns what a follower gets for the last command, or `None` if it needs the whole value.
fn sent_to_follower(sandbox: &Sandbox) -> Option<Vec<String>> {
    let mut lines = Vec::new();
    for (key, change) in sandbox.log() {
        let mut send = |words: &[&[u8]]| lines.push(String::from_utf8(words.join(&b' ')).unwrap());
        change.as_ref()?.borrowed().commands(key, &mut send).ok()?;
    }
    Some(lines)
}

/// Runs `lines`, and returns the op and the bytes of each effect in hexadecimal.
fn effects_of(data_type: &'static Descriptor, lines: &[&str]) -> Vec<String> {
    let (mut sandbox, mut effects) = (sandbox(data_type), Vec::new());
    for line in lines {
        sandbox.run_line(line);
        for change in sandbox.log().iter().filter_map(|(_, change)| change.as_ref()) {
            effects.push(
                change.bytes.iter().fold(format!("{} ", change.op), |hex, byte| format!("{hex}{byte:02x}")),
            );
        }
    }
    effects
}

#[test]
fn count_min_sketches_keep_the_contract_of_a_data_type() {
    conformance::check(&COUNT_MIN, 1);
}

#[test]
fn top_k_sketches_keep_the_contract_of_a_data_type() {
    conformance::check(&TOP_K, 1);
}

#[test]
fn t_digests_keep_the_contract_of_a_data_type() {
    (1..=2).for_each(|seed| conformance::check(&T_DIGEST, seed));
}
