//! The calls that put the log on the medium: frames into segments, and the mark behind their sync. Blocks; decides nothing.

use super::error::Care;
use super::folder::Folder;
use super::format::{END, Mark, Name};
use super::watermarks::{Round, Run, SEGMENT};
use capstan_proto::env::File;
use std::io::{self, IoSlice};
use std::sync::Arc;

/// A busy segment grows by so many zeros at a time. Frames that are written over them cost half, and so does their sync, since the
/// file has its pages, blocks and length already. Unit tests see that happen.
const STEP: usize = if cfg!(test) { 512 } else { 256 << 10 };
static ZEROS: [u8; STEP / 16] = [0; _];

/// Writes frames.
pub(crate) struct Appender {
    folder: Folder,
    file: Option<Arc<dyn File>>,
    /// Behind the last frame that was written whole.
    offset: u64,
    /// Up to here the file needs no zeros.
    paved: u64,
}

impl Appender {
    pub(crate) const fn new(folder: Folder) -> Self {
        Self { folder, file: None, offset: 0, paved: 0 }
    }

    /// Says into which file. What an error leaves behind, the next try writes over.
    pub(crate) fn append(&mut self, run: &Run) -> io::Result<Arc<dyn File>> {
        if let Some(name) = run.begins {
            let (files, path) = (&self.folder.files, self.folder.path(name));
            if let Some(spare) = run.spare {
                // Pages that a file has already are cheaper to write and to sync; a new file will do, too.
                let _ = files.rename(&self.folder.path(spare), &path);
            }
            (self.file, self.offset) = (Some(files.write(&path)?), 0);
            self.paved = run.spare.map_or(STEP as u64, |_| SEGMENT);
        }
        let file = self.file.clone().ok_or(io::ErrorKind::NotFound)?;
        let header = run.begins.map(Name::header);
        let frames = run.frames.iter().map(|frame| &frame.bytes()[..]);
        let parts = header.as_deref().into_iter().chain(frames).chain([&END[..]]);
        let mut parts: Vec<_> = parts.map(IoSlice::new).collect();
        let len: usize = parts.iter().map(|part| part.len()).sum();
        self.pave(&*file, len);
        file.write_at(&mut parts, self.offset)?;
        self.offset += (len - END.len()) as u64;
        Ok(file)
    }

    /// Ahead of a short write that leaves what is paved: the step in which it ends.
    fn pave(&mut self, file: &dyn File, len: usize) {
        let end = self.offset + len as u64;
        if end > self.paved {
            self.paved = end.next_multiple_of(STEP as u64);
            let from = self.paved - STEP as u64;
            if len < STEP && (self.offset..SEGMENT).contains(&from) {
                // A disk that has no room for them may still have it for the frames.
                let _ = file.write_at(&mut [IoSlice::new(&ZEROS); STEP / ZEROS.len()], from);
            }
        }
    }
}

/// What was written since the last sync began.
#[derive(Default)]
pub(crate) struct Unsynced {
    pub(crate) files: Vec<Arc<dyn File>>,
    has_new_name: bool,
}

impl Unsynced {
    pub(crate) fn add(&mut self, file: Arc<dyn File>, run: &Run) {
        self.has_new_name |= run.begins.is_some();
        if run.begins.is_some() || self.files.is_empty() {
            self.files.push(file);
        }
    }
}

/// Syncs them.
pub(crate) struct Syncer {
    folder: Folder,
    boot: Option<String>,
    mark: Option<Arc<dyn File>>,
}

impl Syncer {
    pub(crate) const fn new(folder: Folder) -> Self {
        Self { folder, boot: None, mark: None }
    }

    pub(crate) fn sync(&self, unsynced: Unsynced) -> io::Result<()> {
        unsynced.files.into_iter().try_for_each(|file| file.sync())?;
        if unsynced.has_new_name && Care::SyncNames.is_taken() { self.folder.sync() } else { Ok(()) }
    }

    /// A mark that is lost leaves an older one, which is true as well: only a new promise is worth a sync.
    pub(super) fn mark(&mut self, round: Round) -> io::Result<()> {
        let Some((stream, batch, promise)) = round.mark else { return Ok(()) };
        let Folder { files, dir, .. } = &self.folder;
        if round.promises {
            (self.mark, self.boot) = (Some(files.write(&self.folder.path(Name::Mark))?), files.boot(dir));
        }
        let file = self.mark.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let bytes = Mark { stream, batch, promise, boot: self.boot.clone() }.to_bytes()?;
        file.write_at(&mut [IoSlice::new(&bytes)], 0)?;
        if round.promises { file.sync().and_then(|()| self.folder.sync()) } else { Ok(()) }
    }
}
