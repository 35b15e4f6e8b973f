//! The ACL categories of a command. Most are derived from its flags and its group. A command's row lists them
//! explicitly where Redis deviates.

use super::table::{Flags, Group, Spec};
use capstan_node_datatype::Descriptor;
use capstan_node_store::registered::TYPES;

bitflags::bitflags! {
    /// A set of ACL categories.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Categories: u64 {
        /// Commands that work on keys of any type.
        const KEYSPACE = 1;
        const READ = 1 << 1;
        const WRITE = 1 << 2;
        const SET = 1 << 3;
        const SORTED_SET = 1 << 4;
        const LIST = 1 << 5;
        const HASH = 1 << 6;
        const STRING = 1 << 7;
        const BITMAP = 1 << 8;
        const HYPERLOGLOG = 1 << 9;
        const GEO = 1 << 10;
        const STREAM = 1 << 11;
        const PUBSUB = 1 << 12;
        const ADMIN = 1 << 13;
        const FAST = 1 << 14;
        const SLOW = 1 << 15;
        const BLOCKING = 1 << 16;
        /// Commands that can disrupt other clients or expose sensitive information.
        const DANGEROUS = 1 << 17;
        /// Commands that affect the connection, or that client libraries need.
        const CONNECTION = 1 << 18;
        const TRANSACTION = 1 << 19;
        const SCRIPTING = 1 << 20;
        const SEARCH = 1 << 21;
    }
}

impl Categories {
    /// The categories of the built-in commands, with their names, in Redis' order and spelling.
    const BUILT_IN: [(Self, &'static str); 22] = [
        (Self::KEYSPACE, "@keyspace"),
        (Self::READ, "@read"),
        (Self::WRITE, "@write"),
        (Self::SET, "@set"),
        (Self::SORTED_SET, "@sortedset"),
        (Self::LIST, "@list"),
        (Self::HASH, "@hash"),
        (Self::STRING, "@string"),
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
        (Self::SEARCH, "@search"),
    ];

    /// Iterates over all categories with their names. Those of the registered types follow `@string`.
    pub fn known() -> impl Iterator<Item = (Self, &'static str)> + Clone {
        let registered = TYPES.iter().map(|data_type| (Self::of_type(data_type), data_type.category));
        let registered = registered.filter(|(category, _)| !Self::all().contains(*category));
        let (up_to_string, rest) = Self::BUILT_IN.split_at(Self::STRING.bits().ilog2() as usize + 1);
        up_to_string.iter().copied().chain(registered).chain(rest.iter().copied())
    }

    /// Returns the built-in category that `data_type` names, or else one of its own.
    fn of_type(data_type: &Descriptor) -> Self {
        let own = Self::from_bits_retain(1 << (Self::BUILT_IN.len() + usize::from(data_type.number)));
        let built_in = Self::BUILT_IN.iter().find(|(_, name)| *name == data_type.category);
        built_in.map_or(own, |(category, _)| *category)
    }

    /// Returns the names of the categories in this set.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Self::known().filter(move |(category, _)| self.contains(*category)).map(|(_, name)| name)
    }

    /// Returns the categories of the command `spec`.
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

    /// Returns the categories implied by the command's group. A command that cannot run without a subcommand,
    /// such as CLIENT, has none.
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
            Group::Registered(data_type) => Self::of_type(data_type),
            Group::Bitmap => Self::BITMAP,
            Group::Search => Self::SEARCH,
            Group::Server | Group::Cluster => Self::empty(),
        }
    }
}

#[test]
fn every_category_is_known_once() {
    let names = Vec::from_iter(Categories::known().map(|(_, name)| name));
    let distinct = std::collections::BTreeSet::from_iter(names.iter().copied());
    assert_eq!(distinct.len(), names.len());
    assert!(TYPES.iter().all(|data_type| distinct.contains(data_type.category)));
}
