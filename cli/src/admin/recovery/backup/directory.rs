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

fn create(path: &Path) -> Result<fs::File, Ended> {
    fs::File::options().write(true).create_new(true).mode(0o600).open(path).map_err(error_at(path.display()))
}

/// The files of a [`Draft`](super::draft::Draft). Dropping it before `finish` removes them.
pub(super) struct Files {
    dir: PathBuf,
    manifest: fs::File,
    files: Vec<(PathBuf, BufWriter<File>)>,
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
            let file = BufWriter::new(create(&path)?.into());
            self.files.push((path, file));
        }
        Ok(())
    }

    /// Appends a block, and returns its checksum.
    pub(super) async fn append(&mut self, index: usize, payload: &[u8]) -> Result<u32, Ended> {
        let (path, file) = &mut self.files[index];
        wire::write_block(file, payload).await.map_err(error_at(path.display()))
    }

    pub(super) async fn finish(mut self, manifest: &str) -> Result<(), Ended> {
        for (path, file) in &mut self.files {
            file.flush().await.map_err(error_at(path.display()))?;
            file.get_ref().sync_all().await.map_err(error_at(path.display()))?;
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
