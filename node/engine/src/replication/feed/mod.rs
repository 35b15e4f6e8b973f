//! Feeds a client of PSYNC or SYNC, such as a Redis replica: an RDB file, and then the log as commands.
//!
//! The file has the data at one position of the log, and the commands are those of all later batches. A replica logs
//! the batches that it receives, so it feeds clients as a primary does. A feed only reads the log, so no reply
//! and no failover waits for it. It cannot be resumed.

mod file;
mod registry;
mod translator;

pub use file::RdbFile;
pub use registry::{FeedFacts, Feeds, Progress};

use super::Replication;
use crate::config::Mode;
use crate::engine::Engine;
use crate::engine::offload::Offload;
use crate::export::{LogReadError, LogReader};
use crate::persistence::completeness::{self, CopyError, Purpose};
use crate::persistence::dump::{Dump, Format, NotLoadable};
use crate::persistence::transfer::Transfer;
use capstan_node_resp::Error;
use capstan_node_store::command_stream::Follower;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::Position;
use std::sync::Arc;
use std::time::Duration;
use translator::Translator;

/// How soon an idle feed notices a change of the function libraries or of this node's role.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between the PINGs of an idle feed, as in Redis.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Why a feed ends, or cannot begin.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    #[error("this node is neither a primary with a lease nor a replica with data")]
    NotServing,
    #[error("this node has changed its role")]
    RoleChanged,
    #[error("slots are moving to this node")]
    Migrating,
    #[error("this node has {} followers already", registry::FEEDS_MAX)]
    TooMany,
    #[error("{0}")]
    Copy(#[from] CopyError),
    #[error("{0}")]
    NotLoadable(#[from] NotLoadable),
    #[error("{0}")]
    Untranslatable(#[from] capstan_node_store::command_stream::Untranslatable),
    #[error("the temporary RDB file for a client without `REPLCONF capa eof` has failed: {0}")]
    TemporaryFile(std::io::Error),
    #[error("the client reads too slowly, or this node has had a full sync: {0}")]
    TooSlow(LogReadError),
    #[error("this replica has discarded writes that the client already has")]
    Diverged,
    #[error("the log cannot be read: {0}")]
    Log(#[from] crate::log::FrameError),
    #[error("this node is stopping")]
    Stopping,
}

impl From<LogReadError> for FeedError {
    fn from(error: LogReadError) -> Self {
        match error {
            LogReadError::FellBehind { .. } => Self::TooSlow(error),
            LogReadError::Diverged(_) => Self::Diverged,
            LogReadError::RoleChanged => Self::RoleChanged,
            LogReadError::Stopping => Self::Stopping,
        }
    }
}

impl From<&FeedError> for Error {
    fn from(why: &FeedError) -> Self {
        // A Redis replica retries after this error code.
        Self::Custom(format!("NOMASTERLINK Can't SYNC now: {why}").into())
    }
}

/// What an RDB file contains, as chosen by `REPLCONF rdb-filter-only`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Contents {
    /// Keys and function libraries.
    #[default]
    All,
    /// Only the function libraries, for `redis-cli --functions-rdb`.
    Functions,
    /// Neither keys nor libraries, for `redis-cli --replica`.
    Nothing,
}

/// What the client wants to get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dialect {
    pub format: Format,
    pub contents: Contents,
    /// Which commands and types the client has. `capstan import` also wants `PING "batch N"` after each piece
    /// of commands, to compare with `master_repl_offset`.
    pub follower: Follower,
}

/// Returns the id of the feeds whose offsets are batch numbers: 40 hex digits that change with the process and the
/// epoch.
#[must_use]
pub fn id(engine: &Engine) -> String {
    format!("{:.24}{:016x}", engine.run_id(), engine.log.primary_epoch().0)
}

/// Checks that this node can begin a feed.
pub fn check_available(core: &Replication) -> Result<(), FeedError> {
    completeness::check(&core.disk, Purpose::Copy)?;
    let (engine, view) = (&core.engine, core.engine.view());
    let shard = view.shard().map(|shard| shard.id);
    // A replica at the default position has not synced yet.
    let is_replica = view.shard().is_some_and(|shard| shard.primary != view.me())
        && engine.log.primary_epoch().0 == 0
        && engine.log.last() != Position::default();
    if !is_replica && !engine.serving.covers(engine.now()) {
        Err(FeedError::NotServing)
    } else if view.topology().migrations.values().any(|migration| migration.target == shard) {
        Err(FeedError::Migrating)
    } else {
        Ok(())
    }
}

/// The commands for one client of PSYNC or SYNC.
#[allow(missing_debug_implementations)]
pub struct Feed {
    engine: Arc<Engine>,
    log: LogReader,
    /// `None` while a blocking thread has it.
    translator: Option<Translator>,
    /// The libraries' version when they were last sent. It may be too old, which only causes a resend.
    libraries_version: u64,
    last_sent: BootInstant,
}

impl Feed {
    /// Begins a feed at the end of the log, and returns it with its RDB file. This locks all lanes briefly.
    pub async fn begin(core: &Replication, dialect: Dialect) -> Result<(Self, RdbFile), FeedError> {
        let (engine, mut log) = (&core.engine, LogReader::start(&core.disk).await?);
        let libraries_version = engine.libraries.version();
        let slot_versions = || {
            let shard = engine.view().shard().map(|shard| shard.id).filter(|_| engine.mode == Mode::Cluster);
            shard.map(|shard| engine.topology().slot_versions.of(shard))
        };
        let versions_before = slot_versions();
        let (position, file) = begin_file(core, dialect).await?;
        log.skip_to(position);
        // The file lacks the keys that a migration was copying in, even if that has ended since. A migration that
        // begins later clears its slots after `position`, which ends the feed.
        check_available(core)?;
        (slot_versions() == versions_before).then_some(()).ok_or(FeedError::Migrating)?;
        let random = [engine.env.random.u64(), engine.env.random.u64()];
        let translator = Some(Translator::new(random, dialect, core.engine.lanes.layout(), position.batch.0));
        let (engine, last_sent) = (Arc::clone(engine), engine.now());
        let feed = Self { engine, log, translator, libraries_version, last_sent };
        feed.check_role().map(|()| (feed, file))
    }

    /// Returns the newest batch whose commands have all been returned, or that the RDB file includes.
    #[must_use]
    pub fn batch(&self) -> u64 {
        self.translator.as_ref().map_or(0, Translator::batch)
    }

    /// Fails if the node's role has changed since the feed began. A client that connects through a proxy must then find
    /// the new primary.
    pub fn check_role(&self) -> Result<(), FeedError> {
        Ok(self.log.check_role()?)
    }

    /// Waits until there are commands to send, or for a short time. This may be cancelled.
    pub fn until_due(&self) -> impl Future<Output = ()> + use<> {
        let (is_idle, more) =
            (self.translator.as_ref().is_some_and(Translator::is_idle), self.log.until_more());
        async move {
            if is_idle {
                // A timeout only means that the log is idle.
                let _ = tokio::time::timeout(POLL_INTERVAL, more).await;
            }
        }
    }

    /// Returns the next commands, which may be none.
    pub async fn next_commands(&mut self) -> Result<Vec<u8>, FeedError> {
        let mut translator = self.translator.take().ok_or(FeedError::Stopping)?;
        if translator.is_idle() {
            translator.add(self.log.read().await?);
        }
        let (commands, mut translator) = if translator.is_idle() {
            (Ok(Vec::new()), translator)
        } else {
            let translating =
                Offload::of(&self.engine.env).run(move || (translator.next_piece(), translator));
            translating.await.ok_or(FeedError::Stopping)?
        };
        let (mut commands, now) = (commands?, self.engine.now());
        if translator.is_idle() {
            let version = self.engine.libraries.version();
            if std::mem::replace(&mut self.libraries_version, version) != version {
                translator.replace_libraries(&self.engine.libraries.load(), &mut commands);
            }
            if commands.is_empty() && now.since(self.last_sent) >= PING_INTERVAL {
                translator.ping(&mut commands);
            }
        }
        self.last_sent = if commands.is_empty() { self.last_sent } else { now };
        self.translator = Some(translator);
        Ok(commands)
    }
}

/// Begins an RDB file, and returns it with the position of the log that it corresponds to.
async fn begin_file(core: &Replication, dialect: Dialect) -> Result<(Position, RdbFile), FeedError> {
    let engine = &core.engine;
    let keyless = || Dump::new(engine.wall_time(), dialect.format);
    let mut dump = match dialect.contents {
        Contents::All => {
            let transfer = Transfer::begin(&core.disk, dialect.format).await?;
            return Ok((transfer.position(), RdbFile::new(engine, Vec::new(), Some(transfer))));
        }
        Contents::Functions => keyless().with_libraries(&engine.libraries.load()),
        Contents::Nothing => keyless(),
    };
    Ok((engine.log.last(), RdbFile::new(engine, dump.piece(&engine.lanes), None)))
}
