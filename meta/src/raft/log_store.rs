//! Stores the Raft log, the vote and the snapshot in a [`Store`], and implements openraft's log storage
//! traits.
//!
//! After startup all reads are served from memory, so no worker thread waits for a disk read. Snapshots keep
//! the log short enough for that. Every record has a version byte. An unreadable record or a gap in the log
//! makes startup fail.
//!
//! The journal writes in order, so a power failure loses only the newest writes. A write that Raft's safety
//! does not depend on therefore waits for no flush, and does not hold up openraft's heartbeats.
//!
//! Keys: `L` + index (big-endian u64) for each entry, and `vote`, `purged`, `committed`, `identity` and
//! `snapshot`.

use super::journal::{Done, Journal};
use super::state_machine;
use super::types::{Entry, LogId, StoreToken, TypeConfig, Vote, voter_count_including};
use capstan_proto::codec;
use capstan_proto::env::{Op, Store};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

/// The version byte of every record that this file writes.
const FORMAT: u8 = 1;
const VOTE: &[u8] = b"vote";
const PURGED: &[u8] = b"purged";
const COMMITTED: &[u8] = b"committed";
const IDENTITY: &[u8] = b"identity";
pub(super) const SNAPSHOT: &[u8] = b"snapshot";
const ENTRIES: &[u8] = b"L";
const ENTRIES_END: &[u8] = b"M";
/// How many entries are read from the store at a time when it is opened.
const LOAD_PAGE_ENTRIES: usize = 1024;
/// The maximum bytes of entries in one message to a follower. A message always carries at least one entry.
const SEND_BYTES_MAX: usize = 256 << 10;

/// The remedy for a store that is refused.
pub(crate) const REPLACE_SERVER: &str = "Remove this server, rejoin with a new id (an empty --dir and --join, then `capstan meta members replace`)";

/// The identity of a meta server's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// A random token, generated when the data directory was initialized.
    pub(crate) store: StoreToken,
    /// The server's id in the meta group, or `None` until it has founded the group or been invited.
    #[serde(rename = "seat")]
    pub(crate) member_id: Option<u64>,
}

#[derive(Default)]
struct Mirror {
    entries: BTreeMap<u64, (Entry, usize)>,
    bytes: usize,
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    /// `committed` has changed since it was last written.
    commit_index_changed: bool,
}

impl Mirror {
    fn last_log_id(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, (entry, _))| entry.log_id).or(self.purged)
    }

    fn insert(&mut self, entry: Entry, bytes: usize) {
        self.bytes += bytes;
        if let Some((_, old)) = self.entries.insert(entry.log_id.index, (entry, bytes)) {
            self.bytes -= old;
        }
    }

    fn keep(&mut self, kept: impl RangeBounds<u64>) -> Vec<u64> {
        let gone: Vec<u64> = self.entries.keys().copied().filter(|index| !kept.contains(index)).collect();
        for index in &gone {
            if let Some((_, bytes)) = self.entries.remove(index) {
                self.bytes -= bytes;
            }
        }
        gone
    }
}

/// This server's Raft log. Clones refer to the same log.
#[derive(Clone)]
pub struct LogStore {
    journal: Journal,
    mirror: Arc<Mutex<Mirror>>,
}

/// The stored records, other than the log and the vote, that `LogStore::open` passes on to its caller.
pub(crate) struct LoadedRecords {
    pub(crate) identity: Option<Identity>,
    pub(crate) snapshot: Option<Vec<u8>>,
}

pub(super) fn unreadable(what: &str, why: &dyn std::fmt::Display) -> io::Error {
    let text = format!("{what} in the store cannot be read: {why}. {REPLACE_SERVER}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn read<T: DeserializeOwned>(store: &dyn Store, key: &[u8]) -> io::Result<Option<T>> {
    let bytes = store.get(key)?;
    let name = String::from_utf8_lossy(key);
    bytes.map(|bytes| codec::decode(FORMAT, &bytes).map_err(|why| unreadable(&name, &why))).transpose()
}

fn put<T: Serialize>(key: &[u8], value: &T) -> io::Result<Op> {
    Ok(Op::Put(key.to_vec(), codec::encode(FORMAT, value).map_err(io::Error::other)?))
}

fn entry_key(index: u64) -> Vec<u8> {
    [ENTRIES, &index.to_be_bytes()].concat()
}

impl LogStore {
    /// Reads and validates the entire store, and starts its writer. Blocking, if the store blocks.
    pub(crate) fn open(store: Arc<dyn Store>) -> io::Result<(Self, LoadedRecords)> {
        let mut mirror = Mirror {
            vote: read(&*store, VOTE)?,
            purged: read(&*store, PURGED)?,
            committed: read(&*store, COMMITTED)?,
            ..Mirror::default()
        };
        let mut from = ENTRIES.to_vec();
        loop {
            let page = store.scan(&from, ENTRIES_END, LOAD_PAGE_ENTRIES)?;
            let Some((last, _)) = page.last() else { break };
            from = [last, &[0][..]].concat();
            for (_, bytes) in &page {
                let entry: Entry =
                    codec::decode(FORMAT, bytes).map_err(|why| unreadable("a Raft log entry", &why))?;
                mirror.insert(entry, bytes.len());
            }
        }
        check_contiguous(&mirror)?;
        let found = LoadedRecords { identity: read(&*store, IDENTITY)?, snapshot: store.get(SNAPSHOT)? };
        check_purged_entries(mirror.purged, found.snapshot.as_deref())?;
        let journal = Journal::start(store)?;
        Ok((Self { journal, mirror: Arc::new(Mutex::new(mirror)) }, found))
    }

    /// Returns whether the store has no log and no vote, so this server has never taken part in a Raft group.
    pub(crate) fn is_pristine(&self) -> bool {
        let mirror = self.mirror.lock();
        mirror.entries.is_empty() && mirror.vote.is_none() && mirror.purged.is_none()
    }

    /// Returns the total size of the retained log entries, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.mirror.lock().bytes
    }

    /// Returns the size of the newest set of voters that includes `id`, among the retained entries.
    pub(super) fn last_voter_count_including(&self, id: u64) -> Option<usize> {
        let mirror = self.mirror.lock();
        mirror
            .entries
            .values()
            .rev()
            .find_map(|(entry, _)| voter_count_including(&entry.get_membership()?, id))
    }

    pub(super) fn journal(&self) -> Journal {
        self.journal.clone()
    }

    /// Writes the data directory's identity. It is durable on return.
    pub(crate) async fn save_identity(&self, identity: Identity) -> io::Result<()> {
        self.journal.write(vec![put(IDENTITY, &identity)?]).await
    }

    /// Starts to write and flush the commit index if it has changed. Otherwise the last commit index of an
    /// idle server would never reach the disk.
    pub(super) async fn flush_commit_index(&self) {
        // After a failure the next write fails too, which stops the server.
        let _ = self.write_commit_index(Some(Box::new(drop))).await;
    }

    async fn write_commit_index(&self, durable: Option<Done>) -> io::Result<()> {
        let changed = {
            let mut mirror = self.mirror.lock();
            std::mem::take(&mut mirror.commit_index_changed).then_some(mirror.committed).flatten()
        };
        let Some(committed) = changed else { return Ok(()) };
        self.journal.submit(vec![put(COMMITTED, &committed)?], durable).await
    }
}

