//! The interface between the node and a registered data type: any type but strings, hashes, lists, sets,
//! sorted sets and streams.
//!
//! A type is a crate that implements [`DataType`], and exports a [`Descriptor`] with its names, numbers and
//! commands. It depends on this crate alone, so it builds and is tested without the node. The registry in
//! `node/store/src/registered/registry.rs` lists the descriptors.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

pub mod checksum;
pub mod command;
mod descriptor;
pub mod erased;
pub mod memory;
pub mod rdb;
mod stored;

pub use capstan_base::level::Level;
pub use capstan_node_resp::{self as resp, numbers};
pub use descriptor::{Descriptor, Module, Provider, Samples};
pub use stored::{Place, Stored};

use command::selection::Label;
use command::{Data, Outcome};
use memory::Relocator;
use rdb::input::Input;
use rdb::{FormatError, Owner};
use resp::key::Key;
use std::fmt::Debug;
use std::ops::Range;

/// The result of applying a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// Nothing changed, so the effect need not be logged.
    Nothing,
    /// An existing element was modified.
    Changed,
    /// An element was added.
    Added,
    /// One or more elements were removed. A change that empties a value must return this.
    Removed,
}

/// No command makes a Redis server reproduce a change, so a follower needs the whole value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoCommand;

/// Receives a command for a follower, as its words.
pub type SendCommand<'a> = &'a mut dyn FnMut(&[&[u8]]);

