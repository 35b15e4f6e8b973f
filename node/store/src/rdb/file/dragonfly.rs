//! The records that Dragonfly adds to RDB files: compressed blocks, parts of large keys, and search indexes.
//!
//! The parts of several keys may alternate, and nothing marks the last part of a key. So the parts are joined, and
//! a key is complete when it decodes. After a failed attempt, the next one waits until parts of the same total size
//! have been read, or for the end of the file. That keeps the work proportional to the size of the key.

use super::compressed::{Codec, Frame};
use super::read::NextKey;
use super::shards::ShardCount;
use super::{DATABASE, EXPIRES, RdbFileError, RdbItem, RdbReader};
use crate::rdb::FormatError;
use crate::rdb::input::Input;
use std::collections::BTreeMap;
use std::io::Read;
use std::ops::RangeInclusive;

/// The auxiliary field with the release of Dragonfly.
pub const DRAGONFLY_FIELD: &str = "df-ver";

/// The first release that is known to write the number of shards into a summary.
const MARKED_SUMMARY_RELEASE: [u32; 2] = [1, 40];

pub(super) const OPCODES: RangeInclusive<u8> = 200..=240;
const ZSTANDARD_BLOCK: u8 = 201;
const LZ4_BLOCK: u8 = 202;
/// Flags of the next key.
const KEY_FLAGS: u8 = 220;
/// The graph of a vector index, and the numbers of an index's documents. Capstan builds both from the keys.
const VECTOR_GRAPH: u8 = 222;
const DOCUMENT_NUMBERS: u8 = 223;
const KEY_PART: u8 = 224;

/// The flag that says that four bytes of memcached flags follow.
const HAS_MEMCACHED_FLAGS: u32 = 2;
/// The maximum size of a block after decompression.
const BLOCK_BYTES_MAX: u64 = 1 << 30;
/// The maximum number of keys whose parts may alternate.
const SPLIT_KEYS_MAX: usize = 1024;