/// Checks that the log has no gaps and begins right after the last purged entry.
fn check_contiguous(mirror: &Mirror) -> io::Result<()> {
    let mut next = mirror.purged.map(|purged| purged.index + 1);
    for index in mirror.entries.keys() {
        if next.is_some_and(|next| next != *index) {
            return Err(unreadable("the Raft log", &format!("no entry before {index}")));
        }
        next = Some(index + 1);
    }
    Ok(())
}

/// Checks that the stored snapshot covers all purged entries. It does not if a release before 0.4.0 was
/// killed while it installed a snapshot, because those purge first.
fn check_purged_entries(purged: Option<LogId>, snapshot: Option<&[u8]>) -> io::Result<()> {
    let covered = snapshot.map(state_machine::last_log_id_of).transpose()?.flatten();
    let Some(purged) = purged.filter(|purged| Some(*purged) > covered) else { return Ok(()) };
    let text = format!(
        "the store has neither the Raft log up to entry {} nor a snapshot of it, probably because the server \
         stopped while it installed a snapshot. The other meta servers have that data. {REPLACE_SERVER}",
        purged.index
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let mirror = self.mirror.lock();
        if is_empty(&range) {
            return Ok(Vec::new());
        }
        Ok(mirror.entries.range(range).map(|(_, (entry, _))| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.mirror.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mirror = self.mirror.lock();
        let mut bytes = 0;
        let within = mirror.entries.range(start..end.max(start)).take_while(|(_, (_, size))| {
            let first = bytes == 0;
            bytes += size;
            first || bytes <= SEND_BYTES_MAX
        });
        Ok(within.map(|(_, (entry, _))| entry.clone()).collect())
    }
}

/// Returns whether `range` is empty or inverted. `BTreeMap::range` can panic on such a range.
fn is_empty(range: &impl RangeBounds<u64>) -> bool {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    match range.end_bound() {
        Bound::Included(end) => start > *end,
        Bound::Excluded(end) => start >= *end,
        Bound::Unbounded => false,
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let mirror = self.mirror.lock();
        Ok(LogState { last_purged_log_id: mirror.purged, last_log_id: mirror.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let earlier = self.mirror.lock().vote.replace(*vote);
        let ops = vec![put(VOTE, vote)?];
        // Marking the same vote as committed need not be durable. Waiting would add a flush on each server to
        // every election, while the voters' timers run.
        match earlier.is_some_and(|earlier| earlier.leader_id == vote.leader_id) {
            true => self.journal.submit(ops, None).await,
            false => self.journal.write(ops).await,
        }
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // The stored commit index is only a hint, which lets a restarted server apply the committed entries
        // without waiting for the leader. So it goes to disk with the next entry, or within a second.
        let mut mirror = self.mirror.lock();
        (mirror.committed, mirror.commit_index_changed) = (committed, true);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        // The commit index is stored separately from the log, so it may name entries that were lost in a
        // crash. Cap it at the last entry.
        let mirror = self.mirror.lock();
        Ok(mirror.committed.min(mirror.last_log_id()))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.write_commit_index(None).await?;
        let mut ops = Vec::new();
        for entry in entries {
            let bytes = codec::encode(FORMAT, &entry).map_err(io::Error::other)?;
            let (key, size) = (entry_key(entry.log_id.index), bytes.len());
            ops.push(Op::Put(key, bytes));
            self.mirror.lock().insert(entry, size);
        }
        self.journal.submit(ops, Some(Box::new(move |result| callback.io_completed(result)))).await
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let gone = self.mirror.lock().keep(..last_kept.map_or(0, |last| last.index + 1));
        self.journal.write(gone.into_iter().map(|index| Op::Del(entry_key(index))).collect()).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let mut ops = vec![put(PURGED, &log_id)?];
        {
            let mut mirror = self.mirror.lock();
            mirror.purged = Some(log_id);
            let gone = mirror.keep((Bound::Excluded(log_id.index), Bound::Unbounded));
            ops.extend(gone.into_iter().map(|index| Op::Del(entry_key(index))));
        }
        self.journal.submit(ops, None).await
    }
}
