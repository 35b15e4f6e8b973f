//! Tests the sled store in a real directory: large values, and opening after damage.

use super::{SledStore, explain_full_disk};
use crate::env::{Op, Store};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

fn open(dir: &Path) -> SledStore {
    SledStore::open(dir).expect("a whole store opens")
}

fn value(seed: usize, length: usize) -> Vec<u8> {
    (0..length).map(|i| (i * 31 + seed) as u8).collect()
}

/// Returns every path below `dir`, with the bytes of those that are files.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), std::fs::read(path).ok());
    }
    found
}

/// Opens the store, and writes and flushes an entry for each of `numbers`.
fn add_entries(dir: &Path, numbers: std::ops::Range<u32>) {
    let store = open(dir);
    for n in numbers {
        store.write(vec![Op::Put(n.to_be_bytes().to_vec(), value(n as usize, 3000))]).expect("room");
    }
    store.flush().expect("room");
}

fn count_entries(dir: &Path) -> usize {
    open(dir).scan(b"", b"\xff", 10_000).expect("readable").len()
}

#[test]
fn values_of_any_size_round_trip_without_unsynced_blob_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let sizes = [0, 1, 4095, 4096, 4097, 300_000, 3_000_000];
    {
        let store = open(dir.path());
        for (n, size) in sizes.into_iter().enumerate() {
            store.write(vec![Op::Put(vec![b'v', n as u8], value(n, size))]).expect("room");
        }
        // A value that shrinks leaves no parts behind.
        store.write(vec![Op::Put(b"s".to_vec(), value(1, 90_000))]).expect("room");
        store.write(vec![Op::Put(b"s".to_vec(), value(2, 10))]).expect("room");
        store.flush().expect("a disk that works");
    }
    let store = open(dir.path());
    for (n, size) in sizes.into_iter().enumerate() {
        assert_eq!(store.get(&[b'v', n as u8]).expect("readable"), Some(value(n, size)), "{size} bytes");
    }
    assert_eq!(store.get(b"s").expect("readable"), Some(value(2, 10)));
    let all = store.scan(b"", b"\xff", 100).expect("readable");
    assert_eq!(all.len(), sizes.len() + 1);
    assert_eq!(store.last(b"v", b"w").expect("readable").map(|(key, _)| key), Some(vec![b'v', 6]));
    let blobs = std::fs::read_dir(dir.path().join("blobs")).expect("sled makes it").count();
    assert_eq!(blobs, 0, "sled wrote files that fdatasync of `db` does not cover");
}

#[test]
fn damaged_index_files_are_moved_aside_and_the_store_opens_complete() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    {
        let store = open(dir.path());
        for n in 0..2000u32 {
            store.write(vec![Op::Put(n.to_be_bytes().to_vec(), value(n as usize, 500))]).expect("room");
        }
        store.flush().expect("a disk that works");
    }
    open(dir.path()).flush().expect("room");
    let index: Vec<_> = std::fs::read_dir(dir.path())
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("snap.")))
        .collect();
    assert!(!index.is_empty(), "sled made no index file: this test tests nothing");
    for path in &index {
        std::fs::write(path, b"").expect("writable");
    }
    let store = open(dir.path());
    assert_eq!(store.scan(b"", b"\xff", 10_000).expect("readable").len(), 2000);
    store.flush().expect("room");
    assert!(dir.path().join("aside").exists());
}

