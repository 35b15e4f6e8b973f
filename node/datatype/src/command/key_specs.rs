//! Key specifications: which arguments of a command are keys, and how the command uses each.
//!
//! Routing, ACL checks, COMMAND INFO, COMMAND GETKEYS and GETKEYSANDFLAGS all read the same specifications,
//! so they always agree on a command's keys. Argument 0 is the command name. Invalid arguments are not
//! reported here, but by the command itself.

use super::Args;
use capstan_node_resp::numbers::text::parse_int;
use std::ops::Range;

bitflags::bitflags! {
    /// How a command uses a key, as a set of Redis' key specification flags.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct KeyUse: u16 {
        /// Only reads the key.
        const RO = 1;
        /// Reads and modifies the value.
        const RW = 1 << 1;
        /// Overwrites the value.
        const OW = 1 << 2;
        /// Removes the key.
        const RM = 1 << 3;
        /// Returns or copies stored data.
        const ACCESS = 1 << 4;
        /// Changes existing data.
        const UPDATE = 1 << 5;
        /// Adds data.
        const INSERT = 1 << 6;
        /// Deletes data.
        const DELETE = 1 << 7;
        /// The argument has a slot, but is not a key.
        const NOT_KEY = 1 << 8;
    }
}

impl KeyUse {
    /// Reads metadata of the key or its value, but no stored data: EXISTS, LLEN.
    pub const INSPECTS: Self = Self::RO;
    /// Returns stored data: GET.
    pub const READS: Self = Self::RO.union(Self::ACCESS);
    /// Adds to the value: RPUSH.
    pub const ADDS: Self = Self::RW.union(Self::INSERT);
    /// Reads the value and merges other values into it: PFMERGE.
    pub const MERGES: Self = Self::RW.union(Self::ACCESS).union(Self::INSERT);
    /// Returns stored data, and may change its encoding: PFDEBUG.
    pub const CONVERTS: Self = Self::RW.union(Self::ACCESS);
    /// Changes the value or its expiry without returning stored data: HSET, EXPIRE.
    pub const CHANGES: Self = Self::RW.union(Self::UPDATE);
    /// Changes the value and returns data from it: INCR.
    pub const READS_AND_CHANGES: Self = Self::RW.union(Self::ACCESS).union(Self::UPDATE);
    /// Removes parts of the value: HDEL.
    pub const DROPS: Self = Self::RW.union(Self::DELETE);
    /// Changes the value and removes parts of it: XACKDEL.
    pub const CHANGES_AND_DROPS: Self = Self::RW.union(Self::UPDATE).union(Self::DELETE);
    /// Removes and returns part or all of the value: LPOP.
    pub const TAKES: Self = Self::RW.union(Self::ACCESS).union(Self::DELETE);
    /// Overwrites any existing value: SETEX.
    pub const REPLACES: Self = Self::OW.union(Self::UPDATE);
    /// Stores a value only if the key does not exist: SETNX.
    pub const CREATES: Self = Self::OW.union(Self::INSERT);
    /// Removes the key without reading its value: DEL.
    pub const REMOVES: Self = Self::RM.union(Self::DELETE);
    /// A shard channel, which is not a key but maps to a slot like one: SPUBLISH.
    pub const CHANNEL: Self = Self::NOT_KEY;

    /// Returns whether the user needs read permission for the key.
    #[must_use]
    pub const fn reads(self) -> bool {
        self.contains(Self::ACCESS)
    }

    /// Returns whether the user needs write permission for the key.
    #[must_use]
    pub const fn writes(self) -> bool {
        self.intersects(Self::UPDATE.union(Self::INSERT).union(Self::DELETE))
    }

    /// Returns the names of the flags, as COMMAND INFO reports them.
    pub fn words(self) -> impl Iterator<Item = &'static str> + Clone {
        const WORDS: [(KeyUse, &str); 9] = [
            (KeyUse::RO, "RO"),
            (KeyUse::RW, "RW"),
            (KeyUse::OW, "OW"),
            (KeyUse::RM, "RM"),
            (KeyUse::ACCESS, "access"),
            (KeyUse::UPDATE, "update"),
            (KeyUse::INSERT, "insert"),
            (KeyUse::DELETE, "delete"),
            (KeyUse::NOT_KEY, "not_key"),
        ];
        WORDS.iter().filter(move |(bit, _)| self.contains(*bit)).map(|(_, word)| *word)
    }
}

