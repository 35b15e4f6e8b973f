//! Finds the snapshots of Dragonfly in a directory, and the files that belong to one. Blocks on disk I/O.
//!
//! A snapshot is `NAME-summary.dfs` with one `NAME-0000.dfs` for each shard, or a single RDB file. By default,
//! `NAME` contains the time, so a directory may have many snapshots.

use super::reading::Unreadable;
use super::sources::{aux_field, long_aux_field, may_exist, names, read_prefix};
use crate::persistence::dump;
use capstan_node_store::rdb::file::{self, DRAGONFLY_FIELD};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Maximum bytes of a summary that are searched for the number of shards, which follows the Lua scripts.
const SUMMARY_BYTES_MAX: u64 = 256 << 20;

/// A snapshot in several files, which need not all exist.
#[derive(Debug)]
pub(super) struct Snapshot {
    dir: PathBuf,
    name: String,
}

/// Splits the name of a snapshot's file into the name of the snapshot and the shard, which a summary lacks.
fn parse_name(file_name: &str) -> Option<(&str, Option<usize>)> {
    match file_name.strip_suffix(".dfs")?.rsplit_once('-')? {
        (name, "summary") => Some((name, None)),
        (name, digits) if digits.len() == 4 => Some((name, Some(digits.parse().ok()?))),
        _ => None,
    }
}

fn number<T: std::str::FromStr>(field: Option<Vec<u8>>) -> Option<T> {
    String::from_utf8(field?).ok()?.parse().ok()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn is_ours(path: &Path) -> bool {
    aux_field(path, dump::VERSION_FIELD).is_some()
}

impl Snapshot {
    /// Returns the snapshot to which `path` belongs by its name, unless Capstan has saved a dump under that name.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let (name, _) = parse_name(path.file_name()?.to_str()?)?;
        (!is_ours(path)).then(|| Self { dir: parent(path).to_owned(), name: name.to_owned() })
    }

    pub(super) fn summary(&self) -> PathBuf {
        self.dir.join(format!("{}-summary.dfs", self.name))
    }

    fn shard(&self, shard: usize) -> PathBuf {
        self.dir.join(format!("{}-{shard:04}.dfs", self.name))
    }

    fn existing_shards(&self) -> BTreeSet<usize> {
        let all = names(&self.dir).unwrap_or_default();
        all.iter().filter_map(|it| parse_name(it).filter(|(name, _)| *name == self.name)?.1).collect()
    }

    /// Returns the files that exist, whether or not they are complete.
    pub(super) fn existing_files(&self) -> Vec<PathBuf> {
        let shards = self.existing_shards().into_iter().map(|shard| self.shard(shard));
        std::iter::once(self.summary())
            .chain(shards)
            .filter(|path| may_exist(path) && !is_ours(path))
            .collect()
    }

    /// Returns the summary and then the file of each shard, or an error unless they form one whole snapshot.
    pub(super) fn files(&self) -> Result<Vec<PathBuf>, Unreadable> {
        let (summary, shards) = (self.summary(), self.existing_shards());
        let wrong = |path: &Path, what: &str| Unreadable::Snapshot(format!("{} {what}", path.display()));
        if !may_exist(&summary) {
            return Err(wrong(&summary, "is missing"));
        }
        let head = read_prefix(&summary, SUMMARY_BYTES_MAX)?;
        let count =
            number(file::aux_field(&head, "shard-count")).filter(|count| *count > 0).unwrap_or_else(|| {
                let summary = summary.display();
                tracing::warn!(
                    "{summary} lacks the number of shards: check that its last shard file was copied"
                );
                shards.last().map_or(1, |last| last + 1)
            });
        if let Some(surplus) = shards.range(count..).next() {
            return Err(wrong(
                &self.shard(*surplus),
                &format!("is not one of the {count} shards of the summary"),
            ));
        }
        let (id, mut files) = (file::aux_field(&head, "snapshot-id"), vec![summary]);
        for shard in 0..count {
            let path = self.shard(shard);
            if !shards.contains(&shard) {
                return Err(wrong(&path, "is missing"));
            }
            if aux_field(&path, "snapshot-id").zip(id.as_ref()).is_some_and(|(own, id)| own != *id) {
                return Err(wrong(&path, "belongs to another snapshot"));
            }
            if number(long_aux_field(&path, "shard-id")).is_some_and(|own: usize| own != shard) {
                return Err(wrong(&path, "holds another shard than its name says"));
            }
            files.push(path);
        }
        Ok(files)
    }
}

