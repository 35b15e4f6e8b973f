//! Lends a large string to replies without copying it, and frees an entry when its last owner is gone.
//!
//! A WIDE entry counts the owners of its allocation: the entry, and each [`SharedText`]. While there are
//! several, a change of the value goes to a new allocation. The header and the expiry may still change in
//! place, because a `SharedText` reads neither.

use super::shape::{TYPE, WIDE};
use super::{Entry, layout};
use std::alloc::dealloc;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering};

/// A shorter string costs less to copy than to share.
const SHARED_BYTES_MIN: usize = 8 * 1024;

/// The value that a string had when [`Entry::share_text`] was called. It needs no lock.
#[derive(Debug)]
pub struct SharedText {
    allocation: NonNull<u8>,
    owners_at: usize,
    value_at: usize,
    len: usize,
}

// SAFETY: the handle uses only an atomic counter and the value, which does not change while it is shared.
unsafe impl Send for SharedText {}
// SAFETY: as for `Send`.
unsafe impl Sync for SharedText {}

impl Entry {
    /// Returns a handle to the value, if it is a string that is long enough to be worth sharing.
    #[inline]
    #[must_use]
    pub fn share_text(&self) -> Option<SharedText> {
        let (owners, shape) = (self.owners()?, self.shape());
        (shape.kind & TYPE == 0 && shape.vlen >= SHARED_BYTES_MIN).then(|| {
            owners.fetch_add(1, Ordering::Relaxed);
            let (owners_at, value_at) = (self.owners_at(), shape.value_at());
            SharedText { allocation: self.0, owners_at, value_at, len: shape.vlen }
        })
    }

    /// Returns the offset of the counter in a WIDE entry.
    fn owners_at(&self) -> usize {
        self.shape().key_at() - size_of::<AtomicU64>()
    }

    #[inline]
    fn owners(&self) -> Option<&AtomicU64> {
        // SAFETY: a WIDE entry has an initialised counter before its key, at a multiple of 8. It is written
        // without atomics only through `&mut Entry`, and only if there is no other owner.
        (self.header().kind & WIDE != 0).then(|| unsafe { self.0.add(self.owners_at()).cast().as_ref() })
    }

    /// Returns whether a [`SharedText`] refers to the value. If not, all reads through earlier handles are
    /// complete.
    #[inline]
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.owners().is_some_and(|owners| owners.load(Ordering::Acquire) > 1)
    }

    /// Moves the entry to an allocation of its own if it is shared, so that its value may be changed.
    #[inline]
    pub(super) fn unshare(&mut self) {
        if self.is_shared() {
            // Only strings are shared, so the copy has no pointer to a collection.
            self.replace_with(self.shallow_copy(self.db(), self.key(), self.expires()));
        }
    }
}

/// Removes one owner, and returns whether it was the last.
fn release(owners: &AtomicU64) -> bool {
    owners.fetch_sub(1, Ordering::AcqRel) == 1
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.owners().is_some_and(|owners| !release(owners)) {
            return;
        }
        if self.is_compressed() {
            // SAFETY: the entry is freed below.
            unsafe { self.release_dictionary() };
        } else if let Some(object) = self.pointer() {
            // SAFETY: from `Box::into_raw`, owned by this entry alone (third invariant), and never used
            // again.
            drop(unsafe { Box::from_raw(object) });
        }
        // SAFETY: allocated with exactly this layout (first invariant), and no other owner is left.
        unsafe { dealloc(self.0.as_ptr(), layout(self.shape().size())) }
    }
}

impl AsRef<[u8]> for SharedText {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: this is the range of the value, which is initialised. The handle keeps the allocation alive
        // and the value unchanged (first invariant).
        unsafe { std::slice::from_raw_parts(self.allocation.as_ptr().add(self.value_at), self.len) }
    }
}

impl Drop for SharedText {
    fn drop(&mut self) {
        // SAFETY: the handle keeps the allocation alive, and the counter does not move while it is shared.
        if release(unsafe { self.allocation.add(self.owners_at).cast().as_ref() }) {
            // SAFETY: the value is the last part of the allocation, so `value_at + len` is the allocation's
            // size. No other owner is left.
            unsafe { dealloc(self.allocation.as_ptr(), layout(self.value_at + self.len)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Kind;
    use capstan_base::time::UnixMs;

    const OLD: [u8; 9000] = [b'o'; 9000];

    #[test]
    fn shared_text_keeps_its_value_through_every_change_of_the_entry() {
        let changes: [fn(&mut Entry); 9] = [
            |entry| entry.replace(b"key", &[b'n'; OLD.len()], entry.expires()),
            |entry| entry.replace(b"key", b"short", None),
            |entry| entry.write(7, b"new"),
            |entry| entry.write(OLD.len(), b"appended"),
            |entry| entry.splice(0, 3, &[b"new"]),
            |entry| entry.splice(1, 9, &[b"new"]),
            |entry| entry.inline_value_mut().unwrap().fill(b'n'),
            |entry| entry.set_expires(Some(UnixMs(9))),
            |entry| entry.set_expires(None),
        ];
        for (change, expires) in changes.iter().flat_map(|change| [(change, None), (change, Some(UnixMs(7)))])
        {
            let [mut entry, mut unshared] = [(); 2].map(|()| Entry::new(1, b"key", &OLD, expires));
            entry.set_access(5);
            let (first, second) = (entry.share_text().unwrap(), entry.share_text().unwrap());
            change(&mut entry);
            change(&mut unshared);
            assert_eq!((entry.value(), entry.expires()), (unshared.value(), unshared.expires()));
            assert!(entry.is(1, b"key") && entry.access() == 5);
            assert_eq!(first.as_ref(), OLD);
            drop((entry, first));
            assert_eq!(std::thread::spawn(move || second.as_ref().to_vec()).join().unwrap(), OLD);
        }
    }

    #[test]
    fn value_changes_in_place_again_after_its_last_handle_is_dropped() {
        let mut entry = Entry::new(0, b"key", &OLD, None);
        let address = entry.value().as_ptr();
        assert_eq!(entry.share_text().map(|shared| shared.as_ref().as_ptr()), Some(address));
        entry.write(0, b"new");
        assert_eq!(entry.value().as_ptr(), address);
    }

    #[test]
    fn short_strings_and_collections_are_not_shared() {
        assert!(Entry::new(0, b"key", &OLD[..SHARED_BYTES_MIN - 1], None).share_text().is_none());
        assert!(Entry::new(0, &OLD, b"short", None).share_text().is_none());
        assert!(Entry::packed(0, b"key", Kind::List, &OLD, None).share_text().is_none());
    }
}
