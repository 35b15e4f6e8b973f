//! Connects [`Array`] to the node. A position in an array is an index.

use crate::rdb;
use crate::value::{Array, Change};
use capstan_node_datatype::checksum::{in_any_order, in_order};
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, Owner};
use capstan_node_datatype::{DataType, Descriptor, Done, NoCommand, Place, SendCommand, Stored};
use std::ops::Range;

/// Redis' number for the type, with which a digest begins.
const DIGEST_TYPE_NUMBER: u32 = 7;
/// Maximum number of empty indexes for which the digest is computed as in Redis, which hashes each of them.
/// Hashing this many takes about 0.2 s.
const DIGEST_GAPS_MAX: u64 = 1_000_000;

static EMPTY: Array = Array::new();

impl DataType for Array {
    const DESCRIPTOR: &'static Descriptor = &crate::ARRAY;
    type View<'a> = &'a Self;
    type Change<'a> = Change<'a>;

    fn view(stored: Stored<'_, Self>) -> &Self {
        stored.large().unwrap_or(&EMPTY)
    }

    fn is_empty(array: &Self) -> bool {
        array.count() == 0
    }

    fn len(array: &Self) -> usize {
        array.count()
    }

    fn memory(&self) -> usize {
        self.allocated_bytes()
    }

    fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        self.relocate_slices(from, relocator)
    }

    fn encode(change: Change<'_>, out: &mut Vec<u8>) -> u8 {
        change.encode(out)
    }

    fn decode(op: u8, bytes: &[u8]) -> Option<Change<'_>> {
        Change::decode(op, bytes)
    }

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Set { .. } | Change::Insert { .. })
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        if let Some(array) = place.large_mut() {
            return array.apply(change);
        }
        let mut array = Self::new();
        let done = array.apply(change);
        place.set_large(array);
        done
    }

    fn end(array: &Self) -> u64 {
        array.length()
    }

    fn describe(
        array: &Self,
        indexes: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        array.describe((indexes.start, indexes.end.saturating_sub(1)), bytes, each)
    }

    fn write_rdb(array: &Self, _: Owner<'_>, out: &mut Vec<u8>) {
        rdb::write(array, out);
    }

    fn read_rdb(input: &mut Input<'_>, _: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        rdb::read(input).map(|array| place.set_large(array))
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        let decimal = |number: u64| number.to_string().into_bytes();
        match change {
            Change::Set { index, value } => send(&[b"ARSET", key, &decimal(index), value]),
            Change::Insert { index, value } => {
                send(&[b"ARSET", key, &decimal(index), value]);
                send(&[b"ARSEEK", key, &decimal(index.saturating_add(1))]);
            }
            Change::Delete { from, to } => send(&[b"ARDELRANGE", key, &decimal(from), &decimal(to)]),
            Change::Seek(index) => send(&[b"ARSEEK", key, &decimal(index)]),
        }
        Ok(())
    }

    fn event(change: Change<'_>) -> Option<&'static str> {
        Some(match change {
            Change::Set { .. } => "arset",
            Change::Insert { .. } => "arinsert",
            Change::Delete { .. } => "ardel",
            Change::Seek(_) => "arseek",
        })
    }

    fn checksum(array: &Self) -> u64 {
        let elements =
            in_any_order(array.iter().map(|(index, value)| in_order([&index.to_le_bytes()[..], value])));
        in_order([&elements.to_le_bytes()[..], &array.cursor().to_le_bytes()])
    }

    /// Redis also digests every empty index, which can take practically forever. An array with more than
    /// [`DIGEST_GAPS_MAX`] empty indexes is therefore digested from its indexes and values, and its digest
    /// differs from Redis'.
    fn digest(array: &Self, append: &mut dyn FnMut(&[u8])) {
        append(&DIGEST_TYPE_NUMBER.to_be_bytes());
        let (is_like_redis, mut next) = (array.length() - array.count() as u64 <= DIGEST_GAPS_MAX, 0);
        for (index, value) in array.iter() {
            if is_like_redis {
                (next..index).for_each(|_| append(b"(null)"));
            } else {
                append(&index.to_be_bytes());
            }
            append(value);
            next = index + 1;
        }
    }
}

#[test]
fn arrays_keep_the_contract_of_a_data_type() {
    capstan_type_testkit::conformance::check(&crate::ARRAY, 1);
}
