//! A script's source, its SHA1 and the flags of its shebang line.

use crate::{Error, SOURCE_MAX};
use capstan_node_resp::args::Args;
use capstan_node_resp::inline;
use sha1::{Digest, Sha1};
use std::fmt;

/// The SHA1 digest that names a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sha(pub [u8; 20]);

impl Sha {
    /// Returns the digest of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha1::digest(bytes).into())
    }

    /// Parses 40 hexadecimal digits in either case.
    #[must_use]
    pub fn parse(hex: &[u8]) -> Option<Self> {
        const DIGITS: [u8; 256] = {
            let (mut digits, mut value) = ([0xff; 256], 0);
            while value < 16 {
                digits[b"0123456789abcdef"[value] as usize] = value as u8;
                digits[b"0123456789ABCDEF"[value] as usize] = value as u8;
                value += 1;
            }
            digits
        };
        let hex: &[u8; 40] = hex.try_into().ok()?;
        let (mut digest, mut seen) = ([0; 20], 0);
        for (byte, pair) in digest.iter_mut().zip(hex.as_chunks::<2>().0) {
            let (high, low) = (DIGITS[usize::from(pair[0])], DIGITS[usize::from(pair[1])]);
            seen |= high | low;
            *byte = (high << 4) | low;
        }
        (seen < 16).then_some(Self(digest))
    }

    /// Returns the 40 hexadecimal digits in lower case.
    #[must_use]
    pub fn hex(&self) -> [u8; 40] {
        std::array::from_fn(|at| {
            let byte = self.0[at / 2];
            b"0123456789abcdef"[usize::from(if at % 2 == 0 { byte >> 4 } else { byte & 15 })]
        })
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.hex()))
    }
}

bitflags::bitflags! {
    /// The flags that a script or a function declares.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct Flags: u8 {
        /// `no-writes`: the script only reads.
        const NO_WRITES = 1;
        /// `allow-oom`: the script may run when memory is full.
        const ALLOW_OOM = 1 << 1;
        /// `allow-stale`: the script may run on a replica that has lost its primary.
        const ALLOW_STALE = 1 << 2;
        /// `no-cluster`: the script must not run in a cluster.
        const NO_CLUSTER = 1 << 3;
        /// `allow-cross-slot-keys`: the script may use keys of several slots.
        const ALLOW_CROSS_SLOT_KEYS = 1 << 4;
    }
}

impl Flags {
    const NAMES: [(Self, &str); 5] = [
        (Self::NO_WRITES, "no-writes"),
        (Self::ALLOW_OOM, "allow-oom"),
        (Self::ALLOW_STALE, "allow-stale"),
        (Self::NO_CLUSTER, "no-cluster"),
        (Self::ALLOW_CROSS_SLOT_KEYS, "allow-cross-slot-keys"),
    ];

    /// Returns the names of the flags that are set, in the order of FUNCTION LIST.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.into_iter().filter(move |(flag, _)| self.contains(*flag)).map(|(_, name)| name)
    }

    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        Self::NAMES.into_iter().find(|(_, known)| known.as_bytes() == name).map(|(flag, _)| flag)
    }
}

/// The source of an EVAL script, with its digest and its shebang flags.
#[derive(Debug, Clone)]
pub struct Script {
    source: Box<[u8]>,
    body_at: usize,
    sha: Sha,
    flags: Option<Flags>,
}

impl Script {
    /// Checks the length and the shebang line. [`compile`](crate::compile) checks the rest.
    pub fn new(source: &[u8]) -> Result<Self, Error> {
        check_length(source)?;
        let (mut flags, mut body_at) = (None, 0);
        if source.starts_with(b"#!") {
            body_at = memchr::memchr(b'\n', source).ok_or_else(|| Error::err("Invalid script shebang"))?;
            flags = Some(shebang_flags(&source[..body_at])?);
        }
        Ok(Self { source: source.into(), body_at, sha: Sha::of(source), flags })
    }

    /// Returns the digest of the whole source.
    #[inline]
    #[must_use]
    pub const fn sha(&self) -> Sha {
        self.sha
    }

    /// Returns the source as the client sent it.
    #[must_use]
    pub fn source(&self) -> &[u8] {
        &self.source
    }

    /// Returns the flags of the shebang line, or `None` if there is no such line.
    #[inline]
    #[must_use]
    pub const fn flags(&self) -> Option<Flags> {
        self.flags
    }

    /// Returns the Lua code. It includes the shebang's line break, so that line numbers stay correct.
    pub(crate) fn body(&self) -> &[u8] {
        &self.source[self.body_at..]
    }
}

pub(crate) fn check_length(source: &[u8]) -> Result<(), Error> {
    if source.len() > SOURCE_MAX {
        let length = source.len();
        return Err(Error::err(format!(
            "Lua source of {length} bytes exceeds the limit of {SOURCE_MAX} bytes. Pass data as arguments"
        )));
    }
    Ok(())
}

/// Splits a shebang line into words, which may be quoted. Returns `None` if the quotes are unbalanced.
pub(crate) fn words(line: &[u8]) -> Option<Vec<String>> {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    inline::split(line, &mut spans, &mut bytes).ok()?;
    Some(Args::new(&bytes, &spans, &[]).from(0).map(|word| String::from_utf8_lossy(word).into()).collect())
}

fn shebang_flags(line: &[u8]) -> Result<Flags, Error> {
    let words = words(line).unwrap_or_default();
    let (engine, options) =
        words.split_first().ok_or_else(|| Error::err("Invalid engine in script shebang"))?;
    if engine != "#!lua" {
        return Err(Error::err(format!("Unexpected engine in script shebang: {engine}")));
    }
    let mut flags = Flags::empty();
    for option in options {
        let names = option
            .strip_prefix("flags=")
            .ok_or_else(|| Error::err(format!("Unknown lua shebang option: {option}")))?;
        for name in names.split(',').filter(|_| !names.is_empty()) {
            let flag = Flags::named(name.as_bytes())
                .ok_or_else(|| Error::err(format!("Unexpected flag in script shebang: {name}")))?;
            flags |= flag;
        }
    }
    Ok(flags)
}
