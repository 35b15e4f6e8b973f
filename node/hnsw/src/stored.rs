//! The stored form of links, with which another graph gets them without a search.
//!
//! Ids differ between graphs, so a link names the digest of a vector. If the reader lacks that vector, an *absent*
//! vertex stands for it until it is inserted. Vertices can thus be copied in any order while the original changes.
//! Wrong links cost recall, and nothing else.

use crate::vertices::State;
use crate::{Graph, LAYERS_MAX, VertexId};
use std::sync::atomic::Ordering::Relaxed;

/// Restored links are dropped if there are fewer linked vertices than this for each one whose vector is gone. Walks would
/// miss too much until the sweep ends.
const LINKED_PER_ABSENT_MIN: usize = 3;

/// The links of one vertex: the number of layers (u8), and for each from the bottom up a count (u16) and that many digests
/// (u64). Numbers are little-endian. In a copy, a pending vertex ends its bottom layer with a link to itself, which every
/// release drops.
#[derive(Debug, Clone, Copy)]
pub struct StoredLinks<'a>(&'a [u8]);

fn take_layer<'a>(input: &mut &'a [u8]) -> Option<&'a [[u8; 8]]> {
    let count = u16::from_le_bytes(*input.split_off(..2)?.first_chunk()?);
    Some(input.split_off(..usize::from(count) * 8)?.as_chunks().0)
}

impl<'a> StoredLinks<'a> {
    /// Takes links from the start of `input`.
    pub fn take(input: &mut &'a [u8]) -> Option<Self> {
        let (layer_count, mut rest) =
            input.split_first().filter(|(count, _)| (1..=LAYERS_MAX).contains(&usize::from(**count)))?;
        (0..*layer_count).try_for_each(|_| take_layer(&mut rest).map(drop))?;
        input.split_off(..input.len() - rest.len()).map(Self)
    }

    pub const fn top_layer(self) -> usize {
        self.0[0] as usize - 1
    }

    pub const fn bytes(self) -> &'a [u8] {
        self.0
    }
}

