//! Reads an RDB file, all at once or incrementally.

use super::{
    ABOUT, DATABASE, END, EXPIRES, EXPIRES_SECONDS, FREQUENCY, FUNCTIONS, HEAD, IDLE, MODULE_ASIDE, REDIS,
    SIZES, SLOT, SLOT_IMPORT, VALKEY,
};
use crate::Entry;
use crate::hash::Hasher;
use crate::rdb::decode::{self, Place};
use crate::rdb::input::Input;
use crate::rdb::{Fault, Foreign, Origin, crc64, form, skip, stream};
use capstan_base::slot::{Slot, SlotRange};
use capstan_base::time::UnixMs;

/// The first RDB version whose files end with a checksum.
const SUMMED_FROM: u16 = 5;

/// An item read from an RDB file.
#[derive(Debug)]
pub enum Found<'a> {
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
    /// A slot import that was in progress, so the file has only some of the keys of these slots.
    Import {
        /// The server's name for the import.
        name: &'a [u8],
        slots: Vec<SlotRange>,
    },
    /// The source of a function library.
    Functions(&'a [u8]),
}

/// Why an RDB file could not be read to its end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// The header is missing or invalid.
    #[error("not an RDB file")]
    NoFile,
    /// The file's version is unknown to this program.
    #[error("unsupported RDB version {0}")]
    Version(u16),
    /// An opcode record or a key's name cannot be decoded.
    #[error("byte {at}: {fault}")]
    Between {
        /// The record's byte offset in the file.
        at: usize,
        fault: Fault,
    },
    /// A key's value is malformed, or has an unknown type that cannot be skipped.
    #[error("byte {at}, key {}: {fault}", key.escape_ascii())]
    Key {
        /// The record's byte offset in the file.
        at: usize,
        key: Box<[u8]>,
        fault: Fault,
    },
    /// The checksum does not match the contents.
    #[error("checksum mismatch")]
    Sum,
}

/// Reads a file and calls `visit` for each item. Returns the file's length in bytes, because a command log
/// may follow it. After an error, the caller must discard the items that it has received.
pub fn read(bytes: &[u8], hasher: &Hasher, mut show: impl FnMut(Found<'_>)) -> Result<usize, Trouble> {
    let (mut reading, mut at) = Reading::begin(bytes, hasher)?;
    while !reading.has_ended() {
        at += reading.step(&bytes[at..], &mut show)?;
    }
    Ok(at)
}

impl Trouble {
    /// Returns whether the file may be valid, but written in a format newer than this program.
    pub const fn may_be_newer(&self) -> bool {
        matches!(
            self,
            Self::Version(_)
                | Self::Between { fault: Fault::Unknown(_), .. }
                | Self::Key { fault: Fault::Unknown(_), .. }
        )
    }

    /// Returns whether the input ended within a record, so that reading may succeed with more bytes.
    pub const fn wants_more(&self) -> bool {
        matches!(self, Self::Between { fault: Fault::Short, .. } | Self::Key { fault: Fault::Short, .. })
    }
}

/// Returns the value of the auxiliary field named `field` among those that directly follow the header.
/// `bytes` is the beginning of the file.
pub fn stated(bytes: &[u8], fact: &str) -> Option<Vec<u8>> {
    let mut input = Input::new(bytes.get(HEAD..).unwrap_or_default());
    let next = || {
        input.byte().ok().filter(|code| *code == ABOUT)?;
        input.text().ok().zip(input.text().ok())
    };
    std::iter::from_fn(next).find(|(name, _)| **name == *fact.as_bytes()).map(|(_, text)| text.to_vec())
}

/// The lowest opcode. A record that begins with a smaller byte is a key.
const SLOT_AND_ABOVE: u8 = 241;

fn head(bytes: &[u8]) -> Result<(Origin, u16), Trouble> {
    let head = bytes.get(..HEAD).ok_or(Trouble::NoFile)?;
    let (digits, magic) = match (head.strip_prefix(REDIS), head.strip_prefix(VALKEY)) {
        (Some(digits), _) => (digits, Origin::Redis),
        (None, Some(digits)) => (digits, Origin::Valkey),
        (None, None) => return Err(Trouble::NoFile),
    };
    let version = digits.iter().try_fold(0, |number: u16, digit| {
        digit.is_ascii_digit().then(|| number * 10 + u16::from(digit - b'0')).ok_or(Trouble::NoFile)
    })?;
    if Origin::of(version) == Some(magic) { Ok((magic, version)) } else { Err(Trouble::Version(version)) }
}

/// An incremental reader of an RDB file.
pub struct Reading<'h> {
    origin: Origin,
    version: u16,
    hasher: &'h Hasher,
    /// The number of bytes read so far. `sum` is their checksum.
    at: usize,
    sum: u64,
    has_ended: bool,
    /// The database of the next key. The following fields also apply to that key.
    db: u8,
    expires: Option<UnixMs>,
    active_times: Option<Vec<u8>>,
}

