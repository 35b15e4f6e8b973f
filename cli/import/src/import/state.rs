//! The state directory, from which an interrupted import resumes.
//!
//! `state.json` says how far each replication stream has been applied. `owned` lists the keys that the import
//! has written to the target, so that it never overwrites or deletes another key by accident. `finished`
//! marks a cutover. docs/reference/formats.md describes the files.

use super::backlog::Positions;
use super::indexes::Unreported;
use super::memory::Evictions;
use super::skipped::{self, Skipped};
use super::unconfirmed::{self, Unconfirmed};
use super::usage::Usage;
use crate::id::Id;
use crate::{Error, Result, Selection};
use capstan_proto::env::{Random, RealRandom};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::hash::Hash;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::AsyncWriteExt;

const FORMAT: u32 = 2;
/// The first bytes of `owned`. In format 1 the file has no header, and its ids have 8 bytes.
const HEADER: &[u8] = b"capstan owned 2\n";
const SNAPSHOT_PREFIX: &str = "snapshot-";
/// Each record of the file `owned` is `CLAIM` (the import writes this key) or `RELEASE` (it has deleted the
/// key), followed by an [`Id`].
const CLAIM: u8 = b'+';
const RELEASE: u8 = b'-';
/// The file `owned` is compacted when it has this many more records than twice the number of keys that it
/// lists.
const SLACK_RECORDS: usize = 2 * RELEASED_MAX;
/// Maximum number of deleted keys that the import remembers.
const RELEASED_MAX: usize = 1 << 20;

/// The saved progress of an import, from which it resumes: the content of `state.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    format: u32,
    pub(super) source: String,
    pub(super) target: String,
    pub(super) selection: Selection,
    /// Whether conflicting keys were left out, and whether values that the target cannot store were left out.
    pub(super) leaves_out: [bool; 2],
    pub(super) positions: Positions,
    /// The run ids and replication ids of the source's primaries.
    pub(super) source_ids: BTreeSet<String>,
    pub(super) target_runs: Runs,
    #[serde(default)]
    pub(super) usage: Usage,
    /// The target's counts at the start of the last run that did not allow evictions.
    #[serde(default)]
    pub(super) evictions: Evictions,
    /// What the source has told about its search indexes only in snapshots and replication streams.
    #[serde(default)]
    pub(super) search: Unreported,
    /// Whether the import has met a compaction rule of a time series.
    #[serde(default)]
    pub(super) has_rules: bool,
}

/// A sample of one target primary. Comparing two samples shows whether it still has the writes that it
/// acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) id: String,
    /// How many times the primary has executed each of the flush commands.
    pub(super) flushes: Vec<u64>,
    pub(super) epoch: u64,
    pub(super) slots: usize,
    /// How many write commands the primary has executed, other than those that copy keys.
    #[serde(default)]
    pub(super) writes: u64,
}

impl Run {
    /// Returns whether the primary still has the writes that it had in `old`.
    ///
    /// A changed config epoch with the same number of slots means a failover and a failback, which may have
    /// lost writes. With a different number of slots, it is attributed to a slot migration.
    pub(super) fn continues(&self, old: &Self) -> bool {
        self.id == old.id
            && self.flushes == old.flushes
            && (self.epoch == old.epoch || self.slots != old.slots)
    }
}

/// A `Run` sample of each target primary, by address.
pub(super) type Runs = BTreeMap<String, Run>;

pub(super) struct State {
    dir: PathBuf,
    owned: HashSet<Id>,
    /// What the import has deleted most recently, oldest first. A target that loses writes may have it again.
    released: VecDeque<Id>,
    /// The key hashes from a file `owned` of format 1, until `upgrade.rs` has converted it. `claim` must not
    /// be called before that.
    old_hashes: Option<Arc<HashSet<u64>>>,
    pub(super) skipped: Skipped,
    journal: tokio::fs::File,
    records: usize,
    _lock: std::fs::File,
}

pub(super) fn failed(action: &str, path: &Path, why: &dyn std::fmt::Display) -> Error {
    Error::Refused(format!("cannot {action} {}: {why}", path.display()))
}

pub(super) fn snapshot_path(dir: &Path, address: &str) -> PathBuf {
    let name = address.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    dir.join(format!("{SNAPSHOT_PREFIX}{name}-{:x}.rdb", RealRandom.u64()))
}

/// Deletes a snapshot in the background. If that fails, the next run deletes it.
pub(super) fn discard(path: &Path) {
    let path = path.to_owned();
    tokio::spawn(async move { tokio::fs::remove_file(&path).await });
}

