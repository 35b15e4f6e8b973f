//! Takes removed vertices out of the graph, and frees them.
//!
//! A vertex does not know which vertices link to it, since that would double the memory of links. So removed vertices
//! accumulate, and one pass over the graph replaces the links to all of them. No new link leads to one of them.

use crate::vertices::{NO_VERTEX, State};
use crate::visited::Visited;
use crate::{Graph, Meter, Stopped, VertexId};
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

/// A sweep starts once there is one removed vertex for this number of linked ones.
const LINKED_PER_REMOVED: usize = 10;
/// With more removed vertices for each linked one, building a new graph is much less work than repairing the old one.
const REMOVED_PER_LINKED_MAX: usize = 8;
/// The vertices that a sweep visits for each vector that is linked. It exceeds [`LINKED_PER_REMOVED`], so that
/// sweeps keep up while vectors are replaced.
const VERTICES_PER_STEP: usize = 16;
const FREED_PER_CALL: usize = 256;
/// The cursor of a sweep that has visited all vertices.
const FINISHED: VertexId = NO_VERTEX;

#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// Wraps around.
    number: u8,
    /// The next vertex that this sweep visits.
    cursor: AtomicU32,
    /// The removed vertices that wait for the next sweep.
    waiting: Vec<VertexId>,
    /// The removed vertices that this sweep unlinks.
    leaving: Vec<VertexId>,
    /// The removed vertices that no search can reach any more.
    unreachable: Vec<VertexId>,
}

impl Clone for Sweep {
    fn clone(&self) -> Self {
        let [waiting, leaving, unreachable] =
            [&self.waiting, &self.leaving, &self.unreachable].map(Vec::clone);
        Self { number: self.number, cursor: self.cursor.load(SeqCst).into(), waiting, leaving, unreachable }
    }
}

impl Sweep {
    /// Starts to unlink the waiting vertices. The previous sweep must have visited all vertices.
    pub(crate) fn start(&mut self) {
        (self.number, self.cursor, self.leaving) =
            (self.next_number(), 0.into(), std::mem::take(&mut self.waiting));
    }

    pub(crate) const fn next_number(&self) -> u8 {
        self.number.wrapping_add(1)
    }

    pub(crate) fn add(&mut self, id: VertexId) {
        self.waiting.push(id);
    }

    pub(crate) const fn is_running(&self) -> bool {
        !self.leaving.is_empty() || !self.unreachable.is_empty()
    }
}

impl Graph {
    /// Frees some of the vertices that a sweep has unlinked, and starts the next sweep if it is due.
    pub fn reclaim(&mut self) {
        if self.is_restoring {
            return;
        }
        let linked = self.linked_count();
        if *self.sweep.cursor.get_mut() == FINISHED {
            self.sweep.unreachable.extend(std::mem::take(&mut self.sweep.leaving));
        }
        if self.sweep.waiting.len() + self.sweep.leaving.len() > REMOVED_PER_LINKED_MAX * linked {
            self.unlink_all();
        }
        let sweep = &mut self.sweep;
        sweep
            .unreachable
            .drain(sweep.unreachable.len().saturating_sub(FREED_PER_CALL)..)
            .for_each(|id| self.vertices.free(id));
        if !sweep.is_running() {
            sweep.unreachable.shrink_to_fit();
            if sweep.waiting.len() * LINKED_PER_REMOVED > linked {
                sweep.start();
            }
        }
        self.pending.truncate(*self.pending_len.get_mut());
        if self.pending.len() <= self.pending.capacity() / 4 {
            self.pending.shrink_to_fit();
        }
    }

    /// Makes every vector pending. Its old links are not read again.
    pub(crate) fn unlink_all(&mut self) {
        *self.entry.get_mut() = NO_VERTEX;
        self.make_all_pending();
        let Sweep { waiting, leaving, unreachable, .. } = &mut self.sweep;
        unreachable.extend([waiting, leaving].into_iter().flat_map(std::mem::take));
    }

    pub(crate) fn make_all_pending(&mut self) {
        for id in 0..self.vertices.end() {
            if self.linked_count() == 0 {
                break;
            }
            if self.vertices[id].state == State::Live && !self.is_pending(id) {
                self.push_pending(id);
            }
        }
    }

    /// Advances the sweep, and returns whether it had vertices left to visit.
    pub(crate) fn sweep_some(&self, meter: Meter<'_>) -> Result<bool, Stopped> {
        let (cursor, end) = (&self.sweep.cursor, self.vertices.end());
        if self.sweep.leaving.is_empty() || cursor.load(SeqCst) == FINISHED {
            return Ok(false);
        }
        for id in (cursor.load(SeqCst)..end).take(VERTICES_PER_STEP) {
            let needs_new_links = self.stays_linked(id) && !self.repair(id, meter)?;
            if needs_new_links {
                self.link(id, meter)?;
            }
            cursor.store(id + 1, SeqCst);
            if needs_new_links {
                // The step stays short, because the caller's writers wait for its end.
                break;
            }
        }
        if cursor.load(SeqCst) >= end {
            if self.entry().is_some_and(|entry| self.is_leaving(entry)) {
                self.choose_entry();
            }
            cursor.store(FINISHED, SeqCst);
        }
        Ok(true)
    }

    pub(crate) fn choose_entry(&self) {
        let highest = (0..self.vertices.end())
            .filter(|id| self.stays_linked(*id))
            .max_by_key(|id| self.vertices[*id].links.len());
        self.entry.store(highest.unwrap_or(NO_VERTEX), SeqCst);
    }

    fn is_leaving(&self, id: VertexId) -> bool {
        self.vertices[id].state == State::Removed(self.sweep.number)
    }

    fn stays_linked(&self, id: VertexId) -> bool {
        self.vertex_in(id, 0).is_some() && !self.is_leaving(id) && !self.is_pending(id)
    }

    /// Replaces the links of `id` to leaving vertices with links to their neighbours. Returns false instead if it
    /// loses half of its links in the bottom layer: it then needs a search for new ones.
    fn repair(&self, id: VertexId, meter: Meter<'_>) -> Result<bool, Stopped> {
        for layer in 0..=self.top_layer(id) {
            let (lost, mut links): (Vec<_>, Vec<_>) = self
                .links(id, layer)
                .partition(|other| self.is_leaving(*other) || self.vertex_in(*other, layer).is_none());
            let kept = links.len();
            if layer == 0 && lost.len() >= kept {
                return Ok(false);
            }
            if lost.is_empty() {
                continue;
            }
            let mut visited = Visited::new(self.vertices.end());
            visited.add(links.iter().copied().chain([id]));
            let beyond = lost.iter().flat_map(|other| self.links(*other, layer));
            let candidates = self.sorted_by_distance(
                id,
                visited.add(beyond.filter(|other| self.vertices[*other].state == State::Live)),
                meter,
            )?;
            self.choose(&mut links, &candidates, kept + lost.len(), meter)?;
            self.set_links(id, layer, &links);
            self.link_back(id, layer, &links[kept..]);
        }
        Ok(true)
    }
}
