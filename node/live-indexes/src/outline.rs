//! The main facts of a definition, for showing it to people.

use crate::Schema;
use capstan_search_engine::definition::{Field, FieldKind, KeyType};

#[derive(Debug)]
pub struct Outline<'a> {
    /// `HASH` or `JSON`.
    pub key_type: &'static str,
    /// There is at least one prefix. An empty one covers all keys.
    pub prefixes: &'a [Vec<u8>],
    pub fields: Vec<FieldOutline<'a>>,
}

#[derive(Debug)]
pub struct FieldOutline<'a> {
    /// The name in queries.
    pub name: &'a [u8],
    /// The field of a hash, or a JSON path.
    pub path: &'a [u8],
    /// The type, as FT.CREATE writes it.
    pub kind: &'static str,
}

impl<'a> FieldOutline<'a> {
    fn of(field: &'a Field) -> Self {
        let kind = match field.kind {
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Vector(options) => options.hnsw.map_or("VECTOR FLAT", |_| "VECTOR HNSW"),
        };
        Self { name: &field.name, path: &field.path, kind }
    }
}

impl Schema {
    pub fn outline(&self) -> Outline<'_> {
        let key_type = match self.definition.key_type {
            KeyType::Hash => "HASH",
            KeyType::Json => "JSON",
        };
        let fields = self.definition.fields().iter().map(FieldOutline::of).collect();
        Outline { key_type, prefixes: &self.definition.prefixes, fields }
    }
}