/// Deletes the snapshots that were not loaded. They hold all the source's data, and no later run uses them.
pub(super) async fn discard_all(dir: &Path) {
    let Ok(mut entries) = tokio::fs::read_dir(dir).await else { return };
    while let Ok(Some(entry)) = entries.next_entry().await {
        if is_snapshot(&entry.file_name().to_string_lossy()) {
            let _ = tokio::fs::remove_file(entry.path()).await;
        }
    }
}

fn is_snapshot(name: &str) -> bool {
    name.starts_with(SNAPSHOT_PREFIX) && name.ends_with(".rdb")
}

async fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    match tokio::fs::read(path).await {
        Err(why) if why.kind() == std::io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some).map_err(|why| failed("read", path, &why)),
    }
}

/// Replaces a file atomically, and returns it open and positioned at its end.
async fn replace(path: &Path, content: &[u8]) -> Result<tokio::fs::File> {
    let draft = path.with_extension("new");
    let write = async {
        let mut file = tokio::fs::File::create(&draft).await?;
        file.write_all(content).await?;
        file.flush().await?;
        file.sync_data().await?;
        tokio::fs::rename(&draft, path).await.map(|()| file)
    };
    write.await.map_err(|why| failed("write", path, &why))
}

fn records<'a>(kind: u8, ids: impl IntoIterator<Item = &'a Id>) -> Vec<u8> {
    ids.into_iter().flat_map(|id| std::iter::once(kind).chain(id.0)).collect()
}

/// Replaces the file `owned` with one record for each of `released` and `owned`.
async fn rewrite(path: &Path, released: &VecDeque<Id>, owned: &HashSet<Id>) -> Result<tokio::fs::File> {
    let mut content = records(CLAIM, owned);
    content.splice(..0, HEADER.iter().copied().chain(records(RELEASE, released)));
    replace(path, &content).await
}

/// Replays the `records` of the file `owned`, and returns the ids that the import owns at the end, or `None`
/// if the records are damaged. An id has `N` bytes.
fn claimed<const N: usize, T: Eq + Hash>(records: &[u8], id: fn([u8; N]) -> T) -> Option<HashSet<T>> {
    let mut ids = HashSet::new();
    // A kill can truncate the last record, and a power failure can leave zeros. Both are ignored, so neither
    // makes the import own a key wrongly.
    for record in records.chunks_exact(N + 1) {
        let id = id(*record.last_chunk()?);
        match record[0] {
            CLAIM => ids.insert(id),
            RELEASE => ids.remove(&id),
            0 => break,
            _ => return None,
        };
    }
    Some(ids)
}

/// Returns the ids of the last releases among the `records` of the file `owned`, oldest first.
fn last_released(records: &[u8]) -> VecDeque<Id> {
    let written = records.as_chunks::<{ size_of::<Id>() + 1 }>().0.iter().take_while(|record| record[0] != 0);
    let releases = written.filter(|record| record[0] == RELEASE);
    let mut released = VecDeque::new();
    remember(&mut released, releases.filter_map(|record| record.last_chunk().copied().map(Id)));
    released
}

fn remember(released: &mut VecDeque<Id>, ids: impl Iterator<Item = Id>) {
    for id in ids {
        if released.len() == RELEASED_MAX {
            released.pop_front();
        }
        released.push_back(id);
    }
}

/// Creates and locks the directory, and deletes the snapshots of an earlier run. Blocking.
fn prepare(dir: &Path) -> Result<std::fs::File> {
    let unusable = |why| failed("use the state directory", dir, &why);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(unusable)?;
    let lock = std::fs::File::create(dir.join("lock")).map_err(unusable)?;
    lock.try_lock().map_err(|why| match why {
        std::fs::TryLockError::WouldBlock => {
            failed("use", dir, &"another import is running there; stop it first")
        }
        std::fs::TryLockError::Error(why) => unusable(why),
    })?;
    let is_ours = dir.join("owned").exists();
    for entry in std::fs::read_dir(dir).map_err(unusable)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_ours && is_snapshot(&name) {
            std::fs::remove_file(entry.path()).map_err(unusable)?;
        }
        if !is_ours && !["lock", "owned.new", "lost+found"].contains(&&*name) {
            return Err(failed("use", dir, &"it has other files; name an empty directory with --state"));
        }
    }
    Ok(lock)
}

