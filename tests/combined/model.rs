//! The model: which keys exist, and the commands that write and check each of them.

use crate::documents::{self, Format, HASH_DIMENSIONS};
use crate::registered::{RECIPES, Recipe};
use capstan_node_datatype::Samples;
use capstan_proto::slot::Slot;
use capstan_tests::wire::Value;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;

/// Size of an element of a collection, in bytes.
const ELEMENT_BYTES: usize = 450;
/// The duration of a bucket of a rule, in milliseconds.
pub(crate) const BUCKET_MS: u32 = 3;
pub(crate) const COMPRESSIBLE_BYTES: usize = 8 << 10;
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
    /// Returns the key's slot in a sharded cluster.
    pub(crate) fn slot(&self) -> u16 {
        Slot::home_of(self.database).unwrap_or_else(|| Slot::of_key(self.name.as_bytes())).number()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    String,
    Hash,
    List,
    /// A set whose members expire.
    Set,
    Document(Format),
    Registered(&'static Recipe),
    /// A time series with a rule. `version` is its number of samples, each of which has its number as time and value.
    RuleSource,
    /// The destination of that rule, which has the same `version`.
    RuleSums,
}

/// A value and its expiry time, both derived from `version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    kind: Kind,
    version: u32,
    bytes: usize,
    expires: bool,
    /// Only the operator writes and checks this.
    pub(crate) is_protected: bool,
}

