//! The suggestion dictionaries of Redis Stack 7.4 (`FT.SUGADD` and its relatives), as a registered data type.
//!
//! The data of a dictionary are its entries. The trie over them is rebuilt by every node, and no reply depends on its
//! shape.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod boxed;
mod change;
mod commands;
mod data_type;
mod dictionary;
mod entries;
mod prefix;
mod rdb;
mod search;
#[cfg(test)]
mod tests;
mod text;
mod trie;

use capstan_node_datatype::{Descriptor, Level, Module, Provider, Samples, erased};

/// The module that provides suggestions and search indexes in Redis. Libraries choose features by its version, which is
/// that of Redis Stack 7.4.
const SEARCH: Module = Module { name: "search", version: 21005 };

const SAMPLE: &[&str] = &["FT.SUGADD <key> hello 2 PAYLOAD greeting", "FT.SUGADD <key> Help 1"];

pub static SUGGESTIONS: Descriptor = Descriptor {
    number: 14,
    ops: change::OPS,
    level: Level::SUGGESTIONS,
    name: "trietype0",
    plural: "suggestion dictionaries",
    encoding: "raw",
    group: "suggestion",
    category: "@search",
    provider: Provider::Module { module: SEARCH, writes: rdb::WITH_PAYLOADS, reads: 0..=rdb::WITH_COUNTS },
    is_known_to_valkey: false,
    commands: commands::ROWS,
    samples: Samples {
        create: SAMPLE,
        create_large: SAMPLE,
        grow: "FT.SUGADD <key> <n>-suggestion 1.<n> PAYLOAD payload-<n>",
    },
    operations: erased::operations::<dictionary::Dictionary>(),
};
