//! Walks the graph towards a vector.

use crate::measure::{BATCH_LEN, Probe};
use crate::vertices::State;
use crate::visited::Visited;
use crate::{Graph, Meter, Stopped, VertexId};
use capstan_distance::prefetch;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

#[derive(Clone, Copy)]
pub struct Query<'a> {
    /// A result of [`capstan_distance::Space::prepare`].
    pub vector: &'a [u8],
    /// The number of nearest vertices to keep, from 1 up. A higher number misses fewer.
    pub ef: usize,
    /// Vertices within this distance are kept even beyond `ef`.
    pub radius: Option<f64>,
    /// Chooses the vertices that may be kept. The walk also passes through the others.
    pub filter: &'a dyn Fn(VertexId) -> bool,
}

/// A vertex, ordered by its distance in single precision and then by its id. One integer compares fastest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Neighbour(i64);

impl Neighbour {
    pub(crate) const FARTHEST: Self = Self(i64::MAX);

    #[inline]
    pub fn new(id: VertexId, distance: f64) -> Self {
        let bits = (distance as f32).to_bits().cast_signed();
        let ordered = if bits < 0 { bits ^ i32::MAX } else { bits };
        Self(i64::from(ordered) << VertexId::BITS | i64::from(id))
    }

    pub const fn distance(self) -> f32 {
        let ordered = (self.0 >> VertexId::BITS) as i32;
        f32::from_bits((if ordered < 0 { ordered ^ i32::MAX } else { ordered }).cast_unsigned())
    }

    pub const fn id(self) -> VertexId {
        self.0 as VertexId
    }
}

/// The vertices that a search keeps.
struct Nearest {
    heap: BinaryHeap<Neighbour>,
    ef: usize,
    radius: Neighbour,
    /// A vertex beyond this is of no interest.
    bound: Neighbour,
}

impl Nearest {
    fn new(query: &Query<'_>) -> Self {
        let radius = query.radius.map_or(Neighbour(i64::MIN), |radius| Neighbour::new(VertexId::MAX, radius));
        Self {
            heap: BinaryHeap::with_capacity(query.ef.min(1024)),
            ef: query.ef,
            radius,
            bound: Neighbour::FARTHEST,
        }
    }

    /// Adds a vertex within the bound.
    #[inline]
    fn add(&mut self, vertex: Neighbour) {
        let is_full = self.heap.len() >= self.ef;
        if let Some(mut farthest) =
            self.heap.peek_mut().filter(|farthest| is_full && **farthest > self.radius)
        {
            *farthest = vertex;
        } else {
            self.heap.push(vertex);
        }
        if let Some(farthest) = self.heap.peek().filter(|_| self.heap.len() >= self.ef) {
            self.bound = self.radius.max(*farthest);
        }
    }

    fn into_sorted(self) -> Vec<Neighbour> {
        let mut vertices = self.heap.into_vec();
        vertices.sort_unstable();
        vertices
    }
}

impl Graph {
    /// Returns the nearest vectors that were found, the nearest first. It misses no pending vector.
    pub fn search(&self, query: &Query<'_>, meter: Meter<'_>) -> Result<Vec<Neighbour>, Stopped> {
        // This is read first, so that a vector that is being linked is in the list or in the graph.
        let pending = self.pending();
        // With stored links, the descent can end at a vertex whose own links are missing. So the entry is a start too.
        let start = self.descend(query.vector, 0, meter)?;
        self.search_layer(query, 0, &Vec::from_iter(start.into_iter().chain(self.entry())), pending, meter)
    }

    /// Walks greedily through the layers above `layer`, and returns the vertex at which to enter that.
    pub(crate) fn descend(
        &self,
        vector: &[u8],
        layer: usize,
        meter: Meter<'_>,
    ) -> Result<Option<VertexId>, Stopped> {
        let Some(entry) = self.entry() else { return Ok(None) };
        let (mut nearest, mut visited) =
            (Neighbour::new(entry, self.distance(vector, entry)), Visited::new(self.vertices.end()));
        let (mut current_layer, mut probe) = (self.top_layer(entry), Probe::new(self, vector));
        while current_layer > layer {
            let before = nearest;
            let ids = visited.add(self.links(nearest.id(), current_layer));
            probe.measure(ids, current_layer, before, meter, |id, distance| {
                if !self.is_pending(id) {
                    nearest = nearest.min(Neighbour::new(id, distance));
                }
            })?;
            current_layer -= usize::from(nearest == before);
        }
        Ok(Some(nearest.id()))
    }

    /// Returns the nearest live vertices among `pending` and those that a walk from `starts` finds, the nearest first.
    pub(crate) fn search_layer(
        &self,
        query: &Query<'_>,
        layer: usize,
        starts: &[VertexId],
        pending: &[VertexId],
        meter: Meter<'_>,
    ) -> Result<Vec<Neighbour>, Stopped> {
        let (mut nearest, mut visited) = (Nearest::new(query), Visited::new(self.vertices.end()));
        let is_wanted = |id: VertexId| self.vertices[id].state == State::Live && (query.filter)(id);
        let (mut frontier, mut probe) = (BinaryHeap::with_capacity(128), Probe::new(self, query.vector));
        let mut ids = visited.add(starts.iter().copied());
        loop {
            probe.measure(ids, layer, nearest.bound, meter, |id, distance| {
                let vertex = Neighbour::new(id, distance);
                if vertex < nearest.bound {
                    prefetch(self.link_cells(id, layer));
                    frontier.push(Reverse(vertex));
                    if is_wanted(id) {
                        nearest.add(vertex);
                    }
                }
            })?;
            match frontier.pop() {
                Some(Reverse(vertex)) if vertex <= nearest.bound => {
                    ids = visited.add(self.links(vertex.id(), layer))
                }
                _ => break,
            }
        }
        for batch in pending.chunks(8 * BATCH_LEN) {
            let ids = visited.add(batch.iter().copied().filter(|id| (query.filter)(*id)));
            probe.measure(ids, layer, nearest.bound, meter, |id, distance| {
                let vertex = Neighbour::new(id, distance);
                if vertex < nearest.bound {
                    nearest.add(vertex);
                }
            })?;
        }
        Ok(nearest.into_sorted())
    }
}
