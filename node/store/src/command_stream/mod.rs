//! Translates effects into the commands that a Redis or Valkey replica runs to get the same data. It does no
//! I/O.
//!
//! The commands must never fail on a replica that is in step, because a replica can be set to crash on an
//! error. An effect that no fixed list of commands expresses becomes a short script.
//!
//! The translation does not read the data. Redis deletes a collection that becomes empty, while effects leave
//! that to a separate one. So a command must not empty and refill a collection, or it must log the expiry
//! again.
//!
//! The commands for one effect name its key only a few times, however many elements the effect has. So their size
//! stays proportional to that of the effect.

mod collections;
mod deferred;
mod output;
mod streams;

use crate::effect::{KeyChange, TextChange};
use crate::hash::Hasher;
use crate::object::{Collection, Kind, Stream, Value};
use crate::rdb::payload;
use crate::registered::Registered;
use crate::{Change, Effect, Entry, NodeWide};
use capstan_node_datatype::Descriptor;
use capstan_node_datatype::erased::AnyChange;
use deferred::Deferred;
use output::{Output, decimal};

/// An effect that cannot be sent to the replica, which then needs a full sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Untranslatable {
    /// The effect concerns a whole slot.
    #[error("a slot was moved or restored")]
    Slot,
    #[error(transparent)]
    NeedsModule(#[from] NeedsModule),
    /// The primary has logged a change for which the replica needs the whole value.
    #[error("a change to {} can only be sent as a whole value: set follower-modules to yes on the primary", .0.plural)]
    NoCommand(&'static Descriptor),
}

/// A value has a type that Redis keeps in a module, and the replica is not known to have that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node has {}, which need the module {}: load it on the follower, then set follower-modules to yes on the primary",
    .0.plural,
    .0.module().map_or("", |module| module.name)
)]
pub struct NeedsModule(pub &'static Descriptor);

/// Which commands and types a replica has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follower {
    /// Any Redis or Valkey. It may lack the newer commands and encodings.
    Plain,
    /// Like `Plain`, but with the modules of the registered types.
    WithModules,
    /// `capstan import`, which has everything, and copies a key whole after a command that it cannot repeat.
    CapstanImport,
}

impl Follower {
    /// Fails if the follower cannot load values of `data_type` for lack of a module.
    pub fn check_module(self, data_type: &'static Descriptor) -> Result<(), NeedsModule> {
        if self == Self::Plain && data_type.module().is_some() { Err(NeedsModule(data_type)) } else { Ok(()) }
    }
}

/// Writes the commands for one replica.
#[derive(Debug)]
pub struct CommandWriter {
    out: Output,
    follower: Follower,
    /// Random text that no client knows. It stands in for list elements, and names temporary groups.
    placeholder: String,
    hasher: Hasher,
    /// A stream or a value of a registered type that the last effects have begun to store as a whole. It is
    /// sent by RESTORE, which alone keeps all its details.
    rebuilding: Option<Entry>,
    deferred: Deferred,
}

impl CommandWriter {
    /// Creates a writer. `random` must be unpredictable.
    #[must_use]
    pub fn new(random: [u64; 2], follower: Follower) -> Self {
        let mut out = Output::default();
        out.knows_all_commands = follower == Follower::CapstanImport;
        let placeholder = format!("capstan-{:016x}{:016x}", random[0], random[1]);
        Self {
            out,
            follower,
            placeholder,
            hasher: Hasher::seeded(random[0]),
            rebuilding: None,
            deferred: Deferred::default(),
        }
    }

    /// Returns the size of the current batch's commands that have not been taken yet, without the deferred ones.
    #[must_use]
    pub const fn pending_bytes(&self) -> usize {
        self.out.pending_bytes()
    }

    /// Appends the current batch's commands so far to `stream`, except the deferred ones. The replica runs them when the batch ends.
    pub fn flush_partial_batch(&mut self, stream: &mut Vec<u8>) {
        self.out.flush_partial_batch(stream);
    }

    /// Adds the commands for `effect` to the current batch.
    pub fn effect(&mut self, effect: &Effect<'_>) -> Result<(), Untranslatable> {
        if self.continues_rebuilding(effect) {
            return Ok(());
        }
        self.finish_rebuilding();
        self.out.select(effect.db);
        if let Change::Key(KeyChange::Rename { to }) = effect.change {
            self.deferred.release(effect.db, to, &mut self.out);
        }
        match effect.change {
            Change::Registered(change) if change.begins_derived_changes() => {
                self.deferred.begin(effect.db, effect.key)
            }
            Change::Registered(_)
            | Change::Key(
                KeyChange::Expire { .. }
                | KeyChange::Protect { .. }
                | KeyChange::Version(_)
                | KeyChange::Bookmark(_)
                | KeyChange::Marker { .. },
            ) => {}
            _ => self.deferred.release(effect.db, effect.key, &mut self.out),
        }
        self.change(effect.db, effect.key, effect.change)
    }

    fn change(&mut self, db: u8, key: &[u8], change: Change<'_>) -> Result<(), Untranslatable> {
        let (out, placeholder) = (&mut self.out, self.placeholder.as_bytes());
        match change {
            Change::Key(change) => return self.key_change(db, key, change),
            Change::Text(change) => text(out, key, change),
            Change::Hash(change) => collections::hash(out, key, change),
            Change::List(change) => collections::list(out, key, change, placeholder),
            Change::Set(change) => collections::set(out, key, change),
            Change::Zset(change) => collections::zset(out, key, change),
            Change::Registered(change) => return self.registered(db, key, change),
            Change::Stream(change) => streams::write(out, key, change, placeholder),
        }
        Ok(())
    }

