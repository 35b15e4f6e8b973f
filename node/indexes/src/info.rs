//! The size and the progress of an index, and the reply of FT.INFO.

use crate::live::LiveIndex;
use crate::{Indexes, Schema};
use capstan_node_resp::Reply;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::rpc::v1;
use capstan_proto::usage::REPORTED_INDEXES_MAX;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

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
            let indexed_percent = (index.indexed_fraction(index.slots()) * 100.0) as u64;
            let usage = v1::IndexUsage { name: String::new(), keys, bytes, indexed_percent, failures };
            let position = report.partition_point(|other| order(other) <= order(&usage));
            if position < REPORTED_INDEXES_MAX {
                report.insert(position, v1::IndexUsage { name: index.name().to_owned(), ..usage });
                report.truncate(REPORTED_INDEXES_MAX);
            }
        }
        report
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

    pub fn write(&self, schema: &Schema, out: &mut Reply) {
        let sum = |figure: fn(&Usage) -> u64| self.usages.iter().map(|(_, usage)| figure(usage)).sum::<u64>();
        let failures = sum(|usage| usage.failures);
        let counts = [
            ("num_docs", self.keys),
            ("num_terms", sum(|usage| usage.terms)),
            ("hash_indexing_failures", failures),
            ("pending_vectors", sum(|usage| usage.pending_vectors)),
            ("indexing", u64::from(self.indexed_slots < self.slots)),
        ];
        let stop_words = schema.definition.custom_stop_words();
        out.map(7 + counts.len() + usize::from(stop_words.is_some()));
        out.simple("index_name");
        out.bulk(schema.name.as_bytes());
        out.simple("index_options");
        out.array(0);
        out.simple("index_definition");
        schema.definition.describe_keys(out);
        out.simple("attributes");
        schema.definition.describe_fields(out);
        for (name, count) in counts {
            out.simple(name);
            out.int(count as i64);
        }
        out.simple("percent_indexed");
        out.double(self.indexed_slots / self.slots);
        out.simple("total_index_memory_sz_mb");
        out.double(sum(|usage| usage.bytes) as f64 / f64::from(1 << 20));
        if let Some(words) = stop_words {
            out.simple("stopwords_list");
            out.array(words.len());
            words.into_iter().for_each(|word| out.bulk(word));
        }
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
