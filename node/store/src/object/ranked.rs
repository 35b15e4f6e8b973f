//! A sorted sequence with ranks: a B+ tree whose inner nodes count the elements below each child. It finds the
//! element at a rank, and the rank of an element, in logarithmic time.
//!
//! The tree does not know the order. Callers pass a predicate that is true for a prefix of the sequence, as for
//! `slice::partition_point`.
//!
//! # Invariants
//!
//! * All leaves have the same depth. No node is empty, except the root of an empty tree.
//! * A `Child` has the first element and the number of the elements below it.

use crate::raw::class;

/// The maximum number of elements in a leaf, and of children in an inner node.
const WIDTH: usize = 64;
/// A tree node with fewer elements or children than this is merged with a neighbour, if both fit into three
/// quarters of `WIDTH`.
const NARROW: usize = WIDTH / 4;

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

    /// Returns the number of leading elements for which `leads` is true.
    pub(crate) fn partition(&self, mut leads: impl FnMut(T) -> bool) -> usize {
        let (mut node, mut rank) = (&self.root, 0);
        loop {
            match node {
                Node::Leaf(elements) => return rank + elements.partition_point(|there| leads(*there)),
                Node::Inner(children) => {
                    let at = last_leading_child(children, &mut leads);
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
                child = child_at(children.iter(), &mut rank)?;
            } else {
                child = child_at(children.iter().rev(), &mut after)?;
                rank = child.count - 1 - after;
            }
            (node, count) = (&child.node, child.count);
        }
    }

    /// Inserts `element` after the elements for which `leads` is true.
    pub(crate) fn insert(&mut self, element: T, mut leads: impl FnMut(T) -> bool) {
        self.len += 1;
        let Some(right) = self.root.insert(element, &mut leads, true, &mut self.bytes) else { return };
        let left = std::mem::replace(&mut self.root, Node::Leaf(Vec::new()));
        self.root = Node::Inner([left, right].into_iter().filter_map(Child::of).collect());
        self.bytes += self.root.memory();
    }

    /// Removes the last element for which `leads` is true, if there is one.
    pub(crate) fn remove(&mut self, mut leads: impl FnMut(T) -> bool) {
        self.len -= usize::from(self.root.remove(&mut leads, &mut self.bytes));
        while let Node::Inner(children) = &mut self.root
            && children.len() < 2
        {
            self.bytes -= memory_of(children);
            self.root = children.pop().map_or_else(|| Node::Leaf(Vec::new()), |only| only.node);
        }
    }

    /// Overwrites the last element for which `leads` is true. `element` must have the same place in the order.
    pub(crate) fn replace(&mut self, element: T, mut leads: impl FnMut(T) -> bool) {
        self.root.replace(element, &mut leads);
    }
}

/// Returns the index of the last child whose first element `leads`, or 0 if there is none.
#[inline]
fn last_leading_child<T: Copy>(children: &[Child<T>], leads: &mut impl FnMut(T) -> bool) -> usize {
    children.partition_point(|child| leads(child.first)).saturating_sub(1)
}

/// Returns the child that is reached after `skipped` elements, and makes `skipped` relative to that child.
fn child_at<'a, T>(
    mut children: impl Iterator<Item = &'a Child<T>>,
    skipped: &mut usize,
) -> Option<&'a Child<T>> {
    children.find(|child| skipped.checked_sub(child.count).map(|rest| *skipped = rest).is_none())
}

const fn memory_of<I>(items: &Vec<I>) -> usize {
    class(items.capacity() * size_of::<I>())
}

/// Makes room for `len` items, by doubling up to [`WIDTH`], and adds the growth to `bytes`.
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
    (at, item): (usize, I),
    left_len: usize,
    bytes: &mut usize,
) -> Option<Vec<I>> {
    if items.len() < WIDTH {
        reserve(items, items.len() + 1, bytes);
        items.insert(at, item);
        return None;
    }
    let mut right = Vec::new();
    reserve(&mut right, WIDTH + 1 - left_len, bytes);
    if at < left_len {
        right.extend(items.drain(left_len - 1..));
        items.insert(at, item);
    } else {
        right.extend(items.drain(left_len..));
        right.insert(at - left_len, item);
    }
    Some(right)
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

    /// Inserts below this node, which `is_last` if it is at the end of the sequence. Returns the new right
    /// part if the node had to be split.
    fn insert(
        &mut self,
        element: T,
        leads: &mut impl FnMut(T) -> bool,
        is_last: bool,
        bytes: &mut usize,
    ) -> Option<Self> {
        match self {
            Self::Leaf(elements) => {
                let at = elements.partition_point(|there| leads(*there));
                // Scores often rise or fall steadily, as timestamps do. A split at either end of the sequence
                // therefore leaves the old leaf full.
                let left_len = match at {
                    0 => 1,
                    WIDTH if is_last => WIDTH,
                    _ => WIDTH / 2,
                };
                insert_or_split(elements, (at, element), left_len, bytes).map(Self::Leaf)
            }
            Self::Inner(children) => {
                let at = last_leading_child(children, leads);
                let is_last = is_last && at + 1 == children.len();
                let child = &mut children[at];
                let right = child.node.insert(element, leads, is_last, bytes);
                child.count += 1;
                child.renew_first();
                let right = Child::of(right?)?;
                child.count -= right.count;
                insert_or_split(children, (at + 1, right), WIDTH / 2, bytes).map(Self::Inner)
            }
        }
    }

    /// Returns whether an element was removed.
    fn remove(&mut self, leads: &mut impl FnMut(T) -> bool, bytes: &mut usize) -> bool {
        match self {
            Self::Leaf(elements) => {
                let at = elements.partition_point(|there| leads(*there)).checked_sub(1);
                at.map(|at| elements.remove(at)).is_some()
            }
            Self::Inner(children) => {
                let at = last_leading_child(children, leads);
                let child = &mut children[at];
                let is_removed = child.node.remove(leads, bytes);
                child.count -= usize::from(is_removed);
                child.renew_first();
                if child.node.width() < NARROW {
                    join(children, at, bytes);
                }
                is_removed
            }
        }
    }

    fn replace(&mut self, element: T, leads: &mut impl FnMut(T) -> bool) {
        match self {
            Self::Leaf(elements) => {
                if let Some(at) = elements.partition_point(|there| leads(*there)).checked_sub(1) {
                    elements[at] = element;
                }
            }
            Self::Inner(children) => {
                let at = last_leading_child(children, leads);
                children[at].node.replace(element, leads);
                children[at].renew_first();
            }
        }
    }
}

