//! Writes an RDB file incrementally, so that the caller need not hold all of it in memory.

use super::{AUX, DATABASE, END, EXPIRES, NO_EVICT, REDIS, VALKEY};
use crate::Entry;
use crate::rdb::Origin;
use crate::rdb::{VERSION, crc64, encode, functions, output, supplement};

/// An incremental writer of an RDB file.
#[derive(Debug)]
pub struct RdbWriter {
    out: Vec<u8>,
    /// The checksum of all bytes that `take` has returned.
    sum: u64,
    db: Option<u8>,
    origin: Origin,
    unknown_to_valkey: Option<&'static str>,
    keeps_tokens: bool,
}

impl RdbWriter {
    /// Starts a file with these auxiliary fields, each a name and a value.
    #[must_use]
    pub fn new(about: &[(&str, &str)]) -> Self {
        Self::in_format_of(Origin::Redis, about)
    }

    /// Like [`Self::new`], in the format of the given server. They differ in hashes with expiring fields.
    #[must_use]
    pub fn in_format_of(origin: Origin, about: &[(&str, &str)]) -> Self {
        let mut out = match origin {
            Origin::Redis => [REDIS, format!("{VERSION:04}").as_bytes()].concat(),
            Origin::Valkey => [VALKEY, format!("{:03}", Origin::VALKEY.start()).as_bytes()].concat(),
        };
        for (name, fact) in about {
            out.push(AUX);
            output::text(&mut out, name.as_bytes());
            output::text(&mut out, fact.as_bytes());
        }
        Self { out, sum: 0, db: None, origin, unknown_to_valkey: None, keeps_tokens: true }
    }

    /// Leaves out the tokens of idempotent XADD, without which a Redis 7 can load every stream.
    pub const fn omit_tokens(&mut self) {
        self.keeps_tokens = false;
    }

    /// Appends the source of a function library. Redis writes libraries before the first key.
    pub fn library(&mut self, source: &[u8]) {
        functions::put(&mut self.out, source);
    }

    /// Appends an auxiliary field. [`super::aux_field`] finds it only if no library or key precedes it.
    pub fn aux_field(&mut self, name: &str, value: &str) {
        self.out.push(AUX);
        output::text(&mut self.out, name.as_bytes());
        output::text(&mut self.out, value.as_bytes());
    }

    /// Appends the encoded definitions of search indexes.
    pub fn search_indexes(&mut self, catalog: &[u8]) {
        self.out.push(AUX);
        output::text(&mut self.out, super::SEARCH_INDEXES_FIELD);
        output::text(&mut self.out, catalog);
    }

    /// Appends a key. The caller must not append the same key twice.
    pub fn key(&mut self, entry: &Entry) {
        self.key_in(entry.db(), entry);
    }

    /// Like [`Self::key`], but puts the key into database `db`.
    pub fn key_in(&mut self, db: u8, entry: &Entry) {
        let out = &mut self.out;
        if self.db != Some(db) {
            self.db = Some(db);
            out.push(DATABASE);
            output::number(out, db.into());
        }
        if let Some(field) = supplement::field(entry) {
            out.push(AUX);
            out.extend(field);
        }
        if let Some(at) = entry.expires() {
            out.push(EXPIRES);
            out.extend_from_slice(&at.0.to_le_bytes());
        }
        if entry.is_protected() {
            out.push(NO_EVICT);
        }
        match self.origin {
            Origin::Redis if self.keeps_tokens => encode::entry(entry, Some(entry.key()), out),
            Origin::Redis => encode::entry_without_tokens(entry, Some(entry.key()), out),
            Origin::Valkey => {
                self.unknown_to_valkey = self.unknown_to_valkey.or_else(|| encode::unknown_to_valkey(entry));
                encode::entry_for_valkey(entry, out);
            }
        }
    }

    /// For a file in Valkey's format, names the first kind of value in it that Valkey cannot load.
    #[must_use]
    pub const fn unknown_to_valkey(&self) -> Option<&'static str> {
        self.unknown_to_valkey
    }

    /// Returns the number of buffered bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.out.len()
    }

    /// Returns the buffered bytes and empties the buffer.
    #[must_use]
    pub fn take(&mut self) -> Vec<u8> {
        self.sum = crc64::update(self.sum, &self.out);
        std::mem::take(&mut self.out)
    }

    /// Returns the remaining bytes of the file, including the end marker and the checksum.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.out.push(END);
        let mut last = self.take();
        last.extend_from_slice(&self.sum.to_le_bytes());
        last
    }
}
