//! Reads all keys of a node in a form that can be compared: the size and checksum of each DUMP, and the
//! deadlines.

use super::{pipeline, words};
use capstan_node_store::hash::Hasher;
use capstan_node_store::object;
use capstan_node_store::rdb::{decode::TargetKey, payload};
use capstan_tests::ports::local;
use capstan_tests::wait::{LIMIT, try_until};
use capstan_tests::wire::{Value, Wire};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The keys of a node, with their fingerprints.
pub(super) type Snapshot = BTreeMap<String, Fingerprint>;

/// Identifies a value and its deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint {
    size: usize,
    checksum: u64,
    /// The Unix time in milliseconds at which the key expires.
    pub(super) deadline: Option<i64>,
}

/// Returns the commands whose replies [`record`] takes.
pub(super) fn queries(keys: &[String]) -> Vec<Vec<String>> {
    keys.iter()
        .flat_map(|key| ["DUMP", "PEXPIRETIME"].map(|name| vec![name.to_owned(), key.clone()]))
        .collect()
}

/// Returns the length of a DUMP and its CRC-64. Equal vector sets may have different graphs, so only their elements count.
fn size_and_checksum(dump: &[u8]) -> (usize, u64) {
    let entry =
        payload::read(dump, TargetKey { db: 0, key: b"", hasher: &Hasher::seeded(0) }).expect("a valid DUMP");
    match object::Value::of(&entry) {
        object::Value::Registered(set) if set.data_type.name == "vectorset" => (set.len(), set.checksum()),
        _ => (dump.len(), u64::from_le_bytes(*dump.last_chunk().expect("a DUMP has a checksum"))),
    }
}

/// Updates `keys` in `snapshot` from the `replies` to their [`queries`].
pub(super) fn record(snapshot: &mut Snapshot, keys: &[String], replies: &[Value]) -> io::Result<()> {
    assert_eq!(replies.len(), 2 * keys.len());
    for (key, pair) in keys.iter().zip(replies.chunks(2)) {
        match pair {
            [Value::Null, Value::Integer(_)] => _ = snapshot.remove(key),
            [Value::Bulk(dump), Value::Integer(deadline)] => {
                let (size, checksum) = size_and_checksum(dump);
                let deadline = Some(*deadline).filter(|deadline| *deadline > 0);
                snapshot.insert(key.clone(), Fingerprint { size, checksum, deadline });
            }
            other => return Err(io::Error::other(format!("cannot read {key}: {other:?}"))),
        }
    }
    Ok(())
}

/// Reads all keys of the primary or replica at `port`.
pub(super) fn take(port: u16) -> io::Result<Snapshot> {
    let mut wire = Wire::connect(local(port))?;
    let replies = pipeline(&mut wire, &[words("READONLY"), words("KEYS *")])?;
    let keys = replies[1].items().ok_or_else(|| io::Error::other(format!("KEYS: {:?}", replies[1])))?;
    let (keys, mut snapshot) = (Vec::from_iter(keys.iter().filter_map(Value::text)), Snapshot::new());
    record(&mut snapshot, &keys, &pipeline(&mut wire, &queries(&keys))?)?;
    Ok(snapshot)
}

/// Waits until each node in `ports` has exactly the keys and values of `expected`. Fails with the differences.
#[track_caller]
pub(super) fn wait_until_equal(stage: &str, ports: &[u16], expected: &Snapshot) {
    for port in ports {
        let outcome =
            try_until(LIMIT, &format!("{stage}: node {port} did not get the expected values"), || {
                let differences = differences(expected, &take(*port)?);
                if differences.is_empty() { Ok(()) } else { Err(io::Error::other(differences)) }
            });
        outcome.unwrap_or_else(|why| panic!("{why}"));
    }
}

/// Returns a line for each key that differs.
pub(super) fn differences(expected: &Snapshot, found: &Snapshot) -> String {
    let keys = BTreeSet::from_iter(expected.keys().chain(found.keys()));
    let differing = keys.into_iter().filter(|key| expected.get(*key) != found.get(*key));
    let line =
        |key: &String| format!("\n{key}: expected {:?}, found {:?}", expected.get(key), found.get(key));
    differing.map(line).collect()
}
