//! The table of vertices, by id and by vector.
//!
//! A vertex has its own allocations, so freeing it returns its memory wherever it is in the table. A new vertex takes the
//! lowest free id, which lets the table shrink from its end.

use crate::VertexId;
use capstan_node_datatype::memory::allocation_size;
use foldhash::quality::RandomState;
use hashbrown::HashTable;
use siphasher::sip::SipHasher13;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::ops::{Index, IndexMut};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Ends a list of links that is not full.
pub(crate) const NO_VERTEX: VertexId = VertexId::MAX;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Free,
    Live,
    /// Stored links name its digest, but its vector is not inserted.
    Absent,
    /// Waits for the sweep with this number.
    Removed(u8),
}

#[derive(Debug, Default)]
pub(crate) struct Vertex {
    pub(crate) vector: Box<[u8]>,
    /// The lists of all layers, from the bottom up.
    pub(crate) links: Box<[AtomicU32]>,
    pub(crate) state: State,
    /// The position in the list of pending vertices, for as long as the vertex is there.
    pub(crate) pending_position: u32,
    pub(crate) digest: u64,
}

/// Returns what names a prepared vector in stored links, so it must never change. Unlike with a faster hash, a client
/// cannot construct many vectors with one digest.
pub(crate) fn digest(vector: &[u8]) -> u64 {
    SipHasher13::new().hash(vector)
}

impl Clone for Vertex {
    fn clone(&self) -> Self {
        Self {
            vector: self.vector.clone(),
            links: self.links.iter().map(|cell| cell.load(Relaxed).into()).collect(),
            ..*self
        }
    }
}

impl Vertex {
    fn allocated_bytes(&self) -> usize {
        allocation_size(self.vector.len()) + allocation_size(size_of_val(&*self.links))
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Vertices {
    all: Vec<Vertex>,
    /// The live and the absent vertices.
    by_digest: HashTable<VertexId>,
    live_count: usize,
    hasher: RandomState,
    free: BTreeSet<VertexId>,
    /// The sum of the allocations of the vertices in `by_digest`.
    counted_bytes: usize,
}

impl Vertices {
    pub(crate) const fn live_count(&self) -> usize {
        self.live_count
    }

    pub(crate) fn absent_count(&self) -> usize {
        self.by_digest.len() - self.live_count
    }

    pub(crate) fn absent(&self) -> Vec<VertexId> {
        (0..self.end()).filter(|id| self[*id].state == State::Absent).take(self.absent_count()).collect()
    }

    /// Returns a number above every id.
    pub(crate) const fn end(&self) -> VertexId {
        self.all.len() as VertexId
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.counted_bytes
            + self.all.capacity() * size_of::<Vertex>()
            + self.by_digest.allocation_size()
            + self.free.len() * 2 * size_of::<VertexId>()
    }

    pub(crate) fn find(&self, digest: u64, is_wanted: impl Fn(&Vertex) -> bool) -> Option<VertexId> {
        self.by_digest
            .find(self.hasher.hash_one(digest), |id| self[*id].digest == digest && is_wanted(&self[*id]))
            .copied()
    }

    pub(crate) fn find_or_add_absent(&mut self, digest: u64) -> VertexId {
        self.find(digest, |_| true).unwrap_or_else(|| self.add_absent(digest))
    }

    pub(crate) fn insert(&mut self, digest: u64, vector: Box<[u8]>) -> VertexId {
        let id = self
            .find(digest, |vertex| vertex.state == State::Absent)
            .unwrap_or_else(|| self.add_absent(digest));
        self.live_count += 1;
        self.counted_bytes += allocation_size(vector.len());
        (self[id].vector, self[id].state) = (vector, State::Live);
        id
    }

    /// Gives `id` this number of empty cells for links.
    pub(crate) fn reset_links(&mut self, id: VertexId, cell_count: usize) {
        self.counted_bytes -= self[id].allocated_bytes();
        self[id].links = (0..cell_count).map(|_| NO_VERTEX.into()).collect();
        self.counted_bytes += self[id].allocated_bytes();
    }

    fn add_absent(&mut self, digest: u64) -> VertexId {
        let id = self.free.pop_first().unwrap_or_else(|| {
            if self.all.len() == self.all.capacity() {
                self.all.reserve_exact(self.all.len() / 4 + 1);
            }
            self.all.push(Vertex::default());
            self.end() - 1
        });
        self[id] = Vertex { state: State::Absent, digest, ..Vertex::default() };
        self.by_digest.insert_unique(self.hasher.hash_one(digest), id, |other| {
            self.hasher.hash_one(self.all[*other as usize].digest)
        });
        id
    }

    pub(crate) fn mark_removed(&mut self, id: VertexId, sweep_number: u8) {
        self.live_count -= usize::from(self[id].state == State::Live);
        self[id].state = State::Removed(sweep_number);
        self.counted_bytes -= self[id].allocated_bytes();
        if let Ok(entry) =
            self.by_digest.find_entry(self.hasher.hash_one(self[id].digest), |other| *other == id)
        {
            entry.remove();
        }
        if self.by_digest.len() <= self.by_digest.capacity() / 8 {
            self.by_digest.shrink_to_fit(|other| self.hasher.hash_one(self.all[*other as usize].digest));
        }
    }

    /// Frees a removed vertex.
    pub(crate) fn free(&mut self, id: VertexId) {
        self[id] = Vertex::default();
        self.free.insert(id);
        while self.all.pop_if(|last| last.state == State::Free).is_some() {
            self.free.pop_last();
        }
        if self.all.len() <= self.all.capacity() / 2 {
            self.all.shrink_to_fit();
        }
    }
}

impl Index<VertexId> for Vertices {
    type Output = Vertex;

    #[inline]
    fn index(&self, id: VertexId) -> &Vertex {
        &self.all[id as usize]
    }
}

impl IndexMut<VertexId> for Vertices {
    fn index_mut(&mut self, id: VertexId) -> &mut Vertex {
        &mut self.all[id as usize]
    }
}
