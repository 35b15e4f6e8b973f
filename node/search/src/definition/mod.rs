//! The definition of an index: the keys that it covers, and the fields that it reads from them.

mod parse;

use crate::text::Language;
use hashbrown::HashSet;

#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    pub key_type: KeyType,
    /// The prefixes of the covered keys. There is at least one, which may be empty.
    pub prefixes: Vec<Vec<u8>>,
    pub default_score: f64,
    /// The words that are not indexed, in lower case.
    pub(crate) stop_words: HashSet<Vec<u8>>,
    pub(crate) language: Language,
    pub(crate) fields: Vec<Field>,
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
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FieldKind {
    Tag { separator: Option<u8>, is_case_sensitive: bool },
    Numeric,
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
    pub dimensions: usize,
    pub metric: Metric,
    /// The parameters of a field that was declared HNSW. Such a field is searched exactly too.
    pub hnsw: Option<HnswOptions>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct HnswOptions {
    pub m: usize,
    pub ef_construction: usize,
    pub ef_runtime: usize,
    pub epsilon: f64,
}

impl Definition {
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
