//! The expected contents of the moving slots: counters, strings that are set and deleted, a large hash of
//! counters, and a long string.
//!
//! Writes to keys and fields return the previous value, so a later write cannot hide a lost, duplicated or
//! resurrected one.

use super::MOVING_SLOTS;
use crate::admin::Admin;
use crate::servers::{READY_TIMEOUT, Server};
use capstan_jepsen::resp::{Value, encode_command};
use capstan_proto::slot::Slot;
use capstan_testkit::wait::try_until;
use std::io;

const SLOTS: usize = MOVING_SLOTS as usize;
/// The slots of the two large values.
const HASH_SLOT: usize = 300;
const STRING_SLOT: usize = 700;
/// The long string is read in parts of this many bytes, and the hash in parts of `FIELDS` fields.
const PART_BYTES: usize = 1 << 20;
const FIELDS: usize = 1000;

/// One write: the index of its target and, for `Set` and `Bytes`, a unique value.
#[derive(Debug, Clone, Copy)]
pub(super) enum Write {
    Count(usize),
    Set(usize, u64),
    Delete(usize),
    Field(usize),
    Bytes(usize, u64),
}

/// The data according to the acknowledged writes.
pub(super) struct Contents {
    /// A hash tag for each slot.
    tags: Vec<String>,
    values: Vec<Option<u64>>,
    fields: Vec<u64>,
    string: Vec<u8>,
    drawn: u64,
}

/// Every fourth key of a slot.
const fn is_counter(key: usize) -> bool {
    (key / SLOTS).is_multiple_of(4)
}

fn text(key: usize, value: u64) -> String {
    if is_counter(key) { value.to_string() } else { format!("{value:032}") }
}

const fn mixed(n: u64) -> u64 {
    let n = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (n ^ (n >> 31)).wrapping_mul(0xd6e8_feb8_6659_fd93).rotate_left(32)
}

/// Fails unless a reply is this number, as a number or a text, or as missing as that.
fn expect(what: impl std::fmt::Debug, reply: &Value, wanted: Option<u64>) -> io::Result<()> {
    let found = match reply {
        Value::Null => Some(None),
        Value::Integer(found) => u64::try_from(*found).ok().map(Some),
        other => other.bytes().and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()).map(Some),
    };
    match found == Some(wanted) {
        true => Ok(()),
        false => Err(io::Error::other(format!("WRONG: {what:?} gave {reply:?}, and {wanted:?} was written"))),
    }
}

