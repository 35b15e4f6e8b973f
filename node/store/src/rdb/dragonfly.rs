//! Decodes the value types that Dragonfly adds to those of Redis.
//!
//! Its filters and sketches use another hash function than those of Redis, so they can only be skipped.

use super::decode::{self, TargetKey};
use super::input::Input;
use super::{Foreign, FormatError, Origin, form, listpack, output};
use crate::Entry;
use crate::object::hash::Field;
use capstan_base::time::UnixMs;
use capstan_node_datatype::rdb::module::{self, TypeId};
use capstan_node_resp::numbers::text::parse_int;

/// The first type byte of JSON, which Redis later gave to sets.
const JSON_OLD: u8 = form::SET_LISTPACK;
const JSON: u8 = 30;
const HASH_EXPIRING: u8 = 31;
const SET_EXPIRING: u8 = 32;
const BLOOM: u8 = 33;
const BLOOM_IN_PIECES: u8 = 34;
const COUNT_MIN: u8 = 35;
const TOP_K: u8 = 36;
const CUCKOO: u8 = 37;

/// The Unix time from which the expiry of a field or a member counts.
const EPOCH_SECONDS: u64 = 1_675_209_600;
/// The encoding version in which a JSON document of Redis is text.
const JSON_TEXT_VERSION: u16 = 3;
/// The tags of a string and of the end in a module's value.
const MODULE_TEXT: u8 = 5;
const MODULE_END: u8 = 0;

/// Like [`decode::value`], for data that Dragonfly may have written.
pub(super) fn value(form: u8, input: &mut Input<'_>, place: TargetKey<'_>) -> Result<Entry, FormatError> {
    let skipped = |name| Err(FormatError::Foreign(Foreign::Unsupported(name)));
    match form {
        JSON => json(input, place),
        JSON_OLD if listpack::open(&{ *input }.text()?).is_err() => json(input, place),
        HASH_EXPIRING => decode::hash_of(place, |add| {
            (0..input.count()?).try_for_each(|_| {
                add(Field { name: &input.text()?, value: &input.text()?, deadline: deadline(input)? })
            })
        }),
        SET_EXPIRING => {
            let members = (0..input.count()?).map(|_| Ok((input.text()?, deadline(input)?)));
            decode::set_with_deadlines(place, &members.collect::<Result<Vec<_>, FormatError>>()?)
        }
        BLOOM | BLOOM_IN_PIECES => skip_bloom(form, input).and(skipped("a Bloom filter of Dragonfly")),
        COUNT_MIN => skip_count_min(input).and(skipped("a count-min sketch of Dragonfly")),
        TOP_K => skip_top_k(input).and(skipped("a top-k of Dragonfly")),
        CUCKOO => skip_cuckoo(input).and(skipped("a cuckoo filter of Dragonfly")),
        _ => decode::value(form, Origin::Redis, input, place),
    }
}

/// Returns whether the value at `input` is the single byte of a set or hash without elements. Dragonfly saves one
/// if all its elements have expired.
pub(super) fn is_emptied(form: u8, input: &Input<'_>) -> bool {
    matches!(form, form::SET | form::HASH | HASH_EXPIRING | SET_EXPIRING) && input.rest().first() == Some(&0)
}

/// Decodes JSON text by framing it as Redis does.
fn json(input: &mut Input<'_>, place: TargetKey<'_>) -> Result<Entry, FormatError> {
    let (text, mut framed) = (input.text()?, Vec::new());
    output::number(&mut framed, TypeId::new(capstan_type_json::JSON.name, JSON_TEXT_VERSION).0);
    framed.push(MODULE_TEXT);
    output::plain(&mut framed, &text);
    framed.push(MODULE_END);
    decode::value(module::FORM, Origin::Redis, &mut Input::new(&framed), place)
}

fn deadline(input: &mut Input<'_>) -> Result<Option<UnixMs>, FormatError> {
    let invalid = FormatError::Corrupt("invalid expiry time of a field or a member");
    match parse_int(&input.text()?).ok_or(invalid)? {
        -1 => Ok(None),
        seconds => {
            let seconds = u32::try_from(seconds).map_err(|_| invalid)?;
            Ok(Some(UnixMs((EPOCH_SECONDS + u64::from(seconds)) * 1000)))
        }
    }
}

fn skip_numbers(input: &mut Input<'_>, count: usize) -> Result<(), FormatError> {
    (0..count).try_for_each(|_| input.number().map(drop))
}

/// Skips a total length, and the pieces that add up to it, each with its own length.
fn skip_pieces(input: &mut Input<'_>) -> Result<(), FormatError> {
    let mut left = input.count()?;
    while left > 0 {
        let len = input.count()?;
        if !(1..=left).contains(&len) {
            return Err(FormatError::Corrupt("the pieces of a filter do not add up to its size"));
        }
        left -= input.take(len)?.len();
    }
    Ok(())
}

fn skip_bloom(form: u8, input: &mut Input<'_>) -> Result<(), FormatError> {
    if input.number()? != 0 {
        return Err(FormatError::Corrupt("unknown options of a Bloom filter"));
    }
    input.take(2 * size_of::<f64>())?;
    skip_numbers(input, 3)?;
    (0..input.count()?).try_for_each(|_| {
        let _hash_count = input.number()?;
        if form == BLOOM { input.text().map(drop) } else { skip_pieces(input) }
    })
}

fn skip_count_min(input: &mut Input<'_>) -> Result<(), FormatError> {
    let (width, depth, _total) = (input.count()?, input.count()?, input.number()?);
    input.take(width.saturating_mul(depth).saturating_mul(size_of::<u64>())).map(drop)
}

fn skip_top_k(input: &mut Input<'_>) -> Result<(), FormatError> {
    skip_numbers(input, 4)?;
    input.take(size_of::<f64>())?;
    for _ in 0..input.count()? {
        input.text()?;
        input.number()?;
    }
    let counter_bytes = input.count()?;
    input.take(counter_bytes).map(drop)
}

fn skip_cuckoo(input: &mut Input<'_>) -> Result<(), FormatError> {
    skip_numbers(input, 6)?;
    (0..input.count()?).try_for_each(|_| skip_pieces(input))
}
