//! Parses the arguments of the commands that take `FIELDS numfields ...` or `MEMBERS nummembers ...`, with the error
//! texts of Redis 8.8. Below, *field* also stands for a member.

use crate::commands::{Args, DataCtx};
use capstan_node_resp::Error;
use capstan_node_store::object::hash::DEADLINE_MAX;
use capstan_proto::env::UnixMs;
use std::ops::Range;

/// The latest deadline that a command may set, as in Redis.
const SETTABLE_MAX: u64 = DEADLINE_MAX.0 >> 2;
/// Maximum number of bytes of an argument that an error message quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// The words in which the commands for hashes and for sets differ.
#[derive(Debug)]
pub(in crate::commands::types) struct Words {
    /// Such as `FIELDS`.
    pub(in crate::commands::types) keyword: &'static str,
    /// Such as `field`.
    pub(in crate::commands::types) noun: &'static str,
    /// Such as `numFields`.
    pub(in crate::commands::types) count: &'static str,
    /// The option by which all fields must exist.
    pub(in crate::commands::types) if_all_exist: &'static str,
    /// The option by which none may exist.
    pub(in crate::commands::types) if_none_exists: &'static str,
}

/// The format of a time in an argument or a reply: its unit in milliseconds, and whether it is relative to
/// now.
#[derive(Debug, Clone, Copy)]
pub(in crate::commands::types) struct Unit {
    pub(in crate::commands::types) ms: u64,
    pub(in crate::commands::types) is_relative: bool,
}

impl Unit {
    pub(in crate::commands::types) const EX: Self = Self { ms: 1000, is_relative: true };
    pub(in crate::commands::types) const PX: Self = Self { ms: 1, is_relative: true };
    pub(in crate::commands::types) const EXAT: Self = Self { ms: 1000, is_relative: false };
    pub(in crate::commands::types) const PXAT: Self = Self { ms: 1, is_relative: false };

    /// Reads argument `at` as a deadline.
    pub(in crate::commands::types) fn deadline(
        self,
        ctx: &DataCtx<'_, '_>,
        args: Args<'_>,
        at: usize,
    ) -> Result<UnixMs, Error> {
        let time =
            u64::try_from(args.int(at)?).map_err(|_| Error::err("invalid expire time, must be >= 0"))?;
        let ms = time.saturating_mul(self.ms).saturating_add(if self.is_relative { ctx.now.0 } else { 0 });
        // An import is exempt from this limit, because Valkey's files may contain later deadlines.
        if ms > SETTABLE_MAX && !ctx.is_import() {
            let name = args.at(0).to_ascii_lowercase();
            return Err(Error::err(format!("invalid expire time in '{}' command", name.escape_ascii())));
        }
        Ok(UnixMs(ms).min(DEADLINE_MAX))
    }
}

/// Iterates over the arguments at the positions in `range`.
pub(in crate::commands::types) fn within<'a>(
    args: Args<'a>,
    range: &Range<usize>,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    args.from(range.start).take(range.len())
}

/// Parses `key FIELDS numfields field [field ...]` with no other options, and returns the positions of the
/// fields.
pub(in crate::commands::types) fn only_fields(args: Args<'_>, words: &Words) -> Result<Range<usize>, Error> {
    let Words { keyword, noun, .. } = words;
    if !args.is(2, keyword) {
        return Err(Error::err(format!(
            "Mandatory argument {keyword} is missing or not at the right position"
        )));
    }
    let count = positive(args, 3)
        .ok_or_else(|| Error::err(format!("Number of {noun}s must be a positive integer")))?;
    if count != args.len() - 4 {
        return Err(Error::err(format!("The `num{noun}s` parameter must match the number of arguments")));
    }
    Ok(4..args.len())
}

fn positive(args: Args<'_>, at: usize) -> Option<usize> {
    args.get(at).and_then(|_| args.count(at).ok()).filter(|count| *count > 0)
}

/// Parses the `FIELDS numfields ...` block, which may have options before and after it.
struct FieldsBlock {
    /// The number of arguments per field: 1, or 2 with values.
    width: usize,
    words: &'static Words,
    /// Returns the error text for an invalid number of fields.
    bad_count: fn(&Words) -> String,
    found: Option<Range<usize>>,
}

impl FieldsBlock {
    /// Parses the block, which must start at `at`, and returns the position after it.
    fn read(&mut self, args: Args<'_>, at: usize) -> Result<usize, Error> {
        let keyword = self.words.keyword;
        if !args.is(at, keyword) {
            let word = args.at(at);
            return Err(Error::err(format!(
                "unknown argument: {}",
                word[..word.len().min(QUOTED_BYTES_MAX)].escape_ascii()
            )));
        }
        if self.found.is_some() {
            return Err(Error::err(format!("{keyword} keyword specified multiple times")));
        }
        let count = positive(args, at + 1).ok_or_else(|| Error::err((self.bad_count)(self.words)))?;
        let end = count.saturating_mul(self.width).saturating_add(at + 2);
        if end > args.len() {
            return Err(Error::err("wrong number of arguments"));
        }
        self.found = Some(at + 2..end);
        Ok(end)
    }

    fn finish(self) -> Result<Range<usize>, Error> {
        self.found.ok_or_else(|| Error::err(format!("missing {} argument", self.words.keyword)))
    }
}

