//! RESTORE: atomically sets a key to the value in a DUMP payload.

use crate::commands::framework::registered::check_room_for;
use crate::commands::framework::work::{LARGE, Value};
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{self, Part};
use capstan_node_engine::key_moves::Ticket;
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_node_store::rdb::decode::TargetKey;
use capstan_node_store::rdb::payload::{self, PayloadError};
use capstan_node_store::rdb::{FormatError, form};
use capstan_node_store::{Change, StoredEntry, rebuild};
use capstan_proto::env::UnixMs;
use std::time::Duration;

/// The number of string bytes that cost as much work as one typical collection element.
const BYTES_PER_ELEMENT: usize = 32;

const OUTDATED_TICKET: &str =
    "MIGRATE has timed out, or one of the two shards has a new primary: run it again";

struct Options {
    replace: bool,
    /// ABSTTL: the TTL argument is a Unix time in milliseconds.
    absolute: bool,
    idle: Option<Duration>,
    frequency: Option<u8>,
    /// TICKET, with which a MIGRATE of this cluster identifies its move.
    ticket: Option<Ticket>,
    /// NO-EVICT, with which such a MIGRATE says that the key is protected.
    is_protected: bool,
}

impl Options {
    fn read(args: Args<'_>) -> Result<Self, Error> {
        let mut options = Self {
            replace: false,
            absolute: false,
            idle: None,
            frequency: None,
            ticket: None,
            is_protected: false,
        };
        let mut at = 4;
        while at < args.len() {
            let has_more = at + 1 < args.len();
            if args.is(at, "REPLACE") {
                options.replace = true;
            } else if args.is(at, "ABSTTL") {
                options.absolute = true;
            } else if args.is(at, "IDLETIME") && has_more && options.frequency.is_none() {
                at += 1;
                let seconds = u64::try_from(args.int(at)?)
                    .map_err(|_| Error::err("Invalid IDLETIME value, must be >= 0"))?;
                options.idle = Some(Duration::from_secs(seconds));
            } else if args.is(at, "FREQ") && has_more && options.idle.is_none() {
                at += 1;
                let counter = u8::try_from(args.int(at)?)
                    .map_err(|_| Error::err("Invalid FREQ value, must be >= 0 and <= 255"))?;
                options.frequency = Some(counter);
            } else if args.is(at, "TICKET") && has_more {
                at += 1;
                options.ticket = Some(Ticket::parse(args.at(at)).ok_or(Error::Syntax)?);
            } else if args.is(at, "NO-EVICT") && options.ticket.is_some() {
                options.is_protected = true;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }

    /// Returns the key's expiry time, if it has one.
    fn expiry(&self, args: Args<'_>, now: UnixMs) -> Result<Option<UnixMs>, Error> {
        let ttl = u64::try_from(args.int(2)?).map_err(|_| Error::err("Invalid TTL value, must be >= 0"))?;
        Ok(match ttl {
            0 => None,
            _ if self.absolute => Some(UnixMs(ttl)),
            _ => Some(UnixMs(now.0.saturating_add(ttl))),
        })
    }
}

/// `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub(super) fn restore(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let options = Options::read(args)?;
    let key = args.key(0);
    if options.ticket.is_some_and(|ticket| !ctx.core.key_moves.admits(&ticket)) {
        return Err(Error::err(OUTDATED_TICKET));
    }
    let was_there = ctx.data.peek(key).is_some();
    if was_there && !options.replace {
        return Err(Error::Custom("BUSYKEY Target key name already exists.".into()));
    }
    let expires = options.expiry(args, ctx.now)?;
    let hasher = ctx.data.lane(key.slot).hasher().clone();
    let place = TargetKey { db: ctx.data.db(), key: key.bytes, hasher: &hasher };
    let mut entry = payload::read(args.at(3), place).map_err(refused)?;
    ctx.narrow().require_level(rebuild::level(&entry), "values of this kind")?;
    if expires.is_some_and(|at| at <= ctx.now) {
        if was_there {
            ctx.data.apply(key, Change::DELETE);
            ctx.data.notify(Class::GENERIC, "del", key);
        }
    } else {
        let replaced_bytes = ctx.data.peek(key).map_or(0, StoredEntry::allocated);
        check_room_for(ctx.core, ctx.session, &entry, replaced_bytes)?;
        if expires.is_some() {
            entry.set_expires(expires);
        }
        let usage = ctx.core.lanes().usage().now();
        if let Some(idle) = options.idle {
            usage.set_idle(&mut entry, idle);
        } else if let Some(counter) = options.frequency {
            usage.set_frequency(&mut entry, counter);
        }
        let old_kind = ctx.data.notify_replaced(key);
        if options.ticket.is_some() {
            // The key moves as a whole, so the mark of an outdated copy must not stay.
            ctx.data.set_protected(key, false);
            entry.set_protected(options.is_protected);
        }
        ctx.data.put(key, entry);
        ctx.data.notify(Class::GENERIC, "restore", key);
        ctx.data.notify_overwritten(key, old_kind);
    }
    options.ticket.iter().for_each(|ticket| ctx.core.key_moves.record_arrival(ticket, key));
    ctx.out.ok();
    Ok(())
}

/// Converts a payload error to Redis' error text. Adds the reason if the value's type is unsupported rather
/// than corrupt.
fn refused(refusal: PayloadError) -> Error {
    match refusal {
        PayloadError::Frame => Error::err("DUMP payload version or checksum are wrong"),
        PayloadError::Value(FormatError::Truncated | FormatError::Corrupt(_)) => {
            Error::err("Bad data format")
        }
        PayloadError::Value(fault @ (FormatError::UnknownType(_) | FormatError::Foreign(_))) => {
            Error::err(format!("Bad data format: {fault}"))
        }
    }
}

/// Estimates the work of RESTORE from the size of the payload.
pub(super) fn work(args: Args<'_>, _: &Value<'_>) -> usize {
    payload_work(args.at(3))
}

fn payload_work(payload: &[u8]) -> usize {
    // Count each byte of a collection as one element, because an element may take as little as two bytes, or
    // less if elements repeat.
    match payload.split_first() {
        Some((&form::TEXT, _)) => payload.len() / BYTES_PER_ELEMENT,
        Some((&module::FORM, value)) if payload.len() <= LARGE => payload.len().max(expanded_bytes(value)),
        _ => payload.len(),
    }
}

/// Returns the size of the strings in a module's value without LZF, up to the first that takes it beyond [`LARGE`].
///
/// A module may compress its strings itself, and the two ratios multiply. An expanded byte of a time series holds at
/// most four samples, which cost about as much as one element.
fn expanded_bytes(value: &[u8]) -> usize {
    let (mut input, mut bytes) = (Input::new(value), 0);
    let _type_id = input.number();
    while bytes <= LARGE
        && let Ok(Some(part)) = module::next_part(&mut input)
    {
        if let Part::Text(text) = part {
            bytes += text.len();
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;
    use capstan_node_store::rdb::crc64;

    /// Returns the payload that DUMP replies with, without the RESP framing.
    fn dumped(node: &mut TestNode, key: &[u8]) -> Vec<u8> {
        let reply = node.run(&[b"DUMP", key]);
        let from = reply.iter().position(|byte| *byte == b'\n').expect("a length") + 1;
        reply[from..reply.len() - 2].to_vec()
    }

    fn restored(node: &mut TestNode, payload: &[u8], key: &str, ttl: &str, options: &str) -> String {
        let mut words: Vec<&[u8]> = vec![b"RESTORE", key.as_bytes(), ttl.as_bytes(), payload];
        words.extend(options.split_whitespace().map(str::as_bytes));
        String::from_utf8(node.run(&words)).expect("text").trim_end().to_owned()
    }

    #[test]
    fn a_value_is_restored_under_another_key_with_another_expiry() {
        let mut node = TestNode::new();
        for line in ["SET s text EX 5", "RPUSH l a b 3", "HSET h f v", "SADD i 1 2 3", "ZADD z 1.5 a 2 b"] {
            node.run_line(line);
            let key = line.split(' ').nth(1).expect("a key");
            let payload = dumped(&mut node, key.as_bytes());
            assert_eq!(restored(&mut node, &payload, "new", "0", "REPLACE"), "+OK");
            assert_eq!(dumped(&mut node, b"new"), payload, "{line}");
            assert_eq!(node.run_line("TTL new"), ":-1\\r\\n");
        }
        let payload = dumped(&mut node, b"l");
        assert_eq!(restored(&mut node, &payload, "new", "0", ""), "-BUSYKEY Target key name already exists.");
        assert_eq!(restored(&mut node, &payload, "new", "7000", "REPLACE IDLETIME 5"), "+OK");
        assert_eq!(node.run_line("TTL new"), ":7\\r\\n");
        assert_eq!(restored(&mut node, &payload, "new", "1800000000000", "ABSTTL REPLACE FREQ 255"), "+OK");
        assert_eq!(node.run_line("PEXPIRETIME new"), ":1800000000000\\r\\n");
        assert_eq!(restored(&mut node, &payload, "new", "1", "ABSTTL REPLACE"), "+OK", "it has expired");
        assert_eq!(node.run_line("EXISTS new"), ":0\\r\\n");
        assert_eq!(node.run_line("DUMP new"), "$-1\\r\\n");
    }

    #[test]
    fn the_work_of_a_modules_payload_is_that_of_its_expanded_strings() {
        // LZF for 1 + 264 * `references` zeros.
        let payload = |references: u16| {
            let lzf = [&[0, 0][..], &[0xe0, 0xff, 0].repeat(references.into())].concat();
            let [short, long] =
                [lzf.len() as u16, 1 + 264 * references].map(|len| (0x4000 | len).to_be_bytes());
            [&[7, 0x81][..], &[1; 8], &[5, 0xc3], &short, &long, &lzf, &[0]].concat()
        };
        assert_eq!(super::payload_work(&payload(16)), 4225, "as large as one chunk of a time series");
        assert_eq!(super::payload_work(&payload(60)), 15_841);
    }

    #[test]
    fn invalid_restore_returns_redis_errors_and_changes_nothing() {
        let mut node = TestNode::new();
        node.run_line("SET s text");
        let payload = dumped(&mut node, b"s");
        let id = capstan_node_datatype::rdb::module::TypeId::new("bloomfltr", 1).0.to_be_bytes();
        let mut of_a_module = [&[7, 0x81][..], &id, &[0, 10, 0]].concat();
        of_a_module.extend_from_slice(&crc64::update(0, &of_a_module).to_le_bytes());
        for (payload, ttl, options, want) in [
            (&payload[..], "-1", "", "-ERR Invalid TTL value, must be >= 0"),
            (&payload, "x", "", "-ERR value is not an integer or out of range"),
            (&payload, "0", "IDLETIME -1", "-ERR Invalid IDLETIME value, must be >= 0"),
            (&payload, "0", "FREQ 256", "-ERR Invalid FREQ value, must be >= 0 and <= 255"),
            (&payload, "0", "FREQ 1 IDLETIME 1", "-ERR syntax error"),
            (&payload, "0", "REPLACED", "-ERR syntax error"),
            (&payload[2..], "0", "", "-ERR DUMP payload version or checksum are wrong"),
            (b"", "0", "", "-ERR DUMP payload version or checksum are wrong"),
            (
                &of_a_module,
                "0",
                "",
                "-ERR Bad data format: a value of module type bloomfltr version 1 cannot be kept here",
            ),
        ] {
            assert_eq!(restored(&mut node, payload, "new", ttl, options), want);
        }
        assert_eq!(node.run_line("EXISTS new"), ":0\\r\\n");
    }
}
