//! The channels and patterns that one remote node subscribes to (its *interests*), and the messages queued
//! for that node. This module does no I/O.
//!
//! The list of interests is leased: once a ping is answered, the list is valid for [`LEASE`] from the time
//! that the ping was sent. The remote node confirms a subscription only after this node has acknowledged it
//! or the lease has expired. So a message published within the lease can be matched against the list at once.
//! Any other message is held until the next pong, and matched then.

use crate::pubsub::wire::{Interest, Record};
use crate::resp::glob::{self, Case};
use bytes::Bytes;
use capstan_proto::env::BootInstant;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

/// How long this node may rely on its list of another node's subscriptions, counted from the ping that
/// renewed it.
pub(in crate::pubsub) const LEASE: Duration = Duration::from_secs(1);
/// A node that publishes renews its list of another node's subscriptions when this much of `LEASE` is left.
const RENEW_AT: Duration = Duration::from_millis(500);
/// While this many bytes are queued for a node, further messages for it are dropped.
pub(super) const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The approximate memory that a queued message occupies in addition to its record, in bytes.
const OVERHEAD: usize = 128;
/// Messages are coalesced into writes of about this size. A longer message is written without being copied.
const WRITE_BYTES: usize = 64 * 1024;
/// The capacity, in messages, that an empty queue keeps.
const RETAINED_CAPACITY: usize = 256;

/// A published message, shared by the queues that it waits in.
#[derive(Debug, Clone)]
pub(super) struct Message {
    /// The encoded record.
    pub(super) bytes: Bytes,
    /// The range of the channel name in `bytes`.
    pub(super) channel: Range<usize>,
    pub(super) hash: u64,
    pub(super) published: BootInstant,
}

impl Message {
    fn size(&self) -> usize {
        self.bytes.len() + OVERHEAD
    }
}

/// The channel hashes and patterns that a remote node subscribes to, each with the number of its subscribed
/// names that map to it.
#[derive(Debug, Default)]
struct Interests {
    channels: HashMap<u64, usize>,
    patterns: BTreeMap<Box<[u8]>, usize>,
}

impl Interests {
    fn matches(&self, channel: &[u8], hash: u64) -> bool {
        self.channels.contains_key(&hash)
            || self.patterns.keys().any(|pattern| glob::matches(pattern, channel, Case::Exact))
    }

    fn add(&mut self, interest: Interest<'_>) {
        match interest {
            Interest::Channel(hash) => *self.channels.entry(hash).or_default() += 1,
            Interest::Pattern(pattern) => *self.patterns.entry(pattern.into()).or_default() += 1,
        }
    }

    fn remove(&mut self, interest: Interest<'_>) {
        let is_last = |count: &mut usize| {
            *count -= 1;
            *count == 0
        };
        match interest {
            Interest::Channel(hash) if self.channels.get_mut(&hash).is_some_and(is_last) => {
                self.channels.remove(&hash);
            }
            Interest::Pattern(pattern) if self.patterns.get_mut(pattern).is_some_and(is_last) => {
                self.patterns.remove(pattern);
            }
            Interest::Channel(_) | Interest::Pattern(_) => {}
        }
    }
}

/// The result of offering a message to a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Offered {
    /// The node has no subscriber for it.
    Unwanted,
    /// The message was queued.
    Queued,
    /// The queue is full, or the message is too long for a record.
    Dropped,
}

/// The publisher's state for one remote node: what that node subscribes to, and the messages that wait to be
/// sent to it.
#[derive(Debug, Default)]
pub(super) struct Queue {
    interests: Interests,
    lease_end: BootInstant,
    /// When the unanswered ping was sent, if there is one.
    pinged: Option<BootInstant>,
    wants_lease: bool,
    unacknowledged: Option<u64>,
    /// Messages that are ready to be written, because they match a known subscription of the remote node.
    /// They are older than all messages in `held`.
    ready: VecDeque<Message>,
    held: VecDeque<Message>,
    size: usize,
}

