//! Links and removes a vector at once, for a caller that does no background work. It must not use [`Graph::remove`].
//!
//! Only vertices that have lost links in a copy stay pending. Linking them all at once could take minutes, so the
//! caller spreads that over its next commands.

use crate::vertices::{NO_VERTEX, digest};
use crate::{Graph, Query, StoredLinks, VertexId};
use capstan_node_datatype::memory::Relocator;

/// The number of a removed vertex's neighbours among which each of the others chooses a new link.
const REPLACEMENT_CANDIDATES: usize = 8;
/// A vertex is linked again if it loses one in this many of its links.
const LINKS_PER_LOST: usize = 3;
/// Linking a vertex takes about as long as measuring this number of pending ones.
const PENDING_PER_RELINKED: usize = 1024;

impl Graph {
    /// Draws the top layer of a new vertex from `seed`.
    pub fn top_layer_for(&self, seed: &[u8]) -> usize {
        self.draw_top_layer(digest(seed))
    }

    /// Appends to `out` the links for the vector of `query`, which need not be in the graph, and returns them.
    pub fn plan_links<'a>(
        &self,
        query: &Query<'_>,
        top_layer: usize,
        out: &'a mut Vec<u8>,
    ) -> StoredLinks<'a> {
        let layers = self.find_links(query, top_layer, &mut |_| Ok(()));
        self.write_layers(layers.unwrap_or_else(|_| vec![Vec::new()]).into_iter(), out)
    }

    /// Links the neighbours of `id` to it.
    pub fn add_back_links(&mut self, id: VertexId) {
        (0..=self.top_layer(id))
            .for_each(|layer| self.link_back(id, layer, &Vec::from_iter(self.neighbours(id, layer))));
    }

    /// Frees the vertex `id`, and links its neighbours to each other. The few other vertices that link to it keep
    /// a dangling link.
    pub fn remove_now(&mut self, id: VertexId) {
        let layers =
            Vec::from_iter((0..=self.top_layer(id)).map(|layer| Vec::from_iter(self.neighbours(id, layer))));
        self.take_from_pending(id);
        self.vertices.mark_removed(id, 0);
        self.vertices.free(id);
        if self.entry() == Some(id) {
            // A pending vertex still has its old links, so walks can start there.
            let live = (0..self.vertices.end()).filter(|other| self.vertex_in(*other, 0).is_some());
            *self.entry.get_mut() = live.max_by_key(|other| self.top_layer(*other)).unwrap_or(NO_VERTEX);
        }
        for (layer, neighbours) in layers.iter().enumerate() {
            for &neighbour in neighbours {
                let (absent, mut links) =
                    (self.absent_links(neighbour, layer), Vec::from_iter(self.neighbours(neighbour, layer)));
                let others = Vec::from_iter(
                    neighbours.iter().copied().filter(|other| *other != neighbour && !links.contains(other)),
                );
                let mut candidates =
                    self.sorted_by_distance(neighbour, &others, &mut |_| Ok(())).unwrap_or_default();
                candidates.truncate(REPLACEMENT_CANDIDATES);
                let (kept, room) = (links.len(), self.link_cells(neighbour, layer).len() - absent.len());
                let _ = self.choose(&mut links, &candidates, room.min(kept + 1), &mut |_| Ok(()));
                // Otherwise many removals would thin the graph out.
                if links.len() == kept && kept < room * 5 / 8 {
                    links.extend(candidates.first().map(|nearest| nearest.id()));
                }
                self.set_links(neighbour, layer, &[&links[..], &absent].concat());
                self.link_back(neighbour, layer, &links[kept..]);
            }
        }
    }

    /// Returns whether stored links have named a vector that is not inserted yet.
    pub fn has_absent(&self) -> bool {
        self.vertices.absent_count() > 0
    }

    /// Has the vector `id` linked again. It keeps its links until then.
    pub fn make_pending(&mut self, id: VertexId) {
        if !self.is_pending(id) {
            self.push_pending(id);
        }
    }

    /// Stops waiting for absent vectors. A vertex becomes pending if that takes many of its links, or if it has fewer
    /// than linking gives, as after an earlier copy that lost them.
    pub fn finish_copy(&mut self) {
        let mut is_absent = vec![false; self.vertices.end() as usize];
        let absent = self.vertices.absent();
        absent.iter().for_each(|id| is_absent[*id as usize] = true);
        let (links_min, pending_before) = ((self.m / 2).min(self.vector_count() / 2), self.queue_len());
        for id in 0..self.vertices.end() {
            let links = self.links(id, 0).count();
            let lost = self.links(id, 0).filter(|other| is_absent[*other as usize]).count();
            let is_damaged = links - lost < links_min || lost * LINKS_PER_LOST > links;
            if is_damaged && self.vertex_in(id, 0).is_some() {
                self.make_pending(id);
            }
        }
        // The other vertices may then be cut off from each other.
        if (self.queue_len() - pending_before) * LINKS_PER_LOST > self.vector_count() - pending_before {
            self.make_all_pending();
        }
        for id in absent {
            self.vertices.mark_removed(id, 0);
            self.vertices.free(id);
        }
    }

    /// Links a pending vertex, if there is one. During a copy it waits, because the neighbours may not have arrived.
    pub fn relink_one(&self) {
        let Some(&id) = self.pending().last().filter(|_| !self.has_absent()) else { return };
        let mut old = Vec::from_iter(self.neighbours(id, 0));
        let _ = self.build_step(&mut |_| Ok(()));
        // An old link may be the only one that leads to its vertex.
        old.retain(|other| !self.has_link(id, *other, 0));
        self.set_links(id, 0, &Vec::from_iter(self.links(id, 0).chain(old)));
    }

    /// Links pending vertices for about as long as a search takes to measure them.
    pub fn relink_some(&self) {
        (0..self.queue_len().div_ceil(PENDING_PER_RELINKED)).for_each(|_| self.relink_one());
    }

    /// Passes the allocations of `id` to `relocator`.
    pub fn relocate(&mut self, id: VertexId, relocator: &mut dyn Relocator) {
        let vertex = &mut self.vertices[id];
        let (mut vector, mut links) =
            (std::mem::take(&mut vertex.vector).into_vec(), std::mem::take(&mut vertex.links).into_vec());
        relocator.visit_vec(&mut vector);
        relocator.visit_vec(&mut links);
        (vertex.vector, vertex.links) = (vector.into(), links.into());
    }
}