/// A search definition of Dragonfly: words that are separated by spaces, of which the first is the name of an index.
#[derive(Debug, Clone, Copy)]
pub enum SearchDefinition<'a> {
    /// The arguments of Dragonfly's FT.CREATE.
    Index(&'a [u8]),
    /// The arguments of FT.SYNUPDATE.
    Synonyms(&'a [u8]),
}

/// A key of which some or all parts have been read.
struct SplitKey {
    bytes: Vec<u8>,
    settings: NextKey,
    /// The value of [`State::part_bytes`] from which decoding is tried again.
    retry_at: usize,
    /// The length of `bytes` at the last attempt.
    tried_len: usize,
}

/// What the reader remembers of Dragonfly's records.
#[derive(Default)]
pub(super) struct State {
    /// Whether the file has a record that only the files of a snapshot with several files have.
    is_snapshot_part: bool,
    /// Whether the release that wrote the file would have marked it, if it were a summary.
    marks_summaries: bool,
    pub(super) shard_count: ShardCount,
    is_in_block: bool,
    split_keys: BTreeMap<u32, SplitKey>,
    /// The total size of the parts so far.
    part_bytes: usize,
}

impl RdbReader<'_> {
    /// Returns whether the records so far show that this is only one file of a snapshot of Dragonfly. The summary of
    /// an older release has no mark, so every file of such a release without a key counts as one.
    pub const fn is_snapshot_part(&self) -> bool {
        let may_be_summary = self.dialect.names_dragonfly && !self.dragonfly.marks_summaries;
        self.dragonfly.is_snapshot_part || (may_be_summary && self.has_ended() && !self.has_keys)
    }

    /// Returns the number of shards of the Dragonfly that wrote the file, if its keys are those of one shard, and
    /// otherwise 1. Call this at the end of the file.
    pub fn inferred_shards(&self) -> u64 {
        self.dragonfly.shard_count.at_least()
    }

    pub(super) fn dragonfly_field(&mut self, name: &[u8], value: &[u8], visit: &mut impl FnMut(RdbItem<'_>)) {
        if name == DRAGONFLY_FIELD.as_bytes() {
            let release = String::from_utf8_lossy(value);
            let numbers =
                release.trim_start_matches("df-v").split('.').map_while(|it| it.parse::<u32>().ok());
            self.dragonfly.marks_summaries = numbers.ge(MARKED_SUMMARY_RELEASE);
            self.dialect.names_dragonfly = true;
        }
        match name {
            _ if !self.dialect.may_be_dragonfly() => {}
            b"search-index" => visit(RdbItem::DragonflySearch(SearchDefinition::Index(value))),
            b"search-synonyms" => visit(RdbItem::DragonflySearch(SearchDefinition::Synonyms(value))),
            b"shard-count" | b"shard-id" => self.dragonfly.is_snapshot_part |= self.dialect.names_dragonfly,
            _ => {}
        }
    }

    /// Reads the record that `code`, one of [`OPCODES`], introduces.
    pub(super) fn dragonfly_record(
        &mut self,
        code: u8,
        input: &mut Input<'_>,
        visit: &mut impl FnMut(RdbItem<'_>),
    ) -> Result<(), RdbFileError> {
        let at = self.at;
        let between = |fault| RdbFileError::Record { at, fault };
        match code {
            ZSTANDARD_BLOCK => self.block(Codec::Zstandard, &input.text().map_err(between)?, visit),
            LZ4_BLOCK => self.block(Codec::Lz4, &input.text().map_err(between)?, visit),
            KEY_FLAGS => skip_key_flags(input).map_err(between),
            VECTOR_GRAPH => self.skip_vector_graph(input).map_err(between),
            DOCUMENT_NUMBERS => skip_document_numbers(input).map_err(between),
            KEY_PART => {
                let (id, len) = (word(input).map_err(between)?, word(input).map_err(between)?);
                self.key_part(id, input.take(len as usize).map_err(between)?, visit)
            }
            unknown => Err(between(FormatError::UnknownType(unknown))),
        }
    }

    fn skip_vector_graph(&self, input: &mut Input<'_>) -> Result<(), FormatError> {
        let (_index, first) = (input.text()?, input.number()?);
        // Newer releases write an entry point before the number of nodes, which then is never zero. In older ones, the
        // number is followed by the zero id of the first node, or, if there is no node, by an opcode or the
        // end of a block.
        let has_entry_point = match input.rest().first() {
            Some(byte) => matches!(byte, 1..0xc0),
            None if self.dragonfly.is_in_block => false,
            None => return Err(FormatError::Truncated),
        };
        for _ in 0..if has_entry_point { input.number()? } else { first } {
            let _ids = input.take(size_of::<u32>() + size_of::<u64>())?;
            for _level in 0..=word(input)? {
                let links = word(input)? as usize;
                input.take(links.saturating_mul(size_of::<u32>()))?;
            }
        }
        Ok(())
    }

    const fn corrupt(&self, why: &'static str) -> RdbFileError {
        RdbFileError::Record { at: self.at, fault: FormatError::Corrupt(why) }
    }

    fn block(
        &mut self,
        codec: Codec,
        mut frame: &[u8],
        visit: &mut impl FnMut(RdbItem<'_>),
    ) -> Result<(), RdbFileError> {
        if self.dragonfly.is_in_block {
            return Err(self.corrupt("a compressed block is within another one"));
        }
        let mut records = Vec::new();
        let read = Frame::new(codec, &mut frame)
            .and_then(|it| it.take(BLOCK_BYTES_MAX + 1).read_to_end(&mut records));
        if records.len() as u64 > BLOCK_BYTES_MAX {
            return Err(self.corrupt("a compressed block holds more than 1 GiB"));
        }
        if read.is_err() || records.is_empty() || !frame.is_empty() {
            return Err(self.corrupt("a compressed block is damaged"));
        }
        (self.dragonfly.is_snapshot_part, self.dragonfly.is_in_block) = (true, true);
        let mut input = Input::new(&records);
        while !input.rest().is_empty() {
            if self.has_ended() {
                return Err(self.corrupt("a compressed block continues after the end of the file"));
            }
            self.record(&mut input, visit)
                .map_err(|why| ended(why, "a compressed block ends within a record"))?;
        }
        self.dragonfly.is_in_block = false;
        Ok(())
    }

    fn key_part(
        &mut self,
        id: u32,
        part: &[u8],
        visit: &mut impl FnMut(RdbItem<'_>),
    ) -> Result<(), RdbFileError> {
        self.dragonfly.is_snapshot_part = true;
        self.dragonfly.part_bytes += part.len();
        if let Some(key) = self.dragonfly.split_keys.get_mut(&id) {
            key.bytes.extend_from_slice(part);
        } else {
            // The first part may begin with the records that precede a key. The database stays selected.
            let mut input = Input::new(part);
            while matches!(input.rest(), [DATABASE | EXPIRES | KEY_FLAGS, ..]) {
                self.record(&mut input, visit)
                    .map_err(|why| ended(why, "a part of a key ends within a record"))?;
            }
            if !input.rest().is_empty() {
                let next = NextKey::in_database(self.next.db);
                let settings = std::mem::replace(&mut self.next, next);
                let key = SplitKey { bytes: input.rest().to_vec(), settings, retry_at: 0, tried_len: 0 };
                self.dragonfly.split_keys.insert(id, key);
            }
        }
        let now = self.dragonfly.part_bytes;
        let is_due = |_: &u32, key: &mut SplitKey| key.retry_at <= now && key.tried_len < key.bytes.len();
        let due: Vec<_> = self.dragonfly.split_keys.extract_if(.., is_due).collect();
        for (id, mut key) in due {
            match self.joined_key(&mut key, visit) {
                Err(why) if why.is_truncated() => {
                    (key.retry_at, key.tried_len) = (now + key.bytes.len(), key.bytes.len());
                    self.dragonfly.split_keys.insert(id, key);
                }
                outcome => outcome?,
            }
        }
        if self.dragonfly.split_keys.len() > SPLIT_KEYS_MAX {
            return Err(self.corrupt("the parts of more than 1024 keys alternate"));
        }
        Ok(())
    }

    fn joined_key(
        &mut self,
        key: &mut SplitKey,
        visit: &mut impl FnMut(RdbItem<'_>),
    ) -> Result<(), RdbFileError> {
        let mut input = Input::new(&key.bytes);
        let form = input.byte().map_err(|fault| RdbFileError::Record { at: self.at, fault })?;
        std::mem::swap(&mut self.next, &mut key.settings);
        let outcome = self.key(form, &mut input, self.at, visit);
        std::mem::swap(&mut self.next, &mut key.settings);
        outcome?;
        if input.rest().is_empty() {
            Ok(())
        } else {
            Err(self.corrupt("the parts of a key continue after its value"))
        }
    }

    /// Decodes the keys in parts that are left at the end of the file.
    pub(super) fn finish_split_keys(
        &mut self,
        visit: &mut impl FnMut(RdbItem<'_>),
    ) -> Result<(), RdbFileError> {
        std::mem::take(&mut self.dragonfly.split_keys).into_values().try_for_each(|mut key| {
            self.joined_key(&mut key, visit).map_err(|why| ended(why, "the last part of a key is missing"))
        })
    }
}

/// Turns an unexpected end into the error `text`, for input that more bytes of the file cannot continue.
fn ended(mut why: RdbFileError, text: &'static str) -> RdbFileError {
    if let RdbFileError::Record { fault, .. } | RdbFileError::Key { fault, .. } = &mut why
        && *fault == FormatError::Truncated
    {
        *fault = FormatError::Corrupt(text);
    }
    why
}

fn word(input: &mut Input<'_>) -> Result<u32, FormatError> {
    input.array().map(u32::from_le_bytes)
}

fn skip_key_flags(input: &mut Input<'_>) -> Result<(), FormatError> {
    if word(input)? & HAS_MEMCACHED_FLAGS == 0 { Ok(()) } else { word(input).map(drop) }
}

fn skip_document_numbers(input: &mut Input<'_>) -> Result<(), FormatError> {
    let (_shard, _index) = (input.number()?, input.text()?);
    (0..input.count()?).try_for_each(|_| input.text().and_then(|_| input.number()).map(drop))
}
