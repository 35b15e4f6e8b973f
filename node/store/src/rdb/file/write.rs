//! Writes a file piece by piece, for who cannot hold it whole.

use super::{ABOUT, DATABASE, END, EXPIRES, REDIS};
use crate::Entry;
use crate::rdb::{VERSION, crc64, encode, functions, output, stream};

/// A file that is being written.
#[derive(Debug)]
pub struct Writing {
    out: Vec<u8>,
    /// Of all that was taken.
    sum: u64,
    db: Option<u8>,
}

impl Writing {
    /// Begins a file; each fact about it has a name.
    #[must_use]
    pub fn new(about: &[(&str, &str)]) -> Self {
        let mut out = REDIS.to_vec();
        out.extend_from_slice(format!("{VERSION:04}").as_bytes());
        for (name, fact) in about {
            out.push(ABOUT);
            output::text(&mut out, name.as_bytes());
            output::text(&mut out, fact.as_bytes());
        }
        Self { out, sum: 0, db: None }
    }

    /// The source of a library of functions. Redis has these before the first key.
    pub fn library(&mut self, source: &[u8]) {
        functions::put(&mut self.out, source);
    }

    /// One key more. None may come twice.
    pub fn key(&mut self, entry: &Entry) {
        let out = &mut self.out;
        if self.db != Some(entry.db()) {
            self.db = Some(entry.db());
            out.push(DATABASE);
            output::number(out, entry.db().into());
        }
        if let Some(field) = stream::activity::field(entry) {
            out.push(ABOUT);
            out.extend(field);
        }
        if let Some(at) = entry.expires() {
            out.push(EXPIRES);
            out.extend_from_slice(&at.0.to_le_bytes());
        }
        encode::entry(entry, Some(entry.key()), out);
    }

    /// How many bytes wait to be taken.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.out.len()
    }

    /// Takes what was written since the last time.
    #[must_use]
    pub fn take(&mut self) -> Vec<u8> {
        self.sum = crc64::update(self.sum, &self.out);
        std::mem::take(&mut self.out)
    }

    /// The end of the file.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.out.push(END);
        let mut last = self.take();
        last.extend_from_slice(&self.sum.to_le_bytes());
        last
    }
}
