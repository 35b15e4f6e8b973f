//! Cuts the power just before each sync of sled's file, and opens what can be left: all that was synced, and
//! some of the segments, or parts of segments, that were written since.

use super::segments::SEGMENT_BYTES;
use super::{FORMAT, FORMAT_KEY, INLINE, SledStore, main_key};
use crate::env::{Op, Pair, Store};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const SEGMENT: usize = SEGMENT_BYTES as usize;
const BLOCK: usize = 4 << 10;

/// Held by each test that watches syncs. A check runs under an epoch guard, which keeps every sled database
/// of the process from reusing segments.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Watches the syncs of a store, and checks what a power cut before each of them would leave.
#[derive(Default)]
struct PowerCuts {
    dir: PathBuf,
    /// The file `db` as of the last sync.
    synced: Vec<u8>,
    /// The contents of the store as of the last flush.
    flushed: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The writes since the last flush. Any prefix of them may survive.
    unflushed: Vec<Vec<Op>>,
    /// How many cuts were checked while a segment was being reused.
    reuses: usize,
    losses: Vec<String>,
}

fn apply(contents: &mut BTreeMap<Vec<u8>, Vec<u8>>, ops: &[Op]) {
    for op in ops {
        match op {
            Op::Put(key, value) => contents.insert(key.clone(), value.clone()),
            Op::Del(key) => contents.remove(key),
        };
    }
}

/// Reads sled's file, which sled truncates in the background. A read during a truncation ends inside a segment,
/// at a length that the file never had.
fn read_between_truncations(path: &Path) -> io::Result<Vec<u8>> {
    loop {
        let bytes = fs::read(path)?;
        if fs::metadata(path)?.len() == bytes.len() as u64 {
            return Ok(bytes);
        }
    }
}

/// Returns the part of `range` that `file` has.
fn part(file: &[u8], range: Range<usize>) -> &[u8] {
    &file[range.start.min(file.len())..range.end.min(file.len())]
}

/// Returns `base` with the bytes that `other` has in `range`. Where `other` has none, they are zeros.
fn with_range_of(base: &[u8], other: &[u8], range: Range<usize>) -> Vec<u8> {
    let (mut image, bytes) = (base.to_vec(), part(other, range.clone()));
    image.resize(base.len().max(range.end), 0);
    image[range.clone()].fill(0);
    image[range.start..][..bytes.len()].copy_from_slice(bytes);
    image
}

impl PowerCuts {
    fn before_sync(&mut self) {
        let Ok(written) = read_between_truncations(&self.dir.join("db")) else { return };
        let synced = std::mem::replace(&mut self.synced, written.clone());
        let differs = |range: Range<usize>| part(&synced, range.clone()) != part(&written, range);
        let starts = (0..synced.len().max(written.len())).step_by(SEGMENT);
        let changed: Vec<usize> = starts.filter(|at| differs(*at..at + SEGMENT)).collect();
        // Writes within the current segment are the ordinary case, which would take most of the time.
        if synced.is_empty() || !changed.iter().any(|at| differs(*at..at + 20)) {
            return;
        }
        for at in changed {
            self.reuses += usize::from(at < synced.len().min(written.len()) && differs(at..at + 20));
            let (whole, body) = (at..at + SEGMENT, at + BLOCK..at + SEGMENT);
            self.check(&with_range_of(&written, &synced, whole.clone()), &format!("only {at} is lost"));
            self.check(&with_range_of(&synced, &written, whole), &format!("only {at} survives"));
            self.check(&with_range_of(&synced, &written, body), &format!("only the body of {at} survives"));
        }
    }

    fn check(&mut self, image: &[u8], cut: &str) {
        if !self.losses.is_empty() {
            return;
        }
        let left = tempfile::tempdir().expect("a temporary directory");
        for entry in fs::read_dir(&self.dir).expect("a directory").flatten() {
            if entry.path().is_file() && entry.file_name() != "db" {
                fs::copy(entry.path(), left.path().join(entry.file_name())).expect("room");
            }
        }
        fs::write(left.path().join("db"), image).expect("room");
        let opened = SledStore::open_with(left.path(), Box::new(|_| Ok(())));
        match opened.and_then(|store| store.scan(b"", b"\xff", usize::MAX)) {
            Ok(found) if self.is_allowed(&found) => {}
            Ok(found) => {
                self.losses.push(format!("{cut}: {} entries that were never the contents", found.len()))
            }
            Err(error) => self.losses.push(format!("{cut}: {error}")),
        }
    }

    fn is_allowed(&self, found: &[Pair]) -> bool {
        let mut contents = self.flushed.clone();
        let is_found = |contents: &BTreeMap<_, _>| contents.iter().eq(found.iter().map(|(k, v)| (k, v)));
        is_found(&contents)
            || self.unflushed.iter().any(|ops| {
                apply(&mut contents, ops);
                is_found(&contents)
            })
    }

    fn note_flush(&mut self) {
        for ops in std::mem::take(&mut self.unflushed) {
            apply(&mut self.flushed, &ops);
        }
    }
}

/// A store whose syncs are watched.
struct Watched {
    store: SledStore,
    cuts: Arc<Mutex<PowerCuts>>,
}

impl Watched {
    fn create(dir: &Path) -> Self {
        Self::open(Arc::new(Mutex::new(PowerCuts { dir: dir.to_owned(), ..PowerCuts::default() })))
    }

