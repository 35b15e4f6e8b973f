//! The sparse arrays of Redis 8.8, as a registered data type.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod commands;
mod data_type;
mod rdb;
mod value;

use capstan_node_datatype::{Descriptor, Level, Provider, Samples, erased};

pub static ARRAY: Descriptor = Descriptor {
    number: 6,
    ops: value::OPS,
    level: Level::ARRAYS,
    name: "array",
    plural: "arrays",
    encoding: "sliced-array",
    group: "array",
    category: "@array",
    provider: Provider::Server { form: 28, rdb_version: 14, event_letter: 'a' },
    is_known_to_valkey: false,
    commands: commands::ROWS,
    samples: Samples {
        create: &["ARRING <key> 4 1 2 3 4 x"],
        create_large: &["ARSET <key> 0 first"],
        grow: "ARMSET <key> <n> an-element-of-some-forty-bytes-<n> <n>000 another-one-behind-a-gap-<n>",
    },
    operations: erased::operations::<value::Array>(),
};
