//! The `Persistence` handle, and the disk state that clients see: LOADING, MISCONF, throttled writers and the
//! fields of INFO.

use super::aside::Aside;
use super::catch_up_segments::CatchUpSegments;
use super::saving::{SavePermit, Saves};
use super::{Frontend, Recovered, maintenance};
use crate::config::Mode;
use crate::engine::Engine;
use crate::log::wal::watermarks::StreamPhase;
use capstan_node_resp::Error;
use capstan_node_resp::key::KeyAt;
use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::ids::ShardId;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Interval between progress messages in the log.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(2);
/// At startup, clients wait up to this long for loading to finish before they get LOADING errors.
const LOAD_GRACE_PERIOD: Duration = Duration::from_millis(200);
/// How long a writing client or a replica's link sleeps between rounds of work while the WAL's writes are far
/// behind.
const THROTTLE_DELAY: Duration = Duration::from_millis(50);

bitflags::bitflags! {
    /// Flags for the conditions under which commands are refused or slowed down.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) struct Trouble: u8 {
        const LOADING = 1;
        const DISK_FAILED = 1 << 1;
        const BEHIND = 1 << 2;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Unopened,
    Loading,
    Open,
}

/// The progress of loading (in bytes) or of a checkpoint (in keys).
#[derive(Debug, Clone, Copy)]
pub(super) struct Progress {
    began: BootInstant,
    last_logged: BootInstant,
    pub(super) last_advanced: BootInstant,
    done: u64,
    total: u64,
}

impl Progress {
    pub(crate) const fn new(all: u64, now: BootInstant) -> Self {
        Self { began: now, last_logged: now, last_advanced: now, done: 0, total: all }
    }

    fn percent(&self) -> String {
        format!("{:.2}", (100.0 * self.done as f64 / self.total.max(1) as f64).min(100.0))
    }

    /// Estimates the remaining time from the average rate so far.
    fn seconds_left(&self, now: BootInstant) -> u64 {
        let left = self.total.saturating_sub(self.done) as f64;
        if self.done == 0 {
            1
        } else {
            (now.since(self.began).as_secs_f64() * left / self.done as f64) as u64
        }
    }

    fn add(&mut self, more: u64, now: BootInstant, what: &str) {
        (self.done, self.last_advanced) = (self.done + more, now);
        if now.since(self.last_logged) >= PROGRESS_LOG_INTERVAL {
            self.last_logged = now;
            tracing::info!(percent = self.percent(), seconds_left = self.seconds_left(now), "{what}");
        }
    }
}

/// The state and statistics of checkpoints.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Checkpoints {
    pub(super) is_requested: bool,
    pub(super) under_way: Option<Progress>,
    pub(super) count: u64,
    /// The number of consecutive failures.
    pub(super) failures: u32,
    /// The size of the current checkpoint.
    pub(crate) bytes: u64,
    /// How long the last checkpoint took, whether or not it succeeded.
    pub(super) took: Option<Duration>,
    pub(super) ended: BootInstant,
}

/// A node's data on disk, and the state of loading, checkpoints and dumps.
#[allow(missing_debug_implementations)]
pub struct Persistence {
    /// The data, the log and the view.
    pub engine: Arc<Engine>,
    pub(super) me: Weak<Self>,
    pub(crate) frontend: Weak<dyn Frontend>,
    /// Asks the replicas to fsync immediately.
    pub(super) urge_replicas: fn(&Engine),
    /// The state of RDB dumps.
    pub saves: Saves,
    pub(super) library_file: super::libraries::LibraryFile,
    pub(super) index_file: super::search_indexes::IndexFile,
    /// Redis files to rename once a checkpoint holds their data.
    pub(super) pending_renames: Mutex<super::import::Renames>,
    clock: Arc<dyn Clock>,
    conditions: AtomicU8,
    phase: watch::Sender<Phase>,
    loading: Mutex<Option<Progress>>,
    recovered: OnceLock<Recovered>,
    /// The shard whose primary sent the data at the start, instead of its being recovered.
    pub(super) copied_shard: OnceLock<ShardId>,
    /// Why loading failed, if it did.
    pub unreadable: OnceLock<String>,
    pub(super) checkpoints: Mutex<Checkpoints>,
    batches: tokio::sync::Mutex<()>,
    /// Held while listing or renaming the WAL segments that `retention.rs` manages. Worker threads never take
    /// it.
    pub(super) retention_lock: Mutex<()>,
    pub(super) catch_up: CatchUpSegments,
    /// Total bytes that were read from the WAL and sent to replicas.
    pub wal_bytes_sent: AtomicU64,
    /// Whether a full sync or a rewind is running, after which the WAL will start over.
    pub(super) is_being_replaced: AtomicBool,
    /// Shutdown was requested, and the checkpoint loop in `maintenance.rs` has not seen the request yet.
    pub(super) close_requested: AtomicBool,
    /// The number of running dumps that BGREWRITEAOF started instead of a checkpoint, because there is no
    /// WAL.
    rewrite_dumps: AtomicU8,
    /// The node started without loading the WAL in its data directory.
    pub(super) has_unread_wal: AtomicBool,
    /// The data directory has a WAL, but the node loaded neither the WAL nor a dump that contains its data.
    pub(crate) ignores_log: AtomicBool,
    /// The node ignores its WAL, and has not yet tried to mark it as superseded.
    pub(super) must_mark_wal: AtomicBool,
    /// Held while the files of the unread WAL are changed.
    pub(super) unread_wal_lock: Mutex<()>,
    /// Tracks the keys that this node has set aside, or is setting aside now.
    pub aside: Aside,
    pub(super) maintenance_task: Mutex<Option<JoinHandle<()>>>,
}

