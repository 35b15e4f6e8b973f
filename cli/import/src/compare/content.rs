//! Decides whether two DUMP payloads hold the same value, regardless of their encodings and the versions that
//! wrote them.

use super::members;
use crate::values::{Dump, EXPIRING_COLLECTIONS};
use capstan_node_store::hash::Hasher;
use capstan_node_store::object::stream::{Id, Stream};
use capstan_node_store::object::{Value, ValueType, hash};
use capstan_node_store::rdb::decode::TargetKey;
use capstan_node_store::rdb::payload;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

/// The size of the version and checksum at the end of a payload, in bytes.
const FOOTER: usize = 10;
const HLL_HEADER: usize = 16;
const HLL_REGISTERS: usize = 16_384;

/// How a key differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Only the source has the key.
    Missing,
    /// Only the target has the key.
    Extra,
    /// The types differ.
    Type,
    /// The values differ.
    Value,
    /// The expiry times differ.
    Ttl,
    /// The expiry times of hash fields differ.
    FieldTtl,
    /// The expiry times of set members differ.
    MemberTtl,
    /// BLESS protects the key from eviction on one side only.
    Protection,
    /// The consumer groups of a stream, or their pending entries, differ.
    Groups,
    /// The compaction rules of a time series, or its source, differ.
    Rules,
    /// The open bucket of a compaction rule differs.
    OpenBucket,
    /// The payloads differ, and their type cannot be decoded.
    Opaque,
    /// The key kept changing during the rechecks.
    Changing,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Missing => "missing at the target",
            Self::Extra => "only at the target",
            Self::Type => "the types differ",
            Self::Value => "the values differ",
            Self::Ttl => "the expiry times differ",
            Self::FieldTtl => "the expiry times of fields differ",
            Self::MemberTtl => "the expiry times of members differ",
            Self::Protection => "only one side protects the key from eviction",
            Self::Groups => "the consumer groups differ",
            Self::Rules => "the compaction rules differ",
            Self::OpenBucket => "the open bucket of a compaction rule differs",
            Self::Opaque => "the DUMP payloads differ, and their type cannot be decoded",
            Self::Changing => "kept changing, and was never equal",
        })
    }
}

fn body(dump: &Dump) -> &[u8] {
    &dump.payload[..dump.payload.len().saturating_sub(FOOTER)]
}

/// Returns a hash of the value, to detect whether a key changes between reads. It includes whether the key
/// expires but not when, because a time computed from PTTL jitters.
pub(super) fn hash(dump: &Dump) -> u64 {
    xxh3_64(body(dump)) ^ u64::from(dump.expires.is_some()) ^ u64::from(dump.is_protected) << 1
}

pub(super) fn are_close(a: Option<u64>, b: Option<u64>, tolerance: u64) -> bool {
    a.zip(b).map_or(a == b, |(a, b)| a.abs_diff(b) <= tolerance)
}

/// Returns whether two payloads hold the same value, whatever their expiry times and marks.
pub(crate) fn is_same_value(source: &Dump, target: &Dump) -> bool {
    matches!(
        difference(Some(source), Some(target), crate::unix_ms(), 0),
        None | Some(Kind::Ttl | Kind::Protection)
    )
}

/// Returns how a key differs between the source and the target, or `None` if it does not. `now` and
/// `tolerance` are in milliseconds.
pub(super) fn difference(
    source: Option<&Dump>,
    target: Option<&Dump>,
    now: u64,
    tolerance: u64,
) -> Option<Kind> {
    let expires_now = |dump: &Dump| disappears_at(dump).is_some_and(|at| at <= now.saturating_add(tolerance));
    let (source, target) = match (source, target) {
        (None, None) => return None,
        (Some(only), None) => return (!expires_now(only)).then_some(Kind::Missing),
        (None, Some(only)) => return (!expires_now(only)).then_some(Kind::Extra),
        (Some(source), Some(target)) => (source, target),
    };
    let of_ttl = (!are_close(source.expires, target.expires, tolerance)).then_some(Kind::Ttl);
    let of_key = of_ttl.or((source.is_protected != target.is_protected).then_some(Kind::Protection));
    if body(source) == body(target) {
        return of_key;
    }
    let hasher = Hasher::seeded(now);
    let decode = |dump: &Dump| payload::read(&dump.payload, TargetKey { db: 0, key: b"", hasher: &hasher });
    let (Ok(a), Ok(b)) = (decode(source), decode(target)) else { return Some(Kind::Opaque) };
    if ValueType::of(&a) != ValueType::of(&b) {
        return Some(Kind::Type);
    }
    let is_equal = match (Value::of(&a), Value::of(&b)) {
        (Value::Text(a), Value::Text(b)) => a == b || registers(a).is_some_and(|a| Some(a) == registers(b)),
        (Value::List(a), Value::List(b)) => a.iter_from(0).eq(b.iter_from(0)),
        (Value::Set(_), Value::Set(_)) => {
            return members::difference([&a, &b], &hasher, now, tolerance).or(of_key);
        }
        (Value::Zset(a), Value::Zset(b)) => a.iter().eq(b.iter()),
        (Value::Hash(a), Value::Hash(b)) => {
            return field_difference(a, b, now, tolerance)
                .or_else(|| field_difference(b, a, now, tolerance))
                .or(of_key);
        }
        (Value::Stream(a), Value::Stream(b)) => return stream_difference(a, b).or(of_key),
        (Value::Registered(a), Value::Registered(b)) => a.checksum() == b.checksum(),
        _ => false,
    };
    if is_equal { of_key } else { Some(Kind::Value) }
}

