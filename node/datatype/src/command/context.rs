//! What the function of a command can reach: the reply, its keys, and a few services of the node.

use super::Outcome;
use super::blocking::{CannotBlock, Wait};
use crate::erased::{AnyChange, AnyValue};
use crate::memory::allocation_size;
use crate::{DataType, Descriptor, Done, Level};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use std::marker::PhantomData;

/// The context of a command. The fields are separate so that one can be used while another is borrowed.
#[allow(missing_debug_implementations)]
pub struct Context<'c> {
    /// The reply.
    pub out: &'c mut Reply,
    /// The command's keys, whose lanes are locked.
    pub data: Data<'c>,
    pub node: &'c mut dyn Node,
}

/// The services of the node that a command may use.
pub trait Node {
    /// Returns a random number that is not fit for secrets. A command logs what it has drawn, so that
    /// replicas get the same result.
    fn random(&mut self) -> u64;

    /// Returns the time of the command, in milliseconds since the Unix epoch.
    fn unix_ms(&self) -> u64;

    /// Returns by how many bytes a value may grow within `maxmemory`, if it now uses `value_bytes`.
    fn room(&self, value_bytes: usize) -> usize;

    /// Blocks the client on the command's key once the command has returned, which it must do without a reply.
    fn block(&mut self, wait: Wait) -> Result<(), CannotBlock>;

    /// Returns the active feature level.
    fn level(&self) -> Level;

    /// Fails if the feature level is below `needed`. `what` names the feature in the error, in the plural.
    fn require_level(&self, needed: Level, what: &str) -> Outcome {
        if self.level() >= needed {
            Ok(())
        } else {
            Err(Error::err(format!("{what} need feature level {needed}")))
        }
    }

    /// Returns whether the node announces at least this major and minor version of Redis to its clients.
    fn announces_redis(&self, _major: u32, _minor: u32) -> bool {
        false
    }

    /// Returns whether the command is replayed from the log of a server that may create the missing objects of a JSON path.
    fn replays_deep_paths(&self) -> bool {
        false
    }

    /// Returns whether the command comes from an append-only file, and so has succeeded on the server that logged it.
    fn is_replaying(&self) -> bool {
        false
    }

    /// Fails with OOM unless an allocation of `bytes` fits into `maxmemory`, for a value that now uses
    /// `value_bytes`. A command calls this before a change that allocates much more than its arguments' size.
    fn check_growth(&self, value_bytes: usize, bytes: usize) -> Outcome {
        if allocation_size(bytes) <= self.room(value_bytes) { Ok(()) } else { Err(Error::OutOfMemory) }
    }

    /// Like [`Self::check_growth`], for a new value.
    fn check_memory(&self, bytes: usize) -> Outcome {
        self.check_growth(0, bytes)
    }
}

/// What an edit does with a missing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfMissing {
    /// A change may create the key. The edit fails if the feature level is too low for the type.
    Create,
    /// Changes do nothing.
    Ignore,
}

/// The function that an edit runs.
pub type EditBody<'a> = &'a mut dyn FnMut(&mut dyn AnyEdit) -> Outcome;