/// While this exists, the node writes no checkpoint that would only shorten its WAL.
pub(crate) struct CheckpointPause<'a>(&'a Persistence);

impl<'a> CheckpointPause<'a> {
    pub(crate) fn begin(disk: &'a Persistence) -> Self {
        disk.is_being_replaced.store(true, Relaxed);
        Self(disk)
    }
}

impl Drop for CheckpointPause<'_> {
    fn drop(&mut self) {
        self.0.is_being_replaced.store(false, Relaxed);
    }
}

impl Persistence {
    pub(crate) fn new(
        engine: Arc<Engine>,
        frontend: Weak<dyn Frontend>,
        urge_replicas: fn(&Engine),
    ) -> Arc<Self> {
        let clock = Arc::clone(&engine.env.clock);
        Arc::new_cyclic(|me| Self {
            engine,
            me: me.clone(),
            frontend,
            urge_replicas,
            saves: Saves::default(),
            library_file: Default::default(),
            index_file: Default::default(),
            pending_renames: Mutex::default(),
            conditions: AtomicU8::new(0),
            phase: watch::Sender::new(Phase::Unopened),
            loading: Mutex::default(),
            recovered: OnceLock::new(),
            copied_shard: OnceLock::new(),
            unreadable: OnceLock::new(),
            checkpoints: Mutex::new(Checkpoints { ended: clock.boot(), ..Checkpoints::default() }),
            batches: tokio::sync::Mutex::default(),
            retention_lock: Mutex::default(),
            catch_up: CatchUpSegments::default(),
            wal_bytes_sent: AtomicU64::new(0),
            is_being_replaced: AtomicBool::new(false),
            close_requested: AtomicBool::new(false),
            rewrite_dumps: AtomicU8::new(0),
            has_unread_wal: AtomicBool::new(false),
            ignores_log: AtomicBool::new(false),
            must_mark_wal: AtomicBool::new(false),
            unread_wal_lock: Mutex::default(),
            aside: Aside::default(),
            maintenance_task: Mutex::default(),
            clock,
        })
    }

    /// Returns whether the node is loading, or its disk has failed or cannot keep up with writes. Costs one
    /// atomic load.
    #[inline]
    pub fn is_troubled(&self) -> bool {
        self.conditions.load(Relaxed) != 0
    }

    /// Returns whether switching the WAL on would replace a WAL that was never loaded.
    pub fn would_replace_unread(&self) -> bool {
        self.has_unread_wal.load(Relaxed)
    }

    fn has(&self, trouble: Trouble) -> bool {
        Trouble::from_bits_retain(self.conditions.load(Relaxed)).intersects(trouble)
    }

