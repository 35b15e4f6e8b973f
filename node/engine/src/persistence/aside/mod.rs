//! Data that may exist nowhere else is set aside before the node replaces or drops it (rule `set-aside-only-copy`, I13).
//!
//! 1. `replication/replaced.rs` decides what would be lost, and calls [`begin`].
//! 2. `content.rs` takes those keys from memory: memory has them whether or not the node keeps a WAL.
//! 3. `writing.rs` stores them as one RDB file in `aside/`. Until that is synced, the caller leaves the data as it is.
//! 4. [`entries`] lists, exports and deletes such files; `tend` tells the heartbeat of them, and removes old failover tails.
//!
//! A file gets its name only when it is complete and synced, so a crash leaves the old data or the entry, and perhaps both.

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
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// An operator may delete entries at any time: the directory is listed this often.
const LIST_EVERY: Duration = Duration::from_secs(1);
/// A heartbeat names so many entries.
const TOLD_MAX: usize = 8;

/// What a node is about to lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The writes behind this position.
    After(Position),
    /// All keys.
    All(Reason),
}

/// A position in the log of a shard.
pub(crate) type Origin = (ShardId, Position);

/// One loss that is being set aside, or has been.
struct Job {
    id: u32,
    is_abandoned: Arc<AtomicBool>,
    /// The data may be changed.
    is_passed: watch::Receiver<bool>,
}

#[derive(Default)]
struct State {
    job: Option<Job>,
    /// What the data is a copy of while the log has no position.
    origin: Option<Origin>,
    /// The last epoch in which this node was the primary.
    led: Option<(ShardId, ShardEpoch)>,
    /// Stands for data that has no position, until that changes.
    token: Option<u64>,
    entries: Vec<Entry>,
    blocked: String,
}

/// What a node has set aside, and what it is setting aside now.
pub struct Aside {
    state: Mutex<State>,
    /// One job writes at a time.
    turn: Semaphore,
}

impl Default for Aside {
    fn default() -> Self {
        Self { state: Mutex::default(), turn: Semaphore::new(1) }
    }
}

impl Aside {
    /// The log is about to lose its position, or never had one; the data is still that of this origin.
    pub(crate) fn remember(&self, origin: Option<Origin>) {
        self.state.lock().origin = origin;
    }

    /// The data has been replaced or dropped.
    pub fn has_changed(&self) {
        let mut state = self.state.lock();
        (state.origin, state.token) = (None, None);
    }

    /// This node is the primary of an epoch, and so changes its data.
    pub fn leads(&self, shard: ShardId, epoch: ShardEpoch) {
        self.has_changed();
        self.state.lock().led = Some((shard, epoch));
    }

    /// Nobody is going to replace the data after all: what waits to be set aside is given up.
    pub(crate) fn abandon(&self) {
        if let Some(job) = self.state.lock().job.take() {
            job.is_abandoned.store(true, SeqCst);
        }
    }

    /// Returns when the data may be changed. False: the job has ended without setting it aside, since the node stops.
    pub async fn until_passed(&self) -> bool {
        let Some(mut is_passed) = self.state.lock().job.as_ref().map(|job| job.is_passed.clone()) else {
            return true;
        };
        let is_passed = is_passed.wait_for(|is_passed| *is_passed).await.is_ok();
        if !is_passed {
            self.abandon();
        }
        is_passed
    }
}

/// The position that the data in memory is known to have.
pub(crate) fn origin(core: &Persistence) -> Option<Origin> {
    let (last, shard) = (core.engine.log.last(), core.engine.log.journal().state.lock().ledger.shard);
    match last == Position::default() {
        true => core.aside.state.lock().origin,
        false => shard.map(|shard| (shard, last)),
    }
}

/// Begins to set aside what would be lost, unless that is done or under way. [`Aside::until_passed`] follows.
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
    // A position names its data (I6), in the next incarnation too: a crash does not make a second entry of it.
    let token = origin.is_none().then(|| *state.token.get_or_insert_with(|| core.engine.env.random.u64()));
    let id = crc32c::crc32c(format!("{origin:?} {token:?} {loss:?}").as_bytes());
    if state.job.as_ref().is_some_and(|job| job.id == id) {
        return;
    }
    let ((pass, is_passed), is_abandoned) = (watch::channel(false), Arc::<AtomicBool>::default());
    if let Some(earlier) = state.job.replace(Job { id, is_abandoned: Arc::clone(&is_abandoned), is_passed }) {
        earlier.is_abandoned.store(true, SeqCst);
    }
    let is_passed_over =
        |node| core.engine.topology().nodes.get(node).is_some_and(|row| row.holding.passed_over);
    let was_primary = origin.is_some_and(|(shard, last)| state.led == Some((shard, last.epoch)))
        && !core.engine.id().is_some_and(is_passed_over);
    drop(state);
    let job = writing::Job { core: Arc::clone(core), directory, id, loss, was_primary, is_abandoned, pass };
    core.engine.spawn(job.run());
}

/// For the heartbeat. Calls no disk.
pub fn told(core: &Persistence) -> Option<v1::SetAside> {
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
        entries: state.entries.iter().take(TOLD_MAX).map(told).collect(),
        count: u32::try_from(state.entries.len()).unwrap_or(u32::MAX),
        bytes: entries::bytes(&state.entries),
        directory: std::path::absolute(&*dir)
            .map_or_else(|_| dir.to_string(), |dir| dir.display().to_string()),
        blocked: state.blocked.clone(),
    })
}

/// Removes failover tails that have reached their age, and notes the rest for the heartbeat. Blocks.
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
    // Tails never push another entry out of the heartbeat.
    all.sort_by_key(|entry| (entry.reason == Reason::Tail, std::cmp::Reverse(entry.bytes)));
    core.aside.state.lock().entries = all;
}

/// Reviews the entries for as long as the node runs.
pub(super) async fn tend(core: &Arc<Persistence>) -> Infallible {
    while let Some(directory) = Directory::of(core) {
        let of = Arc::clone(core);
        Offload::of(&core.engine.env).run(move || review(&of, &directory)).await;
        tokio::time::sleep(LIST_EVERY).await;
    }
    std::future::pending().await
}
