//! Generates the load's commands by filling a key's digits into a template. Pure and cheap (a copy and twelve
//! divisions), so that one thread can keep a server busy.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A single-key command that the load generator can send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandKind {
    /// SET key value
    Set,
    /// GET key
    Get,
    /// INCR key
    Incr,
    /// HSET key field value, on an existing field
    Hset,
    /// HGET key field
    Hget,
    /// LPUSH key value
    Lpush,
    /// LPOP key
    Lpop,
    /// SADD key member, one of several integers
    Sadd,
    /// ZADD key score member, changing the score of an existing member
    Zadd,
    /// EVALSHA of [`LIMITER`], with one key and one argument
    Evalsha,
    /// PUBLISH channel message
    Publish,
}

/// A small script, typical of rate limiters.
pub(crate) const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return n";
/// The SHA-1 of `LIMITER`.
pub(crate) const LIMITER_SHA: &str = "48c498783e0713464295b58efbb06f20970fe481";

impl CommandKind {
    /// As in Redis.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Get => "GET",
            Self::Incr => "INCR",
            Self::Hset => "HSET",
            Self::Hget => "HGET",
            Self::Lpush => "LPUSH",
            Self::Lpop => "LPOP",
            Self::Sadd => "SADD",
            Self::Zadd => "ZADD",
            Self::Evalsha => "EVALSHA",
            Self::Publish => "PUBLISH",
        }
    }

    /// The words before the key.
    fn head(self) -> String {
        if self == Self::Evalsha { format!("EVALSHA {LIMITER_SHA} 1") } else { self.name().to_owned() }
    }

    /// The first four letters of the keys that it is for.
    pub(crate) fn letters(self) -> &'static str {
        match self {
            Self::Set | Self::Get => "key:",
            Self::Incr | Self::Evalsha => "ctr:",
            Self::Publish => "chn:",
            Self::Hset | Self::Hget => Shape::Hash.letters(),
            Self::Lpush | Self::Lpop => Shape::List.letters(),
            Self::Sadd => Shape::Integers.letters(),
            Self::Zadd => Shape::Zset.letters(),
        }
    }

    /// What follows the key, in lines that take turns.
    fn lines(self, value: &str) -> Vec<Vec<String>> {
        match self {
            Self::Get | Self::Incr | Self::Lpop => vec![vec![]],
            Self::Set | Self::Lpush | Self::Publish => vec![vec![value.into()]],
            Self::Evalsha => vec![vec!["3600000".into()]],
            Self::Hset => (0..5).map(|i| vec![field(i), value.into()]).collect(),
            Self::Hget => (0..5).map(|i| vec![field(i)]).collect(),
            Self::Sadd => (0..16).map(|i| vec![integer(i)]).collect(),
            Self::Zadd => (0..16).map(|i| vec![score(i * 7), member(i % 5)]).collect(),
        }
    }
}

/// The type of a small collection of five elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A hash with 6-byte fields.
    Hash,
    /// A list.
    List,
    /// A set of six-digit integers.
    Integers,
    /// A sorted set with 8-byte members.
    Zset,
}

impl Shape {
    pub(crate) const ALL: [Self; 4] = [Self::Hash, Self::List, Self::Integers, Self::Zset];

    /// For a report.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Hash => "hashes",
            Self::List => "lists",
            Self::Integers => "sets of integers",
            Self::Zset => "sorted sets",
        }
    }

    fn letters(self) -> &'static str {
        match self {
            Self::Hash => "hsh:",
            Self::List => "lst:",
            Self::Integers => "set:",
            Self::Zset => "zst:",
        }
    }

    /// Commands that make one of each key.
    pub(crate) fn making(self, keys: Keys, value_bytes: usize) -> Commands {
        let value = value(value_bytes);
        let (verb, elements): (_, Vec<String>) = match self {
            Self::Hash => ("HSET", (0..5).flat_map(|i| [field(i), value.clone()]).collect()),
            Self::List => ("RPUSH", vec![value; 5]),
            Self::Integers => ("SADD", (0..5).map(integer).collect()),
            Self::Zset => ("ZADD", (0..5).flat_map(|i| [score(i), member(i)]).collect()),
        };
        Commands { templates: vec![Template::new(verb, self.letters(), &elements)], turn: 0, keys }
    }
}

fn field(i: usize) -> String {
    format!("field{i}")
}

fn member(i: usize) -> String {
    format!("member{i:02}")
}

fn integer(i: usize) -> String {
    (100_000 + 7919 * i).to_string()
}

fn score(i: usize) -> String {
    (13 * i * i % 1000).to_string()
}

fn value(bytes: usize) -> String {
    (0..bytes).map(|at| char::from(b'a' + (at % 26) as u8)).collect()
}

/// How the next key is chosen.
#[derive(Debug, Clone)]
pub(crate) enum Keys {
    /// Uniformly at random among this many keys.
    Random(u64, SmallRng),
    /// Sequentially, starting at this number.
    Sequence(u64),
}

impl Keys {
    /// Random keys, the same ones for the same seed.
    pub(crate) fn random(count: u64, seed: u64) -> Self {
        Self::Random(count.max(1), SmallRng::seed_from_u64(seed))
    }

    fn next(&mut self) -> u64 {
        match self {
            Self::Random(count, rng) => rng.random_range(0..*count),
            Self::Sequence(next) => {
                *next += 1;
                *next - 1
            }
        }
    }
}

