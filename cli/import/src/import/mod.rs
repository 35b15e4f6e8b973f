//! `capstan import`: copies a running server or cluster into another one, and keeps the copy current.
//!
//! Each write of the source must take effect exactly once, although the importer may be killed, connections
//! break, and the two sides have different shards and clocks. So the importer copies the current values of
//! keys instead of replaying commands.
//!
//! `link` acts as a replica of one source primary, and `watch` keeps one link to each primary. The links fill
//! the `backlog` with snapshots and the names of changed keys. `follow` drains the backlog in rounds, which
//! `copier` executes. The replication stream only identifies the keys to read again, so any step can be
//! repeated after a failure.
//!
//! A key is read with DUMP and written with RESTORE, so a command may span the target's shards or be unknown
//! to it. The source serves one DUMP for each changed key and round, and the target's keys are consistent
//! with each other only once the source is idle or paused. A DUMP can see a write before the stream has it,
//! so recent keys are read again after a failover of the source. `series` adds what time series need.
//!
//! Replaying every command would need an offset stored atomically with each write, in each of the target's
//! slots. The target would also have to accept every command of every source version, and stop expiring keys
//! while the stream lags. Keyspace events cannot replace PSYNC: they are lost with a connection, and do not
//! show when the target has caught up.

mod backlog;
mod changes;
mod copier;
mod evicted;
mod follow;
mod functions;
mod gateways;
mod indexes;
mod large;
mod link;
mod memory;
mod pending;
mod protection;
mod series;
mod skipped;
mod slow_key;
mod snapshot;
mod state;
mod sweep;
mod target;
mod transfer;
mod unconfirmed;
mod unknown;
mod upgrade;
mod usage;
mod user_list;
mod users;
mod watch;

use crate::client::Client;
use crate::gateway::Port;
use crate::values::Fetcher;
use crate::{Endpoint, Error, Result, Selection, Work, resp, walk};
use backlog::Backlog;
use capstan_proto::env::BootInstant;
use copier::Copier;
use follow::Follower;
use parking_lot::Mutex;
use serde::Serialize;
use state::{Checkpoint, State};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use target::Target;
use tokio::sync::Notify;

/// How keys are read from the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// As a replica, or with SCAN if the source forbids that.
    Auto,
    /// As a replica.
    Psync,
    /// With SCAN and DUMP, in one pass.
    Scan,
}

/// What happens to a key that the target has, and that the import did not write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conflict {
    /// The import stops with an error, and the target's key stays.
    Stop,
    /// The target's key stays, and the import continues.
    Keep,
    /// The source's key replaces it.
    Replace,
}

/// How a cutover pauses the source's writers.
#[derive(Debug, Clone, Copy)]
pub struct Cutover {
    /// The longest pause for one attempt. If the attempt takes longer, the writers resume.
    pub max_pause: Duration,
    /// How long the writers stay paused after the cutover.
    pub hold: Duration,
}

/// When a live import ends.
#[derive(Debug, Clone, Copy)]
pub enum Until {
    /// When it is interrupted.
    Interrupted,
    /// When it has caught up once.
    CaughtUp,
    /// When the source's writers are paused, and the target has all their writes.
    Cutover(Cutover),
}

/// The options of an import.
#[derive(Clone)]
pub struct Options {
    /// The server or cluster to copy from.
    pub source: Endpoint,
    /// The server or cluster to copy to.
    pub target: Endpoint,
    /// The keys to copy.
    pub selection: Selection,
    /// The directory for the import's saved progress and for the source's snapshots.
    pub state: PathBuf,
    /// How keys are read.
    pub method: Method,
    /// What happens to a key that the target already has, and that the import did not write.
    pub conflict: Conflict,
    /// When to end.
    pub until: Until,
    /// Whether the import continues even if clients write to the target.
    pub allows_target_writes: bool,
    /// Whether the import continues even if the target evicts keys.
    pub allows_eviction: bool,
    /// Whether a value that the target cannot store is left out instead of ending the import.
    pub skips_unsupported: bool,
    /// Unknown commands of the replication stream that the user says change no keys.
    pub skipped_commands: Vec<String>,
    /// Whether function libraries are copied.
    pub copies_functions: bool,
    /// Whether search indexes are copied.
    pub copies_indexes: bool,
    /// Whether ACL users are copied.
    pub copies_users: bool,
}

