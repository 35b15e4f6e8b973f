//! The commands for the effects on hashes, lists, sets and sorted sets.

use super::output::{Output, Words, decimal};
use crate::object::{End, hash, list, set, zset};
use crate::{Change, Entry, rebuild};
use capstan_base::time::UnixMs;
use capstan_node_resp::numbers::double;

/// Inserts `ARGV[2]` before index `ARGV[1]`. LINSERT finds its place by value, so the element there is
/// replaced by the placeholder `ARGV[3]` meanwhile.
const INSERT_AT_INDEX: &[u8] = b"local next = redis.call('LINDEX', KEYS[1], ARGV[1]) \
    if not next then return redis.call('RPUSH', KEYS[1], ARGV[2]) end \
    redis.call('LSET', KEYS[1], ARGV[1], ARGV[3]) \
    redis.call('LINSERT', KEYS[1], 'AFTER', ARGV[3], next) \
    redis.call('LSET', KEYS[1], ARGV[1], ARGV[2])";

/// Replaces the elements at the indices from `ARGV[2]` on with the placeholder `ARGV[1]`.
const MARK_INDICES: &[u8] = b"for i = 2, #ARGV do redis.call('LSET', KEYS[1], ARGV[i], ARGV[1]) end";
/// Up to this many elements are marked by one LSET each, which needs no script.
const LSETS_MAX: usize = 4;

/// Writes the commands that replace the value of `entry`'s key with `entry`. It must be a hash, a list, a set or a
/// sorted set, without deadlines of elements.
pub(super) fn replace(out: &mut Output, entry: &Entry) {
    let (mut name, mut elements): (&[u8], _) = (b"", Words::default());
    rebuild::all(entry, |change| {
        let mut add = |command: &'static [u8], words: &[&[u8]]| {
            name = command;
            words.iter().for_each(|word| elements.push(word));
        };
        if let Change::Hash(hash::Change::Set { field, value }) = change {
            add(b"HSET", &[field, value]);
        } else if let Change::List(list::Change::Push { end: End::Right, value }) = change {
            add(b"RPUSH", &[value]);
        } else if let Change::Set(set::Change::Add { member }) = change {
            add(b"SADD", &[member]);
        } else if let Change::Zset(zset::Change::Set { member, score }) = change {
            add(b"ZADD", &[&double::text(score.value()), member]);
        }
    });
    out.command(&[b"UNLINK", entry.key()]);
    out.command_with(&[name, entry.key()], &elements);
    if let Some(at) = entry.expires() {
        out.command(&[b"PEXPIREAT", entry.key(), &decimal(at.0)]);
    }
}

/// The start of the year 3000, which is within Redis' limit for the expiry time of a field.
const DISTANT_EXPIRY: UnixMs = UnixMs(32_503_680_000_000);

pub(super) fn hash(out: &mut Output, key: &[u8], change: hash::Change<'_>) {
    match change {
        hash::Change::Set { field, value } => out.command(&[b"HSET", key, field, value]),
        hash::Change::SetExpiring { field, value, at } => {
            out.command(&[b"HSET", key, field, value]);
            hash(out, key, hash::Change::Expire { field, at: Some(at) });
        }
        hash::Change::Expire { field, at: Some(at) } => {
            out.newer_command(&[b"HPEXPIREAT", key, &decimal(at.0), b"FIELDS", b"1", field]);
        }
        hash::Change::Expire { field, at: None } => {
            // A Redis replica that lags beyond the field's expiry time ignores HPERSIST, but accepts a later time.
            hash(out, key, hash::Change::Expire { field, at: Some(DISTANT_EXPIRY) });
            out.newer_command(&[b"HPERSIST", key, b"FIELDS", b"1", field])
        }
        hash::Change::Delete { field } => out.command(&[b"HDEL", key, field]),
    }
}

pub(super) fn list(out: &mut Output, key: &[u8], change: list::Change<'_>, placeholder: &[u8]) {
    match change {
        list::Change::Push { end: End::Left, value } => out.command(&[b"LPUSH", key, value]),
        list::Change::Push { end: End::Right, value } => out.command(&[b"RPUSH", key, value]),
        list::Change::Pop { end: End::Left, count } => out.command(&[b"LPOP", key, &decimal(count)]),
        list::Change::Pop { end: End::Right, count } => out.command(&[b"RPOP", key, &decimal(count)]),
        list::Change::Set { index, value } => out.command(&[b"LSET", key, &decimal(index), value]),
        list::Change::Insert { index, value } => {
            out.command(&[b"EVAL", INSERT_AT_INDEX, b"1", key, &decimal(index), value, placeholder]);
        }
        list::Change::Remove { indices } => {
            let (count, indices) = (indices.iter().count(), indices.iter().map(decimal));
            if count <= LSETS_MAX {
                indices.for_each(|index| out.command(&[b"LSET", key, &index, placeholder]));
            } else {
                out.command_with(&[b"EVAL", MARK_INDICES, b"1", key, placeholder], &indices.collect());
            }
            out.command(&[b"LREM", key, &decimal(count), placeholder]);
        }
    }
}

pub(super) fn set(out: &mut Output, key: &[u8], change: set::Change<'_>) {
    match change {
        set::Change::Add { member } => out.command(&[b"SADD", key, member]),
        set::Change::Remove { member } => out.command(&[b"SREM", key, member]),
        set::Change::Expire { member, at: Some(at) } => {
            out.newer_command(&[b"SPEXPIREAT", key, &decimal(at.0), b"MEMBERS", b"1", member]);
        }
        set::Change::Expire { member, at: None } => {
            // As for HPERSIST.
            set(out, key, set::Change::Expire { member, at: Some(DISTANT_EXPIRY) });
            out.newer_command(&[b"SPERSIST", key, b"MEMBERS", b"1", member]);
        }
    }
}

pub(super) fn zset(out: &mut Output, key: &[u8], change: zset::Change<'_>) {
    match change {
        zset::Change::Set { member, score } => {
            out.command(&[b"ZADD", key, &double::text(score.value()), member])
        }
        zset::Change::Remove { member } => out.command(&[b"ZREM", key, member]),
    }
}
