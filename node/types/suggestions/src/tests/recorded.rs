//! Tests with payloads and replies that were recorded from Redis Stack 7.4 (search module 2.10.5).

use super::{check_script, sandbox};
use crate::SUGGESTIONS;
use capstan_node_datatype::rdb::module::{self, TypeId};
use capstan_node_datatype::rdb::{Foreign, FormatError, output};
use capstan_type_testkit::{OwnedValue, Sandbox};

/// A DUMP ends with a version and a checksum.
const TRAILER_BYTES: usize = 10;

fn restored(rdb: &[u8]) -> Sandbox {
    let mut sandbox = sandbox();
    sandbox.set_value(b"key", Some(OwnedValue::from_rdb(&SUGGESTIONS, rdb).unwrap()));
    sandbox
}

/// Returns the RDB form of a dictionary with one entry.
fn rdb_with(version: u16, text: &[u8], weight: f64) -> Vec<u8> {
    let mut out = vec![module::FORM];
    output::number(&mut out, TypeId::new("trietype0", version).0);
    module::write_unsigned(&mut out, 1);
    module::write_text(&mut out, &[text, b"\0"].concat());
    module::write_double(&mut out, weight);
    if version >= 1 {
        module::write_text(&mut out, b"data?");
    }
    if version >= 2 {
        module::write_unsigned(&mut out, 0);
    }
    out.push(0);
    out
}

#[test]
fn a_dump_of_redis_gives_the_replies_of_redis() {
    let dump = include_bytes!("redis-7.4.dump");
    check_script(&mut restored(&dump[..dump.len() - TRAILER_BYTES]), include_str!("redis-7.4.txt"));
}

#[test]
fn the_rdb_form_is_that_of_redis() {
    let empty = b"\x07\x81\xb6\xb8\x9e\xb7*^\xd0\x01\x02\x00\x00";
    let three = b"\x07\x81\xb6\xb8\x9e\xb7*^\xd0\x01\x02\x03\
        \x05\x03aa\x00\x04\x00\x00\x00\x00\x00\x00\xf0\xbf\x05\x01\x00\
        \x05\x03ab\x00\x04\x00\x00\x00\x00\x00\x00\x00\xc0\x05\x01\x00\
        \x05\x04abc\x00\x04\x00\x00\x00\x00\x00\x00\x00\xc0\x05\x01\x00\x00";
    let mut sandbox = restored(empty);
    assert_eq!(sandbox.value(b"key").unwrap().to_rdb(), empty);
    check_script(
        &mut sandbox,
        "FT.SUGADD key abc -2 => :1\nFT.SUGADD key aa -1 => :2\nFT.SUGADD key ab -2 => :3",
    );
    assert_eq!(sandbox.value(b"key").unwrap().to_rdb(), three);
}

#[test]
fn every_encoding_version_is_read() {
    for (version, payload) in [(0, "$-1"), (1, "$4 data"), (2, "$4 data")] {
        let reply =
            restored(&rdb_with(version, b"word", 4.0)).run_line("FT.SUGGET key w WITHSCORES WITHPAYLOADS");
        assert_eq!(reply, format!("*3 $4 word $1 2 {payload}"));
    }
}

#[test]
fn a_stored_score_that_is_no_number_becomes_zero() {
    check_script(
        &mut restored(&rdb_with(1, b"word", f64::NAN)),
        "FT.SUGGET key w WITHSCORES => *2 $4 word $1 0",
    );
}

#[test]
fn a_dictionary_with_an_invalid_string_is_named_as_unsupported() {
    for text in [&b"\xed\xa0\x80"[..], &[b'a'; 256]] {
        let error = OwnedValue::from_rdb(&SUGGESTIONS, &rdb_with(1, text, 1.0)).unwrap_err();
        assert!(matches!(error, FormatError::Foreign(Foreign::Unsupported(_))), "{error}");
    }
}
