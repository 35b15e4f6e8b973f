//! Stores the Raft log, the vote and the snapshot in a [`Store`], and implements openraft's log storage
//! traits.
//!
//! After startup all reads are served from memory, so no worker thread waits for a disk read. Snapshots keep
//! the log short enough for that. Every record has a version byte. An unreadable record or a gap in the log
//! makes startup fail.
//!
//! A leader replicates an entry while it is still flushing it; `unflushed` explains why that is safe.
//!
//! Keys: `L` + index (big-endian u64) for each entry, and `vote`, `purged`, `committed`, `identity` and
//! `snapshot`.

use super::journal::{Done, Journal};
use super::types::{Entry, LogId, StorageError, StoreToken, TypeConfig, Vote};
use super::unflushed::Unflushed;
use capstan_proto::codec::{self, CodecError};
use capstan_proto::env::{Op, Store};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, ErrorSubject, ErrorVerb, LogState, OptionalSend, RaftLogReader, StorageIOError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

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
    /// `committed` has changed since the last call of [`LogStore::flush_commit_index`].
    commit_index_changed: bool,
    /// This server's id, once Raft has started.
    me: Option<u64>,
}

impl Mirror {
    fn is_leader(&self) -> bool {
        self.vote.is_some_and(|vote| vote.committed && Some(vote.leader_id.node_id) == self.me)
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
    unflushed: Arc<Unflushed>,
}

/// The stored records, other than the log and the vote, that `LogStore::open` passes on to its caller.
pub(crate) struct LoadedRecords {
    pub(crate) identity: Option<Identity>,
    pub(crate) snapshot: Option<Vec<u8>>,
}

fn unreadable(what: &str, why: &dyn std::fmt::Display) -> io::Error {
    let text = format!(
        "{what} in the store cannot be read: {why}. Remove this server, rejoin with a new id (an empty --dir, then \
         `capstan meta members replace`)"
    );
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn read<T: DeserializeOwned>(store: &dyn Store, key: &[u8]) -> io::Result<Option<T>> {
    let bytes = store.get(key)?;
    let name = String::from_utf8_lossy(key);
    bytes.map(|bytes| codec::decode(FORMAT, &bytes).map_err(|why| unreadable(&name, &why))).transpose()
}

fn put<T: Serialize>(key: &[u8], value: &T) -> Result<Op, CodecError> {
    Ok(Op::Put(key.to_vec(), codec::encode(FORMAT, value)?))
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
        let journal = Journal::start(store)?;
        Ok((Self { journal, mirror: Arc::new(Mutex::new(mirror)), unflushed: Arc::default() }, found))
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

    pub(super) fn journal(&self) -> Journal {
        self.journal.clone()
    }

    /// Writes the data directory's identity. It is durable on return.
    pub(crate) async fn save_identity(&self, identity: Identity) -> io::Result<()> {
        self.save(IDENTITY, &identity).await
    }

    /// Prevents a server that was the leader when it stopped from resuming under the same leader id.
    ///
    /// openraft would start such a server as the leader of its old term. Its lease table would be empty, and
    /// an uncommitted decision of the previous process could still be at the end of the log, with the same
    /// leader id under which the server now grants leases. Rule `decision-names-leader` could not distinguish
    /// the two processes, so a delayed promotion could commit while a new lease is valid (I4). Marking the
    /// server's own vote as uncommitted forces an election, and so a new leader id. The new id also keeps the
    /// server from reusing the log ids of entries that it had replicated but not flushed.
    pub(crate) fn stand_down(&self, me: u64) {
        let mut mirror = self.mirror.lock();
        mirror.me = Some(me);
        if let Some(vote) = &mut mirror.vote
            && vote.leader_id.node_id == me
        {
            vote.committed = false;
        }
    }

    /// Returns the commit index that the leader may send to a follower: `committed` if the leader's own log
    /// is flushed that far within `limit`, and otherwise an earlier one.
    pub(super) async fn commit_to_announce(
        &self,
        committed: Option<LogId>,
        limit: Duration,
    ) -> Option<LogId> {
        match tokio::time::timeout(limit, self.unflushed.flushed_through(committed?.index)).await {
            Ok(Ok(())) => committed,
            Ok(Err(_)) | Err(_) => committed.min(self.mirror.lock().committed),
        }
    }

    /// Starts a flush if the commit index has changed since the last call. Otherwise the last commit index of
    /// an idle server would never reach the disk.
    pub(super) async fn flush_commit_index(&self) {
        if std::mem::take(&mut self.mirror.lock().commit_index_changed) {
            // After a failure the next write fails too, which stops the server.
            let _ = self.journal.submit(Vec::new(), Some(Box::new(drop))).await;
        }
    }

    async fn save<T: Serialize>(&self, key: &[u8], value: &T) -> io::Result<()> {
        self.journal.write(vec![put(key, value).map_err(io::Error::other)?]).await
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

fn write_failed(error: &(impl std::error::Error + 'static)) -> StorageError {
    StorageIOError::write_logs(AnyError::new(error)).into()
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        let mirror = self.mirror.lock();
        if is_empty(&range) {
            return Ok(Vec::new());
        }
        Ok(mirror.entries.range(range).map(|(_, (entry, _))| entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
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

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let mirror = self.mirror.lock();
        let last = mirror.entries.last_key_value().map(|(_, (entry, _))| entry.log_id);
        Ok(LogState { last_purged_log_id: mirror.purged, last_log_id: last.or(mirror.purged) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.mirror.lock().vote = Some(*vote);
        let saved = self.save(VOTE, vote).await;
        saved.map_err(|error| StorageIOError::write_vote(AnyError::new(&error)).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.mirror.lock().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let Some(committed) = committed else { return Ok(()) };
        // openraft applies the entries as soon as this returns.
        self.unflushed.flushed_through(committed.index).await.map_err(|error| write_failed(&error))?;
        {
            let mut mirror = self.mirror.lock();
            (mirror.committed, mirror.commit_index_changed) = (Some(committed), true);
        }
        // The stored commit index is only a hint, which lets a restarted server apply the committed entries
        // without waiting for the leader. Nothing waits for it: if it is lost, the leader sends it again.
        let op = put(COMMITTED, &committed).map_err(|error| write_failed(&error))?;
        self.journal.submit(vec![op], None).await.map_err(|error| write_failed(&error))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        // The commit index is stored separately from the log, so it may name entries that were lost in a
        // crash. Cap it at the last entry.
        let mirror = self.mirror.lock();
        let last = mirror.entries.last_key_value().map(|(_, (entry, _))| entry.log_id).or(mirror.purged);
        Ok(mirror.committed.min(last))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (mut ops, mut first) = (Vec::new(), None);
        let is_leader = {
            let mut mirror = self.mirror.lock();
            for entry in entries {
                let bytes = codec::encode(FORMAT, &entry).map_err(|error| write_failed(&error))?;
                let (index, size) = (entry.log_id.index, bytes.len());
                first.get_or_insert(index);
                ops.push(Op::Put(entry_key(index), bytes));
                mirror.insert(entry, size);
            }
            mirror.is_leader()
        };
        let durable: Done = match first.filter(|_| is_leader) {
            Some(first) => {
                let durable = self.unflushed.begin(first);
                callback.log_io_completed(Ok(()));
                durable
            }
            None => Box::new(move |result| callback.log_io_completed(result)),
        };
        self.journal.submit(ops, Some(durable)).await.map_err(|error| write_failed(&error))
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let gone = self.mirror.lock().keep(..log_id.index);
        let ops = gone.into_iter().map(|index| Op::Del(entry_key(index))).collect();
        self.journal.write(ops).await.map_err(|error| write_failed(&error))
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let mut ops = vec![put(PURGED, &log_id).map_err(|error| write_failed(&error))?];
        {
            let mut mirror = self.mirror.lock();
            mirror.purged = Some(log_id);
            let gone = mirror.keep((Bound::Excluded(log_id.index), Bound::Unbounded));
            ops.extend(gone.into_iter().map(|index| Op::Del(entry_key(index))));
        }
        self.journal.write(ops).await.map_err(|error| write_failed(&error))
    }
}

/// Wraps `error` as a storage error about the snapshot.
pub(super) fn snapshot_failed(verb: ErrorVerb, error: &(impl std::error::Error + 'static)) -> StorageError {
    StorageIOError::new(ErrorSubject::Snapshot(None), verb, AnyError::new(error)).into()
}