/// The keys of a command, as the node provides them. Commands use them through [`Data`].
pub trait Keyspace {
    /// Returns the value of `key`, and counts a hit or a miss. Fails for a value of a built-in type.
    fn read(&mut self, key: Key<'_>) -> Result<Option<AnyValue<'_>>, Error>;

    /// Like [`Self::read`], but counts nothing.
    fn peek(&mut self, key: Key<'_>) -> Result<Option<AnyValue<'_>>, Error>;

    /// See [`Data::linked`].
    fn linked<'k>(&mut self, from: Key<'_>, name: &'k [u8]) -> Result<Option<Key<'k>>, Error>;

    /// Runs `body` on the value of `key`, unless it has another type than `data_type`.
    fn edit(
        &mut self,
        key: Key<'_>,
        data_type: &'static Descriptor,
        if_missing: IfMissing,
        body: EditBody<'_>,
    ) -> Outcome;

    /// Raises a keyspace event of the command's type.
    fn notify(&mut self, event: &'static str, key: Key<'_>);

    /// Like [`Self::notify`], and then raises `del` if the key is gone.
    fn notify_removal(&mut self, event: &'static str, key: Key<'_>);
}

/// A value that is being changed, as the node provides it. Commands use it through [`Edit`].
pub trait AnyEdit {
    fn value(&mut self) -> Option<AnyValue<'_>>;

    fn apply(&mut self, change: AnyChange<'_>) -> Done;

    fn delete(&mut self);
}

/// Typed access to the keys of a command. A value of another type is [`Error::WrongType`].
#[allow(missing_debug_implementations)]
pub struct Data<'c>(pub &'c mut dyn Keyspace);

fn view_of<T: DataType>(found: Option<AnyValue<'_>>) -> Result<Option<T::View<'_>>, Error> {
    found.map(|value| value.view::<T>().ok_or(Error::WrongType)).transpose()
}

impl Data<'_> {
    /// Returns the value of `key` if it exists, and counts a keyspace hit or miss.
    #[inline]
    pub fn read<T: DataType>(&mut self, key: Key<'_>) -> Result<Option<T::View<'_>>, Error> {
        view_of::<T>(self.0.read(key)?)
    }

    /// Like [`Self::read`], but counts nothing. A write uses it to check its keys before the first change.
    #[inline]
    pub fn peek<T: DataType>(&mut self, key: Key<'_>) -> Result<Option<T::View<'_>>, Error> {
        view_of::<T>(self.0.peek(key)?)
    }

    /// Returns the key `name`, to which the value of `from` has a link, or `None` if that key is missing or out of a
    /// link's reach. The caller must check that its value links back. Only for a command with
    /// [`super::Flags::LINKED`].
    ///
    /// Fails if the key may be on another node because its slot is migrating. So a write calls this for all links
    /// before its first change.
    pub fn linked<'k>(&mut self, from: Key<'_>, name: &'k [u8]) -> Result<Option<Key<'k>>, Error> {
        self.0.linked(from, name)
    }

    /// Runs `body`, which may change the value of `key`. If the value is empty afterwards, the key is deleted.
    /// An error does not undo changes, so `body` makes its checks first.
    #[inline]
    pub fn edit<T: DataType, R>(
        &mut self,
        key: Key<'_>,
        if_missing: IfMissing,
        body: impl FnOnce(&mut Edit<'_, T>) -> Result<R, Error>,
    ) -> Result<R, Error> {
        let (mut body, mut result) = (Some(body), None);
        self.0.edit(key, T::DESCRIPTOR, if_missing, &mut |any| {
            let mut edit = Edit { any, buffer: Vec::new(), of: PhantomData };
            result = body.take().map(|body| body(&mut edit)).transpose()?;
            Ok(())
        })?;
        result.ok_or_else(|| Error::err("internal error: an edit did not run"))
    }

    /// Raises a keyspace event of the command's type.
    #[inline]
    pub fn notify(&mut self, event: &'static str, key: Key<'_>) {
        self.0.notify(event, key);
    }

    /// Raises the event of a command that has removed elements, and then `del` if they were the last ones.
    #[inline]
    pub fn notify_removal(&mut self, event: &'static str, key: Key<'_>) {
        self.0.notify_removal(event, key);
    }
}

/// A value of type `T` that is being changed.
#[allow(missing_debug_implementations)]
pub struct Edit<'e, T> {
    any: &'e mut dyn AnyEdit,
    /// Holds the encoding of the current change.
    buffer: Vec<u8>,
    of: PhantomData<T>,
}

impl<T: DataType> Edit<'_, T> {
    /// Returns the current value, if the key exists.
    #[inline]
    pub fn view(&mut self) -> Option<T::View<'_>> {
        self.any.value()?.view::<T>()
    }

    /// Applies `change`, and logs it if it changed anything. The value gets the change from its encoding, as a
    /// replica does.
    #[inline]
    pub fn apply(&mut self, change: T::Change<'_>) -> Done {
        self.any.apply(AnyChange::encode::<T>(change, &mut self.buffer))
    }

    /// Deletes the key.
    pub fn delete(&mut self) {
        self.any.delete();
    }
}
