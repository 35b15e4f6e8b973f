//! Encodes a value as Redis 7.0 does, which all later servers can read. Only streams, hashes and sets with
//! deadlines, and registered types may need a newer encoding.
//!
//! The encoding depends on the value's contents, not on its representation in Capstan's memory.

use super::decode::{ONE_ELEMENT, PACKED};
use super::listpack::{self, ListpackBuilder};
use super::{form, intset, output, stream, supplement};
use crate::Entry;
use crate::object::{PACKED_ELEMENTS_MAX, PACKED_TEXT_MAX, Value, hash, list, set, zset};
use capstan_node_datatype::rdb::{Links, Owner, form_of, write_value};
use capstan_node_resp::numbers::double;
use capstan_node_resp::numbers::text::parse_int;

/// Maximum size of a set that is written as an intset (Redis' `set-max-intset-entries`).
const INTSET_ENTRIES_MAX: usize = 512;
/// The maximum size in bytes of a quicklist node, unless it has only one element. An element that would not
/// fit starts a new node.
const LIST_NODE_BYTES: usize = 8192;
/// Maximum bytes that a listpack needs for an element in addition to its contents.
const ELEMENT_OVERHEAD_BYTES: usize = 10;
/// An element of this size or more gets a plain list node of its own, because lengths in a listpack have 32
/// bits.
const PLAIN_ELEMENT_BYTES_MIN: usize = 1 << 30;

/// Appends the type byte, then `key` if there is one, then the value.
pub(crate) fn entry(entry: &Entry, key: Option<&[u8]>, out: &mut Vec<u8>) {
    let begin = |form: u8, out: &mut Vec<u8>| {
        out.push(form);
        if let Some(key) = key {
            output::text(out, key);
        }
    };
    match Value::of(entry) {
        Value::Text(text) => {
            begin(form::TEXT, out);
            output::text(out, text);
        }
        Value::List(list) => {
            begin(form::LIST_LISTPACKS, out);
            write_list(list, out);
        }
        Value::Set(set) if let Some(members) = set.with_deadlines() => {
            begin(form::SET_EXPIRING, out);
            write_expiring(members, form::SET_EXPIRING, out);
        }
        Value::Set(set) => match integers_of(set) {
            Some(all) => {
                begin(form::SET_INTEGERS, out);
                let mut bytes = Vec::new();
                intset::write(all, &mut bytes);
                output::text(out, &bytes);
            }
            None => {
                begin(form::SET, out);
                output::number(out, set.len() as u64);
                set.iter().for_each(|member| output::text(out, &member));
            }
        },
        Value::Hash(hash) if hash.earliest().is_some() => {
            begin(form::HASH_EXPIRING, out);
            write_expiring(hash, form::HASH_EXPIRING, out);
        }
        Value::Hash(hash) => {
            let small = is_small(hash.len(), || hash.iter().flat_map(|(field, value)| [field, value]));
            begin(if small { form::HASH_LISTPACK } else { form::HASH }, out);
            write_hash(hash, small, out);
        }
        Value::Zset(zset) => {
            let small = is_small(zset.len(), || zset.iter().map(|(member, _)| member));
            begin(if small { form::ZSET_LISTPACK } else { form::ZSET }, out);
            write_zset(zset, small, out);
        }
        Value::Registered(value) => {
            begin(form_of(value.data_type), out);
            write_value(value, Owner { key: entry.key(), links: Links::Kept }, out);
            if key.is_none() {
                out.extend(supplement::field(entry).unwrap_or_default());
            }
        }
        Value::Stream(it) => {
            let form = stream::oldest_form(it);
            begin(form, out);
            stream::write(it, form, out);
            if key.is_none() {
                out.extend(supplement::field(entry).unwrap_or_default());
            }
        }
    }
}

/// Like [`entry`] without a key, but a value of a registered type loses its links to other keys.
pub(crate) fn entry_without_links(entry: &Entry, out: &mut Vec<u8>) {
    let Value::Registered(value) = Value::of(entry) else { return self::entry(entry, None, out) };
    out.push(form_of(value.data_type));
    write_value(value, Owner { key: entry.key(), links: Links::Omitted }, out);
}

/// Appends the type byte, the key and the value, for a file of Valkey 9.
pub(crate) fn entry_for_valkey(entry: &Entry, out: &mut Vec<u8>) {
    match Value::of(entry) {
        Value::Hash(hash) if hash.earliest().is_some() => {
            out.push(form::HASH_EXPIRING_AMBIGUOUS);
            output::text(out, entry.key());
            output::number(out, hash.len() as u64);
            for field in hash.fields() {
                output::text(out, field.name);
                output::text(out, field.value);
                out.extend_from_slice(&field.deadline.map_or(-1, |at| at.0.cast_signed()).to_le_bytes());
            }
        }
        _ => entry_without_tokens(entry, Some(entry.key()), out),
    }
}

