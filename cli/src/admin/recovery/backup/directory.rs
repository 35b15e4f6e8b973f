//! Writes a backup to a directory. The manifest is named `unfinished` until everything is synced. Only the
//! owner can read the files.

use super::folder::error_at;
use super::stored::{MANIFEST, UNFINISHED};
use crate::admin::peer::wire;
use crate::output::Ended;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tokio::fs::File;
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::task::JoinHandle;

/// A file is fsynced in the background after this many bytes. The kernel would otherwise write a gigabyte at
/// once, and the WAL of a node on the same disk would queue behind it. Appends do not wait for the fsync,
/// so on a disk that is slower than the source, each fsync covers more.
const SYNC_INTERVAL_BYTES: usize = 4 << 20;

fn create(path: &Path) -> Result<fs::File, Ended> {
    fs::File::options().write(true).create_new(true).mode(0o600).open(path).map_err(error_at(path.display()))
}

/// The file of one shard.
struct ShardFile {
    writer: BufWriter<File>,
    unsynced_bytes: usize,
    background_sync: Option<JoinHandle<io::Result<()>>>,
}

impl ShardFile {
    fn new(file: fs::File) -> Self {
        Self { writer: BufWriter::new(file.into()), unsynced_bytes: 0, background_sync: None }
    }

    async fn append(&mut self, payload: &[u8]) -> io::Result<u32> {
        let checksum = wire::write_block(&mut self.writer, payload).await?;
        self.unsynced_bytes += payload.len();
        let is_syncing = self.background_sync.as_ref().is_some_and(|sync| !sync.is_finished());
        if self.unsynced_bytes >= SYNC_INTERVAL_BYTES && !is_syncing {
            self.join_background_sync().await?;
            let file = self.writer.get_ref().try_clone().await?;
            self.background_sync = Some(tokio::spawn(async move { file.sync_data().await }));
            self.unsynced_bytes = 0;
        }
        Ok(checksum)
    }

    /// Waits for the background fsync and returns its result. The kernel reports a failed write only once.
    async fn join_background_sync(&mut self) -> io::Result<()> {
        match self.background_sync.take() {
            Some(sync) => sync.await?,
            None => Ok(()),
        }
    }

    async fn sync(&mut self) -> io::Result<()> {
        self.writer.flush().await?;
        self.join_background_sync().await?;
        self.writer.get_ref().sync_all().await
    }
}

/// The files of a [`Draft`](super::draft::Draft). Dropping it before `finish` removes them.
pub(super) struct Files {
    dir: PathBuf,
    manifest: fs::File,
    files: Vec<(PathBuf, ShardFile)>,
}

impl Files {
    pub(super) fn begin(dir: &Path) -> Result<Self, Ended> {
        fs::create_dir_all(dir).map_err(error_at(dir.display()))?;
        // The root of a fresh volume holds `lost+found`.
        if fs::read_dir(dir)
            .map_err(error_at(dir.display()))?
            .any(|entry| !entry.is_ok_and(|it| it.file_name() == "lost+found"))
        {
            return Err(error_at(dir.display())("it is not empty: give each backup its own directory"));
        }
        Ok(Self { dir: dir.to_owned(), manifest: create(&dir.join(UNFINISHED))?, files: Vec::new() })
    }

    pub(super) fn open(&mut self, names: &[String]) -> Result<(), Ended> {
        for (path, _) in self.files.drain(..) {
            fs::remove_file(&path).map_err(error_at(path.display()))?;
        }
        for path in names.iter().map(|name| self.dir.join(name)) {
            let file = ShardFile::new(create(&path)?);
            self.files.push((path, file));
        }
        Ok(())
    }

    /// Appends a block, and returns its checksum.
    pub(super) async fn append(&mut self, index: usize, payload: &[u8]) -> Result<u32, Ended> {
        let (path, file) = &mut self.files[index];
        file.append(payload).await.map_err(error_at(path.display()))
    }

    pub(super) async fn finish(mut self, manifest: &str) -> Result<(), Ended> {
        for (path, file) in &mut self.files {
            file.sync().await.map_err(error_at(path.display()))?;
        }
        self.seal(manifest).map_err(error_at(self.dir.display()))
    }

    fn seal(&mut self, manifest: &str) -> io::Result<()> {
        self.manifest.write_all(manifest.as_bytes())?;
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

impl Drop for Files {
    fn drop(&mut self) {
        // If the files cannot be removed, keep the `unfinished` marker.
        if self.open(&[]).is_ok() {
            let _ = fs::remove_file(self.dir.join(UNFINISHED));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_is_synced_before_its_end() {
        let mut file = ShardFile::new(tempfile::tempfile().unwrap());
        for has_started_sync in [false, true] {
            file.append(&vec![7; SYNC_INTERVAL_BYTES / 2]).await.unwrap();
            assert_eq!(file.background_sync.is_some(), has_started_sync);
        }
        file.sync().await.unwrap();
    }

    #[tokio::test]
    async fn failed_background_sync_fails_the_append_that_starts_the_next() {
        let mut file = ShardFile::new(tempfile::tempfile().unwrap());
        let failed_sync = tokio::spawn(async { Err(io::ErrorKind::StorageFull.into()) });
        while !failed_sync.is_finished() {
            tokio::task::yield_now().await;
        }
        file.background_sync = Some(failed_sync);
        let error = file.append(&vec![7; SYNC_INTERVAL_BYTES]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[tokio::test]
    async fn failed_background_sync_fails_the_file() {
        let mut file = ShardFile::new(tempfile::tempfile().unwrap());
        file.background_sync = Some(tokio::spawn(async { Err(io::ErrorKind::StorageFull.into()) }));
        assert_eq!(file.sync().await.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
