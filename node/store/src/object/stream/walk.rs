//! Emits a stream as the effects that rebuild it, in parts. The stream may change between parts.
//!
//! The walk resumes by ID and name, which no change affects, so it never has to restart. Changes to what it
//! has passed are in the log, and everything else is emitted in its current state when the walk gets there.

use super::{Change, Group, Id, Stream};
use std::ops::Bound;

/// The estimated size of an effect in bytes, excluding its strings.
const OVERHEAD: usize = 48;

type Name = Box<[u8]>;

/// The progress of emitting a stream in parts: where the next part starts.
#[derive(Debug, Clone, Default)]
pub(crate) struct Walk(WalkStage);

/// The part of the stream to emit next. A range of IDs ends at the highest one that existed when the stage
/// began, because the receiver gets later ones from the log.
#[derive(Debug, Clone, Default)]
enum WalkStage {
    #[default]
    Counters,
    Entries(Id, Id),
    /// Emit the consumer group that follows the named one, or the first group for `None`.
    Group(Option<Name>),
    /// A group's name, and the consumer to resume at.
    Consumers(Name, Name),
    Pending(Name, Id, Id),
    /// The producer and token to resume at.
    Tokens(Name, Name),
    End,
}

impl Walk {
    /// Calls `each` with the next effects that rebuild `stream`, about `bytes` bytes in total. Returns
    /// whether there may be more.
    pub(crate) fn part(&mut self, stream: &Stream, bytes: usize, each: &mut dyn FnMut(Change<'_>)) -> bool {
        let mut part = Part { stream, left: bytes.max(1), each };
        while part.left > 0 {
            self.0 = match std::mem::take(&mut self.0) {
                WalkStage::Counters => part.counters(),
                WalkStage::Entries(from, to) => part.entries(from, to),
                WalkStage::Group(after) => part.next_group(after.as_deref()),
                WalkStage::Consumers(name, from) => match stream.group(&name) {
                    Some(group) => part.consumers(name, group, &from),
                    None => WalkStage::Group(Some(name)),
                },
                WalkStage::Pending(name, from, to) => match stream.group(&name) {
                    Some(group) => part.pending(name, group, from, to),
                    None => WalkStage::Group(Some(name)),
                },
                WalkStage::Tokens(producer, token) => part.tokens(&producer, &token),
                WalkStage::End => WalkStage::End,
            };
            if matches!(self.0, WalkStage::End) {
                return false;
            }
        }
        true
    }
}

struct Part<'s> {
    stream: &'s Stream,
    left: usize,
    each: &'s mut dyn FnMut(Change<'_>),
}

impl Part<'_> {
    fn put(&mut self, bytes: usize, change: Change<'_>) {
        self.left = self.left.saturating_sub(OVERHEAD + bytes);
        (self.each)(change);
    }

    fn counters(&mut self) -> WalkStage {
        let stream = self.stream;
        self.put(0, Change::Counters(stream.counters));
        if !stream.producers().is_unused() {
            self.put(0, Change::Idempotency(stream.producers().idempotency));
        }
        WalkStage::Entries(Id::MIN, stream.entries.last().map_or(Id::MIN, |record| record.id))
    }

    fn entries(&mut self, from: Id, to: Id) -> WalkStage {
        let (stream, mut buffer) = (self.stream, Vec::new());
        for record in stream.entries.from(from).take_while(|record| record.id <= to) {
            if self.left == 0 {
                return WalkStage::Entries(record.id, to);
            }
            let fields = record.fields(&mut buffer);
            self.put(fields.bytes().len(), Change::Add { id: record.id, added: 0, fields });
        }
        WalkStage::Group(None)
    }

    fn next_group(&mut self, after: Option<&[u8]>) -> WalkStage {
        let (stream, after) = (self.stream, after.map_or(Bound::Unbounded, Bound::Excluded));
        let Some((name, group)) = stream.groups.range::<[u8], _>((after, Bound::Unbounded)).next() else {
            return WalkStage::Tokens(Name::default(), Name::default());
        };
        self.put(name.len(), Change::Group { group: name, progress: group.progress });
        WalkStage::Consumers(name.clone(), Name::default())
    }

    fn consumers(&mut self, group_name: Name, group: &Group, from: &[u8]) -> WalkStage {
        for (name, consumer) in group.consumers_from(from) {
            if self.left == 0 {
                return WalkStage::Consumers(group_name, name.into());
            }
            let change = Change::Consumer { group: &group_name, name, activity: consumer.activity };
            self.put(group_name.len() + name.len(), change);
        }
        WalkStage::Pending(
            group_name,
            Id::MIN,
            group.pending().last_key_value().map_or(Id::MIN, |(id, _)| *id),
        )
    }

    fn pending(&mut self, name: Name, group: &Group, from: Id, to: Id) -> WalkStage {
        for (id, pending) in group.pending().range(from..=to) {
            if self.left == 0 {
                return WalkStage::Pending(name, *id, to);
            }
            let (owner, delivery) = (pending.owner(), pending.delivery);
            let change = Change::Deliver { group: &name, owner, delivery, ids: &[id.raw()] };
            self.put(name.len() + owner.map_or(0, <[u8]>::len), change);
        }
        WalkStage::Group(Some(name))
    }

    fn tokens(&mut self, first_producer: &[u8], first_token: &[u8]) -> WalkStage {
        let stream = self.stream;
        for (producer, tokens) in stream.producers().from(first_producer) {
            for (token, id) in tokens.tokens_from(if producer == first_producer { first_token } else { b"" })
            {
                if self.left == 0 {
                    return WalkStage::Tokens(producer.into(), token.into());
                }
                self.put(producer.len() + token.len(), Change::Token { producer, token, id: Some(id) });
            }
        }
        WalkStage::End
    }
}