fn ask(admin: &mut Admin, words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> io::Result<Value> {
    let reply = admin.0.call(&words.into_iter().collect::<Vec<_>>())?;
    reply.error().map_or(Ok(reply), |error| Err(io::Error::other(error)))
}

impl Write {
    /// Its slot.
    pub(super) const fn slot(self) -> usize {
        match self {
            Self::Count(key) | Self::Set(key, _) | Self::Delete(key) => key % SLOTS,
            Self::Field(_) => HASH_SLOT,
            Self::Bytes(..) => STRING_SLOT,
        }
    }
}

impl Contents {
    /// Fills the slots with so many keys.
    pub(super) fn load(server: &Server, keys: usize) -> io::Result<Self> {
        let mut tags = vec![String::new(); SLOTS];
        for tag in (0..200_000).rev().map(|n| format!("{{{n}}}")) {
            if let Some(of_slot) = tags.get_mut(Slot::of_key(tag.as_bytes()).index()) {
                *of_slot = tag;
            }
        }
        let string = (0..(32 << 20) * keys as u64 / 1_000_000).flat_map(|n| mixed(n).to_le_bytes()).collect();
        let (values, fields) = ((0..keys as u64).map(Some).collect(), (0..keys as u64 / 2).collect());
        let contents = Self { tags, values, fields, string, drawn: keys as u64 };
        let admin = &mut server.admin()?;
        for slot in 0..SLOTS {
            let pairs =
                (slot..keys).step_by(SLOTS).flat_map(|key| [contents.key(key), text(key, key as u64)]);
            ask(admin, ["MSET".to_owned()].into_iter().chain(pairs))?;
        }
        for fields in contents.fields.chunks(FIELDS) {
            let pairs = fields.iter().flat_map(|field| [format!("field:{field}"), field.to_string()]);
            ask(admin, ["HSET".to_owned(), contents.tags[HASH_SLOT].clone()].into_iter().chain(pairs))?;
        }
        // From its end: so it grows once.
        for (at, part) in contents.string.chunks(PART_BYTES).enumerate().rev() {
            let offset = (at * PART_BYTES).to_string();
            ask(admin, [b"SETRANGE", contents.tags[STRING_SLOT].as_bytes(), offset.as_bytes(), part])?;
        }
        Ok(contents)
    }

    /// How many keys there are.
    pub(super) fn keys(&self) -> usize {
        self.values.iter().flatten().count() + 2
    }

    fn key(&self, key: usize) -> String {
        format!("{}:{key}", self.tags[key % SLOTS])
    }

    /// The next write: the same ones in every run.
    pub(super) fn draw(&mut self) -> Write {
        self.drawn += 1;
        let (what, place) = (mixed(self.drawn) % 100, (mixed(!self.drawn) >> 8) as usize);
        let key = place % self.values.len();
        match what {
            0 => Write::Bytes(place % (self.string.len() - 8), self.drawn),
            1..5 => Write::Field(place % self.fields.len()),
            _ if is_counter(key) => Write::Count(key),
            5..7 => Write::Delete(key),
            _ => Write::Set(key, self.drawn),
        }
    }

    /// Adds its command.
    pub(super) fn command(&self, write: Write, out: &mut Vec<u8>) {
        let tag = self.tags[write.slot()].as_str();
        match write {
            Write::Count(key) => encode_command(&["INCR", &self.key(key)], out),
            Write::Set(key, value) => encode_command(&["SET", &self.key(key), &text(key, value), "GET"], out),
            Write::Delete(key) => encode_command(&["GETDEL", &self.key(key)], out),
            Write::Field(field) => encode_command(&["HINCRBY", tag, &format!("field:{field}"), "1"], out),
            Write::Bytes(at, value) => {
                encode_command(
                    &[b"SETRANGE", tag.as_bytes(), at.to_string().as_bytes(), &value.to_le_bytes()],
                    out,
                );
            }
        }
    }

    /// It was executed, with this reply.
    pub(super) fn done(&mut self, write: Write, reply: &Value) -> io::Result<()> {
        let wanted = match write {
            Write::Count(key) => {
                self.values[key] = self.values[key].map(|count| count + 1);
                self.values[key]
            }
            Write::Set(key, value) => self.values[key].replace(value),
            Write::Delete(key) => self.values[key].take(),
            Write::Field(field) => {
                self.fields[field] += 1;
                Some(self.fields[field])
            }
            Write::Bytes(at, value) => {
                self.string[at..at + 8].copy_from_slice(&value.to_le_bytes());
                Some(self.string.len() as u64)
            }
        };
        expect(write, reply, wanted)
    }

    /// The owner has exactly this in the slots, and the other one nothing.
    pub(super) fn check(&self, owner: &Server, other: &Server) -> io::Result<()> {
        let admin = &mut owner.admin()?;
        let item = |reply: &Value, at: usize| {
            reply
                .items()
                .and_then(|all| all.get(at).cloned())
                .ok_or_else(|| io::Error::other("too few values"))
        };
        for slot in 0..SLOTS {
            let keys = (slot..self.values.len()).step_by(SLOTS);
            let reply =
                ask(admin, ["MGET".to_owned()].into_iter().chain(keys.clone().map(|key| self.key(key))))?;
            keys.enumerate()
                .try_for_each(|(at, key)| expect(("key", key), &item(&reply, at)?, self.values[key]))?;
        }
        let (hash, string) = (&self.tags[HASH_SLOT], &self.tags[STRING_SLOT]);
        for first in (0..self.fields.len()).step_by(FIELDS) {
            let mut fields = first..self.fields.len().min(first + FIELDS);
            let names = fields.clone().map(|field| format!("field:{field}"));
            let reply = ask(admin, ["HMGET".to_owned(), hash.clone()].into_iter().chain(names))?;
            fields.try_for_each(|at| {
                expect(("field", at), &item(&reply, at - first)?, Some(self.fields[at]))
            })?;
        }
        for (at, part) in self.string.chunks(PART_BYTES).enumerate() {
            let [first, last] = [at * PART_BYTES, (at + 1) * PART_BYTES - 1].map(|offset| offset.to_string());
            if admin.call(&["GETRANGE", string, &first, &last])?.bytes().is_none_or(|found| found != part) {
                return Err(io::Error::other(format!("WRONG: bytes {first} to {last} of the long string")));
            }
        }
        expect("HLEN", &admin.call(&["HLEN", hash])?, Some(self.fields.len() as u64))?;
        expect("STRLEN", &admin.call(&["STRLEN", string])?, Some(self.string.len() as u64))?;
        expect("the owner's keys", &count(owner)?, Some(self.keys() as u64))?;
        try_until(READY_TIMEOUT, "not freed", || expect("the other's keys", &count(other)?, Some(0)))
    }
}

/// How many keys a server has in the slots.
fn count(server: &Server) -> io::Result<Value> {
    let mut admin = server.admin()?;
    let each = (0..SLOTS).map(|slot| ask(&mut admin, ["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()]));
    each.map(|reply| Ok(reply?.integer().unwrap_or_default())).sum::<io::Result<i64>>().map(Value::Integer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_duplicated_and_resurrected_data_is_detected() {
        let done = |write, reply| {
            let values = vec![Some(5), None];
            Contents { tags: vec![], values, fields: vec![], string: vec![], drawn: 0 }
                .done(write, &reply)
                .is_ok()
        };
        assert_eq!([5, 6, 7].map(|n| done(Write::Count(0), Value::Integer(n))), [false, true, false]);
        let replies = || [Value::Null, Value::Bulk("005".into()), Value::Error("TRYAGAIN".into())];
        assert_eq!(replies().map(|reply| done(Write::Delete(0), reply)), [false, true, false]);
        assert_eq!(replies().map(|reply| done(Write::Set(1, 9), reply)), [true, false, false]);
    }
}
