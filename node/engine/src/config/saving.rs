//! Tracks which settings CONFIG REWRITE has to write, and to which file.

use super::{Config, Key, Row, Scope, load};
use std::path::{Path, PathBuf};

impl Config {
    /// Returns the file that CONFIG REWRITE writes, if the node has one.
    #[must_use]
    pub fn file(&self) -> Option<PathBuf> {
        self.book.lock().file.clone()
    }

    /// Sets the file that CONFIG REWRITE writes.
    pub fn set_file(&self, path: &Path) {
        self.book.lock().file = Some(path.to_owned());
    }

    /// Returns the settings that CONFIG REWRITE must write, with their canonical values: those changed at
    /// runtime. In a cluster the meta group stores the cluster-wide settings, so one of those is included
    /// only if the configuration file sets it to an outdated value.
    #[must_use]
    pub fn unsaved(&self) -> Vec<(&'static Row, String)> {
        let kept_elsewhere = |row: &Row| self.in_cluster() && row.scope == Scope::Cluster;
        let keys: Vec<Key> = self.book.lock().unsaved.iter().copied().collect();
        let rows = keys.into_iter().map(Key::row).filter(|row| !kept_elsewhere(row));
        rows.chain(self.outdated_in_file()).map(|row| (row, self.shown(row.key))).collect()
    }

    /// Records that these values were written to the configuration file. A setting that has changed again
    /// since stays unsaved.
    pub fn mark_saved(&self, written: &[(&'static Row, String)]) {
        let mut book = self.book.lock();
        for (row, value) in written {
            if self.shown(row.key) == *value {
                book.unsaved.remove(&row.key);
            }
            if book.configured.get(&row.key).is_none_or(|it| it.source == load::Source::File) {
                book.wanted.record_saved(row.key, value);
            }
            if let Some(configured) =
                book.configured.get_mut(&row.key).filter(|it| it.source == load::Source::File)
            {
                configured.value.clone_from(value);
            }
        }
    }
}
