//! A sorted list in chunks. Unlike a `BTreeSet`, it takes the order as an argument, so an item can be the id of
//! a text that is stored elsewhere. It also counts a range without visiting its items.

use std::cmp::Ordering;

/// Tests use small chunks, so that few items split and merge them.
const CHUNK_ITEMS_MAX: usize = if cfg!(test) { 8 } else { 256 };

#[derive(Debug, Default)]
pub(super) struct SortedList<T> {
    /// No chunk is empty.
    chunks: Vec<Vec<T>>,
    /// The sum of the chunks' capacities.
    capacity: usize,
}

impl<T: Copy> SortedList<T> {
    /// Adds `item` unless it is present. `compare` compares a stored item with `item`.
    pub(super) fn insert(&mut self, item: T, compare: impl Fn(&T) -> Ordering) {
        let position = self
            .first_chunk_not_before(|stored| compare(stored).is_lt())
            .min(self.chunks.len().saturating_sub(1));
        if self.chunks.is_empty() {
            self.chunks.push(Vec::new());
        }
        let chunk = &mut self.chunks[position];
        let Err(offset) = chunk.binary_search_by(compare) else { return };
        self.capacity -= chunk.capacity();
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(chunk.len() / 4 + 1);
        }
        chunk.insert(offset, item);
        if chunk.len() == CHUNK_ITEMS_MAX {
            let upper_half = chunk.split_off(CHUNK_ITEMS_MAX / 2);
            chunk.shrink_to_fit();
            self.capacity += upper_half.capacity();
            self.chunks.insert(position + 1, upper_half);
        }
        self.capacity += self.chunks[position].capacity();
    }

    /// Removes the item for which `compare` returns `Equal`, if there is one.
    pub(super) fn remove(&mut self, compare: impl Fn(&T) -> Ordering) {
        let position = self.first_chunk_not_before(|stored| compare(stored).is_lt());
        let Some((chunk, later_chunks)) = self.chunks[position..].split_first_mut() else { return };
        let Ok(offset) = chunk.binary_search_by(compare) else { return };
        chunk.remove(offset);
        if let Some(next) =
            later_chunks.first_mut().filter(|next| chunk.len() + next.len() <= CHUNK_ITEMS_MAX / 2)
        {
            self.capacity -= next.capacity();
            *next = [&chunk[..], next].concat();
            self.capacity += next.capacity();
            chunk.clear();
        }
        if chunk.len() <= chunk.capacity() / 2 {
            self.capacity -= chunk.capacity();
            chunk.shrink_to_fit();
            self.capacity += chunk.capacity();
        }
        if chunk.is_empty() {
            self.chunks.remove(position);
        }
    }

    /// Returns the items of a range in slices. `is_before` holds for the items before the range, and
    /// `is_within` is asked only of the others.
    pub(super) fn range(&self, is_before: impl Fn(&T) -> bool, is_within: impl Fn(&T) -> bool) -> Vec<&[T]> {
        let mut slices = Vec::new();
        for chunk in &self.chunks[self.first_chunk_not_before(&is_before)..] {
            let items = if slices.is_empty() { &chunk[chunk.partition_point(&is_before)..] } else { chunk };
            if !items.last().is_some_and(&is_within) {
                slices.push(&items[..items.partition_point(&is_within)]);
                break;
            }
            slices.push(items);
        }
        slices
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.chunks.iter().flatten()
    }

    pub(super) fn cursor(&self) -> Cursor<'_, T> {
        Cursor { items: &[], later_chunks: &self.chunks }
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        self.capacity * size_of::<T>() + self.chunks.len() * size_of::<Vec<T>>()
    }

    /// Returns the position of the first chunk that has an item for which `is_before` is false.
    fn first_chunk_not_before(&self, is_before: impl Fn(&T) -> bool) -> usize {
        self.chunks.partition_point(|chunk| chunk.last().is_some_and(&is_before))
    }
}

/// Reads a [`SortedList`] in ascending order, and can skip ahead.
pub(super) struct Cursor<'a, T> {
    /// The rest of the current chunk.
    items: &'a [T],
    later_chunks: &'a [Vec<T>],
}

impl<T: Copy> Cursor<'_, T> {
    pub(super) fn next(&mut self) -> Option<T> {
        if self.items.is_empty() {
            self.items = self.later_chunks.split_off_first()?;
        }
        self.items.split_off_first().copied()
    }

    /// Skips the items for which `is_before` holds. They must precede all other remaining items.
    pub(super) fn skip_while(&mut self, is_before: impl Fn(&T) -> bool) {
        self.items = without_leading(self.items, &is_before);
        if self.items.is_empty() {
            self.later_chunks =
                without_leading(self.later_chunks, |chunk| chunk.last().is_some_and(&is_before));
            let chunk = self.later_chunks.split_off_first();
            self.items = chunk.map_or(&[], |chunk| without_leading(chunk, &is_before));
        }
    }
}

/// Returns `items` from their partition point on. Doubles its stride, because that point is usually near.
fn without_leading<T>(mut items: &[T], is_before: impl Fn(&T) -> bool) -> &[T] {
    let mut stride = 1;
    while items.get(stride - 1).is_some_and(&is_before) {
        items = &items[stride..];
        stride *= 2;
    }
    &items[items[..items.len().min(stride - 1)].partition_point(is_before)..]
}
