//! Reads the search indexes in a file of Redis: their names, and what FT.INFO does not report about them.
//!
//! They are in the auxiliary data `ft_index0`, whose parts carry their types. Newer versions append numbers to
//! a field, so those are read up to the next string. The result counts only if the last index ends exactly
//! where the data does.

#[cfg(test)]
mod tests;

use super::file::MODULE_AUX;
use super::input::Input;
use capstan_node_datatype::rdb::module::{self, TypeId};

pub(super) const MODULE_NAME: &str = "ft_index0";

/// The first encoding versions that have a field's path, the present form of vector fields, and INDEXALL.
const PATH_VERSION: u16 = 18;
const VECTOR_VERSION: u16 = 20;
const INDEX_ALL_VERSION: u16 = 24;

// Flags of an index.
const HAS_STOP_WORDS: u64 = 0x08;
const HAS_SYNONYMS: u64 = 0x100;
const IS_TEMPORARY: u64 = 0x200;
const SKIPS_INITIAL_SCAN: u64 = 0x1000;

// Types of a field, and one of its options.
const TAG: u64 = 0x08;
const VECTOR: u64 = 0x10;
const IS_PHONETIC: u64 = 0x08;

// Algorithms of a vector field. A tiered index wraps another one.
const FLAT: u64 = 0;
const HNSW: u64 = 1;
const TIERED: u64 = 2;

const ELEMENT_TYPES: [&str; 6] = ["FLOAT32", "FLOAT64", "BFLOAT16", "FLOAT16", "INT8", "UINT8"];
const METRICS: [&str; 3] = ["L2", "IP", "COSINE"];
/// More numbers than any version writes at the end of a field.
const FIELD_NUMBERS_MAX: usize = 64;

/// A search index of Redis.
#[derive(Debug, Clone, PartialEq)]
pub struct Index {
    pub name: Vec<u8>,
    pub is_temporary: bool,
    pub skips_initial_scan: bool,
    pub fields: Vec<Field>,
    pub aliases: Vec<Vec<u8>>,
}

/// A field of an index.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The name that queries use.
    pub name: Vec<u8>,
    pub is_phonetic: bool,
    /// `None` unless it is a vector field with the algorithm FLAT or HNSW.
    pub vector: Option<Vector>,
}

/// The options of a vector field, with the names that FT.CREATE takes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Vector {
    pub element_type: &'static str,
    pub dimensions: u64,
    pub metric: &'static str,
    /// `None` for the algorithm FLAT.
    pub hnsw: Option<Hnsw>,
}

/// The options of the algorithm HNSW.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Hnsw {
    pub m: u64,
    pub ef_construction: u64,
    pub ef_runtime: u64,
    /// `None` before encoding version 25, which is the first to save it. 0 stands for the default.
    pub epsilon: Option<f64>,
}

/// Returns the indexes in a record of an RDB file, or `None` if it is another record or has an unknown layout.
#[must_use]
pub fn from_record(record: &[u8]) -> Option<Vec<Index>> {
    let mut input = Input::new(record.strip_prefix(&[MODULE_AUX])?);
    let module = Some(TypeId(input.number().ok()?)).filter(|module| module.name() == MODULE_NAME)?;
    let _stage = module::read_unsigned(&mut input).ok()?;
    from_parts(input.rest(), module.version())
}

/// Returns the indexes in `parts`, or `None` if the layout is unknown.
pub(super) fn from_parts(parts: &[u8], version: u16) -> Option<Vec<Index>> {
    let mut reader = Reader { rest: parts, version };
    let indexes = reader.list(Reader::index)?;
    matches!(module::next_part(&mut Input::new(reader.rest)), Ok(None)).then_some(indexes)
}

/// Reads parts. A read that finds a part of another type returns `None` and consumes nothing.
struct Reader<'a> {
    rest: &'a [u8],
    version: u16,
}

