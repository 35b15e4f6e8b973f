//! Decodes a stream, and rejects one that is inconsistent.

use super::{DELETED, NONE, SAME_NAMES};
use crate::object::packed;
use crate::object::stream::{
    Activity, Change, Counters, Delivery, Fields, Id, Idempotency, NAME_MAX, Progress, RawId, Stream,
};
use crate::rdb::input::Input;
use crate::rdb::listpack::{self, Item, Items};
use crate::rdb::{FormatError, form};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The maximum factor by which a stream's listpack node may grow in decoding, which copies its shared field
/// names into each entry. A node of Redis' default size has 100 entries, so it stays below this limit.
const EXPANSION_MAX: usize = 256;
/// The maximum total length in bytes of the field names that the entries in a stream node of Redis' default
/// size can share.
const SHARED_NAMES_MAX: usize = 4096;
/// The maximum growth factor in decoding a stream node whose field names exceed `SHARED_NAMES_MAX`. Redis
/// does not share such long names between entries, so the node grows only as its integers become text.
const EXPANSION_UNSHARED_MAX: usize = 4;

const BAD_NODE: FormatError = FormatError::Corrupt("corrupt stream node");

/// Decodes a stream in any of its five RDB encodings. `form` is the type byte.
pub(in crate::rdb) fn read(form: u8, input: &mut Input<'_>) -> Result<Stream, FormatError> {
    let (mut stream, mut highest) = (Stream::default(), Id::MIN);
    for _ in 0..input.count()? {
        let first = Id::of_raw(RawId::try_from(&*input.text()?).map_err(|_| BAD_NODE)?);
        node(&mut stream, first, &input.text()?, &mut highest)?;
    }
    let (len, last) = (input.number()?, id(input)?);
    let mut counters = Counters { last, max_deleted: Id::MIN, added: len };
    if form >= form::STREAM_2 {
        // Skip the first ID, which follows from the entries.
        id(input)?;
        (counters.max_deleted, counters.added) = (id(input)?, input.number()?);
    }
    if len != stream.entries.len() as u64 || last < highest {
        return Err(FormatError::Corrupt("the length or the last ID of a stream does not match its entries"));
    }
    stream.apply(Change::Counters(counters));
    for _ in 0..input.count()? {
        group(&mut stream, form, input)?;
    }
    if form >= form::STREAM_4 {
        producers(&mut stream, input)?;
    }
    Ok(stream)
}

fn id(input: &mut Input<'_>) -> Result<Id, FormatError> {
    Ok(Id { ms: input.number()?, seq: input.number()? })
}

fn time(input: &mut Input<'_>) -> Result<u64, FormatError> {
    input.array().map(u64::from_le_bytes)
}

fn item<'a>(items: &mut Items<'a>) -> Result<Item<'a>, FormatError> {
    items.next().ok_or(BAD_NODE)?
}

fn integer(items: &mut Items<'_>) -> Result<i64, FormatError> {
    match item(items)? {
        Item::Integer(value) => Ok(value),
        Item::Text(_) => Err(BAD_NODE),
    }
}

/// Reads a count of following listpack items. The count is untrusted, so the caller must not allocate for
/// items before reading them.
fn count(items: &mut Items<'_>) -> Result<usize, FormatError> {
    u32::try_from(integer(items)?).map(|count| count as usize).map_err(|_| BAD_NODE)
}

fn node(stream: &mut Stream, first: Id, bytes: &[u8], highest: &mut Id) -> Result<(), FormatError> {
    let items = &mut listpack::open(bytes)?;
    let (live, deleted) = (count(items)?, count(items)?);
    let names = (0..count(items)?).map(|_| item(items)).collect::<Result<Vec<_>, _>>()?;
    if integer(items)? != 0 {
        return Err(BAD_NODE);
    }
    let (mut buffer, mut digits) = (Vec::new(), itoa::Buffer::new());
    let names_len: usize = names.iter().map(|name| name.text(&mut digits).len()).sum();
    let expansion = if names_len > SHARED_NAMES_MAX { EXPANSION_UNSHARED_MAX } else { EXPANSION_MAX };
    let (before, mut allowed) = (stream.entries.len(), bytes.len().saturating_mul(expansion));
    for _ in 0..live + deleted {
        let flags = integer(items)?;
        let ms = first.ms.wrapping_add_signed(integer(items)?);
        let id = Id { ms, seq: first.seq.wrapping_add_signed(integer(items)?) };
        let has_names = flags & SAME_NAMES == 0;
        let pairs = if has_names { count(items)? } else { names.len() };
        buffer.clear();
        let mut shared = names.iter().copied().filter(|_| !has_names);
        for _ in 0..pairs {
            let name = shared.next().map_or_else(|| item(items), Ok)?;
            packed::push(&mut buffer, &[name.text(&mut digits)]);
            packed::push(&mut buffer, &[item(items)?.text(&mut digits)]);
        }
        if count(items)? != 3 + if has_names { 1 + 2 * pairs } else { pairs } {
            return Err(BAD_NODE);
        }
        allowed = allowed
            .checked_sub(buffer.len())
            .ok_or(FormatError::Corrupt("a node of a stream expands too far"))?;
        if flags & DELETED == 0 {
            if std::mem::replace(highest, id) >= id {
                return Err(FormatError::Corrupt("the IDs of a stream are out of order"));
            }
            stream.apply(Change::Add { id, added: 0, fields: Fields::new(&buffer).ok_or(BAD_NODE)? });
        }
    }
    if items.next().is_some() || stream.entries.len() - before != live { Err(BAD_NODE) } else { Ok(()) }
}

