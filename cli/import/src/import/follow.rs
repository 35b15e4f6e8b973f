//! The rounds of a live import, and the cutover.
//!
//! A round asks every primary of the source for its replication offset, waits until the links have received
//! that much, and applies the backlog. After it the target has every write that the source had when the round
//! began.

use super::backlog::{self, Work};
use super::copier::Copier;
use super::state::Checkpoint;
use super::{Cutover, Event, Phase, Until, head, unconfirmed};
use crate::client::Retries;
use crate::selection::Key;
use crate::{Error, Result, now, resp};
use capstan_proto::env::BootInstant;
use std::collections::HashSet;
use std::time::Duration;

const PAUSE_BETWEEN_ROUNDS: Duration = Duration::from_millis(20);
/// After large keys were dumped, the import sleeps for this many times the dump time (up to `PAUSE_MAX`)
/// before it copies more, so that dumps take at most a fifth of the source's time.
const PAUSE_PER_DUMP_TIME: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long the import waits for the replication streams to reach the source's current offsets before it
/// applies the changes received so far.
const RECEIVE_WITHIN: Duration = Duration::from_millis(100);
const CHECKPOINT_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of keys in `Follower::unconfirmed`. Beyond that, a failover of the source causes all keys
/// to be copied again.
const UNCONFIRMED_MAX: usize = 1_000_000;
/// Maximum number of rounds of copying that reduce the outstanding changes before a cutover. They stop early
/// when one takes less than `QUICK_ROUND`.
const APPROACH_ROUNDS: usize = 20;
const QUICK_ROUND: Duration = Duration::from_millis(20);
const UNPAUSE_WARNING: &str = "warning: the import has sent CLIENT UNPAUSE. If another import has cut over from this \
                               source, its pause has ended too";

pub(super) struct Follower {
    pub(super) copier: Copier,
    /// The progress applied so far. It is written to disk with some delay.
    checkpoint: Checkpoint,
    saved: (BootInstant, Checkpoint),
    /// Keys whose copied values may be newer than the replication streams received so far. A failover of the
    /// source could lose those writes unnoticed, so these keys are then copied again.
    unconfirmed: HashSet<Key>,
    is_all_unconfirmed: bool,
    has_caught_up: bool,
    /// Small stream keys with pending entries, whose delivery counts are not replicated. A cutover copies
    /// them again while writers are paused. `None` until they have been searched for.
    pending_streams: Option<Vec<Key>>,
}

impl Follower {
    pub(super) fn new(copier: Copier, checkpoint: Checkpoint) -> Self {
        let (saved, unconfirmed) = ((now(), checkpoint.clone()), HashSet::new());
        Self {
            copier,
            checkpoint,
            saved,
            unconfirmed,
            is_all_unconfirmed: false,
            has_caught_up: false,
            pending_streams: None,
        }
    }

    /// Returns the replication id and current offset of each primary of the source.
    async fn heads(&mut self) -> Result<Vec<(String, u64)>> {
        let source = &mut self.copier.source;
        source.refresh().await?;
        let infos = source.ask_primaries(&["INFO", "replication"]).await?;
        let finds_primary_itself = source.layout.nodes.len() > 1 || source.is_plain_group;
        let is_replica = |info: &resp::Reply| resp::field(&info.text(), "role") == Some("slave");
        let cuts_over = matches!(self.copier.shared.options.until, Until::Cutover(_));
        if cuts_over && !finds_primary_itself && infos.iter().any(is_replica) {
            return Err(Error::Refused(format!(
                "the source {} has become a replica; a cutover needs its primary, and the same --state",
                source.endpoint.address
            )));
        }
        let heads = infos.iter().map(|info| {
            let info = info.text();
            head(&info).filter(|_| !finds_primary_itself || resp::field(&info, "role") == Some("master"))
        });
        heads.collect::<Option<_>>().ok_or_else(|| Error::Unavailable("the source is failing over".into()))
    }

    /// Waits up to `limit` until the replication streams have been received up to the offsets in `heads`, and
    /// returns whether they have.
    async fn await_links(&self, heads: &[(String, u64)], limit: Duration) -> bool {
        let shared = &self.copier.shared;
        let received = async {
            while backlog::lag(&shared.backlog.lock().positions, heads) != Some(0) {
                shared.received.notified().await;
            }
        };
        tokio::time::timeout(limit, received).await.is_ok()
    }

