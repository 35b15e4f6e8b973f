//! Tests of the stored formats: packed bytes, changes, checksums, RDB versions and commands for followers.

use super::{root_of, run, sandbox_with, text_of};
use crate::JSON;
use crate::packed::validate::count_values;
use capstan_node_datatype::rdb::module::{self, TypeId};
use capstan_node_datatype::rdb::{FormatError, crc64, output};
use capstan_type_testkit::{OwnedValue, Sandbox};

fn load(version: u16, content: &[u8]) -> Result<String, FormatError> {
    let mut bytes = vec![module::FORM];
    output::number(&mut bytes, TypeId::new(JSON.name, version).0);
    module::write_text(&mut bytes, content);
    bytes.push(0);
    let mut sandbox = Sandbox::new(&JSON, 1);
    sandbox.set_value(b"k", Some(OwnedValue::from_rdb(&JSON, &bytes)?));
    Ok(text_of(&sandbox))
}

#[test]
fn the_packed_form_and_its_checksum_are_fixed() {
    let sandbox = sandbox_with(r#"{"a":[null,false,true,127,128,-1,1.0],"\n":9223372036854775808}"#);
    let expected: &[u8] =
        b"\x76\x23\x04\x01a\x74\x12\x07\x60\x61\x62\xff\x69\x80\0\x68\xff\x63\0\0\0\0\0\0\xf0\x3f\
                            \x72\x01\n\x64\0\0\0\0\0\0\0\x80";
    let value = sandbox.value(b"k").unwrap();
    assert_eq!(root_of(value).to_packed(), expected);
    assert_eq!(value.checksum(), crc64::update(1, expected));
}

#[test]
fn packed_bytes_in_any_other_encoding_are_invalid() {
    let invalid: [&[u8]; 12] = [
        b"\x02a",
        b"\x01\"",
        b"\x01\xff",
        b"\x70\x01a",
        b"\x72\x01a",
        b"\x68\x01",
        b"\x65",
        b"\x63\0\0\0\0\0\0\xf0\x7f",
        b"\x74\x01\x02\x80",
        b"\x75\0\0\0\0\0\0\0\0",
        b"\x76\x02\x02\x80\x80",
        b"\x76\x06\x04\x01a\x80\x01a\x81",
    ];
    for bytes in invalid {
        assert_eq!(count_values(bytes, 9), None, "{}", bytes.escape_ascii());
    }
    assert_eq!([1, 2].map(|depth| count_values(b"\x74\x03\x01\x74\0\0", depth)), [None, Some(1)]);
}

#[test]
fn changes_have_fixed_bytes_and_the_event_of_their_command() {
    let cases: [(&str, u8, &[u8]); 7] = [
        ("NUMINCRBY k $.a[0] 1", 80, b"\x07\x03\0\0\0\x01a\x80\x82"),
        ("SET k $.b null", 81, b"\x01\x02\0\0\0\x01b\x60"),
        ("ARRPOP k $.a", 82, b"\x0d\x03\0\0\0\x01a\x81"),
        ("ARRAPPEND k $.a 1 2", 83, b"\x0b\x02\0\0\0\x01a\x81\x82"),
        ("ARRINSERT k $.a -1 3", 84, b"\x0c\x02\0\0\0\x01a\x01\0\0\0\x83"),
        ("ARRTRIM k $.a 1 9", 85, b"\x0e\x02\0\0\0\x01a\x01\0\0\0\x02\0\0\0"),
        ("STRAPPEND k $.a[1] \"y\"", 86, b"\x0a\x03\0\0\0\x01a\x81y"),
    ];
    for (line, op, bytes) in cases {
        let mut sandbox = sandbox_with(r#"{"a":[1,"x"]}"#);
        run(&mut sandbox, line);
        let [(_, Some(change))] = sandbox.log() else { panic!("{line} did not log one change") };
        assert_eq!((change.op, change.bytes.as_slice()), (op, bytes), "{line}");
        let event = format!("json.{}", line.split(' ').next().unwrap().to_lowercase());
        assert_eq!(
            (change.borrowed().event(), sandbox.events()),
            (Some(event.as_str()), &[event.as_str()][..])
        );
    }
}

/// Returns the commands for a follower, or `None` if it needs the whole document.
fn follower_commands(document: &str, line: &str) -> Option<String> {
    let (mut sandbox, mut commands) = (sandbox_with(document), Vec::new());
    run(&mut sandbox, line);
    for change in sandbox.log().iter().filter_map(|(_, change)| change.as_ref()) {
        change.borrowed().commands(b"k", &mut |words| commands.push(words.join(&b' '))).ok()?;
    }
    String::from_utf8(commands.join(&b';')).ok()
}

#[test]
fn followers_get_paths_without_escapes() {
    let toggled = |name: &str| follower_commands(&format!("{{\"{name}\":[true]}}"), "TOGGLE k $.*[-1]");
    assert_eq!(toggled("é'").as_deref(), Some(r#"JSON.SET k $["é'"][0] false"#));
    assert_eq!(toggled(r#"\""#).as_deref(), Some(r#"JSON.SET k $['"'][0] false"#));
    assert_eq!([toggled(r"\\"), toggled(r#"'\""#)], [None, None]);
}

#[test]
fn followers_keep_a_document_that_becomes_empty() {
    assert_eq!(follower_commands("[1]", "ARRPOP k").as_deref(), Some("JSON.ARRPOP k $ 0"));
    let commands = follower_commands(r#"{"a":1,"b":2}"#, r#"MERGE k $ {"a":null,"b":null,"c":3}"#);
    assert_eq!(commands.as_deref(), Some(r#"JSON.DEL k $["a"];JSON.SET k $ {};JSON.SET k $["c"] 3"#));
}

#[test]
fn the_rdb_form_is_that_of_redis() {
    let recorded = b"\x07\x81E\xe2R8\xdf\x91,\x03\x05\x0d{\"a\":[1,2.0]}\x00";
    assert_eq!(sandbox_with(r#"{"a":[1,2.0]}"#).value(b"k").unwrap().to_rdb(), recorded);
    assert_eq!(load(3, b"[1] x"), Err(FormatError::Corrupt("invalid JSON text")));
    assert!(matches!(load(3, &[b'['; 128]), Err(FormatError::Foreign(_))));
}

#[test]
fn cbor_is_read_with_its_typed_arrays() {
    let cases: [(&[u8], &str); 12] = [
        (b"\xa2\x61a\x83\xf6\xf5\x38\x63\x61\n\xf9\x3e\x00", r#"{"a":[null,true,-100],"\n":1.5}"#),
        (b"\xbf\x7f\x61a\x61b\xff\x9f\x01\xff\xff", r#"{"ab":[1]}"#),
        (b"\xd8\x40\x42\x01\xff", "[1,255]"),
        (b"\xd8\x4d\x44\xfe\xff\x00\x01", "[-2,256]"),
        (b"\xd8\x47\x48\xff\xff\xff\xff\xff\xff\xff\xff", "[18446744073709551615]"),
        (b"\xd8\x54\x42\x00\x3e", "[1.5]"),
        (b"\xd8\x55\x44\xcd\xcc\x8c\x3f", "[1.1]"),
        (b"\xd8\x54\x44\xcd\x34\x66\x2e", "[0.3,0.1]"),
        (b"\xd8\x54\x42\x42\x56", "[100.125]"),
        (b"\xd8\x55\x48\x3a\xb4\x96\x49\0\0\0\x3f", "[1234567.25,0.5]"),
        (b"\xd8\x56\x48\0\0\0\0\0\0\xf0\x3f", "[1.0]"),
        (b"\xda\x00\x01\x00\x00\x42\xc0\xbf", "[-1.5]"),
    ];
    for (cbor, text) in cases {
        assert_eq!(load(4, cbor).as_deref(), Ok(text));
    }
    let invalid: [&[u8]; 6] = [
        b"\xf9\x7c\x00",
        b"\xa1\x01\x01",
        b"\x01\x01",
        b"\x61\xff",
        b"\xd8\x55\x41\0",
        b"\x9b\x7f\0\0\0\0\0\0\0",
    ];
    for cbor in invalid {
        assert!(matches!(load(4, cbor), Err(FormatError::Corrupt(_))), "{}", cbor.escape_ascii());
    }
    assert!(matches!(load(4, &[0x81; 200]), Err(FormatError::Foreign(_))));
}