impl State {
    /// Opens the state directory, and returns the progress that an earlier run saved there, if any.
    pub(super) async fn open(dir: &Path) -> Result<(Self, Option<Checkpoint>)> {
        let own = dir.to_owned();
        let lock = tokio::task::spawn_blocking(move || prepare(&own))
            .await
            .map_err(|why| failed("use", dir, &why))??;
        if read(&dir.join("finished")).await?.is_some() {
            return Err(Error::Refused(format!(
                "this import has been cut over, and running it again would overwrite newer data at the target; \
                 to import anyway, delete {}",
                dir.join("finished").display()
            )));
        }
        let damaged =
            |path: &Path| failed("read", path, &"it is damaged or from a newer release; use another --state");
        let path = dir.join("state.json");
        let parse = |bytes: Vec<u8>| {
            serde_json::from_slice(&bytes).ok().filter(|it: &Checkpoint| (1..=FORMAT).contains(&it.format))
        };
        let checkpoint =
            read(&path).await?.map(|bytes| parse(bytes).ok_or_else(|| damaged(&path))).transpose()?;
        let path = dir.join("owned");
        let bytes = read(&path).await?.unwrap_or_default();
        let (owned, old_hashes) = match bytes.strip_prefix(HEADER) {
            Some(records) => (claimed(records, Id), Some(HashSet::new())),
            None => (Some(HashSet::new()), claimed(&bytes, u64::from_le_bytes)),
        };
        let released = bytes.strip_prefix(HEADER).map(last_released).unwrap_or_default();
        drop(bytes);
        let (owned, old_hashes) = owned.zip(old_hashes).ok_or_else(|| damaged(&path))?;
        let old_hashes = (!old_hashes.is_empty()).then(|| Arc::new(old_hashes));
        let journal = match old_hashes {
            // Opened for reading, so that no record of the new format can be appended.
            Some(_) => tokio::fs::File::open(&path).await.map_err(|why| failed("read", &path, &why))?,
            None => rewrite(&path, &released, &owned).await?,
        };
        let path = dir.join(skipped::FILE);
        let skipped =
            Skipped::decode(&read(&path).await?.unwrap_or_default()).ok_or_else(|| damaged(&path))?;
        let (dir, records) = (dir.to_owned(), owned.len());
        Ok((Self { dir, owned, released, old_hashes, skipped, journal, records, _lock: lock }, checkpoint))
    }

    /// Returns the hashes of the imported keys if the state directory has format 1 and has not been converted
    /// yet.
    pub(super) fn old_hashes(&self) -> Option<Arc<HashSet<u64>>> {
        self.old_hashes.clone()
    }

    /// Completes the conversion from format 1: replaces the recorded hashes with the ids in `owned`.
    pub(super) async fn replace_old_hashes(&mut self, owned: HashSet<Id>) -> Result<()> {
        self.journal = rewrite(&self.dir.join("owned"), &self.released, &owned).await?;
        (self.records, self.owned, self.old_hashes) = (owned.len(), owned, None);
        Ok(())
    }

    pub(super) async fn load_unconfirmed(&self, selection: &Selection) -> Result<Unconfirmed> {
        let path = self.dir.join(unconfirmed::FILE);
        let keys = unconfirmed::decode(&read(&path).await?.unwrap_or_default(), selection);
        keys.ok_or_else(|| failed("read", &path, &"a line is malformed; correct it or remove it"))
    }

    /// Replaces the file that lists the keys that the import may have written, or deletes it if there are
    /// none.
    pub(super) async fn store_unconfirmed(&self, keys: &Unconfirmed, selection: &Selection) -> Result<()> {
        let path = self.dir.join(unconfirmed::FILE);
        if keys.is_empty() {
            return match tokio::fs::remove_file(&path).await {
                Err(why) if why.kind() != std::io::ErrorKind::NotFound => Err(failed("delete", &path, &why)),
                Ok(()) | Err(_) => Ok(()),
            };
        }
        replace(&path, unconfirmed::encode(keys, selection).as_bytes()).await?;
        // Sync the directory, so that this file is durable before `replace_old_hashes` discards the hashes
        // from which it was computed.
        let synced = async { tokio::fs::File::open(&self.dir).await?.sync_all().await };
        synced.await.map_err(|why| failed("write", &self.dir, &why))
    }

    pub(super) fn owns(&self, id: Id) -> bool {
        self.owned.contains(&id)
    }

    pub(super) fn owns_nothing(&self) -> bool {
        self.owned.is_empty() && self.old_hashes.is_none()
    }

    /// Records that the import owns `ids`. Call this before the keys are written.
    pub(super) async fn claim(&mut self, ids: &[Id]) -> Result<()> {
        self.owned.extend(ids);
        self.append(CLAIM, ids).await
    }

    /// Records that the import no longer owns `ids`. Call this after the keys are deleted.
    pub(super) async fn release(&mut self, ids: &[Id]) -> Result<()> {
        ids.iter().for_each(|id| _ = self.owned.remove(id));
        remember(&mut self.released, ids.iter().copied());
        self.append(RELEASE, ids).await
    }

    /// Returns what the import has released most recently: at most [`RELEASED_MAX`] ids.
    pub(super) fn released(&self) -> HashSet<Id> {
        self.released.iter().copied().collect()
    }

