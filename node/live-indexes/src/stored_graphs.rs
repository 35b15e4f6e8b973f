//! Keeps the links of HNSW fields in files, so that a start need not search them again.
//!
//! A file is a cache that names vectors by their digests. It belongs to no log position, so it also serves after a full
//! sync. Once a new index has read all keys, its pending vectors take their links from the file. The linker
//! then handles the vectors that are new or gone.

use crate::graph_file::{FRAME_BYTES, GraphFile, damaged};
use crate::live::LiveIndex;
use crate::{Indexes, Pace};
use capstan_hnsw::Graph;
use capstan_proto::env::Files;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A graph is stored once it has this many changes, and one for every [`VECTORS_PER_CHANGE`]. A start soon repeats fewer.
const CHANGES_MIN: usize = 256;
const VECTORS_PER_CHANGE: usize = 100;
/// A file never takes the last of the disk, which the WAL needs.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// How much is restored at a time. Each time waits for the running searches, which are exact and slow until the end.
const RESTORED_BYTES_PER_LOCK: usize = 4 << 20;
const SUFFIX: &str = ".graph";
const UNFINISHED_NAME: &str = "unfinished.graph";

pub(crate) struct GraphDir {
    files: Arc<dyn Files>,
    path: PathBuf,
    /// Held while files change.
    writing: Mutex<()>,
}

/// For each graph of an index, its count of changes when it was last stored. `None` until the graphs are restored.
pub(crate) type StoredChanges = Mutex<Option<Vec<usize>>>;

/// One graph of an index, at one moment.
struct Summary {
    /// Its position among the index's VECTOR fields.
    position: usize,
    file_name: String,
    vectors: usize,
    changes: usize,
}

impl LiveIndex {
    fn graph_summaries(&self) -> Vec<Summary> {
        let summary = |(position, graph): (usize, &Graph)| Summary {
            position,
            file_name: format!(
                "{:016x}-{position}{SUFFIX}",
                xxh3_64_with_seed(self.name().as_bytes(), graph.signature())
            ),
            vectors: graph.vector_count(),
            changes: graph.change_count(),
        };
        self.read_blocking(|index| index.graphs().enumerate().map(summary).collect())
    }

    fn change_graph<T>(&self, position: usize, change: impl FnOnce(&mut Graph) -> T) -> Option<T> {
        self.write_blocking(|index| index.graphs_mut().nth(position).map(change))
    }
}

impl GraphDir {
    fn restore(&self, index: &LiveIndex, graph: &Summary) -> io::Result<()> {
        let (mut file, stored_vectors) =
            GraphFile::open(self.files.read(&self.path.join(&graph.file_name))?)?;
        if stored_vectors > 2 * graph.vectors {
            // Most of the stored vectors are gone, and `finish_restoring` would drop the links of the others.
            return Ok(());
        }
        let (mut saved, mut is_at_end) = (Vec::new(), false);
        while !is_at_end && !index.is_retired() {
            let frame = file.read_frame()?;
            is_at_end = frame.is_empty();
            saved.extend(frame);
            if is_at_end || saved.len() >= RESTORED_BYTES_PER_LOCK {
                index
                    .change_graph(graph.position, |graph| graph.restore(&saved))
                    .flatten()
                    .ok_or_else(damaged)?;
                saved.clear();
            }
        }
        let linked = index.change_graph(graph.position, |graph| {
            graph.finish_restoring();
            graph.linked_count()
        });
        let outcome =
            if linked > Some(0) { "restored" } else { "is outdated: building it again from the keys" };
        tracing::info!(index = index.name(), vectors = graph.vectors, linked, "vector graph {outcome}");
        Ok(())
    }

