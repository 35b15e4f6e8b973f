//! Finds the options that FT.INFO may omit in a replicated FT.CREATE or FT.ALTER. Does no I/O.
//!
//! The source has accepted the command, so nothing is validated. An unknown word ends the search, and the
//! options of the remaining fields stay unknown.

use crate::resp::number;
use crate::search::{DEFAULT_EF_RUNTIME, DEFAULT_EPSILON, FieldOptions, PHONETIC_MATCHER, SKIP_INITIAL_SCAN};
use std::collections::BTreeMap;

const VALUED_INDEX_OPTIONS: [&str; 7] =
    ["ON", "FILTER", "LANGUAGE", "LANGUAGE_FIELD", "SCORE", "SCORE_FIELD", "PAYLOAD_FIELD"];
/// The flags that may follow the options of any type.
const LAST_FLAGS: [&str; 5] = ["SORTABLE", "UNF", "NOINDEX", "INDEXMISSING", "INDEXEMPTY"];
/// The options of a vector: the keyword, the name in FT.INFO, and the default.
const VECTOR_OPTIONS: [(&str, &str, Option<&str>); 7] = [
    ("TYPE", "data_type", None),
    ("DIM", "dim", None),
    ("DISTANCE_METRIC", "distance_metric", None),
    ("M", "M", Some("16")),
    ("EF_CONSTRUCTION", "ef_construction", Some("200")),
    ("EF_RUNTIME", "ef_runtime", Some(DEFAULT_EF_RUNTIME)),
    ("EPSILON", "epsilon", Some(DEFAULT_EPSILON)),
];

/// The options of a whole index that FT.INFO of Redis omits.
#[derive(Clone, Copy, Default)]
pub(super) struct IndexOptions {
    pub(super) is_temporary: bool,
    pub(super) skips_initial_scan: bool,
}

/// The arguments of a command that have not been read yet.
pub(super) struct Arguments<'a>(pub(super) &'a [&'a [u8]]);

fn upper_case(word: &[u8]) -> String {
    String::from_utf8_lossy(word).to_uppercase()
}

impl<'a> Arguments<'a> {
    fn word(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Consumes the next word if it is one of `keywords`.
    pub(super) fn accept(&mut self, keywords: &[&str]) -> bool {
        let is_keyword = |word: &&[u8]| keywords.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
        self.0.first().is_some_and(is_keyword) && self.word().is_some()
    }

    /// Reads a count and that many words.
    fn list(&mut self) -> Option<&'a [&'a [u8]]> {
        let count: usize = number(self.word()?)?;
        self.0.split_off(..count)
    }

    /// Reads the options of the index up to and including SCHEMA.
    pub(super) fn read_index_options(&mut self) -> Option<IndexOptions> {
        let mut options = IndexOptions::default();
        while !self.accept(&["SCHEMA"]) {
            if self.accept(&["PREFIX", "STOPWORDS"]) {
                self.list()?;
            } else if self.accept(&[SKIP_INITIAL_SCAN]) {
                options.skips_initial_scan = true;
            } else {
                options.is_temporary |= !self.accept(&VALUED_INDEX_OPTIONS) && self.accept(&["TEMPORARY"]);
                self.word()?;
            }
        }
        Some(options)
    }

    /// Returns the options of the text and vector fields, by their escaped names.
    pub(super) fn read_fields(&mut self) -> BTreeMap<String, FieldOptions> {
        std::iter::from_fn(|| self.field()).filter(|(_, options)| !options.is_empty()).collect()
    }

    fn field(&mut self) -> Option<(String, FieldOptions)> {
        let path = self.word()?;
        let name = if self.accept(&["AS"]) { self.word()? } else { path };
        let mut options = FieldOptions::new();
        match &*upper_case(self.word()?) {
            "TEXT" => _ = options.insert("PHONETIC".into(), self.read_text_options()?.into()),
            "TAG" => {
                let flags = ["CASESENSITIVE", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING"];
                while self.accept(&flags) || self.accept(&["SEPARATOR"]) && self.word().is_some() {}
            }
            "VECTOR" => options = self.read_vector_options()?,
            "GEOSHAPE" => _ = self.accept(&["FLAT", "SPHERICAL"]),
            "NUMERIC" | "GEO" => {}
            _ => return None,
        }
        while self.accept(&LAST_FLAGS) {}
        Some((name.escape_ascii().to_string(), options))
    }

    /// Returns the phonetic matcher, which is empty if there is none.
    fn read_text_options(&mut self) -> Option<&'static str> {
        let mut matcher = "";
        loop {
            if self.accept(&["PHONETIC"]) {
                matcher = self.word().map(|_| PHONETIC_MATCHER)?;
            } else if self.accept(&["WEIGHT"]) {
                self.word()?;
            } else if !self.accept(&["NOSTEM", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING"]) {
                return Some(matcher);
            }
        }
    }

    fn read_vector_options(&mut self) -> Option<FieldOptions> {
        let mut options = FieldOptions::from([("algorithm".into(), upper_case(self.word()?))]);
        let pairs = self.list()?.as_chunks::<2>().0;
        for (keyword, name, default) in VECTOR_OPTIONS {
            let given = pairs.iter().rfind(|[word, _]| word.eq_ignore_ascii_case(keyword.as_bytes()));
            let value = given.map(|[_, value]| upper_case(value)).or(default.map(String::from));
            options.extend(value.map(|value| (name.into(), value)));
        }
        Some(options)
    }
}