/// The condition under which HEXPIRE replaces a deadline. For GT and LT, a field without a deadline counts as
/// expiring infinitely late.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::commands::types) enum Condition {
    Nx,
    Xx,
    Gt,
    Lt,
}

impl Condition {
    pub(in crate::commands::types) fn holds(self, old: Option<UnixMs>, new: UnixMs) -> bool {
        match self {
            Self::Nx => old.is_none(),
            Self::Xx => old.is_some(),
            Self::Gt => old.is_some_and(|old| new > old),
            Self::Lt => old.is_none_or(|old| new < old),
        }
    }
}

/// Parses the arguments after the time in the HEXPIRE family. Returns the condition and the positions of the
/// fields.
pub(in crate::commands::types) fn conditional(
    args: Args<'_>,
    words: &'static Words,
) -> Result<(Option<Condition>, Range<usize>), Error> {
    const CONDITIONS: [(&str, Condition); 4] =
        [("NX", Condition::Nx), ("XX", Condition::Xx), ("GT", Condition::Gt), ("LT", Condition::Lt)];
    let bad_count = |words: &Words| format!("Parameter `{}` should be greater than 0", words.count);
    let (mut block, Words { keyword, noun, .. }) =
        (FieldsBlock { width: 1, words, bad_count, found: None }, words);
    let (mut at, mut condition, mut conflicts) = (3, None, false);
    while at < args.len() {
        if let Some((_, new)) = CONDITIONS.into_iter().find(|(word, _)| args.is(at, word)) {
            conflicts |= condition.replace(new).is_some_and(|old| old != new);
            at += 1;
        } else if at + 2 >= args.len() && block.found.is_none() && args.is(at, keyword) {
            return Err(Error::err(format!(
                "{keyword} requires at least num{noun}s and one {noun} argument"
            )));
        } else {
            at = block.read(args, at)?;
        }
    }
    let fields = block.finish()?;
    if conflicts {
        return Err(Error::err("Multiple condition flags specified"));
    }
    Ok((condition, fields))
}

/// How a command changes the deadlines of its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::commands::types) enum Expiry {
    Keep,
    Clear,
    At(UnixMs),
}

/// The commands that take [`Options`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::commands::types) enum Syntax {
    Hgetex,
    Hsetex,
    Saddex,
}

/// The arguments of HGETEX, HSETEX or SADDEX.
pub(in crate::commands::types) struct Options {
    pub(in crate::commands::types) expiry: Expiry,
    /// `Some(true)` if the key must exist (XX), `Some(false)` if it must not (NX).
    pub(in crate::commands::types) key_must_exist: Option<bool>,
    /// `Some(true)` if all fields must exist (FXX), `Some(false)` if none may exist (FNX).
    pub(in crate::commands::types) must_exist: Option<bool>,
    pub(in crate::commands::types) fields: Range<usize>,
}

impl Options {
    pub(in crate::commands::types) fn read(
        ctx: &DataCtx<'_, '_>,
        args: Args<'_>,
        syntax: Syntax,
        words: &'static Words,
    ) -> Result<Self, Error> {
        const UNITS: [(&str, Unit); 4] =
            [("EX", Unit::EX), ("PX", Unit::PX), ("EXAT", Unit::EXAT), ("PXAT", Unit::PXAT)];
        let (sets, has_values) = (syntax != Syntax::Hgetex, syntax == Syntax::Hsetex);
        let Words { if_all_exist, if_none_exists, .. } = words;
        let (word, of_word, default) = if sets {
            ("KEEPTTL", Expiry::Keep, Expiry::Clear)
        } else {
            ("PERSIST", Expiry::Clear, Expiry::Keep)
        };
        let bad_count = |words: &Words| format!("invalid number of {}s", words.noun);
        let mut block = FieldsBlock { width: 1 + usize::from(has_values), words, bad_count, found: None };
        let (mut at, mut expiry, mut key_must_exist, mut must_exist) = (2, None, None, None);
        while at < args.len() {
            let unit = UNITS.into_iter().find(|(name, _)| args.is(at, name));
            if expiry.is_some() && (unit.is_some() || args.is(at, word)) {
                return Err(Error::err(format!(
                    "Only one of EX, PX, EXAT, PXAT or {word} arguments can be specified"
                )));
            }
            if let Some((_, unit)) = unit {
                args.get(at + 1).ok_or_else(|| Error::err("missing expire time"))?;
                expiry = Some(Expiry::At(unit.deadline(ctx, args, at + 1)?));
                at += 2;
            } else if args.is(at, word) {
                expiry = Some(of_word);
                at += 1;
            } else if has_values && (args.is(at, "XX") || args.is(at, "NX")) {
                let wanted = args.is(at, "XX");
                if key_must_exist.replace(wanted).is_some_and(|earlier| earlier != wanted) {
                    return Err(Error::Syntax);
                }
                at += 1;
            } else if sets && (args.is(at, if_all_exist) || args.is(at, if_none_exists)) {
                if must_exist.replace(args.is(at, if_all_exist)).is_some() {
                    return Err(Error::err(format!(
                        "Only one of {if_all_exist} or {if_none_exists} arguments can be specified"
                    )));
                }
                at += 1;
            } else {
                at = block.read(args, at)?;
            }
        }
        Ok(Self { expiry: expiry.unwrap_or(default), key_must_exist, must_exist, fields: block.finish()? })
    }
}
