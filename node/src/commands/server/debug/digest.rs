//! DEBUG DIGEST-VALUE: what a value comes to in 20 bytes, the same for equal values and the same as in Redis.
//!
//! Order counts in a list, a stream and an array only: what the elements of another collection come to is added up by XOR.

use super::sha1::{Digest, sha1};
use crate::commands::{Args, Ctx, Outcome};
use crate::key::Key;
use crate::numbers::double;
use crate::store::object::stream::Id;
use crate::store::object::{Array, Value};
use crate::store::{Entry, Lane};
use capstan_proto::slot::Slot;

/// What an expiry comes to, whenever that is.
const EXPIRES: &[u8] = b"!!expire!!";
const FIELD_EXPIRES: &[u8] = b"!!hexpire!!";
/// So many indexes without a value take about a fifth of a second.
const GAPS_MAX: u64 = 1_000_000;

/// `DEBUG DIGEST-VALUE key ...`: forty zeros for a key that is not there. Looks at what is here, whoever serves the slot.
pub(super) fn of_values(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (db, now, lanes) = (ctx.data.db(), ctx.now, ctx.data.lanes());
    ctx.out.array(args.len() - 2);
    for bytes in args.from(2) {
        let slot = Slot::of_key(bytes);
        let Some(lane) = ctx.data.visit(lanes.of(slot)) else { return Ok(()) };
        let key = Key { bytes, slot, hash: lanes.hash(bytes) };
        let entry = lane.find(db, key).filter(|entry| !Lane::has_expired(entry, now));
        let digest = entry.map_or([0; 20], of_entry);
        ctx.out.simple(&digest.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    }
    Ok(())
}

/// Adds bytes wherever they stand.
fn add(digest: &mut Digest, bytes: &[u8]) {
    digest.iter_mut().zip(sha1(bytes)).for_each(|(sum, byte)| *sum ^= byte);
}

/// Adds bytes behind all that was added.
fn append(digest: &mut Digest, bytes: &[u8]) {
    add(digest, bytes);
    *digest = sha1(digest);
}

/// Two texts that belong together.
fn pair(first: &[u8], second: &[u8]) -> Digest {
    let mut digest = [0; 20];
    append(&mut digest, first);
    append(&mut digest, second);
    digest
}

/// Redis adds every index without a value too, which may take for ever. An array with more than [`GAPS_MAX`] gets a digest of
/// its own here, from indexes and values.
fn append_array(digest: &mut Digest, array: &Array) {
    let (is_like_redis, mut next) = (array.length() - array.count() as u64 <= GAPS_MAX, 0);
    for (index, value) in array.iter() {
        if is_like_redis {
            (next..index).for_each(|_| append(digest, b"(null)"));
        } else {
            append(digest, &index.to_be_bytes());
        }
        append(digest, value);
        next = index + 1;
    }
}

fn of_entry(entry: &Entry) -> Digest {
    let mut digest = [0; 20];
    // The types by their numbers in Redis.
    let mut begin = |kind: u32| append(&mut digest, &kind.to_be_bytes());
    match Value::of(entry) {
        Value::Text(text) => {
            begin(0);
            append(&mut digest, text);
        }
        Value::List(list) => {
            begin(1);
            list.iter_from(0).for_each(|element| append(&mut digest, element));
        }
        Value::Set(set) => {
            begin(2);
            set.iter().for_each(|member| add(&mut digest, &member));
        }
        Value::Zset(zset) => {
            begin(3);
            zset.iter()
                .for_each(|(member, score)| add(&mut digest, &pair(member, &double::text(score.value()))));
        }
        Value::Hash(hash) => {
            begin(4);
            for field in hash.fields() {
                let mut part = pair(field.name, field.value);
                if field.deadline.is_some() {
                    add(&mut part, FIELD_EXPIRES);
                }
                add(&mut digest, &part);
            }
        }
        Value::Array(array) => {
            begin(7);
            append_array(&mut digest, array);
        }
        // As in Redis, groups do not count.
        Value::Stream(stream) => {
            begin(6);
            for record in stream.entries.from(Id::MIN) {
                append(&mut digest, format!("{}.{}", record.id.ms, record.id.seq).as_bytes());
                record.texts().for_each(|text| append(&mut digest, text));
            }
        }
    }
    if entry.expires().is_some() {
        add(&mut digest, EXPIRES);
    }
    digest
}
