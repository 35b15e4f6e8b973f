//! Records one shard's acknowledgements: the count per millisecond, the answering node, and the gaps
//! ("silences") between them. Pure.

use capstan_proto::env::BootInstant;
use std::time::Duration;

/// Shorter silences are not recorded individually.
const SILENCE_MIN: Duration = Duration::from_millis(3);

/// The acknowledgements of one shard, in order.
#[derive(Debug)]
pub(crate) struct Timeline {
    begun: BootInstant,
    last: BootInstant,
    /// The start and end of each recorded silence.
    silences: Vec<(BootInstant, BootInstant)>,
    /// Acknowledgements in each millisecond since the beginning.
    per_ms: Vec<u32>,
    /// Each change of the answering node, with its time.
    answered_by: Vec<(BootInstant, String)>,
}

impl Timeline {
    pub(crate) fn new(begun: BootInstant) -> Self {
        Self { begun, last: begun, silences: Vec::new(), per_ms: Vec::new(), answered_by: Vec::new() }
    }

    /// Records that `node` has acknowledged an operation.
    pub(crate) fn note(&mut self, at: BootInstant, node: &str) {
        if at.since(self.last) >= SILENCE_MIN {
            self.silences.push((self.last, at));
        }
        self.last = self.last.max(at);
        let ms = self.ms(at);
        if self.per_ms.len() <= ms {
            self.per_ms.resize(ms + 1, 0);
        }
        self.per_ms[ms] += 1;
        if self.answered_by.last().is_none_or(|(_, last)| last != node) {
            self.answered_by.push((at, node.to_owned()));
        }
    }

    fn ms(&self, at: BootInstant) -> usize {
        at.since(self.begun).as_millis() as usize
    }

    /// Returns the time of the newest acknowledgement, and the node that sent it.
    pub(crate) fn last(&self) -> Option<(BootInstant, &str)> {
        self.answered_by.last().map(|(_, node)| (self.last, node.as_str()))
    }

    /// The longest time without an acknowledgement between two instants: the clock starts at the first of
    /// them.
    pub(crate) fn longest_silence(&self, from: BootInstant, to: BootInstant) -> Duration {
        let within = |(begin, end): &(BootInstant, BootInstant)| {
            let (begin, end) = ((*begin).max(from), (*end).min(to));
            if end > begin { end.since(begin) } else { Duration::ZERO }
        };
        let open = (self.last, to);
        self.silences.iter().chain([&open]).map(within).max().unwrap_or_default()
    }

    /// The first acknowledgement by another node than this one after an instant.
    pub(crate) fn first_by_another(&self, node: &str, after: BootInstant) -> Option<(BootInstant, &str)> {
        let mut later = self.answered_by.iter().filter(|(at, who)| *at > after && who != node);
        later.next().map(|(at, who)| (*at, who.as_str()))
    }

    /// Acknowledgements in each span of so many milliseconds between two instants.
    pub(crate) fn counts(&self, from: BootInstant, to: BootInstant, ms: usize) -> Vec<u32> {
        let (from, to) = (self.ms(from), self.ms(to));
        let count = |at: usize| -> u32 {
            let (begin, end) = (at.min(self.per_ms.len()), (at + ms).min(self.per_ms.len()));
            self.per_ms[begin..end].iter().sum()
        };
        (from..to).step_by(ms.max(1)).map(count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn longest_silence_is_clipped_to_the_window() {
        let mut timeline = Timeline::new(at(1000));
        for t in [1001, 1002, 1100, 1101, 1300] {
            timeline.note(at(t), "h:1");
        }
        assert_eq!(timeline.longest_silence(at(1000), at(1200)), ms(99), "cut off at the end of the window");
        assert_eq!(timeline.longest_silence(at(1000), at(1101)), ms(98));
        assert_eq!(timeline.longest_silence(at(1090), at(1101)), ms(10), "the clock starts in the silence");
        assert_eq!(timeline.longest_silence(at(1300), at(1350)), ms(50), "nothing came after it");
    }

    #[test]
    fn acknowledgements_are_counted_by_millisecond_and_node() {
        let mut timeline = Timeline::new(at(1000));
        for (t, count, node) in [(1001, 3, "h:1"), (1005, 2, "h:1"), (1009, 4, "h:2")] {
            (0..count).for_each(|_| timeline.note(at(t), node));
        }
        assert_eq!(timeline.last(), Some((at(1009), "h:2")));
        assert_eq!(timeline.counts(at(1000), at(1010), 5), [3, 6]);
        assert_eq!(timeline.counts(at(1008), at(1012), 1), [0, 4, 0, 0]);
        assert_eq!(timeline.first_by_another("h:1", at(1002)), Some((at(1009), "h:2")));
        assert_eq!(timeline.first_by_another("h:2", at(1002)), None);
    }
}
