//! A connection's read buffer, borrowed from a pool while the connection has input.
//!
//! Each worker thread has a pool, so an idle connection owns no buffer. A connection keeps its buffer while
//! an incomplete command fills at least half of it; a smaller remainder is usually moved to an allocation of
//! its own size. A buffer grows with the bytes that have arrived, never with the length that a header
//! announces (I12).

use capstan_node_resp::parse::Parser;
use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The size of a pooled buffer in bytes: one read can take a pipeline of 16 values of 16 KB.
pub const BUFFER: usize = 256 * 1024;
/// Maximum number of idle buffers in the pool of each worker thread.
const IDLE_BUFFERS_MAX: usize = 4;
/// When a command does not fit, its buffer grows in one step to at most twice its size or to this size,
/// whichever is larger, and never far beyond what the command needs.
const GROWTH_STEP_BYTES: usize = 1024 * 1024;

/// Maximum number of connections in the process that may keep a mostly empty pooled buffer while a command is
/// still arriving, which saves copying the partial command out and back. All other connections do copy it
/// out, so that memory stays bounded (I12).
const BUFFER_HOLDERS_MAX: usize = 64;

static BUFFER_HOLDERS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// A cache of empty input buffers, for each thread so that it needs no lock.
    static IDLE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Bytes that were read and not yet executed.
#[derive(Debug, Default)]
pub struct Input {
    /// The storage. All its bytes are initialized, so its length is the space available, not the amount read.
    buffer: Vec<u8>,
    /// The offset of the first byte that has not been executed.
    start: usize,
    /// The offset just past the last byte read.
    end: usize,
    /// How long the incomplete command at `start` is known to be at least, in bytes.
    needs: usize,
    /// Whether this connection is one of the few, counted in [`BUFFER_HOLDERS`], that may keep a mostly empty
    /// pooled buffer.
    is_holder: bool,
    /// The state of the unfinished command.
    pub parser: Parser,
}

impl Input {
    /// Returns the bytes that have been read but not executed.
    #[must_use]
    pub fn pending(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Returns the parser and the pending bytes.
    pub fn parts(&mut self) -> (&mut Parser, &[u8]) {
        (&mut self.parser, &self.buffer[self.start..self.end])
    }

    /// Returns the number of pending bytes, and the size of the rest of the buffer.
    #[must_use]
    pub fn size(&self) -> (usize, usize) {
        (self.end - self.start, self.buffer.len() - (self.end - self.start))
    }

    /// Marks the first `len` pending bytes as executed.
    pub fn consume(&mut self, len: usize) {
        self.start = (self.start + len).min(self.end);
        self.needs = 0;
    }

    /// Records that the first pending command is incomplete, and at least `needs` bytes long.
    pub const fn expect(&mut self, needs: usize) {
        self.needs = needs;
    }

    /// Returns the free space to read into, which is never empty.
    pub fn free_space(&mut self) -> &mut [u8] {
        self.make_room();
        &mut self.buffer[self.end..]
    }

    /// Records that `len` bytes were read into the free space.
    pub fn filled(&mut self, len: usize) {
        self.end = (self.end + len).min(self.buffer.len());
    }

    fn make_room(&mut self) {
        let len = self.end - self.start;
        if len == 0 {
            (self.start, self.end) = (0, 0);
        }
        if self.buffer.len() < BUFFER {
            // The connection has no buffer, or only a small allocation with leftover bytes: switch to a
            // pooled buffer.
            let mut lent = borrow();
            lent[..len].copy_from_slice(&self.buffer[self.start..self.end]);
            (self.buffer, self.start, self.end) = (lent, 0, len);
        }
        let fits = self.start + self.needs <= self.buffer.len();
        if self.end < self.buffer.len() && (fits || self.buffer.len() - self.end >= BUFFER / 4) {
            return;
        }
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, len);
        }
        if self.end == self.buffer.len() {
            let wanted = self.needs.max(len + 1).min((2 * len).max(GROWTH_STEP_BYTES));
            self.buffer.resize(wanted.max(len + 4096), 0);
        }
    }

    /// Called when no more input is available. Returns the buffer to the pool, unless an incomplete command
    /// justifies keeping it.
    pub fn idle(&mut self) {
        let len = self.end - self.start;
        if len == 0 {
            self.stop_holding();
        }
        if self.buffer.is_empty() || (len > 0 && (2 * len >= self.buffer.len() || self.try_keep_buffer())) {
            return;
        }
        self.release_buffer();
    }

    /// Moves the pending bytes to an allocation of their own and returns the buffer to the pool, so that
    /// other connections of this worker thread can use it meanwhile.
    pub fn release_buffer(&mut self) {
        let rest = self.pending().to_vec();
        (self.start, self.end) = (0, rest.len());
        give_back(std::mem::replace(&mut self.buffer, rest));
    }

    /// Returns whether this connection may keep its buffer while the rest of a command arrives. If so, it is
    /// counted in `BUFFER_HOLDERS`.
    fn try_keep_buffer(&mut self) -> bool {
        if !self.is_holder && BUFFER_HOLDERS.fetch_add(1, Ordering::Relaxed) < BUFFER_HOLDERS_MAX {
            self.is_holder = true;
        } else if !self.is_holder {
            BUFFER_HOLDERS.fetch_sub(1, Ordering::Relaxed);
        }
        self.is_holder
    }

    fn stop_holding(&mut self) {
        if std::mem::take(&mut self.is_holder) {
            BUFFER_HOLDERS.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        self.stop_holding();
        give_back(std::mem::take(&mut self.buffer));
    }
}

