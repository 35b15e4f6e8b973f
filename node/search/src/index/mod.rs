//! An index: one [`record`] for each key, and for each field a map from its values to the records' ids.
//!
//! A record lists the terms and numbers under which its id is stored. An update or a deletion therefore
//! removes exactly those entries at once, without the key's old value and without garbage collection. The
//! record has the words in their order, which serves phrases, so the maps hold ids only.

mod deadline;
mod dictionary;
mod evaluate;
mod id_set;
mod numbers;
mod record;
mod select;
mod sorted;
mod table;
mod terms;

use crate::definition::FieldKind;
use crate::{Definition, Document, Error, Hits, Request, limits, packed};
use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;
use deadline::Deadline;
use numbers::NumberIndex;
use record::{NEVER, Record};
use std::sync::Arc;
use table::Table;
use terms::TermIndex;

/// A position in a [`Table`] of records or of terms. Ids are reused.
type Id = u32;

#[derive(Debug)]
pub struct Index {
    definition: Arc<Definition>,
    records: Table<Record>,
    /// The sum of the records' allocations.
    record_bytes: usize,
    /// One for each field of the definition.
    fields: Vec<FieldIndex>,
}

#[derive(Debug)]
enum FieldIndex {
    Terms(Box<TermIndex>),
    Numbers(NumberIndex),
    /// For vectors and NOINDEX fields, whose values are only in the records.
    None,
}

/// The keys that a search may see, and the time that it may take.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub includes_slot: &'a dyn Fn(Slot) -> bool,
    /// A key whose expiry is before this time is not seen.
    pub now: UnixMs,
    /// Polled during the search, which fails once this returns true.
    pub has_timed_out: &'a dyn Fn() -> bool,
}

/// The state of one search.
struct Search<'a> {
    index: &'a Index,
    request: &'a Request,
    deadline: Deadline<'a>,
}

impl Index {
    pub fn new(definition: Arc<Definition>) -> Self {
        let fields = definition.fields.iter().map(|field| match field.kind {
            _ if !field.is_searchable => FieldIndex::None,
            FieldKind::Tag { .. } => FieldIndex::Terms(TermIndex::new(None).into()),
            FieldKind::Text { is_stemmed, .. } => {
                FieldIndex::Terms(TermIndex::new(is_stemmed.then_some(definition.language)).into())
            }
            FieldKind::Numeric => FieldIndex::Numbers(NumberIndex::default()),
            FieldKind::Vector(_) => FieldIndex::None,
        });
        Self { fields: fields.collect(), definition, records: Table::default(), record_bytes: 0 }
    }

    /// Returns the number of keys, including expired ones that have not been removed.
    pub fn key_count(&self) -> usize {
        self.records.len()
    }

    /// Returns an estimate of the memory for keys and values. Its time grows only with the number of fields.
    pub fn memory_bytes(&self) -> usize {
        let fields = self.fields.iter().map(|field| match field {
            FieldIndex::Terms(terms) => terms.memory_bytes(),
            FieldIndex::Numbers(numbers) => numbers.memory_bytes(),
            FieldIndex::None => 0,
        });
        self.records.memory_bytes() + self.record_bytes + fields.sum::<usize>()
    }

    /// Adds `key`, or replaces its values and its expiry. An error leaves the index unchanged.
    pub fn insert(&mut self, key: &[u8], document: &Document, expires: Option<UnixMs>) -> Result<(), Error> {
        let term_counts = self.fields.iter().filter_map(FieldIndex::terms).map(TermIndex::len);
        limits::ENTRIES.check(term_counts.fold(self.records.len() + 1, usize::max))?;
        let (mut bytes, mut term_ids) = (Vec::with_capacity(256), Vec::with_capacity(128));
        packed::push_string(&mut bytes, key);
        for (field, values) in self.fields.iter_mut().zip(&document.fields) {
            if let FieldIndex::Terms(terms) = field {
                terms.assign_ids(&values.values, &mut term_ids);
                packed::push_string(&mut bytes, &term_ids);
            } else {
                packed::push_string(&mut bytes, &values.values);
            }
            packed::push_string(&mut bytes, &values.sort_text);
        }
        let record =
            Record { bytes: bytes[..].into(), slot: Slot::of_key(key), expires: expires.unwrap_or(NEVER) };
        let (id, old) = match self.records.find(key) {
            Some(id) => (id, std::mem::replace(&mut self.records[id], record)),
            None => (self.records.insert(record), Record::default()),
        };
        let new = &self.records[id];
        self.record_bytes = self.record_bytes + new.memory_bytes() - old.memory_bytes();
        update_fields(&mut self.fields, id, &old, new);
        Ok(())
    }

    /// Changes the expiry of `key`, if the index has that key.
    pub fn set_expiry(&mut self, key: &[u8], expires: Option<UnixMs>) {
        if let Some(id) = self.records.find(key) {
            self.records[id].expires = expires.unwrap_or(NEVER);
        }
    }

    /// Removes `key`, and returns whether the index had it.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let Some(id) = self.records.find(key) else { return false };
        let old = self.records.remove(id);
        self.record_bytes -= old.memory_bytes();
        update_fields(&mut self.fields, id, &old, &Record::default());
        true
    }

    pub fn search(&self, request: &Request, scope: Scope<'_>) -> Result<Hits, Error> {
        let mut search = Search { index: self, request, deadline: Deadline::new(scope.has_timed_out) };
        let matches = search.evaluate(&request.query.filter, self.records.ids())?;
        search.select(&matches, scope)
    }
}

impl FieldIndex {
    fn terms(&self) -> Option<&TermIndex> {
        if let Self::Terms(terms) = self { Some(terms) } else { None }
    }
}

/// Moves the record `id` from its `old` values to its `new` values, in the fields that have changed.
fn update_fields(fields: &mut [FieldIndex], id: Id, old: &Record, new: &Record) {
    for (field, (old, new)) in fields.iter_mut().zip(old.all_values().zip(new.all_values())) {
        match field {
            _ if old == new => {}
            FieldIndex::Terms(terms) => terms.update(id, old, new),
            FieldIndex::Numbers(numbers) => numbers.update(id, old, new),
            FieldIndex::None => {}
        }
    }
}
