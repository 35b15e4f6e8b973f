//! Chooses and stores the links of a vertex.
//!
//! One thread changes links while others search. A search may read a list that is half old and half new.
//!
//! A link may dangle: after [`Graph::remove_now`] or with stored links, it can lead to an id that has no vector, or is
//! not in that layer. Such a link is skipped.

use crate::vertices::{NO_VERTEX, State, Vertex};
use crate::{Graph, Meter, Neighbour, Query, Stopped, VertexId};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};

impl Graph {
    pub fn top_layer(&self, id: VertexId) -> usize {
        self.vertices[id].links.len() / self.m - 2
    }

    #[inline]
    pub(crate) fn link_cells(&self, id: VertexId, layer: usize) -> &[AtomicU32] {
        let start = if layer == 0 { 0 } else { (layer + 1) * self.m };
        self.vertices[id].links.get(start..(layer + 2) * self.m).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn links(&self, id: VertexId, layer: usize) -> impl Iterator<Item = VertexId> {
        self.link_cells(id, layer)
            .iter()
            .map(|cell| cell.load(Acquire))
            .take_while(|other| *other != NO_VERTEX)
            .filter(|other| *other < self.vertices.end())
    }

    /// Returns the vertex `id`, if it has a vector and is in `layer`.
    #[inline]
    pub(crate) fn vertex_in(&self, id: VertexId, layer: usize) -> Option<&Vertex> {
        Some(&self.vertices[id])
            .filter(|vertex| !vertex.vector.is_empty() && vertex.links.len() >= (layer + 2) * self.m)
    }

    /// Returns the links of `id` that do not dangle.
    pub fn neighbours(&self, id: VertexId, layer: usize) -> impl Iterator<Item = VertexId> {
        self.links(id, layer).filter(move |other| self.vertex_in(*other, layer).is_some())
    }

    /// Returns whether `from` links to `to`.
    pub fn has_link(&self, from: VertexId, to: VertexId, layer: usize) -> bool {
        self.links(from, layer).any(|other| other == to)
    }

    /// Returns the links of `id` that cannot be measured yet, and must be kept.
    pub(crate) fn absent_links(&self, id: VertexId, layer: usize) -> Vec<VertexId> {
        self.links(id, layer).filter(|other| self.vertices[*other].state == State::Absent).collect()
    }

    pub(crate) fn set_links(&self, id: VertexId, layer: usize, links: &[VertexId]) {
        for (position, cell) in self.link_cells(id, layer).iter().enumerate() {
            cell.store(links.get(position).copied().unwrap_or(NO_VERTEX), Release);
        }
    }

    /// Searches the links for a vertex that has the vector of `query`, in each layer up to `top_layer`.
    pub(crate) fn find_links(
        &self,
        query: &Query<'_>,
        top_layer: usize,
        meter: Meter<'_>,
    ) -> Result<Vec<Vec<VertexId>>, Stopped> {
        let layer_count = self.entry().map_or(0, |entry| self.top_layer(entry) + 1);
        let (mut starts, mut by_layer) =
            (Vec::from_iter(self.descend(query.vector, top_layer, meter)?), vec![Vec::new(); top_layer + 1]);
        for (layer, links) in by_layer.iter_mut().enumerate().take(layer_count).rev() {
            // The layer above may have had no live vertex.
            starts.extend(self.entry());
            let nearest = self.search_layer(query, layer, &starts, &[], meter)?;
            self.choose(links, &nearest, if layer == 0 { 2 * self.m } else { self.m }, meter)?;
            starts = nearest.into_iter().map(Neighbour::id).collect();
        }
        Ok(by_layer)
    }

    /// Gives `id` new links in all its layers. It is stopped only before it has changed anything.
    pub(crate) fn link(&self, id: VertexId, meter: Meter<'_>) -> Result<(), Stopped> {
        let (vector, top_layer) = (&self.vector(id), self.top_layer(id));
        let filter = &|other| other != id;
        let by_layer = self.find_links(
            &Query { vector, ef: self.ef_construction, radius: None, filter },
            top_layer,
            meter,
        )?;
        // The vertex gets its links in all layers before a search can reach it in any.
        by_layer.iter().enumerate().for_each(|(layer, links)| self.set_links(id, layer, links));
        by_layer.iter().enumerate().for_each(|(layer, links)| self.link_back(id, layer, links));
        if self.entry().is_none_or(|entry| self.top_layer(entry) < top_layer) {
            self.entry.store(id, SeqCst);
        }
        Ok(())
    }

    /// Extends `links` to at most `len_max` from the sorted `candidates`. It skips a candidate that is nearer to a linked
    /// vertex than to the vertex itself, so that the links lead in different directions.
    pub(crate) fn choose(
        &self,
        links: &mut Vec<VertexId>,
        candidates: &[Neighbour],
        len_max: usize,
        meter: Meter<'_>,
    ) -> Result<(), Stopped> {
        for (position, candidate) in candidates.iter().enumerate() {
            if let Some(next) = candidates.get(position + 1) {
                capstan_distance::prefetch(&self.vertices[next.id()].vector);
            }
            if links.len() >= len_max {
                break;
            }
            meter(links.len())?;
            let vector = self.vector(candidate.id());
            if !links
                .iter()
                .any(|linked| Neighbour::new(candidate.id(), self.distance(&vector, *linked)) < *candidate)
            {
                links.push(candidate.id());
            }
        }
        // A vertex that is near to all, such as a zero vector, would otherwise be their only link, and cannot link back to all.
        for candidate in candidates {
            if links.len() < len_max.min(self.m.div_ceil(2) + 1) && !links.contains(&candidate.id()) {
                links.push(candidate.id());
            }
        }
        Ok(())
    }

    /// Returns `ids`, the nearest to the vertex `from` first.
    pub(crate) fn sorted_by_distance(
        &self,
        from: VertexId,
        ids: &[VertexId],
        meter: Meter<'_>,
    ) -> Result<Vec<Neighbour>, Stopped> {
        let mut sorted = Vec::with_capacity(ids.len());
        self.measure(&self.vector(from), ids, meter, |id, distance| {
            sorted.push(Neighbour::new(id, distance))
        })?;
        sorted.sort_unstable();
        Ok(sorted)
    }

    /// Links each of `neighbours` to `id`. One whose list is full chooses its links again.
    pub(crate) fn link_back(&self, id: VertexId, layer: usize, neighbours: &[VertexId]) {
        for &neighbour in neighbours.iter().filter(|neighbour| !self.has_link(**neighbour, id, layer)) {
            let cells = self.link_cells(neighbour, layer);
            if let Some(free) = cells.iter().find(|cell| cell.load(Acquire) == NO_VERTEX) {
                free.store(id, Release);
                continue;
            }
            let (ids, mut links) = (
                Vec::from_iter(self.neighbours(neighbour, layer).chain([id])),
                Vec::with_capacity(cells.len()),
            );
            let absent = self.absent_links(neighbour, layer);
            if let Ok(sorted) = self.sorted_by_distance(neighbour, &ids, &mut |_| Ok(()))
                && self.choose(&mut links, &sorted, cells.len() - absent.len(), &mut |_| Ok(())).is_ok()
            {
                links.extend(absent);
                self.set_links(neighbour, layer, &links);
            }
        }
    }
}