impl<'h> Reading<'h> {
    /// Reads the header, and returns the reader and the header's length.
    pub fn begin(bytes: &[u8], hasher: &'h Hasher) -> Result<(Self, usize), Trouble> {
        let (origin, version) = head(bytes)?;
        let sum = crc64::update(0, &bytes[..HEAD]);
        Ok((
            Self {
                origin,
                version,
                hasher,
                at: HEAD,
                sum,
                has_ended: false,
                db: 0,
                expires: None,
                active_times: None,
            },
            HEAD,
        ))
    }

    /// Returns whether the end of the file has been read.
    pub const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Reads the record at the start of `bytes` and returns its length. An error leaves the reader unchanged.
    pub fn step(&mut self, bytes: &[u8], mut show: impl FnMut(Found<'_>)) -> Result<usize, Trouble> {
        let (mut input, at) = (Input::new(bytes), self.at);
        let between = |fault| Trouble::Between { at, fault };
        match input.byte().map_err(between)? {
            END => {
                // A server with checksums disabled writes 0.
                let sum = if self.version >= SUMMED_FROM { input.array().map_err(between)? } else { [0; 8] };
                if ![0, crc64::update(self.sum, &[END])].contains(&u64::from_le_bytes(sum)) {
                    return Err(Trouble::Sum);
                }
                self.has_ended = true;
            }
            form @ 0..SLOT_AND_ABOVE => self.key(form, &mut input, at, &mut show)?,
            code => self.between(code, &mut input, &mut show).map_err(between)?,
        }
        let len = bytes.len() - input.rest().len();
        (self.at, self.sum) = (at + len, crc64::update(self.sum, &bytes[..len]));
        Ok(len)
    }

    fn key(
        &mut self,
        form: u8,
        input: &mut Input<'_>,
        at: usize,
        show: &mut impl FnMut(Found<'_>),
    ) -> Result<(), Trouble> {
        let key = input.text().map_err(|fault| Trouble::Between { at, fault })?;
        let expires = self.expires;
        let place = Place { db: self.db, key: &key, hasher: self.hasher };
        match decode::value(form, self.origin, input, place) {
            Ok(mut entry) => {
                if let Some(times) = self.active_times.take() {
                    // Errors are ignored: another tool may have removed the stream and left its auxiliary
                    // field.
                    let _ = stream::activity::restore(&mut entry, &times);
                }
                if expires.is_some() {
                    entry.set_expires(expires);
                }
                show(Found::Key(entry));
            }
            Err(Fault::Foreign(what)) => show(Found::Foreign { db: self.db, key: &key, what, expires }),
            Err(fault @ (Fault::Short | Fault::Corrupt(_) | Fault::Unknown(_))) => {
                return Err(Trouble::Key { at, key: key.into(), fault });
            }
        }
        self.expires = None;
        Ok(())
    }

    /// Reads the record that the opcode `code` introduces.
    fn between(
        &mut self,
        code: u8,
        input: &mut Input<'_>,
        show: &mut impl FnMut(Found<'_>),
    ) -> Result<(), Fault> {
        match code {
            SLOT_IMPORT if self.origin == Origin::Valkey => {
                let name = input.text()?;
                let ranges =
                    (0..input.count()?).map(|_| Ok(SlotRange { first: slot(input)?, last: slot(input)? }));
                show(Found::Import { name: &name, slots: ranges.collect::<Result<_, Fault>>()? });
                Ok(())
            }
            form::KEY_METADATA => skip::key_metadata(input),
            SLOT => (0..3).try_for_each(|_| input.number().map(drop)),
            FUNCTIONS => input.text().map(|source| show(Found::Functions(&source))),
            MODULE_ASIDE => skip::module_aside(input),
            IDLE => input.number().map(drop),
            FREQUENCY => input.byte().map(drop),
            ABOUT => {
                let (name, fact) = (input.text()?, input.text()?);
                self.active_times = (*name == *stream::activity::FIELD).then(|| fact.into_owned());
                Ok(())
            }
            SIZES => (0..2).try_for_each(|_| input.number().map(drop)),
            EXPIRES => {
                self.expires = Some(time(i64::from_le_bytes(input.array()?)));
                Ok(())
            }
            EXPIRES_SECONDS => {
                self.expires = Some(time(i64::from(i32::from_le_bytes(input.array()?)) * 1000));
                Ok(())
            }
            DATABASE => {
                let db = u8::try_from(input.number()?);
                self.db =
                    db.map_err(|_| Fault::Corrupt("database number out of range"))?;
                Ok(())
            }
            unknown => Err(Fault::Unknown(unknown)),
        }
    }
}

fn slot(input: &mut Input<'_>) -> Result<Slot, Fault> {
    u16::try_from(input.number()?).ok().and_then(Slot::new).ok_or(Fault::Corrupt("a slot is out of range"))
}

/// Converts a timestamp. A time before 1970 becomes 0, which is equally in the past.
fn time(ms: i64) -> UnixMs {
    UnixMs(ms.try_into().unwrap_or(0))
}
