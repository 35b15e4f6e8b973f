//! The size and the progress of an index, and the reply of FT.INFO.

use crate::live::LiveIndex;
use crate::{Indexes, Schema};
use Form::{Double, Integer};
use capstan_node_resp::Reply;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::rpc::v1;
use capstan_proto::usage::REPORTED_INDEXES_MAX;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

#[derive(Debug, Clone, Copy)]
enum Form {
    Integer,
    Double,
}

/// The numbers in the reply of FT.INFO, in the order of Redis Stack 7.4.
const FIGURES: &[(&str, Form)] = &[
    ("num_docs", Integer),
    ("max_doc_id", Integer),
    ("num_terms", Integer),
    ("num_records", Integer),
    ("inverted_sz_mb", Double),
    ("vector_index_sz_mb", Double),
    ("total_inverted_index_blocks", Integer),
    ("offset_vectors_sz_mb", Double),
    ("doc_table_size_mb", Double),
    ("sortable_values_size_mb", Double),
    ("key_table_size_mb", Double),
    ("tag_overhead_sz_mb", Double),
    ("text_overhead_sz_mb", Double),
    ("total_index_memory_sz_mb", Double),
    ("geoshapes_sz_mb", Double),
    ("records_per_doc_avg", Double),
    ("bytes_per_record_avg", Double),
    ("offsets_per_term_avg", Double),
    ("offset_bits_per_record_avg", Double),
    ("hash_indexing_failures", Integer),
    ("total_indexing_time", Double),
    ("indexing", Integer),
    ("percent_indexed", Double),
    ("number_of_uses", Integer),
    ("cleaning", Integer),
];
const GARBAGE_FIGURES: &[(&str, Form)] = &[
    ("bytes_collected", Double),
    ("total_ms_run", Double),
    ("total_cycles", Double),
    ("average_cycle_time_ms", Double),
    ("last_run_time_ms", Double),
    ("gc_numeric_trees_missed", Double),
    ("gc_blocks_denied", Double),
];
const DIALECT_FIGURES: &[(&str, Form)] =
    &[("dialect_1", Integer), ("dialect_2", Integer), ("dialect_3", Integer), ("dialect_4", Integer)];

/// The cursors of the node that a client has asked.
#[derive(Debug, Clone, Copy)]
pub struct CursorCounts {
    pub of_node: usize,
    pub of_index: usize,
    /// The most that one user may have.
    pub capacity: usize,
}

/// An index on one node, including keys that searches do not see.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) keys: u64,
    /// The distinct words and tags, counted for each field.
    pub(crate) terms: u64,
    pub(crate) bytes: u64,
    /// The vectors that wait to be linked into a graph.
    pub(crate) pending_vectors: u64,
    /// How often a key could not be indexed.
    pub(crate) failures: u64,
    /// The last such key, and the reason.
    pub(crate) last_failure: Option<(Vec<u8>, String)>,
}

/// An index in some slots.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Info {
    keys: u64,
    slots: f64,
    indexed_slots: f64,
    /// Each with a random number that identifies its node, because a node may answer more than once.
    usages: Vec<(u64, Usage)>,
}

impl Indexes {
    /// Returns the incomplete indexes of this node and then the largest. Waits for no lane and no search.
    pub fn usage_report(&self) -> Vec<v1::IndexUsage> {
        let order = |index: &v1::IndexUsage| (index.indexed_percent == 100, Reverse(index.bytes));
        let mut report: Vec<v1::IndexUsage> = Vec::new();
        for index in &self.registry.load_full().all {
            let Usage { keys, bytes, failures, .. } = index.usage();
            let indexed_percent = index.indexed_percent();
            let usage = v1::IndexUsage { name: String::new(), keys, bytes, indexed_percent, failures };
            let position = report.partition_point(|other| order(other) <= order(&usage));
            if position < REPORTED_INDEXES_MAX {
                report.insert(position, v1::IndexUsage { name: index.name().to_owned(), ..usage });
                report.truncate(REPORTED_INDEXES_MAX);
            }
        }
        report
    }

    /// Returns the state of the index `name` on this node, with its last error. Waits for no lane and no
    /// search.
    pub fn details(&self, name: &str) -> Option<v1::IndexAnswer> {
        let registry = self.registry.load_full();
        let index = registry.get(name)?;
        let Usage { keys, bytes, failures, last_failure, .. } = index.usage();
        let (key, last_error) = last_failure.unwrap_or_default();
        let indexed_percent = index.indexed_percent();
        Some(v1::IndexAnswer {
            last_error,
            last_error_key: key.into(),
            keys,
            bytes,
            indexed_percent,
            failures,
        })
    }
}

