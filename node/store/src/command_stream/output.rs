//! Encodes the commands of one batch in RESP.

use std::io::Write;

/// The commands of the current batch.
#[derive(Debug, Default)]
pub(super) struct Output {
    bytes: Vec<u8>,
    count: usize,
    /// The database in which the next command is to run.
    wanted_db: u8,
    /// The database that the replica has selected, or `None` before the first command.
    selected_db: Option<u8>,
}

impl Output {
    /// Makes the following commands run in database `db`.
    pub(super) const fn select(&mut self, db: u8) {
        self.wanted_db = db;
    }

    pub(super) fn command(&mut self, words: &[&[u8]]) {
        if self.selected_db.replace(self.wanted_db) != Some(self.wanted_db) {
            encode(&[b"SELECT", &decimal(self.wanted_db)], &mut self.bytes);
        }
        encode(words, &mut self.bytes);
        self.count += 1;
    }

    pub(super) fn end_batch(&mut self, stream: &mut Vec<u8>) {
        let (bytes, is_transaction) = (std::mem::take(&mut self.bytes), std::mem::take(&mut self.count) > 1);
        if is_transaction {
            encode(&[b"MULTI"], stream);
        }
        stream.extend_from_slice(&bytes);
        if is_transaction {
            encode(&[b"EXEC"], stream);
        }
    }
}

fn encode(words: &[&[u8]], out: &mut Vec<u8>) {
    // Writing to a vector cannot fail.
    let _ = write!(out, "*{}\r\n", words.len());
    for word in words {
        let _ = write!(out, "${}\r\n", word.len());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

pub(super) fn decimal(number: impl itoa::Integer) -> Vec<u8> {
    itoa::Buffer::new().format(number).into()
}
