//! Sets aside data that may exist nowhere else, before the node replaces or drops it (rule
//! `set-aside-only-copy`, I13).
//!
//! A full sync, a rewind and leaving a shard all destroy a node's data. Whether that is safe depends on the
//! planner, on operators, and on which files were copied where. So the node checks for itself:
//!
//! 1. `replication/replaced.rs` decides what would be lost, and calls [`begin`].
//! 2. `content.rs` takes those keys from memory, which has them whether or not the node keeps a WAL.
//! 3. `writing.rs` stores them as one RDB file in `aside/`. The caller leaves the data unchanged until that
//!    file is fsynced.
//! 4. [`entries`] lists, exports and deletes these files. `review_periodically` lists them for the heartbeat,
//!    and deletes old failover tails.
//!
//! A file gets its final name only when it is complete and fsynced, so a crash leaves the old data, the
//! entry, or both.
//!
//! Setting all keys aside takes as long as a SAVE, and delays the full sync. A node that is promoted
//! meanwhile abandons the file. An entry does not record deletions. Renaming or hard-linking `data/` would be
//! instant, but would not cover `appendonly no`, a WAL that lags after a disk failure, or a loaded dump. It
//! would also keep the whole data set for a tail of ten keys.
//!
//! At the space limit the node waits for an operator, because the oldest entry may be the one that matters.
//! Only failover tails expire: asynchronous replication may lose them anyway, and every failover would
//! otherwise need attention.
//!
//! Revisit the RDB file if nodes get so large that a SAVE before a full sync is too slow. Hard links could
//! then be a second kind of entry, for nodes with a complete WAL.

mod content;
pub mod entries;
mod writing;

use super::Persistence;
use crate::config::Key;
use crate::engine::offload::Offload;
use capstan_proto::ids::{Position, ShardEpoch, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rule;
use entries::{Directory, Entry, Reason};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// How often the set-aside files are listed, since an operator may delete them at any time.
const LIST_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of set-aside files named in a heartbeat.
const REPORTED_ENTRIES_MAX: usize = 8;

/// The data that a node is about to replace or drop, and must set aside first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The writes after this position.
    After(Position),
    /// All keys.
    All(Reason),
}

/// A position in the log of a shard.
pub(crate) type Origin = (ShardId, Position);

/// A handle to the current or most recent task that writes a set-aside file.
struct Job {
    id: u32,
    is_abandoned: Arc<AtomicBool>,
    /// Becomes `true` when the keys that are being set aside may be replaced or dropped.
    may_proceed: watch::Receiver<bool>,
}

/// Stops a job when dropped, unless its keys are safe by then.
pub(crate) struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[derive(Default)]
struct State {
    job: Option<Job>,
    /// The shard and position that the keys in memory correspond to. It is used while the log itself has no
    /// position.
    origin: Option<Origin>,
    /// The last epoch in which this node was the primary.
    led: Option<(ShardId, ShardEpoch)>,
    /// A random id that identifies the current keys in a set-aside file's name if they have no log position.
    /// It is cleared when the keys change.
    token: Option<u64>,
    /// The keys in memory include part of a batch, so the shard never had exactly this data.
    is_torn: bool,
    entries: Vec<Entry>,
    blocked: String,
}

/// What a node has set aside, and what it is setting aside now.
pub struct Aside {
    state: Mutex<State>,
    /// Lets one job write at a time.
    turn: Semaphore,
}

impl Default for Aside {
    fn default() -> Self {
        Self { state: Mutex::default(), turn: Semaphore::new(1) }
    }
}

impl Aside {
    /// Records the shard and position that the keys in memory correspond to. Called when the log itself
    /// cannot tell, because it is about to be reset or never had a position.
    pub(crate) fn remember(&self, origin: Option<Origin>) {
        self.state.lock().origin = origin;
    }

    /// Records that the node's keys have been replaced or dropped, so that an earlier set-aside file no
    /// longer counts as a copy of them.
    pub fn mark_data_changed(&self) {
        let mut state = self.state.lock();
        (state.origin, state.token, state.is_torn) = (None, None, false);
    }

    /// Records that only part of a batch was applied. That holds until [`Self::mark_data_changed`].
    pub(crate) fn mark_torn(&self) {
        self.state.lock().is_torn = true;
    }

    pub(super) fn is_torn(&self) -> bool {
        self.state.lock().is_torn
    }

    /// Returns whether the node waits for an operator, because its keys cannot be set aside.
    pub(super) fn is_blocked(&self) -> bool {
        !self.state.lock().blocked.is_empty()
    }

    /// Returns why the node's keys cannot be set aside, if it waits for that.
    pub fn why_blocked(&self) -> Option<String> {
        Some(self.state.lock().blocked.clone()).filter(|why| !why.is_empty())
    }

    /// Records that this node is the primary of `shard` in `epoch`. Clients can now change its keys, so this
    /// includes [`Self::mark_data_changed`].
    pub fn record_primary(&self, shard: ShardId, epoch: ShardEpoch) {
        self.mark_data_changed();
        self.state.lock().led = Some((shard, epoch));
    }

    /// Cancels the pending job, because the data will not be replaced after all.
    pub(crate) fn abandon(&self) {
        if let Some(job) = self.state.lock().job.take() {
            job.is_abandoned.store(true, SeqCst);
        }
    }

    /// Returns a guard for the pending job, for a caller that may stop waiting. Unlike [`Self::abandon`], the guard
    /// cannot cancel a later job, and another caller that waits for the same job learns that it has failed.
    pub(crate) fn cancel_on_drop(&self) -> Option<CancelOnDrop> {
        self.state.lock().job.as_ref().map(|job| CancelOnDrop(Arc::clone(&job.is_abandoned)))
    }

