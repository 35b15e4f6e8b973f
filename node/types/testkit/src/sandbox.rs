//! A keyspace in memory that runs the commands of one type.

use crate::blocked::Blocked;
use crate::{OwnedChange, OwnedValue};
use capstan_base::slot::Slot;
use capstan_node_datatype::command::blocking::{CannotBlock, Wait};
use capstan_node_datatype::command::selection::{Label, Row, Selection};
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
    /// The time of the commands.
    pub unix_ms: u64,
    /// Whether commands run as in a transaction, where they cannot block.
    pub is_in_transaction: bool,
    /// The result of [`Node::is_replaying`].
    pub is_replaying: bool,
    blocked: Option<Blocked>,
    /// The reply to a client that was blocked, until a test takes it.
    late_reply: Option<Vec<u8>>,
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
    /// Whether the running command may use linked keys.
    follows_links: bool,
}

fn key_of(bytes: &[u8]) -> Key<'_> {
    Key { bytes, slot: Slot::of_key(bytes), hash: 0 }
}

fn as_line(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).replace("\r\n", " ").trim_end().to_owned()
}

impl SandboxKeys {
    fn value(&self, key: &[u8]) -> Option<AnyValue<'_>> {
        self.values.get(key)?.as_ref().map(OwnedValue::borrowed)
    }

    /// Runs a command that selects keys. Panics if an index of labels would have missed one.
    fn select(&self, selection: &dyn Selection, out: &mut Reply) -> Outcome {
        let mut rows = Vec::new();
        for key in self.values.keys() {
            let Some(value) = self.value(key).filter(|value| selection.selects(*value)) else { continue };
            let mut labels = Vec::new();
            value.labels(&mut |label| labels.push(label));
            let has_one_of = |required: &Vec<Label<'_>>| required.iter().any(|label| labels.contains(label));
            assert!(!labels.is_empty() && selection.required_labels().iter().all(has_one_of));
            selection.work(value);
            let linked = |name: &[u8]| self.value(name).filter(|_| selection.follows_links());
            let mut bytes = Vec::new();
            selection.write_row(key, value, &linked, &mut bytes)?;
            rows.push(Row { key: key.clone(), bytes });
        }
        selection.reply(&rows, out)
    }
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
            unix_ms: 1_700_000_000_000,
            is_in_transaction: false,
            is_replaying: false,
            blocked: None,
            late_reply: None,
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
        self.store(key, value);
        self.serve_blocked();
    }

    fn store(&mut self, key: &[u8], value: Option<OwnedValue>) {
        self.keys.strings.remove(key);
        self.replica.insert(key.to_vec(), value.clone());
        self.keys.values.insert(key.to_vec(), value);
    }

    /// Returns the reply to the client that was blocked, if its wait has ended, in the form of [`Self::run_line`].
    pub fn take_late_reply(&mut self) -> Option<String> {
        self.late_reply.take().as_deref().map(as_line)
    }

    /// Ends the wait of the blocked client as its timeout does, and returns the reply.
    pub fn time_out(&mut self) -> Option<String> {
        let blocked = self.blocked.take()?;
        let found = self.keys.peek(key_of(&blocked.key));
        Some(as_line(&blocked.reply(found)))
    }

    /// Answers the blocked client if its wait ends. Returns whether it does so because a value has enough.
    fn serve_blocked(&mut self) -> bool {
        let Some(waiting) = &mut self.blocked else { return false };
        let found = self.keys.peek(key_of(&waiting.key));
        let has_value = matches!(found, Ok(Some(_)));
        let Some(blocked) = self.blocked.take_if(|blocked| blocked.ends_with(&found)) else { return false };
        self.late_reply = Some(blocked.reply(found));
        has_value
    }

    /// Returns whether the last command has made a change that wakes the blocked client.
    fn has_woken_blocked(&self) -> bool {
        self.keys.log.iter().any(|(key, change)| {
            self.blocked.as_ref().is_some_and(|blocked| blocked.key == *key)
                && change.as_ref().is_some_and(|change| change.borrowed().wakes_readers())
        })
    }

    /// Moves the value of `from` to `to`, as RENAME does.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) {
        let value = self.value(from).cloned();
        self.set_value(from, None);
        self.set_value(to, value);
        self.keys.log.clear();
        self.keys.follows_links = true;
        let followed = self.data_type.operations.follow_rename(&mut Data(&mut self.keys), from, key_of(to));
        assert_eq!(followed, Ok(()));
        self.replicate();
    }

    /// Gives `key` a value of another type.
    pub fn set_string(&mut self, key: &[u8]) {
        self.store(key, None);
        self.keys.strings.insert(key.to_vec());
        self.serve_blocked();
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
        as_line(&self.run(&words))
    }

    /// Runs a line of the type's samples or examples, and returns the reply.
    pub fn run_sample(&mut self, line: &str, key: &str, number: u64) -> Vec<u8> {
        let words = Samples::words(line, key, number);
        self.run(&words.iter().map(String::as_bytes).collect::<Vec<_>>())
    }

    /// Runs a command, and returns the reply. Panics if a read or a refused command has changed anything, or
    /// if the log does not reproduce the changes.
    ///
    /// A command that blocks has an empty reply, and takes the place of any client that is still blocked.
    pub fn run(&mut self, words: &[&[u8]]) -> Vec<u8> {
        self.keys.log.clear();
        self.keys.events.clear();
        let mut out = Reply::over(Vec::new(), self.resp);
        if let Err(error) = self.call(words, &mut out) {
            assert!(self.keys.log.is_empty(), "a refused command has changed data: {error}");
            out.truncate(0);
            out.error(&error);
        }
        self.replicate();
        let has_woken = self.has_woken_blocked();
        assert!(!self.serve_blocked() || has_woken, "a reader is ready, but no change has woken it");
        out.into_bytes()
    }

    /// Applies the log to the replica, and compares the changed values.
    fn replicate(&mut self) {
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
        if let Some(parse) = command.select {
            return self.keys.select(&*parse(args)?, out);
        }
        self.keys.follows_links = command.flags.contains(Flags::LINKED);
        if let Some(total_work) = command.total_work {
            total_work(args, &|index| {
                capstan_node_datatype::command::work::Value(self.keys.value(args.key(index).bytes))
            });
        }
        if let Some(work) = command.work {
            for key in args.keys() {
                work(args, &capstan_node_datatype::command::work::Value(self.keys.peek(key).ok().flatten()));
            }
        }
        let mut node = SandboxNode {
            rng: &mut self.rng,
            memory_bytes_max: self.memory_bytes_max,
            unix_ms: self.unix_ms,
            is_in_transaction: self.is_in_transaction,
            is_replaying: self.is_replaying,
            wait: None,
        };
        (command.run)(&mut Context { out, data: Data(&mut self.keys), node: &mut node }, args)?;
        if let Some(Wait { reader, .. }) = node.wait {
            assert!(command.flags.contains(Flags::BLOCKING), "the command's row lacks the flag BLOCKING");
            assert!(out.bytes().is_empty(), "a blocked command has replied");
            let key = args.key(0).bytes.to_vec();
            let has_existed = self.value(&key).is_some();
            self.blocked = Some(Blocked { key, reader, resp: self.resp, has_existed });
        }
        assert!(command.flags.contains(Flags::WRITE) || self.keys.log.is_empty(), "a read has changed data");
        Ok(())
    }
}

struct SandboxNode<'a> {
    rng: &'a mut SmallRng,
    memory_bytes_max: usize,
    unix_ms: u64,
    is_in_transaction: bool,
    is_replaying: bool,
    wait: Option<Wait>,
}

impl Node for SandboxNode<'_> {
    fn block(&mut self, wait: Wait) -> Result<(), CannotBlock> {
        if self.is_in_transaction {
            return Err(CannotBlock);
        }
        self.wait = Some(wait);
        Ok(())
    }

    fn random(&mut self) -> u64 {
        self.rng.next_u64()
    }

    fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    fn is_replaying(&self) -> bool {
        self.is_replaying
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
        Ok(self.value(key.bytes))
    }

    fn linked<'k>(&mut self, _: Key<'_>, name: &'k [u8]) -> Result<Option<Key<'k>>, Error> {
        assert!(self.follows_links, "the command's row lacks the flag LINKED");
        Ok((self.value(name).is_some() || self.strings.contains(name)).then(|| key_of(name)))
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