/// What an import is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Waiting for snapshots, or receiving them.
    #[default]
    Receiving,
    /// Copying all keys.
    Copying,
    /// Searching the target for imported keys that the source has since deleted.
    Sweeping,
    /// Copying changes.
    Following,
}

/// The counters of an import, since this process started it.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Progress {
    pub phase: Phase,
    /// Keys read from snapshots or by SCAN.
    pub read: u64,
    /// The number of times that a whole key was written to the target.
    pub written: u64,
    /// The number of keys deleted at the target.
    pub deleted: u64,
    /// Commands of the source that were replayed at the target, to avoid copying a large key again, and
    /// those that have changed samples of a time series.
    pub replayed: u64,
    /// Keys and libraries that the target already had, and kept.
    pub kept: u64,
    /// Keys of the source that the target cannot store, including those that earlier runs have left out.
    pub skipped: u64,
    /// Keys of the target that release 0.2.0 may have imported. Its records cannot prove that, so the import
    /// reports them instead of deleting them.
    pub unconfirmed: u64,
    /// Function libraries of the source.
    pub libraries: u64,
    /// ACL users that were copied.
    pub users: u64,
    /// The number of changed keys and commands to replay that the import last took from its queue.
    pub pending: u64,
    /// Bytes of the source's replication streams that were not applied yet when that was last measured.
    /// `None` if unknown.
    pub lag_bytes: Option<u64>,
    /// Bytes of snapshots received.
    pub snapshot_bytes: u64,
    /// Snapshots received.
    pub full_syncs: u64,
    /// Replication streams that were continued without a snapshot.
    pub partial_syncs: u64,
    /// The target has every write that the source had at this time.
    #[serde(skip)]
    pub synced_at: Option<BootInstant>,
}

/// An event to show to the user at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A message about a link, a conflict or a retry.
    Notice(String),
    /// The target has caught up for the first time.
    InSync,
    /// A cutover has succeeded, but the target lacks something. Each sentence names a key or a part of a search
    /// index that was left out, or that the source does not tell.
    LeftOut(Vec<String>),
}

/// How an import ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The target has caught up with the replication streams.
    CaughtUp,
    /// One pass of SCAN is complete.
    Scanned,
    /// The source's writers are paused, and the target has all their writes. The value is how long they have
    /// been paused.
    CutOver(Duration),
    /// The import was asked to stop.
    Interrupted,
}

/// The primaries and key counts of both sides before the import.
#[derive(Debug, Clone, Serialize)]
pub struct Survey {
    /// The addresses of the source's primaries.
    pub source_primaries: Vec<String>,
    /// Keys in the selected databases, whether they match a pattern or not.
    pub source_keys: u64,
    /// The addresses of the target's primaries.
    pub target_primaries: Vec<String>,
    /// Keys in the selected databases.
    pub target_keys: u64,
}

/// A callback that receives the import's events.
pub type OnEvent = Box<dyn Fn(Event) + Send + Sync>;

/// The state shared by the tasks that read the source's replication streams and the task that writes to the
/// target.
struct Shared {
    options: Options,
    /// Whether an earlier run has written keys.
    has_resumed: bool,
    backlog: Mutex<Backlog>,
    /// Notified when more of a replication stream has been added to `backlog`.
    received: Notify,
    progress: Arc<Mutex<Progress>>,
    on_event: OnEvent,
}

impl Shared {
    fn notice(&self, text: String) {
        (self.on_event)(Event::Notice(text));
    }
}

/// The field of INFO with the id of a Capstan node's replication stream. Its offsets are batch numbers.
const CAPSTAN_STREAM_ID: &str = "psync_replid";

