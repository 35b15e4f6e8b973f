//! JSON documents with the commands of Redis 8.8, as a registered data type.
//!
//! A small document is one string of [`packed`] bytes. A large one is a [`tree`] whose leaves are packed.
//! [`value::Json`] reads both forms, and is all that [`path`] and [`text`] know of them. A write command
//! turns the matches of its path into [`change`]s, each of which names one location.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod change;
mod commands;
mod data_type;
mod follower;
mod limits;
mod location;
mod number;
mod packed;
mod path;
mod precision;
mod rdb;
pub mod read;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod value;

pub use commands::{depends_on_corrections, depends_on_deep_paths, lacks_parent};

use capstan_node_datatype::{Descriptor, Level, Module, Provider, Samples, erased};

const SAMPLE: &str =
    r#"JSON.SET <key> $ {"list":[1,2,3],"name":"x","count":2,"flag":true,"map":{"count":1.5}}"#;

pub static JSON: Descriptor = Descriptor {
    number: 7,
    ops: change::OPS,
    level: Level::JSON,
    name: "ReJSON-RL",
    plural: "JSON documents",
    encoding: "raw",
    group: "json",
    category: "@json",
    provider: Provider::Module {
        module: Module { name: "ReJSON", version: 80800 },
        writes: rdb::TEXT_VERSION,
        reads: rdb::TEXT_VERSION..=rdb::CBOR_VERSION,
    },
    is_known_to_valkey: true,
    commands: commands::ROWS,
    samples: Samples {
        create: &[SAMPLE],
        create_large: &[SAMPLE],
        grow: r#"JSON.SET <key> $.member-<n> "a-string-of-some-thirty-bytes-<n>""#,
    },
    operations: erased::operations::<tree::Document>(),
};
