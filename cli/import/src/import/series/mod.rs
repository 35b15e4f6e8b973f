//! Keeps time series current, with their compaction rules and the rules' open buckets.
//!
//! A series is not copied whole for a new sample. The stream only tells the times that have changed (`touched`), and
//! `samples` makes the target equal to the source at those times. Unlike a replay, that can be repeated after any
//! failure, needs no offsets, and does not depend on the source's clock or default settings.
//!
//! A snapshot brings rules with their open buckets, and the target continues them as it gets the samples. Its results
//! may differ from the source's in rounding, so the destinations are then compared with the source's too.
//!
//! A DUMP payload has no rules, so `rules` creates them again, and has the target compute their open buckets from the
//! samples. That is wrong if the rule is younger than its bucket, or if retention has removed some of the bucket's
//! samples. No command reads a bucket's state, so `buckets` can only report that.

mod buckets;
mod expiry;
mod rules;
mod samples;
mod touched;

pub(super) use touched::{Touch, Touched};

use super::copier::Copier;
use crate::client::{Request, Retries};
use crate::resp::Reply;
use crate::selection::Key;
use crate::series::{self, BATCH_KEYS, TYPE_NAME};
use crate::values::Dump;
use crate::walk::{Page, Walk};
use crate::{Error, Result};
use capstan_proto::slot::Slot;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// What the replication streams say about series in one round.
#[derive(Default)]
pub(super) struct SeriesWork {
    pub(super) touched: HashMap<Key, Touched>,
    /// The series whose expiry times have changed.
    pub(super) expiries: HashSet<Key>,
    /// The destinations of new rules. Such a rule begins without an open bucket.
    pub(super) new_destinations: HashSet<Key>,
}

/// What the import knows about series.
#[derive(Default)]
pub(super) struct Series {
    /// The selected destinations of each series that has had rules, when it was last read.
    destinations: HashMap<Key, Vec<Key>>,
    /// Keys that were copied with DUMP or deleted, and so have lost their rules at the target.
    unlinked: HashSet<Key>,
    /// Series whose rules at the target are probably right, but have not been checked.
    unchecked: HashSet<Key>,
    /// The sources whose open buckets may differ at the target.
    doubtful: BTreeSet<Key>,
    /// A sentence about each rule that `--skip-unsupported` leaves out, by its destination.
    left_out: BTreeMap<Key, String>,
    /// How many warnings about such rules this run has printed.
    warnings: usize,
    /// Whether this run or an earlier one has met a rule.
    pub(super) has_rules: bool,
    /// Whether this run knows the rules that earlier runs have written to the target.
    knows_earlier_rules: bool,
    /// Whether this run sends commands on series, which the target counts like the writes of clients.
    pub(super) sends_commands: bool,
}

impl Series {
    pub(super) fn resume(saved: &super::state::Checkpoint) -> Self {
        Self { has_rules: saved.has_rules, knows_earlier_rules: !saved.has_rules, ..Self::default() }
    }

    /// Records that `items`, which were read with DUMP, are written to the target.
    pub(super) fn note_dumped(&mut self, items: &[(Key, Option<Dump>)]) {
        for (key, dump) in items {
            if dump.as_ref().is_some_and(series::is_series)
                || self.destinations.contains_key(key)
                || self.left_out.contains_key(key)
            {
                self.unlinked.insert(key.clone());
            }
        }
    }

    /// Returns whether this round has copied or deleted one of `keys` that is a series, or was one.
    pub(super) fn has_dumped_series_among(&self, keys: &[Key]) -> bool {
        keys.iter().any(|key| self.unlinked.contains(key))
    }

    /// Records that `items`, which are from a snapshot, are written to the target.
    pub(super) fn note_loaded(&mut self, items: &[(Key, Option<Dump>)]) {
        let found = items.iter().filter(|(_, dump)| dump.as_ref().is_some_and(series::is_series));
        self.unchecked.extend(found.map(|(key, _)| key.clone()));
    }

    /// Adds to `changed` the destinations of its keys that have got samples. Once such a key is deleted at the target, a
    /// resumed import could not find them.
    pub(super) fn add_destinations(&self, work: &SeriesWork, changed: &mut HashSet<Key>) {
        for (key, destinations) in work.touched.keys().filter_map(|key| self.destinations.get_key_value(key))
        {
            if changed.contains(key) {
                changed.extend(destinations.iter().cloned());
            }
        }
    }

    pub(super) fn is_due(&self, work: &SeriesWork) -> bool {
        !(work.touched.is_empty()
            && work.expiries.is_empty()
            && self.unlinked.is_empty()
            && self.unchecked.is_empty())
    }
}

impl Copier {
    /// Finds the rules that an earlier run has written to the target. Does nothing after its first call.
    pub(super) async fn recall_rules(&mut self) -> Result<()> {
        if self.series.knows_earlier_rules {
            return Ok(());
        }
        let mut walk = Walk::of_type(self.shared.options.selection.reversed(), TYPE_NAME);
        while let Some(mut keys) = self.next_at_target(&mut walk).await? {
            keys.retain(|key| self.target.owns(key));
            self.read_destinations_at_target(&keys).await?;
            self.series.unchecked.extend(keys);
        }
        self.series.knows_earlier_rules = true;
        Ok(())
    }

    /// Finds the rules that a snapshot has brought. The source may have ended one since, after it has changed the
    /// destination.
    pub(super) async fn note_loaded_rules(&mut self) -> Result<()> {
        let mut keys = Vec::from_iter(self.series.unchecked.iter().cloned());
        keys.retain(|key| self.target.owns(key));
        self.read_destinations_at_target(&keys).await
    }

