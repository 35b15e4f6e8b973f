//! Gives the target the compaction rules that the source has, after their series were copied.
//!
//! A link counts only while both ends name each other, so copying either end with DUMP removes the rule.

use crate::client::{Request, Retries};
use crate::import::copier::Copier;
use crate::selection::Key;
use crate::series::{self, BATCH_KEYS, Info, OpenBucket, Rule, Sample, request};
use crate::{Error, Result};
use capstan_proto::slot::Slot;
use std::collections::{BTreeSet, HashSet};

/// How often the target may refuse rules in one round. The source can change them between two reads, so the keys of a
/// refused rule are copied again.
const ATTEMPTS_MAX: usize = 5;
/// Maximum number of rules that warnings name.
pub(super) const NAMED_MAX: usize = 10;

/// Why the target cannot have a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Selection,
    Slots,
    /// One of the keys was kept at the target, or skipped.
    NotCopied,
}

impl Obstacle {
    fn cause(self) -> &'static str {
        match self {
            Self::Selection => "--match selects only one of the two keys",
            Self::Slots => "the keys have different slots, and the target is sharded",
            Self::NotCopied => "one of the two keys was not copied",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Selection => "Select both keys, with a new --state",
            Self::Slots => {
                "RENAME the keys at the source so that they have the same hash tag, or import into a target that is not sharded"
            }
            Self::NotCopied => "Delete that key at the target, or use --on-conflict replace",
        }
    }
}

/// A series, and the rules that the target should have for it.
struct Family {
    source: Key,
    rules: Vec<Rule>,
    /// The destinations whose rules need their open buckets computed, if they have to be created.
    rebuilt: Vec<Key>,
}

/// Returns the commands that give `source` the `rules`. Those before `open_count` get an open bucket, which the target
/// computes when the `last` sample is written again.
fn creations(
    source: &Key,
    present: &Info,
    rules: &[&Rule],
    open_count: usize,
    last: Option<Sample>,
) -> Vec<Request> {
    let create = |rule: &&Rule| {
        let [bucket, alignment] = [rule.bucket_ms, rule.alignment_ms].map(|ms| ms.to_string());
        let aggregator = rule.aggregator.as_bytes();
        let arguments =
            [&rule.destination, &b"AGGREGATION"[..], aggregator, bucket.as_bytes(), alignment.as_bytes()];
        request("TS.CREATERULE", source, &arguments)
    };
    let ignore = |[time, value]: [&str; 2]| {
        request("TS.ALTER", source, &[b"IGNORE", time.as_bytes(), value.as_bytes()])
    };
    let mut writes = Vec::from_iter(rules.iter().take(open_count).map(create));
    if let Some([time, value]) =
        last.filter(|last| open_count > 0 && last.can_be_added()).map(Sample::arguments)
    {
        writes.extend(present.ignore.as_ref().map(|_| ignore(["0", "0"])));
        writes.push(request(
            "TS.ADD",
            source,
            &[time.as_bytes(), value.as_bytes(), b"ON_DUPLICATE", b"LAST"],
        ));
        writes.extend(present.ignore.as_ref().map(|[time, value]| ignore([time, value])));
    }
    writes.extend(rules.iter().skip(open_count).map(create));
    writes
}

impl Copier {
    /// Restores the rules of the series that were written whole. Returns the keys that were read from the source.
    pub(super) async fn restore_rules(&mut self, new_destinations: &HashSet<Key>) -> Result<Vec<Key>> {
        let (mut read, mut retries, mut refusals) = (Vec::new(), Retries::default(), 0);
        while !(self.series.unlinked.is_empty() && self.series.unchecked.is_empty()) {
            let unlinked = std::mem::take(&mut self.series.unlinked);
            let keys = Vec::from_iter(self.series.unchecked.drain().chain(unlinked.iter().cloned()));
            let (sources, mut failures) = (self.sources_of(&keys).await?, Vec::new());
            for sources in sources.chunks(BATCH_KEYS) {
                let families = self.gather(sources, &unlinked, new_destinations, &mut read).await?;
                failures.extend(self.link(&families).await?);
            }
            let Some((source, error)) = failures.first() else { continue };
            refusals += usize::from(!self.await_target(&mut retries, error).await?);
            if refusals >= ATTEMPTS_MAX {
                return Err(Error::Refused(format!(
                    "cannot create the compaction rules of {source}: {error}"
                )));
            }
            self.copy(&Vec::from_iter(failures.into_iter().map(|(source, _)| source)), false).await?;
        }
        Ok(read)
    }

