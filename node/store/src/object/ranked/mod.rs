//! A sorted sequence with ranks: a B+ tree whose inner nodes count the elements below each child. It finds
//! the element at a rank, and the rank of an element, in logarithmic time.
//!
//! The tree does not know the order. Callers pass a predicate that is true for a prefix of the sequence, as
//! for `slice::partition_point`.
//!
//! # Invariants
//!
//! * All leaves have the same depth. No node is empty, except the root of an empty tree.
//! * A `Child` has the first element and the number of the elements below it.

use super::blocks::Relocatable;
use crate::compaction::Relocator;
use crate::raw::{Lines, class};

/// The maximum number of elements in a leaf, and of children in an inner node.
const WIDTH_MAX: usize = 64;
/// A tree node with fewer elements or children than this is merged with a neighbour, if both fit into three
/// quarters of `WIDTH_MAX`.
const MERGE_BELOW_WIDTH: usize = WIDTH_MAX / 4;

/// A sorted sequence that is indexed by rank.
#[derive(Debug)]
pub(crate) struct Ranked<T> {
    root: Node<T>,
    len: usize,
    /// The bytes allocated for all nodes.
    bytes: usize,
}

#[derive(Debug, Clone)]
enum Node<T> {
    Leaf(Vec<T>),
    Inner(Vec<Child<T>>),
}

#[derive(Debug, Clone)]
struct Child<T> {
    first: T,
    count: usize,
    node: Node<T>,
}

impl<T> Default for Ranked<T> {
    fn default() -> Self {
        Self { root: Node::Leaf(Vec::new()), len: 0, bytes: 0 }
    }
}

impl<T: Copy> Clone for Ranked<T> {
    fn clone(&self) -> Self {
        // The nodes of the copy have no spare capacity, so their bytes are counted again.
        let root = self.root.clone();
        Self { bytes: root.total_memory(), root, len: self.len }
    }
}

impl<T: Copy> Ranked<T> {
    /// Returns the bytes allocated on the heap.
    #[must_use]
    pub(crate) const fn memory(&self) -> usize {
        self.bytes
    }

    /// Returns the number of leading elements for which `is_in_prefix` is true.
    pub(crate) fn partition(&self, mut is_in_prefix: impl FnMut(T) -> bool) -> usize {
        let (mut node, mut rank) = (&self.root, 0);
        loop {
            match node {
                Node::Leaf(elements) => return rank + leading(elements, &mut is_in_prefix),
                Node::Inner(children) => {
                    let at = last_leading_child(children, &mut is_in_prefix);
                    rank += children[..at].iter().map(|child| child.count).sum::<usize>();
                    node = &children[at].node;
                }
            }
        }
    }

    /// Returns the leaf that contains `rank`, and the index within that leaf.
    #[must_use]
    pub(crate) fn leaf(&self, mut rank: usize) -> Option<(&[T], usize)> {
        let (mut node, mut count) = (&self.root, self.len);
        loop {
            let mut after = count.checked_sub(rank + 1)?;
            let children = match node {
                Node::Leaf(elements) => return Some((elements, rank)),
                Node::Inner(children) => children,
            };
            // Count from the nearer end, because most ranges start at one.
            let child;
            if rank <= after {
                child = children.iter().find(|child| child.contains_or_skip(&mut rank))?;
            } else {
                child = children.iter().rfind(|child| child.contains_or_skip(&mut after))?;
                rank = child.count - 1 - after;
            }
            (node, count) = (&child.node, child.count);
        }
    }

    /// Inserts `element` after the elements for which `is_in_prefix` is true.
    pub(crate) fn insert(&mut self, element: T, mut is_in_prefix: impl FnMut(T) -> bool) {
        self.len += 1;
        let Some(right) = self.root.insert(element, &mut is_in_prefix, true, &mut self.bytes) else { return };
        let left = std::mem::replace(&mut self.root, Node::Leaf(Vec::new()));
        self.root = Node::Inner([left, right].into_iter().filter_map(Child::of).collect());
        self.bytes += self.root.memory();
    }

    /// Removes the last element for which `is_in_prefix` is true, if there is one.
    pub(crate) fn remove(&mut self, mut is_in_prefix: impl FnMut(T) -> bool) {
        self.len -= usize::from(self.root.remove(&mut is_in_prefix, &mut self.bytes));
        while let Node::Inner(children) = &mut self.root
            && children.len() < 2
        {
            self.bytes -= memory_of(children);
            self.root = children.pop().map_or_else(|| Node::Leaf(Vec::new()), |only| only.node);
        }
    }

