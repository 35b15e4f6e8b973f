//! A set of vectors with a hierarchical navigable small world graph (HNSW, by Malkov and Yashunin), for approximate
//! nearest neighbours.
//!
//! Inserting and removing measure no distance. A new vector is *pending*, and searches compare it directly. A removed
//! one stays as a waypoint. [`Graph::build_step`] later links the first kind, and *sweeps* the graph to route around the
//! second, which is then freed. Links are atomic, so that work runs beside searches. A caller without background work uses
//! [`Graph::plan_links`] and [`Graph::remove_now`] instead.
//!
//! Equal vectors are one vertex, because many copies would link only to each other and trap a search.
//!
//! The same calls give the same graph. The crate starts no thread and reads no clock. It is internal to Capstan and
//! has no stable API.
#![forbid(unsafe_code)]

mod immediate;
mod link;
mod measure;
mod search;
mod stored;
mod sweep;
#[cfg(test)]
mod tests;
mod vertices;
mod visited;

pub use search::{Neighbour, Query};
pub use stored::StoredLinks;

use capstan_distance::{Kernel, Space, SplitKernel};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::SeqCst};
use sweep::Sweep;
use vertices::{NO_VERTEX, Vertices, digest};

/// The most layers of a graph. Redis has the same limit for a vector set.
pub const LAYERS_MAX: usize = 17;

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
    /// Replaces `kernel` if the vertices hold split vectors.
    split: Option<SplitKernel>,
    /// The greatest Euclidean length of a split vector so far.
    length_max: f64,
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
    is_restoring: bool,
    change_count: AtomicUsize,
    /// Held while links change.
    building: Mutex<()>,
}

impl Clone for Graph {
    fn clone(&self) -> Self {
        let _building = self.building.lock();
        Self {
            vertices: self.vertices.clone(),
            entry: self.entry.load(SeqCst).into(),
            pending: self.pending.clone(),
            pending_len: self.pending().len().into(),
            sweep: self.sweep.clone(),
            change_count: self.change_count().into(),
            building: Mutex::new(()),
            ..*self
        }
    }
}

impl Graph {
    /// Creates an empty graph. Without `parameters` its vectors stay pending, and need no memory for links.
    pub fn new(space: Space, parameters: Option<Parameters>) -> Self {
        let m = parameters.map_or(0, |parameters| parameters.m.max(2));
        Self {
            kernel: Kernel::new(space),
            split: parameters.and(SplitKernel::new(space)),
            length_max: 0.0,
            m,
            ef_construction: parameters.map_or(0, |parameters| parameters.ef_construction.max(m)),
            vertices: Vertices::default(),
            entry: AtomicU32::new(NO_VERTEX),
            pending: Vec::new(),
            pending_len: AtomicUsize::new(0),
            sweep: Sweep::default(),
            is_restoring: false,
            change_count: AtomicUsize::new(0),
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

    /// Returns whether [`Self::search`] has links to follow.
    pub fn is_walkable(&self) -> bool {
        self.linked_count() > 0 && !self.is_restoring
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
        self.vertices.find(digest(vector), |vertex| *vertex.vector == *self.form_in_vertex(vector))
    }

    /// Returns the id of the prepared `vector`, which is added unless the graph has it.
    pub fn insert(&mut self, vector: &[u8]) -> VertexId {
        let (digest, form) = (digest(vector), self.form_in_vertex(vector));
        self.vertices.find(digest, |vertex| *vertex.vector == *form).unwrap_or_else(|| {
            self.length_max = self.split.map_or(0.0, |split| split.length(vector).max(self.length_max));
            let id = self.vertices.insert(digest, form.into());
            self.vertices.reset_links(id, (2 + self.draw_top_layer(digest)) * self.m);
            self.push_pending(id);
            id
        })
    }

    /// Removes the vector `id`, which must be in the graph.
    pub fn remove(&mut self, id: VertexId) {
        self.vertices.mark_removed(id, self.sweep.next_number());
        if self.take_from_pending(id) {
            self.vertices.free(id);
        } else {
            self.sweep.add(id);
            *self.change_count.get_mut() += 1;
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
            self.change_count.fetch_add(1, SeqCst);
        }
        Ok(self.sweep_some(meter)? || next.is_some())
    }

    /// Each layer has one in `m` vertices of the layer below.
    fn draw_top_layer(&self, digest: u64) -> usize {
        ((u64::MAX / digest.max(1)).checked_ilog(self.m as u64).unwrap_or(0) as usize).min(LAYERS_MAX - 1)
    }

    fn pending(&self) -> &[VertexId] {
        &self.pending[..self.pending_len.load(SeqCst)]
    }

    pub fn is_pending(&self, id: VertexId) -> bool {
        self.pending().get(self.vertices[id].pending_position as usize) == Some(&id)
    }

    fn push_pending(&mut self, id: VertexId) {
        let len = self.pending_len.get_mut();
        self.pending.truncate(*len);
        self.pending.push(id);
        self.vertices[id].pending_position = *len as u32;
        *len += 1;
    }

    /// Returns whether `id` was pending.
    fn take_from_pending(&mut self, id: VertexId) -> bool {
        let is_pending = self.is_pending(id);
        if is_pending {
            let (position, len) = (self.vertices[id].pending_position, self.pending_len.get_mut());
            *len -= 1;
            let last = self.pending[*len];
            (self.pending[position as usize], self.vertices[last].pending_position) = (last, position);
        }
        is_pending
    }

    /// Returns a vertex of the top layer.
    pub fn entry(&self) -> Option<VertexId> {
        Some(self.entry.load(SeqCst)).filter(|id| *id != NO_VERTEX)
    }
}
