//! Encodes the commands of one batch in RESP.

use std::io::Write;

/// Runs command `ARGV[1]` on a key.
const CALL: &[u8] = b"return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";

/// The commands of the current batch.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Whether the replica is known to have every command and every encoding of values.
    pub(super) knows_all_commands: bool,
    /// How many more bytes may be written. Once that is 0, commands are dropped.
    pub(super) room_bytes: usize,
    bytes: Vec<u8>,
    count: usize,
    /// The database in which the next command is to run.
    wanted_db: u8,
    /// The database that the replica has selected, or `None` if that is not certain.
    selected_db: Option<u8>,
}

impl Output {
    /// Makes the following commands run in database `db`.
    pub(super) const fn select(&mut self, db: u8) {
        self.wanted_db = db;
    }

    pub(super) fn command(&mut self, words: &[&[u8]]) {
        let len_before = self.bytes.len();
        if self.room_bytes == 0 {
            return;
        }
        if self.selected_db.replace(self.wanted_db) != Some(self.wanted_db) {
            encode(&[b"SELECT", &decimal(self.wanted_db)], &mut self.bytes);
        }
        encode(words, &mut self.bytes);
        self.count += 1;
        self.room_bytes = self.room_bytes.saturating_sub(self.bytes.len() - len_before);
    }

    /// Writes a command that older replicas lack. Its second word must be its only key.
    ///
    /// An unknown command would abort the whole transaction, with the writes of other clients. Inside a
    /// script it fails alone.
    pub(super) fn newer_command(&mut self, words: &[&[u8]]) {
        match words {
            [name, key, rest @ ..] if !self.knows_all_commands => {
                self.command(&[&[b"EVAL", CALL, b"1", key, name], rest].concat());
            }
            _ => self.command(words),
        }
    }

    pub(super) fn end_batch(&mut self, stream: &mut Vec<u8>) {
        let (bytes, is_transaction) = (std::mem::take(&mut self.bytes), std::mem::take(&mut self.count) > 1);
        if is_transaction {
            encode(&[b"MULTI"], stream);
        }
        stream.extend_from_slice(&bytes);
        if is_transaction {
            encode(&[b"EXEC"], stream);
            // A transaction that the replica aborts selects no database.
            self.selected_db = None;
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
