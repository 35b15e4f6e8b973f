//! What the tests of both kinds of filter share.

use capstan_node_datatype::Descriptor;
use capstan_type_testkit::{OwnedValue, Sandbox};

/// Runs lines of the form `command => reply`.
pub(crate) fn assert_replies(sandbox: &mut Sandbox, table: &str) {
    for line in table.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, reply) = line.split_once(" => ").expect("a line has a command and a reply");
        assert_eq!(sandbox.run_line(command), reply, "{command}");
        assert!(sandbox.events().is_empty(), "{command}");
    }
}

pub(crate) fn from_hex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Returns the checksum of the value at the key `k`.
pub(crate) fn checksum(sandbox: &Sandbox) -> u64 {
    sandbox.value(b"k").expect("the key exists").checksum()
}

/// Asserts that the value at `k` equals an RDB form that Redis wrote, given in hexadecimal.
pub(crate) fn assert_equals_dump(sandbox: &Sandbox, data_type: &'static Descriptor, dump: &str) {
    let loaded = OwnedValue::from_rdb(data_type, &from_hex(dump)).expect("a valid dump");
    assert_eq!(loaded.checksum(), checksum(sandbox));
    assert_eq!(loaded.to_rdb(), from_hex(dump));
}

/// Copies the value at `k` with SCANDUMP and LOADCHUNK, asserts that the copy is equal, and returns the
/// cursors.
pub(crate) fn copy_by_chunks(source: &mut Sandbox, data_type: &'static Descriptor) -> Vec<String> {
    let [scan, load] = ["scandump", "loadchunk"].map(|name| format!("{}.{name}", data_type.group));
    let (mut target, mut cursors) = (Sandbox::new(data_type, 1), Vec::<String>::new());
    target.checks_replica = false;
    loop {
        let reply = source.run(&[scan.as_bytes(), b"k", cursors.last().map_or(b"0", |last| last.as_bytes())]);
        let lines: Vec<&[u8]> = reply.splitn(4, |byte| *byte == b'\n').collect();
        let cursor = lines[1][1..].trim_ascii();
        if cursor == b"0" {
            assert_eq!(checksum(&target), checksum(source));
            return cursors;
        }
        assert_eq!(target.run(&[load.as_bytes(), b"k", cursor, &lines[3][..lines[3].len() - 2]]), b"+OK\r\n");
        cursors.push(cursor.escape_ascii().to_string());
    }
}

/// Reads `bytes` as the parts of an RDB form. What loads must survive a round trip.
pub(crate) fn load_any_rdb(data_type: &'static Descriptor, bytes: &[u8]) {
    /// The size of the type byte and the module's id.
    const PREFIX_BYTES: usize = 10;
    let form = [&OwnedValue::blank(data_type).to_rdb()[..PREFIX_BYTES], bytes].concat();
    if let Ok(value) = OwnedValue::from_rdb(data_type, &form) {
        assert_eq!(
            OwnedValue::from_rdb(data_type, &value.to_rdb()).map(|it| it.checksum()),
            Ok(value.checksum())
        );
    }
}
