//! A per-thread pool of reply buffers. A connection borrows one while it executes commands.

use std::cell::RefCell;

/// Replies are flushed once this many bytes have accumulated.
pub const FLUSH_BYTES: usize = 256 * 1024;

/// Maximum number of unused reply buffers in a thread's pool. It is sized for the number of connections whose
/// replies wait for the same batch.
const IDLE_BUFFERS_MAX: usize = 64;
/// A reply buffer with a larger capacity counts against `IDLE_LARGE_BUFFERS_MAX` when it is pooled.
const SMALL_BUFFER_BYTES: usize = 4096;
const IDLE_LARGE_BUFFERS_MAX: usize = 8;
/// Larger reply buffers are freed instead of pooled. Replies are flushed at [`FLUSH_BYTES`], so only one huge
/// reply makes a buffer this large.
const POOLED_BUFFER_BYTES_MAX: usize = 4 * FLUSH_BYTES;

thread_local! {
    /// A cache of empty buffers, for each thread so that it needs no lock.
    static IDLE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer, from the pool if possible.
#[must_use]
pub fn borrow() -> Vec<u8> {
    IDLE.with_borrow_mut(Vec::pop).unwrap_or_default()
}

/// Returns a buffer to this thread's pool, or frees it.
pub fn give_back(mut buffer: Vec<u8>) {
    if buffer.capacity() == 0 || buffer.capacity() > POOLED_BUFFER_BYTES_MAX {
        return;
    }
    buffer.clear();
    let is_large = |buffer: &Vec<u8>| buffer.capacity() > SMALL_BUFFER_BYTES;
    // The thread may be exiting, in which case the pool is gone.
    let _ = IDLE.try_with(|idle| {
        if let Ok(mut idle) = idle.try_borrow_mut()
            && idle.len() < IDLE_BUFFERS_MAX
            && (idle.len() < IDLE_LARGE_BUFFERS_MAX
                || !is_large(&buffer)
                || idle.iter().filter(|it| is_large(it)).count() < IDLE_LARGE_BUFFERS_MAX)
        {
            idle.push(buffer);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_large_buffers_are_kept_however_many_small_ones_are_idle() {
        (0..IDLE_BUFFERS_MAX / 2).for_each(|_| give_back(Vec::with_capacity(SMALL_BUFFER_BYTES)));
        (0..IDLE_BUFFERS_MAX).for_each(|_| give_back(Vec::with_capacity(FLUSH_BYTES)));
        let large =
            std::iter::repeat_with(borrow).take_while(|buffer| buffer.capacity() > SMALL_BUFFER_BYTES);
        assert_eq!(large.count(), IDLE_LARGE_BUFFERS_MAX);
    }
}
