//! The vector sets of Redis 8.8, as a registered data type.
//!
//! The data of a set are its elements. Its graph is an aid, which checksums leave out. Only the primary searches for a
//! new vector's links: the log and every copy carry them, so another node links only those that a copy has damaged.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod change;
mod commands;
mod data_type;
mod filter;
#[cfg(test)]
mod fuzz;
mod nearest;
mod rdb;
mod set;
mod shape;
#[cfg(test)]
mod tests;

use capstan_node_datatype::{Descriptor, Level, Module, Provider, Samples, erased};

const SAMPLE: &[&str] =
    &[r#"VADD <key> VALUES 3 1 2 3 first SETATTR {"year":2000}"#, "VADD <key> VALUES 3 -1 0 1 second"];

pub static VECTOR_SET: Descriptor = Descriptor {
    number: 13,
    ops: change::OPS,
    level: Level::VECTOR_SETS,
    name: "vectorset",
    plural: "vector sets",
    encoding: "raw",
    group: "vector-set",
    category: "@vectorset",
    provider: Provider::Module { module: Module { name: "vectorset", version: 1 }, writes: 0, reads: 0..=0 },
    is_known_to_valkey: false,
    commands: commands::ROWS,
    samples: Samples {
        create: SAMPLE,
        create_large: SAMPLE,
        grow: r#"VADD <key> VALUES 3 0.<n> 0.5 <n>e-3 element-<n> EF 20 SETATTR {"year":<n>}"#,
    },
    operations: erased::operations::<set::VectorSet>(),
};
