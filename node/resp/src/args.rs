//! A command's arguments: slices of the read buffer, never copied, with Redis' exact errors for what does not parse.

use crate::Error;
use crate::key::{Key, KeyAt, Span};
use crate::numbers::text::{parse_float, parse_int};
use capstan_base::slot::Slot;

/// The arguments of one command; the name is argument 0.
#[derive(Debug, Clone, Copy)]
pub struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
    keys: &'a [KeyAt],
}

impl<'a> Args<'a> {
    /// Arguments that lie in `bytes`, and which of them are keys.
    #[inline]
    #[must_use]
    pub const fn new(bytes: &'a [u8], spans: &'a [Span], keys: &'a [KeyAt]) -> Self {
        Self { bytes, spans, keys }
    }

    /// The same, once its keys are known.
    #[inline]
    pub const fn with_keys(self, keys: &'a [KeyAt]) -> Self {
        Self { keys, ..self }
    }

    /// How many there are, the name included.
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.spans.len()
    }

    /// Never: a command has a name.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// An upper bound of the bytes in all arguments, in constant time.
    #[inline]
    #[must_use]
    pub const fn extent(&self) -> usize {
        match self.spans {
            [] => 0,
            [only] => only.len as usize,
            [first, .., last] => last.at.wrapping_sub(first.at) as usize + last.len as usize,
        }
    }

    /// An argument, if there are so many.
    #[inline]
    #[must_use]
    pub fn get(&self, i: usize) -> Option<&'a [u8]> {
        let span = self.spans.get(i)?;
        self.bytes.get(span.at as usize..span.at as usize + span.len as usize)
    }

    /// An argument; empty if there are not so many (the row's arity has been checked before).
    #[inline]
    #[must_use]
    pub fn at(&self, i: usize) -> &'a [u8] {
        self.get(i).unwrap_or_default()
    }

    /// All arguments from the `from`th on.
    pub fn from(self, from: usize) -> impl ExactSizeIterator<Item = &'a [u8]> {
        (from..self.len().max(from)).map(move |i| self.at(i))
    }

    /// The arguments from the `from`th on as a command line of its own, whose keys are not known yet.
    #[must_use]
    pub fn tail(&self, from: usize) -> Self {
        Self { bytes: self.bytes, spans: self.spans.get(from..).unwrap_or_default(), keys: &[] }
    }

    /// How many keys the row found.
    #[must_use]
    pub const fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// The `n`th key, counted from 0, in the order of the arguments.
    ///
    /// A command asks only for keys that its row declares; asking for another one is answered with the empty key.
    #[inline]
    #[must_use]
    pub fn key(&self, n: usize) -> Key<'a> {
        match self.keys.get(n) {
            Some(key) => Key { bytes: self.at(key.arg as usize), slot: key.slot, hash: key.hash },
            None => {
                debug_assert!(false, "the row declares no key {n}");
                Key { bytes: b"", slot: Slot::of_key(b""), hash: 0 }
            }
        }
    }

    /// All keys.
    pub fn keys(self) -> impl ExactSizeIterator<Item = Key<'a>> {
        (0..self.keys.len()).map(move |n| self.key(n))
    }

    /// Whether an argument is this word, in any case.
    #[inline]
    #[must_use]
    pub fn is(&self, i: usize, word: &str) -> bool {
        self.at(i).eq_ignore_ascii_case(word.as_bytes())
    }

    /// An argument as a 64-bit integer, as strictly as Redis reads them.
    pub fn int(&self, i: usize) -> Result<i64, Error> {
        parse_int(self.at(i)).ok_or(Error::NotInteger)
    }

    /// An argument as an integer within bounds.
    pub fn int_between(&self, i: usize, least: i64, most: i64) -> Result<i64, Error> {
        match self.int(i)? {
            value if (least..=most).contains(&value) => Ok(value),
            _ => Err(Error::err(format!("value is out of range, value must between {least} and {most}"))),
        }
    }

    /// An argument as an integer that is at least `least`; whatever else it is, is answered with this text.
    pub fn int_from(&self, i: usize, least: i64, otherwise: &str) -> Result<i64, Error> {
        self.int(i).ok().filter(|value| *value >= least).ok_or_else(|| Error::err(otherwise))
    }

    /// An argument as a count that may be 0 but not negative.
    pub fn count(&self, i: usize) -> Result<usize, Error> {
        let value = self.int(i).ok().and_then(|value| usize::try_from(value).ok());
        value.ok_or(Error::OutOfRangePositive)
    }

    /// An argument as a floating point number.
    pub fn float(&self, i: usize) -> Result<f64, Error> {
        parse_float(self.at(i)).ok_or(Error::NotFloat)
    }

    /// A copy that outlives the read buffer (MULTI's queue, commands that run elsewhere).
    #[must_use]
    pub fn to_owned(self) -> OwnedArgs {
        let total: usize = self.spans.iter().map(|s| s.len as usize).sum();
        let mut bytes = Vec::with_capacity(total);
        let mut spans = Vec::with_capacity(self.spans.len());
        for i in 0..self.len() {
            let arg = self.at(i);
            spans.push(Span { at: bytes.len() as u32, len: arg.len() as u32 });
            bytes.extend_from_slice(arg);
        }
        OwnedArgs { bytes: bytes.into(), spans: spans.into(), keys: self.keys.into() }
    }
}

/// Arguments that own their bytes.
#[derive(Debug, Clone)]
pub struct OwnedArgs {
    bytes: Box<[u8]>,
    spans: Box<[Span]>,
    keys: Box<[KeyAt]>,
}

impl OwnedArgs {
    /// To be read like any others.
    #[must_use]
    pub fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans, &self.keys)
    }

    /// The keys that were found when the command was read.
    #[must_use]
    pub fn key_places(&self) -> &[KeyAt] {
        &self.keys
    }

    /// What it occupies, roughly: for limits.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len() + self.spans.len() * size_of::<Span>() + self.keys.len() * size_of::<KeyAt>()
    }
}
