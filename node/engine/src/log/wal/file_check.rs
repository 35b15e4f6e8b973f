//! Checks the files that a start would need: the system lets a node write and sync on into a file that somebody
//! has removed or replaced.
//!
//! A file is known by a few bytes that it must have at some place, read by its name. If one does not answer, memory has the only
//! copy, and another history begins.

use super::Journal;
use super::error::DiskError;
use super::folder::Folder;
use super::format::{HEADER, Manifest, Name};
use crate::log::Frame;
use crate::store::frame::HEAD;
use std::io;

/// Where a frame begins, and how.
type Sample = (u64, [u8; HEAD]);

/// A file of frames.
#[derive(Debug, Clone)]
struct Entry {
    name: Name,
    /// It is no shorter.
    len: u64,
    newest: Option<Sample>,
    /// The newest at the last call: an older copy that is put into the very file gets the next frames behind a hole.
    earlier: Option<Sample>,
}

impl Entry {
    const fn new(name: Name, len: u64) -> Self {
        Self { name, len, newest: None, earlier: None }
    }

    fn answers(&self, folder: &Folder) -> io::Result<bool> {
        let file = folder.files.read(&folder.path(self.name))?;
        file.read_at(&mut [0], self.len.saturating_sub(1))?;
        let (mut header, mut head) = ([0; HEADER], [0; HEAD]);
        for (at, written) in self.newest.iter().chain(&self.earlier) {
            file.read_at(&mut head, *at)?;
            if head != *written {
                return Ok(false);
            }
        }
        file.read_at(&mut header, 0).map(|()| header[..] == self.name.header())
    }
}

/// The files of one history.
#[derive(Debug, Clone, Default)]
pub(crate) struct NeededFiles {
    manifest: Option<Manifest>,
    segments: Vec<Entry>,
}

impl NeededFiles {
    /// The folder shows this manifest, synced or not.
    pub(crate) fn base(&mut self, manifest: &Manifest) {
        self.segments.retain(|segment| manifest.first_of(segment.name) > Some(manifest.from.batch.0));
        self.manifest = Some(manifest.clone());
    }

    /// The next frames were written or recovered, with which a segment may begin.
    pub(crate) fn add(&mut self, begins: Option<Name>, frames: &[Frame]) {
        self.segments.extend(begins.map(|name| Entry::new(name, HEADER as u64)));
        let Some(segment) = self.segments.last_mut() else { return };
        for frame in frames {
            segment.newest = frame.bytes().first_chunk().map(|head| (segment.len, *head));
            segment.len += frame.bytes().len() as u64;
        }
    }

    /// The first file that is not as it was written. What the disk cannot tell at present is asked again the next time.
    fn missing(&self, folder: &Folder, is_marked: bool) -> Option<Name> {
        let (manifest, listing) = (self.manifest.as_ref()?, folder.list().ok()?);
        let checkpoint =
            Entry::new(Name::Checkpoint(manifest.checkpoint), HEADER as u64 + manifest.tally.bytes);
        let is_gone = |entry: &&Entry| match entry.answers(folder) {
            Ok(answers) => !answers,
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof),
        };
        Some(match folder.manifest(&listing) {
            Err(DiskError::Io { .. } | DiskError::Refused(_)) => return None,
            Err(DiskError::Damaged { .. }) => Name::Manifest,
            Ok(there) if there != self.manifest => Name::Manifest,
            Ok(_) if is_marked && !listing.contains_key(&Name::Mark) => Name::Mark,
            Ok(_) => self.segments.iter().chain([&checkpoint]).find(is_gone)?.name,
        })
    }
}

/// Says whether all are there. No checkpoint is under way. Blocks.
pub(crate) fn call(journal: &Journal, folder: &Folder) -> bool {
    let (stream, needed, is_marked) = {
        let ledger = &mut journal.state.lock().ledger;
        let needed = ledger.history.needed.clone();
        ledger.history.needed.segments.iter_mut().for_each(|segment| segment.earlier = segment.newest);
        (ledger.history.stream, needed, ledger.is_marked())
    };
    let Some(name) = needed.missing(folder, is_marked) else { return true };
    tracing::error!(path = %folder.path(name).display(), "removed or replaced under this node: writes wait until all data is on disk again");
    journal.change(|state| {
        (state.ledger.history.stream == stream).then(|| state.ledger.break_off(state.ledger.history.last))
    });
    false
}