/// Returns the time at which the key expires, or its last field or member does.
fn disappears_at(dump: &Dump) -> Option<u64> {
    let of_elements = || {
        let hasher = Hasher::seeded(0);
        let entry = payload::read(&dump.payload, TargetKey { db: 0, key: b"", hasher: &hasher }).ok()?;
        match Value::of(&entry) {
            Value::Hash(hash) => hash.fields().try_fold(0, |last, field| Some(field.deadline?.0.max(last))),
            Value::Set(_) => members::last_deadline(&entry, &hasher),
            _ => None,
        }
    };
    let has_expiring_elements = dump.payload.first().is_some_and(|form| EXPIRING_COLLECTIONS.contains(form));
    dump.expires.into_iter().chain(has_expiring_elements.then(of_elements).flatten()).min()
}

/// Returns how the first mismatching field of `a` differs in `b`. A field that `b` lacks is ignored if it
/// expires by `now + tolerance`, because DUMP output can include expired fields.
fn field_difference<'a>(a: hash::View<'a>, b: hash::View<'a>, now: u64, tolerance: u64) -> Option<Kind> {
    a.fields().find_map(|field| {
        let deadline = field.deadline.map(|at| at.0);
        match b.field(field.name) {
            None if deadline.is_some_and(|at| at <= now.saturating_add(tolerance)) => None,
            Some(other) if other.value == field.value => {
                (!are_close(deadline, other.deadline.map(|at| at.0), tolerance)).then_some(Kind::FieldTtl)
            }
            Some(_) | None => Some(Kind::Value),
        }
    })
}

/// Returns how two streams differ. Idle times, read counters and consumers without pending entries are
/// ignored, because Redis does not replicate them reliably.
fn stream_difference(a: &Stream, b: &Stream) -> Option<Kind> {
    let mut entries = a.entries.from(Id::MIN).zip(b.entries.from(Id::MIN));
    if (a.counters.last, a.entries.len()) != (b.counters.last, b.entries.len())
        || !entries.all(|(a, b)| a.id == b.id && a.texts().eq(b.texts()))
    {
        return Some(Kind::Value);
    }
    let are_equal = a.groups().len() == b.groups().len()
        && a.groups().zip(b.groups()).all(|((name, a), (other_name, b))| {
            let [ours, theirs] = [a, b]
                .map(|group| group.pending().iter().map(|(id, it)| (id, it.owner(), it.delivery.count)));
            name == other_name && a.progress.last == b.progress.last && ours.eq(theirs)
        });
    (!are_equal).then_some(Kind::Groups)
}

/// Decodes the registers of a dense or sparse HyperLogLog, or returns `None` for any other string. The header
/// is ignored, because it caches a count that PFCOUNT changes.
fn registers(text: &[u8]) -> Option<Vec<u8>> {
    let (header, data) = text.split_at_checked(HLL_HEADER)?;
    let mut registers = Vec::new();
    match header.strip_prefix(b"HYLL")?[0] {
        0 if data.len() == HLL_REGISTERS / 4 * 3 => {
            for [low, middle, high] in data.as_chunks::<3>().0 {
                let bits = u32::from_le_bytes([*low, *middle, *high, 0]);
                registers.extend([0, 6, 12, 18].map(|shift| (bits >> shift) as u8 & 63));
            }
        }
        1 => {
            let mut bytes = data.iter().map(|byte| usize::from(*byte));
            while let Some(code) = bytes.next() {
                let (value, run) = match code >> 6 {
                    0 => (0, code),
                    1 => (0, (code & 63) << 8 | bytes.next()?),
                    _ => ((code >> 2 & 31) + 1, code & 3),
                };
                let end = Some(registers.len() + run + 1).filter(|end| *end <= HLL_REGISTERS)?;
                registers.resize(end, value as u8);
            }
        }
        _ => return None,
    }
    (registers.len() == HLL_REGISTERS).then_some(registers)
}