/// Returns the id and offset of a server's replication stream, from its INFO.
fn head(info: &str) -> Option<(String, u64)> {
    Some((
        resp::field(info, CAPSTAN_STREAM_ID).or_else(|| resp::field(info, "master_replid"))?.to_owned(),
        resp::field(info, "master_repl_offset")?.parse().ok()?,
    ))
}

/// Fails if the target at `address` refuses writes because of its role in a pair of clusters, according to the
/// `info` of a primary.
fn refuse_standby(address: &str, info: &str) -> Result<()> {
    match resp::field(info, "standby_role") {
        Some(role @ ("standby" | "fenced")) => Err(Error::Refused(format!(
            "the target {address} accepts no writes, because its cluster has the role {role} in a pair: import into \
             the source, which `capstan standby` names"
        ))),
        _ => Ok(()),
    }
}

/// An import that has connected to both sides, and has changed nothing yet.
pub struct Import {
    options: Options,
    source: Client,
    target: Client,
    /// The state of both sides before the import.
    pub survey: Survey,
    /// The counters, which are updated while the import runs.
    pub progress: Arc<Mutex<Progress>>,
}

impl Import {
    /// Connects to both sides, and checks that the import can work.
    pub async fn prepare(mut options: Options) -> Result<Self> {
        let (mut source, mut target) =
            (Client::connect(&options.source).await?, Client::connect(&options.target).await?);
        gateways::prepare(&mut options, &mut source, &mut target).await?;
        // The import cannot write to those databases, so their keys belong to others.
        target.skips_pinned = target.port == Port::Sharded;
        if let Some(node) = target.layout.serving().first() {
            let info =
                target.retry(async |target| target.ask(node, 0, &["INFO", "replication"]).await).await?;
            refuse_standby(&options.target.address, &info.text())?;
        }
        let databases =
            source.retry(async |source| walk::key_counts(source, &options.selection).await).await?;
        let backward = options.selection.reversed();
        let present = target.retry(async |target| walk::key_counts(target, &backward).await).await?;
        let survey = Survey {
            source_primaries: source.direct().layout.serving(),
            source_keys: databases.iter().map(|(_, _, keys)| keys).sum(),
            target_primaries: target.direct().layout.serving(),
            target_keys: present.iter().map(|(_, _, keys)| keys).sum(),
        };
        let (ours, theirs) = (&survey.source_primaries[0], &target.layout.serving()[0]);
        for (node, db, _) in &databases {
            if source.port == Port::Sharded {
                // This fails for a pinned database, before any key is written.
                source.retry(async |source| source.ask(node, *db, &["INFO", "server"]).await).await?;
            }
            let db = options.selection.target_db(*db);
            target.retry(async |target| target.ask(theirs, db, &["INFO", "server"]).await).await?;
        }
        let info = source.direct().retry(async |source| source.ask(ours, 0, &["INFO"]).await).await?.text();
        for node in &survey.target_primaries {
            let other = target
                .direct()
                .retry(async |target| target.ask(node, 0, &["INFO", "server"]).await)
                .await?
                .text();
            if resp::field(&info, "run_id").is_some_and(|id| resp::field(&other, "run_id") == Some(id)) {
                return Err(Error::Refused(
                    "the source and the target are the same server or cluster".into(),
                ));
            }
        }
        if matches!(options.until, Until::Cutover(_)) && resp::field(&info, "role") == Some("slave") {
            return Err(Error::Refused(format!(
                "the source {ours} is a replica; a cutover needs its primary"
            )));
        }
        Ok(Self { options, source, target, survey, progress: Arc::default() })
    }

