//! An expanded array or object.

use super::Items;
use super::sequence::Sequence;
use crate::change::Action;
use crate::location::{Location, Step};
use crate::packed::{self, Form, Header};
use crate::value::{Json, Shape, Text};
use capstan_node_datatype::memory::{Relocator, allocation_size};
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use std::hash::BuildHasher;
use std::ops::ControlFlow;

#[derive(Debug, Clone)]
pub(crate) struct Container {
    /// The elements of an array, or the names and values of an object in turn.
    items: Sequence,
    /// The index of an object. An array has none.
    names: Option<NameIndex>,
}

/// Finds the members of an object. Nothing depends on the order of its table, so its seed may be random.
#[derive(Debug, Clone, Default)]
struct NameIndex {
    table: HashTable<IndexEntry>,
    hasher: RandomState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IndexEntry {
    /// The hash of the name, kept so that the table grows without reading any name.
    hash: u32,
    /// The index of the item that is the name.
    item: u32,
}

impl IndexEntry {
    /// Spreads the hash over the 64 bits that the table uses.
    fn table_hash(&self) -> u64 {
        u64::from(self.hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

impl NameIndex {
    fn entry_for(&self, name: &[u8], item: usize) -> IndexEntry {
        IndexEntry { hash: self.hasher.hash_one(name) as u32, item: item as u32 }
    }

    fn insert(&mut self, name: &[u8], item: usize) {
        let entry = self.entry_for(name, item);
        self.table.insert_unique(entry.table_hash(), entry, IndexEntry::table_hash);
    }

    fn remove(&mut self, name: &[u8], item: usize) {
        let entry = self.entry_for(name, item);
        if let Ok(found) = self.table.find_entry(entry.table_hash(), |other| *other == entry) {
            found.remove();
        }
        if self.table.len() < self.table.capacity() / 4 {
            self.table.shrink_to_fit(IndexEntry::table_hash);
        }
    }
}

fn bytes_of(name: Json<'_>) -> &[u8] {
    if let Shape::String(text) = name.shape() { text.bytes } else { &[] }
}

impl Container {
    /// Expands a packed array or object.
    pub(super) fn expand(value: &[u8]) -> Self {
        let (mut items, mut names) = (Sequence::default(), None);
        items.splice(0..0, |writer| writer.extend(packed::body(value)));
        if let Shape::Object(len) = packed::shape(value) {
            let index =
                names.insert(NameIndex { table: HashTable::with_capacity(len), ..NameIndex::default() });
            for (member, (name, _)) in packed::members(value).enumerate() {
                index.insert(name.bytes, 2 * member);
            }
        }
        Self { items, names }
    }

    /// Returns the header that the container has in packed form.
    #[inline]
    pub(crate) const fn header(&self) -> Header {
        let form = if self.names.is_some() { Form::Object } else { Form::Array };
        Header { form, body_bytes: self.items.size(), items: self.items.len() }
    }

    /// Returns the size in packed form.
    pub(crate) fn size(&self) -> usize {
        self.header().encode().len() + self.items.size()
    }

    pub(crate) fn memory(&self) -> usize {
        self.items.memory()
            + self.names.as_ref().map_or(0, |names| allocation_size(names.table.allocation_size()))
    }

    #[inline]
    pub(crate) fn items_from(&self, first: usize) -> Items<'_> {
        self.items.items_from(first)
    }

    pub(crate) fn child(&self, step: Step<'_>) -> Option<Json<'_>> {
        self.find(step).map(|(_, value)| value)
    }

    /// Returns the value that `step` names, with the index of its item.
    fn find(&self, step: Step<'_>) -> Option<(usize, Json<'_>)> {
        match (step, &self.names) {
            (Step::Index(index), None) => Some((index, self.items_from(index).next()?)),
            (Step::Name(name), Some(names)) => {
                let wanted = names.entry_for(name, 0);
                let mut candidates =
                    names.table.iter_hash(wanted.table_hash()).filter(|entry| entry.hash == wanted.hash);
                candidates.find_map(|entry| {
                    let mut items = self.items_from(entry.item as usize);
                    let (found, value) = (items.next()?, items.next()?);
                    (bytes_of(found) == name).then_some((entry.item as usize + 1, value))
                })
            }
            _ => None,
        }
    }

    /// Applies any action but the replacement of the container itself.
    pub(super) fn edit(&mut self, location: Location<'_>, action: Action<'_>) -> Option<()> {
        let Some((step, rest)) = location.split_first() else { return self.edit_array(action) };
        match (self.find(step).map(|(item, _)| item), step, action) {
            (Some(item), Step::Index(_), Action::Delete) if rest.is_root() => {
                self.items.splice(item..item + 1, |_| ());
                Some(())
            }
            (Some(item), Step::Name(name), Action::Delete) if rest.is_root() => {
                self.remove_member(name, item - 1)
            }
            (Some(item), ..) => self.items.edit(item, rest, action),
            (None, Step::Name(name), Action::Put(value)) if rest.is_root() => self.add_member(name, value),
            (None, ..) => None,
        }
    }

    fn edit_array(&mut self, action: Action<'_>) -> Option<()> {
        let len = self.names.is_none().then_some(self.items.len())?;
        match action {
            Action::Append(elements) => self.items.splice(len..len, |writer| writer.extend(elements)),
            Action::Insert { index, elements } if index <= len => {
                self.items.splice(index..index, |writer| writer.extend(elements));
            }
            Action::Trim { start, end } if start < end && end <= len => {
                for dropped in [end..len, 0..start].into_iter().filter(|dropped| !dropped.is_empty()) {
                    self.items.splice(dropped, |_| ());
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn add_member(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let (end, mut packed_name) = (self.items.len(), Vec::with_capacity(name.len() + 16));
        self.names.as_mut()?.insert(name, end);
        packed::append_string(Text::new(name), &mut packed_name);
        self.items.splice(end..end, |writer| {
            writer.extend(&packed_name);
            writer.extend(value);
        });
        Some(())
    }

    /// Removes the member whose name is at `item`, and moves the last member into the gap.
    fn remove_member(&mut self, name: &[u8], item: usize) -> Option<()> {
        let names = self.names.as_mut()?;
        names.remove(name, item);
        let (last_value, last_name) = (self.items.pop()?, self.items.pop()?);
        if item < self.items.len() {
            names.remove(bytes_of(last_name.as_json()), self.items.len());
            names.insert(bytes_of(last_name.as_json()), item);
            self.items.splice(item..item + 2, |writer| {
                writer.push_part(last_name);
                writer.push_part(last_value);
            });
        }
        Some(())
    }

    pub(crate) fn for_each_piece(&self, each: &mut dyn FnMut(&[u8])) {
        each(&self.header().encode());
        self.items.for_each_piece(each);
    }

    /// See [`super::Part::relocate`].
    pub(super) fn relocate(
        &mut self,
        offset: usize,
        from: usize,
        relocator: &mut dyn Relocator,
    ) -> ControlFlow<usize> {
        if offset >= from {
            self.items.relocate_list(relocator);
        }
        self.items.relocate_runs(offset + self.header().encode().len(), from, relocator)
    }
}

#[cfg(test)]
impl Container {
    /// Checks the runs, and that the index finds exactly the members.
    pub(crate) fn assert_sound(&self) {
        self.items.assert_sound();
        assert!(self.size() > super::REPACK_BYTES);
        if let Some(names) = &self.names {
            assert_eq!(2 * names.table.len(), self.items.len());
            for (item, name) in self.items_from(0).enumerate().step_by(2) {
                assert_eq!(self.find(Step::Name(bytes_of(name))).map(|(value, _)| value), Some(item + 1));
            }
        }
    }
}
