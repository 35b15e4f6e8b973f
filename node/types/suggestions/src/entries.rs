//! The entries of a dictionary, numbered without gaps. They are kept in pages, so that growth never copies them all.

use crate::boxed;
use crate::text::Text;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use std::ops::Index;

const PAGE_LEN: usize = 64;

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    /// The text, followed by the payload.
    bytes: Box<[u8]>,
    text_bytes: u16,
    chars: u8,
    /// The score that FT.SUGADD has given. It is never NaN or a negative zero.
    pub(crate) weight: f32,
}

impl Entry {
    pub(crate) fn new(text: Text<'_>, weight: f32, payload: &[u8]) -> Self {
        let bytes = [text.bytes(), payload].concat().into_boxed_slice();
        Self { bytes, text_bytes: text.bytes().len() as u16, chars: text.chars(), weight }
    }

    pub(crate) fn text(&self) -> Text<'_> {
        Text::from_parts(&self.bytes[..self.text_bytes.into()], self.chars)
    }

    /// Returns the payload, which is empty if the entry has none.
    pub(crate) fn payload(&self) -> &[u8] {
        &self.bytes[self.text_bytes.into()..]
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Entries {
    /// Every page but the last is full, and none is empty.
    pages: Vec<Box<[Entry]>>,
    /// The bytes that the entries themselves have allocated.
    entry_bytes: usize,
}

impl Entries {
    pub(crate) fn len(&self) -> usize {
        self.pages.last().map_or(0, |last| (self.pages.len() - 1) * PAGE_LEN + last.len())
    }

    pub(crate) fn memory(&self) -> usize {
        let full_pages = self.len() / PAGE_LEN * allocation_size(PAGE_LEN * size_of::<Entry>());
        let last_page = allocation_size(self.len() % PAGE_LEN * size_of::<Entry>());
        let table = allocation_size(self.pages.capacity() * size_of::<Box<[Entry]>>());
        table + full_pages + last_page + self.entry_bytes
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.pages.iter().flatten()
    }

    /// Appends `entry`, and returns its number.
    pub(crate) fn push(&mut self, entry: Entry) -> u32 {
        let id = self.len();
        self.entry_bytes += boxed::bytes(&entry.bytes);
        match self.pages.get_mut(id / PAGE_LEN) {
            Some(page) => boxed::insert(page, id % PAGE_LEN, entry),
            None => self.pages.push(Box::new([entry])),
        }
        id as u32
    }

    pub(crate) fn set_weight(&mut self, id: u32, weight: f32) {
        self.entry_mut(id).weight = weight;
    }

    pub(crate) fn replace(&mut self, id: u32, entry: Entry) {
        self.entry_bytes += boxed::bytes(&entry.bytes);
        self.entry_bytes -= boxed::bytes(&std::mem::replace(self.entry_mut(id), entry).bytes);
    }

    /// Removes an entry, and gives its number to the last one.
    pub(crate) fn swap_remove(&mut self, id: u32) {
        let Some(page) = self.pages.last_mut() else { return };
        let last = boxed::remove(page, page.len() - 1);
        if page.is_empty() {
            self.pages.pop();
            if self.pages.len() <= self.pages.capacity() / 4 {
                self.pages.shrink_to_fit();
            }
        }
        self.entry_bytes -= boxed::bytes(&last.bytes);
        if (id as usize) < self.len() {
            self.replace(id, last);
        }
    }

    /// Visits the allocation of an entry, and that of the page that begins with it.
    pub(crate) fn relocate(&mut self, id: u32, relocator: &mut dyn Relocator) {
        if id == 0 {
            relocator.visit_vec(&mut self.pages);
        }
        if (id as usize).is_multiple_of(PAGE_LEN) {
            boxed::relocate(&mut self.pages[id as usize / PAGE_LEN], relocator);
        }
        boxed::relocate(&mut self.entry_mut(id).bytes, relocator);
    }

    fn entry_mut(&mut self, id: u32) -> &mut Entry {
        &mut self.pages[id as usize / PAGE_LEN][id as usize % PAGE_LEN]
    }
}

impl Index<u32> for Entries {
    type Output = Entry;

    fn index(&self, id: u32) -> &Entry {
        &self.pages[id as usize / PAGE_LEN][id as usize % PAGE_LEN]
    }
}
