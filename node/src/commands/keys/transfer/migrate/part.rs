//! A part of a MIGRATE: the keys that are sent to the target in one round trip, encoded as RESTORE commands.

use super::protected;
use capstan_node_resp::{Reply, Resp};
use capstan_node_store::Entry;
use capstan_node_store::rdb::payload;
use capstan_proto::env::UnixMs;

/// No more keys are added to a `Part` once it has this many bytes. A single value may be larger, but is held
/// in memory only once.
const PART_BYTES_MAX: usize = 1 << 20;
/// No more keys are added to a `Part` once it may need this many commands. The target's replies are not read while a
/// part is being sent, so they must fit in the socket buffers.
const PART_COMMANDS_MAX: usize = 1024;
/// A value of at least this many bytes is sent from its own buffer, without being copied.
const LARGE_VALUE_BYTES: usize = 64 * 1024;

/// A serialized key.
struct DumpedKey {
    key: Box<[u8]>,
    expires: Option<UnixMs>,
    is_protected: bool,
    /// The serialized value, without the checksum.
    payload: Vec<u8>,
}

/// Where the keys go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    /// Any server. A RESTORE states a time to live, and a protected key needs a transaction (`protected.rs`).
    Server,
    /// Another shard of this cluster. A RESTORE has the option ABSTTL, so that the time in transit does not extend a key's
    /// life, and NO-EVICT for a protected key.
    Shard,
}

/// Keys that are sent together.
pub(super) struct Part {
    /// When the keys were read.
    read_at: UnixMs,
    dumped: Vec<DumpedKey>,
    /// The index of each key among the command's keys.
    numbers: Vec<usize>,
    bytes: usize,
    commands: usize,
}

/// A `Part` encoded as RESTORE commands.
pub(super) struct Packed {
    pub(super) pieces: Vec<Vec<u8>>,
    /// The index of each key among MIGRATE's keys, in the order of the replies.
    pub(super) numbers: Vec<usize>,
    pub(super) destination: Destination,
}

impl Part {
    pub(super) const fn new(read_at: UnixMs) -> Self {
        Self { read_at, dumped: Vec::new(), numbers: Vec::new(), bytes: 0, commands: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PART_BYTES_MAX || self.commands >= PART_COMMANDS_MAX
    }

    /// Returns whether encoding the part would take too long for a worker thread.
    pub(super) const fn is_heavy(&self) -> bool {
        self.bytes >= LARGE_VALUE_BYTES
    }

    pub(super) fn add(&mut self, number: usize, entry: &Entry) {
        let (key, payload) = (entry.key(), payload::write_unsealed(entry));
        self.bytes += key.len() + payload.len();
        self.numbers.push(number);
        let (expires, is_protected) = (entry.expires(), entry.is_protected());
        self.commands += if is_protected { protected::COMMANDS_PER_KEY } else { 1 };
        self.dumped.push(DumpedKey { key: key.into(), expires, is_protected, payload });
    }

    /// Encodes each key as a call of `command` that ends with `options`.
    pub(super) fn pack(self, command: &str, destination: Destination, options: &[String]) -> Packed {
        let mut pieces = Vec::new();
        let mut out = Reply::over(Vec::new(), Resp::Two);
        let (origin_ms, abs_ttl) = match destination {
            Destination::Server => (self.read_at.0, None),
            Destination::Shard => (0, Some("ABSTTL")),
        };
        let options = Vec::from_iter(options.iter().map(String::as_str).chain(abs_ttl));
        for DumpedKey { key, expires, is_protected, mut payload } in self.dumped {
            let ttl = expires.map_or(0, |at| at.0.saturating_sub(origin_ms).max(1));
            payload::seal(&mut payload);
            let protection = (is_protected && destination == Destination::Shard).then_some("NO-EVICT");
            let is_transaction = is_protected && destination == Destination::Server;
            if is_transaction {
                protected::begin_transaction(&mut out);
            }
            out.array(4 + options.len() + usize::from(protection.is_some()));
            out.bulk(command.as_bytes());
            out.bulk(&key);
            out.bulk(ttl.to_string().as_bytes());
            if payload.len() < LARGE_VALUE_BYTES {
                out.bulk(&payload);
            } else {
                out.raw(format!("${}\r\n", payload.len()).as_bytes());
                let before = std::mem::replace(&mut out, Reply::over(Vec::new(), Resp::Two));
                pieces.extend([before.into_bytes(), payload]);
                out.raw(b"\r\n");
            }
            options.iter().chain(&protection).for_each(|option| out.bulk(option.as_bytes()));
            if is_transaction {
                protected::end_transaction(&mut out, &key);
            }
        }
        pieces.push(out.into_bytes());
        Packed { pieces, numbers: self.numbers, destination }
    }
}