fn name<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>, FormatError> {
    const LONG: FormatError =
        FormatError::Corrupt("a group, a consumer or a producer of a stream has a name of over 1024 bytes");
    Some(input.text()?).filter(|name| name.len() <= NAME_MAX).ok_or(LONG)
}

fn group(stream: &mut Stream, form: u8, input: &mut Input<'_>) -> Result<(), FormatError> {
    const DUPLICATE: FormatError =
        FormatError::Corrupt("duplicate group, consumer or pending entry in a stream");
    const NO_OWNER: FormatError =
        FormatError::Corrupt("the pending entries of a group do not match those of its consumers");
    let (group, last) = (&*name(input)?, id(input)?);
    let read = match form {
        form::STREAM_1 => stream.added_up_to(last),
        _ => Some(input.number()?).filter(|read| *read != NONE),
    };
    if stream.group(group).is_some() {
        return Err(DUPLICATE);
    }
    stream.apply(Change::Group { group, progress: Progress { last, read } });
    let mut unowned = BTreeMap::<RawId, Delivery>::new();
    for _ in 0..input.count()? {
        let id = input.array()?;
        if unowned.insert(id, Delivery { time: time(input)?, count: input.number()? }).is_some() {
            return Err(DUPLICATE);
        }
    }
    for _ in 0..input.count()? {
        let (name, seen) = (&*name(input)?, time(input)?);
        let active =
            if form >= form::STREAM_3 { Some(time(input)?).filter(|at| *at != NONE) } else { Some(seen) };
        if stream.group(group).is_some_and(|group| group.consumer(name).is_some()) {
            return Err(DUPLICATE);
        }
        stream.apply(Change::Consumer { group, name, activity: Activity { seen, active } });
        for _ in 0..input.count()? {
            let id: RawId = input.array()?;
            let delivery = unowned.remove(&id).ok_or(NO_OWNER)?;
            stream.apply(Change::Deliver { group, owner: Some(name), delivery, ids: &[id] });
        }
    }
    for rank in 0..if form >= form::STREAM_5 { input.count()? } else { 0 } {
        let id: RawId = input.array()?;
        let delivery = Delivery { time: rank as u64, ..unowned.remove(&id).ok_or(NO_OWNER)? };
        stream.apply(Change::Deliver { group, owner: None, delivery, ids: &[id] });
    }
    if unowned.is_empty() { Ok(()) } else { Err(NO_OWNER) }
}

fn producers(stream: &mut Stream, input: &mut Input<'_>) -> Result<(), FormatError> {
    let (seconds, tokens_max) = (input.number()?, input.number()?);
    if !(1..=Idempotency::SECONDS_MAX).contains(&seconds)
        || !(1..=Idempotency::TOKENS_MAX).contains(&tokens_max)
    {
        return Err(FormatError::Corrupt("the idempotency settings of a stream are out of range"));
    }
    for _ in 0..input.count()? {
        let producer = &*name(input)?;
        for _ in 0..input.count()? {
            let (token, id) = (&*input.text()?, id(input)?);
            if stream.producers().get(producer).is_some_and(|producer| producer.get(token).is_some()) {
                return Err(FormatError::Corrupt("duplicate idempotent ID in a stream"));
            }
            stream.apply(Change::Token { producer, token, id: Some(id) });
        }
    }
    let idempotency =
        Idempotency { seconds, tokens_max, added: input.number()?, duplicates: input.number()? };
    if idempotency != Idempotency::DEFAULT {
        stream.apply(Change::Idempotency(idempotency));
    }
    Ok(())
}