impl LiveIndex {
    fn indexed_percent(&self) -> u64 {
        (self.indexed_fraction(self.slots()) * 100.0) as u64
    }
}

impl Info {
    pub(crate) fn new(
        indexes: &Indexes,
        index: &LiveIndex,
        keys: u64,
        slots: &SlotSet,
        indexed_fraction: f64,
    ) -> Self {
        let (slots, usages) = (f64::from(slots.count()), vec![(indexes.lanes.hash(b"node"), index.usage())]);
        Self { keys, slots, indexed_slots: slots * indexed_fraction, usages }
    }

    pub fn merge(&mut self, other: Self) {
        self.keys += other.keys;
        self.slots += other.slots;
        self.indexed_slots += other.indexed_slots;
        self.usages.retain(|(node, _)| other.usages.iter().all(|(other, _)| other != node));
        self.usages.extend(other.usages);
    }

    /// Writes the fields of Redis in its order, because some clients read them by position.
    pub fn write(&self, schema: &Schema, cursors: CursorCounts, out: &mut Reply) {
        let sum = |figure: fn(&Usage) -> u64| self.usages.iter().map(|(_, usage)| figure(usage)).sum::<u64>();
        let (failures, stop_words) = (sum(|usage| usage.failures), schema.definition.custom_stop_words());
        let known = [
            ("num_docs", self.keys as f64),
            ("max_doc_id", self.keys as f64),
            ("num_terms", sum(|usage| usage.terms) as f64),
            ("total_index_memory_sz_mb", sum(|usage| usage.bytes) as f64 / f64::from(1 << 20)),
            ("hash_indexing_failures", failures as f64),
            ("indexing", f64::from(self.indexed_slots < self.slots)),
            ("percent_indexed", self.indexed_slots / self.slots),
        ];
        out.map(10 + FIGURES.len() + usize::from(stop_words.is_some()));
        out.simple("index_name");
        out.bulk(schema.name.as_bytes());
        out.simple("index_options");
        schema.definition.describe_options(out);
        out.simple("index_definition");
        schema.definition.describe_keys(out);
        out.simple("attributes");
        schema.definition.describe_fields(out);
        write_figures(FIGURES, &known, out);
        write_section("gc_stats", GARBAGE_FIGURES, &[], out);
        let CursorCounts { of_node, of_index, capacity } = cursors;
        let known = [
            ("global_idle", of_node),
            ("global_total", of_node),
            ("index_capacity", capacity),
            ("index_total", of_index),
        ];
        write_section(
            "cursor_stats",
            &known.map(|(name, _)| (name, Integer)),
            &known.map(|(name, count)| (name, count as f64)),
            out,
        );
        if let Some(words) = stop_words {
            out.simple("stopwords_list");
            out.array(words.len());
            words.into_iter().for_each(|word| out.bulk(word));
        }
        write_section("dialect_stats", DIALECT_FIGURES, &[], out);
        self.write_errors(failures, out);
        out.simple("field statistics");
        schema.definition.name_fields(out);
        out.simple("pending_vectors");
        out.int(sum(|usage| usage.pending_vectors) as i64);
    }

    fn write_errors(&self, failures: u64, out: &mut Reply) {
        let last_failure = self.usages.iter().find_map(|(_, usage)| usage.last_failure.as_ref());
        out.simple("Index Errors");
        out.map(3);
        out.simple("indexing failures");
        out.int(failures as i64);
        out.simple("last indexing error");
        out.bulk(last_failure.map_or(b"N/A", |(_, why)| why.as_bytes()));
        out.simple("last indexing error key");
        out.bulk(last_failure.map_or(b"N/A", |(key, _)| key));
    }
}

fn write_section(name: &str, figures: &[(&str, Form)], known: &[(&str, f64)], out: &mut Reply) {
    out.simple(name);
    out.map(figures.len());
    write_figures(figures, known, out);
}

/// Writes each of `figures` with its value in `known`. The others describe structures that only Redis has, and are 0.
fn write_figures(figures: &[(&str, Form)], known: &[(&str, f64)], out: &mut Reply) {
    for (name, form) in figures {
        let value = known.iter().find(|(other, _)| other == name).map_or(0.0, |(_, value)| *value);
        out.simple(name);
        match form {
            Integer => out.int(value as i64),
            Double => out.double(value),
        }
    }
}
