//! What is sent to another server at a time: some keys, each as the command that restores it there. Pure.

use crate::rdb::payload;
use crate::resp::{Reply, Resp};

/// No key is added to so many bytes. More is in memory only for a value that is larger by itself, and then once.
const BYTES: usize = 1 << 20;
/// Nor to so many keys: while they are sent nobody reads what the target answers.
const KEYS: usize = 1024;
/// A longer value is sent from where it was written.
const APART: usize = 64 * 1024;

/// A key, ready to go.
struct Parcel {
    key: Box<[u8]>,
    /// In milliseconds; 0 is for ever.
    ttl: u64,
    /// Its value, without the checksum.
    payload: Vec<u8>,
}

/// Keys that are sent together.
#[derive(Default)]
pub(super) struct Part {
    parcels: Vec<Parcel>,
    /// Which of the command's keys they are.
    numbers: Vec<usize>,
    bytes: usize,
}

/// The same as bytes.
pub(super) struct Packed {
    pub(super) pieces: Vec<Vec<u8>>,
    /// Which key each answer is about.
    pub(super) numbers: Vec<usize>,
}

impl Part {
    pub(crate) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES || self.numbers.len() >= KEYS
    }

    /// Whether to pack it would keep an I/O worker for long.
    pub(super) const fn is_heavy(&self) -> bool {
        self.bytes >= APART
    }

    pub(super) fn add(&mut self, number: usize, key: &[u8], ttl: u64, payload: Vec<u8>) {
        self.bytes += key.len() + payload.len();
        self.numbers.push(number);
        self.parcels.push(Parcel { key: key.into(), ttl, payload });
    }

    pub(super) fn pack(self, command: &str, replace: bool) -> Packed {
        let mut pieces = Vec::new();
        let mut out = Reply::over(Vec::new(), Resp::Two);
        for Parcel { key, ttl, mut payload } in self.parcels {
            payload::seal(&mut payload);
            out.array(if replace { 5 } else { 4 });
            out.bulk(command.as_bytes());
            out.bulk(&key);
            out.bulk(ttl.to_string().as_bytes());
            if payload.len() < APART {
                out.bulk(&payload);
            } else {
                out.raw(format!("${}\r\n", payload.len()).as_bytes());
                let before = std::mem::replace(&mut out, Reply::over(Vec::new(), Resp::Two));
                pieces.extend([before.into_bytes(), payload]);
                out.raw(b"\r\n");
            }
            if replace {
                out.bulk(b"REPLACE");
            }
        }
        pieces.push(out.into_bytes());
        Packed { pieces, numbers: self.numbers }
    }
}