    /// Returns the sources of the rules in which `keys` take part, or did.
    async fn sources_of(&mut self, keys: &[Key]) -> Result<Vec<Key>> {
        let mut sources = BTreeSet::new();
        for keys in keys.chunks(BATCH_KEYS) {
            for (key, info) in keys.iter().zip(series::infos(&mut self.source, keys).await?) {
                let Info { source, rules, .. } = info.unwrap_or_default();
                if !rules.is_empty() || self.series.destinations.contains_key(key) {
                    sources.insert(key.clone());
                }
                match source.map(|name| Key::new(key.db, &name)) {
                    Some(source) if self.shared.options.selection.has(source.db, &source.name) => {
                        sources.insert(source);
                    }
                    Some(source) => self.leave_out(&source, key, Obstacle::Selection)?,
                    None => _ = self.series.left_out.remove(key),
                }
            }
        }
        Ok(sources.into_iter().collect())
    }

    /// Reads the rules of `sources`, and copies the keys that those need. Adds the keys that it has read to `read`.
    async fn gather(
        &mut self,
        sources: &[Key],
        unlinked: &HashSet<Key>,
        new_destinations: &HashSet<Key>,
        read: &mut Vec<Key>,
    ) -> Result<Vec<Family>> {
        let (mut families, mut members, mut former) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for (source, info) in sources.iter().zip(series::infos(&mut self.source, sources).await?) {
            let rules = info.unwrap_or_default().rules;
            let before = self.series.destinations.remove(source).unwrap_or_default();
            self.set_destinations(source, &rules);
            let now = self.series.destinations.get(source).map_or(&[][..], Vec::as_slice);
            // The last samples of a rule that is gone may have changed its destination.
            former.extend(before.into_iter().filter(|key| !now.contains(key)));
            let is_missing = !self.target.owns(source);
            members.extend((is_missing && !now.is_empty()).then(|| source.clone()));
            // The whole copy of a source has samples whose times are unknown, and its destinations must match those.
            let is_whole = is_missing || unlinked.contains(source);
            members.extend(now.iter().filter(|key| is_whole || !self.target.owns(key)).cloned());
            let has_lost_bucket = |key: &&Key| is_whole || !new_destinations.contains(*key);
            families.push(Family {
                source: source.clone(),
                rules,
                rebuilt: now.iter().filter(has_lost_bucket).cloned().collect(),
            });
        }
        let copied = Vec::from_iter(members.union(&former).cloned());
        self.copy(&copied, false).await?;
        // A former destination may belong to another source by now, so it stays for the next pass.
        members.iter().for_each(|key| _ = self.series.unlinked.remove(key));
        read.extend(copied.into_iter().chain(sources.iter().cloned()));
        for Family { source, rules, .. } in &mut families {
            let mut possible = Vec::new();
            for rule in rules.drain(..) {
                if self.admits(source, &Key::new(source.db, &rule.destination)).await? {
                    possible.push(rule);
                }
            }
            *rules = possible;
        }
        Ok(families)
    }

    /// Returns whether the target can have a rule. Fails if it cannot, unless the rule may be left out.
    async fn admits(&mut self, source: &Key, destination: &Key) -> Result<bool> {
        let (selection, client) = (&self.shared.options.selection, &self.target.client);
        // A gateway keeps each database but 0 in one slot.
        let is_sharded = client.is_sharded_capstan && selection.target_db(source.db) == 0;
        let keys = [source, destination];
        let obstacle = if !keys.iter().any(|key| self.target.owns(key)) {
            // The import has reported that it leaves out both keys.
            return Ok(false);
        } else if !selection.has(destination.db, &destination.name) {
            Obstacle::Selection
        } else if is_sharded && Slot::of_key(&source.name) != Slot::of_key(&destination.name) {
            Obstacle::Slots
        } else if keys.iter().all(|key| self.target.owns(key)) {
            self.series.has_rules = true;
            self.series.left_out.remove(destination);
            return Ok(true);
        } else if self.target.has_deferred {
            // The copy that follows the target's loss decides.
            return Ok(false);
        } else if self.source.exist(keys.iter().map(|key| (key.db, &*key.name))).await? == [true; 2] {
            Obstacle::NotCopied
        } else {
            // The rule has just been deleted.
            return Ok(false);
        };
        self.leave_out(source, destination, obstacle).map(|()| false)
    }