#[test]
fn truncated_store_is_refused_or_opens_with_a_prefix() {
    let whole = tempfile::tempdir().expect("a temporary directory");
    {
        let store = open(whole.path());
        for n in 0..3000u32 {
            store.write(vec![Op::Put(n.to_be_bytes().to_vec(), value(n as usize, 700))]).expect("room");
        }
        store.flush().expect("a disk that works");
    }
    // Reopening the store writes an index that covers all of it, which reveals a later truncation.
    open(whole.path()).flush().expect("room");
    let bytes = std::fs::read(whole.path().join("db")).expect("readable");
    let mut refused = 0;
    for cut in [1, 37_000, 130_000, 400_001, 740_000, bytes.len() - 1] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for entry in std::fs::read_dir(whole.path()).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_file() {
                std::fs::copy(&path, dir.path().join(path.file_name().expect("named"))).expect("room");
            }
        }
        std::fs::write(dir.path().join("db"), &bytes[..bytes.len() - cut]).expect("room");
        let before = contents(dir.path());
        match SledStore::open(dir.path()) {
            Ok(store) => {
                // The contents must be a prefix of what was written, in order.
                let pairs = store.scan(b"", b"\xff", 10_000).expect("readable");
                for (n, (key, held)) in pairs.iter().enumerate() {
                    assert_eq!((&key[..], held), (&(n as u32).to_be_bytes()[..], &value(n, 700)));
                }
            }
            Err(error) => {
                assert!(error.to_string().contains("rejoin with a new id"), "{error}");
                refused += 1;
            }
        }
        assert!(contents(dir.path()) == before, "a cut of {cut} bytes: the files have changed");
    }
    assert!(refused > 0, "no cut was refused: this test tests nothing");
}

#[test]
fn opening_and_reading_change_nothing() {
    let top = tempfile::tempdir().expect("a temporary directory");
    let dir = top.path().join("store");
    assert_eq!(count_entries(&dir), 0);
    assert!(!dir.exists());
    add_entries(&dir, 0..300);
    let before = contents(&dir);
    assert_eq!(count_entries(&dir), 300);
    assert!(contents(&dir) == before);
}

#[test]
fn store_of_another_format_is_refused_and_unchanged() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = open(dir.path());
    store.db.call(|db| db.insert(super::FORMAT_KEY, &[9])).expect("room");
    store.flush().expect("room");
    drop(store);
    let before = contents(dir.path());
    let error = SledStore::open(dir.path()).err().expect("a refusal");
    assert!(error.to_string().contains("it has format 9"), "{error}");
    assert!(contents(dir.path()) == before);
}

#[test]
fn full_disk_at_open_changes_nothing_and_names_the_remedy() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    add_entries(dir.path(), 0..10);
    let before = contents(dir.path());
    let full = Box::new(|_: &std::fs::File| Err(io::ErrorKind::StorageFull.into()));
    let error = SledStore::open_with(dir.path(), full).err().expect("no room");
    assert!(error.to_string().contains("free 2 MiB on that disk"), "{error}");
    assert!(contents(dir.path()) == before);
    assert_eq!(
        explain_full_disk(dir.path(), io::Error::other("something else")).to_string(),
        "something else"
    );
}

#[test]
fn store_opens_after_a_crash_while_the_copy_replaces_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    add_entries(dir.path(), 0..300);
    add_entries(dir.path(), 300..600);
    let mut old = contents(dir.path());
    open(dir.path()).flush().expect("room");
    let old_db = old.remove(&dir.path().join("db")).flatten().expect("a file");
    // The new index is in place, the old one is not deleted yet, and the copy is still there.
    for (path, bytes) in old.iter().filter_map(|(path, bytes)| Some((path, bytes.as_ref()?))) {
        std::fs::write(path, bytes).expect("room");
    }
    let copy = dir.path().join("opening.1.0");
    std::fs::create_dir(&copy).expect("room");
    std::fs::write(copy.join("db"), b"half a copy").expect("room");
    assert_eq!(count_entries(dir.path()), 600, "with the new db");
    assert!(!copy.exists());
    std::fs::write(dir.path().join("db"), old_db).expect("room");
    assert_eq!(count_entries(dir.path()), 600, "with the old db");
}

#[test]
fn blob_files_stay_readable_after_the_copy_has_replaced_the_store() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let large = value(1, 200_000);
    {
        let db = sled::Config::new().path(dir.path()).flush_every_ms(None).open().expect("room");
        db.insert(super::FORMAT_KEY, &[super::FORMAT]).expect("room");
        db.insert(super::main_key(b"large"), [&[super::INLINE], &large[..]].concat()).expect("room");
    }
    // These entries share a page with the large value, so sled writes further blob files.
    add_entries(dir.path(), 0..30);
    assert_eq!(open(dir.path()).get(b"large").expect("readable"), Some(large));
    assert_eq!(count_entries(dir.path()), 31);
}
