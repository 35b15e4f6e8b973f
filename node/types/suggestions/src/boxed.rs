//! Edits of boxed slices. A boxed slice has no spare capacity, so its memory follows from its length, even in a clone.

use capstan_node_datatype::memory::{Relocator, allocation_size};
use std::mem::take;

pub(crate) fn bytes<T>(items: &[T]) -> usize {
    allocation_size(size_of_val(items))
}

pub(crate) fn insert<T>(items: &mut Box<[T]>, index: usize, item: T) {
    let mut grown = take(items).into_vec();
    grown.reserve_exact(1);
    grown.insert(index, item);
    *items = grown.into_boxed_slice();
}

pub(crate) fn remove<T>(items: &mut Box<[T]>, index: usize) -> T {
    // An allocator may shrink a block in place, which would hide its real size.
    let mut all = take(items).into_vec();
    let item = all.remove(index);
    let mut rest = Vec::with_capacity(all.len());
    rest.append(&mut all);
    *items = rest.into_boxed_slice();
    item
}

/// Replaces, inserts or removes an item at the position that a binary search has `found`. Returns the previous item.
pub(crate) fn set<T>(items: &mut Box<[T]>, found: Result<usize, usize>, item: Option<T>) -> Option<T> {
    match (found, item) {
        (Ok(index), Some(item)) => Some(std::mem::replace(&mut items[index], item)),
        (Ok(index), None) => Some(remove(items, index)),
        (Err(index), Some(item)) => {
            insert(items, index, item);
            None
        }
        (Err(_), None) => None,
    }
}

pub(crate) fn relocate<T>(items: &mut Box<[T]>, relocator: &mut dyn Relocator) {
    let mut vector = take(items).into_vec();
    relocator.visit_vec(&mut vector);
    *items = vector.into_boxed_slice();
}