    /// Fails if the progress in `saved` belongs to an import with another source, target or selection.
    /// Resuming would delete that import's keys at the target, because this source lacks them.
    async fn check(&mut self, saved: &Checkpoint) -> Result<()> {
        let Options { source, target, selection, state, .. } = &self.options;
        let mut is_same_source = saved.source == source.address;
        if !is_same_source {
            let infos = self
                .source
                .retry(async |source| source.ask_primaries(&["INFO", "replication"]).await)
                .await?;
            // A cutover clears the positions. A source without ids is listed by its address, which proves nothing here.
            let ids = || saved.positions.keys().chain(saved.source_ids.iter().filter(|id| !id.contains(':')));
            is_same_source = infos.iter().any(|info| ids().any(|id| info.text().contains(id)));
        }
        let is_same_target = saved.target == target.address
            || saved.target_runs.keys().any(|node| self.target.direct().layout.nodes.contains(node));
        if is_same_source && is_same_target && saved.selection == *selection {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "{} belongs to an import from {} to {} with other servers, patterns or databases; name another directory with --state",
            state.display(),
            saved.source,
            saved.target
        )))
    }

    /// Imports until `Options::until` is reached or `stop` completes. A cutover that has paused the source is
    /// finished or undone first.
    pub fn run(self, on_event: OnEvent, stop: Work<'_, ()>) -> Work<'_, Result<Outcome>> {
        Box::pin(self.import(on_event, stop))
    }

    async fn import(mut self, on_event: OnEvent, mut stop: Work<'_, ()>) -> Result<Outcome> {
        let (state, saved) = State::open(&self.options.state).await?;
        if let Some(saved) = &saved {
            self.check(saved).await?;
        }
        let Self { options, mut source, mut target, progress, survey } = self;
        let mut checkpoint = saved.unwrap_or_default();
        (checkpoint.source, checkpoint.target) =
            (options.source.address.clone(), options.target.address.clone());
        checkpoint.selection = options.selection.clone();
        let leaves_out = [options.conflict == Conflict::Keep, options.skips_unsupported];
        if checkpoint.leaves_out.iter().zip(leaves_out).any(|(before, now)| *before && !now) {
            // An earlier run left out keys that this one should copy. Forget the stream positions, because
            // only a new snapshot brings those keys.
            checkpoint.positions.clear();
        }
        checkpoint.leaves_out = leaves_out;
        let memory = match options.allows_eviction {
            true => None,
            false => Some(memory::MemoryGuard::start(&mut target, &mut checkpoint).await?),
        };
        let (positions, inherited) =
            (checkpoint.positions.clone(), checkpoint.positions.keys().cloned().collect());
        let unreported = checkpoint.search.clone();
        let backlog = Mutex::new(Backlog { positions, inherited, unreported, ..Backlog::default() });
        let (has_resumed, received) = (!state.owns_nothing(), Notify::new());
        let shared = Arc::new(Shared { options, has_resumed, backlog, received, progress, on_event });
        let mut target = Target::new(target, state, shared.clone()).await?;
        let (runs, has_lost) = target.runs_with_retry(&checkpoint.target_runs).await?;
        checkpoint.usage.resume([&checkpoint.target_runs, &runs], survey.target_keys, has_lost);
        if !has_lost {
            checkpoint.target_runs.clone_from(&runs);
        }
        target.watch_for_loss_since(&checkpoint.target_runs);
        target.state.save(&checkpoint).await?;
        checkpoint.usage.check(&shared.options)?;
        let (fetcher, anchors) = (Fetcher::new(&mut source).await?, HashMap::new());
        let overwrites_keys = has_resumed || shared.options.conflict == Conflict::Replace;
        target.may_have_outdated_marks = overwrites_keys && fetcher.marks == crate::values::Marks::Readable;
        let copier = Copier {
            shared: shared.clone(),
            source,
            source_ids: checkpoint.source_ids.clone(),
            usage: checkpoint.usage,
            checked: (crate::now(), runs),
            fetcher,
            target,
            memory,
            anchors,
            series: series::Series::resume(&checkpoint),
            indexes: indexes::Seen::default(),
            large_dumps_took: Duration::ZERO,
            slowest: None,
        };
        let mut follower = Follower::new(copier, checkpoint);
        let outcome = transfer::run(&shared, &mut follower, &mut stop).await;
        state::discard_all(&shared.options.state).await;
        outcome
    }
}
