//! Keyspace events: their classes, the setting that selects them, and how a change raises one.
//!
//! An event goes to the [`Listener`](crate::observe::Listener) at once, while the lane of its key is held. So
//! the events of one key are published in the order of its changes.

mod fields;
pub(crate) mod replica;

pub use fields::ChangedFields;

use crate::object::ValueType;
use crate::{Access, Change, Data, Effect, Lane};
use capstan_base::slot::Slot;
use capstan_node_datatype::Descriptor;
use capstan_node_resp::key::Key;
use std::fmt::{self, Write as _};

bitflags::bitflags! {
    /// A set of classes of keyspace events, one for each letter of `notify-keyspace-events`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Class: u32 {
        /// `g`: commands for keys of any type.
        const GENERIC = 1;
        /// `$`: string commands.
        const STRING = 1 << 1;
        /// `l`: list commands.
        const LIST = 1 << 2;
        /// `s`: set commands.
        const SET = 1 << 3;
        /// `h`: hash commands.
        const HASH = 1 << 4;
        /// `z`: sorted set commands.
        const ZSET = 1 << 5;
        /// `x`: a key expired.
        const EXPIRED = 1 << 6;
        /// `e`: a key was evicted.
        const EVICTED = 1 << 7;
        /// `t`: stream commands.
        const STREAM = 1 << 8;
        /// `d`: the types that Redis has in modules.
        const MODULE = 1 << 9;
        /// `n`: a key was created.
        const NEW = 1 << 10;
        /// `m`: a read found no key.
        const MISS = 1 << 11;
        /// `K`: publish on `__keyspace@<db>__:<key>`.
        const KEYSPACE = 1 << 12;
        /// `E`: publish on `__keyevent@<db>__:<event>`.
        const KEYEVENT = 1 << 13;
        /// `a`: array commands.
        const ARRAY = 1 << 14;
        /// `o`: the whole value of a key was replaced.
        const OVERWRITTEN = 1 << 15;
        /// `c`: the value of a key was replaced by one of another type.
        const TYPE_CHANGED = 1 << 16;
        /// `S`: publish the changed fields on `__subkeyspace@<db>__:<key>`.
        const SUBKEYSPACE = 1 << 17;
        /// `T`: publish the changed fields on `__subkeyevent@<db>__:<event>`.
        const SUBKEYEVENT = 1 << 18;
        /// `I`: publish on `__subkeyspaceitem@<db>__:<key>\n<field>` for each changed field.
        const SUBKEYSPACE_ITEM = 1 << 19;
        /// `V`: publish the changed fields on `__subkeyspaceevent@<db>__:<event>|<key>`.
        const SUBKEYSPACE_EVENT = 1 << 20;
    }
}

/// The classes that `A` stands for, in the order in which Redis shows them.
const IN_ALL: [(char, Class); 11] = [
    ('g', Class::GENERIC),
    ('$', Class::STRING),
    ('l', Class::LIST),
    ('s', Class::SET),
    ('h', Class::HASH),
    ('z', Class::ZSET),
    ('x', Class::EXPIRED),
    ('e', Class::EVICTED),
    ('t', Class::STREAM),
    ('d', Class::MODULE),
    ('a', Class::ARRAY),
];
const OTHERS: [(char, Class); 10] = [
    ('n', Class::NEW),
    ('o', Class::OVERWRITTEN),
    ('c', Class::TYPE_CHANGED),
    ('K', Class::KEYSPACE),
    ('E', Class::KEYEVENT),
    ('m', Class::MISS),
    ('S', Class::SUBKEYSPACE),
    ('T', Class::SUBKEYEVENT),
    ('I', Class::SUBKEYSPACE_ITEM),
    ('V', Class::SUBKEYSPACE_EVENT),
];

/// The value of `notify-keyspace-events` has a letter that names no class of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.")]
pub struct UnknownClass;

impl Class {
    /// `A`: the classes of [`IN_ALL`]. Unlike [`Self::all`], it leaves out [`OTHERS`].
    const ALL: Self = Self::from_bits_retain((1 << 10) - 1).union(Self::ARRAY);
    /// The channels that name the changed fields of a hash.
    const FIELD_CHANNELS: Self = Self::SUBKEYSPACE
        .union(Self::SUBKEYEVENT)
        .union(Self::SUBKEYSPACE_ITEM)
        .union(Self::SUBKEYSPACE_EVENT);
    /// The letters that select a channel instead of a class of events.
    pub(crate) const CHANNELS: Self = Self::KEYSPACE.union(Self::KEYEVENT).union(Self::FIELD_CHANNELS);

    /// Returns the class of the events of a registered type.
    #[must_use]
    pub fn of_type(data_type: &Descriptor) -> Self {
        let own = IN_ALL.iter().find(|(letter, _)| *letter == data_type.event_letter());
        own.map_or(Self::MODULE, |(_, class)| *class)
    }

    /// Parses the value of `notify-keyspace-events`.
    pub fn parse(letters: &str) -> Result<Self, UnknownClass> {
        letters.chars().try_fold(Self::default(), |set, letter| {
            let mut known = IN_ALL.iter().chain(&OTHERS).chain(&[('A', Self::ALL)]);
            let (_, class) = known.find(|(name, _)| *name == letter).ok_or(UnknownClass)?;
            Ok(set | *class)
        })
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first: &[_] = if self.contains(Self::ALL) { &[('A', Self::ALL)] } else { &IN_ALL };
        let mut shown = first.iter().chain(&OTHERS).filter(|(_, class)| self.contains(*class));
        shown.try_for_each(|(letter, _)| f.write_char(*letter))
    }
}