    pub(super) fn set(&self, trouble: Trouble, is_set: bool) {
        match is_set {
            true => self.conditions.fetch_or(trouble.bits(), Relaxed),
            false => self.conditions.fetch_and(!trouble.bits(), Relaxed),
        };
    }

    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.has(Trouble::LOADING)
    }

    /// Returns whether writes are refused because the disk has failed.
    pub fn has_disk_failed(&self) -> bool {
        self.has(Trouble::DISK_FAILED)
    }

    /// Returns how long a writing client or a replica's link should sleep to let the disk catch up. Zero
    /// unless the disk is far behind, or new values cannot be compressed yet.
    pub fn throttle_delay(&self) -> Duration {
        if self.has(Trouble::BEHIND) || self.engine.memory.awaits_compression() {
            THROTTLE_DELAY
        } else {
            Duration::ZERO
        }
    }

    /// Marks the node as loading, with `bytes` to load in total.
    pub fn begin_loading(&self, bytes: u64) {
        *self.loading.lock() = Some(Progress::new(bytes, self.clock.boot()));
        self.set(Trouble::LOADING, true);
        self.phase.send_replace(Phase::Loading);
    }

    /// Records that `bytes` more have been loaded.
    pub fn loaded(&self, bytes: u64) {
        self.loading.lock().iter_mut().for_each(|it| it.add(bytes, self.clock.boot(), "loading"));
    }

    pub(crate) fn copied(&self, keys: u64) {
        let under_way = &mut self.checkpoints.lock().under_way;
        under_way.iter_mut().for_each(|it| it.add(keys, self.clock.boot(), "writing a checkpoint"));
    }

    pub(super) fn set_recovered(&self, recovered: Recovered, checkpoint_bytes: u64) {
        self.recovered.get_or_init(|| recovered);
        self.checkpoints.lock().bytes = checkpoint_bytes;
    }

    /// Returns what this incarnation recovered from disk.
    #[must_use]
    pub fn recovered(&self) -> Option<&Recovered> {
        self.recovered.get()
    }

    /// Returns the shard of the copy with which this incarnation began.
    #[must_use]
    pub fn shard_at_start(&self) -> Option<ShardId> {
        self.copied_shard.get().copied().or_else(|| self.recovered()?.shard)
    }

    pub(super) fn opened(&self) {
        self.set(Trouble::LOADING, false);
        *self.loading.lock() = None;
        self.phase.send_replace(Phase::Open);
    }

    /// Returns whether loading has finished.
    #[must_use]
    pub fn is_open(&self) -> bool {
        *self.phase.borrow() == Phase::Open
    }

    /// Waits until loading has finished.
    pub async fn until_open(&self) {
        self.reached(Phase::Open).await;
    }

    async fn reached(&self, wanted: Phase) {
        // `self` owns the sender, so the channel cannot close.
        let _ = self.phase.subscribe().wait_for(|phase| *phase >= wanted).await;
    }

    /// Waits until clients may be accepted: when loading has finished, or after `LOAD_GRACE_PERIOD`. A
    /// standalone node first waits until it knows whether there is data to load, so that it does not serve
    /// clients from an empty store.
    pub async fn until_accepting_clients(&self, mode: Mode) {
        if mode == Mode::Emulated {
            self.reached(Phase::Loading).await;
        }
        let _ = tokio::time::timeout(LOAD_GRACE_PERIOD, self.until_open()).await;
    }

    /// Takes the lock that keeps a copy from including a half-applied batch. A replica holds it from appending a
    /// batch until the batch is applied, a checkpoint while it takes a piece, and a dump at its instant.
    pub async fn between_batches(&self) -> tokio::sync::MutexGuard<'_, ()> {
        match self.batches.try_lock() {
            Ok(between) => between,
            Err(_) => self.batches.lock().await,
        }
    }

    /// Like [`Self::between_batches`], for a thread that may block.
    pub(super) fn between_batches_blocking(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.batches.blocking_lock()
    }

    /// Returns whether a checkpoint would be wasted: the data is about to be replaced, can be recovered until
    /// then, and nobody has asked for one.
    pub(super) fn is_checkpoint_wasted(&self) -> bool {
        self.is_being_replaced.load(Relaxed)
            && self.engine.log.wal().durable().is_some()
            && !self.checkpoints.lock().is_requested
    }

    /// Requests a checkpoint. Returns `false` if one is already running or requested.
    fn ask_for_checkpoint(&self) -> bool {
        let mut checkpoints = self.checkpoints.lock();
        checkpoints.under_way.is_none() && !std::mem::replace(&mut checkpoints.is_requested, true)
    }
}

