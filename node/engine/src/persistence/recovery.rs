//! Reads a checkpoint and the WAL, merges their pieces and batches in the original order, and decides where
//! the log ends. All of this blocks on disk I/O.
//!
//! The log ends at the first missing batch, even if later batches exist. If that batch was never synced, a
//! crash explains the gap. If the manifest or the sync mark shows that it was synced, the gap is damage
//! (I11), and only an operator can agree to discard the rest.

use super::high_water_mark;
use super::reading::Reader;
use crate::log::Frame;
use crate::log::ring::Ring;
use crate::log::wal::dir::{Listing, WalDir};
use crate::log::wal::error::{Damage, DiskError, LAST_RESORT, Safeguard};
use crate::log::wal::file_check::NeededFiles;
use crate::log::wal::format::{CheckpointTotals, FileName, Manifest, Promise, SyncMark};
use capstan_node_store::replay;
use capstan_proto::env::RealFiles;
use capstan_proto::ids::{BatchNumber, Position, ShardId};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The value of `--recover`: whether recovery may discard a damaged end of the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecoveryMode {
    Strict,
    TruncateTail,
}

/// A summary of the data that recovery found on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The shard that the WAL belongs to, or `None` if it was written outside a shard.
    pub shard: Option<ShardId>,
    /// The position of the last batch.
    pub position: Position,
    /// The number of keys. If the files were only verified, the approximate number in the checkpoint.
    pub keys: u64,
    /// Whether the files are known to hold every write acknowledged by the incarnation that last wrote to
    /// them.
    pub complete: bool,
    /// Whether more writes may be missing than a power failure explains: the WAL was switched off, was
    /// truncated within its fsynced part, or is an older copy.
    pub stale: bool,
    /// The damage at which the WAL was truncated, or `None` if it ended cleanly.
    pub cut: Option<Damage>,
    /// The position at which the checkpoint began.
    pub checkpoint: Position,
    /// The number of batches after `checkpoint`.
    pub batches: u64,
    /// The total size of the checkpoint and those batches.
    pub bytes: u64,
}

impl Recovered {
    /// Returns whether the data is a complete copy of its shard as of `position`.
    #[must_use]
    pub fn is_shard_copy(&self) -> bool {
        self.shard.is_some() && self.position != Position::default()
    }
}

/// Checks the checkpoint and WAL in the data directory `dir` as a start would, without changing them. Returns
/// `None` if there is no data.
pub fn verify(dir: &Path) -> Result<Option<Recovered>, DiskError> {
    let Some(found) = StoredLog::in_dir(&WalDir::within(Arc::new(RealFiles), dir))? else { return Ok(None) };
    let check = |frame: &Frame| replay::check(frame).map_err(|why| found.load_error(why));
    found.read(RecoveryMode::Strict, &mut found.ring(0), check).map(Some)
}

/// The checkpoint and WAL files in a directory that has a manifest.
pub(super) struct StoredLog {
    dir: WalDir,
    listing: Listing,
    pub(crate) manifest: Manifest,
    mark: Option<SyncMark>,
    /// The byte ranges that recovery has read but that are not known to be fsynced. They are rewritten and
    /// fsynced before the WAL continues.
    unsynced: RefCell<BTreeMap<FileName, Range<u64>>>,
    /// The segments that recovery has read, recorded so that the node can later check that they still exist.
    pub(crate) needed: RefCell<NeededFiles>,
}

impl StoredLog {
    pub(super) fn in_dir(wal_dir: &WalDir) -> Result<Option<Self>, DiskError> {
        let listing = wal_dir.list()?;
        let Some(manifest) = wal_dir.manifest(&listing)? else {
            if !listing.is_empty() {
                tracing::warn!(dir = %wal_dir.root.display(), "no first checkpoint was ever finished here: there is no data");
            }
            return Ok(None);
        };
        let mark = wal_dir.read(&listing, FileName::Mark)?.and_then(|bytes| SyncMark::parse(&bytes));
        if mark.is_none() {
            let path = wal_dir.path(FileName::Mark);
            tracing::warn!(path = %path.display(), "missing or damaged: cannot verify that the end of the log is intact");
        }
        let mark = mark.filter(|mark| mark.stream == manifest.stream);
        Ok(Some(Self {
            dir: wal_dir.clone(),
            listing,
            manifest,
            mark,
            unsynced: RefCell::default(),
            needed: RefCell::default(),
        }))
    }

    pub(super) fn load_error(&self, why: impl std::fmt::Display) -> DiskError {
        DiskError::Refused(format!("the data in {} is not loaded: {why}", self.dir.root.display()))
    }

    fn segment(&self, first: u64) -> FileName {
        FileName::Segment { stream: self.manifest.stream, first }
    }

