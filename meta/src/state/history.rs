//! The history: a bounded list of changes, each with its time, author, reason and evidence. The oldest events
//! are dropped first.

use super::key_moves::KeyMove;
use super::shared_queue::SharedQueue;
use capstan_proto::env::UnixMs;
use capstan_proto::event::legacy::{self, Sentences};
use capstan_proto::event::{Facts, Subject};
use capstan_proto::ids::{NodeId, ShardId, Version};
use capstan_proto::rpc::v1;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The maximum length in bytes of an event's `what` and `why`.
pub(super) const WHY_MAX: usize = 512;
/// The maximum length in bytes of an event's `evidence`.
pub(super) const EVIDENCE_MAX: usize = 2048;

/// The maximum total size in bytes of the history's events, regardless of `history-length`. The history is
/// part of each Raft snapshot, and writing a larger one would block the Raft log's writer thread for about as
/// long as an election takes. Ten thousand typical events take half of this size.
pub(super) const BYTES_MAX: usize = 8 << 20;

/// An entry of the history: one accepted change of the cluster state, or a run of key-by-key slot moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The generation and log index of the event's command. The commands of an `Operation::Batch` share one
    /// version.
    pub version: Version,
    /// The time of the proposal, on the proposer's wall clock.
    pub time: UnixMs,
    /// The author of the change.
    pub who: String,
    /// A description of the change.
    pub what: String,
    /// The reason for the change.
    pub why: String,
    /// The evidence on which the decision was based.
    pub evidence: String,
    pub subject: Subject,
    /// Set if the event is about key-by-key slot moves. Snapshot format 1 predates the feature level that
    /// sets it.
    #[serde(skip)]
    pub(super) key_move: Option<KeyMove>,
    /// `None` if the event was written below feature level 9. A snapshot of that time cannot store the facts,
    /// and a server that restores one must have the same state as the others (I1).
    #[serde(skip)]
    pub(super) facts: Option<Facts>,
}

impl Event {
    /// Returns the event's kind and values, at whichever feature level it was written.
    #[must_use]
    pub fn facts(&self) -> Cow<'_, Facts> {
        let sentences =
            Sentences { what: &self.what, why: &self.why, evidence: &self.evidence, time: self.time };
        self.facts.as_ref().map_or_else(|| Cow::Owned(legacy::classify(sentences)), Cow::Borrowed)
    }

    /// Returns the event's approximate size in a snapshot.
    fn bytes(&self) -> usize {
        const NUMBERS: usize = 32;
        let texts = self.who.len() + self.what.len() + self.why.len() + self.evidence.len();
        let subject = size_of::<ShardId>() + self.subject.nodes.len() * size_of::<NodeId>();
        let facts = self.facts.as_ref().map_or(0, |facts| {
            let setting = facts.setting.iter().flat_map(|it| [&it.name, &it.value, &it.previous]);
            NUMBERS + 8 * facts.slots.len() + setting.map(String::len).sum::<usize>()
        });
        NUMBERS + texts + subject + facts + self.key_move.as_ref().map_or(0, KeyMove::bytes)
    }

    /// Returns the version of the first commit that the event stands for.
    pub(super) fn first_version(&self) -> Version {
        self.key_move.as_ref().map_or(self.version, |moves| moves.first_version)
    }
}

/// The most recent events, oldest first.
///
/// *Invariants:* there are at most `history-length` events, and `bytes` is their total size.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Event>", into = "Vec<Event>")]
pub struct History {
    events: SharedQueue<Event>,
    bytes: usize,
}

impl From<Vec<Event>> for History {
    fn from(events: Vec<Event>) -> Self {
        let mut history = Self::default();
        events.into_iter().for_each(|event| history.push(event));
        history
    }
}

impl From<History> for Vec<Event> {
    fn from(history: History) -> Self {
        history.events.iter().cloned().collect()
    }
}

impl History {
    pub(super) fn push(&mut self, event: Event) {
        self.bytes += event.bytes();
        self.events.push_back(event);
    }

    /// Removes the event at `index`, counted from the oldest. This is cheap only for a recent event.
    pub(super) fn remove(&mut self, index: usize) {
        self.bytes -= self.events.remove(index).map_or(0, |event| event.bytes());
    }

    /// Drops the oldest events until at most `length` events and `bytes` bytes remain.
    pub(super) fn trim(&mut self, length: usize, bytes: usize) {
        while self.events.len() > length || self.bytes > bytes {
            let Some(oldest) = self.events.pop_front() else { return };
            self.bytes -= oldest.bytes();
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.events.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.len() == 0
    }

    /// Iterates over all events, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Event> + ExactSizeIterator {
        self.events.iter()
    }

    /// Iterates over the changes of cluster-wide settings, oldest first.
    pub fn setting_changes(&self) -> impl Iterator<Item = v1::SettingChange> {
        self.iter().filter_map(|event| event.facts().setting.clone())
    }

    /// Iterates over the events of log entries after `index`, oldest first.
    pub fn after(&self, index: u64) -> impl Iterator<Item = &Event> {
        let from = self.events.partition_point(|event| event.version.index <= index);
        self.events.iter_from(from)
    }
}

/// Truncates `text` to at most `most` bytes, ending it with an ellipsis if it was too long.
#[must_use]
pub(super) fn clip(text: &str, most: usize) -> String {
    const MARK: &str = "…";
    if text.len() <= most {
        return text.to_owned();
    }
    let mut end = most.saturating_sub(MARK.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}{MARK}", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(index: u64) -> Event {
        Event {
            version: Version { generation: 0, index },
            time: UnixMs(index),
            who: "test".into(),
            what: "did".into(),
            why: String::new(),
            evidence: String::new(),
            subject: Subject::default(),
            key_move: None,
            facts: None,
        }
    }

    #[test]
    fn the_oldest_events_are_forgotten_and_the_rest_is_found_by_index() {
        let mut history = History::default();
        for index in 1..=10 {
            history.push(event(index));
            history.trim(4, BYTES_MAX);
        }
        assert_eq!(history.len(), 4);
        assert_eq!(history.after(8).map(|e| e.version.index).collect::<Vec<_>>(), [9, 10]);
        assert_eq!(history.after(0).count(), 4);
        assert_eq!(history.after(99).count(), 0);
    }

    #[test]
    fn byte_limit_applies_regardless_of_history_length() {
        let mut history = History::default();
        for index in 1..=10_000 {
            history.push(Event { evidence: "x".repeat(EVIDENCE_MAX), ..event(index) });
            history.trim(100_000, BYTES_MAX);
        }
        assert!((3000..4100).contains(&history.len()), "{} of 2 KiB each", history.len());
        assert_eq!(history.iter().next_back().map(|event| event.version.index), Some(10_000));
        // A history restored from a snapshot behaves like the original.
        let mut read = History::from(Vec::from(history.clone()));
        [&mut history, &mut read].into_iter().for_each(|history| history.trim(100_000, BYTES_MAX / 2));
        assert_eq!(read, history);
    }

    #[test]
    fn a_long_text_is_cut_at_a_character_and_marked() {
        assert_eq!(clip("short", 10), "short");
        assert_eq!(clip("ääääää", 8), "ää…");
        assert!(clip(&"x".repeat(1000), 512).len() <= 512);
    }
}
