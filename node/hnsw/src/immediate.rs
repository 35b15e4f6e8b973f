//! Links and removes a vector at once, for a caller that does no background work. It must not use [`Graph::remove`].

use crate::vertices::digest;
use crate::{Graph, Query, StoredLinks, VertexId};
use capstan_node_datatype::memory::Relocator;

/// The number of a removed vertex's neighbours among which each of the others chooses a new link.
const REPLACEMENT_CANDIDATES: usize = 8;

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

    /// Frees the linked vertex `id`, and links its neighbours to each other. The few other vertices that link to it keep
    /// a dangling link.
    pub fn remove_now(&mut self, id: VertexId) {
        let layers =
            Vec::from_iter((0..=self.top_layer(id)).map(|layer| Vec::from_iter(self.neighbours(id, layer))));
        self.vertices.mark_removed(id, 0);
        self.vertices.free(id);
        if self.entry() == Some(id) {
            self.choose_entry();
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

    /// Stops waiting for such vectors.
    pub fn forget_absent(&mut self) {
        for id in self.vertices.absent() {
            self.vertices.mark_removed(id, 0);
            self.vertices.free(id);
        }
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