    /// Returns the names and sizes of the segments that begin after `batch`.
    fn segments_after(&self, batch: u64) -> impl DoubleEndedIterator<Item = (&FileName, &u64)> {
        self.listing.range(self.segment(batch.saturating_add(1))..=self.segment(u64::MAX))
    }

    /// Returns the approximate number of bytes to read.
    pub(crate) fn bytes(&self) -> u64 {
        let log = self.segments_after(self.manifest.from.batch.0).map(|(_, len)| *len);
        log.fold(self.manifest.tally.bytes, u64::saturating_add)
    }

    /// Returns the last batch that is known to be synced.
    pub(crate) fn synced(&self) -> u64 {
        self.mark.as_ref().map_or(0, |mark| mark.batch).max(self.manifest.to)
    }

    /// Returns the number of the last batch, reading only the newest segment.
    pub(super) fn last(&self) -> u64 {
        let from = self.manifest.from.batch.0;
        let Some((&name, _)) = self.segments_after(from).last() else { return from };
        self.end_of(name)
            .map_or(self.manifest.first_of(name).map_or(from, |first| first - 1), |end| end.batch.0)
    }

    /// Returns the position of the last readable batch of a segment.
    fn end_of(&self, segment: FileName) -> Option<Position> {
        let mut reader = Reader::open(&self.dir, &self.listing, segment).ok()?;
        std::iter::from_fn(|| reader.next().ok()?).last().map(|frame| frame.position())
    }

    /// Returns the highest position that recovery could reach, or `None` if the log may once have been longer.
    pub(super) fn intact_end(&self) -> Option<Position> {
        let Manifest { from, shard, .. } = self.manifest;
        let end =
            self.segments_after(from.batch.0).rev().find_map(|(name, _)| self.end_of(*name)).unwrap_or(from);
        let is_marked = self.mark.as_ref().is_some_and(|mark| mark.promise != Promise::Nothing);
        let reached = high_water_mark::reached(&self.dir, shard);
        (is_marked && end.batch.0 >= self.synced() && Some(end) >= reached).then_some(end)
    }

    /// Returns a backlog of at most `budget` bytes that ends at the position where the checkpoint began.
    pub(super) fn ring(&self, budget: usize) -> Ring {
        let mut ring = Ring::new(budget);
        if self.load_backlog(&mut ring).is_none() {
            ring.start_over(self.manifest.from, self.manifest.starts());
        }
        ring
    }

    /// Fills `ring` with the batches just before the checkpoint, for partial syncs of replicas. Returns
    /// `None` if they are unavailable; recovery does not need them.
    fn load_backlog(&self, ring: &mut Ring) -> Option<()> {
        let (name, starts) = (self.manifest.recent(self.listing.keys().copied())?, self.manifest.starts());
        let batch = BatchNumber(self.manifest.first_of(name)?.checked_sub(1)?);
        let epoch = starts.iter().rfind(|start| start.first <= batch).map(|start| start.epoch);
        ring.start_over(Position { epoch: epoch.unwrap_or_default(), batch }, starts);
        let mut reader = Reader::open(&self.dir, &self.listing, name).ok()?;
        while ring.last() != self.manifest.from {
            ring.append(reader.next().ok()??).ok()?;
        }
        Some(())
    }

    /// Calls `each` for every checkpoint piece and batch in order, and appends the batches to `ring`.
    pub(crate) fn read(
        &self,
        mode: RecoveryMode,
        ring: &mut Ring,
        mut each: impl FnMut(&Frame) -> Result<(), DiskError>,
    ) -> Result<Recovered, DiskError> {
        let Manifest { shard, from, keys, .. } = self.manifest;
        let mut pieces =
            Reader::open(&self.dir, &self.listing, FileName::Checkpoint(self.manifest.checkpoint))?;
        let (mut piece, mut tally, mut segment, mut bytes) =
            (pieces.next()?, CheckpointTotals::default(), None, 0);
        let cut = loop {
            while let Some(due) = piece.take_if(|piece| piece.number() <= ring.last().batch.0) {
                each(&due)?;
                tally.add(due.bytes());
                piece = pieces.next()?;
            }
            match self.next_batch(&mut segment, ring) {
                Ok(Some(batch)) => {
                    each(&batch)?;
                    bytes += batch.bytes().len() as u64;
                }
                Ok(None) => break None,
                Err(DiskError::Damaged { damage, .. }) => break Some(damage),
                Err(error @ (DiskError::Io { .. } | DiskError::Refused(_))) => return Err(error),
            }
        };
        let position = ring.last();
        cut.iter().try_for_each(|damage| self.check_truncation(damage, position.batch.0, mode))?;
        if tally != self.manifest.tally {
            let why = format!(
                "its {} pieces do not match the {} in the manifest",
                tally.pieces, self.manifest.tally.pieces
            );
            return Err(pieces.damage(why).into());
        }
        let boot = self.dir.files.boot(&self.dir.root);
        let vouched = self.mark.as_ref().is_some_and(|mark| mark.covers_all_acked(boot.as_ref()));
        let reached = high_water_mark::reached(&self.dir, shard).filter(|reached| *reached > position);
        if let Some(reached) = reached {
            tracing::warn!(%position, %reached, "the log is shorter than it once was: it was cut, or is an older copy");
        }
        let was_longer = reached.is_some() || position.batch.0 < self.synced();
        let complete = vouched && !was_longer;
        let stale = was_longer || self.mark.as_ref().is_none_or(|mark| mark.promise == Promise::Nothing);
        let (batches, bytes) = (position.batch.0 - from.batch.0, bytes + tally.bytes);
        Ok(Recovered { shard, position, keys, complete, stale, cut, checkpoint: from, batches, bytes })
    }

