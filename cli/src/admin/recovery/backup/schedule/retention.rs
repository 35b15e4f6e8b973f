//! Decides which scheduled backups to remove, and removes them.
//!
//! * A folder belongs to the series only if its name has the cluster's id, the schedule's interval and a
//!   time, and its manifest, if any, is of that cluster. `backup create` refuses such names.
//! * A run removes only backups that began before its own complete one. So the newest good backup survives
//!   any number of concurrent runs.
//! * A backup that a restore has marked as [in use](in_use) stays.
//! * Only the files that a backup consists of are removed, the manifest or marker last. After an interruption
//!   the next run finds a damaged backup, and removes the rest.

use crate::admin::recovery::backup::folder::Folder;
use crate::admin::recovery::backup::in_use;
use crate::admin::recovery::backup::manifest::Manifest;
use crate::admin::recovery::backup::stored::{self, MANIFEST, UNFINISHED};
use crate::output::{self, Ended};
use capstan_proto::env::UnixMs;
use jiff::civil::DateTime;
use std::time::Duration;

/// A scheduled backup is given up after this time.
pub(super) const WRITE_TIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// An unfinished backup of this age has no writer any more, even if clocks differ by a day. The marker of a
/// restore expires at the same age.
pub(super) const ABANDONED_AFTER_MS: u64 = 2 * 1000 * WRITE_TIME_MAX.as_secs();
const NAME_PREFIX: &str = "scheduled-";
/// How many characters of the meta group's id a name has.
const GROUP_CHARS: usize = 12;

/// The backups of one cluster in one destination, at one interval. So a daily and a weekly schedule can share
/// a destination.
pub(super) struct Series {
    pub(super) destination: Folder,
    /// The id of the cluster's meta group.
    pub(super) group: String,
    pub(super) interval_seconds: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    /// Every file has the size that the manifest records.
    Good,
    Damaged,
    Unfinished,
}

fn name(group: &str, interval_seconds: u64, began: UnixMs) -> String {
    let group = group.get(..GROUP_CHARS).unwrap_or(group);
    format!("{NAME_PREFIX}{group}-{interval_seconds}s-{}", output::time(began.0).replace(':', ""))
}

/// Returns the part of the group's id, the interval in seconds and the time in the name of a scheduled
/// backup.
fn parse_name(text: &str) -> Option<(&str, u64, UnixMs)> {
    let (group, rest) = text.strip_prefix(NAME_PREFIX)?.split_once('-')?;
    let (interval, time) = rest.split_once("s-")?;
    let interval = interval.parse().ok()?;
    let began = crate::time::parse(&format!("{}Z", DateTime::strptime("%Y-%m-%dT%H%M%S%.fZ", time).ok()?))?;
    (group.len() == GROUP_CHARS && name(group, interval, began) == text).then_some((group, interval, began))
}

/// Returns whether a schedule could take a backup with this name for its own.
pub(crate) fn is_reserved_name(name: &str) -> bool {
    parse_name(name).is_some()
}

impl Series {
    /// Returns the folder of the backup that begins at `began`.
    pub(super) fn folder(&self, began: UnixMs) -> Folder {
        self.destination.join(&name(&self.group, self.interval_seconds, began))
    }

    /// Returns whether a schedule of this cluster could have written `manifest`.
    pub(super) fn owns(&self, manifest: &Manifest) -> bool {
        manifest.group.as_ref() == Some(&self.group) && manifest.keys().is_some() && manifest.until.is_none()
    }

    /// Returns the times in the names of the series' folders, newest first.
    async fn times(&self) -> Result<Vec<UnixMs>, Ended> {
        let names = self.destination.entries().await?.folders;
        let ours = names
            .iter()
            .filter_map(|it| parse_name(it))
            .filter(|(id, interval, _)| self.group.starts_with(id) && *interval == self.interval_seconds);
        Ok(ours.map(|(.., began)| began).rev().collect())
    }

    /// Returns the condition of a backup and its files in the order of removal, or `None` if `folder` cannot
    /// be shown to hold a backup of the series.
    async fn examine(&self, folder: &Folder) -> Option<(Condition, Vec<String>)> {
        let entries = folder.entries().await.ok().filter(|_| !folder.is_symlink())?;
        let marker = entries.files.contains_key(UNFINISHED).then(|| UNFINISHED.to_owned());
        if !entries.files.contains_key(MANIFEST) {
            let shards = entries.files.into_keys().filter(|name| stored::is_shard_file(name));
            return Some((Condition::Unfinished, shards.chain([marker?]).collect()));
        }
        let manifest = stored::read_manifest(folder, &entries).await.ok().filter(|it| self.owns(it))?;
        let is_good = stored::check_sizes(folder, &entries, &manifest).is_ok();
        let shards = manifest.files().map(|(shard, _)| stored::shard_file(shard));
        let uses = entries.files.keys().filter(|name| in_use::marked_at(name).is_some()).cloned();
        let files = shards.chain(uses).chain(marker).chain([MANIFEST.to_owned()]).collect();
        Some((if is_good { Condition::Good } else { Condition::Damaged }, files))
    }

    /// Returns when the newest good backup began.
    pub(super) async fn newest(&self) -> Option<UnixMs> {
        for began in self.times().await.ok()? {
            if let Some((Condition::Good, _)) = self.examine(&self.folder(began)).await {
                return Some(began);
            }
        }
        None
    }

    /// Keeps `keep` good backups, counted back from the one that began at `own`. Removes the finished backups
    /// before them, and abandoned ones. Returns the removed folders.
    pub(super) async fn apply_retention(&self, own: UnixMs, keep: u32) -> Result<Vec<String>, Ended> {
        let (mut kept, mut removed, mut failure) = (0, Vec::new(), None);
        for began in self.times().await?.into_iter().filter(|began| *began <= own) {
            let folder = self.folder(began);
            let Some((condition, files)) = self.examine(&folder).await else { continue };
            let is_expired = match condition {
                Condition::Good | Condition::Damaged => kept >= keep.max(1),
                Condition::Unfinished => kept > 0 && own.0 - began.0 > ABANDONED_AFTER_MS,
            };
            let mut uses = files.iter().filter_map(|name| in_use::marked_at(name));
            if !is_expired || uses.any(|marked| own.0.saturating_sub(marked.0) <= ABANDONED_AFTER_MS) {
                kept += u32::from(condition == Condition::Good);
                continue;
            }
            match remove(&folder, &files).await {
                Ok(()) => removed.push(folder.to_string()),
                Err(ended) => failure = failure.or(Some(ended)),
            }
        }
        failure.map_or(Ok(removed), Err)
    }
}

async fn remove(folder: &Folder, files: &[String]) -> Result<(), Ended> {
    for name in files {
        folder.remove(name).await?;
    }
    folder.remove_if_empty();
    Ok(())
}
