//! The ACL categories of a command. Most follow from its flags and its group; a row names what Redis decides otherwise.

use super::table::{Flags, Group, Spec};

/// A set of categories.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Categories(u32);

impl Categories {
    /// No category.
    pub const NONE: Self = Self(0);
    /// About keys, whatever their type.
    pub const KEYSPACE: Self = Self(1);
    const READ: Self = Self(1 << 1);
    const WRITE: Self = Self(1 << 2);
    /// About sets.
    pub const SET: Self = Self(1 << 3);
    /// About sorted sets.
    pub const SORTED_SET: Self = Self(1 << 4);
    /// About lists.
    pub const LIST: Self = Self(1 << 5);
    const HASH: Self = Self(1 << 6);
    const STRING: Self = Self(1 << 7);
    const BITMAP: Self = Self(1 << 8);
    const HYPERLOGLOG: Self = Self(1 << 9);
    const GEO: Self = Self(1 << 10);
    const STREAM: Self = Self(1 << 11);
    const PUBSUB: Self = Self(1 << 12);
    /// For operators.
    pub const ADMIN: Self = Self(1 << 13);
    const FAST: Self = Self(1 << 14);
    const SLOW: Self = Self(1 << 15);
    const BLOCKING: Self = Self(1 << 16);
    /// To be given to few: it can stop others, or tells a lot.
    pub const DANGEROUS: Self = Self(1 << 17);
    /// About the connection, or for client libraries.
    pub const CONNECTION: Self = Self(1 << 18);
    const TRANSACTION: Self = Self(1 << 19);
    const SCRIPTING: Self = Self(1 << 20);
    const ARRAY: Self = Self(1 << 21);

    /// All, in the order and the spelling of Redis.
    pub const ALL: [(Self, &'static str); 22] = [
        (Self::KEYSPACE, "@keyspace"),
        (Self::READ, "@read"),
        (Self::WRITE, "@write"),
        (Self::SET, "@set"),
        (Self::SORTED_SET, "@sortedset"),
        (Self::LIST, "@list"),
        (Self::HASH, "@hash"),
        (Self::STRING, "@string"),
        (Self::ARRAY, "@array"),
        (Self::BITMAP, "@bitmap"),
        (Self::HYPERLOGLOG, "@hyperloglog"),
        (Self::GEO, "@geo"),
        (Self::STREAM, "@stream"),
        (Self::PUBSUB, "@pubsub"),
        (Self::ADMIN, "@admin"),
        (Self::FAST, "@fast"),
        (Self::SLOW, "@slow"),
        (Self::BLOCKING, "@blocking"),
        (Self::DANGEROUS, "@dangerous"),
        (Self::CONNECTION, "@connection"),
        (Self::TRANSACTION, "@transaction"),
        (Self::SCRIPTING, "@scripting"),
    ];

    /// Both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether any of these categories is in this set.
    #[must_use]
    pub const fn has(self, any: Self) -> bool {
        self.0 & any.0 != 0
    }

    /// The names of those in this set.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Self::ALL.iter().filter(move |(category, _)| self.has(*category)).map(|(_, name)| *name)
    }

    /// Those of a command.
    #[must_use]
    pub fn of(spec: &Spec) -> Self {
        let flags = spec.flags;
        let speed = if flags.has(Flags::FAST) { Self::FAST } else { Self::SLOW };
        let scripting = matches!(spec.group, Group::Scripting);
        let by_flags = [
            (flags.has(Flags::READONLY) && !scripting, Self::READ),
            (flags.has(Flags::WRITE), Self::WRITE),
            (flags.has(Flags::ADMIN), Self::ADMIN.and(Self::DANGEROUS)),
            (flags.has(Flags::PUBSUB), Self::PUBSUB),
            (flags.has(Flags::BLOCKING), Self::BLOCKING),
        ];
        let own = spec.categories.unwrap_or_else(|| Self::of_group(spec));
        by_flags.into_iter().filter(|(is, _)| *is).fold(own.and(speed), |all, (_, more)| all.and(more))
    }

    /// Those of its group. A container has none, as it does nothing itself.
    fn of_group(spec: &Spec) -> Self {
        if !spec.subcommands.is_empty() && !spec.runs_alone(1) {
            return Self::NONE;
        }
        match spec.group {
            Group::Generic => Self::KEYSPACE,
            Group::String => Self::STRING,
            Group::List => Self::LIST,
            Group::Set => Self::SET,
            Group::SortedSet => Self::SORTED_SET,
            Group::Hash => Self::HASH,
            Group::Pubsub => Self::PUBSUB,
            Group::Transactions => Self::TRANSACTION,
            Group::Connection => Self::CONNECTION,
            Group::Scripting => Self::SCRIPTING,
            Group::Hyperloglog => Self::HYPERLOGLOG,
            Group::Geo => Self::GEO,
            Group::Stream => Self::STREAM,
            Group::Array => Self::ARRAY,
            Group::Bitmap => Self::BITMAP,
            Group::Server | Group::Cluster => Self::NONE,
        }
    }
}