/// Takes a buffer of [`BUFFER`] bytes from this thread's pool, or allocates one.
fn borrow() -> Vec<u8> {
    IDLE.with_borrow_mut(Vec::pop).unwrap_or_else(|| vec![0; BUFFER])
}

fn give_back(buffer: Vec<u8>) {
    if buffer.len() == BUFFER {
        // The pool may already be destroyed if the thread is exiting.
        let _ = IDLE.try_with(|idle| {
            if let Ok(mut idle) = idle.try_borrow_mut()
                && idle.len() < IDLE_BUFFERS_MAX
            {
                idle.push(buffer);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrive(input: &mut Input, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let len = input.free_space().len().min(bytes.len());
            input.free_space()[..len].copy_from_slice(&bytes[..len]);
            input.filled(len);
            bytes = &bytes[len..];
        }
    }

    #[test]
    fn bytes_stay_in_order_through_growth_waiting_and_consumption() {
        let all: Vec<u8> = (0..3_000_000u32).map(|i| (i % 251) as u8).collect();
        let (mut input, mut at, mut end) = (Input::default(), 0, 0);
        for step in [1, 5000, 100_000, 700_000, 1, 1_500_000, 300_000, 2] {
            arrive(&mut input, &all[end..end + step]);
            end += step;
            input.idle();
            assert_eq!(input.pending(), &all[at..end]);
            let taken = step / 2;
            input.consume(taken);
            at += taken;
            input.idle();
            assert_eq!(input.pending(), &all[at..end]);
        }
        input.consume(end - at);
        input.idle();
        assert_eq!(input.size(), (0, 0), "an idle connection owns no buffer");
    }

    #[test]
    fn an_announced_length_reserves_nothing_before_its_bytes_come() {
        let mut input = Input::default();
        arrive(&mut input, b"*2\r\n$3\r\nGET\r\n$536870912\r\n");
        input.expect(536_870_912 + 100);
        assert!(input.free_space().len() <= BUFFER);
        arrive(&mut input, &vec![b'x'; BUFFER]);
        input.expect(536_870_912 + 100);
        let (used, free) = (input.free_space().len(), input.size());
        assert!(used <= GROWTH_STEP_BYTES && free.0 + free.1 <= 2 * GROWTH_STEP_BYTES, "{used} {free:?}");
    }

    #[test]
    fn many_connections_with_partial_commands_use_little_memory() {
        let mut all: Vec<Input> = (0..200).map(|_| Input::default()).collect();
        for input in &mut all {
            arrive(input, b"*2\r\n$3\r\nGET\r\n$100\r\nabc");
            input.idle();
        }
        let large = all.iter().filter(|input| input.size().1 > 1000).count();
        assert!(large <= BUFFER_HOLDERS_MAX, "{large} keep a whole buffer");
    }
}
