//! Parses the options of SET, MSETEX and GETEX as Redis does. They may come in any order. If an expiry option
//! is repeated the last one wins, and two different expiry options are an error.

use super::compare::Comparison;
use crate::commands::Args;
use crate::commands::types::deadline::{ExpiryFormat, TimeBase, Unit};
use capstan_node_resp::Error;
use capstan_proto::env::UnixMs;

/// The command whose options are parsed, which determines the options that are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionsOf {
    /// SET accepts NX, XX, IFEQ, IFNE, IFDEQ, IFDNE, GET, KEEPTTL, EX, PX, EXAT and PXAT.
    Set,
    /// MSETEX accepts NX, XX, KEEPTTL, EX, PX, EXAT and PXAT.
    MsetEx,
    /// GETEX accepts PERSIST, EX, PX, EXAT and PXAT.
    GetEx,
}

/// The condition under which SET writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Condition {
    #[default]
    Always,
    /// NX: the key does not exist.
    Missing,
    /// XX: the key exists.
    Present,
    /// IFEQ, IFNE, IFDEQ or IFDNE: the comparison holds between the old value and the argument at this index.
    Compares(Comparison, usize),
}

/// The expiry option.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Expiry {
    #[default]
    Unspecified,
    /// KEEPTTL.
    Keep,
    /// PERSIST.
    Persist,
    /// EX, PX, EXAT or PXAT: the index of the time argument, its unit, and the instant that it counts from.
    At(usize, Unit, TimeBase),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Options {
    /// The condition for writing: NX, XX, or a comparison such as IFEQ.
    pub(super) condition: Condition,
    /// GET: reply with the old value.
    pub(super) get: bool,
    /// KEEPTTL, PERSIST, or an expiry.
    pub(super) expiry: Expiry,
}

impl Options {
    /// Parses the options, starting at argument `from`.
    pub(super) fn read(args: Args<'_>, from: usize, of: OptionsOf) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut i = from;
        while i < args.len() {
            i += options.read_one(args, i, of)?;
        }
        Ok(options)
    }

    /// Parses one option, and returns the number of arguments consumed.
    fn read_one(&mut self, args: Args<'_>, i: usize, of: OptionsOf) -> Result<usize, Error> {
        let set = of != OptionsOf::GetEx;
        if set && args.is(i, "NX") && matches!(self.condition, Condition::Always | Condition::Missing) {
            self.condition = Condition::Missing;
        } else if set && args.is(i, "XX") && matches!(self.condition, Condition::Always | Condition::Present)
        {
            self.condition = Condition::Present;
        } else if of == OptionsOf::Set && args.is(i, "GET") {
            self.get = true;
        } else if set && args.is(i, "KEEPTTL") && matches!(self.expiry, Expiry::Unspecified | Expiry::Keep) {
            self.expiry = Expiry::Keep;
        } else if !set
            && args.is(i, "PERSIST")
            && matches!(self.expiry, Expiry::Unspecified | Expiry::Persist)
        {
            self.expiry = Expiry::Persist;
        } else if let Some((unit, from)) = expiry_word(args, i)
            && i + 1 < args.len()
            && self.can_expire(unit, from)
        {
            self.expiry = Expiry::At(i + 1, unit, from);
            return Ok(2);
        } else if let Some(comparison) = Comparison::named(args, i)
            && of == OptionsOf::Set
            && i + 1 < args.len()
            && self.can_compare(comparison)
        {
            self.condition = Condition::Compares(comparison, i + 1);
            return Ok(2);
        } else {
            return Err(Error::Syntax);
        }
        Ok(1)
    }

    fn can_compare(&self, comparison: Comparison) -> bool {
        match self.condition {
            Condition::Always => true,
            Condition::Missing | Condition::Present => false,
            Condition::Compares(said, _) => said == comparison,
        }
    }

    /// Returns whether this expiry option is allowed. An expiry option may be repeated, but not combined with
    /// a different one.
    fn can_expire(&self, unit: Unit, from: TimeBase) -> bool {
        match self.expiry {
            Expiry::Unspecified => true,
            Expiry::Keep | Expiry::Persist => false,
            Expiry::At(_, said_unit, said_from) => said_unit == unit && said_from == from,
        }
    }

    /// Returns the expiry time given by EX, PX, EXAT or PXAT, if any.
    pub(super) fn deadline(
        &self,
        args: Args<'_>,
        command: &'static str,
        now: UnixMs,
    ) -> Result<Option<UnixMs>, Error> {
        match self.expiry {
            Expiry::Unspecified | Expiry::Keep | Expiry::Persist => Ok(None),
            Expiry::At(i, unit, from) => {
                ExpiryFormat { unit, from, command }.positive_deadline(args.int(i)?, now).map(Some)
            }
        }
    }
}

pub(super) fn expiry_word(args: Args<'_>, i: usize) -> Option<(Unit, TimeBase)> {
    [
        ("EX", Unit::Seconds, TimeBase::Now),
        ("PX", Unit::Milliseconds, TimeBase::Now),
        ("EXAT", Unit::Seconds, TimeBase::Epoch),
        ("PXAT", Unit::Milliseconds, TimeBase::Epoch),
    ]
    .into_iter()
    .find_map(|(word, unit, from)| args.is(i, word).then_some((unit, from)))
}
