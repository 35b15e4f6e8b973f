//! Measures the distances to many vertices, and requests their vectors from memory ahead of that.

use crate::{Graph, Meter, Neighbour, Stopped, VertexId};
use capstan_distance::prefetch;
use std::borrow::Cow;

/// The number of vectors whose first bytes are requested from memory together.
pub(crate) const BATCH_LEN: usize = 32;
const FIRST_BYTES: usize = 64;
/// An estimate requests the vector that comes this many later.
const LOOKAHEAD: usize = 2;
/// How much of the next vector is requested while one is measured. The processor fetches the rest by itself.
const NEXT_VECTOR_BYTES: usize = 2048;

/// Measures from one prepared vector.
pub(crate) struct Probe<'a> {
    graph: &'a Graph,
    vector: &'a [u8],
    length: f64,
    batch: Vec<(VertexId, &'a [u8])>,
}

#[inline]
fn fetch(vector: &[u8], from: usize, to: usize) {
    prefetch(vector.get(from..to.min(vector.len())).unwrap_or_default());
}

impl<'a> Probe<'a> {
    pub(crate) fn new(graph: &'a Graph, vector: &'a [u8]) -> Self {
        let length = graph.split.map_or(0.0, |split| split.length(vector));
        Self { graph, vector, length, batch: Vec::with_capacity(BATCH_LEN) }
    }

    /// Calls `visit` with those of `ids` that are in `layer`. It may leave out the ones beyond `bound`.
    #[inline]
    pub(crate) fn measure(
        &mut self,
        ids: &[VertexId],
        layer: usize,
        bound: Neighbour,
        meter: Meter<'_>,
        mut visit: impl FnMut(VertexId, f64),
    ) -> Result<(), Stopped> {
        let graph = self.graph;
        for ids in ids.chunks(BATCH_LEN) {
            meter(ids.len())?;
            self.batch.clear();
            self.batch.extend(ids.iter().filter_map(|id| Some((*id, &*graph.vertex_in(*id, layer)?.vector))));
            self.batch.iter().for_each(|(_, vector)| fetch(vector, 0, FIRST_BYTES));
            let is_fetched = self.reject_by_estimate(bound);
            for (position, (id, vector)) in self.batch.iter().enumerate() {
                if let Some((_, next)) = self.batch.get(position + 1).filter(|_| !is_fetched) {
                    fetch(next, FIRST_BYTES, NEXT_VECTOR_BYTES);
                }
                visit(*id, graph.distance_to_form(self.vector, vector));
            }
        }
        Ok(())
    }

    /// Drops vectors beyond `bound` from the batch, and requests the rest of the others. Returns false if there are no
    /// estimates.
    fn reject_by_estimate(&mut self, bound: Neighbour) -> bool {
        let Some(split) = self.graph.split.as_ref().filter(|_| bound != Neighbour::FARTHEST) else {
            return false;
        };
        let limit = split.estimate_limit(bound.distance().into(), self.length, self.graph.length_max);
        let (half, mut kept) = (self.vector.len() / 2, 0);
        self.batch
            .iter()
            .take(LOOKAHEAD)
            .for_each(|(_, vector)| fetch(vector, FIRST_BYTES, half.min(NEXT_VECTOR_BYTES)));
        for position in 0..self.batch.len() {
            let (_, upcoming) = self.batch[(position + LOOKAHEAD).min(self.batch.len() - 1)];
            let (id, vector) = self.batch[position];
            if !split.exceeds(self.vector, vector, limit, upcoming) {
                fetch(vector, half, half + NEXT_VECTOR_BYTES);
                self.batch[kept] = (id, vector);
                kept += 1;
            }
        }
        self.batch.truncate(kept);
        true
    }
}

impl Graph {
    /// Calls `visit` with each of `ids` in their order, and with its distance to the prepared `vector`.
    #[inline]
    pub fn measure(
        &self,
        vector: &[u8],
        ids: &[VertexId],
        meter: Meter<'_>,
        visit: impl FnMut(VertexId, f64),
    ) -> Result<(), Stopped> {
        Probe::new(self, vector).measure(ids, 0, Neighbour::FARTHEST, meter, visit)
    }

    #[inline]
    pub fn distance(&self, vector: &[u8], id: VertexId) -> f64 {
        self.distance_to_form(vector, &self.vertices[id].vector)
    }

    /// Returns the prepared vector of `id`.
    pub fn vector(&self, id: VertexId) -> Cow<'_, [u8]> {
        let form = &*self.vertices[id].vector;
        self.split.map_or(form.into(), |split| split.join(form).into())
    }

    pub(crate) fn form_in_vertex<'a>(&self, vector: &'a [u8]) -> Cow<'a, [u8]> {
        self.split.map_or(vector.into(), |split| split.split(vector).into())
    }

    #[inline]
    fn distance_to_form(&self, vector: &[u8], form: &[u8]) -> f64 {
        match &self.split {
            Some(split) => split.distance(vector, form),
            None => self.kernel.distance(vector, form),
        }
    }
}
