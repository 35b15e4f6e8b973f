//! A backup on disk: a file of blocks for each shard, and the manifest. The manifest is named `unfinished`
//! until everything is synced, so a directory with a `manifest` was once complete. Only the owner can read
//! the files.

use super::manifest::{Data, Manifest, Tally};
use crate::admin::peer::wire;
use crate::output::Ended;
use capstan_proto::slot::Slot;
use std::fmt::Display;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tokio::fs::File;
use tokio::io::{AsyncWriteExt, BufReader, BufWriter};

const MANIFEST: &str = "manifest";
const UNFINISHED: &str = "unfinished";

fn file_of(dir: &Path, shard: u32) -> PathBuf {
    dir.join(format!("shard-{shard}"))
}

fn error_at<E: Display>(path: &Path) -> impl Fn(E) -> Ended {
    move |why| Ended::refused(format!("{}: {why}", path.display()))
}

fn create(path: &Path) -> Result<fs::File, Ended> {
    fs::File::options().write(true).create_new(true).mode(0o600).open(path).map_err(error_at(path))
}

/// Returns the finished and unfinished backups among `dir` and its direct subdirectories.
pub(super) fn all_in(dir: &Path) -> Result<Vec<PathBuf>, Ended> {
    let inside = fs::read_dir(dir).map_err(error_at(dir))?.flatten().map(|entry| entry.path());
    let mut all: Vec<PathBuf> = inside.chain([dir.to_owned()]).collect();
    all.retain(|dir| dir.join(MANIFEST).exists() || dir.join(UNFINISHED).exists());
    all.sort();
    Ok(all)
}

/// Reads a backup's manifest, and checks that every file exists with its recorded size.
pub(crate) fn manifest(dir: &Path) -> Result<Manifest, Ended> {
    if dir.join(UNFINISHED).exists() {
        return Err(error_at(dir)("unfinished: it is being written, or was abandoned and can be removed"));
    }
    let path = dir.join(MANIFEST);
    let manifest =
        Manifest::read(&fs::read_to_string(&path).map_err(error_at(&path))?).map_err(error_at(&path))?;
    for (shard, data) in manifest.files() {
        let path = file_of(dir, shard);
        let bytes = fs::metadata(&path).map_err(error_at(&path))?.len();
        if bytes != data.file.bytes {
            return Err(error_at(&path)(format!(
                "it is damaged: it has {bytes} bytes, and had {}",
                data.file.bytes
            )));
        }
    }
    Ok(manifest)
}

/// A backup being written. Dropping it before `finish` removes its files.
pub(super) struct Draft {
    dir: PathBuf,
    manifest: fs::File,
    files: Vec<(PathBuf, BufWriter<File>, Tally)>,
}

impl Draft {
    pub(super) fn begin(dir: &Path) -> Result<Self, Ended> {
        fs::create_dir_all(dir).map_err(error_at(dir))?;
        // The root of a fresh volume holds `lost+found`.
        if fs::read_dir(dir)
            .map_err(error_at(dir))?
            .any(|entry| !entry.is_ok_and(|it| it.file_name() == "lost+found"))
        {
            return Err(error_at(dir)("it is not empty: give each backup its own directory"));
        }
        Ok(Self { dir: dir.to_owned(), manifest: create(&dir.join(UNFINISHED))?, files: Vec::new() })
    }

    /// Creates an empty file for each of `shards`, and removes the files of an earlier call.
    pub(super) fn open(&mut self, shards: impl IntoIterator<Item = u32>) -> Result<(), Ended> {
        self.files.drain(..).try_for_each(|(path, ..)| fs::remove_file(&path).map_err(error_at(&path)))?;
        for path in shards.into_iter().map(|shard| file_of(&self.dir, shard)) {
            let file = BufWriter::new(create(&path)?.into());
            self.files.push((path, file, Tally::default()));
        }
        Ok(())
    }

    /// Appends `load` as one block to the file at `index`, in the order given to `open`. Returns the file's
    /// updated size and checksum.
    pub(super) async fn append(&mut self, index: usize, load: &[u8]) -> Result<Tally, Ended> {
        let (path, file, tally) = &mut self.files[index];
        if !load.is_empty() {
            tally.add(load, wire::write_block(file, load).await.map_err(error_at(path))?);
        }
        Ok(*tally)
    }

    pub(super) async fn finish(mut self, manifest: &Manifest) -> Result<(), Ended> {
        for (path, file, _) in &mut self.files {
            file.flush().await.map_err(error_at(path))?;
            file.get_ref().sync_all().await.map_err(error_at(path))?;
        }
        self.seal(manifest).map_err(error_at(&self.dir))
    }

    fn seal(&mut self, manifest: &Manifest) -> io::Result<()> {
        self.manifest.write_all(manifest.write()?.as_bytes())?;
        self.manifest.sync_all()?;
        let dir = fs::File::open(&self.dir)?;
        dir.sync_all()?;
        fs::rename(self.dir.join(UNFINISHED), self.dir.join(MANIFEST))?;
        self.files.clear();
        dir.sync_all()?;
        // Sync the parent too, because the directory may be new. Skip that if the parent is not readable.
        fs::File::open(self.dir.join("..")).map_or(Ok(()), |above| above.sync_all())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // If the files cannot be removed, keep the `unfinished` marker.
        if self.open([]).is_ok() {
            let _ = fs::remove_file(self.dir.join(UNFINISHED));
        }
    }
}

/// Reads a shard's file and verifies it along the way.
pub(super) struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    read: Tally,
    expected: Tally,
}

impl Reader {
    pub(super) async fn all(dir: &Path, manifest: &Manifest) -> Result<Vec<Self>, Ended> {
        let mut all = Vec::new();
        for (shard, data) in manifest.files() {
            all.push(Self::of(dir, shard, data).await?);
        }
        Ok(all)
    }

    pub(super) async fn of(dir: &Path, shard: u32, data: &Data) -> Result<Self, Ended> {
        let path = file_of(dir, shard);
        let file = BufReader::new(File::open(&path).await.map_err(error_at(&path))?);
        Ok(Self { path, file, read: Tally::default(), expected: data.file })
    }

    /// Calls `each` for every effect of the next block. Returns `false` at the end of the file, after
    /// checking the file against the manifest.
    pub(super) async fn next(&mut self, mut each: impl FnMut(Slot, &[u8])) -> Result<bool, Ended> {
        let offset = self.read.bytes;
        if offset >= self.expected.bytes {
            let foreign = "it is damaged, or belongs to another backup";
            return (self.read == self.expected)
                .then_some(false)
                .ok_or(foreign)
                .map_err(error_at(&self.path));
        }
        let damaged =
            |why| error_at(&self.path)(format!("it is damaged in the block at offset {offset}: {why}"));
        let (block, sum) = wire::read_block(&mut self.file, self.expected.longest).await.map_err(damaged)?;
        self.read.add(&block, sum);
        wire::each_effect(&block, &mut each).map(|()| true).map_err(damaged)
    }
}
