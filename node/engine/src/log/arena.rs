//! An arena for frames. Segments are filled once, and reused when all their frames have been dropped.
//!
//! Touching fresh memory costs more than copying into it, so segments that the backlog has released are
//! reused, oldest first. The memory kept for reuse is bounded. A frame is contiguous within one segment, and
//! a long frame gets a larger segment.

use bytes::BytesMut;
use capstan_node_store::frame::FRAME_HEADER_BYTES;
use std::collections::VecDeque;

/// The minimum size of a segment.
pub(crate) const SEGMENT_BYTES: usize = 1 << 20;

/// Memory that the arena keeps beyond the backlog's size limit: one segment to write next, and one that is
/// still being sent to replicas.
const SPARE_BYTES: usize = 2 * SEGMENT_BYTES;

/// A block of memory that is filled from start to end.
#[derive(Debug, Default)]
struct Segment {
    /// The unused part after the last frame.
    rest: BytesMut,
    /// The full size in bytes.
    size: usize,
}

/// Allocates and assembles frames.
#[derive(Debug, Default)]
pub(crate) struct Arena {
    /// The frame being written, and the free space after it.
    open: BytesMut,
    /// The size of the segment that contains `open`.
    open_size: usize,
    /// The filled segments, oldest first. Their frames own the bytes; each entry is a handle through which
    /// the memory can be reused once those frames are dropped.
    full: VecDeque<Segment>,
    /// The total size of `full`.
    full_bytes: usize,
    /// The size limit of the log, in bytes.
    budget: usize,
}

impl Arena {
    /// Creates an arena for a backlog of at most `budget` bytes.
    #[must_use]
    pub(crate) fn new(budget: usize) -> Self {
        Self { budget, ..Self::default() }
    }

    /// Sets the backlog's size limit in bytes, and frees memory that is no longer needed.
    pub(crate) fn set_budget(&mut self, budget: usize) {
        self.budget = budget;
        if self.open.is_empty() && self.open_size > budget.saturating_add(SPARE_BYTES) {
            (self.open, self.open_size) = (BytesMut::new(), 0);
        }
        self.trim();
    }

    /// Starts a frame, reserving space for its header.
    pub(crate) fn begin(&mut self) {
        self.make_room(FRAME_HEADER_BYTES);
        self.open.resize(FRAME_HEADER_BYTES, 0);
    }

    /// Appends to the body of the current frame.
    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        self.make_room(bytes.len());
        self.open.extend_from_slice(bytes);
    }

    /// Returns the bytes of the current frame.
    #[must_use]
    pub(crate) fn finish(&mut self) -> BytesMut {
        self.open.split()
    }

    /// Discards the current frame.
    pub(crate) fn abandon(&mut self) {
        self.open.clear();
    }

    fn make_room(&mut self, more: usize) {
        let begun = self.open.len();
        if self.open.capacity() - begun >= more {
            return;
        }
        // Sizes are powers of two, so a growing frame moves only a few times, and the segments that it
        // vacates can be reused.
        let size = (begun + more).next_power_of_two().max(SEGMENT_BYTES);
        // Move the partial frame, because a frame never spans segments.
        let mut fresh = self.segment(size);
        fresh.extend_from_slice(&self.open);
        self.open.clear();
        let left = Segment { rest: std::mem::replace(&mut self.open, fresh), size: self.open_size };
        self.open_size = size;
        if left.size > 0 {
            self.full_bytes += left.size;
            self.full.push_back(left);
            self.trim();
        }
    }

    /// Returns a segment of `size` bytes. Reuses the oldest one of that size whose frames were all dropped,
    /// or else allocates one.
    fn segment(&mut self, size: usize) -> BytesMut {
        let is_free = |there: &mut Segment| there.size == size && there.rest.try_reclaim(size);
        let free = self.full.iter_mut().position(is_free).and_then(|at| self.full.remove(at));
        match free {
            Some(segment) => {
                self.full_bytes -= segment.size;
                segment.rest
            }
            None => BytesMut::with_capacity(size),
        }
    }

    /// Releases the oldest segments while the total exceeds the budget. A segment that is still being read is
    /// freed when its last frame is dropped.
    fn trim(&mut self) {
        while self.full_bytes > self.budget.saturating_add(SPARE_BYTES)
            && let Some(oldest) = self.full.pop_front()
        {
            self.full_bytes -= oldest.size;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use std::collections::HashSet;

    fn frame(arena: &mut Arena, body: &[u8]) -> Bytes {
        arena.begin();
        for piece in body.chunks(1000) {
            arena.extend(piece);
        }
        assert_eq!(arena.open.len() - FRAME_HEADER_BYTES, body.len());
        arena.finish().freeze()
    }

    #[test]
    fn pieces_form_one_frame_of_any_size() {
        let mut arena = Arena::new(4 * SEGMENT_BYTES);
        for len in [0, 1, 700_000, 700_001, SEGMENT_BYTES, 3 * SEGMENT_BYTES, 5] {
            let body: Vec<u8> = (0..len).map(|i| (i * 7) as u8).collect();
            assert_eq!(frame(&mut arena, &body)[FRAME_HEADER_BYTES..], body, "{len}");
        }
    }

    #[test]
    fn segments_are_reused_only_after_their_frames_are_dropped() {
        let mut arena = Arena::new(2 * SEGMENT_BYTES);
        let held = frame(&mut arena, &vec![1; SEGMENT_BYTES - FRAME_HEADER_BYTES]);
        let mut seen = HashSet::new();
        for round in 0..50u8 {
            seen.insert(frame(&mut arena, &vec![round; SEGMENT_BYTES - FRAME_HEADER_BYTES]).as_ptr() as usize);
            assert!(
                held[FRAME_HEADER_BYTES..].iter().all(|byte| *byte == 1),
                "a frame that is held was overwritten"
            );
        }
        assert!(seen.len() <= 8, "{} segments for frames that are all gone", seen.len());
    }

    #[test]
    fn large_frame_in_many_pieces_is_reallocated_only_a_few_times() {
        let mut arena = Arena::new(4 * SEGMENT_BYTES);
        arena.begin();
        let mut places = Vec::new();
        for _ in 0..200 {
            arena.extend(&[7; 100_000]);
            places.push(arena.open.as_ptr());
        }
        places.dedup();
        assert!(places.len() <= 6, "moved {} times", places.len());
    }

    #[test]
    fn retained_memory_is_bounded_for_any_frame_size() {
        let mut arena = Arena::new(8 * SEGMENT_BYTES);
        let mut log = VecDeque::new();
        for round in 0..100 {
            log.push_back(frame(&mut arena, &vec![1; (1 + round % 7) * SEGMENT_BYTES]));
            log.drain(..log.len().saturating_sub(2));
        }
        assert!(arena.full_bytes <= 10 * SEGMENT_BYTES, "{} bytes", arena.full_bytes);
        arena.set_budget(SEGMENT_BYTES);
        assert!(arena.full_bytes <= 3 * SEGMENT_BYTES, "{} bytes", arena.full_bytes);
    }

    #[test]
    fn an_abandoned_frame_leaves_nothing_behind() {
        let mut arena = Arena::new(SEGMENT_BYTES);
        arena.begin();
        arena.extend(b"lost");
        arena.abandon();
        assert_eq!(frame(&mut arena, b"kept")[FRAME_HEADER_BYTES..], *b"kept");
    }
}