/// Where a command's keys are among its arguments.
#[derive(Debug, Clone, Copy)]
pub enum KeyPositions {
    /// Every `step`-th argument from `first` to `last`, inclusive.
    Run {
        first: u16,
        /// Counted from the end if negative.
        last: i16,
        step: u16,
    },
    /// The keys follow a `numkeys` argument.
    Counted {
        /// The position of the `numkeys` argument.
        count: u16,
    },
    /// Like `Counted`, but each key is followed by its value.
    Pairs {
        /// The position of the argument that gives the number of pairs.
        count: u16,
    },
    /// At most one key, after a keyword that can appear anywhere. The function returns the key's position.
    Searched(fn(Args<'_>) -> Option<u32>),
    /// Any number of keys, each after a keyword. The function appends their positions.
    Listed(fn(Args<'_>, &mut Vec<u32>)),
    /// The positions of the keys, if there are any, depend on other arguments.
    Chosen {
        /// The approximate positions that COMMAND INFO reports, since it has no command line to examine.
        advertised: Advertised,
        /// Returns the actual positions of the keys.
        find: fn(Args<'_>) -> Range<usize>,
    },
    /// The keys are not arguments. Their names are derived from another key's value, as with the patterns of
    /// SORT.
    Hidden,
}

/// The key positions that COMMAND INFO reports for `KeyPositions::Chosen`, for clients that do not call
/// COMMAND GETKEYS.
#[derive(Debug, Clone, Copy)]
pub enum Advertised {
    /// The argument after the given keyword, which is searched for from the given position.
    After(&'static str, u16),
    /// The argument at the given position.
    At(u16),
    /// All arguments after the given keyword, which is searched for from the end. The search may hit another
    /// argument that is spelled like the keyword, so a client may get the wrong keys.
    AllAfter(&'static str),
    /// The first half of the arguments after the given keyword, which is searched for from the given
    /// position.
    FirstHalf(&'static str, u16),
}

/// A group of keys that a command uses in the same way.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    pub place: KeyPositions,
    /// The broadest way in which the command can use these keys, whatever its options.
    pub usage: KeyUse,
    /// Computes how one command line uses the keys, if that depends on its options.
    pub exact: Option<fn(Args<'_>) -> KeyUse>,
}

impl KeySpec {
    /// Specifies a single key at position `arg`.
    #[must_use]
    pub const fn at(arg: u16, usage: KeyUse) -> Self {
        Self::run(arg, arg as i16, 1, usage)
    }

    /// Specifies all arguments from `first` onwards as keys.
    #[must_use]
    pub const fn from(first: u16, usage: KeyUse) -> Self {
        Self::run(first, -1, 1, usage)
    }

    /// Specifies every `step`-th argument from `first` to `last` as a key. A negative `last` counts from the
    /// end.
    #[must_use]
    pub const fn run(first: u16, last: i16, step: u16, usage: KeyUse) -> Self {
        assert!(first > 0 && step > 0, "argument 0 is the name, and the step must be positive");
        Self::new(KeyPositions::Run { first, last, step }, usage)
    }

    /// Specifies the keys that follow the `numkeys` argument at position `count`.
    #[must_use]
    pub const fn counted(count: u16, usage: KeyUse) -> Self {
        Self::new(KeyPositions::Counted { count }, usage)
    }

    #[must_use]
    pub const fn new(place: KeyPositions, usage: KeyUse) -> Self {
        Self { place, usage, exact: None }
    }

    /// Sets the function that computes the key use from a command line's options.
    #[must_use]
    pub const fn exactly(self, exact: fn(Args<'_>) -> KeyUse) -> Self {
        Self { exact: Some(exact), ..self }
    }

    /// Appends the position of each key to `found`. Returns `None` if `numkeys` is invalid for these
    /// arguments.
    fn find(&self, args: Args<'_>, found: &mut Vec<u32>) -> Option<()> {
        let len = args.len() as i64;
        match self.place {
            KeyPositions::Run { first, last, step } => {
                let last = if last < 0 { len + i64::from(last) } else { i64::from(last).min(len - 1) };
                found.extend((i64::from(first)..=last).step_by(usize::from(step)).map(|at| at as u32));
            }
            KeyPositions::Counted { count } | KeyPositions::Pairs { count } => {
                let step = if matches!(self.place, KeyPositions::Pairs { .. }) { 2 } else { 1 };
                let first = i64::from(count) + 1;
                let keys = args.get(usize::from(count)).and_then(parse_int)?;
                if keys <= 0 || keys > (len - first) / step {
                    return None;
                }
                found.extend((0..keys).map(|n| (first + n * step) as u32));
            }
            KeyPositions::Searched(search) => found.extend(search(args)),
            KeyPositions::Listed(list) => list(args, found),
            KeyPositions::Chosen { find, .. } => found.extend(find(args).map(|at| at as u32)),
            KeyPositions::Hidden => {}
        }
        Some(())
    }
}

/// A summary of a command's key specifications, for fast paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// The command has no keys.
    None,
    /// Argument 1 is the only key.
    First,
    /// Any other case: use [`Keys::find`].
    Other,
}

/// The key specifications of a command. `shape` is derived from them at compile time.
#[derive(Debug, Clone, Copy)]
pub struct Keys {
    shape: Shape,
    specs: &'static [KeySpec],
}

impl Keys {
    /// No keys.
    pub const NONE: Self = Self::of(&[]);
    /// A single key at argument 1, used as [`KeyUse::INSPECTS`].
    pub const INSPECTS: Self = Self::of(&[KeySpec::at(1, KeyUse::INSPECTS)]);
    /// A single key at argument 1, used as [`KeyUse::READS`].
    pub const READS: Self = Self::of(&[KeySpec::at(1, KeyUse::READS)]);
    /// A single key at argument 1, used as [`KeyUse::ADDS`].
    pub const ADDS: Self = Self::of(&[KeySpec::at(1, KeyUse::ADDS)]);
    /// A single key at argument 1, used as [`KeyUse::CHANGES`].
    pub const CHANGES: Self = Self::of(&[KeySpec::at(1, KeyUse::CHANGES)]);
    /// A single key at argument 1, used as [`KeyUse::READS_AND_CHANGES`].
    pub const READS_AND_CHANGES: Self = Self::of(&[KeySpec::at(1, KeyUse::READS_AND_CHANGES)]);
    /// A single key at argument 1, used as [`KeyUse::DROPS`].
    pub const DROPS: Self = Self::of(&[KeySpec::at(1, KeyUse::DROPS)]);
    /// A single key at argument 1, used as [`KeyUse::TAKES`].
    pub const TAKES: Self = Self::of(&[KeySpec::at(1, KeyUse::TAKES)]);
    /// A single key at argument 1, used as [`KeyUse::REPLACES`].
    pub const REPLACES: Self = Self::of(&[KeySpec::at(1, KeyUse::REPLACES)]);
    /// A single key at argument 1, used as [`KeyUse::CREATES`].
    pub const CREATES: Self = Self::of(&[KeySpec::at(1, KeyUse::CREATES)]);

    /// Builds the keys of a command from `specs`.
    #[must_use]
    pub const fn of(specs: &'static [KeySpec]) -> Self {
        let shape = match specs {
            [] => Shape::None,
            [KeySpec { place: KeyPositions::Run { first: 1, last: 1, .. }, .. }] => Shape::First,
            _ => Shape::Other,
        };
        Self { shape, specs }
    }

    /// Specifies shard channels. Clients route by them as by keys, but they are not keys and lock no lane.
    #[must_use]
    pub const fn channels(specs: &'static [KeySpec]) -> Self {
        Self { shape: Shape::None, specs }
    }

    #[inline]
    #[must_use]
    pub const fn shape(self) -> Shape {
        self.shape
    }

    #[inline]
    #[must_use]
    pub const fn specs(self) -> &'static [KeySpec] {
        self.specs
    }

    /// Returns whether the command has any keys.
    #[inline]
    #[must_use]
    pub const fn any(self) -> bool {
        !matches!(self.shape, Shape::None)
    }

    /// Returns whether the command needs the `movablekeys` flag, because `first`, `last` and `step` cannot
    /// describe all its keys.
    #[must_use]
    pub fn are_movable(self) -> bool {
        self.specs.iter().any(|spec| !matches!(spec.place, KeyPositions::Run { .. }))
    }

    /// Appends the positions of all keys to `found`, or nothing if `numkeys` is invalid. The caller must have
    /// checked the arity.
    pub fn find(self, args: Args<'_>, found: &mut Vec<u32>) {
        let before = found.len();
        if self.any() && self.specs.iter().try_for_each(|spec| spec.find(args, found)).is_none() {
            found.truncate(before);
        }
    }

    /// Returns the position of each key, and how this particular command line uses it.
    #[must_use]
    pub fn uses(self, args: Args<'_>) -> Vec<(u32, KeyUse)> {
        let (mut found, mut uses) = (Vec::new(), Vec::new());
        for spec in self.specs {
            found.clear();
            if spec.find(args, &mut found).is_none() {
                return Vec::new();
            }
            let usage = spec.exact.map_or(spec.usage, |exact| exact(args));
            uses.extend(found.iter().map(|at| (*at, usage)));
        }
        uses
    }

    /// Returns the position of the first key that `allows` rejects.
    #[must_use]
    pub fn first_refused(self, args: Args<'_>, allows: impl Fn(usize, KeyUse) -> bool) -> Option<usize> {
        match (self.shape, self.specs) {
            (Shape::None, _) => None,
            (Shape::First, [only]) if args.len() > 1 => {
                (!allows(1, only.exact.map_or(only.usage, |exact| exact(args)))).then_some(1)
            }
            (Shape::First | Shape::Other, _) => {
                let mut uses = self.uses(args).into_iter().map(|(at, usage)| (at as usize, usage));
                uses.find(|(at, usage)| !allows(*at, *usage)).map(|(at, _)| at)
            }
        }
    }

    /// Returns the legacy `(first, last, step)` of COMMAND INFO, which covers only the leading keys at fixed
    /// positions.
    #[must_use]
    pub fn one_run(self) -> (u16, i16, u16) {
        let runs = self.specs.iter().map_while(|spec| match spec.place {
            KeyPositions::Run { first, last, step } => Some((first, last, step)),
            KeyPositions::Chosen { advertised: Advertised::At(at), .. } => Some((at, at as i16, 1)),
            KeyPositions::Counted { .. }
            | KeyPositions::Pairs { .. }
            | KeyPositions::Searched(_)
            | KeyPositions::Listed(_)
            | KeyPositions::Chosen { .. }
            | KeyPositions::Hidden => None,
        });
        runs.reduce(|all, next| (all.0, next.1, all.2)).unwrap_or_default()
    }
}
