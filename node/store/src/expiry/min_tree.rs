//! A fixed number of deadlines, of which the earliest is found in logarithmic time.

use super::Deadline;
use std::ops::Range;

/// The number of children of an inner node. Eight deadlines take 64 bytes, and the inner nodes add one
/// seventh to the size of the leaves.
const FANOUT: usize = 8;

/// A tree in one array: the inner nodes level by level, then the leaves. An inner node is the minimum of its
/// children.
#[derive(Debug, Default)]
pub(super) struct MinTree {
    nodes: Box<[Deadline]>,
}

impl MinTree {
    /// Builds a tree over `leaves`.
    pub(super) fn new(leaves: impl ExactSizeIterator<Item = Deadline>) -> Self {
        let inner = leaves.len().saturating_sub(1).div_ceil(FANOUT - 1);
        let mut tree = Self { nodes: std::iter::repeat_n(Deadline::NEVER, inner).chain(leaves).collect() };
        for node in (0..inner).rev() {
            tree.nodes[node] = tree.min_below(node);
        }
        tree
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the earliest deadline of all leaves.
    #[inline]
    pub(super) fn earliest(&self) -> Deadline {
        self.nodes.first().copied().unwrap_or(Deadline::NEVER)
    }

    /// Returns the number of a leaf with the earliest deadline, or 0 if the tree is empty.
    pub(super) fn earliest_leaf(&self) -> usize {
        let mut node = 0;
        while let Some(child) = self.children(node).min_by_key(|child| self.nodes[*child]) {
            node = child;
        }
        node - self.first_leaf()
    }

    /// Sets a leaf to `deadline` if that is earlier than its present one.
    pub(super) fn lower(&mut self, leaf: usize, deadline: Deadline) {
        let mut node = self.first_leaf() + leaf;
        while let Some(bound) = self.nodes.get_mut(node).filter(|bound| deadline < **bound) {
            *bound = deadline;
            node = node.saturating_sub(1) / FANOUT;
        }
    }

    /// Sets a leaf to `deadline`.
    pub(super) fn set(&mut self, leaf: usize, mut deadline: Deadline) {
        let mut node = self.first_leaf() + leaf;
        while let Some(bound) = self.nodes.get_mut(node).filter(|bound| deadline != **bound) {
            *bound = deadline;
            let Some(before) = node.checked_sub(1) else { return };
            node = before / FANOUT;
            deadline = self.min_below(node);
        }
    }

    pub(super) fn leaves(&self) -> &[Deadline] {
        &self.nodes[self.first_leaf()..]
    }

    const fn first_leaf(&self) -> usize {
        self.nodes.len().saturating_sub(1).div_ceil(FANOUT)
    }

    fn children(&self, node: usize) -> Range<usize> {
        FANOUT * node + 1..self.nodes.len().min(FANOUT * (node + 1) + 1)
    }

    fn min_below(&self, node: usize) -> Deadline {
        self.children(node).map(|child| self.nodes[child]).min().unwrap_or(Deadline::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 64 }, ..Default::default() })]
        #[test]
        fn min_tree_matches_the_minimum_of_a_list(
            mut list in proptest::collection::vec(0u64..1000, 1..100),
            steps in proptest::collection::vec((any::<bool>(), any::<usize>(), 0u64..1000), 1..200)
        ) {
            let mut tree = MinTree::new(list.iter().copied().map(Deadline));
            for (lowers, leaf, at) in steps {
                let leaf = if leaf % 2 == 0 { tree.earliest_leaf() } else { leaf / 2 % list.len() };
                if lowers {
                    tree.lower(leaf, Deadline(at));
                    list[leaf] = list[leaf].min(at);
                } else {
                    tree.set(leaf, Deadline(at));
                    list[leaf] = at;
                }
                prop_assert_eq!(Some(tree.earliest().0), list.iter().copied().min());
                prop_assert_eq!(tree.earliest().0, list[tree.earliest_leaf()]);
            }
        }
    }
}
