//! The ACL categories of a command. Most follow from its flags and its group; a row names what Redis decides otherwise.

use super::table::{Flags, Group, Spec};

bitflags::bitflags! {
    /// A set of categories.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Categories: u32 {
        /// About keys, whatever their type.
        const KEYSPACE = 1;
        /// `@read`
        const READ = 1 << 1;
        /// `@write`
        const WRITE = 1 << 2;
        /// About sets.
        const SET = 1 << 3;
        /// About sorted sets.
        const SORTED_SET = 1 << 4;
        /// About lists.
        const LIST = 1 << 5;
        /// `@hash`
        const HASH = 1 << 6;
        /// `@string`
        const STRING = 1 << 7;
        /// `@bitmap`
        const BITMAP = 1 << 8;
        /// `@hyperloglog`
        const HYPERLOGLOG = 1 << 9;
        /// `@geo`
        const GEO = 1 << 10;
        /// `@stream`
        const STREAM = 1 << 11;
        /// `@pubsub`
        const PUBSUB = 1 << 12;
        /// For operators.
        const ADMIN = 1 << 13;
        /// `@fast`
        const FAST = 1 << 14;
        /// `@slow`
        const SLOW = 1 << 15;
        /// `@blocking`
        const BLOCKING = 1 << 16;
        /// To be given to few: it can stop others, or tells a lot.
        const DANGEROUS = 1 << 17;
        /// About the connection, or for client libraries.
        const CONNECTION = 1 << 18;
        /// `@transaction`
        const TRANSACTION = 1 << 19;
        /// `@scripting`
        const SCRIPTING = 1 << 20;
        /// `@array`
        const ARRAY = 1 << 21;
    }
}

impl Categories {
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

    /// The names of those in this set.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Self::ALL.iter().filter(move |(category, _)| self.contains(*category)).map(|(_, name)| *name)
    }

    /// Those of a command.
    #[must_use]
    pub fn of(spec: &Spec) -> Self {
        let flags = spec.flags;
        let speed = if flags.contains(Flags::FAST) { Self::FAST } else { Self::SLOW };
        let scripting = matches!(spec.group, Group::Scripting);
        let by_flags = [
            (flags.contains(Flags::READONLY) && !scripting, Self::READ),
            (flags.contains(Flags::WRITE), Self::WRITE),
            (flags.contains(Flags::ADMIN), Self::ADMIN | Self::DANGEROUS),
            (flags.contains(Flags::PUBSUB), Self::PUBSUB),
            (flags.contains(Flags::BLOCKING), Self::BLOCKING),
        ];
        let own = spec.categories.unwrap_or_else(|| Self::of_group(spec));
        by_flags.into_iter().filter(|(is, _)| *is).fold(own | speed, |all, (_, more)| all | more)
    }

    /// Those of its group. A container has none, as it does nothing itself.
    fn of_group(spec: &Spec) -> Self {
        if !spec.subcommands.is_empty() && !spec.runs_alone(1) {
            return Self::empty();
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
            Group::Server | Group::Cluster => Self::empty(),
        }
    }
}