    /// Runs one round: waits up to `limit` for the replication streams, and applies the changes received.
    /// Returns whether the target now has everything that the source had when the round began.
    async fn round(&mut self, limit: Duration) -> Result<bool> {
        let heads = match self.heads().await {
            Ok(heads) => Some(heads),
            // Continue: `watch::run` ends the import if the source stays unavailable.
            Err(Error::Unavailable(_)) => None,
            Err(error) => return Err(error),
        };
        let is_complete = match &heads {
            Some(heads) => self.await_links(heads, limit).await,
            None => false,
        };
        let shared = self.copier.shared.clone();
        let (mut work, positions) = {
            let mut backlog = shared.backlog.lock();
            if let Some(heads) = heads.as_ref().filter(|_| is_complete) {
                backlog.drop_abandoned(heads);
            }
            (std::mem::take(&mut backlog.work), backlog.positions.clone())
        };
        self.confirm(&mut work, is_complete);
        {
            let mut progress = shared.progress.lock();
            progress.lag_bytes = heads.and_then(|heads| backlog::lag(&self.checkpoint.positions, &heads));
            progress.pending = (work.changed.len() + work.replays.len() + work.series.touched.len()) as u64;
        }
        self.is_all_unconfirmed |= !work.rescan.is_empty() || work.sweep;
        let keys = self.apply(work).await?;
        self.note_unconfirmed(keys);
        self.checkpoint.positions = positions;
        shared.progress.lock().phase = if self.has_caught_up { Phase::Following } else { Phase::Receiving };
        Ok(is_complete)
    }

    fn note_unconfirmed(&mut self, keys: Vec<Key>) {
        if self.unconfirmed.len() + keys.len() > UNCONFIRMED_MAX {
            self.is_all_unconfirmed = true;
        } else {
            self.unconfirmed.extend(keys);
        }
    }

    async fn apply(&mut self, work: Work) -> Result<Vec<Key>> {
        // Bulk work may overwrite every key, so check for client writes at the target now, however recent the
        // last check is.
        if work.is_bulk() && self.copier.usage.was_complete {
            self.check_usage().await?;
        }
        let applied = self.copy(work).await;
        self.end_if_in_use(applied).await
    }

    /// Executes `work`. Returns the keys that were read from the source individually.
    async fn copy(&mut self, mut work: Work) -> Result<Vec<Key>> {
        self.save_before_replays().await?;
        self.copier.recall_rules().await?;
        let series = std::mem::take(&mut work.series);
        self.copier.series.has_rules |= !series.new_destinations.is_empty();
        self.copier.series.add_destinations(&series, &mut work.changed);
        let mut keys = self.copier.apply(work).await?;
        if self.copier.series.is_due(&series) {
            self.copier.series.sends_commands = true;
            self.save_before_replays().await?;
            keys.extend(self.copier.update_series(series).await?);
        }
        Ok(keys)
    }

    /// Tells a later run not to take the commands that follow for the writes of clients.
    async fn save_before_replays(&mut self) -> Result<()> {
        if self.copier.may_replay() && !self.saved.1.usage.may_replay { self.save().await } else { Ok(()) }
    }

    /// Fails if clients have started to write to the target. Otherwise returns whether the target may have
    /// lost writes.
    async fn check_usage(&mut self) -> Result<bool> {
        let checked = self.copier.check_usage(&self.checkpoint.target_runs).await;
        self.end_if_in_use(checked).await
    }

    /// Returns `outcome`. If clients have started to write to the target, first saves that fact in the state
    /// directory, so that the next run is refused too.
    async fn end_if_in_use<T>(&mut self, outcome: Result<T>) -> Result<T> {
        if self.copier.usage.check(&self.copier.shared.options).is_err() {
            self.end().await?;
        }
        outcome
    }

    fn confirm(&mut self, work: &mut Work, is_complete: bool) {
        if work.has_failed_over {
            work.changed.extend(self.unconfirmed.drain());
            if self.is_all_unconfirmed {
                work.rescan_all();
            }
        } else if is_complete {
            (self.unconfirmed, self.is_all_unconfirmed) = (HashSet::new(), false);
        }
    }

    /// Returns whether the target still has what was written to it. If not, everything is copied again. Fails if
    /// the target has evicted keys, because it would evict those of another copy too.
    async fn check_target(&mut self) -> Result<bool> {
        let has_lost = self.check_usage().await?;
        let runs = self.copier.checked.1.clone();
        self.copier.target.watch_for_loss_since(&runs);
        if has_lost {
            let notice = "a primary of the target was restarted, replaced or flushed, and may have lost writes; copying all keys again";
            self.copier.shared.notice(notice.into());
            self.copier.reclaim_revived().await?;
            self.is_all_unconfirmed = true;
            // Stop expecting the replayed commands in the target's write counts: a lost primary will never
            // report them.
            self.copier.usage.replays = 0;
            let copied = self.copy(Work::full_copy()).await;
            self.copier.target.maybe_revived = HashSet::new();
            self.end_if_in_use(copied).await?;
        }
        self.copier.check_memory().await?;
        self.checkpoint.target_runs = runs;
        Ok(!has_lost)
    }

