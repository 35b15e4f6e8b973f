//! The copy of a store on which sled recovers, and which replaces the store at the first write.
//!
//! sled changes its files when it opens them, before anybody knows whether the store is usable. On a copy, a
//! refusal or a crash leaves the store as it was. The copy is a subdirectory of the store, so that both are
//! on one file system.
//!
//! The files `snap.*` are only an index over `db`, which sled writes when it opens. An index file with a bad
//! checksum is not copied, so sled rebuilds it. An intact one is, because it reveals a truncated `db`.

use super::LOG_TARGET;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(super) const DB: &str = "db";
const CONF: &str = "conf";
const BLOBS: &str = "blobs";
const INDEX_PREFIX: &str = "snap.";
const COPY_PREFIX: &str = "opening.";
/// The interval between tries to lock a store. All retries together take two seconds.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
const LOCK_RETRIES_MAX: u32 = 200;

/// Gives each copy of this process its own name, because sled deletes its directory some time after it
/// closes.
static COPIES_MADE: AtomicU64 = AtomicU64::new(0);

/// A copy of a store's files. Dropping it deletes the copy.
pub(super) struct WorkingCopy {
    store: PathBuf,
    path: PathBuf,
    /// The store's directory was created for this copy, and goes with it.
    store_is_new: bool,
    /// The store's `db`, locked as sled locks it. A new store has none.
    original: Option<File>,
    damaged_indexes: Vec<OsString>,
}

impl WorkingCopy {
    /// Copies the store in the directory `store`, which need not exist.
    pub(super) fn of(store: &Path) -> io::Result<Self> {
        let serial = COPIES_MADE.fetch_add(1, Ordering::Relaxed);
        let mut copy = Self {
            store: store.to_owned(),
            path: store.join(format!("{COPY_PREFIX}{}.{serial}", std::process::id())),
            store_is_new: !store.exists(),
            original: lock(&store.join(DB))?,
            damaged_indexes: Vec::new(),
        };
        fs::create_dir_all(store)?;
        for left_by_crash in names_in(store, COPY_PREFIX)? {
            ignore_missing(fs::remove_dir_all(store.join(left_by_crash)))?;
        }
        DirBuilder::new().mode(0o700).recursive(true).create(copy.path.join(BLOBS))?;
        let mut files = vec![PathBuf::from(CONF), PathBuf::from(DB)];
        files.extend(names_in(&store.join(BLOBS), "")?.iter().map(|name| Path::new(BLOBS).join(name)));
        for name in names_in(store, INDEX_PREFIX)? {
            if index_is_intact(&fs::read(store.join(&name))?) {
                files.push(name.into());
            } else {
                tracing::warn!(target: LOG_TARGET, file = %store.join(&name).display(), "rebuilding a damaged index file of the store");
                copy.damaged_indexes.push(name);
            }
        }
        for file in files {
            ignore_missing(fs::copy(store.join(&file), copy.path.join(&file)))?;
        }
        Ok(copy)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the store's files by those of the copy, whose `db` must be synced. sled keeps its descriptor.
    ///
    /// The store opens after a crash at any point: the new index describes the old `db` too, so it goes
    /// first.
    pub(super) fn replace_store(self) -> io::Result<()> {
        let store = self.store.clone();
        let dir = File::open(&store)?;
        if let Some(original) = &self.original {
            // After a kill, the new index may cover writes that are not on the disk yet.
            original.sync_data()?;
        }
        for name in &self.damaged_indexes {
            fs::create_dir_all(store.join("aside"))?;
            fs::rename(store.join(name), store.join("aside").join(name))?;
        }
        fs::create_dir_all(store.join(BLOBS))?;
        let indexes = names_in(&self.path, INDEX_PREFIX)?;
        for name in indexes.iter().map(Path::new).chain([Path::new(CONF)]) {
            self.move_to_store(name)?;
        }
        dir.sync_all()?;
        self.move_to_store(Path::new(DB))?;
        for outdated in names_in(&store, INDEX_PREFIX)?.iter().filter(|name| !indexes.contains(name)) {
            fs::remove_file(store.join(outdated))?;
        }
        dir.sync_all()?;
        sync_ancestors(&store)?;
        let path = self.path.clone();
        drop(self);
        // This store keeps its pages too small for blob files. If there are any, sled looks for them by path.
        if !names_in(&store.join(BLOBS), "")?.is_empty() {
            fs::create_dir(&path)?;
            symlink(Path::new("..").join(BLOBS), path.join(BLOBS))?;
        }
        Ok(())
    }

    fn move_to_store(&self, name: &Path) -> io::Result<()> {
        let path = self.path.join(name);
        // The Raft log holds password hashes. Errors are ignored: not every file system has modes, and only
        // root can keep another user's ownership.
        let _ = fs::set_permissions(&path, PermissionsExt::from_mode(0o600));
        if let Some(original) = self.original.as_ref().and_then(|file| file.metadata().ok()) {
            let _ = chown(&path, Some(original.uid()), Some(original.gid()));
        }
        File::open(&path)?.sync_all()?;
        fs::rename(path, self.store.join(name))
    }
}

impl Drop for WorkingCopy {
    fn drop(&mut self) {
        // The next start deletes a copy that is left.
        let _ = fs::remove_dir_all(&self.path);
        if self.store_is_new {
            // This fails, as it should, once the directory has files.
            let _ = fs::remove_dir(&self.store);
        }
    }
}

fn ignore_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Returns the names in `dir` that start with `prefix`. A missing directory counts as empty.
fn names_in(dir: &Path, prefix: &str) -> io::Result<Vec<OsString>> {
    let entries = ignore_missing(fs::read_dir(dir))?.into_iter().flatten();
    let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name.to_string_lossy().starts_with(prefix));
    Ok(names)
}

