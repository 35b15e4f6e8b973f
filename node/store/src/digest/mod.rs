//! Computes a 20-byte digest of a value. Equal values have equal digests, which match those of Redis.
//!
//! Element order matters only in lists and streams. For other built-in collections the digests of the elements
//! are combined with XOR.

mod sha1;

pub use sha1::Digest;

use crate::Entry;
use crate::object::Value;
use crate::object::stream::Id;
use capstan_node_resp::numbers::double;
use sha1::sha1;

/// Mixed into the digest of a key that has an expiry. The deadline itself is not included.
const EXPIRES: &[u8] = b"!!expire!!";
const FIELD_EXPIRES: &[u8] = b"!!hexpire!!";

/// Mixes `bytes` into `digest` so that the order of calls does not matter.
fn add(digest: &mut Digest, bytes: &[u8]) {
    digest.iter_mut().zip(sha1(bytes)).for_each(|(sum, byte)| *sum ^= byte);
}

/// Mixes `bytes` into `digest` so that the order of calls matters.
fn append(digest: &mut Digest, bytes: &[u8]) {
    add(digest, bytes);
    *digest = sha1(digest);
}

/// Returns the digest of an ordered pair, such as a field and its value.
fn pair(first: &[u8], second: &[u8]) -> Digest {
    let mut digest = [0; 20];
    append(&mut digest, first);
    append(&mut digest, second);
    digest
}

/// Returns the digest of the value in `entry`.
#[must_use]
pub fn of_entry(entry: &Entry) -> Digest {
    let mut digest = [0; 20];
    // The digest starts with Redis' number for the type.
    let mut begin = |kind: u32| append(&mut digest, &kind.to_be_bytes());
    match Value::of(entry) {
        Value::Text(text) => {
            begin(0);
            append(&mut digest, text);
        }
        Value::List(list) => {
            begin(1);
            list.iter_from(0).for_each(|element| append(&mut digest, &element));
        }
        Value::Set(set) => {
            begin(2);
            set.iter().for_each(|member| add(&mut digest, &member));
            let members = set.with_deadlines().into_iter().flat_map(|members| members.fields());
            for member in members.filter(|member| member.deadline.is_some()) {
                add(&mut digest, &pair(member.name, FIELD_EXPIRES));
            }
        }
        Value::Zset(zset) => {
            begin(3);
            zset.iter()
                .for_each(|(member, score)| add(&mut digest, &pair(&member, &double::text(score.value()))));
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
        Value::Registered(value) => value.digest(&mut |bytes| append(&mut digest, bytes)),
        // As in Redis, consumer groups are not included.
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
