//! Describes a definition for FT.INFO. Client libraries read the items by position, so their order is that of Redis.

use super::{Definition, ELEMENT_TYPES, Field, FieldKind, KeyType, METRICS, Sortable};
use crate::text::{Language, STOP_WORDS};
use capstan_node_resp::{Reply, Resp};

impl Definition {
    /// Writes the value of `index_definition`.
    pub fn describe_keys(&self, out: &mut Reply) {
        let language = Some(self.language).filter(|language| *language != Language::ENGLISH);
        out.map(3 + usize::from(language.is_some()));
        write_words(
            &["key_type", if self.key_type == KeyType::Hash { "HASH" } else { "JSON" }, "prefixes"],
            out,
        );
        out.array(self.prefixes.len());
        self.prefixes.iter().for_each(|prefix| out.bulk(prefix));
        if let Some(language) = language {
            write_words(&["default_language", name_of(&Language::ALL, language)], out);
        }
        out.simple("default_score");
        out.double(self.default_score);
    }

    /// Writes the value of `attributes`.
    pub fn describe_fields(&self, out: &mut Reply) {
        out.array(self.fields.len());
        self.fields.iter().for_each(|field| field.describe(out));
    }

    /// Writes the value of `field statistics`. Failures are counted only for the whole index.
    pub fn name_fields(&self, out: &mut Reply) {
        out.array(self.fields.len());
        for field in &self.fields {
            out.map(2);
            [b"identifier", &field.path[..], b"attribute", &field.name]
                .into_iter()
                .for_each(|item| out.bulk(item));
        }
    }

    /// Returns the stop words in order, unless they are the default ones.
    pub fn custom_stop_words(&self) -> Option<Vec<&[u8]>> {
        let mut words = Vec::from_iter(self.stop_words.iter());
        words.sort_unstable();
        (words.join(&b' ') != STOP_WORDS.as_bytes()).then_some(words)
    }
}

impl Field {
    fn describe(&self, out: &mut Reply) {
        let flags = self.flags();
        let pairs = match self.kind {
            FieldKind::Numeric | FieldKind::Geo => 3,
            FieldKind::Tag { .. } | FieldKind::Text { .. } => 4,
            FieldKind::Vector(options) => options.hnsw.map_or(7, |_| 9),
        };
        match out.resp() {
            Resp::Two => out.array(2 * pairs + flags.len()),
            Resp::Three => out.map(pairs + 1),
        }
        [b"identifier", &self.path[..], b"attribute", &self.name, b"type"]
            .into_iter()
            .for_each(|item| out.bulk(item));
        match self.kind {
            FieldKind::Numeric => out.simple("NUMERIC"),
            FieldKind::Geo => out.simple("GEO"),
            FieldKind::Tag { separator, .. } => {
                write_words(&["TAG", "SEPARATOR"], out);
                out.bulk(separator.as_slice());
            }
            FieldKind::Text { weight, .. } => {
                write_words(&["TEXT", "WEIGHT"], out);
                out.double(weight);
            }
            FieldKind::Vector(options) => {
                write_words(&["VECTOR", "algorithm", options.hnsw.map_or("FLAT", |_| "HNSW")], out);
                write_words(&["data_type", name_of(ELEMENT_TYPES, options.space.element_type), "dim"], out);
                out.count(options.space.dimensions);
                write_words(&["distance_metric", name_of(METRICS, options.space.metric)], out);
                for (name, value) in options
                    .hnsw
                    .iter()
                    .flat_map(|hnsw| [("M", hnsw.m), ("ef_construction", hnsw.ef_construction)])
                {
                    out.simple(name);
                    out.count(value);
                }
            }
        }
        if out.resp() == Resp::Three {
            out.simple("flags");
            out.array(flags.len());
        }
        write_words(&flags, out);
    }

    fn flags(&self) -> Vec<&'static str> {
        let is_sortable = self.sortable != Sortable::No;
        let flags = [
            ("CASESENSITIVE", matches!(self.kind, FieldKind::Tag { is_case_sensitive: true, .. })),
            ("SORTABLE", is_sortable),
            ("UNF", self.sortable == Sortable::Unchanged || is_sortable && self.kind == FieldKind::Numeric),
            ("NOSTEM", matches!(self.kind, FieldKind::Text { is_stemmed: false, .. })),
            ("NOINDEX", !self.is_searchable),
            ("WITHSUFFIXTRIE", self.has_suffix_option),
            ("INDEXEMPTY", self.indexes_empty),
            ("INDEXMISSING", self.indexes_missing),
        ];
        flags.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    }
}

fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: T) -> &'static str {
    names.iter().find(|(_, other)| *other == value).map_or("", |(name, _)| name)
}

fn write_words(words: &[&str], out: &mut Reply) {
    words.iter().for_each(|word| out.simple(word));
}
