//! Feeds a client of PSYNC, such as a Redis replica: an RDB file, and then the log as commands.
//!
//! The file is copied slot by slot while clients write, and a marker in the log records when each slot was
//! copied (rule `marker-begins-copy`). The stream leaves out a slot's effects up to its marker. A feed only
//! reads the backlog, so no reply and no failover waits for it. It cannot be resumed.

mod registry;
mod translator;

pub use registry::{FeedFacts, Feeds, Progress};

use crate::engine::Engine;
use crate::engine::offload::Offload;
use crate::log::BacklogError;
use crate::log::holds::Hold;
use crate::persistence::marked_dump::MarkedDump as Dump;
use crate::rdb::Origin;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Position, ShardEpoch};
use std::sync::Arc;
use std::time::Duration;
use translator::Translator;

/// The number of bytes read from the log at a time.
const LOG_READ_BYTES: usize = 256 * 1024;
/// How soon an idle feed notices a change of the function libraries or of this node's role.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between the PINGs of an idle feed, as in Redis.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Why a feed ends, or cannot begin.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    #[error("this node does not serve as a primary")]
    NotPrimary,
    #[error("slots are moving to this node")]
    Migrating,
    #[error("{0}")]
    Untranslatable(#[from] crate::store::command_stream::Untranslatable),
    #[error("a database was flushed or swapped while the RDB file was being written")]
    FileOutdated,
    #[error(
        "Valkey cannot load arrays, or stream entries that XNACK has released: delete them, or use Redis 8.8"
    )]
    NotLoadable,
    #[error("the commands for one batch are too large")]
    TooLarge,
    #[error("the client reads too slowly ({0}): raise the replica class of client-output-buffer-limit")]
    TooSlow(#[from] BacklogError),
    #[error("the log cannot be read: {0}")]
    Log(#[from] crate::log::FrameError),
    #[error("this node is stopping")]
    Stopping,
}

/// What the client has said about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dialect {
    /// The server whose RDB format it reads.
    pub origin: Origin,
    /// Whether the client is `capstan import`. It knows all commands and types, and wants `PING "batch N"`
    /// after each read of the log, to compare with `master_repl_offset`.
    pub is_capstan_import: bool,
}

/// Returns the id of this node's feeds: 40 hex digits that change with the process and the epoch.
#[must_use]
pub fn id(engine: &Engine) -> String {
    format!("{:.24}{:016x}", engine.run_id(), engine.log.primary_epoch().0)
}

/// Checks that this node can begin a feed.
pub fn check_available(engine: &Engine) -> Result<(), FeedError> {
    let view = engine.view();
    let shard = view.shard().map(|shard| shard.id);
    if !engine.serving.covers(engine.now()) {
        Err(FeedError::NotPrimary)
    } else if view.topology().migrations.values().any(|migration| migration.target == shard) {
        Err(FeedError::Migrating)
    } else {
        Ok(())
    }
}

/// Makes the node record its effects, even if it has neither a replica nor a WAL.
struct Recording(Arc<Engine>);

impl Drop for Recording {
    fn drop(&mut self) {
        let engine = Arc::clone(&self.0);
        // This locks all lanes. Without a runtime, the node has stopped.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || engine.log.adjust_readers(engine.mode, -1));
        }
    }
}

/// The data for one client of PSYNC.
#[allow(missing_debug_implementations)]
pub struct Feed {
    engine: Arc<Engine>,
    epoch: ShardEpoch,
    /// The log has been translated up to this position.
    position: Position,
    /// `dump` and `translator` are `None` while a blocking thread has them.
    dump: Option<Dump>,
    translator: Option<Translator>,
    last_sent: BootInstant,
    hold: Hold,
    _recording: Recording,
}

impl Feed {
    /// Begins a feed at the end of the log.
    pub async fn begin(engine: &Arc<Engine>, dialect: Dialect) -> Result<Self, FeedError> {
        let recorded = Arc::clone(engine);
        let recording = Offload::of(&engine.env).run(move || {
            recorded.log.adjust_readers(recorded.mode, 1);
            Recording(recorded)
        });
        let _recording = recording.await.ok_or(FeedError::Stopping)?;
        let hold = engine.log.hold(None, engine.config.output_limits().replica);
        let (epoch, position, copy) =
            (engine.log.primary_epoch(), engine.log.last(), engine.env.random.u64());
        hold.advance(position.batch.0);
        // A migration that begins after this check clears its slots after `position`, which ends the feed.
        check_available(engine)?;
        let translator = Translator::new(engine, copy, dialect);
        let dump = Dump::for_feed(engine.wall_time(), copy, dialect.origin, dialect.is_capstan_import)
            .with_libraries(&engine.libraries.load());
        let (engine, last_sent) = (Arc::clone(engine), engine.now());
        Ok(Self {
            engine,
            epoch,
            position,
            dump: Some(dump),
            translator: Some(translator),
            last_sent,
            hold,
            _recording,
        })
    }

    /// Returns the newest batch whose commands have been returned, or that the RDB file includes.
    #[must_use]
    pub const fn batch(&self) -> u64 {
        self.position.batch.0
    }

    /// Returns the next piece of the RDB file, or `None` after the last.
    pub async fn next_file_piece(&mut self) -> Result<Option<Vec<u8>>, FeedError> {
        let Some(mut dump) = self.dump.take().filter(|dump| !dump.has_ended()) else { return Ok(None) };
        let engine = Arc::clone(&self.engine);
        let copying = Offload::of(&self.engine.env).run(move || (dump.piece(&engine.lanes), dump));
        let (piece, dump) = copying.await.ok_or(FeedError::Stopping)?;
        // A replica exits if it cannot load a file that has arrived whole.
        dump.is_loadable().then_some(()).ok_or(FeedError::NotLoadable)?;
        self.dump = Some(dump);
        self.check_epoch()?;
        Ok(Some(piece))
    }

    fn check_epoch(&self) -> Result<(), FeedError> {
        (self.engine.log.primary_epoch() == self.epoch).then_some(()).ok_or(FeedError::NotPrimary)
    }

    /// Waits until the log has grown, or for a short time. This may be cancelled.
    pub async fn until_due(&self) {
        let grown = self.engine.log.until(|log| (log.last() != self.position).then_some(()));
        // A timeout only means that the log is idle.
        let _ = tokio::time::timeout(POLL_INTERVAL, grown).await;
    }

    /// Returns the next commands, which may be none.
    pub async fn next_commands(&mut self) -> Result<Vec<u8>, FeedError> {
        let frames = self.engine.log.read_after(self.position, LOG_READ_BYTES);
        // Check after the read: frames that this node received as a replica must not be sent.
        self.check_epoch()?;
        let (frames, mut translator) = (frames?, self.translator.take().ok_or(FeedError::Stopping)?);
        self.position = frames.last().map_or(self.position, |frame| frame.position());
        self.hold.advance(self.batch());
        let is_idle = frames.is_empty();
        let translate = move || (translator.translate(&frames), translator);
        let (commands, mut translator) = match is_idle {
            true => translate(),
            false => Offload::of(&self.engine.env).run(translate).await.ok_or(FeedError::Stopping)?,
        };
        let (mut commands, now) = (commands?, self.engine.now());
        translator.follow_libraries(&self.engine, &mut commands);
        if commands.is_empty() && now.since(self.last_sent) >= PING_INTERVAL {
            translator.ping(&mut commands);
        }
        self.last_sent = if commands.is_empty() { self.last_sent } else { now };
        self.translator = Some(translator);
        Ok(commands)
    }
}