    /// Copies everything with SCAN, and repeats that as long as the target may have lost writes.
    pub(super) async fn scan(&mut self) -> Result<()> {
        self.copier.shared.backlog.lock().unreported.forget_indexes();
        if self.check_target().await? {
            self.apply(Work::full_copy()).await?;
        }
        while !self.check_target().await? {}
        self.copier.usage.was_complete = true;
        self.copier.warn_of_open_buckets().await?;
        self.end().await
    }

    /// Saves the progress for the last time in this run. No command may be sent to the target afterwards.
    pub(super) async fn end(&mut self) -> Result<()> {
        self.copier.anchors.clear();
        self.copier.series.sends_commands = false;
        self.save().await
    }

    async fn save(&mut self) -> Result<()> {
        self.checkpoint.source_ids.clone_from(&self.copier.source_ids);
        self.checkpoint.usage = self.copier.usage;
        self.checkpoint.search.clone_from(&self.copier.shared.backlog.lock().unreported);
        // Update only the write counts. The other fields must keep their old values, because the next check
        // compares them with the target to detect lost writes.
        for (node, old) in &mut self.checkpoint.target_runs {
            let counted = self.copier.checked.1.get(node).filter(|run| run.id == old.id);
            old.writes = counted.map_or(old.writes, |run| run.writes);
        }
        self.checkpoint.usage.may_replay = self.copier.may_replay();
        self.checkpoint.has_rules = self.copier.series.has_rules;
        if self.checkpoint != self.saved.1 || self.copier.target.state.skipped.is_unsaved() {
            self.copier.target.state.save(&self.checkpoint).await?;
        }
        self.saved = (now(), self.checkpoint.clone());
        Ok(())
    }

    /// Runs one round of copying, and checks the target and saves the progress when due. Returns how long the
    /// round took, or `None` if the target has not caught up.
    async fn step(&mut self) -> Result<Option<Duration>> {
        let began = now();
        let mut is_complete = self.round(RECEIVE_WITHIN).await?;
        let took = now().since(began);
        let is_first = is_complete && !self.has_caught_up;
        if is_first || now().since(self.saved.0) >= CHECKPOINT_EVERY {
            is_complete &= self.check_target().await?;
            self.copier.usage.was_complete |= is_complete;
            self.save().await?;
        }
        if is_complete {
            let shared = &self.copier.shared;
            {
                let mut progress = shared.progress.lock();
                (progress.phase, progress.synced_at) = (Phase::Following, Some(began));
            }
            if !std::mem::replace(&mut self.has_caught_up, true) {
                (shared.on_event)(Event::InSync);
            }
        }
        Ok(is_complete.then_some(took))
    }

    /// Copies changes until the target has caught up with the source. Returns how long the last round of
    /// copying took.
    pub(super) async fn catch_up(&mut self) -> Result<Duration> {
        loop {
            let pause =
                (self.copier.large_dumps_took * PAUSE_PER_DUMP_TIME).clamp(PAUSE_BETWEEN_ROUNDS, PAUSE_MAX);
            tokio::time::sleep(pause).await;
            if let Some(took) = self.step().await? {
                return Ok(took);
            }
        }
    }

    /// Catches up with the source. If the target may have lost writes meanwhile, copies all keys again and
    /// repeats. Then saves the progress.
    pub(super) async fn complete(&mut self) -> Result<()> {
        self.catch_up().await?;
        while !self.check_target().await? {
            self.catch_up().await?;
        }
        self.save().await
    }

    /// Catches up with the source, and ends this run.
    pub(super) async fn finish(&mut self) -> Result<()> {
        self.complete().await?;
        if self.copier.shared.has_resumed {
            // An idle source may still be at the saved position, so that no link has asked for its indexes yet.
            self.copier.shared.backlog.lock().work.indexes = true;
            self.complete().await?;
        }
        self.copier.warn_of_open_buckets().await?;
        self.end().await
    }

    /// Prepares a cutover: copies changes until few enough remain that writers need only a short pause.
    pub(super) async fn approach(&mut self) -> Result<()> {
        self.complete().await?;
        if self.pending_streams.is_none() {
            let found = self.copier.find_pending_streams().await;
            let (all, small) = self.warn_if_refused(found).await?.unwrap_or_default();
            self.pending_streams = Some(small);
            self.copy_pending_streams(all).await?;
            self.complete().await?;
            self.copier.warn_of_open_buckets().await?;
        }
        self.end_if_target_has_deleted_keys().await?;
        // A Capstan source does not replicate changes of its search indexes.
        self.copier.shared.backlog.lock().work.indexes = true;
        for _ in 0..APPROACH_ROUNDS {
            let began = now();
            if self.round(RECEIVE_WITHIN).await? && now().since(began) < QUICK_ROUND {
                break;
            }
        }
        Ok(())
    }