    /// Waits until the keys have been set aside, or need not be, so that the caller may replace them. Returns
    /// `false` if the task ended without saving them, as when the node is stopping.
    pub async fn until_safe_to_replace(&self) -> bool {
        let Some(mut is_passed) = self.state.lock().job.as_ref().map(|job| job.may_proceed.clone()) else {
            return true;
        };
        let is_passed = is_passed.wait_for(|is_passed| *is_passed).await.is_ok();
        if !is_passed {
            self.abandon();
        }
        is_passed
    }
}

/// Returns the shard and position that the data in memory is known to correspond to.
pub(crate) fn origin(core: &Persistence) -> Option<Origin> {
    let (last, shard) = (core.engine.log.last(), core.engine.log.wal().state.lock().watermarks.shard);
    match last == Position::default() {
        true => core.aside.state.lock().origin,
        false => shard.map(|shard| (shard, last)),
    }
}

/// Starts setting aside the data of `loss`, unless that is done or in progress. The caller then awaits
/// [`Aside::until_safe_to_replace`].
pub(crate) fn begin(core: &Arc<Persistence>, loss: Loss) {
    let aside = &core.aside;
    let is_wanted =
        core.engine.config.number(Key::SetAside) != 0 && core.engine.env.rules.on(Rule::OnlyCopyIsSetAside);
    let directory = Directory::of(core).filter(|_| is_wanted && core.engine.has_keys());
    let Some(directory) = directory else {
        if core.engine.has_keys() {
            let keys = match loss {
                Loss::After(position) => format!("written after {position}"),
                Loss::All(_) => "all".to_owned(),
            };
            tracing::warn!(
                keys,
                "keys that may exist nowhere else are erased: the node has no --dir, or `set-aside no`"
            );
        }
        return aside.abandon();
    };
    let (origin, mut state) = (origin(core), aside.state.lock());
    // Derive the file's id from the log position, which identifies the data even across restarts (I6). A
    // retry after a crash then finds the existing file instead of writing a duplicate.
    let token = origin.is_none().then(|| *state.token.get_or_insert_with(|| core.engine.env.random.u64()));
    let id = crc32c::crc32c(format!("{origin:?} {token:?} {loss:?}").as_bytes());
    if state.job.as_ref().is_some_and(|job| job.id == id && !job.is_abandoned.load(SeqCst)) {
        return;
    }
    let ((pass, is_passed), is_abandoned) = (watch::channel(false), Arc::<AtomicBool>::default());
    if let Some(earlier) =
        state.job.replace(Job { id, is_abandoned: Arc::clone(&is_abandoned), may_proceed: is_passed })
    {
        earlier.is_abandoned.store(true, SeqCst);
    }
    let is_passed_over =
        |node| core.engine.topology().nodes.get(node).is_some_and(|row| row.holding.passed_over);
    let was_primary = origin.is_some_and(|(shard, last)| state.led == Some((shard, last.epoch)))
        && !core.engine.id().is_some_and(is_passed_over);
    drop(state);
    let job = writing::Job {
        core: Arc::clone(core),
        directory,
        id,
        loss,
        was_primary,
        is_abandoned,
        may_proceed: pass,
    };
    core.engine.spawn(job.run());
}

/// Returns the set-aside status for the heartbeat. Does no disk I/O.
pub fn heartbeat_status(core: &Persistence) -> Option<v1::SetAside> {
    let state = core.aside.state.lock();
    if state.entries.is_empty() && state.blocked.is_empty() {
        return None;
    }
    let dir = core.engine.config.text(Key::Dir);
    let told = |entry: &Entry| v1::AsideEntry {
        name: entry.name.clone(),
        bytes: entry.bytes,
        why: entry.reason.text().to_owned(),
        time_ms: entry.time_ms,
    };
    Some(v1::SetAside {
        entries: state.entries.iter().take(REPORTED_ENTRIES_MAX).map(told).collect(),
        count: u32::try_from(state.entries.len()).unwrap_or(u32::MAX),
        bytes: entries::bytes(&state.entries),
        directory: std::path::absolute(&*dir)
            .map_or_else(|_| dir.to_string(), |dir| dir.display().to_string()),
        blocked: state.blocked.clone(),
    })
}

/// Deletes failover tails older than `set-aside-tail-age`, and records the remaining entries for the
/// heartbeat. Blocking.
fn review(core: &Persistence, directory: &Directory) {
    let Ok(mut all) = directory.list() else { return };
    let (age_ms, now) =
        (core.engine.config.size(Key::SetAsideTailAge).saturating_mul(1000), core.engine.wall_time());
    all.retain(|entry| {
        let is_old =
            entry.reason == Reason::Tail && age_ms > 0 && now.0.saturating_sub(entry.time_ms) >= age_ms;
        let is_gone = is_old && directory.delete(entry).is_ok();
        if is_gone {
            tracing::info!(
                entry = entry.name,
                "a failover tail has reached set-aside-tail-age, and is deleted"
            );
        }
        !is_gone
    });
    // The heartbeat names only the first few entries. Sort failover tails last, so that they never displace
    // other entries.
    all.sort_by_key(|entry| (entry.reason == Reason::Tail, std::cmp::Reverse(entry.bytes)));
    core.aside.state.lock().entries = all;
}

/// Keeps the list of set-aside files up to date, and deletes old failover tails, for as long as the node
/// runs.
pub(super) async fn review_periodically(core: &Arc<Persistence>) -> ! {
    while let Some(directory) = Directory::of(core) {
        let of = Arc::clone(core);
        Offload::of(&core.engine.env).run(move || review(&of, &directory)).await;
        tokio::time::sleep(LIST_EVERY).await;
    }
    std::future::pending().await
}
