//! The rows of the cuckoo filter commands.

use super::commands;
use crate::command::{
    CAPACITY, CURSOR, EXPANSION, ITEM, KEY, NOCREATE, READ, STORE, work_of_load, work_of_scan,
};
use capstan_node_datatype::command::{Arg, Command, Flags, Keys};

const PER_LOOKUP: &str = "O(k), k = sub-filters";
const PER_LOOKUPS: &str = "O(k*n), k = sub-filters, n = items";
const PER_ADDITION: &str = "O(k+i), k = sub-filters, i = maximum iterations";
const PER_ADDITIONS: &str = "O(k+i) per item, k = sub-filters, i = maximum iterations";
const INSERT_ARGS: &[Arg] =
    &[KEY, CAPACITY.with_token("CAPACITY").optional(), NOCREATE, ITEM.with_token("ITEMS").multiple()];

pub(crate) const ROWS: &[Command] = &[
    Command {
        name: "cf.add",
        arity: 3,
        flags: STORE,
        keys: Keys::ADDS,
        complexity: PER_ADDITION,
        summary: "Adds an item to a cuckoo filter, creating it if needed",
        args: &[KEY, ITEM],
        examples: &["CF.ADD <key> a"],
        work: Some(commands::work_of_additions),
        run: commands::add,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.addnx",
        arity: 3,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        complexity: PER_ADDITION,
        summary: "Adds an item to a cuckoo filter unless it seems to be present",
        args: &[KEY, ITEM],
        examples: &["CF.ADDNX <key> new<n>"],
        work: Some(commands::work_of_additions),
        run: commands::addnx,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.compact",
        arity: 2,
        flags: Flags::WRITE,
        keys: Keys::CHANGES,
        complexity: "O(n), n = size of the filter",
        summary: "Moves the items of a cuckoo filter into fewer sub-filters",
        args: &[KEY],
        examples: &["CF.COMPACT <key>"],
        work: Some(commands::work_of_compact),
        run: commands::compact,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.count",
        arity: 3,
        flags: READ,
        keys: Keys::READS,
        complexity: PER_LOOKUP,
        summary: "Estimates how many times a cuckoo filter contains an item",
        args: &[KEY, ITEM],
        examples: &["CF.COUNT <key> a"],
        run: commands::count,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.debug",
        arity: 2,
        flags: READ,
        keys: Keys::READS,
        summary: "Describes a cuckoo filter in one line",
        args: &[KEY],
        examples: &["CF.DEBUG <key>"],
        run: commands::debug,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.del",
        arity: 3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::TAKES,
        complexity: PER_LOOKUP,
        summary: "Removes one occurrence of an item from a cuckoo filter",
        args: &[KEY, ITEM],
        examples: &["CF.DEL <key> a"],
        work: Some(commands::work_of_del),
        run: commands::del,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.exists",
        arity: 3,
        flags: READ,
        keys: Keys::READS,
        complexity: PER_LOOKUP,
        summary: "Returns whether a cuckoo filter may contain an item",
        args: &[KEY, ITEM],
        examples: &["CF.EXISTS <key> a"],
        run: commands::exists,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.info",
        arity: 2,
        flags: READ,
        keys: Keys::READS,
        summary: "Returns the dimensions of a cuckoo filter",
        args: &[KEY],
        examples: &["CF.INFO <key>"],
        run: commands::info,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.insert",
        arity: -4,
        flags: STORE,
        keys: Keys::ADDS,
        complexity: PER_ADDITIONS,
        summary: "Adds items to a cuckoo filter, which it can create with the given capacity",
        args: INSERT_ARGS,
        examples: &["CF.INSERT <key> NOCREATE ITEMS a x<n>"],
        work: Some(commands::work_of_insert),
        run: commands::insert,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.insertnx",
        arity: -4,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        complexity: PER_ADDITIONS,
        summary: "Adds the items that seem to be absent to a cuckoo filter",
        args: INSERT_ARGS,
        examples: &["CF.INSERTNX <key> ITEMS a y<n>"],
        work: Some(commands::work_of_insert),
        run: commands::insertnx,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.loadchunk",
        arity: 4,
        flags: STORE,
        keys: Keys::CHANGES,
        complexity: "O(n), n = size of the chunk",
        summary: "Restores a part of a cuckoo filter that CF.SCANDUMP returned",
        args: &[KEY, CURSOR, Arg::string("data")],
        examples: &["CF.LOADCHUNK <key> 6 slots"],
        work: Some(work_of_load),
        run: commands::loadchunk,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.mexists",
        arity: -3,
        flags: READ,
        keys: Keys::READS,
        complexity: PER_LOOKUPS,
        summary: "Returns for each item whether a cuckoo filter may contain it",
        args: &[KEY, ITEM.multiple()],
        examples: &["CF.MEXISTS <key> a z"],
        work: Some(commands::work_of_lookups),
        run: commands::mexists,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.reserve",
        arity: -3,
        flags: STORE,
        keys: Keys::ADDS,
        complexity: "O(n), n = size of the filter",
        summary: "Creates an empty cuckoo filter",
        args: &[
            KEY,
            CAPACITY,
            Arg::integer("bucketsize").with_token("BUCKETSIZE").optional(),
            Arg::integer("maxiterations").with_token("MAXITERATIONS").optional(),
            EXPANSION,
        ],
        examples: &["CF.RESERVE <key>:new 100 BUCKETSIZE 4"],
        work: Some(commands::work_of_reserve),
        run: commands::reserve,
        ..Command::DEFAULT
    },
    Command {
        name: "cf.scandump",
        arity: 3,
        flags: READ,
        keys: Keys::READS,
        complexity: "O(n), n = size of the chunk",
        summary: "Returns the next part of a cuckoo filter, for CF.LOADCHUNK",
        args: &[KEY, CURSOR],
        examples: &["CF.SCANDUMP <key> 0", "CF.SCANDUMP <key> 1"],
        work: Some(work_of_scan),
        run: commands::scandump,
        ..Command::DEFAULT
    },
];
