//! Deletes the imported keys that the source no longer has, unless the source has lost them or is another
//! server.

use super::copier::Copier;
use super::{Phase, unconfirmed};
use crate::client::Retries;
use crate::id::Id;
use crate::selection::Key;
use crate::walk::Walk;
use crate::{Error, Result, resp};
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;

/// How many skipped keys are looked up in one pipeline.
const SKIPPED_BATCH: usize = 1024;
const FORGOTTEN_WARNING: &str = "warning: the import has deleted more keys than it remembers, and the target may have \
                                 brought some back; run `capstan compare` before you switch";

const SHARED_TARGET_WARNING: &str = "warning: others may write to the target too, so the import does not delete again what \
                                     the target may have brought back; check its function libraries and search indexes";

/// Returns the replication ids and run id in a server's `info`, by which it is recognized after a failover or
/// a restart. A restart without a snapshot changes all of them.
fn lineage(address: &str, info: &str) -> Vec<String> {
    // Ignore a replica's run id: it stays the same when the replica's primary restarts empty, and so would
    // hide the loss.
    let run_id = (resp::field(info, "role") != Some("slave")).then_some("run_id");
    let names = ["master_replid", "master_replid2"].into_iter().chain(run_id);
    let ids = names.filter_map(|name| resp::field(info, name)).filter(|id| !id.trim_matches('0').is_empty());
    let ids: Vec<String> = ids.map(str::to_owned).collect();
    if ids.is_empty() { vec![address.to_owned()] } else { ids }
}

/// For each source primary, the number of imported keys in its slots and how many of them it lacks.
type Counts = BTreeMap<String, (u64, u64)>;

fn refuse_loss(counts: &Counts) -> Result<()> {
    match counts.iter().find(|(_, (all, gone))| gone * 2 > *all) {
        None => Ok(()),
        Some((node, (all, gone))) => Err(Error::Refused(format!(
            "the source {node} has restarted or is another server, and lacks {gone} of {all} imported keys; \
             the target keeps them. To import beside them, name another directory with --state. \
             To give them up, delete them at the target and run the import again"
        ))),
    }
}

impl Copier {
    pub(super) async fn sweep(&mut self) -> Result<()> {
        self.shared.progress.lock().phase = Phase::Sweeping;
        let mut walk = Walk::new(self.shared.options.selection.reversed());
        while let Some(keys) = self.next_imported(&mut walk).await? {
            let gone: Vec<_> =
                keys.into_iter().filter(|(_, exists)| !exists).map(|(key, _)| (key, None)).collect();
            if !gone.is_empty() {
                self.check_source().await?;
                self.write(gone).await?;
            }
        }
        Ok(())
    }

    /// Takes back the keys that the import has deleted, and that the target has again because it has lost writes. The
    /// next full copy then replaces or deletes them, and likewise function libraries and search indexes.
    ///
    /// If others may write to the target too, such a key may be theirs. It is then only listed as unconfirmed.
    pub(super) async fn reclaim_revived(&mut self) -> Result<()> {
        let released = self.target.state.released();
        if released.is_empty() {
            return Ok(());
        }
        let (mut revived, mut has_unknown_keys) = (Vec::new(), false);
        let mut walk = Walk::new(self.shared.options.selection.reversed());
        while let Some(mut keys) = self.next_at_target(&mut walk).await? {
            // A key that the target has refused was released too, but any value that it has now is not the import's.
            keys.retain(|key| !self.target.owns(key) && !self.target.state.skipped.keys().contains(key));
            revived.extend(keys.extract_if(.., |key| released.contains(&Id::of_key(key))));
            has_unknown_keys |= !keys.is_empty();
        }
        if has_unknown_keys && self.target.state.has_forgotten_releases() {
            self.shared.notice(FORGOTTEN_WARNING.into());
        }
        if has_unknown_keys || self.shared.options.allows_target_writes {
            self.shared.notice(SHARED_TARGET_WARNING.into());
            return unconfirmed::add_missing(&self.shared, &mut self.target, revived).await;
        }
        self.target.state.claim(&Vec::from_iter(revived.iter().map(Id::of_key))).await?;
        self.target.maybe_revived = released;
        Ok(())
    }