impl Graph {
    /// Appends the links of `id` to `out`, and returns them.
    pub fn write_links<'a>(&self, id: VertexId, out: &'a mut Vec<u8>) -> StoredLinks<'a> {
        self.write_layers((0..=self.top_layer(id)).map(|layer| self.links(id, layer)), out)
    }

    /// Like [`Self::write_links`], and also records whether `id` is pending, for [`Self::adopt_copied_links`].
    pub fn write_copied_links<'a>(&self, id: VertexId, out: &'a mut Vec<u8>) -> StoredLinks<'a> {
        let marker = |layer| (layer == 0 && self.is_pending(id)).then_some(id);
        self.write_layers(
            (0..=self.top_layer(id)).map(|layer| self.links(id, layer).chain(marker(layer))),
            out,
        )
    }

    /// Like [`Self::adopt_stored_links`], but `id` stays pending if it was so in the original.
    pub fn adopt_copied_links(&mut self, id: VertexId, links: StoredLinks<'_>) {
        self.adopt_stored_links(id, links);
        let last_link = take_layer(&mut &links.0[1..]).and_then(<[_]>::last);
        if last_link == Some(&self.vertices[id].digest.to_le_bytes()) {
            self.make_pending(id);
        }
    }

    pub(crate) fn write_layers<'a>(
        &self,
        layers: impl Iterator<Item = impl IntoIterator<Item = VertexId>>,
        out: &'a mut Vec<u8>,
    ) -> StoredLinks<'a> {
        let start = out.len();
        out.push(0);
        for links in layers {
            let (count_offset, mut count) = (out.len(), 0u16);
            out.extend([0; 2]);
            for vertex in
                links.into_iter().map(|id| &self.vertices[id]).filter(|vertex| vertex.state != State::Free)
            {
                out.extend_from_slice(&vertex.digest.to_le_bytes());
                count += 1;
            }
            out[count_offset..][..2].copy_from_slice(&count.to_le_bytes());
            out[start] += 1;
        }
        StoredLinks(&out[start..])
    }

    /// Gives `id` these links, which ends its being pending. No other vertex changes.
    pub fn adopt_stored_links(&mut self, id: VertexId, links: StoredLinks<'_>) {
        let mut input = &links.0[1..];
        let layers = Vec::from_iter(std::iter::from_fn(|| take_layer(&mut input)).map(|digests| {
            Vec::from_iter(
                digests
                    .iter()
                    .take(2 * self.m)
                    .map(|digest| self.vertices.find_or_add_absent(u64::from_le_bytes(*digest))),
            )
        }));
        self.adopt_links(id, &layers);
    }

    /// Like [`Self::adopt_stored_links`], with a list for each layer, from the bottom up. Links that do not fit are dropped.
    pub fn adopt_links(&mut self, id: VertexId, layers: &[Vec<VertexId>]) {
        self.take_from_pending(id);
        self.vertices.reset_links(id, (layers.len().clamp(1, LAYERS_MAX) + 1) * self.m);
        let mut distinct = Vec::with_capacity(2 * self.m);
        for (layer, links) in layers.iter().enumerate() {
            distinct.clear();
            for other in links {
                if distinct.len() < 2 * self.m && *other != id && !distinct.contains(other) {
                    distinct.push(*other);
                }
            }
            self.set_links(id, layer, &distinct);
        }
        if self.vertices[id].state == State::Live
            && self.entry().is_none_or(|entry| self.top_layer(entry) < self.top_layer(id))
        {
            *self.entry.get_mut() = id;
        }
    }

    /// Returns a number that is equal for graphs that can use each other's links.
    pub fn signature(&self) -> u64 {
        let space = self.kernel.space();
        let numbers = [
            space.element_type as usize,
            space.dimensions,
            space.metric as usize,
            self.m,
            self.ef_construction,
        ];
        crate::vertices::digest(numbers.map(|number| (number as u64).to_le_bytes()).as_flattened())
    }

    /// Returns how many vectors have been linked by a search, or removed after that.
    pub fn change_count(&self) -> usize {
        self.change_count.load(Relaxed)
    }

    /// Appends the digest and the links of some vertices, starting at `from`, until `out` has about `bytes`. Returns the
    /// vertex at which to continue.
    pub fn save(&self, from: VertexId, bytes: usize, out: &mut Vec<u8>) -> Option<VertexId> {
        for id in from..self.vertices.end() {
            // The second condition bounds the time for vertices that are not saved.
            if out.len() >= bytes || (id - from) as usize >= bytes {
                return Some(id);
            }
            let vertex = &self.vertices[id];
            let was_inserted_again = matches!(vertex.state, State::Removed(_))
                && self.vertices.find(vertex.digest, |_| true).is_some();
            if !vertex.links.is_empty() && !self.is_pending(id) && !was_inserted_again {
                out.extend_from_slice(&vertex.digest.to_le_bytes());
                self.write_links(id, out);
            }
        }
        None
    }

    /// Gives pending vectors the links in a result of [`Self::save`], or returns `None` if that is malformed. The graph
    /// must not have linked a vector yet, and must not be built or searched until [`Self::finish_restoring`].
    pub fn restore(&mut self, mut saved: &[u8]) -> Option<()> {
        self.is_restoring = true;
        while !saved.is_empty() {
            let digest = u64::from_le_bytes(*saved.split_off(..8)?.first_chunk()?);
            let (links, id) = (StoredLinks::take(&mut saved)?, self.vertices.find_or_add_absent(digest));
            self.adopt_stored_links(id, links);
        }
        Some(())
    }

    /// Starts a sweep around the saved vertices whose vectors are gone. If those are many, all vectors are pending again.
    pub fn finish_restoring(&mut self) {
        self.is_restoring = false;
        let absent = self.vertices.absent();
        for id in &absent {
            self.vertices.mark_removed(*id, self.sweep.next_number());
            self.sweep.add(*id);
        }
        *self.change_count.get_mut() += absent.len();
        if absent.len() * LINKED_PER_ABSENT_MIN > self.linked_count() {
            self.unlink_all();
        }
        self.sweep.start();
    }

    /// Makes all vectors pending again, because only a part of the links could be restored.
    pub fn abandon_restoring(&mut self) {
        self.finish_restoring();
        self.unlink_all();
    }
}