pub(crate) fn command(words: &[&str]) -> Command {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Returns the numbers and strings of a reply, at any depth.
fn texts_of(value: &Value) -> Vec<String> {
    match value.items() {
        Some(items) => items.iter().flat_map(texts_of).collect(),
        None => Vec::from_iter(value.integer().map(|it| it.to_string()).or_else(|| value.text())),
    }
}

impl Entry {
    /// Draws a small value of any type.
    pub(crate) fn small(random: &mut SmallRng) -> Self {
        let kind = match random.random_range(0..20) {
            0 => Kind::Registered(&RECIPES[random.random_range(0..RECIPES.len())]),
            1 | 2 => Kind::Document(Format::Json),
            _ => return Self::built_in(random),
        };
        Self { kind, ..Self::plain(random) }
    }

    /// Like [`Self::small`], but may also draw a set with expiring members, and may protect the key from eviction.
    pub(crate) fn small_or_newer(random: &mut SmallRng) -> Self {
        let small = Self::small(random);
        let kind = if random.random_bool(0.1) { Kind::Set } else { small.kind };
        Self { kind, is_protected: random.random_bool(0.3), ..small }
    }

    /// Draws a small value that a Redis without modules can store.
    pub(crate) fn built_in(random: &mut SmallRng) -> Self {
        let plain = Self::plain(random);
        if random.random_bool(0.3) { Self { kind: Kind::Document(Format::Hash), ..plain } } else { plain }
    }

    /// Draws a value of about a kilobyte that has no indexed field.
    fn plain(random: &mut SmallRng) -> Self {
        let kind = [Kind::String, Kind::String, Kind::Hash, Kind::List][random.random_range(0..4)];
        Self {
            kind,
            version: random.random(),
            bytes: 2 * ELEMENT_BYTES,
            expires: random.random_bool(0.6),
            is_protected: false,
        }
    }

    /// Draws a value that is large enough to be copied in parts and freed in the background.
    pub(crate) fn large(random: &mut SmallRng) -> Self {
        Self { bytes: random.random_range(300..900) * ELEMENT_BYTES, ..Self::plain(random) }
    }

    /// Draws a string that `value-compression` shrinks to almost nothing.
    pub(crate) fn compressible(random: &mut SmallRng) -> Self {
        Self { kind: Kind::String, bytes: COMPRESSIBLE_BYTES, ..Self::plain(random) }
    }

    /// Returns the source and the destination of a rule after `samples` samples.
    pub(crate) fn rule_pair(samples: u32) -> [Self; 2] {
        [Kind::RuleSource, Kind::RuleSums].map(|kind| Self {
            kind,
            version: samples,
            bytes: 0,
            expires: false,
            is_protected: false,
        })
    }

    /// Returns the number of samples in the source, if the entry is either end of a rule.
    pub(crate) fn rule_samples(&self) -> Option<u32> {
        matches!(self.kind, Kind::RuleSource | Kind::RuleSums).then_some(self.version)
    }

    /// Returns an upper estimate of the memory that the key and its index entries take, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        match self.kind {
            Kind::String | Kind::Hash | Kind::List | Kind::Set => self.bytes + self.bytes / 4 + 100,
            Kind::Document(Format::Hash) => 2600,
            Kind::Document(Format::Json) => 700,
            Kind::Registered(_) | Kind::RuleSource | Kind::RuleSums => 1000,
        }
    }

    /// Returns the version of the value if it is a document of this format.
    pub(crate) fn document(&self, format: Format) -> Option<u32> {
        (self.kind == Kind::Document(format)).then_some(self.version)
    }

    /// Returns the words of a line of a [`Recipe`]. The number is small enough for every type's counters.
    fn fill_in(&self, line: &str, name: &str) -> Command {
        Samples::words(line, name, u64::from(self.version % 1_000_000) + 1)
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
            Kind::Document(Format::Hash) => vec![
                documents::text(self.version),
                documents::tag(self.version),
                documents::vector(self.version, HASH_DIMENSIONS),
            ],
            Kind::Document(Format::Json) => vec![documents::json(self.version)],
            Kind::Registered(recipe) => self.fill_in(recipe.reply, ""),
            Kind::RuleSource => {
                (0..self.version).flat_map(|time| [time; 2]).map(|it| it.to_string()).collect()
            }
            Kind::RuleSums => {
                let bucket = |start: u32| [start, (start..self.version.min(start + BUCKET_MS)).sum()];
                (0..self.version)
                    .step_by(BUCKET_MS as usize)
                    .flat_map(bucket)
                    .map(|it| it.to_string())
                    .collect()
            }
            // The deadline of its member, which is also the member's name.
            Kind::Set => vec![(EXPIRY_BASE_MS + u64::from(self.version)).to_string()],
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
        let write = |verb: &str, arguments: Vec<String>| vec![[command(&[verb, name]), arguments].concat()];
        let (mut commands, elements) = (vec![command(&["DEL", name])], self.elements());
        commands.extend(match self.kind {
            Kind::String => write("SET", elements),
            Kind::List => write("RPUSH", elements),
            Kind::Set => write("SADDEX", command(&["PXAT", &elements[0], "MEMBERS", "1", &elements[0]])),
            Kind::Hash => {
                write("HSET", elements.into_iter().flat_map(|it| [it[..4].to_owned(), it]).collect())
            }
            Kind::Document(Format::Hash) => {
                write("HSET", command(&["text", &elements[0], "tag", &elements[1], "vector", &elements[2]]))
            }
            Kind::Document(Format::Json) => write("JSON.SET", command(&["$", &elements[0]])),
            Kind::Registered(recipe) => recipe.writes.iter().map(|line| self.fill_in(line, name)).collect(),
            Kind::RuleSource | Kind::RuleSums => unreachable!("the two keys of a rule are written together"),
        });
        commands.extend(self.expiry_ms().map(|at| command(&["PEXPIREAT", name, &at.to_string()])));
        commands
    }

    /// Returns the commands whose replies [`Self::matches`] takes.
    pub(crate) fn reads(&self, name: &str) -> [Command; 2] {
        let value = match self.kind {
            Kind::String => command(&["MGET", name]),
            Kind::Hash => command(&["HVALS", name]),
            Kind::Set => command(&["SPEXPIRETIME", name, "MEMBERS", "1", &self.elements()[0]]),
            Kind::List => command(&["LRANGE", name, "0", "-1"]),
            Kind::Document(Format::Hash) => command(&["HMGET", name, "text", "tag", "vector"]),
            Kind::Document(Format::Json) => command(&["JSON.GET", name]),
            Kind::Registered(recipe) => self.fill_in(recipe.read, name),
            Kind::RuleSource | Kind::RuleSums => command(&["TS.RANGE", name, "-", "+", "LATEST"]),
        };
        [value, command(&["PEXPIRETIME", name])]
    }

    pub(crate) fn matches(&self, value: &Value, expiry: &Value) -> bool {
        let mut elements = texts_of(value);
        if self.kind == Kind::Hash {
            elements.sort();
        }
        let is_expected = |found: i64| match self.expiry_ms() {
            Some(at) => found == at as i64,
            None => found == -1,
        };
        elements == self.elements() && expiry.integer().is_some_and(is_expected)
    }
}
