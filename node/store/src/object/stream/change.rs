//! The effects on a stream, and their encoding.
//!
//! Each effect states a result that does not depend on the rest of the stream. A copy in progress, which has
//! only some of the entries and groups, can therefore apply the log as it arrives.
//!
//! A [`Change`] is encoded as the members of its variant, in declaration order:
//!
//! * A number is LEB128, and an ID takes 16 bytes.
//! * A string is its length followed by its bytes.
//! * An `Option` is either 0, or 1 followed by the value.
//! * An entry's fields, or a list of IDs, come last and take the remaining bytes.

use super::node::{push_number, take_number};
use super::{Activity, Counters, Delivery, Fields, Id, Idempotency, Progress, RawId};
use std::ops::RangeInclusive;

/// The op codes of stream effects.
pub(crate) const OPS: RangeInclusive<u8> = ADD..=FORGET_TOKENS;
const ADD: u8 = 32;
const DELETE: u8 = 33;
const TRIM: u8 = 34;
const COUNTERS: u8 = 35;
const GROUP: u8 = 36;
const DESTROY_GROUP: u8 = 37;
const CONSUMER: u8 = 38;
const DELETE_CONSUMER: u8 = 39;
const DELIVER: u8 = 40;
const ACKNOWLEDGE: u8 = 41;
const INDEX_BY_TIME: u8 = 42;
const IDEMPOTENCY: u8 = 43;
const TOKEN: u8 = 44;
const FORGET_TOKENS: u8 = 45;

