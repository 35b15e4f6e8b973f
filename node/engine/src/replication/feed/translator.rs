//! Turns the frames of the log into the commands that follow a feed's RDB file. It does no I/O.

use super::{Dialect, FeedError};
use crate::engine::Engine;
use crate::log::{Frame, Kind};
use crate::store::command_stream::CommandWriter;
use crate::store::effect::KeyChange;
use crate::store::{Change, Effect};

/// By how many bytes the commands for the frames of one read may exceed the frames.
const GROWTH_BYTES_MAX: usize = 256 << 20;

pub(super) struct Translator {
    writer: CommandWriter,
    dialect: Dialect,
    /// The id in the markers of the RDB file.
    copy: u64,
    /// For each lane, the first slot whose marker has not been read yet. Effects on lower slots are sent; the
    /// RDB file already includes the others.
    copied_below: Vec<u64>,
    libraries_version: u64,
}

impl Translator {
    /// Must be called before the libraries are read for the RDB file.
    pub(super) fn new(engine: &Engine, copy: u64, dialect: Dialect) -> Self {
        let writer =
            CommandWriter::new([engine.env.random.u64(), engine.env.random.u64()], dialect.is_capstan_import);
        let (copied_below, libraries_version) = (vec![0; engine.lanes.count()], engine.libraries.version());
        Self { writer, dialect, copy, copied_below, libraries_version }
    }

    pub(super) fn translate(&mut self, frames: &[Frame]) -> Result<Vec<u8>, FeedError> {
        let mut commands = Vec::new();
        self.writer
            .set_room(frames.iter().map(|frame| frame.bytes().len()).sum::<usize>() + GROWTH_BYTES_MAX);
        for frame in frames {
            match frame.kind() {
                Kind::EpochOpened => {}
                Kind::Effects => frame.entries().try_for_each(|effect| self.effect(&effect?))?,
                Kind::NodeWide if self.copied_below.iter().all(|below| *below == u64::MAX) => {
                    self.writer.node_wide(frame.node_wide_change()?);
                }
                // The whole file is newer.
                Kind::NodeWide if self.copied_below.iter().all(|below| *below == 0) => {}
                Kind::NodeWide => return Err(FeedError::FileOutdated),
            }
            self.writer.end_batch(&mut commands);
            if self.writer.is_full() {
                return Err(FeedError::TooLarge);
            }
        }
        self.writer.set_room(usize::MAX);
        if let Some(last) = frames.last().filter(|_| self.dialect.is_capstan_import) {
            self.writer.command(&[b"PING", format!("batch {}", last.number()).as_bytes()]);
            self.writer.end_batch(&mut commands);
        }
        Ok(commands)
    }

    fn effect(&mut self, effect: &Effect<'_>) -> Result<(), FeedError> {
        let lane = effect.slot.index() % self.copied_below.len();
        let is_after_marker = u64::from(effect.slot.number()) < self.copied_below[lane];
        match effect.change {
            Change::Key(KeyChange::Marker { copy, piece }) if copy == self.copy => {
                self.copied_below[lane] = piece
            }
            // A `Clear` ends the feed even before its slot's marker, because the file lacks the keys that
            // a migration is copying in.
            change if is_after_marker || change == Change::Key(KeyChange::Clear) => {
                self.writer.effect(effect)?
            }
            _ => {}
        }
        Ok(())
    }

    /// Appends the commands that replace the function libraries, if those have changed.
    pub(super) fn follow_libraries(&mut self, engine: &Engine, commands: &mut Vec<u8>) {
        let version = engine.libraries.version();
        if std::mem::replace(&mut self.libraries_version, version) != version {
            self.writer.command(&[b"FUNCTION", b"FLUSH"]);
            for library in engine.libraries.load().iter() {
                self.writer.command(&[b"FUNCTION", b"LOAD", &library.code]);
            }
            self.writer.end_batch(commands);
        }
    }

    pub(super) fn ping(&mut self, commands: &mut Vec<u8>) {
        self.writer.command(&[b"PING"]);
        self.writer.end_batch(commands);
    }
}
