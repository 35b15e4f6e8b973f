//! The parsed form of a stored definition.

use crate::entry::Contents;
use capstan_node_store::Entry;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::search_index::{Arguments, IndexRow, SynonymGroups};
use capstan_search_engine::definition::{KeyType, Synonyms};
use capstan_search_engine::{Definition, Error};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug)]
pub struct Schema {
    pub name: String,
    pub definition: Arc<Definition>,
    /// The slots in which the index can have keys.
    pub slots: SlotSet,
    /// A hash of the arguments, which decide what the index stores.
    pub fingerprint: u64,
    /// A hash of the synonyms, or 0 if there are none.
    synonyms_hash: u64,
}

pub(crate) fn slices(arguments: &Arguments) -> Vec<&[u8]> {
    arguments.iter().map(Vec::as_slice).collect()
}

impl Schema {
    pub fn of(row: &IndexRow) -> Result<Arc<Self>, Error> {
        Ok(Self::parse(&row.name, &row.parts)?.with_synonyms(&row.synonyms))
    }

    /// Parses the `parts` of an index's row. The result has no synonyms.
    pub fn parse(name: &str, parts: &[Arguments]) -> Result<Arc<Self>, Error> {
        let mut commands = parts.iter().map(slices);
        let created = Definition::parse(&commands.next().unwrap_or_default())?;
        let definition = commands.try_fold(created, |definition, fields| definition.with_fields(&fields))?;
        for path in definition.paths().filter(|_| definition.key_type == KeyType::Json) {
            capstan_type_json::read::check_path(path).map_err(|why| crate::entry::path_error(path, &why))?;
        }
        let hash_part = |seed, part: &Arguments| {
            part.iter().fold(seed ^ part.len() as u64, |seed, argument| xxh3_64_with_seed(argument, seed))
        };
        let (slots, fingerprint) = (definition.slots(), parts.iter().fold(0, hash_part));
        Ok(Arc::new(Self {
            name: name.to_owned(),
            definition: Arc::new(definition),
            slots,
            fingerprint,
            synonyms_hash: 0,
        }))
    }

    /// Returns the same schema with `groups` as its synonyms.
    pub(crate) fn with_synonyms(self: Arc<Self>, groups: &SynonymGroups) -> Arc<Self> {
        let synonyms_hash = groups.values().fold(0, |seed, words| {
            words.iter().fold(seed ^ words.len() as u64, |seed, word| xxh3_64_with_seed(word, seed))
        });
        if synonyms_hash == self.synonyms_hash {
            return self;
        }
        let mut definition = Definition::clone(&self.definition);
        definition.synonyms = Synonyms::default();
        groups.values().for_each(|words| definition.synonyms.add_group(words.iter().cloned()));
        let (name, slots, fingerprint) = (self.name.clone(), self.slots.clone(), self.fingerprint);
        Arc::new(Self { name, definition: Arc::new(definition), slots, fingerprint, synonyms_hash })
    }

    /// Returns a hash by which two nodes know that a query means the same to them.
    pub const fn query_hash(&self) -> u64 {
        self.fingerprint ^ self.synonyms_hash
    }

    /// Returns whether the index holds `entry`, which is in the indexed database.
    pub fn indexes(&self, entry: &Entry) -> bool {
        self.definition.covers(entry.key())
            && Contents::of(entry, &self.definition).is_some_and(|contents| {
                matches!(contents.document(entry.key(), &self.definition), Ok(Some(_)))
            })
    }
}
