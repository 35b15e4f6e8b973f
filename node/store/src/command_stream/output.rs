//! Encodes the commands of one batch in RESP.

use std::io::Write;

/// Runs command `ARGV[1]` on a key.
const CALL: &[u8] = b"return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";
/// Runs the subcommand `ARGV[1]` of BLESS on a key.
const BLESS: &[u8] = b"return redis.call('BLESS', ARGV[1], KEYS[1], 'NO-EVICT')";

/// The last words of a command, in RESP.
#[derive(Debug, Default)]
pub(super) struct Words {
    bytes: Vec<u8>,
    count: usize,
}

impl Words {
    pub(super) fn push(&mut self, word: &[u8]) {
        encode_word(word, &mut self.bytes);
        self.count += 1;
    }
}

impl<W: AsRef<[u8]>> FromIterator<W> for Words {
    fn from_iter<I: IntoIterator<Item = W>>(words: I) -> Self {
        let mut all = Self::default();
        words.into_iter().for_each(|word| all.push(word.as_ref()));
        all
    }
}

/// The commands of the current batch.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Whether the replica is known to have every command and every encoding of values.
    pub(super) knows_all_commands: bool,
    /// The commands that have not been taken yet.
    bytes: Vec<u8>,
    count: usize,
    /// Whether the batch's MULTI has been taken.
    is_in_transaction: bool,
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
        self.command_with(words, &Words::default());
    }

    /// Writes the command that consists of `first` and `rest`.
    pub(super) fn command_with(&mut self, first: &[&[u8]], rest: &Words) {
        if self.selected_db.replace(self.wanted_db) != Some(self.wanted_db) {
            encode(&[b"SELECT", &decimal(self.wanted_db)], &mut self.bytes);
        }
        encode_with(first, rest, &mut self.bytes);
        self.count += 1;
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

    /// Like [`Self::newer_command`], for BLESS.
    pub(super) fn bless(&mut self, key: &[u8], is_protected: bool) {
        let subcommand: &[u8] = if is_protected { b"SET" } else { b"CLEAR" };
        match self.knows_all_commands {
            true => self.command(&[b"BLESS", subcommand, key, b"NO-EVICT"]),
            false => self.command(&[b"EVAL", BLESS, b"1", key, subcommand]),
        }
    }

    pub(super) const fn pending_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends the commands so far to `stream`, inside a transaction that [`Self::end_batch`] ends.
    pub(super) fn flush_partial_batch(&mut self, stream: &mut Vec<u8>) {
        if !std::mem::replace(&mut self.is_in_transaction, true) {
            encode(&[b"MULTI"], stream);
        }
        stream.extend_from_slice(&std::mem::take(&mut self.bytes));
    }

    pub(super) fn end_batch(&mut self, stream: &mut Vec<u8>) {
        if std::mem::take(&mut self.count) <= 1 && !self.is_in_transaction {
            return stream.extend_from_slice(&std::mem::take(&mut self.bytes));
        }
        self.flush_partial_batch(stream);
        encode(&[b"EXEC"], stream);
        // A transaction that the replica aborts selects no database.
        (self.is_in_transaction, self.selected_db) = (false, None);
    }
}

fn encode(words: &[&[u8]], out: &mut Vec<u8>) {
    encode_with(words, &Words::default(), out);
}

fn encode_with(first: &[&[u8]], rest: &Words, out: &mut Vec<u8>) {
    // Writing to a vector cannot fail.
    let _ = write!(out, "*{}\r\n", first.len() + rest.count);
    first.iter().for_each(|word| encode_word(word, out));
    out.extend_from_slice(&rest.bytes);
}

fn encode_word(word: &[u8], out: &mut Vec<u8>) {
    let _ = write!(out, "${}\r\n", word.len());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

pub(super) fn decimal(number: impl itoa::Integer) -> Vec<u8> {
    itoa::Buffer::new().format(number).into()
}
