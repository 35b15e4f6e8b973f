//! A trie over the bytes of the entries' keys, whose leaves are small sorted buckets.
//!
//! A score depends on an entry's weight and on its length, so each branch knows the highest weight of each length below
//! it. That gives a search the exact best score of any subtree.

mod edit;

use crate::boxed;
use crate::entries::Entries;
use capstan_node_datatype::memory::{Relocator, allocation_size};

/// The maximum number of entries in a bucket.
pub(crate) const BUCKET_MAX: usize = 32;

#[derive(Debug, Clone, Default)]
pub(crate) struct Trie {
    root: Node,
    /// The bytes that the nodes have allocated.
    node_bytes: usize,
    /// For each depth, the most children that a branch there has ever had.
    widths: Box<[u8]>,
}

#[derive(Debug, Clone)]
pub(crate) enum Node {
    /// Entries in the order of their keys. Only the root can be empty.
    Bucket(Box<[Slot]>),
    Branch(Box<Branch>),
}

/// What the score of an entry depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rating {
    pub(crate) weight: f32,
    pub(crate) chars: u8,
}

/// An entry in a bucket.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot {
    pub(crate) id: u32,
    pub(crate) rating: Rating,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Branch {
    /// The children, in the order of their edges.
    pub(crate) children: Box<[Child]>,
    /// The highest weight of each length that occurs below, from the shortest.
    peaks: Box<[Rating]>,
    /// The number of entries below.
    len: usize,
}

#[derive(Debug, Clone)]
pub(crate) struct Child {
    /// The next byte of the keys in `node`.
    pub(crate) edge: u8,
    /// The fewest characters and the highest weight in `node`. They let a search skip it without reading it.
    pub(crate) chars_min: u8,
    pub(crate) weight_max: f32,
    pub(crate) node: Node,
}

impl Default for Node {
    fn default() -> Self {
        Self::Bucket(Box::default())
    }
}

impl Trie {
    pub(crate) const fn root(&self) -> &Node {
        &self.root
    }

    pub(crate) fn memory(&self) -> usize {
        self.node_bytes + boxed::bytes(&self.widths)
    }

    /// Returns the number of the entry with `key`.
    pub(crate) fn find(&self, key: &[u8], entries: &Entries) -> Option<u32> {
        let (mut node, mut edges) = (&self.root, key.iter());
        loop {
            match node {
                Node::Branch(branch) => node = &branch.child(*edges.next()?)?.node,
                Node::Bucket(slots) => return Some(slots[position(slots, key, entries).ok()?].id),
            }
        }
    }

    /// Returns an upper bound of the children and slots of the nodes on any path from the root.
    pub(crate) fn path_width(&self) -> usize {
        self.widths.iter().map(|width| usize::from(*width)).sum::<usize>() + BUCKET_MAX
    }

    /// Returns an upper bound of the number of characters that branch off the path along `edges`, before its end.
    pub(crate) fn turns_along(&self, edges: impl Iterator<Item = u8>) -> usize {
        // Each further byte of a UTF-8 character has 64 values.
        let chars_below = |child: &Child| match child.edge.leading_ones() {
            0 | 1 => 1,
            char_bytes => child.node.len().min(1 << (6 * (char_bytes - 1).min(3))),
        };
        let (mut node, mut turns) = (&self.root, 0);
        for edge in edges {
            let Node::Branch(branch) = node else { break };
            turns += branch.children.iter().map(chars_below).sum::<usize>();
            let Some(child) = branch.child(edge) else { break };
            node = &child.node;
        }
        turns
    }

    /// Visits the nodes whose first entry is `id`, which has `key`. Doing so for all entries visits each node once.
    pub(crate) fn relocate(&mut self, id: u32, key: &[u8], relocator: &mut dyn Relocator) {
        self.root.relocate(id, key, relocator);
    }
}

/// Searches a bucket for `key`.
fn position(slots: &[Slot], key: &[u8], entries: &Entries) -> Result<usize, usize> {
    let mut other = Vec::with_capacity(key.len());
    slots.binary_search_by(|slot| {
        entries[slot.id].text().write_key(&mut other);
        other.as_slice().cmp(key)
    })
}

impl Branch {
    fn position(&self, edge: u8) -> Result<usize, usize> {
        self.children.binary_search_by_key(&edge, |child| child.edge)
    }

    pub(crate) fn child(&self, edge: u8) -> Option<&Child> {
        self.position(edge).ok().map(|index| &self.children[index])
    }
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Bucket(slots) => slots.len(),
            Self::Branch(branch) => branch.len,
        }
    }

    /// Iterates over ratings of entries in this node. They include the best one of each length.
    pub(crate) fn ratings(&self) -> impl Iterator<Item = Rating> {
        let (slots, peaks): (&[Slot], &[Rating]) = match self {
            Self::Bucket(slots) => (slots, &[]),
            Self::Branch(branch) => (&[], &branch.peaks),
        };
        slots.iter().map(|slot| slot.rating).chain(peaks.iter().copied())
    }

    /// Calls `each` with this node and all nodes below it, in the order of their keys.
    fn walk(&self, each: &mut impl FnMut(&Self)) {
        each(self);
        if let Self::Branch(branch) = self {
            for child in &branch.children {
                child.node.walk(each);
            }
        }
    }

    /// Calls `each` with all entries, in the order of their keys.
    pub(crate) fn for_each_slot(&self, mut each: impl FnMut(Slot)) {
        self.walk(&mut |node| {
            if let Self::Bucket(slots) = node {
                slots.iter().copied().for_each(&mut each);
            }
        });
    }

    /// Returns the bytes that this node has allocated, without those of the nodes below it.
    fn own_bytes(&self) -> usize {
        match self {
            Self::Bucket(slots) => boxed::bytes(slots),
            Self::Branch(branch) => {
                allocation_size(size_of::<Branch>())
                    + boxed::bytes(&branch.children)
                    + boxed::bytes(&branch.peaks)
            }
        }
    }

    /// Visits the nodes along `edges` whose first entry is `id`. Returns whether this node is one of them.
    fn relocate(&mut self, id: u32, edges: &[u8], relocator: &mut dyn Relocator) -> bool {
        match self {
            Self::Bucket(slots) => {
                let is_first = slots.first().is_some_and(|slot| slot.id == id);
                if is_first {
                    boxed::relocate(slots, relocator);
                }
                is_first
            }
            Self::Branch(branch) => {
                let Some((edge, rest)) = edges.split_first() else { return false };
                let Ok(index) = branch.position(*edge) else { return false };
                let is_first = branch.children[index].node.relocate(id, rest, relocator) && index == 0;
                if is_first {
                    boxed::relocate(&mut branch.children, relocator);
                    boxed::relocate(&mut branch.peaks, relocator);
                    let address = |branch: &Branch| std::ptr::from_ref(branch).addr();
                    relocator.visit_block(address(branch), allocation_size(size_of::<Branch>()), &mut || {
                        let moved = Box::new(std::mem::take(&mut **branch));
                        drop(std::mem::replace(branch, moved));
                        address(branch)
                    });
                }
                is_first
            }
        }
    }
}
