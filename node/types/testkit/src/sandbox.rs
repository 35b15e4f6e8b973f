//! A keyspace in memory that runs the commands of one type.

use crate::{OwnedChange, OwnedValue};
use capstan_base::slot::Slot;
use capstan_node_datatype::command::{
    AnyEdit, Args, Context, Data, EditBody, Flags, IfMissing, Keyspace, Node, Outcome,
};
use capstan_node_datatype::erased::{AnyChange, AnyValue};
use capstan_node_datatype::resp::key::{Key, KeyAt, Span};
use capstan_node_datatype::resp::{Error, Reply, Resp, inline};
use capstan_node_datatype::{Descriptor, Done, Level, Samples};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

/// A logged change to a key. `None` deletes the key.
pub type LogEntry = (Vec<u8>, Option<OwnedChange>);

type Values = BTreeMap<Vec<u8>, Option<OwnedValue>>;

/// Runs the commands of one type.
#[derive(Debug)]
pub struct Sandbox {
    data_type: &'static Descriptor,
    pub resp: Resp,
    /// Whether each command is followed by a comparison with a replica, which reads the whole value.
    pub checks_replica: bool,
    /// The size to which [`Node::room`] lets a value grow, in bytes.
    pub memory_bytes_max: usize,
    rng: SmallRng,
    keys: SandboxKeys,
    replica: Values,
}

#[derive(Debug, Default)]
struct SandboxKeys {
    values: Values,
    /// The keys that hold a value of a built-in type.
    strings: BTreeSet<Vec<u8>>,
    log: Vec<LogEntry>,
    events: Vec<&'static str>,
}

impl Sandbox {
    /// Creates an empty sandbox that speaks RESP2. `seed` decides what its commands draw.
    #[must_use]
    pub fn new(data_type: &'static Descriptor, seed: u64) -> Self {
        Self {
            data_type,
            resp: Resp::Two,
            checks_replica: true,
            memory_bytes_max: 256 << 20,
            rng: SmallRng::seed_from_u64(seed),
            keys: SandboxKeys::default(),
            replica: Values::new(),
        }
    }

    #[must_use]
    pub fn value(&self, key: &[u8]) -> Option<&OwnedValue> {
        self.keys.values.get(key)?.as_ref()
    }

    /// Replaces or deletes the value of `key`, as RESTORE and DEL do.
    pub fn set_value(&mut self, key: &[u8], value: Option<OwnedValue>) {
        self.keys.strings.remove(key);
        self.replica.insert(key.to_vec(), value.clone());
        self.keys.values.insert(key.to_vec(), value);
    }

    /// Gives `key` a value of another type.
    pub fn set_string(&mut self, key: &[u8]) {
        self.set_value(key, None);
        self.keys.strings.insert(key.to_vec());
    }

    /// Returns what the last command has logged.
    #[must_use]
    pub fn log(&self) -> &[LogEntry] {
        &self.keys.log
    }

    /// Returns the keyspace events of the last command.
    #[must_use]
    pub fn events(&self) -> &[&'static str] {
        &self.keys.events
    }

    /// Runs a line with the quoting of redis-cli, and returns the reply with a space for each line break.
    pub fn run_line(&mut self, line: &str) -> String {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        assert!(inline::split(line.as_bytes(), &mut spans, &mut bytes).is_ok(), "unbalanced quotes: {line}");
        let words: Vec<&[u8]> = Args::new(&bytes, &spans, &[]).from(0).collect();
        String::from_utf8_lossy(&self.run(&words)).replace("\r\n", " ").trim_end().to_owned()
    }

    /// Runs a line of the type's samples or examples, and returns the reply.
    pub fn run_sample(&mut self, line: &str, key: &str, number: u64) -> Vec<u8> {
        let words = Samples::words(line, key, number);
        self.run(&words.iter().map(String::as_bytes).collect::<Vec<_>>())
    }

    /// Runs a command, and returns the reply. Panics if a read or a refused command has changed anything, or
    /// if the log does not reproduce the changes.
    pub fn run(&mut self, words: &[&[u8]]) -> Vec<u8> {
        self.keys.log.clear();
        self.keys.events.clear();
        let mut out = Reply::over(Vec::new(), self.resp);
        if let Err(error) = self.call(words, &mut out) {
            assert!(self.keys.log.is_empty(), "a refused command has changed data: {error}");
            out.truncate(0);
            out.error(&error);
        }
        for (key, change) in &self.keys.log {
            let copy = self.replica.entry(key.clone()).or_default();
            match change {
                Some(change) => _ = change.apply_to(copy),
                None => *copy = None,
            }
        }
        let changed: BTreeSet<&Vec<u8>> = self.keys.log.iter().map(|(key, _)| key).collect();
        for key in changed.into_iter().filter(|_| self.checks_replica) {
            let copy = self.replica[key].as_ref().map(OwnedValue::checksum);
            assert_eq!(self.value(key).map(OwnedValue::checksum), copy, "the replica differs");
        }
        out.into_bytes()
    }