impl Lane {
    /// Removes an expired key and raises `expired`. The removal is logged like any deletion (rule
    /// `primary-expires-keys`).
    #[cold]
    pub fn expire(&mut self, db: u8, key: Key<'_>) {
        self.counters().expire();
        let effect = Effect { slot: key.slot, db, key: key.bytes, change: Change::DELETE };
        self.change_as_nobody(|lane| lane.apply_hashed(key.hash, &effect));
        self.notify(db, Class::EXPIRED, "expired", key.bytes);
    }

    /// Raises a keyspace event about a key of this lane, if `notify-keyspace-events` selects its class.
    #[inline]
    pub fn notify(&self, db: u8, class: Class, name: &'static str, key: &[u8]) {
        let observers = self.watchers.observers();
        if observers.classes().contains(class) {
            observers.raise(db, name, key);
        }
    }

    /// Raises the keyspace event `new` for a created key, unless the slot is staged and so invisible to
    /// clients.
    #[inline]
    pub(crate) fn notify_new(&self, slot: Slot, db: u8, key: &[u8]) {
        let observers = self.watchers.observers();
        if observers.classes().contains(Class::NEW) && self.slot(slot).access() != Access::Staged {
            observers.raise(db, "new", key);
        }
    }
}

impl Data<'_> {
    /// Returns whether `notify-keyspace-events` selects any events. If not, a command can skip lookups that
    /// only events need.
    #[inline]
    #[must_use]
    pub fn raises_events(&self) -> bool {
        !self.lanes.observers().classes().is_empty()
    }

    /// Raises a keyspace event about a key that the command has changed, if `notify-keyspace-events` selects
    /// its class.
    #[inline]
    pub fn notify(&self, class: Class, name: &'static str, key: Key<'_>) {
        let observers = self.lanes.observers();
        if observers.classes().contains(class) {
            observers.raise(self.db, name, key.bytes);
        }
    }

    /// Raises the event of a command that has removed elements, and then `del` if they were the last ones.
    #[inline]
    pub fn notify_removal(&mut self, class: Class, name: &'static str, key: Key<'_>) {
        if self.raises_events() {
            self.notify(class, name, key);
            self.notify_if_deleted(key);
        }
    }

    fn notify_if_deleted(&mut self, key: Key<'_>) {
        if self.stored_kind(key).is_none() {
            self.notify(Class::GENERIC, "del", key);
        }
    }

    /// Returns the type of the value that is stored under `key`, even if it has expired.
    fn stored_kind(&mut self, key: Key<'_>) -> Option<ValueType> {
        let db = self.db;
        self.lane(key.slot).find(db, key).map(ValueType::of)
    }

    /// Returns the type of the value that a command is about to replace, for [`Self::notify_overwritten`].
    /// Returns `None` if the key is missing or no events are selected. A key that has expired raises
    /// `expired` now, before the events of the command.
    #[inline]
    pub fn kind_before_write(&mut self, key: Key<'_>) -> Option<ValueType> {
        if self.raises_events() { self.peek(key).map(ValueType::of) } else { None }
    }

    /// Raises `overwritten` if `key` had a value of the type `old` before it was written, and then
    /// `type_changed` if the new value has another type.
    #[inline]
    pub fn notify_overwritten(&mut self, key: Key<'_>, old: Option<ValueType>) {
        if old.is_some() && self.raises_events() {
            self.notify(Class::OVERWRITTEN, "overwritten", key);
            if self.stored_kind(key) != old {
                self.notify(Class::TYPE_CHANGED, "type_changed", key);
            }
        }
    }

    /// Raises the keyspace event `new` if `key` already exists. Call it before replacing the value: Redis
    /// replaces a key by deleting and adding it, so it raises `new` too. Returns [`Self::kind_before_write`].
    pub fn notify_replaced(&mut self, key: Key<'_>) -> Option<ValueType> {
        self.kind_before_write(key).inspect(|_| self.notify(Class::NEW, "new", key))
    }

    /// Runs `store`, which writes a command's result to `key`, or deletes the key if the result is empty.
    /// Then raises the event `name` if the key exists, or `del` if it was deleted.
    pub fn notify_store(
        &mut self,
        class: Class,
        name: &'static str,
        key: Key<'_>,
        store: impl FnOnce(&mut Self),
    ) {
        if !self.raises_events() {
            return store(self);
        }
        let old = self.kind_before_write(key);
        store(self);
        if self.stored_kind(key).is_some() {
            self.notify_overwritten(key, old);
            self.notify(class, name, key);
        } else if old.is_some() {
            self.notify(Class::GENERIC, "del", key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_is_shown_in_the_order_of_redis_and_loses_no_class() {
        for (given, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Ex", "xE"),
            ("VITScomnEKg$", "g$nocKEmSTIV"),
            ("mnadtexzhsl$gEK", "AnKEm"),
            ("mntexzhsl$gEK", "g$lshzxetnKEm"),
        ] {
            let classes = Class::parse(given).expect("valid");
            assert_eq!(classes.to_string(), shown);
            assert_eq!(Class::parse(shown), Ok(classes));
        }
        assert_eq!(Class::parse("KEq"), Err(UnknownClass));
        let error = UnknownClass.to_string();
        assert_eq!(error.split('\'').nth(1).map(Class::parse), Some(Ok(Class::all())), "{error}");
    }
}
