//! A queue whose clones share their items, for the long lists of the cluster state.
//!
//! Applying a command copies the state whenever a reader holds it. The history, the undo log and the finished
//! requests have tens of thousands of items, and a command changes only their ends. The items are therefore
//! kept in shared chunks: a clone costs one pointer per chunk, and a change copies the pointers of one chunk.

use std::collections::VecDeque;
use std::sync::Arc;

/// The maximum number of items in a chunk.
const CHUNK_LEN: usize = 128;

/// A double-ended queue that is cheap to clone.
///
/// *Invariants:* no chunk is empty, every chunk between the first and the last is full, and `len` is the
/// total number of items.
#[derive(Debug)]
pub(super) struct SharedQueue<T> {
    chunks: VecDeque<Arc<VecDeque<Arc<T>>>>,
    len: usize,
}

impl<T> Default for SharedQueue<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), len: 0 }
    }
}

impl<T> Clone for SharedQueue<T> {
    fn clone(&self) -> Self {
        Self { chunks: self.chunks.clone(), len: self.len }
    }
}

/// Compares the items only. Where the chunks begin depends on the snapshot that a state started from.
impl<T: PartialEq> PartialEq for SharedQueue<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<T: Eq> Eq for SharedQueue<T> {}

impl<T> FromIterator<T> for SharedQueue<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut queue = Self::default();
        items.into_iter().for_each(|item| queue.push_back(item));
        queue
    }
}

impl<T> SharedQueue<T> {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, index: usize) -> Option<&T> {
        (index < self.len).then(|| self.item(index))
    }

    /// Returns the item at `index`, which must be below `len`.
    fn item(&self, index: usize) -> &T {
        match index.checked_sub(self.chunks[0].len()) {
            None => &self.chunks[0][index],
            Some(rest) => &self.chunks[1 + rest / CHUNK_LEN][rest % CHUNK_LEN],
        }
    }

    /// Iterates over the items from front to back.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        self.iter_from(0)
    }

    /// Iterates over the items from `index` to the back.
    pub(super) fn iter_from(&self, index: usize) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        (index..self.len).map(|index| self.item(index))
    }

    /// Returns the number of leading items for which `holds` is true. It must be false for all later items.
    pub(super) fn partition_point(&self, holds: impl Fn(&T) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = usize::midpoint(low, high);
            if holds(self.item(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    pub(super) fn push_back(&mut self, item: T) {
        self.push_shared(Arc::new(item));
    }

    fn push_shared(&mut self, item: Arc<T>) {
        match self.chunks.back_mut().filter(|chunk| chunk.len() < CHUNK_LEN) {
            Some(chunk) => Arc::make_mut(chunk).push_back(item),
            None => self.chunks.push_back(Arc::new(VecDeque::from([item]))),
        }
        self.len += 1;
    }

    pub(super) fn pop_front(&mut self) -> Option<Arc<T>> {
        let chunk = Arc::make_mut(self.chunks.front_mut()?);
        let item = chunk.pop_front()?;
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
        self.len -= 1;
        Some(item)
    }

    fn pop_back(&mut self) -> Option<Arc<T>> {
        let chunk = Arc::make_mut(self.chunks.back_mut()?);
        let item = chunk.pop_back()?;
        if chunk.is_empty() {
            self.chunks.pop_back();
        }
        self.len -= 1;
        Some(item)
    }

    /// Removes the item at `index`. The cost grows with the distance of `index` from the back.
    pub(super) fn remove(&mut self, index: usize) -> Option<Arc<T>> {
        let mut tail: Vec<Arc<T>> = (index..self.len).filter_map(|_| self.pop_back()).collect();
        let removed = tail.pop();
        tail.into_iter().rev().for_each(|item| self.push_shared(item));
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behaves_like_a_deque_and_leaves_its_clones_unchanged(
            steps in prop::collection::vec((0..200usize, 0..200usize, 0..200usize), 0..8),
        ) {
            let (mut queue, mut deque, mut next) = (SharedQueue::default(), VecDeque::new(), 0..);
            for (pushes, pops, index) in steps {
                let (copy, before) = (queue.clone(), deque.clone());
                for item in next.by_ref().take(pushes) {
                    queue.push_back(item);
                    deque.push_back(item);
                }
                prop_assert_eq!(queue.remove(index).map(|item| *item), deque.remove(index));
                for _ in 0..pops / 2 {
                    prop_assert_eq!(queue.pop_front().map(|item| *item), deque.pop_front());
                }
                prop_assert!(queue.iter().eq(&deque) && copy.iter().eq(&before));
                prop_assert_eq!(queue.get(index), deque.get(index));
                let is_early = |item: &usize| *item < index;
                prop_assert_eq!(queue.partition_point(is_early), deque.partition_point(is_early));
            }
            prop_assert_eq!(queue, deque.into_iter().collect::<SharedQueue<_>>());
        }
    }

    #[test]
    fn a_change_at_both_ends_copies_only_two_chunks() {
        let mut queue: SharedQueue<usize> = (0..10_000).collect();
        let copy = queue.clone();
        queue.push_back(10_000);
        queue.pop_front();
        let chunks = queue.chunks.iter().zip(&copy.chunks);
        assert_eq!(chunks.filter(|(ours, theirs)| !Arc::ptr_eq(ours, theirs)).count(), 2);
    }
}
