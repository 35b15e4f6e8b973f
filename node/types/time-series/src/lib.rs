//! The time series of Redis 8 (`TS.ADD` and its relatives), as a registered data type.
//!
//! A compaction rule is a link between two keys: the source names its destinations, and a destination names its source.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod aggregate;
mod change;
mod commands;
mod compaction;
mod data_type;
mod errors;
mod fields;
mod follower;
mod labels;
mod linked;
mod range;
mod rdb;
mod reply;
mod rule;
mod samples;
mod select;
mod series;
mod settings;
#[cfg(test)]
mod tests;

use capstan_node_datatype::{Descriptor, Level, Module, Provider, Samples, erased};

/// Libraries choose features by the module's version, which is that of Redis 8.10.
const MODULE: Module = Module { name: "timeseries", version: 81000 };

const SAMPLE: &[&str] = &[
    "TS.ADD <key> 1000 20.5 DUPLICATE_POLICY LAST LABELS room hall kind temperature",
    "TS.ADD <key> 2000 21",
    "TS.ADD <key> 3000 21.25",
];

pub static TIME_SERIES: Descriptor = Descriptor {
    number: 15,
    ops: change::OPS,
    level: Level::TIME_SERIES,
    name: "TSDB-TYPE",
    plural: "time series",
    encoding: "raw",
    group: "timeseries",
    category: "@timeseries",
    provider: Provider::Module {
        module: MODULE,
        writes: rdb::WITH_IGNORE,
        reads: rdb::WITH_ALIGNMENT..=rdb::WITH_NAN,
    },
    is_known_to_valkey: false,
    commands: commands::ROWS,
    samples: Samples {
        create: SAMPLE,
        create_large: SAMPLE,
        grow: "TS.ADD <key> <n>007 0.<n>123456789 ON_DUPLICATE LAST",
    },
    operations: erased::operations::<series::Series>(),
};
