//! Changes one entry of the trie, and keeps the summaries above it exact.

use super::{BUCKET_MAX, Branch, Child, Node, Rating, Slot, Trie, position};
use crate::boxed;
use crate::entries::Entries;

/// A branch with fewer entries becomes a bucket again.
const BRANCH_MIN: usize = BUCKET_MAX / 2;

/// A change on its way down the trie.
struct Edit<'a> {
    key: &'a [u8],
    new: Option<Slot>,
    entries: &'a Entries,
    node_bytes: &'a mut usize,
    widths: &'a mut Box<[u8]>,
}

impl Trie {
    /// Adds, replaces or removes the slot of `key`. `entries` must have the entry of every slot in the trie, and that of
    /// an added one.
    pub(crate) fn set(&mut self, key: &[u8], new: Option<Slot>, entries: &Entries) {
        let Self { root, node_bytes, widths } = self;
        Edit { key, new, entries, node_bytes, widths }.apply(root, 0);
    }
}

impl Edit<'_> {
    /// Changes `node`, whose keys share `depth` bytes, and returns the previous slot.
    fn apply(&mut self, node: &mut Node, depth: usize) -> Option<Slot> {
        *self.node_bytes -= node.own_bytes();
        let old = match node {
            Node::Bucket(slots) => {
                let found = position(slots, self.key, self.entries);
                boxed::set(slots, found, self.new)
            }
            Node::Branch(branch) => self.apply_below(branch, depth),
        };
        *self.node_bytes += node.own_bytes();
        self.reshape(node, depth);
        old
    }

    fn apply_below(&mut self, branch: &mut Branch, depth: usize) -> Option<Slot> {
        let edge = *self.key.get(depth)?;
        let index = branch.position(edge).unwrap_or_else(|index| {
            boxed::insert(&mut branch.children, index, Child::new(edge, Node::default()));
            self.note_width(branch, depth);
            index
        });
        let old = self.apply(&mut branch.children[index].node, depth + 1);
        if branch.children[index].node.len() == 0 {
            boxed::remove(&mut branch.children, index);
        } else {
            branch.children[index].summarize();
        }
        branch.len = branch.len + usize::from(self.new.is_some()) - usize::from(old.is_some());
        if let Some(new) = self.new {
            branch.raise_peak(new.rating);
        }
        if let Some(old) = old.filter(|old| self.new.is_none_or(|new| new.rating.weight < old.rating.weight))
        {
            branch.lower_peak(old.rating);
        }
        old
    }

    /// Splits a bucket that is too large, or merges a branch that is too small.
    fn reshape(&mut self, node: &mut Node, depth: usize) {
        let has_right_shape = match node {
            Node::Bucket(slots) => slots.len() <= BUCKET_MAX,
            Node::Branch(branch) => branch.len >= BRANCH_MIN,
        };
        if !has_right_shape {
            let mut keyed = Vec::new();
            node.for_each_slot(|slot| keyed.push((self.entries[slot.id].text().key(), slot)));
            node.walk(&mut |node| *self.node_bytes -= node.own_bytes());
            *node = self.build(&keyed, depth);
            node.walk(&mut |node| *self.node_bytes += node.own_bytes());
        }
    }

    /// Returns a node for slots that are sorted by their keys, which share `depth` bytes.
    fn build(&mut self, keyed: &[(Vec<u8>, Slot)], depth: usize) -> Node {
        if keyed.len() <= BUCKET_MAX {
            return Node::Bucket(keyed.iter().map(|(_, slot)| *slot).collect());
        }
        let mut branch = Box::new(Branch { len: keyed.len(), ..Branch::default() });
        // No key begins with another, so each of them is longer than `depth`.
        for group in keyed.chunk_by(|(left, _), (right, _)| left[depth] == right[depth]) {
            let (child, index) =
                (Child::new(group[0].0[depth], self.build(group, depth + 1)), branch.children.len());
            boxed::insert(&mut branch.children, index, child);
        }
        keyed.iter().for_each(|(_, slot)| branch.raise_peak(slot.rating));
        self.note_width(&branch, depth);
        Node::Branch(branch)
    }

    fn note_width(&mut self, branch: &Branch, depth: usize) {
        if self.widths.len() <= depth {
            *self.widths = (0..=depth).map(|at| self.widths.get(at).copied().unwrap_or(0)).collect();
        }
        // UTF-8 uses fewer than 256 values of a byte.
        self.widths[depth] = self.widths[depth].max(branch.children.len() as u8);
    }
}

impl Child {
    fn new(edge: u8, node: Node) -> Self {
        let mut child = Self { edge, chars_min: 0, weight_max: 0.0, node };
        child.summarize();
        child
    }

    fn summarize(&mut self) {
        (self.chars_min, self.weight_max) =
            self.node.ratings().fold((u8::MAX, f32::NEG_INFINITY), |(chars, weight), rating| {
                (chars.min(rating.chars), weight.max(rating.weight))
            });
    }
}

impl Branch {
    fn peak_position(&self, chars: u8) -> Result<usize, usize> {
        self.peaks.binary_search_by_key(&chars, |peak| peak.chars)
    }

    /// Accounts for an entry that now has `rating`.
    fn raise_peak(&mut self, rating: Rating) {
        match self.peak_position(rating.chars) {
            Ok(index) => self.peaks[index].weight = self.peaks[index].weight.max(rating.weight),
            Err(index) => boxed::insert(&mut self.peaks, index, rating),
        }
    }

    /// Accounts for an entry that no longer has the rating `old`.
    fn lower_peak(&mut self, old: Rating) {
        let found = self.peak_position(old.chars);
        if found.is_ok_and(|index| self.peaks[index].weight > old.weight) {
            return;
        }
        let mut peak: Option<Rating> = None;
        for child in self.children.iter().filter(|child| child.chars_min <= old.chars) {
            if peak.is_none_or(|peak| peak.weight < child.weight_max) {
                let ratings = child.node.ratings().filter(|rating| rating.chars == old.chars);
                peak = ratings.chain(peak).max_by(|left, right| left.weight.total_cmp(&right.weight));
            }
        }
        boxed::set(&mut self.peaks, found, peak);
    }
}
