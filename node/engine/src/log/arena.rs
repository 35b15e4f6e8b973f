//! Memory for frames: segments that are written once and used again when all their frames are gone.
//!
//! Touching fresh memory costs more than copying into it, so what the in-memory log has let go of is
//! taken again, oldest first, and what is kept for that is bounded in bytes. A frame lies within one segment; a longer one
//! gets a larger segment.

use crate::store::frame::HEAD;
use bytes::BytesMut;
use std::collections::VecDeque;

/// The size of a segment.
pub(crate) const SEGMENT: usize = 1 << 20;

/// What is kept beyond the log's own budget: the segment that is written next, and one that replicas are still being sent.
const SPARE: usize = 2 * SEGMENT;

/// Memory that is written from its beginning to its end.
#[derive(Debug, Default)]
struct Segment {
    /// What is left of it behind the last frame.
    rest: BytesMut,
    /// How much it was when it was new.
    size: usize,
}

/// Where the next frame is written.
#[derive(Debug, Default)]
pub(crate) struct Arena {
    /// The frame that is being written, and the room behind it.
    open: BytesMut,
    /// The size of the segment that it lies in.
    open_size: usize,
    /// The others, oldest first: empty handles that can be reclaimed once their frames are gone.
    full: VecDeque<Segment>,
    /// What they occupy.
    full_bytes: usize,
    /// What the log may occupy.
    budget: usize,
}

impl Arena {
    /// For a log of this many bytes.
    #[must_use]
    pub(crate) fn new(budget: usize) -> Self {
        Self { budget, ..Self::default() }
    }

    /// The log has another budget from now on. Memory that it does not need any more is given back.
    pub(crate) fn set_budget(&mut self, budget: usize) {
        self.budget = budget;
        if self.open.is_empty() && self.open_size > budget.saturating_add(SPARE) {
            (self.open, self.open_size) = (BytesMut::new(), 0);
        }
        self.trim();
    }

    /// Begins a frame: its header's bytes are there, to be filled in.
    pub(crate) fn begin(&mut self) {
        self.make_room(HEAD);
        self.open.resize(HEAD, 0);
    }

    /// Adds to the body of the frame that was begun.
    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        self.make_room(bytes.len());
        self.open.extend_from_slice(bytes);
    }

    /// Ends the frame.
    #[must_use]
    pub(crate) fn finish(&mut self) -> BytesMut {
        self.open.split()
    }

    /// Drops the frame that was begun.
    pub(crate) fn abandon(&mut self) {
        self.open.clear();
    }

    fn make_room(&mut self, more: usize) {
        let begun = self.open.len();
        if self.open.capacity() - begun >= more {
            return;
        }
        // Sizes double: a frame that grows is moved a few times only, and what it leaves fits the next one that grows.
        let size = (begun + more).next_power_of_two().max(SEGMENT);
        // What was begun moves: a frame never crosses a segment.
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

    /// A segment of this size: the oldest whose frames are gone, or a new one.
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

    /// Lets the oldest go while more is kept than the log may occupy. What somebody still reads is freed when they are
    /// done.
    fn trim(&mut self) {
        while self.full_bytes > self.budget.saturating_add(SPARE)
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
        assert_eq!(arena.open.len() - HEAD, body.len());
        arena.finish().freeze()
    }

    #[test]
    fn what_is_written_piece_by_piece_is_one_frame_whatever_its_size() {
        let mut arena = Arena::new(4 * SEGMENT);
        for len in [0, 1, 700_000, 700_001, SEGMENT, 3 * SEGMENT, 5] {
            let body: Vec<u8> = (0..len).map(|i| (i * 7) as u8).collect();
            assert_eq!(frame(&mut arena, &body)[HEAD..], body, "{len}");
        }
    }

    #[test]
    fn segments_whose_frames_are_gone_are_used_again_and_those_that_are_read_are_not() {
        let mut arena = Arena::new(2 * SEGMENT);
        let held = frame(&mut arena, &vec![1; SEGMENT - HEAD]);
        let mut seen = HashSet::new();
        for round in 0..50u8 {
            seen.insert(frame(&mut arena, &vec![round; SEGMENT - HEAD]).as_ptr() as usize);
            assert!(held[HEAD..].iter().all(|byte| *byte == 1), "a frame that is held was overwritten");
        }
        assert!(seen.len() <= 8, "{} segments for frames that are all gone", seen.len());
    }

    #[test]
    fn a_long_frame_that_comes_in_many_pieces_is_moved_a_few_times_only() {
        let mut arena = Arena::new(4 * SEGMENT);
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
    fn what_is_kept_for_the_next_frames_is_bounded_in_bytes_whatever_their_size() {
        let mut arena = Arena::new(8 * SEGMENT);
        let mut log = VecDeque::new();
        for round in 0..100 {
            log.push_back(frame(&mut arena, &vec![1; (1 + round % 7) * SEGMENT]));
            log.drain(..log.len().saturating_sub(2));
        }
        assert!(arena.full_bytes <= 10 * SEGMENT, "{} bytes", arena.full_bytes);
        arena.set_budget(SEGMENT);
        assert!(arena.full_bytes <= 3 * SEGMENT, "{} bytes", arena.full_bytes);
    }

    #[test]
    fn an_abandoned_frame_leaves_nothing_behind() {
        let mut arena = Arena::new(SEGMENT);
        arena.begin();
        arena.extend(b"lost");
        arena.abandon();
        assert_eq!(frame(&mut arena, b"kept")[HEAD..], *b"kept");
    }
}
