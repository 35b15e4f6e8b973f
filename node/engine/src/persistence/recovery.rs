//! What the files hold: pieces and batches in the order in which they happened, and a judgement of where they end. Blocks.
//!
//! The log ends at the first batch that is not there, whatever lies behind it. If that one was never synced, a crash explains it.
//! If manifest or mark know better it is damage (I11), and only an operator's word gives up what follows.

use super::high_water_mark;
use super::reading::Reader;
use crate::log::Frame;
use crate::log::ring::Ring;
use crate::log::wal::error::{Care, Damage, DiskError, LAST_RESORT};
use crate::log::wal::file_check::NeededFiles;
use crate::log::wal::folder::{Folder, Listing};
use crate::log::wal::format::{Manifest, Mark, Name, Promise, Tally};
use crate::store::replay;
use capstan_proto::env::RealFiles;
use capstan_proto::ids::{BatchNumber, Position, ShardId};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// `recover`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consent {
    Strict,
    TruncateTail,
}

/// What was on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// Whose log it is; nothing if it was written outside a shard.
    pub shard: Option<ShardId>,
    /// Its last batch.
    pub position: Position,
    /// How many keys there are; where the files are only verified, about how many the checkpoint has.
    pub keys: u64,
    /// Nothing is missing that was acknowledged by the life which last wrote to these files.
    pub complete: bool,
    /// More may be missing than a power cut takes: the log was switched off, cut where it had been synced, or is an older copy.
    pub stale: bool,
    /// Where the log was cut, if it did not just end.
    pub cut: Option<Damage>,
    /// Where the checkpoint began.
    pub checkpoint: Position,
    /// Batches behind that.
    pub batches: u64,
    /// Of both.
    pub bytes: u64,
}

impl Recovered {
    /// Whether the data is that of its shard at its position.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.shard.is_some() && self.position != Position::default()
    }
}

/// Reads everything in the folder of a node as a start would, and changes nothing. `None`: it holds no data.
pub fn verify(dir: &Path) -> Result<Option<Recovered>, DiskError> {
    let Some(found) = Found::in_folder(&Folder::within(Arc::new(RealFiles), dir))? else { return Ok(None) };
    let check = |frame: &Frame| replay::check(frame).map_err(|why| found.unfit(why));
    found.read(Consent::Strict, &mut found.ring(0), check).map(Some)
}

/// A folder with a manifest.
pub(super) struct Found {
    folder: Folder,
    listing: Listing,
    pub(crate) manifest: Manifest,
    mark: Option<Mark>,
    /// What was read, and is not known to be synced.
    unsure: RefCell<BTreeMap<Name, Range<u64>>>,
    /// The segments that were read.
    pub(crate) needed: RefCell<NeededFiles>,
}

impl Found {
    pub(super) fn in_folder(folder: &Folder) -> Result<Option<Self>, DiskError> {
        let listing = folder.list()?;
        let Some(manifest) = folder.manifest(&listing)? else {
            if !listing.is_empty() {
                tracing::warn!(dir = %folder.dir.display(), "no first checkpoint was ever finished here: there is no data");
            }
            return Ok(None);
        };
        let mark = folder.read(&listing, Name::Mark)?.and_then(|bytes| Mark::parse(&bytes));
        if mark.is_none() {
            let path = folder.path(Name::Mark);
            tracing::warn!(path = %path.display(), "missing or damaged: nobody can tell whether the log has lost its end");
        }
        let mark = mark.filter(|mark| mark.stream == manifest.stream);
        Ok(Some(Self {
            folder: folder.clone(),
            listing,
            manifest,
            mark,
            unsure: RefCell::default(),
            needed: RefCell::default(),
        }))
    }

    pub(super) fn unfit(&self, why: impl std::fmt::Display) -> DiskError {
        DiskError::Refused(format!("the data in {} is not loaded: {why}", self.folder.dir.display()))
    }

    fn segment(&self, first: u64) -> Name {
        Name::Segment { stream: self.manifest.stream, first }
    }

    /// The segments that begin behind a batch.
    fn segments_behind(&self, batch: u64) -> impl Iterator<Item = (&Name, &u64)> {
        self.listing.range(self.segment(batch.saturating_add(1))..=self.segment(u64::MAX))
    }

    /// About how much there is to read.
    pub(crate) fn bytes(&self) -> u64 {
        let log = self.segments_behind(self.manifest.from.batch.0).map(|(_, len)| *len);
        log.fold(self.manifest.tally.bytes, u64::saturating_add)
    }

    /// How far the log is known to be synced.
    pub(crate) fn synced(&self) -> u64 {
        self.mark.as_ref().map_or(0, |mark| mark.batch).max(self.manifest.to)
    }

    /// The last batch by the newest segment alone.
    pub(super) fn last(&self) -> u64 {
        let from = self.manifest.from.batch.0;
        let Some((&name, _)) = self.segments_behind(from).last() else { return from };
        let mut reader = Reader::open(&self.folder, &self.listing, name).ok();
        let last = std::iter::from_fn(|| reader.as_mut()?.next().ok()?).last();
        last.map_or(self.manifest.first_of(name).map_or(from, |first| first - 1), |frame| frame.number())
    }