/// Opens and locks the file `db`, if it exists. sled releases its lock on a background thread shortly after
/// the last handle is dropped, so a store that was just closed can still be locked.
fn lock(db: &Path) -> io::Result<Option<File>> {
    use rustix::fs::{FlockOperation, flock};
    for _ in 0..LOCK_RETRIES_MAX {
        let Some(file) = ignore_missing(File::open(db))? else { return Ok(None) };
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => std::thread::park_timeout(LOCK_RETRY_INTERVAL),
            Err(error) => return Err(error.into()),
        }
    }
    let text = format!("another process has locked {}: stop it first", db.display());
    Err(io::Error::new(io::ErrorKind::WouldBlock, text))
}

/// Syncs the ancestors of `dir`, any of which may have just been created. Stops at a mount point or at a
/// directory that this process cannot write to, because it cannot have created anything above those.
fn sync_ancestors(dir: &Path) -> io::Result<()> {
    use rustix::fs::{Access, access, stat};
    let device = stat(dir)?.st_dev;
    let may_be_changed = |dir: &&Path| {
        stat(*dir).is_ok_and(|stat| stat.st_dev == device)
            && access(*dir, Access::READ_OK | Access::WRITE_OK).is_ok()
    };
    dir.canonicalize()?
        .ancestors()
        .skip(1)
        .take_while(may_be_changed)
        .try_for_each(|dir| File::open(dir)?.sync_all())
}

/// Verifies the checksum of an index file, which consists of the contents, their length (8 bytes) and their
/// CRC-32 (4 bytes, little endian).
fn index_is_intact(file: &[u8]) -> bool {
    let Some(end) = file.len().checked_sub(12).filter(|end| *end > 0) else { return false };
    let (contents, tail) = file.split_at(end);
    tail.get(8..) == Some(&crc32(contents).to_le_bytes()[..])
}

fn crc32(bytes: &[u8]) -> u32 {
    crc::Crc::<u32>::new(&crc::CRC_32_ISO_HDLC).checksum(bytes)
}
