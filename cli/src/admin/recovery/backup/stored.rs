//! Reads a stored backup: a file of blocks for each shard, and the manifest. The manifest appears last, so a
//! folder that has one was once complete. Until then the folder has a file named `unfinished`.

use super::bucket::Download;
use super::folder::{Entries, Folder, error_at};
use super::manifest::{Data, Manifest, Tally};
use crate::admin::peer::wire;
use crate::output::Ended;
use capstan_proto::slot::Slot;
use futures_util::{StreamExt, stream};
use tokio::fs::File;
use tokio::io::BufReader;

pub(super) const MANIFEST: &str = "manifest";
pub(super) const UNFINISHED: &str = "unfinished";
const SHARD_PREFIX: &str = "shard-";
/// A larger file is not read as a manifest.
const MANIFEST_BYTES_MAX: u64 = 1 << 30;
/// How many folders a listing reads at a time.
const CONCURRENT_FOLDERS: usize = 8;

pub(super) fn shard_file(shard: u32) -> String {
    format!("{SHARD_PREFIX}{shard}")
}

pub(super) fn is_shard_file(name: &str) -> bool {
    name.strip_prefix(SHARD_PREFIX).and_then(|it| it.parse().ok()).is_some_and(|it| shard_file(it) == name)
}

/// Returns the finished and unfinished backups among `folder` and its direct subfolders, each with the result
/// of [`manifest`].
pub(super) async fn all_in(folder: &Folder) -> Result<Vec<(Folder, Result<Manifest, Ended>)>, Ended> {
    let inside = folder.entries().await?.folders.into_iter().map(|name| folder.join(&name));
    let examine = |folder: Folder| async move {
        let read = match folder.entries().await {
            Ok(entries) if [MANIFEST, UNFINISHED].iter().all(|it| !entries.files.contains_key(*it)) => {
                return None;
            }
            Ok(entries) => checked_manifest(&folder, &entries).await,
            // Such as `lost+found`.
            Err(_) if matches!(folder, Folder::Directory(_)) => return None,
            Err(ended) => Err(ended),
        };
        Some((folder, read))
    };
    let all = stream::iter([folder.clone()].into_iter().chain(inside)).map(examine);
    Ok(all.buffered(CONCURRENT_FOLDERS).collect::<Vec<_>>().await.into_iter().flatten().collect())
}

/// Reads a backup's manifest, and checks that every file exists with its recorded size.
pub(crate) async fn manifest(folder: &Folder) -> Result<Manifest, Ended> {
    checked_manifest(folder, &folder.entries().await?).await
}

async fn checked_manifest(folder: &Folder, entries: &Entries) -> Result<Manifest, Ended> {
    let manifest = read_manifest(folder, entries).await?;
    check_sizes(folder, entries, &manifest).map(|()| manifest)
}

pub(super) async fn read_manifest(folder: &Folder, entries: &Entries) -> Result<Manifest, Ended> {
    let path = folder.join(MANIFEST);
    match entries.files.get(MANIFEST) {
        None if entries.files.contains_key(UNFINISHED) => {
            Err(error_at(folder)("unfinished: it is being written, or was abandoned and can be removed"))
        }
        None => Err(error_at(path)("No such file, so this is no backup: see `capstan backup list`")),
        Some(bytes) if *bytes > MANIFEST_BYTES_MAX => Err(error_at(path)("it is too large for a manifest")),
        Some(_) => {
            Manifest::read(&String::from_utf8_lossy(&folder.read(MANIFEST).await?)).map_err(error_at(path))
        }
    }
}

pub(super) fn check_sizes(folder: &Folder, entries: &Entries, manifest: &Manifest) -> Result<(), Ended> {
    for (shard, data) in manifest.files() {
        let (name, had) = (shard_file(shard), data.file.bytes);
        let why = match entries.files.get(&name) {
            Some(bytes) if *bytes == had => continue,
            Some(bytes) => format!("it is damaged: it has {bytes} bytes, but the manifest records {had}"),
            None => "No such file, so the backup is damaged".to_owned(),
        };
        return Err(error_at(folder.join(&name))(why));
    }
    Ok(())
}

/// Reads a shard's file and verifies it along the way.
pub(super) struct Reader {
    path: String,
    source: Source,
    read: Tally,
    expected: Tally,
}

enum Source {
    File(BufReader<File>),
    Object(Download),
}

impl Reader {
    pub(super) async fn all(folder: &Folder, manifest: &Manifest) -> Result<Vec<Self>, Ended> {
        let mut all = Vec::new();
        for (shard, data) in manifest.files() {
            all.push(Self::of(folder, shard, data).await?);
        }
        Ok(all)
    }

    pub(super) async fn of(folder: &Folder, shard: u32, data: &Data) -> Result<Self, Ended> {
        let name = shard_file(shard);
        let path = folder.join(&name).to_string();
        let source = match folder {
            Folder::Directory(dir) => {
                Source::File(BufReader::new(File::open(dir.join(name)).await.map_err(error_at(&path))?))
            }
            Folder::Bucket(prefix) => Source::Object(Download::new(prefix.join(&name), data.file.bytes)),
        };
        Ok(Self { path, source, read: Tally::default(), expected: data.file })
    }

    /// Calls `each` for every effect of the next block. Returns `false` at the end of the file, after
    /// checking the file against the manifest.
    pub(super) async fn next(&mut self, mut each: impl FnMut(Slot, &[u8])) -> Result<bool, Ended> {
        let (offset, longest) = (self.read.bytes, self.expected.longest);
        if offset >= self.expected.bytes {
            let foreign = "it is damaged, or belongs to another backup";
            return (self.read == self.expected)
                .then_some(false)
                .ok_or(foreign)
                .map_err(error_at(&self.path));
        }
        let damaged =
            |why| error_at(&self.path)(format!("it is damaged in the block at offset {offset}: {why}"));
        let read = match &mut self.source {
            Source::File(file) => wire::read_block(file, longest).await,
            Source::Object(download) => {
                wire::read_block(&mut download.next_block(longest).await?, longest).await
            }
        };
        let (block, sum) = read.map_err(damaged)?;
        self.read.add(&block, sum);
        wire::each_effect(&block, &mut each).map(|()| true).map_err(damaged)
    }
}
