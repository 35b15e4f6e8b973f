//! Reads an RDB file, all at once or incrementally.

use super::{
    AUX, DATABASE, END, EXPIRES, EXPIRES_SECONDS, FREQUENCY, FUNCTIONS, HASH_TEMPLATE, HEADER_BYTES, IDLE,
    INLINE_UPDATE, MODULE_AUX, NO_EVICT, REDIS, SIZES, SLOT_IMPORT, SLOT_INFO, SearchDefinition, VALKEY,
    dragonfly, inline,
};
use crate::Entry;
use crate::hash::Hasher;
use crate::rdb::decode::TargetKey;
use crate::rdb::dialect::Dialect;
use crate::rdb::input::Input;
use crate::rdb::supplement::Supplement;
use crate::rdb::{Foreign, FormatError, Origin, crc64, form, skip};
use capstan_base::slot::{Slot, SlotRange};
use capstan_base::time::UnixMs;
use capstan_node_resp::args::Args;

/// The first RDB version whose files end with a checksum.
const CHECKSUM_VERSION_MIN: u16 = 5;

/// An item read from an RDB file.
#[derive(Debug)]
pub enum RdbItem<'a> {
    /// A key with its value and its expiry time, which may be in the past.
    Key(Entry),
    /// A key whose value Capstan cannot store.
    Foreign {
        db: u8,
        key: &'a [u8],
        /// The kind of value.
        what: Foreign,
        expires: Option<UnixMs>,
    },
    /// A slot import that was in progress on the Valkey server that wrote the file. The file has only some of
    /// the keys of these slots.
    Import {
        /// The server's name for the import.
        name: &'a [u8],
        slots: Vec<SlotRange>,
    },
    /// Capstan's encoded definitions of search indexes.
    SearchIndexes(&'a [u8]),
    /// A phrase that names a search index of another server.
    SkippedIndex(&'a str),
    /// The source of a function library.
    Functions(&'a [u8]),
    /// A search index of Dragonfly, or a group of its synonyms.
    DragonflySearch(SearchDefinition<'a>),
    /// A command that Valkey ran while it wrote the file. It must be replayed on the keys read so far.
    Command { db: u8, args: Args<'a> },
}

/// Why an RDB file could not be read to its end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RdbFileError {
    /// The header is missing or invalid.
    #[error("not an RDB file")]
    NotRdb,
    /// The file's version is unknown to this program.
    #[error("unsupported RDB version {0}")]
    Version(u16),
    /// An opcode record or a key's name cannot be decoded.
    #[error("byte {at}: {fault}")]
    Record {
        /// The record's byte offset in the file.
        at: usize,
        fault: FormatError,
    },
    /// A key's value is malformed, or has an unknown type that cannot be skipped.
    #[error("byte {at}, key {}: {fault}", key.escape_ascii())]
    Key {
        /// The record's byte offset in the file.
        at: usize,
        key: Box<[u8]>,
        fault: FormatError,
    },
    /// The checksum does not match the contents.
    #[error("checksum mismatch")]
    Checksum,
}

/// Reads a file and calls `visit` for each item. Returns the length in bytes of the RDB data, which in an AOF
/// is followed by commands. After an error, the caller must discard the items that it has received.
pub fn read(
    bytes: &[u8],
    hasher: &Hasher,
    mut visit: impl FnMut(RdbItem<'_>),
) -> Result<usize, RdbFileError> {
    let (mut reading, mut at) = RdbReader::begin(bytes, hasher)?;
    while !reading.has_ended() {
        at += reading.step(&bytes[at..], &mut visit)?;
    }
    Ok(at)
}

impl RdbFileError {
    /// Returns whether the file may be valid, but written in a format newer than this program.
    pub const fn may_be_newer(&self) -> bool {
        matches!(
            self,
            Self::Version(_)
                | Self::Record { fault: FormatError::UnknownType(_), .. }
                | Self::Key { fault: FormatError::UnknownType(_), .. }
        )
    }

    /// Returns whether the input ended within a record, so that reading may succeed with more bytes.
    pub const fn is_truncated(&self) -> bool {
        matches!(
            self,
            Self::Record { fault: FormatError::Truncated, .. }
                | Self::Key { fault: FormatError::Truncated, .. }
        )
    }
}

/// Returns the value of the auxiliary field named `field` among those that directly follow the header.
/// `bytes` is the beginning of the file.
pub fn aux_field(bytes: &[u8], field: &str) -> Option<Vec<u8>> {
    let mut input = Input::new(bytes.get(HEADER_BYTES..).unwrap_or_default());
    let next = || {
        input.byte().ok().filter(|code| *code == AUX)?;
        input.text().ok().zip(input.text().ok())
    };
    std::iter::from_fn(next).find(|(name, _)| **name == *field.as_bytes()).map(|(_, text)| text.to_vec())
}

/// The lowest opcode. A record that begins with a smaller byte is a key.
const OPCODE_MIN: u8 = 241;

fn parse_header(bytes: &[u8]) -> Result<(Origin, u16), RdbFileError> {
    let head = bytes.get(..HEADER_BYTES).ok_or(RdbFileError::NotRdb)?;
    let (digits, magic) = match (head.strip_prefix(REDIS), head.strip_prefix(VALKEY)) {
        (Some(digits), _) => (digits, Origin::Redis),
        (None, Some(digits)) => (digits, Origin::Valkey),
        (None, None) => return Err(RdbFileError::NotRdb),
    };
    let version = digits.iter().try_fold(0, |number: u16, digit| {
        digit.is_ascii_digit().then(|| number * 10 + u16::from(digit - b'0')).ok_or(RdbFileError::NotRdb)
    })?;
    if Origin::of(version) == Some(magic) {
        Ok((magic, version))
    } else {
        Err(RdbFileError::Version(version))
    }
}

/// What the records before a key have said about it.
#[derive(Default)]
pub(super) struct NextKey {
    pub(super) db: u8,
    expires: Option<UnixMs>,
    supplement: Option<Supplement>,
    is_protected: bool,
}

impl NextKey {
    pub(super) fn in_database(db: u8) -> Self {
        Self { db, ..Self::default() }
    }
}

/// An incremental reader of an RDB file.
pub struct RdbReader<'h> {
    pub(super) dialect: Dialect,
    hasher: &'h Hasher,
    /// The number of bytes read so far. `sum` is their checksum.
    pub(super) at: usize,
    sum: u64,
    has_ended: bool,
    pub(super) has_keys: bool,
    pub(super) next: NextKey,
    /// The database of Valkey's inline updates.
    inline_db: u8,
    pub(super) dragonfly: dragonfly::State,
}

impl<'h> RdbReader<'h> {
    /// Reads the header, and returns the reader and the header's length.
    pub fn begin(bytes: &[u8], hasher: &'h Hasher) -> Result<(Self, usize), RdbFileError> {
        let (origin, version) = parse_header(bytes)?;
        let reader = Self {
            dialect: Dialect::new(origin, version),
            hasher,
            at: HEADER_BYTES,
            sum: crc64::update(0, &bytes[..HEADER_BYTES]),
            has_ended: false,
            has_keys: false,
            next: NextKey::default(),
            inline_db: 0,
            dragonfly: dragonfly::State::default(),
        };
        Ok((reader, HEADER_BYTES))
    }

    /// Returns whether the end of the file has been read.
    pub const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Reads the record at the start of `bytes` and returns its length. After an error for which
    /// [`RdbFileError::is_truncated`] holds, the reader is unchanged.
    pub fn step(&mut self, bytes: &[u8], mut visit: impl FnMut(RdbItem<'_>)) -> Result<usize, RdbFileError> {
        let mut input = Input::new(bytes);
        self.record(&mut input, &mut visit)?;
        let len = bytes.len() - input.rest().len();
        (self.at, self.sum) = (self.at + len, crc64::update(self.sum, &bytes[..len]));
        Ok(len)
    }

    pub(super) fn record(
        &mut self,
        input: &mut Input<'_>,
        visit: &mut impl FnMut(RdbItem<'_>),
    ) -> Result<(), RdbFileError> {
        let at = self.at;
        let between = |fault| RdbFileError::Record { at, fault };
        match input.byte().map_err(between)? {
            END => {
                // A server with checksums disabled writes 0.
                let sum = if self.dialect.version >= CHECKSUM_VERSION_MIN {
                    input.array().map_err(between)?
                } else {
                    [0; 8]
                };
                if ![0, crc64::update(self.sum, &[END])].contains(&u64::from_le_bytes(sum)) {
                    return Err(RdbFileError::Checksum);
                }
                self.finish_split_keys(visit)?;
                self.has_ended = true;
            }
            code if dragonfly::OPCODES.contains(&code) && self.dialect.may_be_dragonfly() => {
                self.dragonfly_record(code, input, visit)?
            }
            form @ 0..OPCODE_MIN => self.key(form, input, at, visit)?,
            code => self.read_opcode(code, input, visit).map_err(between)?,
        }
        Ok(())
    }

    pub(super) fn key(
        &mut self,
        form: u8,
        input: &mut Input<'_>,
        at: usize,
        visit: &mut impl FnMut(RdbItem<'_>),
    ) -> Result<(), RdbFileError> {
        let key = input.text().map_err(|fault| RdbFileError::Record { at, fault })?;
        let expires = self.next.expires;
        let place = TargetKey { db: self.next.db, key: &key, hasher: self.hasher };
        let is_emptied = self.dialect.names_dragonfly && crate::rdb::dragonfly::is_emptied(form, input);
        match self.dialect.value(form, input, place) {
            Err(FormatError::Corrupt(_)) if is_emptied => {}
            Ok(mut entry) => {
                if let Some(supplement) = self.next.supplement.take() {
                    // Ignore an error: another tool may have removed a key from the file and left its auxiliary
                    // field, which then precedes another key.
                    let _ = supplement.restore(&mut entry);
                }
                if expires.is_some() {
                    entry.set_expires(expires);
                }
                entry.set_protected(self.next.is_protected);
                visit(RdbItem::Key(entry));
            }
            Err(FormatError::Foreign(what)) => {
                visit(RdbItem::Foreign { db: self.next.db, key: &key, what, expires })
            }
            Err(fault @ (FormatError::Truncated | FormatError::Corrupt(_) | FormatError::UnknownType(_))) => {
                return Err(RdbFileError::Key { at, key: key.into(), fault });
            }
        }
        if self.dialect.may_be_dragonfly() {
            self.dragonfly.shard_count.note(&key);
        }
        (self.next.expires, self.next.is_protected, self.has_keys) = (None, false, true);
        Ok(())
    }

    /// Reads the record that the opcode `code` introduces.
    fn read_opcode(
        &mut self,
        code: u8,
        input: &mut Input<'_>,
        visit: &mut impl FnMut(RdbItem<'_>),
    ) -> Result<(), FormatError> {
        match code {
            SLOT_IMPORT if self.dialect.origin == Origin::Valkey => {
                let name = input.text()?;
                let ranges =
                    (0..input.count()?).map(|_| Ok(SlotRange { first: slot(input)?, last: slot(input)? }));
                visit(RdbItem::Import { name: &name, slots: ranges.collect::<Result<_, FormatError>>()? });
                Ok(())
            }
            INLINE_UPDATE if self.dialect.origin == Origin::Valkey => {
                inline::read(input, &mut self.inline_db, visit)
            }
            HASH_TEMPLATE if self.dialect.has_templates() => self.dialect.templates.define(input),
            NO_EVICT if self.dialect.origin == Origin::Redis => {
                self.next.is_protected = true;
                Ok(())
            }
            form::KEY_METADATA => skip::key_metadata(input),
            SLOT_INFO => (0..3).try_for_each(|_| input.number().map(drop)),
            FUNCTIONS => input.text().map(|source| visit(RdbItem::Functions(&source))),
            MODULE_AUX => skip::module_aux(input)
                .map(|skipped| skipped.iter().for_each(|what| visit(RdbItem::SkippedIndex(what)))),
            IDLE => input.number().map(drop),
            FREQUENCY => input.byte().map(drop),
            AUX => {
                let (name, fact) = (input.text()?, input.text()?);
                if *name == *super::SEARCH_INDEXES_FIELD {
                    visit(RdbItem::SearchIndexes(&fact));
                }
                self.dragonfly_field(&name, &fact, visit);
                self.next.supplement = Supplement::named(&name).map(|new| new(fact.into_owned()));
                Ok(())
            }
            SIZES => (0..2).try_for_each(|_| input.number().map(drop)),
            EXPIRES => {
                self.next.expires = Some(time(i64::from_le_bytes(input.array()?)));
                Ok(())
            }
            EXPIRES_SECONDS => {
                self.next.expires = Some(time(i64::from(i32::from_le_bytes(input.array()?)) * 1000));
                Ok(())
            }
            DATABASE => {
                let db = u8::try_from(input.number()?);
                self.next.db = db.map_err(|_| FormatError::Corrupt("database number out of range"))?;
                self.inline_db = self.next.db;
                Ok(())
            }
            unknown => Err(FormatError::UnknownType(unknown)),
        }
    }
}

fn slot(input: &mut Input<'_>) -> Result<Slot, FormatError> {
    u16::try_from(input.number()?)
        .ok()
        .and_then(Slot::new)
        .ok_or(FormatError::Corrupt("a slot is out of range"))
}

/// Converts a Unix time in milliseconds. A time before 1970 becomes 0, which is also in the past.
fn time(ms: i64) -> UnixMs {
    UnixMs(ms.try_into().unwrap_or(0))
}