    /// Returns those `ids` that are in [`Self::released`].
    pub(super) fn released_among(&self, ids: &HashSet<Id>) -> HashSet<Id> {
        if ids.is_empty() {
            return HashSet::new();
        }
        self.released.iter().filter(|id| ids.contains(id)).copied().collect()
    }

    pub(super) fn has_forgotten_releases(&self) -> bool {
        self.released.len() == RELEASED_MAX
    }

    async fn append(&mut self, kind: u8, ids: &[Id]) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        self.records += ids.len();
        let written = self.journal.write_all(&records(kind, ids)).await;
        written.and(self.journal.flush().await).map_err(|why| failed("write", &self.dir.join("owned"), &why))
    }

    /// Saves the import's progress. First syncs the file `owned`, so that the progress never covers keys that
    /// are not recorded as imported.
    pub(super) async fn save(&mut self, checkpoint: &Checkpoint) -> Result<()> {
        let path = self.dir.join("owned");
        if self.records > 2 * self.owned.len() + SLACK_RECORDS {
            self.journal = rewrite(&path, &self.released, &self.owned).await?;
            self.records = self.owned.len();
        }
        self.journal.sync_data().await.map_err(|why| failed("write", &path, &why))?;
        if let Some(content) = self.skipped.take_unsaved() {
            replace(&self.dir.join(skipped::FILE), &content).await?;
        }
        let path = self.dir.join("state.json");
        let text = serde_json::to_vec_pretty(&Checkpoint { format: FORMAT, ..checkpoint.clone() });
        replace(&path, &text.map_err(|why| failed("write", &path, &why))?).await.map(drop)
    }

    /// Records that the cutover is done, so that the import refuses to run again. There is no fsync, because
    /// the source's writers are waiting.
    pub(super) async fn finish(&self) -> Result<()> {
        let path = self.dir.join("finished");
        tokio::fs::write(&path, "").await.map_err(|why| failed("write", &path, &why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::selection::Key;

    #[tokio::test]
    async fn claims_survive_a_kill_in_the_middle_of_a_record() {
        let dir = tempfile::tempdir().unwrap();
        let ids = [Id::of_key(&Key::new(0, b"a")), Id::of_key(&Key::new(1, b"a")), Id::of_library(b"a")];
        let (mut state, checkpoint) = State::open(dir.path()).await.unwrap();
        assert_eq!(checkpoint, None);
        assert!(State::open(dir.path()).await.is_err(), "it is locked");
        state.claim(&ids[..2]).await.unwrap();
        state.release(&ids[..1]).await.unwrap();
        state.journal.write_all(&records(CLAIM, &ids[2..])[..5]).await.unwrap();
        state.journal.flush().await.unwrap();
        drop(state);
        let (mut state, _) = State::open(dir.path()).await.unwrap();
        assert_eq!(ids.map(|id| state.owns(id)), [false, true, false]);
        state.claim(&ids[2..]).await.unwrap();
        drop(state);
        let (state, _) = State::open(dir.path()).await.unwrap();
        assert_eq!(ids.map(|id| state.owns(id)), [false, true, true]);
    }

    #[tokio::test]
    async fn skipped_keys_are_saved_with_the_progress() {
        let dir = tempfile::tempdir().unwrap();
        let (mut state, _) = State::open(dir.path()).await.unwrap();
        state.skipped.insert(&Key::new(0, b"series"));
        state.save(&Checkpoint::default()).await.unwrap();
        drop(state);
        let (state, _) = State::open(dir.path()).await.unwrap();
        assert_eq!(state.skipped.keys(), &[Key::new(0, b"series")].into());
    }

    #[tokio::test]
    async fn old_hashes_stay_until_they_are_replaced_and_a_newer_format_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("owned");
        std::fs::write(&path, b"+\x01\0\0\0\0\0\0\0+\x02\0\0\0\0\0\0\0-\x01\0\0\0\0\0\0\0+\x03").unwrap();
        let (mut state, _) = State::open(dir.path()).await.unwrap();
        state.save(&Checkpoint::default()).await.unwrap();
        drop(state);
        let (mut state, _) = State::open(dir.path()).await.unwrap();
        assert_eq!((state.old_hashes(), state.owns_nothing()), (Some(Arc::new([2].into())), false));
        let ids = [Id::of_user(b"a"), Id::of_user(b"b")];
        state.replace_old_hashes([ids[0]].into()).await.unwrap();
        state.claim(&ids[1..]).await.unwrap();
        drop(state);
        let (state, _) = State::open(dir.path()).await.unwrap();
        assert_eq!((state.old_hashes(), &state.owned), (None, &ids.into()));
        drop(state);
        std::fs::write(&path, b"capstan owned 3\n").unwrap();
        assert!(State::open(dir.path()).await.is_err());
    }
}