/// Implements BGREWRITEAOF, normally by requesting a checkpoint. If the node has never used a WAL, it writes
/// a dump instead, so that, as in Redis, a restart with `appendonly yes` finds the data.
pub fn rewrite(core: &Persistence) -> Result<(), Error> {
    let disk = core;
    if maintenance::is_wal_configured(core) {
        return disk
            .ask_for_checkpoint()
            .then_some(())
            .ok_or_else(|| Error::err("Background append only file rewriting already in progress"));
    }
    if disk.would_replace_unread() || disk.recovered().is_some() || disk.checkpoints.lock().took.is_some() {
        return Err(Error::err(
            "the log in data/ is switched off: CONFIG SET appendonly yes writes it anew, BGSAVE a dump",
        ));
    }
    let (saved, core) = (SavePermit::try_acquire(core)?.save(), core.me.clone());
    disk.rewrite_dumps.fetch_add(1, Relaxed);
    tokio::spawn(async move {
        let (has_failed, Some(core)) = (saved.await.is_err(), core.upgrade()) else { return };
        let mut last = core.checkpoints.lock();
        (last.count, last.failures) = (last.count + u64::from(!has_failed), has_failed.into());
        core.rewrite_dumps.fetch_sub(1, Relaxed);
    });
    Ok(())
}

/// Returns LOADING or MISCONF if the state of the disk forbids a command with these `keys`. A command that
/// will be redirected does not get MISCONF.
#[cold]
pub fn refusal(
    core: &Persistence,
    writes: bool,
    runs_while_loading: bool,
    keys: &[KeyAt],
) -> Result<(), Error> {
    if core.is_loading() && !runs_while_loading {
        return Err(Error::Loading);
    }
    let is_served = |key: &KeyAt| core.engine.view().access(key.slot).is_served();
    let runs_here = || {
        core.engine.mode == Mode::Emulated
            || keys.first().map_or(core.engine.log.primary_epoch().0 != 0, is_served)
    };
    match (writes && runs_here()).then(|| core.engine.log.wal().disk_failure()).flatten() {
        Some(why) => Err(Error::Custom(format!("MISCONF Errors writing to the AOF file: {why}").into())),
        None => Ok(()),
    }
}

/// Returns the persistence fields of INFO. The `aof_*` fields describe the WAL and its checkpoint, and a
/// checkpoint counts as an AOF rewrite.
pub fn info_fields(core: &Persistence) -> Vec<(&'static str, String)> {
    let (wal, now, mut facts) = (core.engine.log.wal(), core.engine.now(), Vec::new());
    let mut add = |name, value: &dyn ToString| facts.push((name, value.to_string()));
    let (loading, checkpoints) = (*core.loading.lock(), *core.checkpoints.lock());
    add("loading", &u8::from(loading.is_some()));
    add("async_loading", &0);
    if let Some(loading) = loading {
        add("loading_total_bytes", &loading.total);
        add("loading_loaded_bytes", &loading.done);
        add("loading_loaded_perc", &loading.percent());
        add("loading_eta_seconds", &loading.seconds_left(now));
    }
    let (is_wanted, disk_failure) = (maintenance::is_wal_configured(core), wal.disk_failure());
    let state = wal.state.lock();
    let is_owed = core.rewrite_dumps.load(Relaxed) > 0
        || is_wanted && (checkpoints.is_requested || state.watermarks.phase != StreamPhase::Active);
    let seconds = |time: Option<Duration>| time.map_or(-1, |time| time.as_secs() as i64);
    add("aof_enabled", &u8::from(is_wanted));
    add("aof_rewrite_in_progress", &u8::from(is_owed || checkpoints.under_way.is_some()));
    add("aof_rewrite_scheduled", &0);
    add("aof_last_rewrite_time_sec", &seconds(checkpoints.took));
    add("aof_current_rewrite_time_sec", &seconds(checkpoints.under_way.map(|it| now.since(it.began))));
    add("aof_last_bgrewrite_status", &if checkpoints.failures == 0 { "ok" } else { "err" });
    add("aof_rewrites", &checkpoints.count);
    add("aof_rewrites_consecutive_failures", &checkpoints.failures);
    add("aof_last_write_status", &if disk_failure.is_none() { "ok" } else { "err" });
    disk_failure.iter().for_each(|why| add("capstan_disk_trouble", why));
    if is_wanted {
        add("aof_current_size", &(checkpoints.bytes + state.watermarks.current.bytes_since_checkpoint));
        add("aof_base_size", &checkpoints.bytes);
        add("aof_buffer_length", &state.watermarks.current.queued);
        add("capstan_synced_offset", &state.watermarks.durable().unwrap_or(0));
        add("capstan_wal_catch_up_bytes", &core.catch_up.bytes.load(Relaxed));
        add("capstan_wal_sent_bytes", &core.wal_bytes_sent.load(Relaxed));
    }
    if let Some(progress) = checkpoints.under_way {
        add("capstan_checkpoint_perc", &progress.percent());
        add("capstan_checkpoint_eta_seconds", &progress.seconds_left(now));
    }
    facts
}