    async fn end_if_target_has_deleted_keys(&mut self) -> Result<()> {
        let outcome = unconfirmed::check_cutover(&self.copier.shared, &mut self.copier.target).await;
        if outcome.is_err() {
            self.end().await?;
        }
        outcome
    }

    /// Copies stream keys again to update the delivery counts of their pending entries. This is separate from
    /// `round`, where a refused write would end the import; here it only causes a warning.
    async fn copy_pending_streams(&mut self, keys: Vec<Key>) -> Result<()> {
        for key in &keys {
            // Stop replaying commands on top of the old copy: the new copy will already include them.
            self.copier.anchors.remove(key);
        }
        let copied = self.copier.copy(&keys, false).await;
        self.note_unconfirmed(keys);
        self.warn_if_refused(copied).await.map(drop)
    }

    /// Turns a refusal during the copying of streams with pending entries into a warning and `None`, because
    /// it only affects delivery counts. No streams are copied for that purpose afterwards.
    async fn warn_if_refused<T>(&mut self, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Err(Error::Refused(why)) if self.copier.usage.check(&self.copier.shared.options).is_ok() => {
                self.copier.shared.notice(format!(
                    "warning: the delivery counts of pending stream entries may be too low at the target, \
                     because the cutover cannot copy the streams again: {why}"
                ));
                self.pending_streams = Some(Vec::new());
                Ok(None)
            }
            other => self.end_if_in_use(other).await.map(Some),
        }
    }

    /// Pauses the source's writers and copies the remaining changes. Returns how long that took, or `None` if
    /// it failed or took too long and the writers resume.
    ///
    /// The first pause lasts only `max_pause`, and is extended to `hold` once the target is complete. So
    /// killing this process cannot leave the source paused before that.
    pub(super) async fn cut_over(&mut self, cutover: Cutover) -> Result<Option<Duration>> {
        let (began, layout) = (now(), self.copier.source.layout.clone());
        self.copier.slowest = None;
        let is_in_time = || now().since(began) < cutover.max_pause;
        match self.pause(cutover.max_pause).await {
            Err(Error::Unavailable(_)) => return Ok(None),
            other => other?,
        }
        let is_complete = self.round(cutover.max_pause).await?;
        if is_complete {
            self.copy_pending_streams(self.pending_streams.clone().unwrap_or_default()).await?;
        }
        let is_drained =
            is_complete && !self.copier.target.runs_with_retry(&self.checkpoint.target_runs).await?.1;
        self.copier.check_memory().await?;
        let same_primaries = self.copier.source.layout.primaries == layout.primaries;
        if unconfirmed::count_deleted(&self.copier.target.unconfirmed) > 0 {
            self.end_if_target_has_deleted_keys().await?;
        }
        if !(is_drained && same_primaries && is_in_time()) {
            return Ok(None);
        }
        let held = match self.pause(cutover.hold).await {
            // Check the time again: had the first CLIENT PAUSE expired before this second one began, a write
            // could have slipped through.
            Ok(()) if is_in_time() => self.copier.target.state.finish().await.map(|()| true),
            Ok(()) | Err(Error::Unavailable(_)) => Ok(false),
            Err(error) => Err(error),
        };
        if held != Ok(true) {
            self.unpause().await?;
            self.copier.shared.notice(UNPAUSE_WARNING.into());
        }
        let paused = held?.then(|| now().since(began));
        if paused.is_some() {
            // Clients will now change the target, so an operator who repeats the import needs a new snapshot.
            self.checkpoint.positions.clear();
            if let Err(error) = self.end().await {
                self.copier
                    .shared
                    .notice(format!("warning: {error}. Empty the target before you import again"));
            }
        }
        Ok(paused)
    }

    async fn pause(&mut self, time: Duration) -> Result<()> {
        // Redis counts whole milliseconds from a cached clock, so ask for 2 ms more, to be sure that the
        // pause lasts for `time`.
        let ms = (time.as_millis() + 2).to_string();
        self.copier.source.ask_primaries(&["CLIENT", "PAUSE", &ms, "WRITE"]).await.map(drop)
    }

    async fn unpause(&mut self) -> Result<()> {
        let (source, mut retries) = (&mut self.copier.source, Retries::default());
        while let Err(error) = source.ask_primaries(&["CLIENT", "UNPAUSE"]).await {
            source.recover(&mut retries, error).await.map_err(|error| {
                Error::Refused(format!(
                    "the source may still be paused: {error}; run CLIENT UNPAUSE on each of its primaries"
                ))
            })?;
        }
        Ok(())
    }
}