    fn open(cuts: Arc<Mutex<PowerCuts>>) -> Self {
        let (dir, watcher) = (cuts.lock().dir.clone(), Arc::clone(&cuts));
        // Recovery works on a copy, so the comparison starts anew with the file that replaces `db`.
        let sync = Box::new(move |_: &fs::File| {
            watcher.lock().before_sync();
            Ok(())
        });
        cuts.lock().synced.clear();
        let watched = Self { store: SledStore::open_with(&dir, sync).expect("a whole store"), cuts };
        watched.store.install_copy().expect("room");
        watched.cuts.lock().synced = read_between_truncations(&dir.join("db")).expect("a file");
        watched
    }

    fn reopen(self) -> Self {
        self.flush();
        drop(self.store);
        Self::open(self.cuts)
    }

    fn write(&self, ops: Vec<Op>) {
        self.cuts.lock().unflushed.push(ops.clone());
        self.store.write(ops).expect("room");
    }

    fn flush(&self) {
        self.store.flush().expect("room");
        let mut cuts = self.cuts.lock();
        cuts.note_flush();
        assert_eq!(cuts.losses, [""; 0]);
    }

    /// Calls `write` with the numbers from 0 to `count`, and then with further ones until a segment has been
    /// reused. sled frees segments in the background, so a busy machine needs more writes for that.
    fn write_until_reuse(&self, count: usize, write: impl Fn(usize)) {
        (0..10 * count).take_while(|at| *at < count || self.cuts.lock().reuses == 0).for_each(write);
        self.flush();
        assert!(self.cuts.lock().reuses > 0, "no segment was reused: this test tests too little");
    }
}

/// Returns a write of `length` bytes that no other `serial` has.
fn put(key: usize, serial: usize, length: usize) -> Op {
    let mut value = vec![serial as u8; length];
    value.extend(serial.to_be_bytes());
    Op::Put(key.to_be_bytes().to_vec(), value)
}

#[test]
fn small_writes_over_several_segments_lose_nothing_that_was_flushed() {
    let _turn = ONE_AT_A_TIME.lock();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let watched = Watched::create(dir.path());
    watched.write_until_reuse(900, |serial| {
        watched.write(vec![put(serial % 40, serial, 3000)]);
        if serial % 300 == 20 {
            watched.flush();
        }
    });
}

#[test]
fn large_write_after_an_unflushed_start_of_a_segment_loses_nothing_that_was_flushed() {
    let _turn = ONE_AT_A_TIME.lock();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut watched = Watched::create(dir.path());
    for round in 0..2 {
        watched.write(vec![put(0, round, 10)]);
        watched.flush();
        let segment = |watched: &Watched| {
            let position = watched.store.db.call(|db| Ok(db.context.pagecache.log.stable_offset()));
            position.expect("room").cast_unsigned() / SEGMENT_BYTES
        };
        let (first, mut serial) = (segment(&watched), 0);
        while segment(&watched) == first {
            serial += 1;
            watched.write(vec![put(1, serial, 4000)]);
        }
        watched.write(vec![put(2, round, 200_000)]);
        watched = watched.reopen();
    }
}

#[test]
fn batches_and_deletes_that_reuse_segments_lose_nothing_that_was_flushed() {
    let _turn = ONE_AT_A_TIME.lock();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let watched = Watched::create(dir.path());
    watched.write_until_reuse(5, |round| {
        watched.write(vec![put(100, round, 180_000)]);
        watched.write((0..30).map(|key| put(key, round, 2000 + 100 * key)).collect());
        watched.flush();
        watched.write((0..25_usize).map(|key| Op::Del(key.to_be_bytes().to_vec())).collect());
    });
}

/// Shows that the checks above can fail, and that sled still needs the syncs between its segments.
#[test]
fn one_sync_for_each_flush_is_not_enough() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cuts = PowerCuts { dir: dir.path().to_owned(), ..PowerCuts::default() };
    let db = sled::Config::new().path(dir.path()).flush_every_ms(None).open().expect("room");
    db.insert(FORMAT_KEY, &[FORMAT]).expect("room");
    for serial in 0..200 {
        let op = put(serial % 40, serial, 3000);
        if let Op::Put(key, value) = &op {
            db.insert(main_key(key), [&[INLINE], &value[..]].concat()).expect("room");
        }
        cuts.unflushed.push(vec![op]);
        db.flush().expect("room");
        if serial == 20 {
            cuts.before_sync();
            cuts.note_flush();
        }
    }
    cuts.before_sync();
    assert!(!cuts.losses.is_empty());
}

#[test]
fn small_commit_takes_one_sync_and_does_not_extend_the_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let syncs = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&syncs);
    let count = Box::new(move |_: &fs::File| {
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(())
    });
    let store = SledStore::open_with(dir.path(), count).expect("room");
    store.flush().expect("room");
    syncs.store(0, Ordering::Relaxed);
    for serial in 1..=100 {
        store.write(vec![put(0, serial, 10)]).expect("room");
        store.write(vec![put(serial, serial, 200)]).expect("room");
        store.flush().expect("room");
        assert_eq!(fs::metadata(dir.path().join("db")).expect("a file").len(), SEGMENT_BYTES);
    }
    assert_eq!(syncs.load(Ordering::Relaxed), 100);
}
