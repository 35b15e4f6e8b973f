//! A set of vectors with a hierarchical navigable small world graph (HNSW, by Malkov and Yashunin), for approximate
//! nearest neighbours.
//!
//! Inserting and removing measure no distance. A new vector is *pending*, and searches compare it directly. A removed
//! one stays as a waypoint. [`Graph::build_step`] later links the first kind, and *sweeps* the graph to route around the
//! second, which is then freed. Links are atomic, so that work runs beside searches.
//!
//! Equal vectors are one vertex, because many copies would link only to each other and trap a search.
//!
//! The same calls give the same graph. The crate starts no thread and reads no clock. It is internal to Capstan and
//! has no stable API.
#![forbid(unsafe_code)]

mod link;
mod search;
mod sweep;
#[cfg(test)]
mod tests;
mod vertices;
mod visited;

pub use search::{Neighbour, Query};

use capstan_distance::{Kernel, Space};
use parking_lot::Mutex;
use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::SeqCst};
use sweep::Sweep;
use vertices::{NO_VERTEX, Vertices};

/// Identifies a vector until it is removed. Ids are small, and are reused.
pub type VertexId = u32;

/// Is called with a number of distances that are about to be measured, and may stop the work.
pub type Meter<'a> = &'a mut dyn FnMut(usize) -> Result<(), Stopped>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopped;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parameters {
    /// The most links of a vertex in a layer, from 2 up. The bottom layer has twice as many.
    pub m: usize,
    /// The number of near vertices among which those links are chosen.
    pub ef_construction: usize,
}

#[derive(Debug)]
pub struct Graph {
    kernel: Kernel,
    /// Zero if the vectors are never linked.
    m: usize,
    ef_construction: usize,
    vertices: Vertices,
    /// A vertex of the top layer, where searches start.
    entry: AtomicU32,
    /// The first `pending_len` are pending. The last of those is linked next.
    pending: Vec<VertexId>,
    pending_len: AtomicUsize,
    sweep: Sweep,
    /// The number of insertions so far, which seeds a new vertex's top layer.
    insertions: u64,
    /// Held while links change.
    building: Mutex<()>,
}

impl Graph {
    /// Creates an empty graph. Without `parameters` its vectors stay pending, and need no memory for links.
    pub fn new(space: Space, parameters: Option<Parameters>) -> Self {
        let m = parameters.map_or(0, |parameters| parameters.m.max(2));
        Self {
            kernel: Kernel::new(space),
            m,
            ef_construction: parameters.map_or(0, |parameters| parameters.ef_construction.max(m)),
            vertices: Vertices::default(),
            entry: AtomicU32::new(NO_VERTEX),
            pending: Vec::new(),
            pending_len: AtomicUsize::new(0),
            sweep: Sweep::default(),
            insertions: 0,
            building: Mutex::new(()),
        }
    }

    /// Returns whether the graph was created with [`Parameters`].
    pub const fn has_links(&self) -> bool {
        self.m > 0
    }

    pub fn vector_count(&self) -> usize {
        self.vertices.live_count()
    }

    pub fn linked_count(&self) -> usize {
        self.vector_count() - self.pending().len()
    }

    /// Returns the number of vectors that wait for [`Self::build_step`].
    pub fn queue_len(&self) -> usize {
        if self.has_links() { self.pending().len() } else { 0 }
    }

    /// Returns whether [`Self::build_step`] or [`Self::reclaim`] has work.
    pub fn has_work(&self) -> bool {
        self.queue_len() > 0 || self.sweep.is_running()
    }

    /// Returns the memory, apart from that of removed vectors which a sweep will free.
    pub fn memory_bytes(&self) -> usize {
        self.vertices.memory_bytes() + self.pending.capacity() * size_of::<VertexId>()
    }

    pub fn find(&self, vector: &[u8]) -> Option<VertexId> {
        self.vertices.find(vector)
    }

    /// Returns the id of the prepared `vector`, which is added unless the graph has it.
    pub fn insert(&mut self, vector: &[u8]) -> VertexId {
        self.find(vector).unwrap_or_else(|| {
            let link_count = (2 + self.draw_top_layer()) * self.m;
            let id = self.vertices.insert(vector, link_count);
            self.push_pending(id);
            id
        })
    }

    /// Removes the vector `id`, which must be in the graph.
    pub fn remove(&mut self, id: VertexId) {
        self.vertices.mark_removed(id, self.sweep.next_number());
        if self.is_pending(id) {
            let (position, len) = (self.vertices[id].pending_position, self.pending_len.get_mut());
            *len -= 1;
            let last = self.pending[*len];
            (self.pending[position as usize], self.vertices[last].pending_position) = (last, position);
            self.vertices.free(id);
        } else {
            self.sweep.add(id);
        }
        self.reclaim();
    }

    /// Links one pending vector, and advances the sweep. Returns whether there was such work. A stopped step leaves
    /// the graph valid.
    pub fn build_step(&self, meter: Meter<'_>) -> Result<bool, Stopped> {
        let _building = self.building.lock();
        let next = self.pending()[..self.queue_len()].last();
        if let Some(id) = next {
            self.link(*id, meter)?;
            self.pending_len.fetch_sub(1, SeqCst);
        }
        Ok(self.sweep_some(meter)? || next.is_some())
    }

    /// Each layer has one in `m` vertices of the layer below.
    fn draw_top_layer(&mut self) -> usize {
        self.insertions += 1;
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.insertions);
        (u64::MAX / hasher.finish().max(1)).checked_ilog(self.m as u64).unwrap_or(0) as usize
    }

    fn pending(&self) -> &[VertexId] {
        &self.pending[..self.pending_len.load(SeqCst)]
    }

    fn is_pending(&self, id: VertexId) -> bool {
        self.pending().get(self.vertices[id].pending_position as usize) == Some(&id)
    }

    fn push_pending(&mut self, id: VertexId) {
        let len = self.pending_len.get_mut();
        self.pending.truncate(*len);
        self.pending.push(id);
        self.vertices[id].pending_position = *len as u32;
        *len += 1;
    }

    fn entry(&self) -> Option<VertexId> {
        Some(self.entry.load(SeqCst)).filter(|id| *id != NO_VERTEX)
    }
}
