//! Where the keys of a command stand among its arguments, and what the command does to each.
//!
//! Routing, COMMAND INFO, COMMAND GETKEYS and GETKEYSANDFLAGS (and whoever has to judge access to keys) read the same
//! specifications, so that none can know of a key that another overlooks. Argument 0 is the command's name. What is
//! wrong with the arguments is not judged here: the command itself says it.

use super::Args;
use crate::numbers::text::parse_int;
use std::ops::Range;

bitflags::bitflags! {
    /// What a command does to a key. Also how Redis spells it.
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
    /// Learns something about the key or its value, but nothing that was stored: EXISTS, LLEN.
    pub const LOOKS: Self = Self::RO;
    /// Hands out what is stored: GET.
    pub const READS: Self = Self::RO.union(Self::ACCESS);
    /// Adds to the value: RPUSH.
    pub const ADDS: Self = Self::RW.union(Self::INSERT);
    /// Adds to the value what it and others hold: PFMERGE.
    pub const MERGES: Self = Self::RW.union(Self::ACCESS).union(Self::INSERT);
    /// Hands out what is stored, and may change how it is stored: PFDEBUG.
    pub const CONVERTS: Self = Self::RW.union(Self::ACCESS);
    /// Changes the value or its expiry, whatever it was: HSET, EXPIRE.
    pub const CHANGES: Self = Self::RW.union(Self::UPDATE);
    /// Changes the value and tells something of it: INCR.
    pub const TELLS_AND_CHANGES: Self = Self::RW.union(Self::ACCESS).union(Self::UPDATE);
    /// Removes parts of the value: HDEL.
    pub const DROPS: Self = Self::RW.union(Self::DELETE);
    /// Changes the value and removes parts of it: XACKDEL.
    pub const CHANGES_AND_DROPS: Self = Self::RW.union(Self::UPDATE).union(Self::DELETE);
    /// Removes parts of the value, or all of it, and hands them out: LPOP.
    pub const TAKES: Self = Self::RW.union(Self::ACCESS).union(Self::DELETE);
    /// Puts a value in the place of whatever is there: SETEX.
    pub const REPLACES: Self = Self::OW.union(Self::UPDATE);
    /// Puts a value where none is: SETNX.
    pub const MAKES: Self = Self::OW.union(Self::INSERT);
    /// Removes the key without looking at its value: DEL.
    pub const REMOVES: Self = Self::RM.union(Self::DELETE);
    /// It is a shard channel, which has a slot as a key does: SPUBLISH.
    pub const CHANNEL: Self = Self::NOT_KEY;

    /// Whether the user needs the permission to read the key.
    #[must_use]
    pub const fn reads(self) -> bool {
        self.contains(Self::ACCESS)
    }

    /// Whether the user needs the permission to write the key.
    #[must_use]
    pub const fn writes(self) -> bool {
        self.intersects(Self::UPDATE.union(Self::INSERT).union(Self::DELETE))
    }

    /// As COMMAND INFO spells it.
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

/// Where keys are.
#[derive(Debug, Clone, Copy)]
pub enum Place {
    /// From `first` to `last` (negative: counted from the end) in steps.
    Run {
        /// The first key.
        first: u16,
        /// The last key.
        last: i16,
        /// How far apart.
        step: u16,
    },
    /// Behind the argument that says how many there are.
    Counted {
        /// That argument.
        count: u16,
    },
    /// The same, each followed by its value.
    Pairs {
        /// The argument that says how many pairs there are.
        count: u16,
    },
    /// Behind a word that can stand anywhere.
    Searched(fn(Args<'_>) -> Option<u32>),
    /// Here or there, or not at all, as other arguments have it.
    Chosen {
        /// What clients are told.
        shown: Shown,
        /// Which arguments they are.
        find: fn(Args<'_>) -> Range<usize>,
    },
    /// Not among the arguments: the value of another key tells their names.
    Hidden,
}

/// Where clients that do not ask look for keys.
#[derive(Debug, Clone, Copy)]
pub enum Shown {
    /// The argument behind this word, which is looked for from this argument on.
    After(&'static str, u16),
    /// One argument.
    At(u16),
    /// All behind this word, which is looked for from the end. It can be something else: they may find too much.
    Behind(&'static str),
    /// The first half of all behind this word, which is looked for from this argument on.
    FirstHalf(&'static str, u16),
}

/// Some of a command's keys, to all of which it does the same.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    /// Where they are.
    pub place: Place,
    /// The most that the command does to them.
    pub usage: KeyUse,
    /// What a certain command line does to them, where its options decide.
    pub exact: Option<fn(Args<'_>) -> KeyUse>,
}

impl KeySpec {
    /// One key.
    #[must_use]
    pub const fn at(arg: u16, usage: KeyUse) -> Self {
        Self::run(arg, arg as i16, 1, usage)
    }

    /// All arguments from one on.
    #[must_use]
    pub const fn from(first: u16, usage: KeyUse) -> Self {
        Self::run(first, -1, 1, usage)
    }

    /// Arguments from `first` to `last` (negative: counted from the end) in steps.
    #[must_use]
    pub const fn run(first: u16, last: i16, step: u16, usage: KeyUse) -> Self {
        assert!(first > 0 && step > 0, "argument 0 is the name, and steps lead on");
        Self::new(Place::Run { first, last, step }, usage)
    }

    /// As many as an argument says, behind it.
    #[must_use]
    pub const fn counted(count: u16, usage: KeyUse) -> Self {
        Self::new(Place::Counted { count }, usage)
    }

    /// Keys in a place of another kind.
    #[must_use]
    pub const fn new(place: Place, usage: KeyUse) -> Self {
        Self { place, usage, exact: None }
    }

    /// What is done depends on the options of the command line.
    #[must_use]
    pub const fn exactly(self, exact: fn(Args<'_>) -> KeyUse) -> Self {
        Self { exact: Some(exact), ..self }
    }

    /// Pushes the index of each key; `None` if the arguments contradict themselves.
    fn find(&self, args: Args<'_>, found: &mut Vec<u32>) -> Option<()> {
        let len = args.len() as i64;
        match self.place {
            Place::Run { first, last, step } => {
                let last = if last < 0 { len + i64::from(last) } else { i64::from(last).min(len - 1) };
                found.extend((i64::from(first)..=last).step_by(usize::from(step)).map(|at| at as u32));
            }
            Place::Counted { count } | Place::Pairs { count } => {
                let step = if matches!(self.place, Place::Pairs { .. }) { 2 } else { 1 };
                let first = i64::from(count) + 1;
                let keys = args.get(usize::from(count)).and_then(parse_int)?;
                if keys <= 0 || keys > (len - first) / step {
                    return None;
                }
                found.extend((0..keys).map(|n| (first + n * step) as u32));
            }
            Place::Searched(search) => found.extend(search(args)),
            Place::Chosen { find, .. } => found.extend(find(args).map(|at| at as u32)),
            Place::Hidden => {}
        }
        Some(())
    }
}

/// How much there is to do to find a command's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// It has none.
    None,
    /// The first argument is the only one.
    First,
    /// Ask [`Keys::find`].
    Other,
}

/// The keys of a command. The shape derives from the specifications when the table is compiled.
#[derive(Debug, Clone, Copy)]
pub struct Keys {
    shape: Shape,
    specs: &'static [KeySpec],
}

impl Keys {
    /// No keys.
    pub const NONE: Self = Self::of(&[]);
    /// The first argument: see [`KeyUse::LOOKS`].
    pub const LOOKS: Self = Self::of(&[KeySpec::at(1, KeyUse::LOOKS)]);
    /// The first argument: see [`KeyUse::READS`].
    pub const READS: Self = Self::of(&[KeySpec::at(1, KeyUse::READS)]);
    /// The first argument: see [`KeyUse::ADDS`].
    pub const ADDS: Self = Self::of(&[KeySpec::at(1, KeyUse::ADDS)]);
    /// The first argument: see [`KeyUse::CHANGES`].
    pub const CHANGES: Self = Self::of(&[KeySpec::at(1, KeyUse::CHANGES)]);
    /// The first argument: see [`KeyUse::TELLS_AND_CHANGES`].
    pub const TELLS_AND_CHANGES: Self = Self::of(&[KeySpec::at(1, KeyUse::TELLS_AND_CHANGES)]);
    /// The first argument: see [`KeyUse::DROPS`].
    pub const DROPS: Self = Self::of(&[KeySpec::at(1, KeyUse::DROPS)]);
    /// The first argument: see [`KeyUse::TAKES`].
    pub const TAKES: Self = Self::of(&[KeySpec::at(1, KeyUse::TAKES)]);
    /// The first argument: see [`KeyUse::REPLACES`].
    pub const REPLACES: Self = Self::of(&[KeySpec::at(1, KeyUse::REPLACES)]);
    /// The first argument: see [`KeyUse::MAKES`].
    pub const MAKES: Self = Self::of(&[KeySpec::at(1, KeyUse::MAKES)]);

    /// What the specifications say.
    #[must_use]
    pub const fn of(specs: &'static [KeySpec]) -> Self {
        let shape = match specs {
            [] => Shape::None,
            [KeySpec { place: Place::Run { first: 1, last: 1, .. }, .. }] => Shape::First,
            _ => Shape::Other,
        };
        Self { shape, specs }
    }

    /// Shard channels. Clients route by them as by keys, but they are no keys and lock no lane.
    #[must_use]
    pub const fn channels(specs: &'static [KeySpec]) -> Self {
        Self { shape: Shape::None, specs }
    }

    /// How much there is to do to find them.
    #[inline]
    #[must_use]
    pub const fn shape(self) -> Shape {
        self.shape
    }

    /// The specifications.
    #[must_use]
    pub const fn specs(self) -> &'static [KeySpec] {
        self.specs
    }

    /// Whether the command has keys at all.
    #[must_use]
    pub const fn any(self) -> bool {
        !matches!(self.shape, Shape::None)
    }

    /// Whether old clients, who know one run of keys, cannot find all.
    #[must_use]
    pub fn are_movable(self) -> bool {
        self.specs.iter().any(|spec| !matches!(spec.place, Place::Run { .. }))
    }

    /// Pushes the indices of all keys among the arguments, whose number fits the row. None, if the arguments
    /// contradict themselves.
    pub fn find(self, args: Args<'_>, found: &mut Vec<u32>) {
        let before = found.len();
        if self.any() && self.specs.iter().try_for_each(|spec| spec.find(args, found)).is_none() {
            found.truncate(before);
        }
    }

    /// The index of each key, and what this very command line does to it.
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

    /// The index of the first key for which `allows` says no.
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

    /// The first and the last key and the step, for clients that know one run of keys: the runs at the beginning.
    #[must_use]
    pub fn one_run(self) -> (u16, i16, u16) {
        let runs = self.specs.iter().map_while(|spec| match spec.place {
            Place::Run { first, last, step } => Some((first, last, step)),
            Place::Chosen { shown: Shown::At(at), .. } => Some((at, at as i16, 1)),
            Place::Counted { .. }
            | Place::Pairs { .. }
            | Place::Searched(_)
            | Place::Chosen { .. }
            | Place::Hidden => None,
        });
        runs.reduce(|all, next| (all.0, next.1, all.2)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::framework::Flags;
    use crate::commands::table;
    use crate::key::Span;

    /// The keys of a command line with what happens to them, as `key:RO,access`.
    fn uses(line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let mut at = 0;
        let spans: Vec<Span> = words
            .iter()
            .map(|word| {
                at += word.len() as u32;
                Span { at: at - word.len() as u32, len: word.len() as u32 }
            })
            .collect();
        let bytes = words.concat();
        let args = Args::new(bytes.as_bytes(), &spans, &[]);
        let keys = table().command(words[0].as_bytes()).expect("a command").spec.keys;
        let mut found = Vec::new();
        keys.find(args, &mut found);
        let uses = keys.uses(args);
        assert!(found.iter().eq(uses.iter().map(|(at, _)| at)), "{line}: one source");
        let shown = |(at, usage): &(u32, KeyUse)| {
            format!("{}:{}", words[*at as usize], usage.words().collect::<Vec<_>>().join(","))
        };
        uses.iter().map(shown).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_key_is_told_with_what_happens_to_it() {
        assert_eq!(uses("copy a b"), "a:RO,access b:OW,update");
        assert_eq!(uses("mset a 1 b 2"), "a:OW,update b:OW,update");
        assert_eq!(uses("blpop a b 0"), "a:RW,access,delete b:RW,access,delete");
        assert_eq!(uses("bitop and to a b"), "to:OW,update a:RO,access b:RO,access");
        assert_eq!(uses("zunionstore to 2 a b weights 1 2"), "to:OW,update a:RO,access b:RO,access");
        assert_eq!(uses("sort a by b* limit 0 1 store to"), "a:RO,access to:OW,update");
    }

    #[test]
    fn options_decide_whether_a_key_is_read_or_only_written() {
        assert_eq!(uses("set a 1 ex 5"), "a:OW,update");
        assert_eq!(uses("set a get"), "a:OW,update");
        assert_eq!(uses("set a 1 nx get"), "a:RW,access,update");
        assert_eq!(uses("bitfield a get u8 0"), "a:RO,access");
        assert_eq!(uses("bitfield a get u8 0 set u8 0 1"), "a:RW,access,update");
    }

    #[test]
    fn a_row_says_that_it_writes_if_and_only_if_it_changes_a_key() {
        for row in table().all().iter().filter(|row| row.spec.keys.any()) {
            let reads = |spec: &KeySpec| spec.usage.words().any(|word| word == "RO");
            let only_reads = row.spec.keys.specs().iter().all(reads);
            // Redis says that XREADGROUP only reads its keys.
            let only_reads = only_reads && row.spec.name != "xreadgroup";
            // A script is no write itself: the commands that it calls are.
            let flags = row.spec.flags;
            let writes = flags.contains(Flags::WRITE)
                || (flags.contains(Flags::SCRIPT) && !flags.contains(Flags::READONLY));
            assert_eq!(only_reads, !writes, "{}", row.spec.full_name());
        }
    }

    #[test]
    fn what_migrate_moves_stands_alone_or_behind_the_word_that_is_no_password() {
        let taken = |keys: &str| {
            keys.split_whitespace().map(|key| format!("{key}:RW,access,delete")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(uses("migrate host 1 a 0 5 copy auth keys"), taken("a"));
        assert_eq!(uses("migrate host 1  0 5 auth keys auth2 keys keys keys a b"), taken("a b"));
        assert_eq!(uses("migrate host 1 a 0 5 keys b"), "", "refused by the command itself");
    }

    #[test]
    fn a_count_of_keys_that_cannot_be_leaves_none() {
        for count in ["0", "-1", "3", "x", "99999999999999999999"] {
            assert_eq!(uses(&format!("zunionstore to {count} a b")), "", "{count}");
        }
    }
}