    fn next_batch(&self, segment: &mut Option<Reader>, ring: &mut Ring) -> Result<Option<Frame>, DiskError> {
        let last = ring.last().batch.0;
        let name = self.segment(last.saturating_add(1));
        // If a segment starts with the next batch, switch to it even if the current one has more frames. Each
        // incarnation starts a new segment, and such frames are leftovers from before its start.
        let begins = self.listing.contains_key(&name);
        if begins {
            *segment = Some(Reader::open(&self.dir, &self.listing, name)?);
        }
        if let Some(reader) = segment
            && let Some(batch) = reader.next()?
        {
            ring.append(batch.clone()).map_err(|error| reader.damage(error))?;
            self.needed.borrow_mut().add(begins.then_some(name), std::slice::from_ref(&batch));
            if last >= self.synced() {
                let (name, part) = reader.last_frame_range();
                self.unsynced.borrow_mut().entry(name).or_insert(part.clone()).end = part.end;
            }
            return Ok(Some(batch));
        }
        if last >= self.synced() && self.segments_after(last).next().is_none() {
            return Ok(None);
        }
        Err(DiskError::from(match segment {
            Some(reader) => reader.damage(format!("the next batch is neither here nor in {name}")),
            None => self.dir.damage(name, "the file is missing"),
        }))
    }

    /// Checks that the WAL may be truncated at `damage`, after batch `last`. The checkpoint must not need
    /// later batches, and discarding fsynced batches requires `--recover truncate-tail`.
    fn check_truncation(&self, damage: &Damage, last: u64, mode: RecoveryMode) -> Result<(), DiskError> {
        if last < self.manifest.to {
            return Err(damage.clone().into());
        }
        if last >= self.synced() || mode == RecoveryMode::TruncateTail {
            return Ok(());
        }
        let remedy = format!(
            "See `capstan inspect`; start once with `--recover truncate-tail` to keep the log up to batch {last} and give \
             up the {} or more behind it; or {LAST_RESORT}",
            self.synced() - last
        );
        Err(DiskError::Damaged { damage: damage.clone(), remedy })
    }

    /// Durably truncates the WAL after batch `last`, so that new batches can follow it.
    pub(super) fn truncate_after(&self, last: u64) -> io::Result<()> {
        let (dir, files, is_loss) = (&self.dir, &self.dir.files, last < self.synced());
        for (name, part) in self.unsynced.take().into_iter().filter(|_| Safeguard::SyncInherited.is_enabled())
        {
            dir.write_again(name, part)?;
        }
        for path in self.segments_after(last).map(|(name, _)| dir.path(*name)) {
            if is_loss { files.rename(&path, &path.with_extension("cut")) } else { files.remove(&path) }?;
        }
        dir.sync()?;
        if is_loss { self.mark_incomplete(last) } else { Ok(()) }
    }

    /// Writes a sync mark stating that the files are synced up to `batch` and may lack acknowledged writes
    /// after it.
    pub(super) fn mark_incomplete(&self, batch: u64) -> io::Result<()> {
        self.write_mark(&SyncMark {
            stream: self.manifest.stream,
            batch,
            promise: Promise::Nothing,
            boot: None,
        })
    }

    /// Writes a sync mark stating that the node has had other data since it last read these files.
    pub(super) fn mark_superseded(&self) -> io::Result<()> {
        self.write_mark(&SyncMark::superseded(self.manifest.stream, self.synced()))
    }

    pub(super) fn is_superseded(&self) -> bool {
        self.mark.as_ref().is_some_and(|mark| *mark == SyncMark::superseded(mark.stream, mark.batch))
    }

    fn write_mark(&self, mark: &SyncMark) -> io::Result<()> {
        let file = self.dir.files.write(&self.dir.path(FileName::Mark))?;
        file.write_at(&mut [IoSlice::new(&mark.to_bytes()?)], 0)?;
        file.sync()
    }
}
