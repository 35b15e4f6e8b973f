//! The rows of the Bloom filter commands.

use super::commands;
use crate::command::{
    CAPACITY, CURSOR, EXPANSION, ITEM, KEY, NOCREATE, READ, STORE, work_of_load, work_of_scan,
};
use capstan_node_datatype::command::{Arg, ArgKind, Command, Keys};

const PER_ITEM: &str = "O(k), k = hash functions of all sub-filters";
const PER_ITEMS: &str = "O(k*n), k = hash functions, n = items";
const ERROR_RATE: Arg = Arg::new("error_rate", ArgKind::Double);
const NONSCALING: Arg = Arg::word("nonscaling", "NONSCALING").optional();
const INFO_FIELD: Arg = Arg::one_of(
    "field",
    &[
        Arg::word("capacity", "CAPACITY"),
        Arg::word("size", "SIZE"),
        Arg::word("filters", "FILTERS"),
        Arg::word("items", "ITEMS"),
        Arg::word("expansion", "EXPANSION"),
    ],
);

pub(crate) const ROWS: &[Command] = &[
    Command {
        name: "bf.add",
        arity: 3,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        complexity: PER_ITEM,
        summary: "Adds an item to a Bloom filter, creating it if needed",
        args: &[KEY, ITEM],
        examples: &["BF.ADD <key> new<n>"],
        run: commands::add,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.card",
        arity: 2,
        flags: READ,
        keys: Keys::READS,
        since: "2.4.4",
        summary: "Returns the number of items that were added to a Bloom filter",
        args: &[KEY],
        examples: &["BF.CARD <key>"],
        run: commands::card,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.debug",
        arity: 2,
        flags: READ,
        keys: Keys::READS,
        summary: "Describes each sub-filter of a Bloom filter",
        args: &[KEY],
        examples: &["BF.DEBUG <key>"],
        run: commands::debug,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.exists",
        arity: 3,
        flags: READ,
        keys: Keys::READS,
        complexity: PER_ITEM,
        summary: "Returns whether a Bloom filter may contain an item",
        args: &[KEY, ITEM],
        examples: &["BF.EXISTS <key> a"],
        run: commands::exists,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.info",
        arity: -2,
        flags: READ,
        keys: Keys::READS,
        summary: "Returns the dimensions of a Bloom filter",
        args: &[KEY, INFO_FIELD.optional()],
        examples: &["BF.INFO <key>", "BF.INFO <key> SIZE"],
        run: commands::info,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.insert",
        arity: -4,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        complexity: PER_ITEMS,
        summary: "Adds items to a Bloom filter, which it can create with the given settings",
        args: &[
            KEY,
            CAPACITY.with_token("CAPACITY").optional(),
            ERROR_RATE.with_token("ERROR").optional(),
            EXPANSION,
            NOCREATE,
            NONSCALING,
            ITEM.with_token("ITEMS").multiple(),
        ],
        examples: &["BF.INSERT <key> NOCREATE ITEMS x<n> y<n>"],
        work: Some(commands::work_of_insert),
        run: commands::insert,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.loadchunk",
        arity: 4,
        flags: STORE,
        keys: Keys::CHANGES,
        complexity: "O(n), n = size of the chunk",
        summary: "Restores a part of a Bloom filter that BF.SCANDUMP returned",
        args: &[KEY, CURSOR, Arg::string("data")],
        examples: &["BF.LOADCHUNK <key> 5 bits"],
        work: Some(work_of_load),
        run: commands::loadchunk,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.madd",
        arity: -3,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        complexity: PER_ITEMS,
        summary: "Adds items to a Bloom filter, creating it if needed",
        args: &[KEY, ITEM.multiple()],
        examples: &["BF.MADD <key> a x<n> y<n>"],
        work: Some(commands::work_of_items),
        run: commands::madd,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.mexists",
        arity: -3,
        flags: READ,
        keys: Keys::READS,
        complexity: PER_ITEMS,
        summary: "Returns for each item whether a Bloom filter may contain it",
        args: &[KEY, ITEM.multiple()],
        examples: &["BF.MEXISTS <key> a z"],
        work: Some(commands::work_of_items),
        run: commands::mexists,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.reserve",
        arity: -4,
        flags: STORE,
        keys: Keys::ADDS,
        complexity: "O(n), n = size of the filter",
        summary: "Creates an empty Bloom filter",
        args: &[KEY, ERROR_RATE, CAPACITY, EXPANSION, NONSCALING],
        examples: &["BF.RESERVE <key>:new 0.001 50 EXPANSION 4"],
        work: Some(commands::work_of_reserve),
        run: commands::reserve,
        ..Command::DEFAULT
    },
    Command {
        name: "bf.scandump",
        arity: 3,
        flags: READ,
        keys: Keys::READS,
        complexity: "O(n), n = size of the chunk",
        summary: "Returns the next part of a Bloom filter, for BF.LOADCHUNK",
        args: &[KEY, CURSOR],
        examples: &["BF.SCANDUMP <key> 0", "BF.SCANDUMP <key> 1"],
        work: Some(work_of_scan),
        run: commands::scandump,
        ..Command::DEFAULT
    },
];