/// A change to a stream. A change within a group that does not exist does nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Adds an entry.
    Add {
        id: Id,
        /// If not 0, the stream's new count of entries ever added; `id` then becomes its last ID. If 0, the
        /// counters stay unchanged.
        added: u64,
        fields: Fields<'a>,
    },
    /// Removes the entry with this ID.
    Delete(Id),
    /// Removes all entries up to and including this ID.
    Trim(Id),
    /// Sets the counters, creating the stream if needed.
    Counters(Counters),
    /// Sets a group's progress, creating the group if needed.
    Group { group: &'a [u8], progress: Progress },
    /// Removes the group with this name.
    DestroyGroup(&'a [u8]),
    /// Sets a consumer's activity times, creating the consumer if needed.
    Consumer { group: &'a [u8], name: &'a [u8], activity: Activity },
    /// Removes a consumer and its pending entries.
    DeleteConsumer { group: &'a [u8], name: &'a [u8] },
    /// Marks entries as pending.
    Deliver {
        group: &'a [u8],
        /// The consumer that owns the entries, or `None` if XNACK has released them.
        owner: Option<&'a [u8]>,
        delivery: Delivery,
        ids: &'a [RawId],
    },
    /// Removes entries from a group's pending entries.
    Acknowledge { group: &'a [u8], ids: &'a [RawId] },
    /// Makes the named group index its pending entries by time. It changes no data, so it is not logged.
    IndexByTime(&'a [u8]),
    /// Sets the settings and counters of idempotent XADD.
    Idempotency(Idempotency),
    /// Records which entry a producer added with a token of idempotent XADD, or removes the token.
    Token {
        producer: &'a [u8],
        token: &'a [u8],
        /// The entry, or `None` to remove the token.
        id: Option<Id>,
    },
    /// Removes the tokens of idempotent XADD for all producers.
    ForgetTokens,
}

impl<'a> Change<'a> {
    /// Returns whether this change may unblock a reader.
    #[must_use]
    pub const fn wakes_readers(&self) -> bool {
        matches!(self, Self::Add { .. } | Self::DestroyGroup(_) | Self::Deliver { owner: None, .. })
    }

    /// Appends the encoded change, which becomes the effect's value, to `out`, and returns its op code.
    pub fn encode(self, out: &mut Vec<u8>) -> u8 {
        let out = Writer(out);
        match self {
            Self::Add { id, added, fields } => out.id(id).number(added).bytes(fields.bytes()).op(ADD),
            Self::Delete(id) => out.id(id).op(DELETE),
            Self::Trim(id) => out.id(id).op(TRIM),
            Self::Counters(it) => out.id(it.last).id(it.max_deleted).number(it.added).op(COUNTERS),
            Self::Group { group, progress } => {
                out.text(group).id(progress.last).maybe(progress.read, Writer::number).op(GROUP)
            }
            Self::DestroyGroup(group) => out.text(group).op(DESTROY_GROUP),
            Self::Consumer { group, name, activity: Activity { seen, active } } => {
                out.text(group).text(name).number(seen).maybe(active, Writer::number).op(CONSUMER)
            }
            Self::DeleteConsumer { group, name } => out.text(group).text(name).op(DELETE_CONSUMER),
            Self::Deliver { group, owner, delivery: Delivery { time, count }, ids } => {
                let out = out.text(group).maybe(owner, Writer::text);
                out.number(time).number(count).bytes(ids.as_flattened()).op(DELIVER)
            }
            Self::Acknowledge { group, ids } => out.text(group).bytes(ids.as_flattened()).op(ACKNOWLEDGE),
            Self::IndexByTime(group) => out.text(group).op(INDEX_BY_TIME),
            Self::Idempotency(Idempotency { seconds, tokens_max, added, duplicates }) => {
                out.number(seconds).number(tokens_max).number(added).number(duplicates).op(IDEMPOTENCY)
            }
            Self::Token { producer, token, id } => {
                out.text(producer).text(token).maybe(id, Writer::id).op(TOKEN)
            }
            Self::ForgetTokens => FORGET_TOKENS,
        }
    }

    /// Decodes an effect's value. Returns `None` if `op` is unknown or `value` is invalid for it.
    pub(crate) fn decode(op: u8, value: &'a [u8]) -> Option<Self> {
        let mut it = Reader(value);
        let change = match op {
            ADD => Self::Add { id: it.id()?, added: it.number()?, fields: Fields::new(it.rest())? },
            DELETE => Self::Delete(it.id()?),
            TRIM => Self::Trim(it.id()?),
            COUNTERS => {
                Self::Counters(Counters { last: it.id()?, max_deleted: it.id()?, added: it.number()? })
            }
            GROUP => Self::Group {
                group: it.text()?,
                progress: Progress { last: it.id()?, read: it.maybe(Reader::number)? },
            },
            DESTROY_GROUP => Self::DestroyGroup(it.text()?),
            CONSUMER => Self::Consumer {
                group: it.text()?,
                name: it.text()?,
                activity: Activity { seen: it.number()?, active: it.maybe(Reader::number)? },
            },
            DELETE_CONSUMER => Self::DeleteConsumer { group: it.text()?, name: it.text()? },
            DELIVER => Self::Deliver {
                group: it.text()?,
                owner: it.maybe(Reader::text)?,
                delivery: Delivery { time: it.number()?, count: it.number()? },
                ids: it.ids(),
            },
            ACKNOWLEDGE => Self::Acknowledge { group: it.text()?, ids: it.ids() },
            INDEX_BY_TIME => Self::IndexByTime(it.text()?),
            IDEMPOTENCY => Self::Idempotency(Idempotency {
                seconds: it.number()?,
                tokens_max: it.number()?,
                added: it.number()?,
                duplicates: it.number()?,
            }),
            TOKEN => Self::Token { producer: it.text()?, token: it.text()?, id: it.maybe(Reader::id)? },
            FORGET_TOKENS => Self::ForgetTokens,
            _ => return None,
        };
        it.0.is_empty().then_some(change)
    }
}

struct Writer<'o>(&'o mut Vec<u8>);

impl Writer<'_> {
    fn bytes(self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn number(self, number: u64) -> Self {
        push_number(self.0, number);
        self
    }

    fn id(self, id: Id) -> Self {
        self.bytes(&id.raw())
    }

    fn text(self, text: &[u8]) -> Self {
        self.number(text.len() as u64).bytes(text)
    }

    fn maybe<T>(self, value: Option<T>, write: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => write(self.number(1), value),
            None => self.number(0),
        }
    }

    const fn op(self, op: u8) -> u8 {
        op
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn number(&mut self) -> Option<u64> {
        take_number(&mut self.0)
    }

    fn id(&mut self) -> Option<Id> {
        let (raw, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(Id::of_raw(*raw))
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..len)
    }

    fn maybe<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        match self.number()? {
            0 => Some(None),
            1 => read(self).map(Some),
            _ => None,
        }
    }

    fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    fn ids(&mut self) -> &'a [RawId] {
        let (ids, rest) = self.0.as_chunks();
        self.0 = rest;
        ids
    }
}
