//! What the node knows about a data type without looking at a value: its names, its numbers and its commands.

use crate::Level;
use crate::command::Command;
use crate::erased::Operations;
use std::fmt;
use std::ops::RangeInclusive;

/// The description of a registered data type.
pub struct Descriptor {
    /// The type's number in the log and in a packed entry. The built-in types have 0 to 5.
    pub number: u8,
    /// The op codes of the type's effects.
    pub ops: RangeInclusive<u8>,
    /// The lowest feature level at which a value of this type may exist.
    pub level: Level,
    /// The name that TYPE and SCAN use. For a module's type it has nine characters, and is part of the RDB
    /// form.
    pub name: &'static str,
    /// What a message calls several values, such as `arrays`.
    pub plural: &'static str,
    /// The reply to OBJECT ENCODING.
    pub encoding: &'static str,
    /// The heading of the type's commands in the manual. COMMAND DOCS shows it too, unless they are a module's.
    pub group: &'static str,
    /// The ACL category of the type's commands, with its `@`.
    pub category: &'static str,
    pub provider: Provider,
    /// Whether Valkey can load the type's RDB form, given the module.
    pub is_known_to_valkey: bool,
    pub commands: &'static [Command],
    pub samples: Samples,
    /// The type's [`crate::DataType`], from [`crate::erased::operations`].
    pub operations: &'static dyn Operations,
}

/// What provides the type in Redis. That decides its RDB form and the class of its keyspace events.
#[derive(Debug, Clone)]
pub enum Provider {
    /// The server itself.
    Server {
        /// The type byte in the RDB format.
        form: u8,
        /// The first RDB version that has `form`.
        rdb_version: u16,
        /// The letter of the type's events in `notify-keyspace-events`.
        event_letter: char,
    },
    Module {
        module: Module,
        /// The encoding version that Capstan writes, unless [`crate::DataType::rdb_version`] gives another.
        writes: u16,
        /// The encoding versions that Capstan reads.
        reads: RangeInclusive<u16>,
    },
}

/// A module of Redis, as MODULE LIST shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Module {
    pub name: &'static str,
    /// The version, such as 80800 for 8.8.0.
    pub version: u32,
}

/// Command lines from which the conformance tests build values of a type. In them, and in the examples of a
/// [`Command`], `<key>` stands for a key and `<n>` for a number that differs in each call.
#[derive(Debug, Clone, Copy)]
pub struct Samples {
    /// The commands that create a small value. The examples expect one at `<key>` and one at `<key>:other`.
    pub create: &'static [&'static str],
    /// The commands that create the value to which `grow` adds.
    pub create_large: &'static [&'static str],
    /// A command that adds to the value. Some thousand calls make it large enough to be copied in parts, if
    /// the type has such values.
    pub grow: &'static str,
}

impl Samples {
    /// Returns the words of `line`, with its placeholders filled in.
    #[must_use]
    pub fn words(line: &str, key: &str, number: u64) -> Vec<String> {
        let fill = |word: &str| word.replace("<n>", &number.to_string()).replace("<key>", key);
        line.split_whitespace().map(fill).collect()
    }
}

impl Descriptor {
    /// Returns the module that provides the type in Redis, if any.
    #[must_use]
    pub const fn module(&self) -> Option<Module> {
        match self.provider {
            Provider::Server { .. } => None,
            Provider::Module { module, .. } => Some(module),
        }
    }

    /// Returns the letter of the type's events in `notify-keyspace-events`.
    #[must_use]
    pub const fn event_letter(&self) -> char {
        match self.provider {
            Provider::Server { event_letter, .. } => event_letter,
            Provider::Module { .. } => 'd',
        }
    }
}

impl PartialEq for Descriptor {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Descriptor {}

impl fmt::Debug for Descriptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