    fn leave_out(&mut self, source: &Key, destination: &Key, obstacle: Obstacle) -> Result<()> {
        let problem = format!(
            "the target cannot have the compaction rule from {source} to {destination}: {}",
            obstacle.cause()
        );
        if !self.shared.options.skips_unsupported {
            return Err(Error::Refused(format!(
                "{problem}. {}. --skip-unsupported copies the series without such rules",
                obstacle.remedy()
            )));
        }
        self.series.has_rules = true;
        if self.series.left_out.insert(destination.clone(), problem.clone()).is_none() {
            self.series.warnings += 1;
            if self.series.warnings <= NAMED_MAX {
                self.shared.notice(format!("warning: {problem}"));
            }
        }
        Ok(())
    }

    /// Deletes and creates rules at the target until it has those of `families`. Returns the sources for which a
    /// command has failed, each with an error.
    async fn link(&mut self, families: &[Family]) -> Result<Vec<(Key, Error)>> {
        let families = Vec::from_iter(families.iter().filter(|family| self.target.owns(&family.source)));
        let sources = Vec::from_iter(families.iter().map(|family| self.key_at_target(&family.source)));
        let infos = series::infos(&mut self.target.client, &sources).await?;
        let lasts = series::last_samples(&mut self.target.client, &sources, OpenBucket::Excluded).await?;
        let incomplete = families.iter().zip(&infos).filter(|(family, present)| {
            present.as_ref().is_some_and(|present| present.rules != family.rules)
        });
        let rebuilt = Vec::from_iter(incomplete.flat_map(|(family, _)| &family.rebuilt).cloned());
        let open = self.with_open_bucket(&rebuilt).await?;
        let (mut writes, mut owners) = (Vec::new(), Vec::new());
        for (((family, source), present), last) in families.into_iter().zip(&sources).zip(infos).zip(lasts) {
            // The series has expired at the target.
            let Some(present) = present else { continue };
            let outdated = present.rules.iter().filter(|rule| !family.rules.contains(rule));
            writes.extend(outdated.map(|rule| request("TS.DELETERULE", source, &[&rule.destination])));
            let missing = family.rules.iter().filter(|rule| !present.rules.contains(rule));
            let (mut rules, closed): (Vec<&Rule>, Vec<&Rule>) =
                missing.partition(|rule| open.contains(&Key::new(family.source.db, &rule.destination)));
            let open_count = rules.len();
            rules.extend(closed);
            if !rules.is_empty() {
                self.series.doubtful.insert(family.source.clone());
            }
            writes.extend(creations(source, &present, &rules, open_count, last));
            owners.resize(writes.len(), &family.source);
        }
        let errors = self.send_writes(&writes).await;
        let mut failures = Vec::from_iter(
            owners.into_iter().zip(errors).filter_map(|(key, error)| Some((key.clone(), error?))),
        );
        failures.dedup_by(|a, b| a.0 == b.0);
        Ok(failures)
    }

    /// Returns those of `destinations` whose rules have an open bucket at the source.
    async fn with_open_bucket(&mut self, destinations: &[Key]) -> Result<HashSet<Key>> {
        // In this order, a bucket that closes between the two reads still counts as open.
        let closed = series::last_samples(&mut self.source, destinations, OpenBucket::Excluded).await?;
        let latest = series::last_samples(&mut self.source, destinations, OpenBucket::Included).await?;
        let pairs = destinations.iter().zip(closed.into_iter().zip(latest));
        Ok(pairs.filter(|(_, (closed, latest))| closed != latest).map(|(key, _)| key.clone()).collect())
    }
}