/// Returns whether `dump` is the file `path`, or the name of the snapshot to which that file belongs.
pub(super) fn matches_dbfilename(path: &Path, dump: &Path) -> bool {
    path == dump
        || path.file_stem() == dump.file_name()
        || Snapshot::of(path).is_some_and(|it| dump.ends_with(it.name))
}

/// Returns a file beside `dump` that Capstan has saved after an earlier start from one of `snapshots`. That is possible
/// because the flag `--dbfilename`, which chooses a snapshot, also names the node's own dump.
pub(super) fn find_own_dump<'a>(
    snapshots: impl Iterator<Item = &'a Path> + Clone,
    dump: &Path,
) -> Option<PathBuf> {
    let files = names(parent(dump)).unwrap_or_default().into_iter().map(|name| parent(dump).join(name));
    let is_named_after_one =
        |file: &PathBuf| snapshots.clone().any(|snapshot| matches_dbfilename(snapshot, file));
    let may_have_replaced_one =
        |file: &PathBuf| file.extension().is_some_and(|ending| ending == "rdb" || ending == "dfs");
    files.filter(|file| is_named_after_one(file) || may_have_replaced_one(file)).find(|file| is_ours(file))
}

/// Returns a file beside `dump` that belongs to a snapshot which Dragonfly was still writing.
pub(super) fn unfinished_file(dump: &Path) -> Option<PathBuf> {
    let name = names(parent(dump)).unwrap_or_default().into_iter().find(|name| name.ends_with(".dfs.tmp"))?;
    Some(parent(dump).join(name))
}

/// Returns the RDB files beside `dump` that name neither Dragonfly nor Capstan as their writer. A snapshot of an early
/// Dragonfly is such a file, but so is an operator's copy of an old dump of Redis.
pub(super) fn unmarked_dumps(dump: &Path) -> Vec<PathBuf> {
    let dir = parent(dump);
    let others = names(dir)
        .unwrap_or_default()
        .into_iter()
        .filter(|name| name.ends_with(".rdb") && !dump.ends_with(name));
    others
        .map(|name| dir.join(name))
        .filter(|path| !is_ours(path) && aux_field(path, DRAGONFLY_FIELD).is_none())
        .collect()
}

/// Returns the snapshots in the directory of `dump`, except the one that `dump` is or belongs to. Each is named by
/// its summary or its only file. The one whose name is that of `dump` comes first, and the others from new to old.
pub(super) fn other_snapshots(dump: &Path) -> Vec<PathBuf> {
    let dir = parent(dump);
    let main_file = |path: &Path| Snapshot::of(path).map_or_else(|| path.to_owned(), |it| it.summary());
    let own = main_file(&dir.join(dump.file_name().unwrap_or_default()));
    let is_of_dragonfly = |path: &PathBuf| match path.extension().and_then(|ending| ending.to_str()) {
        Some("dfs") => !is_ours(path),
        Some("rdb") => aux_field(path, DRAGONFLY_FIELD).is_some(),
        Some(_) | None => false,
    };
    let files = names(dir).unwrap_or_default().into_iter().map(|name| dir.join(name)).filter(is_of_dragonfly);
    let ranked = files.map(|path| {
        Reverse((matches_dbfilename(&path, dump), number::<u64>(aux_field(&path, "ctime")), main_file(&path)))
    });
    let mut seen = BTreeSet::from([own]);
    let ranked = BTreeSet::from_iter(ranked).into_iter().map(|Reverse((_, _, path))| path);
    ranked.filter(|path| seen.insert(path.clone())).collect()
}