    /// Scans the source server for the rules of the series in `slots`.
    pub(super) async fn scan_rules(&mut self, slots: &BTreeSet<Slot>) -> Result<()> {
        let mut walk = Walk::of_type(self.shared.options.selection.clone(), TYPE_NAME);
        loop {
            match walk.next(&mut self.source).await? {
                Page::Keys(mut keys) => {
                    keys.retain(|key| slots.contains(&Slot::of_key(&key.name)));
                    self.read_rules_of(&keys).await?;
                }
                Page::Restart => {}
                Page::End => return Ok(()),
            }
        }
    }

    /// Finds the rules of the `renamed` keys.
    pub(super) async fn read_rules_of_renamed(&mut self, renamed: HashSet<Key>) -> Result<()> {
        if self.series.destinations.is_empty() && !self.series.has_rules {
            return Ok(());
        }
        self.read_rules_of(&Vec::from_iter(renamed)).await
    }

    /// Records the source server's rules in which `keys` take part. Call it before those are copied: if a rule
    /// ends afterwards, only a known destination is copied again, with its last buckets.
    async fn read_rules_of(&mut self, keys: &[Key]) -> Result<()> {
        for keys in keys.chunks(BATCH_KEYS) {
            for (key, info) in keys.iter().zip(series::infos(&mut self.source, keys).await?) {
                let (info, named) = (info.unwrap_or_default(), |name: &[u8]| Key::new(key.db, name));
                let as_destination = info.source.map(|source| [named(&source), key.clone()]);
                let as_source = info.rules.iter().map(|rule| [key.clone(), named(&rule.destination)]);
                for [source, destination] in as_source.chain(as_destination) {
                    self.record_rule(&source, &destination);
                    if self.series.destinations.contains_key(&source) {
                        self.series.unchecked.insert(source);
                    }
                }
            }
        }
        Ok(())
    }

    fn record_rule(&mut self, source: &Key, destination: &Key) {
        let keys = [source, destination];
        if keys.iter().all(|key| self.shared.options.selection.has(key.db, &key.name)) {
            keys.iter().for_each(|key| self.shared.backlog.lock().note_series(key));
            let known = self.series.destinations.entry(source.clone()).or_default();
            if !known.contains(destination) {
                known.push(destination.clone());
            }
        }
    }

    async fn read_destinations_at_target(&mut self, keys: &[Key]) -> Result<()> {
        for keys in keys.chunks(BATCH_KEYS) {
            let at_target = self.at_target(keys);
            for (key, info) in keys.iter().zip(series::infos(&mut self.target.client, &at_target).await?) {
                for rule in info.unwrap_or_default().rules {
                    self.record_rule(key, &Key::new(key.db, &rule.destination));
                }
            }
        }
        Ok(())
    }

    /// Completes a round whose whole keys have been copied. Returns the keys that were read from the source.
    pub(super) async fn update_series(&mut self, work: SeriesWork) -> Result<Vec<Key>> {
        // Rules come first, so that a new one gets the samples that have followed it.
        let mut read = self.restore_rules(&work.new_destinations).await?;
        // A new rule that has ended already may have changed its destination after that was copied.
        let mut failed = work.new_destinations;
        if !failed.is_empty() {
            self.series.destinations.values().flatten().for_each(|key| _ = failed.remove(key));
        }
        read.extend(work.expiries.iter().cloned());
        self.copy_expiries(work.expiries, &mut failed).await?;
        read.extend(self.copy_samples(work.touched, &mut failed).await?);
        self.copy(&Vec::from_iter(failed), false).await?;
        read.extend(self.restore_rules(&HashSet::new()).await?);
        Ok(read)
    }

    fn set_destinations(&mut self, source: &Key, rules: &[series::Rule]) {
        let selected =
            rules.iter().filter(|rule| self.shared.options.selection.has(source.db, &rule.destination));
        let destinations = Vec::from_iter(selected.map(|rule| Key::new(source.db, &rule.destination)));
        if destinations.is_empty() {
            self.series.destinations.remove(source);
        } else {
            let mut backlog = self.shared.backlog.lock();
            destinations.iter().chain([source]).for_each(|key| backlog.note_series(key));
            self.series.destinations.insert(source.clone(), destinations);
        }
    }

    /// Returns `key` with the number that its database has at the target.
    pub(super) fn key_at_target(&self, key: &Key) -> Key {
        Key::new(self.shared.options.selection.target_db(key.db), &key.name)
    }

    fn at_target(&self, keys: &[Key]) -> Vec<Key> {
        keys.iter().map(|key| self.key_at_target(key)).collect()
    }

    /// Sends each of `writes` to the target once, and returns its error, if any.
    async fn send_writes(&mut self, writes: &[Request]) -> Vec<Option<Error>> {
        self.usage.replays += writes.len() as u64;
        let failure = |result: Result<Reply>| {
            result.and_then(|reply| crate::client::check_reply(reply, "a command", "the target")).err()
        };
        self.target.client.run_once(writes).await.into_iter().map(failure).collect()
    }

    /// Waits for the target if `error` is transient. Returns whether it is.
    async fn await_target(&mut self, retries: &mut Retries, error: &Error) -> Result<bool> {
        if let Error::Refused(_) = error {
            return Ok(false);
        }
        self.target.client.recover(retries, error.clone()).await.map(|()| true)
    }
}
