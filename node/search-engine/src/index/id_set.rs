//! Sets of ids. Most terms occur in very few keys, for which a bitmap would be far larger than a list.

use super::Id;
use capstan_node_datatype::memory::allocation_size;
use roaring::RoaringBitmap;

/// A list with more ids becomes a bitmap, which becomes a list again at half of this number.
const LIST_IDS_MAX: usize = if cfg!(test) { 8 } else { 128 };

#[derive(Debug)]
pub(super) enum IdSet {
    One(Id),
    /// In ascending order.
    List(Vec<Id>),
    /// `len` and `highest_ever` give the size without a walk through the bitmap.
    Bitmap {
        ids: Box<RoaringBitmap>,
        len: u32,
        highest_ever: Id,
    },
}

impl Default for IdSet {
    fn default() -> Self {
        Self::List(Vec::new())
    }
}

impl IdSet {
    pub(super) const fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::List(ids) => ids.len(),
            Self::Bitmap { len, .. } => *len as usize,
        }
    }

    pub(super) fn insert(&mut self, id: Id) {
        match self {
            Self::One(only) if *only == id => {}
            Self::One(only) => *self = Self::List(vec![id.min(*only), id.max(*only)]),
            Self::List(ids) if ids.is_empty() => *self = Self::One(id),
            Self::List(ids) => {
                let Err(position) = ids.binary_search(&id) else { return };
                ids.insert(position, id);
                if let Some(&highest_ever) = ids.get(LIST_IDS_MAX) {
                    *self = Self::Bitmap {
                        len: ids.len() as u32,
                        ids: Box::new(ids.iter().collect()),
                        highest_ever,
                    };
                }
            }
            Self::Bitmap { ids, len, highest_ever } => {
                *len += u32::from(ids.insert(id));
                *highest_ever = id.max(*highest_ever);
            }
        }
    }

    pub(super) fn remove(&mut self, id: Id) {
        match self {
            Self::One(only) if *only == id => *self = Self::default(),
            Self::One(_) => {}
            Self::List(ids) => {
                ids.retain(|other| *other != id);
                if ids.len() <= ids.capacity() / 4 {
                    ids.shrink_to_fit();
                }
            }
            Self::Bitmap { ids, len, .. } => {
                *len -= u32::from(ids.remove(id));
                if *len as usize <= LIST_IDS_MAX / 2 {
                    *self = Self::List(ids.iter().collect());
                }
            }
        }
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        match self {
            Self::One(only) => *only == id,
            Self::List(ids) => ids.binary_search(&id).is_ok(),
            Self::Bitmap { ids, .. } => ids.contains(id),
        }
    }

    pub(super) fn to_vec(&self) -> Vec<Id> {
        match self {
            Self::One(id) => vec![*id],
            Self::List(ids) => ids.clone(),
            Self::Bitmap { ids, .. } => to_vec(ids),
        }
    }

    pub(super) fn intersects(&self, candidates: &RoaringBitmap) -> bool {
        match self {
            Self::One(id) => candidates.contains(*id),
            Self::List(ids) => ids.iter().any(|id| candidates.contains(*id)),
            Self::Bitmap { ids, .. } => !ids.is_disjoint(candidates),
        }
    }

    /// Returns the ids that are among `candidates`, in ascending order.
    pub(super) fn within(&self, candidates: &RoaringBitmap) -> Vec<Id> {
        if let Self::Bitmap { ids, .. } = self {
            return to_vec(&(&**ids & candidates));
        }
        let mut ids = self.to_vec();
        ids.retain(|id| candidates.contains(*id));
        ids
    }

    /// Returns the allocated bytes, which for a bitmap are an estimate.
    pub(super) fn memory_bytes(&self) -> usize {
        // A bitmap has a container for each 65,536 ids: 8 KiB of bits, or a growing array of 16-bit numbers.
        const CONTAINER_HEADER_BYTES: usize = 64;
        match self {
            Self::One(_) => 0,
            Self::List(ids) => allocation_size(ids.capacity() * size_of::<Id>()),
            Self::Bitmap { highest_ever, .. } => {
                let containers = self.len().min((highest_ever >> 16) as usize + 1);
                (containers + 1) * CONTAINER_HEADER_BYTES + (3 * self.len()).min(containers * 8192)
            }
        }
    }
}

/// Lists `ids` in bulk, which is several times as fast as `collect`.
pub(super) fn to_vec(ids: &RoaringBitmap) -> Vec<Id> {
    let mut list = vec![0; ids.len() as usize];
    let _ = ids.iter().next_many(&mut list);
    list
}

/// Collects the candidates that are in at least one of many sets.
pub(super) struct Union<'a> {
    /// `None` if every record is a candidate.
    candidates: Option<&'a RoaringBitmap>,
    found: RoaringBitmap,
    /// Ids in any order, which are cheaper to add together.
    pending: Vec<Id>,
}

impl<'a> Union<'a> {
    /// Bounds the memory of a query that names the same sets many times.
    const PENDING_IDS_MAX: usize = if cfg!(test) { 32 } else { 1 << 16 };

    pub(super) fn within(candidates: Option<&'a RoaringBitmap>) -> Self {
        Self { candidates, found: RoaringBitmap::new(), pending: Vec::new() }
    }

    pub(super) fn add_set(&mut self, set: &IdSet) {
        match set {
            IdSet::One(id) => self.add_ids([*id]),
            IdSet::List(ids) => self.add_ids(ids.iter().copied()),
            IdSet::Bitmap { ids, .. } => {
                if self.found.is_empty() {
                    self.add_pending();
                }
                match self.candidates {
                    Some(candidates) => self.add_found(&**ids & candidates),
                    None => self.found |= &**ids,
                }
            }
        }
    }

    pub(super) fn add_ids(&mut self, ids: impl IntoIterator<Item = Id>) {
        self.pending.extend(ids);
        if self.pending.len() >= Self::PENDING_IDS_MAX {
            self.add_pending();
        }
    }

    pub(super) fn finish(mut self) -> RoaringBitmap {
        self.add_pending();
        self.found
    }

    fn add_found(&mut self, ids: RoaringBitmap) {
        if self.found.is_empty() { self.found = ids } else { self.found |= ids }
    }

    fn add_pending(&mut self) {
        let Some(highest) = self.pending.iter().max() else { return };
        let dense_bytes = *highest as usize / 8 + 1;
        // Setting bits is faster than sorting, unless the ids are sparse.
        let mut ids = if dense_bytes <= 32 * self.pending.len() {
            let mut bits = vec![0u8; dense_bytes];
            self.pending.iter().for_each(|id| bits[*id as usize / 8] |= 1 << (id % 8));
            RoaringBitmap::from_lsb0_bytes(0, &bits)
        } else {
            self.pending.sort_unstable();
            self.pending.dedup();
            RoaringBitmap::from_sorted_iter(self.pending.iter().copied()).unwrap_or_default()
        };
        if let Some(candidates) = self.candidates {
            ids &= candidates;
        }
        self.add_found(ids);
        self.pending.clear();
    }
}