    fn call(&mut self, words: &[&[u8]], out: &mut Reply) -> Outcome {
        let mut commands = self.data_type.commands.iter();
        let command = commands.find(|command| words[0].eq_ignore_ascii_case(command.name.as_bytes()));
        let command =
            command.ok_or_else(|| Error::UnknownCommand(words[0].escape_ascii().to_string().into()))?;
        let required = command.arity.unsigned_abs() as usize;
        if words.len() < required || command.arity > 0 && words.len() > required {
            return Err(Error::WrongArity(command.name.into()));
        }
        let (bytes, mut spans, mut key_args) = (words.concat(), Vec::<Span>::new(), Vec::new());
        for word in words {
            spans
                .push(Span { at: spans.last().map_or(0, |last| last.at + last.len), len: word.len() as u32 });
        }
        command.keys.find(Args::new(&bytes, &spans, &[]), &mut key_args);
        let key_at = |arg: u32| KeyAt { arg, slot: Slot::of_key(words[arg as usize]), hash: 0 };
        let keys: Vec<KeyAt> = key_args.into_iter().map(key_at).collect();
        let args = Args::new(&bytes, &spans, &keys);
        if let Some(work) = command.work {
            for key in args.keys() {
                work(args, &capstan_node_datatype::command::work::Value(self.keys.peek(key).ok().flatten()));
            }
        }
        let mut node = SandboxNode { rng: &mut self.rng, memory_bytes_max: self.memory_bytes_max };
        (command.run)(&mut Context { out, data: Data(&mut self.keys), node: &mut node }, args)?;
        assert!(command.flags.contains(Flags::WRITE) || self.keys.log.is_empty(), "a read has changed data");
        Ok(())
    }
}

struct SandboxNode<'a> {
    rng: &'a mut SmallRng,
    memory_bytes_max: usize,
}

impl Node for SandboxNode<'_> {
    fn random(&mut self) -> u64 {
        self.rng.next_u64()
    }

    fn level(&self) -> Level {
        Level::NEWEST
    }

    fn room(&self, value_bytes: usize) -> usize {
        self.memory_bytes_max.saturating_sub(value_bytes)
    }
}

impl Keyspace for SandboxKeys {
    fn read(&mut self, key: Key<'_>) -> Result<Option<AnyValue<'_>>, Error> {
        self.peek(key)
    }

    fn peek(&mut self, key: Key<'_>) -> Result<Option<AnyValue<'_>>, Error> {
        if self.strings.contains(key.bytes) {
            return Err(Error::WrongType);
        }
        Ok(self.values.get(key.bytes).and_then(Option::as_ref).map(OwnedValue::borrowed))
    }

    fn edit(
        &mut self,
        key: Key<'_>,
        _: &'static Descriptor,
        if_missing: IfMissing,
        body: EditBody<'_>,
    ) -> Outcome {
        self.peek(key)?;
        let value = self.values.entry(key.bytes.to_vec()).or_default();
        let mut edit = SandboxEdit { key: key.bytes, value, if_missing, log: &mut self.log };
        let outcome = body(&mut edit);
        if edit.value().is_some_and(AnyValue::is_empty) {
            edit.delete();
        }
        outcome
    }

    fn notify(&mut self, event: &'static str, _: Key<'_>) {
        self.events.push(event);
    }

    fn notify_removal(&mut self, event: &'static str, key: Key<'_>) {
        self.events.push(event);
        if matches!(self.peek(key), Ok(None)) {
            self.events.push("del");
        }
    }
}

struct SandboxEdit<'a> {
    key: &'a [u8],
    value: &'a mut Option<OwnedValue>,
    if_missing: IfMissing,
    log: &'a mut Vec<LogEntry>,
}

impl AnyEdit for SandboxEdit<'_> {
    fn value(&mut self) -> Option<AnyValue<'_>> {
        self.value.as_ref().map(OwnedValue::borrowed)
    }

    fn apply(&mut self, change: AnyChange<'_>) -> Done {
        if self.value.is_none() && self.if_missing == IfMissing::Ignore {
            return Done::Nothing;
        }
        let change = OwnedChange::checked(change);
        let done = change.apply_to(self.value);
        if done != Done::Nothing {
            self.log.push((self.key.to_vec(), Some(change)));
        }
        done
    }

    fn delete(&mut self) {
        if self.value.take().is_some() {
            self.log.push((self.key.to_vec(), None));
        }
    }
}