/// A registered data type. `Self` is the form in which a large value is stored; a small one may be packed
/// into its entry instead (see [`Stored`]).
///
/// A value begins **blank**, as zero packed bytes, and from then on changes only through [`Self::apply`].
/// No method may panic on a blank or half-copied value, nor use a clock or randomness.
///
/// # Copying in parts
///
/// A large value is copied while clients change it. The copy starts blank, and receives the parts from
/// [`Self::describe`] and the logged changes in the order in which they happened. It must then equal the
/// original. That holds if each change states a result that does not depend on the parts that are still
/// missing, or if the first part holds the whole value.
pub trait DataType: Clone + Debug + Send + Sync + 'static {
    const DESCRIPTOR: &'static Descriptor;
    /// A read-only view of a value in either form.
    type View<'a>: Copy;
    /// A change to a value, as the log records it.
    type Change<'a>: Copy;

    fn view(stored: Stored<'_, Self>) -> Self::View<'_>;

    /// Returns whether the key must be deleted when its command ends. A blank value is empty.
    fn is_empty(view: Self::View<'_>) -> bool;

    /// Returns the lowest feature level at which the value may exist.
    fn level(_: Self::View<'_>) -> Level {
        Self::DESCRIPTOR.level
    }

    /// Returns the lowest feature level that has the op code `op`.
    #[must_use]
    fn level_of_op(_op: u8) -> Level {
        Self::DESCRIPTOR.level
    }

    /// Returns the encoding version of the value's RDB form, if it is not the one in [`Provider::Module`].
    fn rdb_version(_: Self::View<'_>) -> Option<u16> {
        None
    }

    /// Returns the number of elements, from which the work of DUMP, COPY and DEL is estimated. A type without
    /// elements returns as many as would take equally long. Takes constant time.
    fn len(view: Self::View<'_>) -> usize;

    /// Returns the bytes that `self` has allocated. Takes constant time.
    fn memory(&self) -> usize;

    /// Passes each allocation of `self` to `relocator`, beginning at the position `from`, for as long as
    /// `relocator` has budget. Returns the position at which to continue, or `None` at the end.
    fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64>;

    /// Appends `change` to `out`, and returns its op code. The result is a stored format.
    fn encode(change: Self::Change<'_>, out: &mut Vec<u8>) -> u8;

    /// Decodes what [`Self::encode`] wrote. Returns `None` if `op` is unknown or `bytes` are invalid for it.
    fn decode(op: u8, bytes: &[u8]) -> Option<Self::Change<'_>>;

    /// Makes the checks that are too slow for [`Self::decode`]. They run once, on a change from a disk or a
    /// peer, and not on one that a command has just made.
    fn is_valid(_: Self::Change<'_>) -> bool {
        true
    }

    /// Returns whether `change` creates the key if it is missing or has another type.
    fn creates(change: Self::Change<'_>) -> bool;

    /// Applies `change`. Never fails: a change that does not fit the value does nothing.
    fn apply(place: Place<'_, Self>, change: Self::Change<'_>) -> Done;

    /// Returns the position at which a copy stops. The type decides what a position is. Data that is appended
    /// later reaches the copy through the log.
    fn end(view: Self::View<'_>) -> u64;

    /// Calls `each` with the changes that rebuild the value at `positions`, and stops after about `bytes`
    /// bytes, but not before it has advanced. Returns the position at which to continue, or `None` at the
    /// end.
    ///
    /// The first change for position 0 creates the key. The changes for any other position must not alter a
    /// copy that is already complete. `positions` may come from a value that was replaced since.
    fn describe(
        view: Self::View<'_>,
        positions: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Self::Change<'_>),
    ) -> Option<u64>;

    /// Appends the value in the RDB format. For a module's type, that is the parts between the module's id
    /// and the end marker (see [`rdb::module`]).
    fn write_rdb(view: Self::View<'_>, owner: Owner<'_>, out: &mut Vec<u8>);

    /// Reads what [`Self::write_rdb`] or another server wrote into the blank `place`. `version` is the
    /// encoding version in a module's id, or 0. The input is untrusted.
    fn read_rdb(input: &mut Input<'_>, version: u16, place: Place<'_, Self>) -> Result<(), FormatError>;

    /// Returns the state that Redis' RDB form lacks or rounds, if there is any. It goes wherever the links go, in a
    /// field that other servers ignore. The result is a stored format.
    fn supplement(_: Self::View<'_>) -> Option<Vec<u8>> {
        None
    }

    /// Applies the result of [`Self::supplement`] after [`Self::read_rdb`]. The input is untrusted. Returns `None`, and
    /// changes nothing, if it does not match the value.
    fn read_supplement(_: Place<'_, Self>, _bytes: &[u8]) -> Option<()> {
        None
    }

    /// Sends the commands with which a Redis server that has the same value at `key` reproduces `change`.
    /// They must not fail there, and have the key as their second word. Sends nothing if it returns an error.
    fn commands(change: Self::Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand>;

    /// Returns the keyspace event that a replica raises for `change`, if any.
    fn event(_: Self::Change<'_>) -> Option<&'static str> {
        None
    }

    /// Returns whether `change` may give a blocked reader of its key something to return.
    fn wakes_readers(_: Self::Change<'_>) -> bool {
        false
    }

    /// Returns whether `change` says that the key's next changes follow from that of a key in another slot. A Redis replica
    /// derives such changes by itself, so it must get them after that change, in order to correct its own results.
    fn begins_derived_changes(_: Self::Change<'_>) -> bool {
        false
    }

    /// Calls `each` with the names of the keys to which the value has a link. They are in the value's database.
    ///
    /// A link counts only while the value at its other end has a link back, so deleting, replacing or evicting a key
    /// need not change any other. A command with [`command::Flags::LINKED`] can reach the linked keys, and MIGRATE
    /// moves them together.
    fn links<'a>(_: Self::View<'a>, _each: &mut dyn FnMut(&'a [u8])) {}

    /// Removes the links of a copy that is not stored yet. Otherwise, copying it back over the original would revive
    /// the links with an outdated state.
    fn remove_links(_: Place<'_, Self>) {}

    /// Updates both ends of the links of the value at `to`, which RENAME has just moved there from the key `from`.
    /// RENAME has checked that [`Data::linked`] succeeds for each link.
    fn follow_rename(_: &mut Data<'_>, _from: &[u8], _to: Key<'_>) -> Outcome {
        Ok(())
    }

    /// Calls `each` with the labels by which a [`command::selection::Selection`] finds the value. The node indexes them,
    /// so [`Self::memory`] must include [`command::selection::index_bytes`].
    fn labels<'a>(_: Self::View<'a>, _each: &mut dyn FnMut(Label<'a>)) {}

    /// Returns whether a change with the op code `op` may change the labels.
    #[must_use]
    fn changes_labels(_op: u8) -> bool {
        false
    }

    /// Returns a checksum that does not depend on the value's layout in memory. Backups store it, so it must
    /// never change.
    fn checksum(view: Self::View<'_>) -> u64;

    /// Calls `append` with the pieces that DEBUG DIGEST-VALUE mixes, in order.
    fn digest(view: Self::View<'_>, append: &mut dyn FnMut(&[u8])) {
        append(Self::DESCRIPTOR.name.as_bytes());
        append(&Self::checksum(view).to_le_bytes());
    }
}
