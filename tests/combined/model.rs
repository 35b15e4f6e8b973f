//! The model: which keys exist, and the commands that write and check each of them.

use capstan_proto::slot::Slot;
use capstan_tests::wire::Value;
use rand::Rng;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;

/// Size of an element of a collection, in bytes.
const ELEMENT_BYTES: usize = 450;
/// The earliest expiry time, in Unix milliseconds. No key of the model expires during a run.
const EXPIRY_BASE_MS: u64 = 9_000_000_000_000;

pub(crate) type Command = Vec<String>;
pub(crate) type Model = BTreeMap<Key, Entry>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) database: u8,
    pub(crate) name: String,
}

impl Key {
    pub(crate) fn slot(&self) -> u16 {
        Slot::of_key(self.name.as_bytes()).number()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    String,
    Hash,
    List,
}

/// A value and its expiry time, both derived from `version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    kind: Kind,
    version: u32,
    bytes: usize,
    expires: bool,
}

pub(crate) fn command(words: &[&str]) -> Command {
    words.iter().map(|word| (*word).to_owned()).collect()
}

impl Entry {
    /// Draws a value of about a kilobyte.
    pub(crate) fn small(random: &mut SmallRng) -> Self {
        let kind = [Kind::String, Kind::String, Kind::Hash, Kind::List][random.gen_range(0..4)];
        Self { kind, version: random.r#gen(), bytes: 2 * ELEMENT_BYTES, expires: random.gen_bool(0.6) }
    }

    /// Draws a value that is large enough to be copied in parts and freed in the background.
    pub(crate) fn large(random: &mut SmallRng) -> Self {
        Self { bytes: random.gen_range(300..900) * ELEMENT_BYTES, ..Self::small(random) }
    }

    /// Returns an upper estimate of the memory that the key takes, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + self.bytes / 4 + 100
    }

    /// Returns the elements in the order in which they are written.
    fn elements(&self) -> Vec<String> {
        let element = |index: usize, bytes: usize| {
            let start = format!("{index:04}-{}-", self.version);
            let padding = "x".repeat(bytes - start.len());
            start + &padding
        };
        match self.kind {
            Kind::String => vec![element(0, self.bytes)],
            Kind::Hash | Kind::List => {
                (0..self.bytes / ELEMENT_BYTES).map(|index| element(index, ELEMENT_BYTES)).collect()
            }
        }
    }

    fn expiry_ms(&self) -> Option<u64> {
        self.expires.then(|| EXPIRY_BASE_MS + u64::from(self.version))
    }

    /// Returns the commands that replace whatever `name` holds with this entry.
    pub(crate) fn writes(&self, name: &str) -> Vec<Command> {
        let (verb, arguments) = match self.kind {
            Kind::String => ("SET", self.elements()),
            Kind::List => ("RPUSH", self.elements()),
            Kind::Hash => {
                ("HSET", self.elements().into_iter().flat_map(|it| [it[..4].to_owned(), it]).collect())
            }
        };
        let mut commands = vec![command(&["DEL", name]), [command(&[verb, name]), arguments].concat()];
        commands.extend(self.expiry_ms().map(|at| command(&["PEXPIREAT", name, &at.to_string()])));
        commands
    }

    /// Returns the commands whose replies [`Self::matches`] takes.
    pub(crate) fn reads(&self, name: &str) -> [Command; 2] {
        let value = match self.kind {
            Kind::String => command(&["MGET", name]),
            Kind::Hash => command(&["HVALS", name]),
            Kind::List => command(&["LRANGE", name, "0", "-1"]),
        };
        [value, command(&["PEXPIRETIME", name])]
    }

    pub(crate) fn matches(&self, value: &Value, expiry: &Value) -> bool {
        let mut elements: Vec<String> =
            value.items().unwrap_or_default().iter().filter_map(Value::text).collect();
        if self.kind == Kind::Hash {
            elements.sort();
        }
        elements == self.elements() && expiry.integer() == Some(self.expiry_ms().map_or(-1, |at| at as i64))
    }
}
