//! A command's arguments, as zero-copy slices of the read buffer. Parsing an argument fails with Redis' exact
//! error.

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
    /// Creates the arguments at `spans` in `bytes`. `keys` lists those that are keys.
    #[inline]
    #[must_use]
    pub const fn new(bytes: &'a [u8], spans: &'a [Span], keys: &'a [KeyAt]) -> Self {
        Self { bytes, spans, keys }
    }

    /// Returns the same arguments with their key positions set.
    #[inline]
    pub const fn with_keys(self, keys: &'a [KeyAt]) -> Self {
        Self { keys, ..self }
    }

    /// Returns the number of arguments, including the command name.
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns `false` for any real command, since it has a name.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns an upper bound on the total bytes of all arguments, in constant time.
    #[inline]
    #[must_use]
    pub const fn extent(&self) -> usize {
        match self.spans {
            [] => 0,
            [only] => only.len as usize,
            [first, .., last] => last.at.wrapping_sub(first.at) as usize + last.len as usize,
        }
    }

    /// Returns the size of the command as a RESP array: a header line for the array and for each argument,
    /// and each argument with its CRLF.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let header = |len: usize| len.checked_ilog10().unwrap_or(0) as usize + 4;
        header(self.len()) + self.from(0).map(|arg| header(arg.len()) + arg.len() + 2).sum::<usize>()
    }

    /// Returns argument `i`, or `None` if there is no such argument.
    #[inline]
    #[must_use]
    pub fn get(&self, i: usize) -> Option<&'a [u8]> {
        let span = self.spans.get(i)?;
        self.bytes.get(span.at as usize..span.at as usize + span.len as usize)
    }

    /// Returns argument `i`, or an empty slice if there is no such argument. The command's arity has already
    /// been checked.
    #[inline]
    #[must_use]
    pub fn at(&self, i: usize) -> &'a [u8] {
        self.get(i).unwrap_or_default()
    }

    /// Returns the arguments from index `from` on.
    pub fn from(self, from: usize) -> impl ExactSizeIterator<Item = &'a [u8]> {
        (from..self.len().max(from)).map(move |i| self.at(i))
    }

    /// Returns the arguments from index `from` on as a separate command, whose keys are not yet known.
    #[must_use]
    pub fn tail(&self, from: usize) -> Self {
        Self { bytes: self.bytes, spans: self.spans.get(from..).unwrap_or_default(), keys: &[] }
    }

    /// Returns the number of keys, as found by the command's row in the command table.
    #[must_use]
    pub const fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns key `n`, counted from 0 in argument order.
    ///
    /// A command must ask only for keys that its row declares. Any other `n` panics in debug builds, and
    /// yields the empty key otherwise.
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

    pub fn keys(self) -> impl ExactSizeIterator<Item = Key<'a>> + Clone {
        (0..self.keys.len()).map(move |n| self.key(n))
    }

    /// Returns whether argument `i` equals `word`, ignoring ASCII case.
    #[inline]
    #[must_use]
    pub fn is(&self, i: usize, word: &str) -> bool {
        self.at(i).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Parses argument `i` as a 64-bit integer, as strictly as Redis does.
    pub fn int(&self, i: usize) -> Result<i64, Error> {
        parse_int(self.at(i)).ok_or(Error::NotInteger)
    }

    /// Parses argument `i` as an integer in `least..=most`.
    pub fn int_between(&self, i: usize, least: i64, most: i64) -> Result<i64, Error> {
        match self.int(i)? {
            value if (least..=most).contains(&value) => Ok(value),
            _ => Err(Error::err(format!("value is out of range, value must between {least} and {most}"))),
        }
    }

    /// Parses argument `i` as an integer of at least `least`. Any other argument yields an error with the
    /// text `otherwise`.
    pub fn int_from(&self, i: usize, least: i64, otherwise: &str) -> Result<i64, Error> {
        self.int(i).ok().filter(|value| *value >= least).ok_or_else(|| Error::err(otherwise))
    }

    /// Parses argument `i` as a non-negative count.
    pub fn count(&self, i: usize) -> Result<usize, Error> {
        let value = self.int(i).ok().and_then(|value| usize::try_from(value).ok());
        value.ok_or(Error::OutOfRangePositive)
    }

    /// Parses argument `i` as a floating-point number.
    pub fn float(&self, i: usize) -> Result<f64, Error> {
        parse_float(self.at(i)).ok_or(Error::NotFloat)
    }

    /// Returns a copy that outlives the read buffer, for MULTI's queue and for commands that run on another
    /// thread.
    #[must_use]
    pub fn to_owned(self) -> OwnedArgs {
        self.to_owned_with_name(self.at(0))
    }

    /// Like [`Self::to_owned`], with `name` as argument 0.
    #[must_use]
    pub fn to_owned_with_name(self, name: &[u8]) -> OwnedArgs {
        let total = name.len() + self.spans.iter().skip(1).map(|s| s.len as usize).sum::<usize>();
        let mut bytes = Vec::with_capacity(total);
        let mut spans = Vec::with_capacity(self.spans.len());
        for i in 0..self.len() {
            let arg = if i == 0 { name } else { self.at(i) };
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
    /// Borrows the arguments as `Args`.
    #[must_use]
    pub fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans, &self.keys)
    }

    /// Returns the key positions that were found when the command was read.
    #[must_use]
    pub fn key_positions(&self) -> &[KeyAt] {
        &self.keys
    }

    /// Returns the approximate memory use in bytes, for enforcing limits.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len() + self.spans.len() * size_of::<Span>() + self.keys.len() * size_of::<KeyAt>()
    }
}
