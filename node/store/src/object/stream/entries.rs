//! The entries of a stream: a deque of nodes with binary search.

use super::Id;
use super::node::{Fields, NODE_ENTRIES_MAX, Node, Record, Records};
use std::collections::VecDeque;

/// Which entries trimming keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// This many of the newest entries (MAXLEN).
    Newest(usize),
    /// The entries from this ID on (MINID).
    From(Id),
}

impl Keep {
    /// Returns whether to trim the oldest entry, `id`, from a stream of `len` entries.
    #[must_use]
    pub fn drops(self, id: Id, len: usize) -> bool {
        match self {
            Self::Newest(count) => len > count,
            Self::From(first) => id < first,
        }
    }
}

/// A stream's entries in ID order, packed into `Node`s. No `Node` is empty, and their ID ranges do not
/// overlap.
#[derive(Debug, Clone, Default)]
pub struct Entries {
    nodes: VecDeque<Node>,
    len: usize,
    /// The bytes allocated by `nodes` for the packed entries.
    bytes: usize,
}

impl Entries {
    pub(super) const fn new() -> Self {
        Self { nodes: VecDeque::new(), len: 0, bytes: 0 }
    }

    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes + self.nodes.capacity() * size_of::<Node>()
    }

    /// Returns the index in `nodes` of the first one that may contain `id` or a higher ID.
    #[inline]
    fn locate(&self, id: Id) -> usize {
        match self.nodes.back() {
            Some(node) if node.last < id => self.nodes.len(),
            Some(node) if node.first <= id => self.nodes.len() - 1,
            Some(_) | None => self.nodes.partition_point(|node| node.last < id),
        }
    }

    /// Iterates upwards from `id`, inclusive.
    pub fn from(&self, id: Id) -> impl Iterator<Item = Record<'_>> + Clone {
        let mut nodes = self.nodes.range(self.locate(id)..);
        let head = nodes.next().map_or_else(Records::default, |node| node.records_from(id));
        head.chain(nodes.flat_map(Node::records))
    }

    /// Iterates downwards from `id`, inclusive.
    pub fn down_from(&self, id: Id) -> impl Iterator<Item = Record<'_>> + Clone {
        let end = self.nodes.partition_point(|node| node.first <= id);
        self.nodes.range(..end).rev().flat_map(move |node| {
            let mut records = Vec::with_capacity(node.len());
            records.extend(node.records().take_while(|record| record.id <= id));
            records.into_iter().rev()
        })
    }

    /// Returns an upper bound on the number of entries between two IDs, without a scan.
    #[must_use]
    pub fn at_most_between(&self, start: Id, end: Id) -> usize {
        ((self.locate(end) + 1).saturating_sub(self.locate(start)) * NODE_ENTRIES_MAX).min(self.len)
    }

    /// Iterates over the entries, grouped by the `Node` that they are packed in.
    pub fn by_node(&self) -> impl ExactSizeIterator<Item = impl Iterator<Item = Record<'_>> + Clone> {
        self.nodes.iter().map(Node::records)
    }

    #[must_use]
    pub fn get(&self, id: Id) -> Option<Record<'_>> {
        self.from(id).next().filter(|record| record.id == id)
    }

    /// Returns the oldest entry.
    #[must_use]
    pub fn first(&self) -> Option<Record<'_>> {
        self.nodes.front()?.records().next()
    }

    /// Returns the newest entry.
    #[must_use]
    pub fn last(&self) -> Option<Record<'_>> {
        self.nodes.back()?.records().last()
    }

    /// Returns the highest ID that trimming would remove and the number of entries removed, or `None` if
    /// there are none. With a `limit`, trimming removes only whole `Node`s, and at most `limit` entries.
    #[must_use]
    pub fn excess(&self, keep: Keep, limit: Option<usize>) -> Option<(Id, usize)> {
        let (mut through, mut count) = (None, 0);
        for node in &self.nodes {
            let goes = keep.drops(node.last, self.len - count - node.len() + 1);
            if goes && limit.is_none_or(|limit| count + node.len() <= limit) {
                (through, count) = (Some(node.last), count + node.len());
                continue;
            }
            for record in node.records() {
                if limit.is_some() || !keep.drops(record.id, self.len - count) {
                    break;
                }
                (through, count) = (Some(record.id), count + 1);
            }
            break;
        }
        through.map(|id| (id, count))
    }

    /// Inserts an entry, or returns `false` if `id` exists. Entries are normally appended; they arrive out of
    /// order only while the stream is being copied from elsewhere.
    #[inline]
    pub(super) fn insert(&mut self, id: Id, fields: Fields<'_>) -> bool {
        let at = self.locate(id);
        if self.nodes.get(at).is_some_and(|node| node.first <= id) {
            return self.insert_within(at, id, fields);
        }
        self.len += 1;
        let mut before = at.checked_sub(1).and_then(|before| self.nodes.get_mut(before));
        if let Some(node) = &mut before {
            let has_room = node.has_room(fields);
            self.bytes -= node.memory();
            if has_room {
                node.push(id, fields)
            } else {
                node.shrink()
            }
            self.bytes += node.memory();
            if has_room {
                return true;
            }
        }
        let node = Node::new(id, fields, before.as_deref());
        self.bytes += node.memory();
        if self.nodes.capacity() == 0 {
            self.nodes.reserve_exact(1);
        }
        self.nodes.insert(at, node);
        true
    }

    /// Rebuilds node `at` with a new entry whose ID is within the node's range.
    #[cold]
    fn insert_within(&mut self, at: usize, id: Id, fields: Fields<'_>) -> bool {
        if self.get(id).is_some() {
            return false;
        }
        let Some(node) = self.take_node(at) else { return false };
        let mut buffer = Vec::new();
        for record in node.records().filter(|record| record.id < id) {
            self.insert(record.id, record.fields(&mut buffer));
        }
        self.insert(id, fields);
        for record in node.records().filter(|record| record.id > id) {
            self.insert(record.id, record.fields(&mut buffer));
        }
        true
    }

    fn take_node(&mut self, at: usize) -> Option<Node> {
        let node = self.nodes.remove(at)?;
        (self.len, self.bytes) = (self.len - node.len(), self.bytes - node.memory());
        if self.nodes.len() < self.nodes.capacity() / 8 {
            self.nodes.shrink_to(2 * self.nodes.len());
        }
        Some(node)
    }

    /// Runs `remove` on node `at`, updates the counts, and drops the node if it is now empty.
    fn reduce(&mut self, at: usize, remove: impl FnOnce(&mut Node)) {
        let Some(node) = self.nodes.get_mut(at) else { return };
        (self.len, self.bytes) = (self.len - node.len(), self.bytes - node.memory());
        remove(node);
        (self.len, self.bytes) = (self.len + node.len(), self.bytes + node.memory());
        if node.len() == 0 {
            self.take_node(at);
        }
    }

    /// Removes an entry, and returns whether it existed.
    pub(super) fn remove(&mut self, id: Id) -> bool {
        let mut was_there = false;
        self.reduce(self.locate(id), |node| was_there = node.remove(id));
        was_there
    }

    /// Removes all entries up to and including `through`, and returns whether there were any.
    pub(super) fn trim(&mut self, through: Id) -> bool {
        let before = self.len;
        while self.nodes.front().is_some_and(|node| node.last <= through) {
            self.take_node(0);
        }
        if let Some(kept) = through.next() {
            self.reduce(0, |node| node.remove_below(kept));
        }
        self.len < before
    }
}
