//! Connects [`Dictionary`] to the node.
//!
//! A copy goes from the last entry to the first, which misses none when a removal moves one. Its position is
//! [`COPY_END`] minus the number of entries that remain.

use crate::change::Change;
use crate::dictionary::{Dictionary, LEN_MAX};
use crate::rdb;
use capstan_node_datatype::checksum::{in_any_order, in_order};
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, Owner};
use capstan_node_datatype::{DataType, Descriptor, Done, NoCommand, Place, SendCommand, Stored};
use std::ops::Range;

const COPY_END: u64 = LEN_MAX as u64 + 1;
/// The bytes that a copied entry takes beside its text and its payload.
const ENTRY_OVERHEAD_BYTES: usize = 16;

impl DataType for Dictionary {
    const DESCRIPTOR: &'static Descriptor = &crate::SUGGESTIONS;
    /// `None` for a blank value.
    type View<'a> = Option<&'a Self>;
    type Change<'a> = Change<'a>;

    fn view(stored: Stored<'_, Self>) -> Option<&Self> {
        stored.large()
    }

    /// A dictionary without entries can exist, as in Redis, so FT.SUGDEL deletes the key itself.
    fn is_empty(dictionary: Option<&Self>) -> bool {
        dictionary.is_none()
    }

    fn len(dictionary: Option<&Self>) -> usize {
        dictionary.map_or(0, |dictionary| dictionary.entries().len())
    }

    fn memory(&self) -> usize {
        self.entries().memory() + self.trie().memory()
    }

    fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        self.relocate_entries(from, relocator)
    }

    fn encode(change: Change<'_>, out: &mut Vec<u8>) -> u8 {
        change.encode(out)
    }

    fn decode(op: u8, bytes: &[u8]) -> Option<Change<'_>> {
        Change::decode(op, bytes)
    }

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Create)
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        match (change, place.large_mut()) {
            (Change::Create, _) => {
                place.set_large(Self::default());
                Done::Changed
            }
            (Change::Put { text, weight, payload }, Some(dictionary)) => {
                dictionary.put(text, weight, payload)
            }
            (Change::Remove(text), Some(dictionary)) => dictionary.remove(text),
            (Change::Put { .. } | Change::Remove(_), None) => Done::Nothing,
        }
    }

    fn end(_: Option<&Self>) -> u64 {
        COPY_END
    }

    fn describe(
        dictionary: Option<&Self>,
        positions: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        let (entries, mut described) = (dictionary?.entries(), 0);
        if positions.start == 0 {
            each(Change::Create);
        }
        let remaining = COPY_END.saturating_sub(positions.start).min(entries.len() as u64);
        for id in (0..remaining as u32).rev() {
            let (text, weight, payload) = (entries[id].text(), entries[id].weight, entries[id].payload());
            each(Change::Put { text, weight, payload });
            described += ENTRY_OVERHEAD_BYTES + text.bytes().len() + payload.len();
            if described >= bytes && id > 0 {
                return Some(COPY_END - u64::from(id));
            }
        }
        None
    }

    fn write_rdb(dictionary: Option<&Self>, _: Owner<'_>, out: &mut Vec<u8>) {
        dictionary.into_iter().for_each(|dictionary| rdb::write(dictionary, out));
    }

    fn read_rdb(input: &mut Input<'_>, version: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        rdb::read(input, version).map(|dictionary| place.set_large(dictionary))
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        match change {
            // Redis creates the key, and ignores the empty text.
            Change::Create => send(&[b"FT.SUGADD", key, b"", b"1"]),
            Change::Put { text, weight, payload } => {
                // Redis ignores a score of zero, so only an increment leads to it.
                let score = if weight == 0.0 { "1".to_owned() } else { format!("{:e}", f64::from(weight)) };
                let words = [b"FT.SUGADD", key, text.bytes(), score.as_bytes(), b"PAYLOAD", payload];
                send(if payload.is_empty() { &words[..4] } else { &words });
                if weight == 0.0 {
                    send(&[b"FT.SUGADD", key, text.bytes(), b"-1", b"INCR"]);
                }
            }
            Change::Remove(text) => send(&[b"FT.SUGDEL", key, text.bytes()]),
        }
        Ok(())
    }

    fn checksum(dictionary: Option<&Self>) -> u64 {
        let entries = dictionary.into_iter().flat_map(|dictionary| dictionary.entries().iter());
        in_any_order(
            entries
                .map(|entry| in_order([entry.text().bytes(), &entry.weight.to_le_bytes(), entry.payload()])),
        )
    }
}
