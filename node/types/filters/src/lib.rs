//! Bloom filters (`BF.*`) and cuckoo filters (`CF.*`), as registered data types.
//!
//! Both use Redis' hash functions, sizes and placement. The same commands therefore lead to the same bytes,
//! and dumps move between the two servers in both directions.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod bloom;
mod command;
mod cuckoo;
mod layers;
#[cfg(test)]
mod testing;

use capstan_node_datatype::{Descriptor, Level, Module, Provider, Samples, erased};

const PROVIDER: Provider =
    Provider::Module { module: Module { name: "bf", version: 80800 }, writes: 4, reads: 4..=4 };

pub static BLOOM: Descriptor = Descriptor {
    number: 8,
    ops: 96..=103,
    level: Level::FILTERS,
    name: "MBbloom--",
    plural: "Bloom filters",
    encoding: "raw",
    group: "bf",
    category: "@bloom",
    provider: PROVIDER,
    is_known_to_valkey: false,
    commands: bloom::ROWS,
    samples: Samples {
        create: &["BF.INSERT <key> CAPACITY 4 ITEMS a b c"],
        create_large: &["BF.RESERVE <key> 0.000000001 200 EXPANSION 8"],
        grow: "BF.MADD <key> a<n> b<n> c<n>",
    },
    operations: erased::operations::<bloom::Bloom>(),
};

pub static CUCKOO: Descriptor = Descriptor {
    number: 9,
    ops: 104..=111,
    level: Level::FILTERS,
    name: "MBbloomCF",
    plural: "cuckoo filters",
    encoding: "raw",
    group: "cf",
    category: "@cuckoo",
    provider: PROVIDER,
    is_known_to_valkey: false,
    commands: cuckoo::ROWS,
    samples: Samples {
        create: &["CF.INSERT <key> CAPACITY 64 ITEMS a b c d", "CF.DEL <key> d"],
        create_large: &["CF.RESERVE <key> 256 EXPANSION 4"],
        grow: "CF.INSERT <key> ITEMS a<n> b<n> c<n>",
    },
    operations: erased::operations::<cuckoo::Cuckoo>(),
};