impl Queue {
    /// Queues a message unless the node is known not to want it or the queue is full. `encode` is called only
    /// for a message that is to be queued.
    pub(super) fn offer(
        &mut self,
        (channel, hash): (&[u8], u64),
        now: BootInstant,
        encode: impl FnOnce() -> Option<Message>,
    ) -> Offered {
        self.wants_lease |= now.after(RENEW_AT) >= self.lease_end;
        let can_match = now < self.lease_end && self.held.is_empty();
        if can_match && !self.interests.matches(channel, hash) {
            return Offered::Unwanted;
        }
        let Some(message) = (self.size < QUEUE_BYTES_MAX).then(encode).flatten() else {
            return Offered::Dropped;
        };
        self.size += message.size();
        (if can_match { &mut self.ready } else { &mut self.held }).push_back(message);
        Offered::Queued
    }

    /// Returns whether [`Self::take`] has anything to write.
    pub(super) fn has_output(&self) -> bool {
        !self.ready.is_empty() || self.unacknowledged.is_some() || self.needs_ping()
    }

    fn needs_ping(&self) -> bool {
        self.pinged.is_none() && (self.wants_lease || !self.held.is_empty())
    }

    /// Returns when the unanswered ping was sent, if there is one.
    pub(super) const fn pinged(&self) -> Option<BootInstant> {
        self.pinged
    }

    /// Appends the next records to `out`. Returns a long message to write after them, if any, and the total
    /// number of messages taken.
    pub(super) fn take(&mut self, now: BootInstant, out: &mut Vec<u8>) -> (Option<Bytes>, u64) {
        if let Some(number) = self.unacknowledged.take() {
            Record::Ack(number).put(out);
        }
        if self.needs_ping() {
            self.pinged = Some(now);
            Record::Ping.put(out);
        }
        let mut count = 0;
        while out.len() < WRITE_BYTES {
            let Some(message) = self.ready.pop_front() else {
                self.ready.shrink_to(RETAINED_CAPACITY);
                break;
            };
            self.size -= message.size();
            count += 1;
            if message.bytes.len() >= WRITE_BYTES {
                return (Some(message.bytes), count);
            }
            out.extend_from_slice(&message.bytes);
        }
        (None, count)
    }

    /// Handles a record from the other node. Returns `false` if the record is unexpected.
    pub(super) fn handle_record(&mut self, record: Record<'_>) -> bool {
        match record {
            Record::Add(number, interest) => {
                self.interests.add(interest);
                self.unacknowledged = Some(number);
            }
            Record::Remove(interest) => self.interests.remove(interest),
            Record::Pong => {
                let Some(pinged) = self.pinged.take() else { return false };
                (self.lease_end, self.wants_lease) = (pinged.after(LEASE), false);
                self.match_held();
            }
            Record::Hello { .. } | Record::Message { .. } | Record::Ping | Record::Ack(_) => return false,
        }
        true
    }

    fn match_held(&mut self) {
        while let Some(message) = self.held.pop_front_if(|message| message.published < self.lease_end) {
            if self.interests.matches(&message.bytes[message.channel.clone()], message.hash) {
                self.ready.push_back(message);
            } else {
                self.size -= message.size();
            }
        }
        self.held.shrink_to(RETAINED_CAPACITY);
    }

    /// Resets the queue after its connection has ended: forgets the node's subscriptions, and keeps all
    /// unwritten messages for the next connection. Returns whether the node had answered a ping on this
    /// connection.
    pub(super) fn disconnect(&mut self) -> bool {
        let Self { mut ready, mut held, size, lease_end, .. } = std::mem::take(self);
        ready.append(&mut held);
        (self.held, self.size) = (ready, size);
        lease_end != BootInstant::default()
    }

