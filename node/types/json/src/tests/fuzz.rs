//! Fuzz targets for everything that parses untrusted bytes.

use super::{assert_sound, sandbox_with};
use crate::change::{Change, OPS};
use crate::limits::DEPTH_MAX;
use crate::packed::validate::count_values;
use crate::text::parse::{Trailing, parse};
use crate::text::write::to_text;
use crate::tree::Document;
use crate::value::Json;
use crate::{follower, rdb};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module;

/// The default of a second for each target would be most of the crate's test time. `.ci/soak` lifts this.
const ITERATIONS: usize = 800;

const DOCUMENT: &str = r#"{"a":[0,1.5,"b",[null,true],{"a":{"b":-1}}],"b":{"a":"a string that makes the root a tree, since it is long"},"":[]}"#;

/// Turns the bytes from 128 on into `tokens`, so that random input gets past the first byte of a parser.
fn expand(bytes: &[u8], tokens: &[&str]) -> Vec<u8> {
    let token = |byte: &u8| byte.checked_sub(128).map(|index| tokens[usize::from(index) % tokens.len()]);
    bytes
        .iter()
        .flat_map(|byte| token(byte).map_or(std::slice::from_ref(byte), str::as_bytes))
        .copied()
        .collect()
}

/// Checks that a valid packed value survives both forms and JSON text.
fn assert_round_trips(value: &[u8]) {
    let document = Document::new(Json::Packed(value));
    assert_sound(document.root());
    assert_eq!(parse(&to_text(document.root()), Trailing::Refuse).unwrap(), value);
}

#[test]
fn json_paths() {
    const TOKENS: &[&str] = &[
        "$", ".a", ".b", "..", "*", "[", "]", "[?(", ")]", "@", "==", "<", "=~", "&&", "||", "'a'", "-1",
        ":", ",", "é",
    ];
    bolero::check!().with_iterations(ITERATIONS).with_max_len(64).for_each(|bytes: &[u8]| {
        let (path, mut sandbox) = (expand(bytes, TOKENS), sandbox_with(DOCUMENT));
        sandbox.run(&[b"JSON.GET", b"k", &path]);
        sandbox.run(&[b"JSON.ARRINSERT", b"k", &path, b"0", b"[[]]"]);
        sandbox.run(&[b"JSON.MERGE", b"k", &path, br#"{"a":null,"c":[1]}"#]);
        sandbox.run(&[b"JSON.DEL", b"k", &path]);
        sandbox.value(b"k").into_iter().for_each(|value| assert_sound(super::root_of(value)));
    });
}

#[test]
fn json_text() {
    const TOKENS: &[&str] = &[
        "[",
        "]",
        "{",
        "}",
        ",",
        "\"a\":",
        "\"\\u0061\":",
        "\"\\n\"",
        "\"",
        "1",
        "-0",
        "1e30",
        "null",
        "true",
        "é",
    ];
    bolero::check!().with_iterations(ITERATIONS).for_each(|bytes: &[u8]| {
        parse(&expand(bytes, TOKENS), Trailing::Ignore).iter().for_each(|value| assert_round_trips(value));
    });
}

#[test]
fn json_packed_bytes() {
    bolero::check!().with_iterations(ITERATIONS).for_each(|bytes: &[u8]| {
        let prefixes = (1..bytes.len().min(12)).map(|len| &bytes[..len]);
        prefixes
            .chain([bytes])
            .filter(|value| count_values(value, DEPTH_MAX) == Some(1))
            .for_each(assert_round_trips);
    });
}

#[test]
fn json_effects() {
    let start = parse(DOCUMENT.as_bytes(), Trailing::Refuse).unwrap();
    bolero::check!().with_iterations(ITERATIONS).with_max_len(512).for_each(|bytes: &[u8]| {
        let mut document = Document::new(Json::Packed(&start));
        for effect in bytes.split(|byte| *byte == 0xfe) {
            let [op, location_bytes, rest @ ..] = effect else { continue };
            // The second form supplies a plausible start, which random bytes rarely have.
            let framed = [&[0, location_bytes % 8, 0, 0, 0], rest].concat();
            for encoded in [&effect[1..], &framed] {
                if let Some(change) = Change::decode(OPS.start() + op % 8, encoded).filter(|it| it.is_valid())
                {
                    document.edit(change.location, change.action);
                    _ = follower::send_change(change, b"k", &mut |_| ());
                }
            }
        }
        assert_sound(document.root());
    });
}

#[test]
fn json_rdb_versions() {
    bolero::check!().with_iterations(ITERATIONS).with_max_len(512).for_each(|bytes: &[u8]| {
        let mut part = Vec::new();
        module::write_text(&mut part, bytes);
        for version in [rdb::TEXT_VERSION, rdb::CBOR_VERSION] {
            for input in [bytes, &part] {
                rdb::read(&mut Input::new(input), version).iter().for_each(|value| assert_round_trips(value));
            }
        }
    });
}