    /// Overwrites the last element for which `is_in_prefix` is true. `element` must have the same place in
    /// the order.
    pub(crate) fn replace(&mut self, element: T, mut is_in_prefix: impl FnMut(T) -> bool) {
        self.root.replace(element, &mut is_in_prefix);
    }
}

/// Step `n` descends to rank `n * MERGE_BELOW_WIDTH`, and visits the tree nodes on that path that no earlier
/// step has reached. A tree node with fewer elements than that may be missed.
impl<T> Relocatable for Ranked<T> {
    fn steps(&self) -> usize {
        self.len.div_ceil(MERGE_BELOW_WIDTH)
    }

    fn visit_step(&mut self, step: usize, relocator: &mut Relocator) {
        let (mut node, mut rank) = (&mut self.root, step * MERGE_BELOW_WIDTH);
        while let Node::Inner(children) = node {
            if rank < MERGE_BELOW_WIDTH {
                relocator.visit_vec(children);
            }
            let Some(at) = children.iter().position(|child| child.contains_or_skip(&mut rank)) else {
                return;
            };
            node = &mut children[at].node;
        }
        if let Node::Leaf(elements) = node
            && rank < MERGE_BELOW_WIDTH
        {
            relocator.visit_vec(elements);
        }
    }
}

/// Returns the number of elements of a leaf for which `is_in_prefix` is true.
#[inline]
fn leading<T: Copy>(elements: &[T], is_in_prefix: &mut impl FnMut(T) -> bool) -> usize {
    // Otherwise each step of the binary search would wait for its own cache miss.
    Lines::of(elements).fetch();
    elements.partition_point(|there| is_in_prefix(*there))
}

/// Returns the index of the last child whose first element is in the prefix, or 0 if there is none.
#[inline]
fn last_leading_child<T: Copy>(children: &[Child<T>], is_in_prefix: &mut impl FnMut(T) -> bool) -> usize {
    children.partition_point(|child| is_in_prefix(child.first)).saturating_sub(1)
}

const fn memory_of<I>(items: &Vec<I>) -> usize {
    class(items.capacity() * size_of::<I>())
}

/// Makes room for `len` items, by doubling up to [`WIDTH_MAX`], and adds the growth to `bytes`.
fn reserve<I>(items: &mut Vec<I>, len: usize, bytes: &mut usize) {
    if len > items.capacity() {
        *bytes -= memory_of(items);
        items.reserve_exact(len.next_power_of_two() - items.len());
        *bytes += memory_of(items);
    }
}

/// Inserts `item` at the index `at`. If `items` is full, first splits it so that the left part ends up with
/// `left_len` items, and returns the right part.
fn insert_or_split<I>(
    items: &mut Vec<I>,
    at: usize,
    item: I,
    left_len: usize,
    bytes: &mut usize,
) -> Option<Vec<I>> {
    if items.len() < WIDTH_MAX {
        reserve(items, items.len() + 1, bytes);
        items.insert(at, item);
        return None;
    }
    let mut right = Vec::new();
    reserve(&mut right, WIDTH_MAX + 1 - left_len, bytes);
    if at < left_len {
        right.extend(items.drain(left_len - 1..));
        items.insert(at, item);
    } else {
        right.extend(items.drain(left_len..));
        right.insert(at - left_len, item);
    }
    Some(right)
}

impl<T> Child<T> {
    /// Returns whether the element at `offset` is below this child. If not, makes `offset` relative to the
    /// next.
    #[inline]
    fn contains_or_skip(&self, offset: &mut usize) -> bool {
        offset.checked_sub(self.count).map(|rest| *offset = rest).is_none()
    }
}

impl<T: Copy> Child<T> {
    /// Returns `None` if `node` is empty.
    fn of(node: Node<T>) -> Option<Self> {
        let count = match &node {
            Node::Leaf(elements) => elements.len(),
            Node::Inner(children) => children.iter().map(|child| child.count).sum(),
        };
        Some(Self { first: node.first()?, count, node })
    }

    fn renew_first(&mut self) {
        self.first = self.node.first().unwrap_or(self.first);
    }
}

impl<T: Copy> Node<T> {
    fn width(&self) -> usize {
        match self {
            Self::Leaf(elements) => elements.len(),
            Self::Inner(children) => children.len(),
        }
    }