    /// Drops the messages published up to `until` that still wait to be matched against the node's
    /// subscriptions, and returns their number.
    pub(super) fn drop_held(&mut self, until: BootInstant) -> u64 {
        let mut count = 0;
        while let Some(message) = self.held.pop_front_if(|message| message.published <= until) {
            self.size -= message.size();
            count += 1;
        }
        self.held.shrink_to(RETAINED_CAPACITY);
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pubsub::wire::{Records, hash};

    fn at(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    fn offer(queue: &mut Queue, channel: &str, ms: u64) -> Offered {
        let (channel, hash) = (channel.as_bytes(), hash(channel.as_bytes()));
        queue.offer((channel, hash), at(ms), || super::super::encode((channel, hash), b"x", at(ms)))
    }

    /// Returns the next output: messages as their channel names, and other records as text.
    fn written(queue: &mut Queue, ms: u64) -> Vec<String> {
        let (mut bytes, mut all) = (Vec::new(), Vec::new());
        queue.take(at(ms), &mut bytes);
        let mut records = Records::beginning_with(bytes[..].into());
        while let Some(record) = records.pop().expect("records") {
            all.push(match record {
                Record::Message { channel, .. } => channel.escape_ascii().to_string(),
                other => format!("{other:?}"),
            });
        }
        all
    }

    #[test]
    fn messages_are_held_until_interests_are_known_and_keep_their_order() {
        let mut queue = Queue::default();
        for channel in ["p1", "other", "a"] {
            assert_eq!(offer(&mut queue, channel, 10), Offered::Queued);
        }
        assert_eq!(written(&mut queue, 11), ["Ping"]);
        queue.handle_record(Record::Add(1, Interest::Channel(hash(b"a"))));
        queue.handle_record(Record::Add(2, Interest::Pattern(b"p*")));
        queue.handle_record(Record::Pong);
        assert_eq!(
            [offer(&mut queue, "other", 20), offer(&mut queue, "p2", 20)],
            [Offered::Unwanted, Offered::Queued]
        );
        assert_eq!(written(&mut queue, 21), ["Ack(2)", "p1", "a", "p2"]);
        queue.handle_record(Record::Remove(Interest::Pattern(b"p*")));
        assert_eq!(offer(&mut queue, "p3", 30), Offered::Unwanted);
        assert!(queue.size == 0 && !queue.has_output());
    }

    #[test]
    fn late_pong_does_not_release_messages_published_after_its_lease() {
        let mut queue = Queue::default();
        offer(&mut queue, "early", 10);
        assert_eq!(written(&mut queue, 10), ["Ping"]);
        offer(&mut queue, "late", 1010);
        queue.handle_record(Record::Pong);
        assert_eq!(written(&mut queue, 1020), ["Ping"]);
        queue.handle_record(Record::Add(1, Interest::Channel(hash(b"late"))));
        queue.handle_record(Record::Pong);
        assert_eq!(written(&mut queue, 1021), ["Ack(1)", "late"]);
        assert_eq!(offer(&mut queue, "other", 1600), Offered::Unwanted);
        assert_eq!(written(&mut queue, 1600), ["Ping"], "the lease is renewed before it ends");
    }

    #[test]
    fn unwritten_messages_survive_a_connection_and_the_queue_is_bounded() {
        let mut queue = Queue::default();
        let subscribe = |queue: &mut Queue| {
            written(queue, 10);
            assert!(
                queue.handle_record(Record::Add(1, Interest::Pattern(b"*")))
                    && queue.handle_record(Record::Pong)
            );
        };
        offer(&mut queue, "first", 10);
        subscribe(&mut queue);
        offer(&mut queue, "second", 2000);
        assert!(queue.disconnect() && !queue.disconnect());
        subscribe(&mut queue);
        assert_eq!(written(&mut queue, 2000), ["Ack(1)", "Ping", "first"]);
        let long = "x".repeat(QUEUE_BYTES_MAX / 2);
        let offers = [0; 3].map(|_| offer(&mut queue, &long, 2001));
        assert_eq!(offers, [Offered::Queued, Offered::Queued, Offered::Dropped]);
        assert_eq!((queue.drop_held(at(2000)), queue.drop_held(at(2001)), queue.size), (1, 2, 0));
    }
}
