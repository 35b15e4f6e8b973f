//! A copy-on-write map of rows, ordered by id and shared between the copies of a topology.
//!
//! Every node copies the topology for every version, and most versions change one row in a thousand. Rows are
//! therefore grouped into pages by the first bits of their random ids. A clone shares everything, a change
//! copies only the pointers of one page and the page index, and two copies can be compared without reading
//! their shared pages.

use crate::ids::{NodeId, ShardId};
use std::fmt;
use std::ops::Index;
use std::sync::Arc;

/// The number of leading bits of an id that select its page in a `Table`. This gives 64 pages, of about 16
/// rows each with a thousand nodes.
const PAGE_BITS: u32 = 6;

/// The key of a [`Table`].
pub trait Key: Ord + Copy {
    /// Returns the number of the `Table` page that holds this key. A higher key must never have a lower page
    /// number.
    fn page(&self) -> u8;
}

impl Key for NodeId {
    fn page(&self) -> u8 {
        self.0[0] >> (u8::BITS - PAGE_BITS)
    }
}

impl Key for ShardId {
    fn page(&self) -> u8 {
        self.0[0] >> (u8::BITS - PAGE_BITS)
    }
}

/// Shared values, sorted by key.
type Sorted<K, V> = Vec<(K, Arc<V>)>;

fn find<K: Ord, V>(sorted: &[(K, Arc<V>)], key: &K) -> Result<usize, usize> {
    sorted.binary_search_by(|(other, _)| other.cmp(key))
}

/// Returns the values of `ours` that are not the same allocation in `theirs`, each with the value that
/// `theirs` has under the same key, if any.
fn unshared<'a, K: Ord, V>(
    ours: &'a [(K, Arc<V>)],
    theirs: &'a [(K, Arc<V>)],
) -> impl Iterator<Item = (&'a V, Option<&'a V>)> {
    ours.iter().enumerate().filter_map(|(at, (key, own))| {
        // The key is at the same index unless entries were added or removed.
        let beside = theirs.get(at).filter(|(other, _)| other == key);
        match beside.or_else(|| theirs.get(find(theirs, key).ok()?)) {
            Some((_, other)) if Arc::ptr_eq(own, other) => None,
            other => Some((&**own, other.map(|(_, other)| &**other))),
        }
    })
}

/// An ordered map that is cheap to clone. Its rows are grouped into pages, which clones share until they are
/// changed.
///
/// *Invariants:* no page is empty, and `len` is the total number of rows.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Table<K, V> {
    pages: Arc<Sorted<u8, Sorted<K, V>>>,
    len: usize,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { pages: Arc::default(), len: 0 }
    }
}

impl<K: Key, V> Table<K, V> {
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let (page, row) = self.locate(key)?;
        Some(&self.pages[page].1[row].1)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.locate(key).is_some()
    }

    /// Iterates over the keys and rows in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.pages.iter().flat_map(|(_, page)| page.iter()).map(|(key, row)| (key, &**row))
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the rows in key order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, row)| row)
    }

    /// Returns the rows that are not shared with `other`: those written since this table was cloned from it,
    /// or all rows if the tables are unrelated.
    pub fn written_since<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a V> {
        let pages = unshared(&self.pages, &other.pages);
        pages.flat_map(|(ours, theirs)| unshared(ours, theirs.map_or(&[], Vec::as_slice))).map(|(row, _)| row)
    }

    /// Removes a row. Returns whether it existed.
    pub fn remove(&mut self, key: &K) -> bool {
        let Some((page, row)) = self.locate(key) else { return false };
        self.page_mut(page).remove(row);
        if self.pages[page].1.is_empty() {
            Arc::make_mut(&mut self.pages).remove(page);
        }
        self.len -= 1;
        true
    }

    fn locate(&self, key: &K) -> Option<(usize, usize)> {
        // If all pages exist, as in a large table, the page number is also its index. Within a page, a linear
        // scan beats a binary search because its memory reads are independent.
        let number = key.page();
        let page = if self.pages.len() == 1 << PAGE_BITS {
            number.into()
        } else {
            find(&self.pages, &number).ok()?
        };
        Some((page, self.pages[page].1.iter().position(|(other, _)| other == key)?))
    }

    fn page_mut(&mut self, page: usize) -> &mut Sorted<K, V> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.pages)[page].1)
    }
}

impl<K: Key, V: Clone + PartialEq> Table<K, V> {
    /// Returns a row for modification, first copying it if it is shared.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (page, row) = self.locate(key)?;
        Some(Arc::make_mut(&mut self.page_mut(page)[row].1))
    }

    /// Inserts or replaces a row. Returns whether the table changed.
    pub fn put(&mut self, key: K, row: V) -> bool {
        if let Some((page, at)) = self.locate(&key) {
            let differs = *self.pages[page].1[at].1 != row;
            if differs {
                self.page_mut(page)[at].1 = Arc::new(row);
            }
            return differs;
        }
        let page = find(&self.pages, &key.page()).unwrap_or_else(|at| {
            Arc::make_mut(&mut self.pages).insert(at, (key.page(), Arc::default()));
            at
        });
        let at = self.pages[page].1.partition_point(|(other, _)| *other < key);
        self.page_mut(page).insert(at, (key, Arc::new(row)));
        self.len += 1;
        true
    }
}

/// Panics if the key has no row, like other maps.
impl<K: Key, V> Index<&K> for Table<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the key has a row")
    }
}

impl<K: Key + fmt::Debug, V: fmt::Debug> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn behaves_like_an_ordered_map_and_clones_share_unchanged_rows(
            steps in prop::collection::vec((0..24u8, prop::option::of(0..3u8)), 0..80),
        ) {
            let (mut table, mut map) = (Table::default(), BTreeMap::new());
            for (key, row) in steps {
                let (key, copy, before) = (NodeId([key; 20]), table.clone(), map.clone());
                let (differs, was) = match row {
                    Some(row) => (table.put(key, row), map.insert(key, row)),
                    None => (table.remove(&key), map.remove(&key)),
                };
                prop_assert_eq!((differs, table.get(&key), table.len()), (was != row, row.as_ref(), map.len()));
                prop_assert!(table.iter().eq(&map) && copy.iter().eq(&before));
                prop_assert!(table.written_since(&copy).copied().eq(row.filter(|_| differs)));
            }
            let mut anew = Table::default();
            prop_assert!(map.into_iter().all(|(key, row)| anew.put(key, row)));
            prop_assert_eq!(table, anew);
        }
    }
}
