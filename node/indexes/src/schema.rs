//! The parsed form of a stored definition.

use crate::entry::Contents;
use capstan_node_store::Entry;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::search_index::Arguments;
use capstan_search::definition::KeyType;
use capstan_search::{Definition, Error};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug)]
pub struct Schema {
    pub name: String,
    pub definition: Arc<Definition>,
    /// The slots in which the index can have keys.
    pub slots: SlotSet,
    /// A hash of the arguments, by which two nodes know that they have the same definition.
    pub fingerprint: u64,
}

pub(crate) fn slices(arguments: &Arguments) -> Vec<&[u8]> {
    arguments.iter().map(Vec::as_slice).collect()
}

impl Schema {
    /// Parses the `parts` of an index's row.
    pub fn parse(name: &str, parts: &[Arguments]) -> Result<Arc<Self>, Error> {
        let mut commands = parts.iter().map(slices);
        let created = Definition::parse(&commands.next().unwrap_or_default())?;
        let definition = commands.try_fold(created, |definition, fields| definition.with_fields(&fields))?;
        for field in definition.fields().iter().filter(|_| definition.key_type == KeyType::Json) {
            capstan_type_json::read::check_path(&field.path)
                .map_err(|why| crate::entry::path_error(&field.path, &why))?;
        }
        let hash_part = |seed, part: &Arguments| {
            part.iter().fold(seed ^ part.len() as u64, |seed, argument| xxh3_64_with_seed(argument, seed))
        };
        let (slots, fingerprint) = (definition.slots(), parts.iter().fold(0, hash_part));
        Ok(Arc::new(Self { name: name.to_owned(), definition: Arc::new(definition), slots, fingerprint }))
    }

    /// Returns whether the index holds `entry`, which is in the indexed database.
    pub fn indexes(&self, entry: &Entry) -> bool {
        self.definition.covers(entry.key())
            && Contents::of(entry, &self.definition)
                .is_some_and(|contents| contents.document(&self.definition).is_ok())
    }
}