    fn registered(&mut self, db: u8, key: &[u8], change: AnyChange<'_>) -> Result<(), Untranslatable> {
        let (out, data_type) = (&mut self.out, change.data_type);
        self.follower.check_module(data_type)?;
        let mut deferred = self.deferred.commands_of(db, key);
        let mut send = |words: &[&[u8]]| match &mut deferred {
            Some(commands) => commands.push(words.iter().map(|word| word.to_vec()).collect()),
            None if data_type.module().is_some() => out.command(words),
            None => out.newer_command(words),
        };
        match change.commands(key, &mut send) {
            Ok(()) => {}
            // This RESTORE is never run. It tells `capstan import` to copy the key again.
            Err(_) if self.follower == Follower::CapstanImport => out.command(&[b"RESTORE", key, b"0", b""]),
            Err(_) => return Err(Untranslatable::NoCommand(data_type)),
        }
        Ok(())
    }

    fn key_change(&mut self, db: u8, key: &[u8], change: KeyChange<'_>) -> Result<(), Untranslatable> {
        match change {
            KeyChange::Put { value, expires } => {
                collections::replace(&mut self.out, &value.entry(db, key, expires, &self.hasher));
            }
            KeyChange::Preallocate(room)
                if matches!(room.value_type.kind(), Kind::Stream | Kind::Registered) =>
            {
                room.value_type
                    .descriptor()
                    .map_or(Ok(()), |data_type| self.follower.check_module(data_type))?;
                self.rebuilding = Some(room.entry(db, key, &self.hasher));
            }
            KeyChange::Rename { to } => self.out.command(&[b"RENAME", key, to]),
            KeyChange::Expire { at: Some(at) } => self.out.command(&[b"PEXPIREAT", key, &decimal(at.0)]),
            KeyChange::Expire { at: None } => self.out.command(&[b"PERSIST", key]),
            KeyChange::Protect { is_protected } => self.out.bless(key, is_protected),
            KeyChange::Delete => self.out.command(&[b"UNLINK", key]),
            KeyChange::Version(_) | KeyChange::Bookmark(_) | KeyChange::Marker { .. } => {}
            KeyChange::Preallocate(_)
            | KeyChange::Clear
            | KeyChange::ClearDatabase
            | KeyChange::SwapDatabases { .. } => {
                return Err(Untranslatable::Slot);
            }
        }
        Ok(())
    }

    /// Applies `effect` to the value that is being rebuilt, if it adds to that. Returns whether it has.
    fn continues_rebuilding(&mut self, effect: &Effect<'_>) -> bool {
        let Some(entry) = self.rebuilding.as_mut().filter(|entry| entry.is(effect.db, effect.key)) else {
            return false;
        };
        match (effect.change, entry.kind()) {
            (Change::Stream(change), Kind::Stream) => _ = Stream::change(entry, &self.hasher, change),
            (Change::Registered(change), _) if Registered::accepts(entry, change) => _ = change.apply(entry),
            _ => return false,
        }
        true
    }

    fn finish_rebuilding(&mut self) {
        let Some(entry) = self.rebuilding.take() else { return };
        if Value::of(&entry).is_empty() {
            self.out.command(&[b"UNLINK", entry.key()]);
        } else {
            let expires = decimal(entry.expires().map_or(0, |at| at.0));
            let write =
                if self.out.knows_all_commands { payload::write } else { payload::write_without_tokens };
            self.out.command(&[b"RESTORE", entry.key(), &expires, &write(&entry), b"REPLACE", b"ABSTTL"]);
        }
    }

    /// Adds the command for `change` to the current batch.
    pub fn node_wide(&mut self, change: NodeWide) {
        self.finish_rebuilding();
        self.deferred.release_all(&mut self.out);
        match change {
            NodeWide::FlushAll => self.out.command(&[b"FLUSHALL", b"ASYNC"]),
            NodeWide::FlushDb(db) => {
                self.out.select(db);
                self.out.command(&[b"FLUSHDB", b"ASYNC"]);
            }
            NodeWide::SwapDb(first, second) => {
                self.out.command(&[b"SWAPDB", &decimal(first), &decimal(second)])
            }
        }
    }

    /// Adds a command that does not depend on the selected database to the current batch.
    pub fn command(&mut self, words: &[&[u8]]) {
        self.out.command(words);
    }

    /// Appends the current batch to `stream`, as a transaction if it has several commands.
    pub fn end_batch(&mut self, stream: &mut Vec<u8>) {
        self.finish_rebuilding();
        self.deferred.release_all(&mut self.out);
        self.out.end_batch(stream);
    }
}

fn text(out: &mut Output, key: &[u8], change: TextChange<'_>) {
    match change {
        TextChange::Set { value, expires: None } => out.command(&[b"SET", key, value]),
        TextChange::Set { value, expires: Some(at) } => {
            out.command(&[b"SET", key, value, b"PXAT", &decimal(at.0)])
        }
        // SETRANGE without bytes neither creates a string nor lengthens it.
        TextChange::Write { offset: 0, bytes: [] } => out.command(&[b"APPEND", key, b""]),
        TextChange::Write { offset, bytes: [] } => {
            out.command(&[b"BITFIELD", key, b"INCRBY", b"u1", &decimal(u64::from(offset) * 8 - 1), b"0"]);
        }
        TextChange::Write { offset, bytes } => out.command(&[b"SETRANGE", key, &decimal(offset), bytes]),
    }
}
