//! Turns the frames of the log into the commands that follow a feed's RDB file. It does no I/O.
//!
//! The commands come in pieces, so a feed's memory does not depend on the size of a batch.

use super::{Dialect, FeedError};
use crate::log::{Frame, FrameError, Kind};
use crate::persistence::dump::NotLoadable;
use capstan_node_store::command_stream::{CommandWriter, Follower};
use capstan_node_store::effect::KeyChange;
use capstan_node_store::rdb::Origin;
use capstan_node_store::{Change, Databases, Effect, NodeWide, codec};
use capstan_proto::library::Libraries;
use std::collections::VecDeque;

/// A piece of commands ends at this size. It may exceed it by the commands for one effect.
const PIECE_BYTES: usize = 256 * 1024;

pub(super) struct Translator {
    writer: CommandWriter,
    databases: Databases,
    /// Whether the client is told the batch numbers.
    is_capstan_import: bool,
    /// The server that the client is, as far as its RDB format shows.
    origin: Origin,
    /// The frames that have not been translated to their end.
    frames: VecDeque<Frame>,
    /// The bytes of the first frame's body that have been translated.
    translated_bytes: usize,
    /// The newest batch that has been translated to its end.
    batch: u64,
}

impl Translator {
    /// Creates a translator for the frames after `batch`. `random` must be unpredictable.
    pub(super) fn new(random: [u64; 2], dialect: Dialect, databases: Databases, batch: u64) -> Self {
        let (follower, origin) = (dialect.follower, dialect.format.origin);
        let (writer, is_capstan_import) =
            (CommandWriter::new(random, follower), follower == Follower::CapstanImport);
        Self {
            writer,
            databases,
            is_capstan_import,
            origin,
            frames: VecDeque::new(),
            translated_bytes: 0,
            batch,
        }
    }

    pub(super) const fn batch(&self) -> u64 {
        self.batch
    }

    /// Returns whether all frames have been translated.
    pub(super) fn is_idle(&self) -> bool {
        self.frames.is_empty()
    }

    pub(super) fn add(&mut self, frames: Vec<Frame>) {
        self.frames.extend(frames);
    }

    /// Returns the next piece of commands, which may end inside a transaction.
    pub(super) fn next_piece(&mut self) -> Result<Vec<u8>, FeedError> {
        let (mut commands, batch_before) = (Vec::new(), self.batch);
        while commands.len() < PIECE_BYTES
            && let Some(frame) = self.frames.front().cloned()
        {
            match frame.kind() {
                Kind::EpochOpened => {}
                Kind::NodeWide => self.writer.node_wide(frame.node_wide_change()?),
                Kind::Effects => {
                    self.translate_effects(frame.body())?;
                    if self.translated_bytes < frame.body().len() {
                        self.writer.flush_partial_batch(&mut commands);
                        return Ok(commands);
                    }
                }
            }
            self.writer.end_batch(&mut commands);
            self.frames.pop_front();
            (self.translated_bytes, self.batch) = (0, frame.number());
        }
        if self.is_capstan_import && self.batch != batch_before {
            self.writer.command(&[b"PING", format!("batch {}", self.batch).as_bytes()]);
            self.writer.end_batch(&mut commands);
        }
        Ok(commands)
    }

    /// Translates more of the first frame's `body`, up to its end or to the size of a piece.
    fn translate_effects(&mut self, body: &[u8]) -> Result<(), FeedError> {
        while self.translated_bytes < body.len() && self.writer.pending_bytes() < PIECE_BYTES {
            let (effect, rest) = codec::decode(&body[self.translated_bytes..]).map_err(FrameError::from)?;
            self.check_type(&effect)?;
            if effect.change == Change::Key(KeyChange::ClearDatabase)
                && self.databases.home(effect.db).is_some()
            {
                self.writer.node_wide(NodeWide::FlushDb(effect.db));
            } else {
                self.writer.effect(&effect)?;
            }
            self.translated_bytes = body.len() - rest.len();
        }
        Ok(())
    }

