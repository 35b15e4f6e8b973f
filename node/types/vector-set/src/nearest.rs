//! Finds the elements nearest to a vector, by a walk through the graph or by measuring all of them.

use crate::filter::Filter;
use crate::set::{Element, VectorSet};
use capstan_hnsw::{Neighbour, Query, Stopped, VertexId};
use std::cell::RefCell;
use std::collections::BTreeSet;

/// A walk measures about this number of distances for each vertex that it keeps or expands.
pub(crate) const DISTANCES_PER_VERTEX: usize = 16;
/// A walk gives up after one in this many vertices, because a scan costs less for each.
const VERTICES_PER_WALKED: usize = 4;

pub(crate) struct Search<'a> {
    pub(crate) vector: &'a [u8],
    pub(crate) count: usize,
    /// At least `count`. `None` asks for an exact search.
    pub(crate) ef: Option<usize>,
    pub(crate) filter: Option<&'a Filter>,
    /// The number of vertices after which a filtered walk returns what it has.
    pub(crate) filter_ef: Option<usize>,
}

impl Search<'_> {
    /// Returns elements with their scores, the nearest first.
    pub(crate) fn run<'s>(&self, set: &'s VectorSet) -> Vec<(&'s Element, f64)> {
        set.graph.relink_some();
        let nearest = self.walk(set).unwrap_or_else(|| self.scan(set));
        let elements = nearest.iter().flat_map(|vertex| {
            self.matches_at(set, vertex.id()).map(|element| (element, set.shape.score(vertex.distance())))
        });
        elements.take(self.count).collect()
    }

    fn matches_at<'s>(&self, set: &'s VectorSet, vertex: VertexId) -> impl Iterator<Item = &'s Element> {
        set.elements_at(vertex)
            .filter(|element| self.filter.is_none_or(|filter| filter.matches(&element.attributes)))
    }

    fn wants(&self, set: &VectorSet, vertex: VertexId) -> bool {
        self.filter.is_none() || self.matches_at(set, vertex).next().is_some()
    }

    fn scan(&self, set: &VectorSet) -> Vec<Neighbour> {
        let mut vertices = Vec::from_iter(set.vertices());
        if let Some(tested) = self.tested_max().filter(|tested| *tested < vertices.len()) {
            return self.nearest_of(set, &vertices, tested);
        }
        vertices.retain(|vertex| self.wants(set, *vertex));
        self.nearest_of(set, &vertices, self.count)
    }

    /// Returns the client's limit on the vertices that the filter tests.
    fn tested_max(&self) -> Option<usize> {
        self.ef
            .and(self.filter)
            .and(self.filter_ef)
            .map(|vertices| vertices.saturating_mul(DISTANCES_PER_VERTEX))
    }

    /// Returns `None` if a scan is less work, or is needed to find enough.
    fn walk(&self, set: &VectorSet) -> Option<Vec<Neighbour>> {
        let vertex_count = set.graph.vector_count();
        let ef = self.ef.filter(|ef| *ef < vertex_count / DISTANCES_PER_VERTEX)?;
        let own_budget = vertex_count / VERTICES_PER_WALKED + 2 * ef * DISTANCES_PER_VERTEX;
        let client_budget = self
            .tested_max()
            .map(|tested| tested.max(ef * DISTANCES_PER_VERTEX))
            .filter(|budget| *budget < vertex_count);
        let (found, mut budget) = (RefCell::new(BTreeSet::new()), client_budget.unwrap_or(own_budget));
        let filter = &|vertex| {
            let is_wanted = self.wants(set, vertex);
            if is_wanted && client_budget.is_some() {
                found.borrow_mut().insert(vertex);
            }
            is_wanted
        };
        let meter = &mut |distances| budget.checked_sub(distances).map(|rest| budget = rest).ok_or(Stopped);
        match set.graph.search(&Query { vector: self.vector, ef, radius: None, filter }, meter) {
            Ok(nearest) => (nearest.len() >= ef).then_some(nearest),
            Err(Stopped) => {
                client_budget.map(|_| self.nearest_of(set, &Vec::from_iter(found.take()), self.count))
            }
        }
    }

    fn nearest_of(&self, set: &VectorSet, vertices: &[VertexId], count: usize) -> Vec<Neighbour> {
        let mut nearest = Vec::with_capacity(vertices.len());
        let _ = set.graph.measure(self.vector, vertices, &mut |_| Ok(()), |vertex, distance| {
            nearest.push(Neighbour::new(vertex, distance))
        });
        if nearest.len() > count {
            nearest.select_nth_unstable(count);
            nearest.truncate(count);
        }
        nearest.sort_unstable();
        nearest
    }
}