    fn store(&self, index: &LiveIndex, graph: &Summary, should_stop: &dyn Fn() -> bool) -> io::Result<()> {
        let unfinished = self.path.join(UNFINISHED_NAME);
        self.files.remove(&unfinished)?;
        let (mut file, mut next) =
            (GraphFile::create(self.files.write(&unfinished)?, graph.vectors)?, Some(0));
        while let Some(from) = next {
            let mut saved = Vec::new();
            next = index.read_blocking(|index| {
                index.graphs().nth(graph.position)?.save(from, FRAME_BYTES, &mut saved)
            });
            if should_stop() || index.is_retired() {
                return self.files.remove(&unfinished);
            }
            if self.files.room(&self.path).is_some_and(|bytes| bytes < FREE_BYTES_MIN) {
                return Err(io::Error::other(format!(
                    "less than {} MiB of the disk are free",
                    FREE_BYTES_MIN >> 20
                )));
            }
            if !saved.is_empty() {
                file.write_frame(&saved)?;
            }
        }
        file.write_frame(&[])?;
        self.files.rename(&unfinished, &self.path.join(&graph.file_name))
    }
}

impl Indexes {
    /// Sets the directory of the stored graphs. Call this before the keys are loaded.
    pub fn set_graph_dir(&self, files: Arc<dyn Files>, path: &Path) {
        self.graph_dir.get_or_init(|| GraphDir { files, path: path.to_owned(), writing: Mutex::new(()) });
    }

    /// Restores the graphs of `index`, once. Returns false while that must wait for its keys. Blocking.
    pub(crate) fn restore_graphs(&self, index: &LiveIndex) -> bool {
        if index.stored_changes.lock().is_some() {
            return true;
        }
        if index.indexed_fraction(index.slots()) < 1.0 {
            return false;
        }
        let _ = index.catch_up(&Pace::Until(&|| false));
        let graphs = index.graph_summaries();
        for graph in &graphs {
            if let Some(dir) = self.graph_dir.get()
                && let Err(error) = dir.restore(index, graph)
                && error.kind() != io::ErrorKind::NotFound
            {
                index.change_graph(graph.position, Graph::abandon_restoring);
                let file = dir.path.join(&graph.file_name);
                tracing::warn!(index = index.name(), file = %file.display(), %error, "cannot read a vector graph: building it again from the keys");
            }
        }
        *index.stored_changes.lock() = Some(vec![0; graphs.len()]);
        true
    }

    /// Writes the graphs that have changed enough. Blocking.
    pub fn store_graphs(&self, should_stop: &dyn Fn() -> bool) -> io::Result<()> {
        let Some(dir) = self.graph_dir.get() else { return Ok(()) };
        let _writing = dir.writing.lock();
        for index in &self.registry.load_full().all {
            let Some(mut stored_changes) = index.stored_changes.lock().clone() else { continue };
            let graphs = index.graph_summaries();
            // FT.ALTER may have added a graph.
            stored_changes.resize(graphs.len(), 0);
            for (graph, stored) in graphs.iter().zip(&mut stored_changes) {
                if graph.changes >= *stored + CHANGES_MIN.max(graph.vectors / VECTORS_PER_CHANGE)
                    && !should_stop()
                {
                    dir.store(index, graph, should_stop)
                        .inspect_err(|_| _ = dir.files.remove(&dir.path.join(UNFINISHED_NAME)))?;
                    if !should_stop() {
                        *stored = graph.changes;
                    }
                }
            }
            *index.stored_changes.lock() = Some(stored_changes);
        }
        Ok(())
    }

    /// Removes the files of dropped indexes. Blocking.
    pub fn remove_unused_graphs(&self) -> io::Result<()> {
        let Some(dir) = self.graph_dir.get() else { return Ok(()) };
        let _writing = dir.writing.lock();
        let mut unused: HashSet<_> = dir
            .files
            .list(&dir.path)?
            .into_iter()
            .map(|(name, _)| name)
            .filter(|name| name.ends_with(SUFFIX))
            .collect();
        if !unused.is_empty() {
            for graph in self.registry.load_full().all.iter().flat_map(|index| index.graph_summaries()) {
                unused.remove(&graph.file_name);
            }
        }
        unused.iter().try_for_each(|name| dir.files.remove(&dir.path.join(name)))
    }
}