    /// A log in memory that ends where the checkpoint begins.
    pub(super) fn ring(&self, budget: usize) -> Ring {
        let mut ring = Ring::new(budget);
        if self.recall(&mut ring).is_none() {
            ring.start_over(self.manifest.from, self.manifest.starts());
        }
        ring
    }

    /// The batches before the checkpoint, which one can do without.
    fn recall(&self, ring: &mut Ring) -> Option<()> {
        let (name, starts) = (self.manifest.recent(self.listing.keys().copied())?, self.manifest.starts());
        let batch = BatchNumber(self.manifest.first_of(name)?.checked_sub(1)?);
        let epoch = starts.iter().rfind(|start| start.first <= batch).map(|start| start.epoch);
        ring.start_over(Position { epoch: epoch.unwrap_or_default(), batch }, starts);
        let mut reader = Reader::open(&self.folder, &self.listing, name).ok()?;
        while ring.last() != self.manifest.from {
            ring.append(reader.next().ok()??).ok()?;
        }
        Some(())
    }

    /// Shows pieces and batches in their order; the batches go into the ring too.
    pub(crate) fn read(
        &self,
        consent: Consent,
        ring: &mut Ring,
        mut each: impl FnMut(&Frame) -> Result<(), DiskError>,
    ) -> Result<Recovered, DiskError> {
        let Manifest { shard, from, keys, .. } = self.manifest;
        let mut pieces =
            Reader::open(&self.folder, &self.listing, Name::Checkpoint(self.manifest.checkpoint))?;
        let (mut piece, mut tally, mut segment, mut bytes) = (pieces.next()?, Tally::default(), None, 0);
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
        cut.iter().try_for_each(|damage| self.judge(damage, position.batch.0, consent))?;
        if tally != self.manifest.tally {
            let why =
                format!("its {} pieces are not the manifest's {}", tally.pieces, self.manifest.tally.pieces);
            return Err(pieces.damage(why).into());
        }
        let boot = self.folder.files.boot(&self.folder.dir);
        let vouched = self.mark.as_ref().is_some_and(|mark| mark.vouches(boot.as_ref()));
        let reached = high_water_mark::reached(&self.folder, shard).filter(|reached| *reached > position);
        if let Some(reached) = reached {
            tracing::warn!(%position, %reached, "the log here has been longer: it was cut, or is an older copy");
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
        // Each life begins a segment of its own: what the one before holds from there on was given up.
        let begins = self.listing.contains_key(&name);
        if begins {
            *segment = Some(Reader::open(&self.folder, &self.listing, name)?);
        }
        if let Some(reader) = segment
            && let Some(batch) = reader.next()?
        {
            ring.append(batch.clone()).map_err(|error| reader.damage(error))?;
            self.needed.borrow_mut().add(begins.then_some(name), std::slice::from_ref(&batch));
            if last >= self.synced() {
                let (name, part) = reader.place();
                self.unsure.borrow_mut().entry(name).or_insert(part.clone()).end = part.end;
            }
            return Ok(Some(batch));
        }
        if last >= self.synced() && self.segments_behind(last).next().is_none() {
            return Ok(None);
        }
        Err(DiskError::from(match segment {
            Some(reader) => reader.damage(format!("the log goes on neither here nor in {name}")),
            None => self.folder.damage(name, "the file is missing"),
        }))
    }

    /// Whether the log may end with this batch.
    fn judge(&self, damage: &Damage, last: u64, consent: Consent) -> Result<(), DiskError> {
        if last < self.manifest.to {
            return Err(damage.clone().into());
        }
        if last >= self.synced() || consent == Consent::TruncateTail {
            return Ok(());
        }
        let remedy = format!(
            "See `capstan inspect`; start once with `--recover truncate-tail` to keep the log up to batch {last} and give \
             up the {} or more behind it; or {LAST_RESORT}",
            self.synced() - last
        );
        Err(DiskError::Damaged { damage: damage.clone(), remedy })
    }

    /// Makes the files say for good that the log ends with this batch, so that it can go on from there.
    pub(super) fn end_at(&self, last: u64) -> io::Result<()> {
        let (folder, files, is_loss) = (&self.folder, &self.folder.files, last < self.synced());
        for (name, part) in self.unsure.take().into_iter().filter(|_| Care::SyncInherited.is_taken()) {
            folder.write_again(name, part)?;
        }
        for path in self.segments_behind(last).map(|(name, _)| folder.path(*name)) {
            if is_loss { files.rename(&path, &path.with_extension("cut")) } else { files.remove(&path) }?;
        }
        folder.sync()?;
        if is_loss { self.promise_nothing(last) } else { Ok(()) }
    }

    /// The files are synced up to this batch, and may lack what was acknowledged behind it.
    pub(super) fn promise_nothing(&self, batch: u64) -> io::Result<()> {
        let mark = Mark { stream: self.manifest.stream, batch, promise: Promise::Nothing, boot: None };
        let file = self.folder.files.write(&self.folder.path(Name::Mark))?;
        file.write_at(&mut [IoSlice::new(&mark.to_bytes()?)], 0)?;
        file.sync()
    }
}
