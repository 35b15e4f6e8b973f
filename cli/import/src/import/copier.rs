//! Executes the work of one round: loads snapshots, and copies the current values of changed keys.
//!
//! A single task does all of this sequentially, so an older value never overwrites a newer one, even for a
//! key that moves between the source's shards. `large.rs` handles large keys.

use super::backlog::Work;
use super::large::Anchor;
use super::memory::{MemoryGuard, Sample};
use super::series::Series;
use super::slow_key::SlowKey;
use super::state::Runs;
use super::target::Target;
use super::usage::Usage;
use super::{Phase, Shared, functions, indexes, snapshot, state};
use crate::client::{Client, Retries};
use crate::selection::Key;
use crate::values::{Dump, Fetcher, Marks};
use crate::walk::{Page, Walk};
use crate::{Error, Result, now};
use capstan_proto::env::BootInstant;
use capstan_proto::slot::Slot;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How many groups of keys are decoded from a snapshot ahead of the group that is being written to the
/// target.
const BATCHES_AHEAD: usize = 2;
/// While keys are being written, the target is checked for client writes at least this often.
const USAGE_CHECK_EVERY: Duration = Duration::from_secs(1);
const MARKS_WARNING: &str = "warning: the source forbids BLESS GET, so keys may lose their protection from eviction; \
                             allow +bless|get, and import into an empty target";

pub(super) struct Copier {
    pub(super) shared: Arc<Shared>,
    pub(super) source: Client,
    /// The run ids and replication ids of the source's primaries when they were last checked.
    pub(super) source_ids: BTreeSet<String>,
    pub(super) usage: Usage,
    /// When the target was last checked for client writes, and the state of its primaries at that time.
    pub(super) checked: (BootInstant, Runs),
    pub(super) fetcher: Fetcher,
    pub(super) target: Target,
    /// `None` if the target may evict keys.
    pub(super) memory: Option<MemoryGuard>,
    pub(super) anchors: HashMap<Key, Anchor>,
    pub(super) series: Series,
    pub(super) indexes: indexes::Seen,
    /// How long the source took to dump large keys in the last round.
    pub(super) large_dumps_took: Duration,
    /// The large key that took longest to copy since the last attempt of a cutover began.
    pub(super) slowest: Option<SlowKey>,
}

impl Copier {
    /// Returns whether this run may send commands that the target counts like the writes of clients.
    pub(super) fn may_replay(&self) -> bool {
        !self.anchors.is_empty() || self.series.sends_commands
    }

    /// Executes `work`, except for its part on time series. Returns the keys that were read from the source individually.
    pub(super) async fn apply(&mut self, mut work: Work) -> Result<Vec<Key>> {
        if work.is_bulk() {
            self.anchors.clear();
        }
        if work.is_bulk() || work.has_failed_over {
            self.check_source().await?;
        }
        // Indexes come before keys, so that the target has nothing left to index once it has caught up.
        if work.indexes && self.shared.options.copies_indexes && self.shared.options.selection.has_db(0) {
            self.copy_indexes().await?;
            self.await_indexes().await?;
        }
        for (primary, path) in &work.snapshots {
            self.load(primary, path).await?;
            state::discard(path);
        }
        self.note_loaded_rules().await?;
        if !work.rescan.is_empty() {
            self.rescan(&work.rescan).await?;
        }
        if (work.sweep || !work.rescan.is_empty()) && !self.target.state.owns_nothing() {
            self.sweep().await?;
        }
        if work.is_bulk() {
            // The bulk work may have taken a long time, during which the source may have restarted.
            self.check_source().await?;
            self.sweep_skipped().await?;
        }
        if work.functions && self.shared.options.copies_functions {
            let mut retries = Retries::default();
            while let Err(error) = functions::copy(&self.shared, &mut self.source, &mut self.target).await {
                self.source.recover(&mut retries, error.clone()).await?;
                self.target.client.recover(&mut retries, error).await?;
            }
        }
        self.read_rules_of_renamed(work.renamed).await?;
        let replayable: HashSet<Key> = work.replays.iter().map(|replay| replay.key.clone()).collect();
        self.replay(std::mem::take(&mut work.replays), &mut work.changed).await;
        self.anchors.retain(|key, _| !work.changed.contains(key));
        let (large, mut keys): (Vec<Key>, Vec<Key>) =
            work.changed.into_iter().partition(|key| replayable.contains(key));
        self.copy(&keys, true).await?;
        self.large_dumps_took = Duration::ZERO;
        for key in &large {
            self.copy_large(key).await?;
        }
        keys.extend(large);
        Ok(keys)
    }

    /// Writes `items` to the target. First checks for client writes if a check is due, because clients may
    /// switch to the target during a long copy.
    pub(super) async fn write(&mut self, items: Vec<(Key, Option<Dump>)>) -> Result<()> {
        if self.usage.was_complete && now().since(self.checked.0) >= USAGE_CHECK_EVERY {
            self.check_usage(&Runs::new()).await?;
        }
        let Some(memory) = &mut self.memory else { return self.target.write(items).await };
        let sizes: Vec<u64> = items
            .iter()
            .map(|(key, dump)| dump.as_ref().map_or(0, |it| (key.name.len() + it.payload.len()) as u64))
            .collect();
        let (mut items, mut sizes) = (items.into_iter(), sizes.as_slice());
        while !sizes.is_empty() {
            let count = memory.admit(&mut self.target.client, sizes).await?;
            self.target.write(items.by_ref().take(count).collect()).await?;
            sizes = &sizes[count..];
        }
        Ok(())
    }

