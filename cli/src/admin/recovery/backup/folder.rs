//! A directory, or a prefix in a bucket: the operations on files that both have.

use super::bucket::Prefix;
use crate::args::location::BackupLocation;
use crate::output::Ended;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

#[derive(Clone)]
pub(crate) enum Folder {
    Directory(PathBuf),
    Bucket(Prefix),
}

/// The direct contents of a folder.
#[derive(Debug, Default)]
pub(super) struct Entries {
    /// The size of each file in bytes, by name.
    pub(super) files: BTreeMap<String, u64>,
    pub(super) folders: BTreeSet<String>,
}

/// Returns a function that makes an error about `subject`.
pub(super) fn error_at<E: Display>(subject: impl Display) -> impl Fn(E) -> Ended {
    move |why| Ended::refused(format!("{subject}: {why}"))
}

impl Folder {
    /// For a bucket, also checks that it exists and accepts the credentials.
    pub(crate) async fn open(location: &BackupLocation) -> Result<Self, Ended> {
        Ok(match location {
            BackupLocation::Directory(path) => Self::Directory(path.clone()),
            BackupLocation::Bucket { bucket, prefix } => Self::Bucket(Prefix::connect(bucket, prefix).await?),
        })
    }

    pub(super) fn join(&self, name: &str) -> Self {
        match self {
            Self::Directory(path) => Self::Directory(path.join(name)),
            Self::Bucket(prefix) => Self::Bucket(prefix.join(name)),
        }
    }

    /// Returns the last part of the folder's path.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Directory(path) => path.file_name().and_then(|name| name.to_str()).unwrap_or_default(),
            Self::Bucket(prefix) => prefix.name(),
        }
    }

    /// Returns this folder with a canonical path: absolute, and without symbolic links or `.`.
    pub(super) fn resolved(&self) -> Self {
        match self {
            Self::Directory(path) => Self::Directory(path.canonicalize().unwrap_or_else(|_| path.clone())),
            Self::Bucket(_) => self.clone(),
        }
    }

    pub(super) fn is_symlink(&self) -> bool {
        matches!(self, Self::Directory(path) if path.is_symlink())
    }

    pub(super) async fn entries(&self) -> Result<Entries, Ended> {
        match self {
            Self::Directory(path) => entries_of(path).map_err(error_at(self)),
            Self::Bucket(prefix) => prefix.entries().await,
        }
    }

    pub(super) async fn read(&self, name: &str) -> Result<Vec<u8>, Ended> {
        match self {
            Self::Directory(path) => {
                tokio::fs::read(path.join(name)).await.map_err(error_at(self.join(name)))
            }
            Self::Bucket(prefix) => prefix.read(name).await,
        }
    }

    pub(super) async fn create_empty(&self, name: &str) -> Result<(), Ended> {
        match self {
            Self::Directory(path) => {
                tokio::fs::write(path.join(name), "").await.map_err(error_at(self.join(name)))
            }
            Self::Bucket(prefix) => prefix.create(name, "").await.map(drop),
        }
    }

    /// Removes a file, if it exists.
    pub(super) async fn remove(&self, name: &str) -> Result<(), Ended> {
        match self {
            Self::Directory(path) => match tokio::fs::remove_file(path.join(name)).await {
                Err(why) if why.kind() != ErrorKind::NotFound => Err(error_at(self.join(name))(why)),
                Ok(()) | Err(_) => Ok(()),
            },
            Self::Bucket(prefix) => prefix.remove(name).await,
        }
    }

    /// Removes a directory if it is empty. A prefix ends with its last object.
    pub(super) fn remove_if_empty(&self) {
        if let Self::Directory(path) = self {
            let _ = fs::remove_dir(path);
        }
    }
}

fn entries_of(dir: &Path) -> std::io::Result<Entries> {
    let mut entries = Entries::default();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        match fs::metadata(entry.path()) {
            Ok(found) if found.is_dir() => drop(entries.folders.insert(name)),
            Ok(found) => drop(entries.files.insert(name, found.len())),
            // It was removed meanwhile, or is a broken link.
            Err(_) => {}
        }
    }
    Ok(entries)
}

impl Display for Folder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(out),
            Self::Bucket(prefix) => prefix.fmt(out),
        }
    }
}
