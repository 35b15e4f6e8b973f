//! Produces a dump for a client on the network, as fast as that client reads it.
//!
//! While the client is behind, the walk through the keys waits. The old values that writes preserve meanwhile are
//! encoded at once, and wait in a temporary file without a name. So a slow client costs a few pieces of memory,
//! and at most one dump's worth of disk. If no file can be written, the old values stay in memory, as they would
//! after a fork.

use super::Persistence;
use super::completeness::{CopyError, Purpose};
use super::dump::{Dump, Format, PIECE_BYTES};
use super::spill::Spill;
use crate::engine::Engine;
use crate::engine::offload::Offload;
use capstan_node_store::snapshot::SNAPSHOTS_MAX;
use capstan_proto::ids::Position;
use capstan_proto::library::Libraries;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// Maximum number of transfers at a time. It leaves one snapshot for SAVE and one for a set-aside entry.
pub(super) const TRANSFERS_MAX: usize = SNAPSHOTS_MAX - 2;
/// The number of pieces that are produced ahead of the client.
const PIECES_AHEAD: usize = 2;
/// While the client is behind, old values go to the temporary file once they take this much memory.
const SPILL_BYTES_MIN: usize = 4 * PIECE_BYTES;
/// How often the memory of the old values is checked while the client is behind.
const SPILL_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A piece of the file, or `None` after the last.
type Piece = Result<Option<Vec<u8>>, CopyError>;

/// An RDB file of one instant, on its way to a client. Dropping it ends the transfer.
#[derive(Debug)]
pub struct Transfer {
    position: Position,
    libraries: Arc<Libraries>,
    pieces: mpsc::Receiver<Piece>,
}

impl Transfer {
    /// Fixes the instant of the file, for which it locks all lanes briefly.
    pub async fn begin(disk: &Arc<Persistence>, format: Format) -> Result<Self, CopyError> {
        let permit = Arc::clone(&disk.saves.transfers).try_acquire_owned().map_err(|_| CopyError::TooMany)?;
        let (core, between_batches) = (Arc::clone(disk), disk.between_batches().await);
        let begun = Offload::of(&disk.engine.env).run(move || {
            let (mut all, position) = core.engine.log.lock_all_and_seal();
            let dump =
                Dump::new(core.engine.wall_time(), format).with_keys(&core, &mut all, Purpose::Copy)?;
            let libraries = Arc::clone(&core.engine.libraries.load());
            drop(all);
            Ok::<_, CopyError>((dump.with_libraries(&libraries), position, libraries))
        });
        let (dump, position, libraries) = begun.await.ok_or(CopyError::Stopping)??;
        drop(between_batches);
        let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
        let producer = Producer {
            dump,
            engine: Arc::clone(&disk.engine),
            spill: None,
            unspilled_piece: None,
            _permit: permit,
        };
        disk.engine.spawn(Box::new(producer).run(sender));
        Ok(Self { position, libraries, pieces })
    }

    /// Returns the log position of the instant. If the node logs its writes, the file has exactly those up to this
    /// position.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Returns the function libraries in the file.
    #[must_use]
    pub const fn libraries(&self) -> &Arc<Libraries> {
        &self.libraries
    }

    /// Returns the next piece of the file, or `None` once, after the last. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, CopyError> {
        self.pieces.recv().await.ok_or(CopyError::Stopping)?
    }
}

/// The task that encodes a transfer. The client gets `spill` first, then `unspilled_piece`, then more of `dump`.
struct Producer {
    dump: Dump,
    engine: Arc<Engine>,
    spill: Option<Spill>,
    /// A piece that could not be written to `spill`. No other is tried until the client has taken it.
    unspilled_piece: Option<Vec<u8>>,
    /// Declared after `dump`, so that the next transfer finds room for its snapshot.
    _permit: OwnedSemaphorePermit,
}

impl Producer {
    async fn run(mut self: Box<Self>, sender: mpsc::Sender<Piece>) {
        let offload = Offload::of(&self.engine.env);
        loop {
            let room = match sender.try_reserve() {
                Ok(room) => Some(room),
                Err(TrySendError::Closed(())) => break,
                Err(TrySendError::Full(())) if self.should_spill() => None,
                Err(TrySendError::Full(())) => {
                    // The next round finds out whether there is room now.
                    let _ = tokio::time::timeout(SPILL_CHECK_INTERVAL, sender.reserve()).await;
                    continue;
                }
            };
            let Some(room) = room else {
                let Some(spilled) = offload.run(move || self.spill_piece()).await else { return };
                self = spilled;
                continue;
            };
            let Some((piece, rest)) = offload.run(move || (self.next_piece(), self)).await else { return };
            let has_more = matches!(piece, Ok(Some(_)));
            self = rest;
            room.send(piece);
            if !has_more {
                break;
            }
        }
        offload.run(move || drop(self)).await;
    }

    fn should_spill(&self) -> bool {
        self.unspilled_piece.is_none() && self.dump.preserved_bytes() >= SPILL_BYTES_MIN
    }

    /// Moves one piece of old values from memory to the temporary file. Blocking.
    fn spill_piece(mut self: Box<Self>) -> Box<Self> {
        let piece = self.dump.preserved_piece();
        let spill = self.spill.take().map_or_else(|| Spill::create(&self.engine), Ok);
        if let Err(error) = spill.and_then(|spill| self.spill.insert(spill).push(&piece)) {
            tracing::debug!(%error, "old values for a slow client of SYNC stay in memory");
            self.unspilled_piece = Some(piece);
        }
        self
    }

    /// Returns the next piece: from `spill`, then `unspilled_piece`, then `dump`. Blocking.
    fn next_piece(&mut self) -> Piece {
        let piece = if let Some(spill) = self.spill.as_mut().filter(|spill| !spill.is_empty()) {
            Some(spill.pop().map_err(CopyError::Spill)?)
        } else {
            self.unspilled_piece
                .take()
                .or_else(|| (!self.dump.has_ended()).then(|| self.dump.piece(&self.engine.lanes)))
        };
        // A replica exits if it cannot load a file that has arrived whole.
        self.dump.check_loadable()?;
        Ok(piece)
    }
}
