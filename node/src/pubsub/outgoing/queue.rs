//! The channels and patterns that one remote node subscribes to (its *interests*), and the messages queued
//! for that node. This module does no I/O.
//!
//! The list of interests is leased: once a ping is answered, the list is valid for [`LEASE`] from the time
//! that the ping was sent. The remote node confirms a subscription only after this node has acknowledged it
//! or the lease has expired. So a message published within the lease can be matched against the list at once.
//! Any other message is held until the next pong, and matched then.

use crate::pubsub::Reach;
use crate::pubsub::ordering::{TransactionEnd, WAIT_MAX};
use crate::pubsub::wire::{Interest, REQUEST_POSITIONS, Record};
use bytes::Bytes;
use capstan_node_resp::glob::{self, Case};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::Position;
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
    pub(super) reach: Reach,
    pub(super) published: BootInstant,
    /// The end of the transaction or script that has published the message on a primary.
    pub(super) transaction: Option<TransactionEnd>,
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
    /// Whether the remote node keeps messages behind the writes that precede them (`ordering.rs`).
    wants_positions: bool,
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
        reach: Reach,
        now: BootInstant,
        encode: impl FnOnce() -> Option<Message>,
    ) -> Offered {
        self.wants_lease |= now.after(RENEW_AT) >= self.lease_end;
        let can_match = now < self.lease_end && self.held.is_empty();
        if can_match && reach == Reach::Subscribed && !self.interests.matches(channel, hash) {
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

    /// Returns the transaction for which the next message waits, if any, and how much longer it waits.
    pub(super) fn awaited_transaction(&self, now: BootInstant) -> Option<(&TransactionEnd, Duration)> {
        let next = self.ready.front().filter(|_| self.wants_positions)?;
        let end = next.transaction.as_ref().filter(|end| !end.is_reached())?;
        let left = next.published.after(WAIT_MAX).since(now);
        (!left.is_zero()).then_some((end, left))
    }

    /// Appends the next records to `out`. Returns a long message to write after them, if any, and the total
    /// number of messages taken. `position` returns the log position that covers all writes so far.
    pub(super) fn take(
        &mut self,
        now: BootInstant,
        position: impl Fn() -> Position,
        out: &mut Vec<u8>,
    ) -> (Option<Bytes>, u64) {
        if let Some(number) = self.unacknowledged.take() {
            Record::Ack(number).put(out);
        }
        if self.needs_ping() {
            self.pinged = Some(now);
            Record::Ping.put(out);
        }
        let (mut count, mut sent_position) = (0, None);
        while out.len() < WRITE_BYTES && self.awaited_transaction(now).is_none() {
            let Some(message) = self.ready.pop_front() else {
                self.ready.shrink_to(RETAINED_CAPACITY);
                break;
            };
            // The first position covers all queued messages, except those whose transaction has ended since.
            if self.wants_positions && (count == 0 || message.transaction.is_some()) {
                let position = position();
                if sent_position.replace(position) != Some(position) {
                    Record::After(position).put(out);
                }
            }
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
            REQUEST_POSITIONS if self.interests.channels.is_empty() => self.wants_positions = true,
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
            Record::Hello { .. }
            | Record::Message { .. }
            | Record::Ping
            | Record::Ack(_)
            | Record::After(_) => return false,
        }
        true
    }

    fn match_held(&mut self) {
        while let Some(message) = self.held.pop_front_if(|message| message.published < self.lease_end) {
            let channel = &message.bytes[message.channel.clone()];
            if message.reach == Reach::All || self.interests.matches(channel, message.hash) {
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
    use crate::pubsub::OpenTransaction;
    use crate::pubsub::wire::{Records, hash};
    use capstan_proto::ids::BatchNumber;

    fn at(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    fn offer(queue: &mut Queue, channel: &str, ms: u64) -> Offered {
        offer_within(queue, channel, ms, None)
    }

    fn offer_within(queue: &mut Queue, channel: &str, ms: u64, within: Option<&OpenTransaction>) -> Offered {
        let (channel, reach) = ((channel.as_bytes(), hash(channel.as_bytes())), Reach::Subscribed);
        queue.offer(channel, reach, at(ms), || super::super::encode(channel, b"x", reach, at(ms), within))
    }

    #[test]
    fn message_for_all_nodes_is_sent_without_a_known_subscription() {
        let (mut queue, channel) = (Queue::default(), (&b"result"[..], hash(b"result")));
        let take = |queue: &mut Queue| queue.take(at(1), Position::default, &mut Vec::new()).1;
        let offer = |queue: &mut Queue| {
            queue.offer(channel, Reach::All, at(1), || {
                super::super::encode(channel, b"x", Reach::All, at(1), None)
            })
        };
        assert_eq!((offer(&mut queue), take(&mut queue)), (Offered::Queued, 0));
        assert!(queue.handle_record(Record::Pong));
        assert_eq!((offer(&mut queue), take(&mut queue)), (Offered::Queued, 2));
    }

    /// Returns the next output: messages as their channel names, and other records as text. The newest
    /// batch has the number `ms`.
    fn written(queue: &mut Queue, ms: u64) -> Vec<String> {
        let (mut bytes, mut all) = (Vec::new(), Vec::new());
        queue.take(at(ms), || Position { batch: BatchNumber(ms), ..Position::default() }, &mut bytes);
        let mut records = Records::beginning_with(bytes[..].into());
        while let Some(record) = records.pop().expect("records") {
            all.push(match record {
                Record::Message { channel, .. } => channel.escape_ascii().to_string(),
                Record::After(position) => format!("after {}", position.batch.0),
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

    /// Returns a queue for a node that has sent `greeting`, and subscribes to everything until time 1000.
    fn connected(greeting: Option<Record<'_>>) -> Queue {
        let mut queue = Queue { pinged: Some(at(0)), ..Queue::default() };
        let records = greeting.into_iter().chain([Record::Add(1, Interest::Pattern(b"*")), Record::Pong]);
        records.for_each(|record| assert!(queue.handle_record(record)));
        assert_eq!(written(&mut queue, 0), ["Ack(1)"]);
        queue
    }

    #[test]
    fn messages_follow_a_position_and_wait_for_their_transaction_within_a_limit() {
        let (mut queue, transaction) = (connected(Some(REQUEST_POSITIONS)), OpenTransaction::default());
        offer(&mut queue, "before", 1);
        offer_within(&mut queue, "within", 1, Some(&transaction));
        offer(&mut queue, "behind", 1);
        assert_eq!(written(&mut queue, 2), ["after 2", "before"]);
        assert!(written(&mut queue, 3).is_empty());
        drop(transaction);
        assert_eq!(written(&mut queue, 4), ["after 4", "within", "behind"]);

        let (endless, limit) = (OpenTransaction::default(), 5 + WAIT_MAX.as_millis() as u64);
        offer_within(&mut queue, "endless", 5, Some(&endless));
        assert!(written(&mut queue, limit - 1).is_empty());
        assert_eq!(written(&mut queue, limit), [&format!("after {limit}"), "endless"]);
    }

    #[test]
    fn node_that_has_not_asked_gets_no_position() {
        let (mut queue, transaction) = (connected(None), OpenTransaction::default());
        // The same record ends a subscription to a channel with that hash.
        let Record::Remove(colliding) = REQUEST_POSITIONS else { panic!("older releases would refuse it") };
        assert!(queue.handle_record(Record::Add(2, colliding)) && queue.handle_record(REQUEST_POSITIONS));
        offer_within(&mut queue, "within", 1, Some(&transaction));
        assert_eq!(written(&mut queue, 2), ["Ack(2)", "within"]);

        let mut queue = connected(Some(REQUEST_POSITIONS));
        assert!(queue.disconnect() && !queue.wants_positions, "the node may return with an older release");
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
