//! The index of a VECTOR field: its distinct vectors, and the records that have each.

use super::id_set::IdSet;
use super::{FieldIndex, Id, Index};
use crate::Document;
use crate::definition::VectorOptions;
use capstan_hnsw::{Graph, Parameters, Stopped, VertexId};
use roaring::RoaringBitmap;
use std::collections::BTreeSet;

#[derive(Debug)]
pub(super) struct VectorIndex {
    /// Has no links in a FLAT field.
    pub(super) graph: Graph,
    /// The records with at least one vector.
    pub(super) records: RoaringBitmap,
    vector_bytes: usize,
    records_by_vertex: Vec<IdSet>,
    /// The sum of those sets' allocations.
    set_bytes: usize,
}

/// Returns the ids of the vectors in a record's `values`.
pub(super) fn vertices_in(values: &[u8]) -> impl Iterator<Item = VertexId> {
    values.as_chunks().0.iter().copied().map(VertexId::from_be_bytes)
}

impl VectorIndex {
    pub(super) fn new(options: VectorOptions) -> Self {
        let parameters =
            options.hnsw.map(|hnsw| Parameters { m: hnsw.m, ef_construction: hnsw.ef_construction });
        Self {
            graph: Graph::new(options.space, parameters),
            records: RoaringBitmap::new(),
            vector_bytes: options.space.vector_bytes(),
            records_by_vertex: Vec::new(),
            set_bytes: 0,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.graph.memory_bytes() + self.records_by_vertex.capacity() * size_of::<IdSet>() + self.set_bytes
    }

    pub(super) fn records_of(&self, vertex: VertexId) -> &IdSet {
        &self.records_by_vertex[vertex as usize]
    }

    /// Returns a record's form of the prepared `vectors`: their distinct ids, big-endian and sorted. New vectors have
    /// no record until `update`.
    pub(super) fn assign_ids(&mut self, vectors: &[u8]) -> Vec<u8> {
        let mut vertices = Vec::from_iter(
            vectors.chunks_exact(self.vector_bytes).map(|vector| self.graph.insert(vector).to_be_bytes()),
        );
        vertices.sort_unstable();
        vertices.dedup();
        vertices.into_flattened()
    }

    /// Returns whether a record's `values` are the ids of the prepared `vectors`.
    pub(super) fn stands_for(&self, values: &[u8], vectors: &[u8]) -> bool {
        let vertices = vectors.chunks_exact(self.vector_bytes).map(|vector| self.graph.find(vector));
        vertices_in(values).map(Some).eq(BTreeSet::from_iter(vertices))
    }

    /// Moves `record` from the vectors in `old` to those in `new`, and drops the vectors that no record has left.
    pub(super) fn update(&mut self, record: Id, old: &[u8], new: &[u8]) {
        for vertex in vertices_in(new) {
            self.change_records(vertex, |records| records.insert(record));
        }
        for vertex in
            vertices_in(old).filter(|vertex| new.as_chunks().0.binary_search(&vertex.to_be_bytes()).is_err())
        {
            if self.change_records(vertex, |records| records.remove(record)) == 0 {
                self.graph.remove(vertex);
            }
        }
        if new.is_empty() {
            self.records.remove(record)
        } else {
            self.records.insert(record)
        };
        while self.records_by_vertex.pop_if(|records| records.len() == 0).is_some() {}
        if self.records_by_vertex.len() <= self.records_by_vertex.capacity() / 4 {
            self.records_by_vertex.shrink_to_fit();
        }
    }

    /// Changes the set of `vertex`, and returns its new length.
    fn change_records(&mut self, vertex: VertexId, change: impl FnOnce(&mut IdSet)) -> usize {
        self.records_by_vertex
            .resize_with(self.records_by_vertex.len().max(vertex as usize + 1), IdSet::default);
        let records = &mut self.records_by_vertex[vertex as usize];
        self.set_bytes -= records.memory_bytes();
        change(records);
        self.set_bytes += records.memory_bytes();
        records.len()
    }
}

/// The background work of HNSW fields. Searches are right without it, but slower.
impl Index {
    /// Returns the number of vectors that wait to be linked into a graph.
    pub fn pending_vectors(&self) -> usize {
        self.graphs().map(Graph::queue_len).sum()
    }

    /// Returns how many vectors of `document` would become pending.
    pub fn count_new_vectors(&self, document: &Document) -> usize {
        let fields = self.fields.iter().zip(&document.fields);
        let with_graph = fields.filter_map(|(index, field)| {
            Some((index.vectors().filter(|index| index.graph.has_links())?, &field.values))
        });
        with_graph
            .flat_map(|(index, vectors)| {
                vectors.chunks_exact(index.vector_bytes).filter(|vector| index.graph.find(vector).is_none())
            })
            .count()
    }

    /// Returns whether [`Self::advance_graphs`] or [`Self::reclaim_vectors`] has work.
    pub fn has_graph_work(&self) -> bool {
        self.graphs().any(Graph::has_work)
    }

    /// Links a pending vector of each field, and routes around some removed ones. It may run beside searches.
    /// Returns whether there was such work, even if `should_stop` has ended it early.
    pub fn advance_graphs(&self, should_stop: &dyn Fn() -> bool) -> bool {
        // An ordinary step ends within this number of distances. If it could be stopped, a busy index might link nothing.
        const UNINTERRUPTED_DISTANCES: usize = 20_000;
        let (mut distances, mut had_work) = (0, false);
        let meter = &mut |more| {
            distances += more;
            if distances > UNINTERRUPTED_DISTANCES && should_stop() { Err(Stopped) } else { Ok(()) }
        };
        for graph in self.graphs() {
            had_work |= graph.build_step(meter).unwrap_or(true);
        }
        had_work
    }

    /// Frees some of the removed vectors that no graph needs any more.
    pub fn reclaim_vectors(&mut self) {
        self.graphs_mut().for_each(Graph::reclaim);
    }

    /// Like [`Self::graphs`]. The caller must not insert or remove vectors.
    pub fn graphs_mut(&mut self) -> impl Iterator<Item = &mut Graph> {
        self.fields.iter_mut().filter_map(|field| {
            if let FieldIndex::Vectors(vectors) = field { Some(&mut vectors.graph) } else { None }
        })
    }

    /// Returns the graph of each VECTOR field.
    pub fn graphs(&self) -> impl Iterator<Item = &Graph> {
        self.fields.iter().filter_map(FieldIndex::vectors).map(|vectors| &vectors.graph)
    }
}