/// Merges the underfull child `at` with a neighbour if they fit together, or removes it if it is empty.
fn join<T: Copy>(children: &mut Vec<Child<T>>, at: usize, bytes: &mut usize) {
    if children[at].count == 0 {
        *bytes -= children.remove(at).node.memory();
        return;
    }
    let fits = |left: &usize| {
        let both = children.get(*left).zip(children.get(left + 1));
        both.is_some_and(|(left, right)| left.node.width() + right.node.width() <= WIDTH - NARROW)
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
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Checks the invariants below `node`, and returns its depth.
    fn check_node(node: &Node<u32>) -> usize {
        assert!(node.width() <= WIDTH);
        let Node::Inner(children) = node else { return 0 };
        let depths = children.iter().map(|child| {
            let expected = Child::of(child.node.clone()).expect("no node is empty");
            assert_eq!((child.first, child.count), (expected.first, expected.count));
            check_node(&child.node)
        });
        let depths: std::collections::BTreeSet<_> = depths.collect();
        assert_eq!(depths.len(), 1, "all leaves are equally deep");
        1 + depths.first().expect("one depth")
    }

    fn check(tree: &Ranked<u32>, model: &[u32]) {
        check_node(&tree.root);
        assert_eq!((tree.len, tree.memory()), (model.len(), tree.root.total_memory()));
        for rank in 0..=model.len() {
            assert_eq!(tree.leaf(rank).map(|(leaf, at)| &leaf[at]), model.get(rank));
        }
    }

    fn tree_of(values: impl Iterator<Item = u32>) -> Ranked<u32> {
        let mut tree = Ranked::default();
        values.for_each(|value| tree.insert(value, |there| there <= value));
        tree
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 48 }, ..Default::default() })]
        #[test]
        fn a_ranked_tree_holds_what_a_sorted_vector_would_hold(
            steps in proptest::collection::vec((0u8..8, 0u32..20_000), 0..9000), removals_in_eight in 0u8..6
        ) {
            let (mut tree, mut model) = (Ranked::default(), Vec::<u32>::new());
            for (step, (choice, value)) in steps.into_iter().enumerate() {
                let leading = model.partition_point(|there| *there <= value);
                prop_assert_eq!(tree.partition(|there| there <= value), leading);
                if choice < removals_in_eight {
                    tree.remove(|there| there <= value);
                    leading.checked_sub(1).map(|at| model.remove(at));
                } else if choice == 7 && leading > 0 {
                    tree.replace(value, |there| there <= value);
                    model[leading - 1] = value;
                } else {
                    tree.insert(value, |there| there <= value);
                    model.insert(leading, value);
                }
                if step % 3000 == 2999 {
                    tree = tree.clone();
                }
            }
            check(&tree, &model);
        }
    }

    #[test]
    fn leaves_are_full_after_rising_or_falling_values_and_half_full_after_any_run() {
        let bytes_per_value = |tree: Ranked<u32>| tree.memory() as f64 / tree.len as f64;
        assert!(bytes_per_value(tree_of(0..20_000)) < 6.0);
        assert!(bytes_per_value(tree_of((0..20_000).rev())) < 6.0);
        // Each value of the second run belongs at the end of a leaf that was full.
        assert!(bytes_per_value(tree_of((0..64).chain((64..20_000).rev()))) < 12.0);
    }

    #[test]
    fn a_tree_that_is_emptied_gives_its_nodes_back() {
        let mut tree = tree_of(0..100_000);
        (5..99_995).for_each(|value| tree.remove(|there| there <= value));
        check(&tree, &[0, 1, 2, 3, 4, 99_995, 99_996, 99_997, 99_998, 99_999]);
        assert!(tree.memory() <= WIDTH * size_of::<u32>(), "{} bytes", tree.memory());
    }
}