    fn first(&self) -> Option<T> {
        match self {
            Self::Leaf(elements) => elements.first().copied(),
            Self::Inner(children) => children.first().map(|child| child.first),
        }
    }

    /// Returns the bytes allocated for this node alone.
    const fn memory(&self) -> usize {
        match self {
            Self::Leaf(elements) => memory_of(elements),
            Self::Inner(children) => memory_of(children),
        }
    }

    /// Returns the bytes allocated for this node and all nodes below it.
    fn total_memory(&self) -> usize {
        let Self::Inner(children) = self else { return self.memory() };
        self.memory() + children.iter().map(|child| child.node.total_memory()).sum::<usize>()
    }

    /// Inserts below this node. `is_last` says whether it is the rightmost node of its level. Returns the new
    /// right part if the node had to be split.
    fn insert(
        &mut self,
        element: T,
        is_in_prefix: &mut impl FnMut(T) -> bool,
        is_last: bool,
        bytes: &mut usize,
    ) -> Option<Self> {
        match self {
            Self::Leaf(elements) => {
                let at = leading(elements, is_in_prefix);
                // Scores often rise or fall steadily, as timestamps do. A split at either end of the sequence
                // therefore leaves the old leaf full.
                let left_len = match at {
                    0 => 1,
                    WIDTH_MAX if is_last => WIDTH_MAX,
                    _ => WIDTH_MAX / 2,
                };
                insert_or_split(elements, at, element, left_len, bytes).map(Self::Leaf)
            }
            Self::Inner(children) => {
                let at = last_leading_child(children, is_in_prefix);
                let is_last = is_last && at + 1 == children.len();
                let child = &mut children[at];
                let right = child.node.insert(element, is_in_prefix, is_last, bytes);
                child.count += 1;
                child.renew_first();
                let right = Child::of(right?)?;
                child.count -= right.count;
                insert_or_split(children, at + 1, right, WIDTH_MAX / 2, bytes).map(Self::Inner)
            }
        }
    }

    /// Returns whether an element was removed.
    fn remove(&mut self, is_in_prefix: &mut impl FnMut(T) -> bool, bytes: &mut usize) -> bool {
        match self {
            Self::Leaf(elements) => {
                let at = leading(elements, is_in_prefix).checked_sub(1);
                at.map(|at| elements.remove(at)).is_some()
            }
            Self::Inner(children) => {
                let at = last_leading_child(children, is_in_prefix);
                let child = &mut children[at];
                let is_removed = child.node.remove(is_in_prefix, bytes);
                child.count -= usize::from(is_removed);
                child.renew_first();
                if child.node.width() < MERGE_BELOW_WIDTH {
                    merge_or_remove(children, at, bytes);
                }
                is_removed
            }
        }
    }

    fn replace(&mut self, element: T, is_in_prefix: &mut impl FnMut(T) -> bool) {
        match self {
            Self::Leaf(elements) => {
                if let Some(at) = leading(elements, is_in_prefix).checked_sub(1) {
                    elements[at] = element;
                }
            }
            Self::Inner(children) => {
                let at = last_leading_child(children, is_in_prefix);
                children[at].node.replace(element, is_in_prefix);
                children[at].renew_first();
            }
        }
    }
}

/// Merges the underfull child `at` with a neighbour if they fit together, or removes it if it is empty.
fn merge_or_remove<T: Copy>(children: &mut Vec<Child<T>>, at: usize, bytes: &mut usize) {
    if children[at].count == 0 {
        *bytes -= children.remove(at).node.memory();
        return;
    }
    let fits = |left: &usize| {
        let both = children.get(*left).zip(children.get(left + 1));
        both.is_some_and(|(left, right)| {
            left.node.width() + right.node.width() <= WIDTH_MAX - MERGE_BELOW_WIDTH
        })
    };
    let Some(left) = at.checked_sub(1).into_iter().chain([at]).find(fits) else { return };
    let right = children.remove(left + 1);
    children[left].count += right.count;
    *bytes -= right.node.memory();
    match (&mut children[left].node, right.node) {
        (Node::Leaf(left), Node::Leaf(right)) => append(left, right, bytes),
        (Node::Inner(left), Node::Inner(right)) => append(left, right, bytes),
        (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => {
            debug_assert!(false, "all leaves are equally deep");
        }
    }
}

fn append<I>(left: &mut Vec<I>, right: Vec<I>, bytes: &mut usize) {
    reserve(left, left.len() + right.len(), bytes);
    left.extend(right);
}

#[cfg(test)]
mod tests;
