//! The search indexes, and the content of the documents that they cover. A document derives from a version number.

use crate::model::{Command, command};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub(crate) const HASH_DIMENSIONS: usize = 256;
pub(crate) const JSON_DIMENSIONS: usize = 8;

/// The type of a document. Each has one index, which covers all keys of the type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Hash,
    Json,
}

impl Format {
    pub(crate) const ALL: [Self; 2] = [Self::Hash, Self::Json];

    pub(crate) fn index(self) -> &'static str {
        match self {
            Self::Hash => "hashes",
            Self::Json => "json",
        }
    }

    pub(crate) fn create_index(self) -> Command {
        let schema = match self {
            Self::Hash => format!("HASH SCHEMA text TEXT tag TAG vector VECTOR FLAT 6 DIM {HASH_DIMENSIONS}"),
            Self::Json => format!(
                "JSON SCHEMA $.text AS text TEXT $.tag AS tag TAG \
                 $.vector AS vector VECTOR HNSW 8 EF_CONSTRUCTION 32 DIM {JSON_DIMENSIONS}"
            ),
        };
        let line = format!("FT.CREATE {} ON {schema} TYPE FLOAT32 DISTANCE_METRIC L2", self.index());
        command(&Vec::from_iter(line.split(' ')))
    }
}

pub(crate) fn tag(version: u32) -> String {
    format!("tag{}", version % 7)
}

/// Returns a word of the document's text that only some documents have.
pub(crate) fn word(version: u32) -> String {
    format!("word{}", version % 11)
}

pub(crate) fn text(version: u32) -> String {
    format!("document {} chapter{}", word(version), version % 101)
}

/// Returns a FLOAT32 vector with components between 0.5 and 1, all of whose bytes are ASCII.
pub(crate) fn vector(version: u32, dimensions: usize) -> String {
    let mut random = SmallRng::seed_from_u64(version.into());
    let bytes = (0..dimensions).flat_map(|_| [b'0', b'0', random.random_range(b'0'..=b'z'), 0x3f]);
    String::from_utf8(bytes.collect()).expect("ASCII")
}

/// Returns a JSON document in the form that JSON.GET replies with.
pub(crate) fn json(version: u32) -> String {
    let components = (0..JSON_DIMENSIONS).map(|at| ((version >> (4 * at)) & 15).to_string());
    let (text, tag, vector) = (text(version), tag(version), Vec::from_iter(components).join(","));
    format!(r#"{{"text":"{text}","tag":"{tag}","vector":[{vector}]}}"#)
}
