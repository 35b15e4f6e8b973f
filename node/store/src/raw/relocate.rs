//! Moves an entry to another allocation, for compaction.

use super::{Entry, class};

impl Entry {
    /// Returns the address of the entry's allocation.
    #[inline]
    pub(crate) fn address(&self) -> usize {
        self.0.addr().get()
    }

    /// Returns the size of the entry's allocation, without the collection that it may point to.
    #[inline]
    pub(crate) fn block_bytes(&self) -> usize {
        class(self.shape().size())
    }

    /// Moves the entry to a new allocation of the same size. Nothing else about it changes, and a large
    /// collection stays where it is.
    pub(crate) fn relocate(&mut self) {
        let twin = self.shallow_copy(self.db(), self.key(), self.expires());
        self.disown();
        self.replace_with(twin);
    }
}