    /// Fails if the target has evicted keys, or will at its next write. Returns `None` if that is allowed.
    pub(super) async fn check_memory(&mut self) -> Result<Option<Sample>> {
        let Some(memory) = &mut self.memory else { return Ok(None) };
        memory.check(&mut self.target.client).await.map(Some)
    }

    /// Fails if clients have started to write to the target. Otherwise returns whether a primary in `known`
    /// may have lost writes.
    pub(super) async fn check_usage(&mut self, known: &Runs) -> Result<bool> {
        let began = now();
        let (runs, has_lost) = self.target.runs_with_retry(known).await?;
        self.usage.observe(&self.checked.1, &runs);
        self.checked = (began, runs);
        self.usage.check(&self.shared.options).map(|()| has_lost)
    }

    async fn load(&mut self, primary: &str, path: &Path) -> Result<()> {
        self.shared.progress.lock().phase = Phase::Copying;
        let (sender, mut batches) = tokio::sync::mpsc::channel(BATCHES_AHEAD);
        let (file, shared) = (path.to_owned(), self.shared.clone());
        let reader = tokio::task::spawn_blocking(move || {
            snapshot::split(&file, &shared.options.selection, |batch| sender.blocking_send(batch).is_ok())
        });
        while let Some(mut batch) = batches.recv().await {
            // If the snapshot's primary no longer owns a key's slot, its value may be outdated, and no
            // replication stream would correct it. Read such keys from their current owner.
            let layout = &self.source.layout;
            let foreign =
                batch.items.extract_if(.., |(key, _)| layout.owner(Slot::of_key(&key.name)) != Some(primary));
            let foreign: Vec<Key> = foreign.map(|(key, _)| key).collect();
            self.series.note_loaded(&batch.items);
            self.write(batch.items).await?;
            self.copy(&foreign, false).await?;
            self.shared.progress.lock().read += batch.read;
        }
        reader.await.map_err(|why| Error::Refused(format!("cannot read the source's snapshot: {why}")))?
    }

    /// Copies the current values of `keys`, and deletes the keys that the source no longer has.
    /// `have_changed` means that the keys were just written and may be again, so later commands on the large
    /// ones are replayed instead.
    pub(super) async fn copy(&mut self, mut keys: &[Key], have_changed: bool) -> Result<()> {
        while !keys.is_empty() {
            let began = now();
            let names = Vec::from_iter(keys.iter().take(self.fetcher.batch).map(|key| (key.db, &*key.name)));
            let marks = self.fetcher.marks;
            let dumps = self.fetcher.fetch(&mut self.source, &names).await?;
            if (marks, self.fetcher.marks) == (Marks::Readable, Marks::Forbidden) {
                self.shared.notice(MARKS_WARNING.into());
            }
            let (batch, rest) = keys.split_at(dumps.len());
            let items: Vec<_> = batch.iter().cloned().zip(dumps).collect();
            if have_changed {
                self.note_large(&items);
            }
            self.write_timed(items, began).await?;
            keys = rest;
        }
        Ok(())
    }

    /// Writes `items`, whose reading `began` at the given time, and updates `slowest`.
    pub(super) async fn write_timed(
        &mut self,
        items: Vec<(Key, Option<Dump>)>,
        began: BootInstant,
    ) -> Result<()> {
        let large = SlowKey::among(&items);
        self.series.note_dumped(&items);
        self.write(items).await?;
        if let Some(mut large) = large {
            large.took = now().since(began);
            self.slowest = self.slowest.take().into_iter().chain([large]).max_by_key(|key| key.took);
        }
        Ok(())
    }

    /// Returns the next keys of a SCAN of the target, or `None` at its end. Their database numbers are
    /// translated to those of the source.
    pub(super) async fn next_at_target(&mut self, walk: &mut Walk) -> Result<Option<Vec<Key>>> {
        let mut keys = match walk.next(&mut self.target.client).await? {
            Page::Keys(keys) => keys,
            Page::Restart => Vec::new(),
            Page::End => return Ok(None),
        };
        let backward = self.shared.options.selection.reversed();
        keys.iter_mut().for_each(|key| key.db = backward.target_db(key.db));
        Ok(Some(keys))
    }

    async fn rescan(&mut self, slots: &BTreeSet<Slot>) -> Result<()> {
        self.shared.progress.lock().phase = Phase::Copying;
        let mut has_met_series = false;
        let mut walk = Walk::new(self.shared.options.selection.clone());
        self.shared.progress.lock().read = 0;
        loop {
            match walk.next(&mut self.source).await? {
                Page::Keys(mut keys) => {
                    self.shared.progress.lock().read += keys.len() as u64;
                    keys.retain(|key| slots.contains(&Slot::of_key(&key.name)));
                    self.copy(&keys, false).await?;
                    if !has_met_series && self.series.has_dumped_series_among(&keys) {
                        has_met_series = true;
                        self.scan_rules(slots).await?;
                        // This page was copied before its rules were known.
                        self.copy(&keys, false).await?;
                    }
                }
                Page::Restart => self.shared.progress.lock().read = 0,
                Page::End => return Ok(()),
            }
        }
    }
}