/// Like [`entry`], but drops the tokens of idempotent XADD if that allows an older encoding.
pub(crate) fn entry_without_tokens(entry: &Entry, key: Option<&[u8]>, out: &mut Vec<u8>) {
    match Value::of(entry) {
        Value::Stream(it) if stream::oldest_form(it) == form::STREAM_4 => {
            out.push(form::STREAM_2);
            key.into_iter().for_each(|key| output::text(out, key));
            stream::write(it, form::STREAM_2, out);
        }
        _ => self::entry(entry, key, out),
    }
}

/// Names what keeps Valkey 9 from loading `entry`, if anything does.
pub(crate) fn unknown_to_valkey(entry: &Entry) -> Option<&'static str> {
    match Value::of(entry) {
        _ if entry.is_protected() => Some("keys that BLESS protects"),
        Value::Set(set) if set.with_deadlines().is_some() => Some("sets with expiring members"),
        Value::Registered(value) if !value.data_type.is_known_to_valkey => Some(value.data_type.plural),
        Value::Stream(it) if stream::oldest_form(it) == form::STREAM_5 => {
            Some("stream entries that XNACK has released")
        }
        _ => None,
    }
}

/// Returns whether a collection of `len` elements with these `texts` is small enough for a listpack.
fn is_small<I: Iterator<Item: AsRef<[u8]>>>(len: usize, texts: impl FnOnce() -> I) -> bool {
    len <= PACKED_ELEMENTS_MAX && texts().all(|text| text.as_ref().len() <= PACKED_TEXT_MAX)
}

fn integers_of(set: set::View<'_>) -> Option<Vec<i64>> {
    if set.len() > INTSET_ENTRIES_MAX { None } else { set.iter().map(|member| parse_int(&member)).collect() }
}

fn write_list(list: list::View<'_>, out: &mut Vec<u8>) {
    let (mut parts, mut count, mut packing) = (Vec::new(), 0, ListpackBuilder::default());
    let mut end = |packing: &mut ListpackBuilder, parts: &mut Vec<u8>| {
        if packing.count() > 0 {
            output::number(parts, PACKED);
            output::text(parts, &std::mem::take(packing).finish());
            count += 1;
        }
    };
    let mut single = 0;
    for element in list.iter_from(0) {
        let size = packing.size() + element.len() + ELEMENT_OVERHEAD_BYTES;
        if size > LIST_NODE_BYTES {
            end(&mut packing, &mut parts);
        }
        if element.len() < PLAIN_ELEMENT_BYTES_MIN && listpack::is_portable(element.len()) {
            packing.push(&element);
        } else {
            output::number(&mut parts, ONE_ELEMENT);
            output::plain(&mut parts, &element);
            single += 1;
        }
    }
    end(&mut packing, &mut parts);
    output::number(out, count + single);
    out.append(&mut parts);
}

fn write_hash(hash: hash::View<'_>, small: bool, out: &mut Vec<u8>) {
    if small {
        let mut packing = ListpackBuilder::default();
        hash.iter().flat_map(|(field, value)| [field, value]).for_each(|text| packing.push(text));
        return output::text(out, &packing.finish());
    }
    output::number(out, hash.len() as u64);
    hash.iter().flat_map(|(field, value)| [field, value]).for_each(|text| output::text(out, text));
}

/// Writes the fields of a hash or the members of a set, with their deadlines.
fn write_expiring(hash: hash::View<'_>, form: u8, out: &mut Vec<u8>) {
    let earliest = hash.earliest().map_or(0, |at| at.0);
    out.extend_from_slice(&earliest.to_le_bytes());
    output::number(out, hash.len() as u64);
    for field in hash.fields() {
        output::number(out, field.deadline.map_or(0, |at| (at.0 - earliest).saturating_add(1)));
        output::text(out, field.name);
        if form == form::HASH_EXPIRING {
            output::text(out, field.value);
        }
    }
}

fn write_zset(zset: zset::View<'_>, small: bool, out: &mut Vec<u8>) {
    if small {
        let mut packing = ListpackBuilder::default();
        for (member, score) in zset.iter() {
            packing.push(&member);
            packing.push(&double::text(score.value()));
        }
        return output::text(out, &packing.finish());
    }
    output::number(out, zset.len() as u64);
    // Write in descending order, so that Redis can insert each member at the head of its skiplist when it
    // loads them.
    for (member, score) in zset.iter().rev() {
        output::text(out, &member);
        out.extend_from_slice(&score.value().to_le_bytes());
    }
}
