//! Reply buffers: kept by each worker thread and lent to a connection for the length of a turn.

use std::cell::RefCell;

/// Replies are sent when so many bytes of them wait.
pub const FLUSH_BYTES: usize = 256 * 1024;

/// A worker keeps this many idle buffers: as many as connections whose replies wait for one batch.
const KEPT: usize = 64;
/// Of buffers beyond this size it keeps only so many.
const SMALL: usize = 4096;
const KEPT_LARGE: usize = 8;
/// Larger buffers than this are freed: a turn ends when [`FLUSH_BYTES`] wait, so they held one huge reply.
const LARGEST: usize = 4 * FLUSH_BYTES;

thread_local! {
    static IDLE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// An empty buffer with some room.
#[must_use]
pub fn borrow() -> Vec<u8> {
    IDLE.with_borrow_mut(Vec::pop).unwrap_or_default()
}

/// Gives a buffer back for others to use.
pub fn give_back(mut buffer: Vec<u8>) {
    if buffer.capacity() == 0 || buffer.capacity() > LARGEST {
        return;
    }
    buffer.clear();
    let is_large = |buffer: &Vec<u8>| buffer.capacity() > SMALL;
    // The thread may be ending: then there is nothing left to give back to.
    let _ = IDLE.try_with(|idle| {
        if let Ok(mut idle) = idle.try_borrow_mut()
            && idle.len() < KEPT
            && (idle.len() < KEPT_LARGE
                || !is_large(&buffer)
                || idle.iter().filter(|it| is_large(it)).count() < KEPT_LARGE)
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
        (0..KEPT / 2).for_each(|_| give_back(Vec::with_capacity(SMALL)));
        (0..KEPT).for_each(|_| give_back(Vec::with_capacity(FLUSH_BYTES)));
        let large = std::iter::repeat_with(borrow).take_while(|buffer| buffer.capacity() > SMALL);
        assert_eq!(large.count(), KEPT_LARGE);
    }
}