    /// Fails for a type that Valkey's modules lack. Even with `follower-modules`, Valkey would drop the write.
    fn check_type(&self, effect: &Effect<'_>) -> Result<(), NotLoadable> {
        if let Change::Registered(change) = effect.change
            && self.origin == Origin::Valkey
            && change.data_type.module().is_some()
            && !change.data_type.is_known_to_valkey
        {
            return Err(NotLoadable::UnknownToValkey(change.data_type.plural));
        }
        Ok(())
    }

    /// Appends the commands that replace the function libraries. The translator must be idle.
    pub(super) fn replace_libraries(&mut self, libraries: &Libraries, commands: &mut Vec<u8>) {
        self.writer.command(&[b"FUNCTION", b"FLUSH"]);
        for library in libraries.iter() {
            self.writer.command(&[b"FUNCTION", b"LOAD", &library.code]);
        }
        self.writer.end_batch(commands);
    }

    /// Appends a PING. The translator must be idle.
    pub(super) fn ping(&mut self, commands: &mut Vec<u8>) {
        self.writer.command(&[b"PING"]);
        self.writer.end_batch(commands);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::dump::Format;
    use crate::replication::feed::Contents;
    use capstan_node_store::frame::FRAME_HEADER_BYTES;
    use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
    use capstan_proto::slot::Slot;

    #[test]
    fn large_batch_comes_in_small_pieces_as_one_transaction() {
        let (key, mut bytes) = (&[b'k'; 10_000][..], vec![0; FRAME_HEADER_BYTES]);
        let effect = Effect { slot: Slot::of_key(key), db: 0, key, change: Change::set(b"v", None) };
        (0..300).for_each(|_| codec::encode(&effect, &mut bytes));
        let position = Position { epoch: ShardEpoch(1), batch: BatchNumber(8) };
        let dialect =
            Dialect { format: Format::REDIS, contents: Contents::All, follower: Follower::CapstanImport };
        let mut translator = Translator::new([1, 2], dialect, Databases::Pinned, 7);
        translator.add(vec![Frame::seal(bytes[..].into(), position, Kind::Effects, 300)]);
        let mut all = String::new();
        while !translator.is_idle() {
            assert_eq!(translator.batch(), 7);
            let piece = translator.next_piece().unwrap();
            assert!(piece.len() < PIECE_BYTES + 2 * key.len(), "{} bytes", piece.len());
            all.push_str(str::from_utf8(&piece).unwrap());
        }
        let words = all.lines().filter(|line| !line.starts_with(['*', '$', 'k', 'v']));
        let wanted =
            [&["MULTI", "SELECT", "0"][..], &["SET"; 300], &["EXEC", "SELECT", "0", "PING", "batch 8"]];
        assert_eq!((Vec::from_iter(words), translator.batch()), (wanted.concat(), 8));
    }

    #[test]
    fn clearing_a_database_in_its_home_becomes_flushdb_only_if_it_is_pinned() {
        let (slot, mut bytes) = (Slot::home_of(3).unwrap(), vec![0; FRAME_HEADER_BYTES]);
        codec::encode(
            &Effect { slot, db: 3, key: b"", change: Change::Key(KeyChange::ClearDatabase) },
            &mut bytes,
        );
        let translated = |databases| {
            let dialect =
                Dialect { format: Format::REDIS, contents: Contents::All, follower: Follower::Plain };
            let mut translator = Translator::new([1, 2], dialect, databases, 0);
            translator.add(vec![Frame::seal(bytes[..].into(), Position::default(), Kind::Effects, 1)]);
            translator.next_piece().map(|piece| String::from_utf8(piece).unwrap())
        };
        let commands = translated(Databases::Pinned).unwrap();
        assert!(commands.contains("SELECT\r\n$1\r\n3\r\n*2\r\n$7\r\nFLUSHDB"), "{commands}");
        assert!(translated(Databases::ByName(16)).is_err());
    }
}