impl<'a> Reader<'a> {
    fn part<T, E>(&mut self, read: impl FnOnce(&mut Input<'a>) -> Result<T, E>) -> Option<T> {
        let mut input = Input::new(self.rest);
        let part = read(&mut input).ok()?;
        self.rest = input.rest();
        Some(part)
    }

    fn integer(&mut self) -> Option<u64> {
        self.part(module::read_unsigned)
    }

    fn double(&mut self) -> Option<f64> {
        self.part(module::read_double)
    }

    /// Reads a string, without the NUL that ends most of them.
    fn text(&mut self) -> Option<Vec<u8>> {
        let text = self.part(module::read_text)?;
        Some(text.strip_suffix(b"\0").unwrap_or(&text).to_vec())
    }

    /// Reads a count and that many items. An optional string has the same form, with a count of 0 or 1.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.integer()?).map(|_| item(self)).collect()
    }

    fn skip_texts(&mut self) -> Option<()> {
        self.list(|reader| reader.text().map(drop)).map(drop)
    }

    fn index(&mut self) -> Option<Index> {
        let (name, flags) = (self.text()?, self.integer()?);
        let fields = self.list(Self::field)?;
        self.skip_key_rule()?;
        if flags & HAS_STOP_WORDS != 0 {
            self.skip_texts()?;
        }
        if flags & HAS_SYNONYMS != 0 {
            // Each term, with its groups.
            self.list(|reader| reader.text().and_then(|_| reader.skip_texts()))?;
        }
        let _timeout = self.integer()?;
        Some(Index {
            name,
            is_temporary: flags & IS_TEMPORARY != 0,
            skips_initial_scan: flags & SKIPS_INITIAL_SCAN != 0,
            fields,
            aliases: self.list(Self::text)?,
        })
    }

    fn skip_key_rule(&mut self) -> Option<()> {
        self.text().filter(|key_type| matches!(&key_type[..], b"HASH" | b"JSON"))?;
        // The prefixes, the filter, and the fields with the language, the score and the payload.
        (0..5).try_for_each(|_| self.skip_texts())?;
        let (_score, _language) = (self.double()?, self.integer()?);
        if self.version >= INDEX_ALL_VERSION {
            self.integer()?;
        }
        Some(())
    }

    fn field(&mut self) -> Option<Field> {
        let name = self.text()?;
        if self.version >= PATH_VERSION {
            self.skip_texts()?;
        }
        let (types, options, _sort_position) = (self.integer()?, self.integer()?, self.integer()?);
        if types & TAG != 0 {
            let (_tag_flags, _separator) = (self.integer()?, self.text()?);
        }
        let integers = Vec::from_iter(std::iter::from_fn(|| self.integer()).take(FIELD_NUMBERS_MAX));
        let double = self.double();
        while self.integer().is_some() || self.double().is_some() {}
        let is_vector = types & VECTOR != 0 && self.version >= VECTOR_VERSION;
        let vector = vector(&integers, double).filter(|_| is_vector);
        Some(Field { name, is_phonetic: options & IS_PHONETIC != 0, vector })
    }
}

/// Interprets the numbers of a vector field. They start with the size of a vector and the algorithm.
fn vector(integers: &[u64], epsilon: Option<f64>) -> Option<Vector> {
    let (is_hnsw, options) = match integers {
        [_, FLAT, options @ ..] => (false, options),
        [_, HNSW, options @ ..] | [_, TIERED, HNSW, _, options @ ..] => (true, options),
        _ => return None,
    };
    let [element_type, dimensions, metric, rest @ ..] = options else { return None };
    let hnsw = match *rest {
        _ if !is_hnsw => None,
        // Before these come a flag for several vectors per key, the initial capacity, or both.
        [_, m, ef_construction, ef_runtime] | [_, _, m, ef_construction, ef_runtime] => {
            Some(Hnsw { m, ef_construction, ef_runtime, epsilon })
        }
        _ => return None,
    };
    let name = |names: &[&'static str], code: u64| names.get(usize::try_from(code).ok()?).copied();
    Some(Vector {
        element_type: name(&ELEMENT_TYPES, *element_type)?,
        dimensions: *dimensions,
        metric: name(&METRICS, *metric)?,
        hnsw,
    })
}