    /// Stops counting the skipped keys that the source no longer has.
    pub(super) async fn sweep_skipped(&mut self) -> Result<()> {
        let skipped = Vec::from_iter(self.target.state.skipped.keys().iter().cloned());
        for keys in skipped.chunks(SKIPPED_BATCH) {
            let exist = self.source.exist(keys.iter().map(|key| (key.db, &*key.name))).await?;
            for (key, _) in keys.iter().zip(exist).filter(|(_, exists)| !exists) {
                self.target.state.skipped.remove(key);
            }
        }
        self.shared.progress.lock().skipped = self.target.state.skipped.keys().len() as u64;
        Ok(())
    }

    /// Returns the next imported keys of a SCAN of the target, each with whether the source has it.
    async fn next_imported(&mut self, walk: &mut Walk) -> Result<Option<Vec<(Key, bool)>>> {
        let Some(mut keys) = self.next_at_target(walk).await? else { return Ok(None) };
        keys.retain(|key| self.target.owns(key));
        let exist = self.source.exist(keys.iter().map(|key| (key.db, &*key.name))).await?;
        Ok(Some(keys.into_iter().zip(exist).collect()))
    }

    /// Fails if a source primary has none of the known run ids or replication ids, and lacks most of the keys
    /// imported from its slots. It has probably lost them, and the target may have their last copy.
    pub(super) async fn check_source(&mut self) -> Result<()> {
        let lineages = self.lineages_with_retry().await?;
        let mut counts = self.new_primaries(&lineages);
        if !counts.is_empty() && !self.target.state.owns_nothing() {
            let mut walk = Walk::new(self.shared.options.selection.reversed());
            while let Some(keys) = self.next_imported(&mut walk).await? {
                self.count(&mut counts, keys.iter().map(|(key, exists)| (Slot::of_key(&key.name), *exists)));
            }
        }
        refuse_loss(&counts)?;
        self.source_ids = lineages.into_iter().flat_map(|(_, ids)| ids).collect();
        Ok(())
    }

    /// Like [`Self::check_source`], but for keys that were looked up earlier. `keys` has the slot of each,
    /// and whether the source had it.
    ///
    /// The source may have restarted since that lookup, so the ids of an unknown primary are not recorded,
    /// and the next check examines it again.
    pub(super) async fn check_source_with(&mut self, keys: impl Iterator<Item = (Slot, bool)>) -> Result<()> {
        let lineages = self.lineages_with_retry().await?;
        let mut counts = self.new_primaries(&lineages);
        self.count(&mut counts, keys);
        refuse_loss(&counts)
    }

    fn new_primaries(&self, lineages: &[(String, Vec<String>)]) -> Counts {
        let unknown = lineages.iter().filter(|(_, ids)| !ids.iter().any(|id| self.source_ids.contains(id)));
        unknown.map(|(node, _)| (node.clone(), (0, 0))).collect()
    }

    fn count(&self, counts: &mut Counts, keys: impl Iterator<Item = (Slot, bool)>) {
        for (slot, exists) in keys {
            if let Some((all, gone)) = counts.get_mut(self.source.node_for(slot)) {
                *all += 1;
                *gone += u64::from(!exists);
            }
        }
    }

    async fn lineages_with_retry(&mut self) -> Result<Vec<(String, Vec<String>)>> {
        let mut retries = Retries::default();
        loop {
            match self.lineages().await {
                Ok(found) => return Ok(found),
                Err(error) => self.source.recover(&mut retries, error).await?,
            }
        }
    }

    async fn lineages(&mut self) -> Result<Vec<(String, Vec<String>)>> {
        let mut found = Vec::new();
        for node in self.source.layout.serving() {
            let ids = lineage(&node, &self.source.ask(&node, 0, &["INFO"]).await?.text());
            found.push((node, ids));
        }
        Ok(found)
    }
}
