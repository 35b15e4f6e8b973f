//! Chooses and stores the links of a vertex.
//!
//! One thread changes links while others search. A search may read a list that is half old and half new, and each id
//! in it is still a vertex of that layer.

use crate::vertices::NO_VERTEX;
use crate::{Graph, Meter, Neighbour, Query, Stopped, VertexId};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};

impl Graph {
    pub(crate) fn top_layer(&self, id: VertexId) -> usize {
        self.vertices[id].links.len() / self.m - 2
    }

    #[inline]
    pub(crate) fn link_cells(&self, id: VertexId, layer: usize) -> &[AtomicU32] {
        let start = if layer == 0 { 0 } else { (layer + 1) * self.m };
        &self.vertices[id].links[start..(layer + 2) * self.m]
    }

    #[inline]
    pub(crate) fn links(&self, id: VertexId, layer: usize) -> impl Iterator<Item = VertexId> {
        self.link_cells(id, layer)
            .iter()
            .map(|cell| cell.load(Acquire))
            .take_while(|other| *other != NO_VERTEX)
    }

    pub(crate) fn set_links(&self, id: VertexId, layer: usize, links: &[VertexId]) {
        for (position, cell) in self.link_cells(id, layer).iter().enumerate() {
            cell.store(links.get(position).copied().unwrap_or(NO_VERTEX), Release);
        }
    }

    /// Gives `id` new links in all its layers. It is stopped only before it has changed anything, because nothing
    /// may link to a vertex that stays pending.
    pub(crate) fn link(&self, id: VertexId, meter: Meter<'_>) -> Result<(), Stopped> {
        let (vector, top_layer) = (&self.vertices[id].vector, self.top_layer(id));
        let query = Query { vector, ef: self.ef_construction, radius: None, filter: &|other| other != id };
        let layer_count = self.entry().map_or(0, |entry| self.top_layer(entry) + 1);
        let (mut starts, mut by_layer) =
            (Vec::from_iter(self.descend(vector, top_layer, meter)?), vec![Vec::new(); top_layer + 1]);
        for (layer, links) in by_layer.iter_mut().enumerate().take(layer_count).rev() {
            // The layer above may have had no live vertex.
            starts.extend(self.entry());
            let nearest = self.search_layer(&query, layer, &starts, &[], meter)?;
            self.choose(links, &nearest, self.link_cells(id, layer).len(), meter)?;
            starts = nearest.into_iter().map(Neighbour::id).collect();
        }
        // The vertex gets its links in all layers before a search can reach it in any.
        by_layer.iter().enumerate().for_each(|(layer, links)| self.set_links(id, layer, links));
        by_layer.iter().enumerate().for_each(|(layer, links)| self.link_back(id, layer, links));
        if top_layer >= layer_count {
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
        for candidate in candidates {
            if links.len() >= len_max {
                break;
            }
            meter(links.len())?;
            if !links.iter().any(|linked| self.leads_to(*linked, *candidate)) {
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

    /// Returns whether `candidate` is nearer to `linked` than to the vertex from which it was measured.
    fn leads_to(&self, linked: VertexId, candidate: Neighbour) -> bool {
        Neighbour::new(candidate.id(), self.distance(&self.vertices[linked].vector, candidate.id()))
            < candidate
    }

    /// Returns `ids`, the nearest to the vertex `from` first.
    pub(crate) fn sorted_by_distance(
        &self,
        from: VertexId,
        ids: &[VertexId],
        meter: Meter<'_>,
    ) -> Result<Vec<Neighbour>, Stopped> {
        let mut sorted = Vec::with_capacity(ids.len());
        self.measure(&self.vertices[from].vector, ids, meter, |id, distance| {
            sorted.push(Neighbour::new(id, distance))
        })?;
        sorted.sort_unstable();
        Ok(sorted)
    }

    /// Links each of `neighbours` to `id`. One whose list is full chooses its links again.
    pub(crate) fn link_back(&self, id: VertexId, layer: usize, neighbours: &[VertexId]) {
        for &neighbour in
            neighbours.iter().filter(|neighbour| self.links(**neighbour, layer).all(|other| other != id))
        {
            let cells = self.link_cells(neighbour, layer);
            if let Some(free) = cells.get(self.links(neighbour, layer).count()) {
                free.store(id, Release);
                continue;
            }
            let (ids, mut links) =
                (Vec::from_iter(self.links(neighbour, layer).chain([id])), Vec::with_capacity(cells.len()));
            if let Ok(sorted) = self.sorted_by_distance(neighbour, &ids, &mut |_| Ok(()))
                && self.choose(&mut links, &sorted, cells.len(), &mut |_| Ok(())).is_ok()
            {
                self.set_links(neighbour, layer, &links);
            }
        }
    }
}
