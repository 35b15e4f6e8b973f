//! The table of vertices, by id and by vector.
//!
//! A vertex has its own allocations, so freeing it returns its memory wherever it is in the table. A new vertex takes the
//! lowest free id, which lets the table shrink from its end.

use crate::VertexId;
use capstan_node_datatype::memory::allocation_size;
use foldhash::quality::RandomState;
use hashbrown::HashTable;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::ops::{Index, IndexMut};
use std::sync::atomic::AtomicU32;

/// Ends a list of links that is not full.
pub(crate) const NO_VERTEX: VertexId = VertexId::MAX;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Free,
    Live,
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
    /// The hash of `vector`, so that growing the hash table reads no vector.
    hash: u64,
}

impl Vertex {
    fn allocated_bytes(&self) -> usize {
        allocation_size(self.vector.len()) + allocation_size(size_of_val(&*self.links))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Vertices {
    all: Vec<Vertex>,
    live_by_vector: HashTable<VertexId>,
    hasher: RandomState,
    free: BTreeSet<VertexId>,
    /// The sum of the live vertices' allocations.
    live_bytes: usize,
}

impl Vertices {
    pub(crate) fn live_count(&self) -> usize {
        self.live_by_vector.len()
    }

    /// Returns a number above every id.
    pub(crate) const fn end(&self) -> VertexId {
        self.all.len() as VertexId
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.live_bytes + self.all.capacity() * size_of::<Vertex>() + self.live_by_vector.allocation_size()
    }

    pub(crate) fn find(&self, vector: &[u8]) -> Option<VertexId> {
        self.live_by_vector.find(self.hasher.hash_one(vector), |id| *self[*id].vector == *vector).copied()
    }

    pub(crate) fn insert(&mut self, vector: &[u8], link_count: usize) -> VertexId {
        let id = self.free.pop_first().unwrap_or_else(|| {
            if self.all.len() == self.all.capacity() {
                self.all.reserve_exact(self.all.len() / 4 + 1);
            }
            self.all.push(Vertex::default());
            self.end() - 1
        });
        let (hash, links) =
            (self.hasher.hash_one(vector), (0..link_count).map(|_| NO_VERTEX.into()).collect());
        self[id] = Vertex { vector: vector.into(), links, state: State::Live, pending_position: 0, hash };
        self.live_bytes += self[id].allocated_bytes();
        self.live_by_vector.insert_unique(hash, id, |other| self.all[*other as usize].hash);
        id
    }

    pub(crate) fn mark_removed(&mut self, id: VertexId, sweep_number: u8) {
        self[id].state = State::Removed(sweep_number);
        self.live_bytes -= self[id].allocated_bytes();
        if let Ok(entry) = self.live_by_vector.find_entry(self[id].hash, |other| *other == id) {
            entry.remove();
        }
        if self.live_count() <= self.live_by_vector.capacity() / 8 {
            self.live_by_vector.shrink_to_fit(|other| self.all[*other as usize].hash);
        }
    }

    /// Frees a removed vertex that no search can reach.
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
