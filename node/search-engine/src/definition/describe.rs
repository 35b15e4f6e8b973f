//! Describes a definition for FT.INFO. Client libraries read the items by position, so their order is that of Redis.

use super::{
    Definition, ELEMENT_TYPES, Field, FieldKind, HNSW_DEFAULTS, HnswOptions, KeyType, METRICS, Sortable,
};
use crate::text::{Language, STOP_WORDS};
use capstan_node_resp::{Reply, Resp};

impl Definition {
    /// Writes the value of `index_options`.
    pub fn describe_options(&self, out: &mut Reply) {
        let options: &[&str] = if self.has_skip_option { &["SKIPINITIALSCAN"] } else { &[] };
        out.array(options.len());
        write_words(options, out);
    }

    /// Writes the value of `index_definition`.
    pub fn describe_keys(&self, out: &mut Reply) {
        let language = Some(self.language).filter(|language| *language != Language::ENGLISH);
        let options = &self.key_options;
        let filter = options.filter.as_ref().map(|filter| &filter.text);
        let [language_field, score_field, payload_field] =
            [&options.language_field, &options.score_field, &options.payload_field]
                .map(|value| value.as_ref().map(|value| &value.name));
        let optional = [filter, language_field, score_field, payload_field].iter().flatten().count();
        out.map(3 + optional + usize::from(language.is_some()));
        write_words(
            &["key_type", if self.key_type == KeyType::Hash { "HASH" } else { "JSON" }, "prefixes"],
            out,
        );
        out.array(self.prefixes.len());
        self.prefixes.iter().for_each(|prefix| out.bulk(prefix));
        write_optional("filter", filter, out);
        if let Some(language) = language {
            write_words(&["default_language", name_of(&Language::ALL, language)], out);
        }
        write_optional("language_field", language_field, out);
        out.simple("default_score");
        out.double(self.default_score);
        write_optional("score_field", score_field, out);
        write_optional("payload_field", payload_field, out);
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
            FieldKind::Tag { .. } | FieldKind::Text { .. } => {
                4 + usize::from(self.phonetic_matcher.is_some())
            }
            FieldKind::Vector(options) => 7 + options.hnsw.map_or(0, |hnsw| hnsw.figures().len()),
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
                self.phonetic_matcher.iter().for_each(|matcher| write_words(&["PHONETIC", matcher], out));
            }
            FieldKind::Vector(options) => {
                write_words(&["VECTOR", "algorithm", options.hnsw.map_or("FLAT", |_| "HNSW")], out);
                write_words(&["data_type", name_of(ELEMENT_TYPES, options.space.element_type), "dim"], out);
                out.count(options.space.dimensions);
                write_words(&["distance_metric", name_of(METRICS, options.space.metric)], out);
                for (name, value) in options.hnsw.iter().flat_map(HnswOptions::figures) {
                    out.simple(name);
                    if name == "epsilon" { out.double(value) } else { out.int(value as i64) }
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

impl HnswOptions {
    /// Returns the options to report. Redis Stack has only the first two, so the others are left out at their defaults.
    fn figures(&self) -> Vec<(&'static str, f64)> {
        let mut figures = vec![("M", self.m as f64), ("ef_construction", self.ef_construction as f64)];
        figures.extend(
            (self.ef_runtime != HNSW_DEFAULTS.ef_runtime).then_some(("ef_runtime", self.ef_runtime as f64)),
        );
        figures.extend((self.epsilon != HNSW_DEFAULTS.epsilon).then_some(("epsilon", self.epsilon)));
        figures
    }
}

fn write_optional(name: &str, value: Option<&Vec<u8>>, out: &mut Reply) {
    if let Some(value) = value {
        out.simple(name);
        out.bulk(value);
    }
}

fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: T) -> &'static str {
    names.iter().find(|(_, other)| *other == value).map_or("", |(name, _)| name)
}

fn write_words(words: &[&str], out: &mut Reply) {
    words.iter().for_each(|word| out.simple(word));
}
