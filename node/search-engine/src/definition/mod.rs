//! The definition of an index: the keys that it covers, and the fields that it reads from them.

mod describe;
mod key_options;
mod parse;
mod synonyms;

pub use synonyms::Synonyms;

use crate::text::{Language, StopWords};
use capstan_base::slot::Slot;
use capstan_base::slot_set::SlotSet;
use capstan_distance::{ElementType, Metric, Space};
use key_options::KeyOptions;

#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    pub key_type: KeyType,
    /// The prefixes of the covered keys. There is at least one, which may be empty.
    pub prefixes: Vec<Vec<u8>>,
    pub default_score: f64,
    /// The words that are not indexed, in lower case.
    pub(crate) stop_words: StopWords,
    pub(crate) language: Language,
    pub(crate) fields: Vec<Field>,
    pub(crate) key_options: KeyOptions,
    /// Whether SKIPINITIALSCAN was given. The existing keys are indexed anyway, because each replica builds its own index.
    pub has_skip_option: bool,
    /// Only queries use these.
    pub synonyms: Synonyms,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    Hash,
    Json,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The field of a hash, or a JSON path. This crate does not interpret it.
    pub path: Vec<u8>,
    /// The name in queries.
    pub name: Vec<u8>,
    pub kind: FieldKind,
    pub sortable: Sortable,
    /// False for NOINDEX: the field can order hits, but matches no query.
    pub is_searchable: bool,
    pub indexes_missing: bool,
    pub indexes_empty: bool,
    /// Whether WITHSUFFIXTRIE was given, which changes nothing.
    pub has_suffix_option: bool,
    /// The value of PHONETIC. All values choose the same algorithm.
    pub phonetic_matcher: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FieldKind {
    Tag { separator: Option<u8>, is_case_sensitive: bool },
    Numeric,
    Geo,
    Text { weight: f64, is_stemmed: bool },
    Vector(VectorOptions),
}

/// Whether the index keeps a TAG or TEXT value for sorting. It always keeps numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sortable {
    No,
    LowerCase,
    Unchanged,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct VectorOptions {
    pub space: Space,
    /// `None` for a FLAT field.
    pub hnsw: Option<HnswOptions>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct HnswOptions {
    pub m: usize,
    pub ef_construction: usize,
    pub ef_runtime: usize,
    pub epsilon: f64,
}

const ELEMENT_TYPES: &[(&str, ElementType)] = &[
    ("FLOAT32", ElementType::Float32),
    ("FLOAT64", ElementType::Float64),
    ("FLOAT16", ElementType::Float16),
    ("BFLOAT16", ElementType::BFloat16),
    ("INT8", ElementType::Int8),
    ("UINT8", ElementType::UInt8),
];
const HNSW_DEFAULTS: HnswOptions = HnswOptions { m: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 };
const METRICS: &[(&str, Metric)] =
    &[("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

impl Field {
    /// Returns how much each word of the field counts in a score.
    pub(crate) const fn weight(&self) -> f64 {
        if let FieldKind::Text { weight, .. } = self.kind { weight } else { 0.0 }
    }
}

impl Definition {
    /// Returns the slots in which a covered key can be. A prefix with a whole hash tag has only one.
    pub fn slots(&self) -> SlotSet {
        let slot_of = |prefix: &Vec<u8>| {
            let mut after_brace = prefix.iter().skip_while(|byte| **byte != b'{').skip(1);
            after_brace
                .position(|byte| *byte == b'}')
                .filter(|tag_len| *tag_len > 0)
                .map(|_| Slot::of_key(prefix))
        };
        self.prefixes.iter().map(slot_of).collect::<Option<_>>().unwrap_or_else(SlotSet::all)
    }

    /// Returns the name of an option that nodes below feature level 10 cannot parse.
    pub fn extended_option(&self) -> Option<&'static str> {
        let options = [
            ("FILTER", self.key_options.filter.is_some()),
            ("SCORE_FIELD", self.key_options.score_field.is_some()),
            ("LANGUAGE_FIELD", self.key_options.language_field.is_some()),
            ("PAYLOAD_FIELD", self.key_options.payload_field.is_some()),
            ("SKIPINITIALSCAN", self.has_skip_option),
            ("PHONETIC", self.fields.iter().any(|field| field.phonetic_matcher.is_some())),
        ];
        options.into_iter().find_map(|(name, is_given)| is_given.then_some(name))
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub fn fields(&self) -> &[Field] {
        &self.fields
    }

    /// Returns the position of the field that queries call `name`.
    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Returns the TEXT fields with their positions.
    pub(crate) fn text_fields(&self) -> impl Iterator<Item = (usize, &Field)> {
        self.fields.iter().enumerate().filter(|(_, field)| matches!(field.kind, FieldKind::Text { .. }))
    }
}
