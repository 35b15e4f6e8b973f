//! Decides whether the calls on one register are linearizable, using Wing and Gong's search with Lowe's cache
//! of visited states.
//!
//! Three pruning rules keep the search nearly linear when written values are distinct. None of them discards
//! a valid linearization:
//!
//! * A read of the current value is linearized immediately.
//! * A call with an unknown outcome is linearized only if a waiting call expects its value.
//! * A value is not overwritten while a completed call still expects it and no remaining call can write it
//!   again.

use std::collections::HashSet;

/// The end time of a call whose outcome is unknown.
pub(super) const OPEN: u64 = u64::MAX;

/// A call on a register. Values are small numbers, and 0 is nil.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    /// The call's index among the key's operations.
    pub(super) op: usize,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) expects: Option<usize>,
    pub(super) sets: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    Linearizable,
    Violation,
    GaveUp,
}

/// Parameters shared by all searches on one key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Problem {
    /// Exclusive upper bound on the values.
    pub(super) values: usize,
    /// The register's initial value, or `None` if it may be any value.
    pub(super) initial: Option<usize>,
    pub(super) steps_max: u64,
}

/// A backtracking frame: a call that was linearized, and the alternatives to it.
struct Frame {
    call: usize,
    value_before: Option<usize>,
    /// Where this frame's alternatives begin in `Search::choices`.
    choices_from: usize,
}

struct Search {
    calls: Vec<Call>,
    /// A circular linked list of the remaining events in time order. Index `2 * call` is a call's start,
    /// `2 * call + 1` is its end, and the last index is the head.
    next: Vec<usize>,
    previous: Vec<usize>,
    /// For each value, the number of remaining completed calls that expect it. `writers` counts all remaining
    /// calls that set it.
    readers: Vec<u32>,
    writers: Vec<u32>,
    completed_left: usize,
    value: Option<usize>,
    /// A hash of the set of linearized calls: the XOR of 128 random bits for each call.
    taken: u128,
    choices: Vec<usize>,
}

pub(super) fn search(calls: &[Call], problem: Problem) -> Answer {
    let mut search = Search::new(calls, problem);
    let mut visited: HashSet<u128> = HashSet::new();
    let mut frames: Vec<Frame> = Vec::with_capacity(calls.len());
    let mut branches = 0;
    while search.completed_left > 0 {
        let mut choices_from = search.choices.len();
        search.list_choices();
        // Only states with a choice are remembered: from any other, one path leads to the next such state.
        if search.choices.len() > choices_from + 1 {
            branches += 1;
            if branches > problem.steps_max {
                return Answer::GaveUp;
            }
            if !visited.insert(search.taken ^ bits(!search.value.map_or(0, |value| value + 1))) {
                search.choices.truncate(choices_from);
            }
        }
        while search.choices.len() == choices_from {
            let Some(frame) = frames.pop() else { return Answer::Violation };
            search.put_back(&frame);
            choices_from = frame.choices_from;
        }
        if let Some(call) = search.choices.pop() {
            frames.push(Frame { call, value_before: search.value, choices_from });
            search.take(call);
        }
    }
    Answer::Linearizable
}

/// Bits that look random, by SplitMix64.
fn bits(number: usize) -> u128 {
    let mix = |x: u64| {
        let x = x.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    let high = mix(number as u64 ^ (1 << 40));
    (u128::from(high) << 64) | u128::from(mix(high))
}

impl Search {
    fn new(calls: &[Call], problem: Problem) -> Self {
        let mut expected = vec![false; problem.values];
        calls.iter().filter_map(|call| call.expects).for_each(|value| expected[value] = true);
        let matters = |call: &&Call| call.end != OPEN || call.sets.is_some_and(|value| expected[value]);
        let calls: Vec<Call> = calls.iter().filter(matters).copied().collect();
        let (mut readers, mut writers) = (vec![0; problem.values], vec![0; problem.values]);
        // At equal times starts come first, so that calls which touch are concurrent.
        let mut events = Vec::with_capacity(2 * calls.len());
        for (at, call) in calls.iter().enumerate() {
            events.push((2 * call.start, 2 * at));
            if call.end != OPEN {
                events.push((2 * call.end + 1, 2 * at + 1));
                call.expects.inspect(|value| readers[*value] += 1);
            }
            call.sets.inspect(|value| writers[*value] += 1);
        }
        events.sort_unstable_by_key(|(time, _)| *time);
        let head = 2 * calls.len();
        let (mut next, mut previous, mut last) = (vec![head; head + 1], vec![head; head + 1], head);
        for (_, event) in &events {
            (next[last], previous[*event], last) = (*event, last, *event);
        }
        previous[head] = last;
        let (completed_left, value) = (events.len() - calls.len(), problem.initial);
        Self { calls, next, previous, readers, writers, completed_left, value, taken: 0, choices: Vec::new() }
    }

    /// The calls that start before the first end that is left.
    fn waiting(&self) -> impl Iterator<Item = usize> {
        let head = 2 * self.calls.len();
        let events = std::iter::successors(Some(self.next[head]), |event| Some(self.next[*event]));
        events.take_while(move |event| *event != head && event & 1 == 0).map(|event| event / 2)
    }

    /// Adds the calls that can come next to `choices`, the most urgent one last.
    fn list_choices(&mut self) {
        let mut choices = std::mem::take(&mut self.choices);
        let from = choices.len();
        let is_needed = self.value.is_some_and(|value| self.readers[value] > 0 && self.writers[value] == 0);
        for at in self.waiting() {
            let call = &self.calls[at];
            if call.expects.is_some() && self.value.is_some() && call.expects != self.value {
                continue;
            }
            if call.sets.is_none() && self.value.is_some() {
                choices.truncate(from);
                choices.push(at);
                break;
            }
            let is_useful =
                call.end != OPEN || self.waiting().any(|other| self.calls[other].expects == call.sets);
            // A needed value may be overwritten only by its last reader.
            let is_last_reader =
                || call.end != OPEN && call.expects.is_some_and(|value| self.readers[value] == 1);
            if is_useful && (!is_needed || is_last_reader()) {
                choices.push(at);
            }
        }
        choices[from..].sort_unstable_by_key(|at| std::cmp::Reverse(self.calls[*at].end));
        self.choices = choices;
    }

    fn take(&mut self, at: usize) {
        let call = self.calls[at];
        self.unlink(2 * at);
        if call.end != OPEN {
            self.unlink(2 * at + 1);
            self.completed_left -= 1;
            call.expects.inspect(|value| self.readers[*value] -= 1);
        }
        call.sets.inspect(|value| self.writers[*value] -= 1);
        self.value = call.sets.or(call.expects).or(self.value);
        self.taken ^= bits(at);
    }

    fn put_back(&mut self, frame: &Frame) {
        let call = self.calls[frame.call];
        if call.end != OPEN {
            self.relink(2 * frame.call + 1);
            self.completed_left += 1;
            call.expects.inspect(|value| self.readers[*value] += 1);
        }
        self.relink(2 * frame.call);
        call.sets.inspect(|value| self.writers[*value] += 1);
        self.value = frame.value_before;
        self.taken ^= bits(frame.call);
    }

    fn unlink(&mut self, event: usize) {
        let (before, after) = (self.previous[event], self.next[event]);
        (self.next[before], self.previous[after]) = (after, before);
    }

    fn relink(&mut self, event: usize) {
        let (before, after) = (self.previous[event], self.next[event]);
        (self.next[before], self.previous[after]) = (event, event);
    }
}