struct Template {
    bytes: Vec<u8>,
    digits_at: Vec<usize>,
}

/// Number of digits after a key's four-character prefix. Keys are 16 bytes, such as `key:000000123456`.
const DIGITS: usize = 12;

impl Template {
    /// `head key rest ...`
    fn new(head: &str, letters: &str, rest: &[String]) -> Self {
        let mut bytes = format!("*{}\r\n", head.split(' ').count() + 1 + rest.len());
        for word in head.split(' ') {
            bytes.push_str(&format!("${}\r\n{word}\r\n", word.len()));
        }
        bytes.push_str(&format!("${}\r\n{letters}", letters.len() + DIGITS));
        let digits_at = bytes.len();
        bytes.push_str(&"0".repeat(DIGITS));
        bytes.push_str("\r\n");
        for word in rest {
            bytes.push_str(&format!("${}\r\n{word}\r\n", word.len()));
        }
        Self { bytes: bytes.into_bytes(), digits_at: vec![digits_at] }
    }

    /// See [`Commands::like`].
    fn like(line: &str) -> Self {
        Self::of_words(&Vec::from_iter(line.split(' ').map(String::from)))
    }

    fn of_words(words: &[String]) -> Self {
        let (mut bytes, mut digits_at) = (format!("*{}\r\n", words.len()), Vec::new());
        for word in words.iter().map(|word| word.replace("<key>", "key:<number>")) {
            let filled = word.replace("<number>", &"0".repeat(DIGITS));
            bytes.push_str(&format!("${}\r\n", filled.len()));
            digits_at.extend(word.find("<number>").map(|at| bytes.len() + at));
            bytes.push_str(&format!("{filled}\r\n"));
        }
        Self { bytes: bytes.into_bytes(), digits_at }
    }
}

/// An endless stream of commands that cycles through several templates, on keys of one kind.
pub(crate) struct Commands {
    templates: Vec<Template>,
    turn: usize,
    keys: Keys,
}

impl Commands {
    /// `letters` are the first four of every key.
    pub(crate) fn new(verbs: &[CommandKind], letters: &str, keys: Keys, value_bytes: usize) -> Self {
        let value = value(value_bytes);
        let of = |verb: &CommandKind| {
            let lines = verb.lines(&value).into_iter();
            lines.map(|rest| Template::new(&verb.head(), letters, &rest)).collect::<Vec<_>>()
        };
        let templates = verbs.iter().flat_map(of).collect();
        Self { templates, turn: 0, keys }
    }

    /// Commands from a pattern: `<key>` is the next key and `<number>` its digits, `<value>` a value, and
    /// `<n>` counts from 0 to 60.
    pub(crate) fn like(pattern: &str, keys: Keys, value_bytes: usize) -> Self {
        let line = pattern.replace("<value>", &value(value_bytes));
        let variants = if line.contains("<n>") { 61 } else { 1 };
        let templates = (0..variants).map(|n| Template::like(&line.replace("<n>", &n.to_string()))).collect();
        Self { templates, turn: 0, keys }
    }

    /// Cycles through `commands`, whose words may contain spaces, `<key>` and `<number>`.
    pub(crate) fn of_words(commands: &[Vec<String>], keys: Keys) -> Self {
        Self { templates: commands.iter().map(|words| Template::of_words(words)).collect(), turn: 0, keys }
    }

    /// The same commands, with this one behind each.
    pub(crate) fn each_followed_by(self, line: &str) -> Self {
        let templates = self.templates.into_iter().flat_map(|first| [first, Template::like(line)]).collect();
        Self { templates, ..self }
    }

    /// Appends the next command.
    pub(crate) fn append(&mut self, out: &mut Vec<u8>) {
        let template = &self.templates[self.turn];
        self.turn = if self.turn + 1 == self.templates.len() { 0 } else { self.turn + 1 };
        let (start, number) = (out.len(), self.keys.next());
        out.extend_from_slice(&template.bytes);
        for begin in &template.digits_at {
            let mut key = number;
            for digit in out[start + begin..][..DIGITS].iter_mut().rev() {
                if key == 0 {
                    break;
                }
                *digit = b'0' + (key % 10) as u8;
                key /= 10;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_written_as_clients_write_them() {
        let mut commands =
            Commands::new(&[CommandKind::Set, CommandKind::Get], "key:", Keys::Sequence(99), 3);
        let mut out = Vec::new();
        commands.append(&mut out);
        commands.append(&mut out);
        let want = "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000099\r\n$3\r\nabc\r\n*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000100\r\n";
        assert_eq!(String::from_utf8(out).unwrap(), want);
    }

    #[test]
    fn a_collection_is_made_by_one_command_with_five_elements() {
        let mut out = Vec::new();
        Shape::Zset.making(Keys::Sequence(3), 32).append(&mut out);
        let text = String::from_utf8(out).unwrap();
        assert!(
            text.starts_with("*12\r\n$4\r\nZADD\r\n$16\r\nzst:000000000003\r\n$1\r\n0\r\n$8\r\nmember00\r\n")
        );
    }

    #[test]
    fn random_keys_stay_below_their_count_and_repeat_with_their_seed() {
        let draw = |seed| {
            let mut keys = Keys::random(10, seed);
            (0..100).map(|_| keys.next()).collect::<Vec<_>>()
        };
        assert!(draw(1).iter().all(|&key| key < 10));
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
    }
}
