//! The rows of the array commands.

use super::{aggregate, grep, read, write};
use capstan_node_datatype::command::{Arg, Command, Flags, Keys};

const READ: Flags = Flags::READONLY;
const STORE: Flags = Flags::WRITE.union(Flags::DENYOOM);
/// Defaults for the rows below: a read-only command with one key.
const BASE: Command = Command { flags: READ, keys: Keys::READS, since: "8.8.0", ..Command::DEFAULT };

const KEY: Arg = Arg::key("key");
const INDEX: Arg = Arg::integer("index");
const VALUE: Arg = Arg::string("value");
const START: Arg = Arg::integer("start");
const END: Arg = Arg::integer("end");
const LIMIT: Arg = Arg::integer("limit").with_token("LIMIT");
const PREDICATE: Arg = Arg::one_of(
    "predicate",
    &[
        Arg::string("text").with_token("EXACT"),
        Arg::string("part").with_token("MATCH"),
        Arg::string("pattern").with_token("GLOB"),
        Arg::string("expression").with_token("RE"),
    ],
);
const GREP_OPTION: Arg = Arg::one_of(
    "option",
    &[
        Arg::word("and", "AND"),
        Arg::word("or", "OR"),
        LIMIT,
        Arg::word("withvalues", "WITHVALUES"),
        Arg::word("nocase", "NOCASE"),
    ],
);
const OPERATION: Arg = Arg::one_of(
    "operation",
    &[
        Arg::word("sum", "SUM"),
        Arg::word("min", "MIN"),
        Arg::word("max", "MAX"),
        Arg::word("and", "AND"),
        Arg::word("or", "OR"),
        Arg::word("xor", "XOR"),
        VALUE.with_token("MATCH"),
        Arg::word("used", "USED"),
    ],
);

pub(crate) static ROWS: &[Command] = &[
    Command {
        name: "arcount",
        arity: 2,
        flags: READ.union(Flags::FAST),
        summary: "Counts the elements of an array",
        args: &[KEY],
        examples: &["ARCOUNT <key>"],
        run: read::arcount,
        ..BASE
    },
    Command {
        name: "ardel",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::DROPS,
        complexity: "O(log n) for each index, n = elements",
        summary: "Deletes the elements at the given indexes",
        args: &[KEY, INDEX.multiple()],
        examples: &["ARDEL <key> 1 9", "ARDEL <key> 0 1 2 3"],
        run: write::ardel,
        ..BASE
    },
    Command {
        name: "ardelrange",
        arity: -4,
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(m), m = elements deleted",
        summary: "Deletes the elements in ranges of indexes",
        args: &[KEY, Arg::block("range", &[START, END]).multiple()],
        examples: &["ARDELRANGE <key> 2 1", "ARDELRANGE <key> 0 1 2 99"],
        work: Some(write::work_of_ranges),
        run: write::ardelrange,
        ..BASE
    },
    Command {
        name: "arget",
        arity: 3,
        flags: READ.union(Flags::FAST),
        complexity: "O(log n), n = elements",
        summary: "Reads the value at an index",
        args: &[KEY, INDEX],
        examples: &["ARGET <key> 1"],
        run: read::arget,
        ..BASE
    },
    Command {
        name: "argetrange",
        arity: 4,
        complexity: "O(m), m = indexes in the range",
        summary: "Reads a value or a null for each index of a range",
        args: &[KEY, START, END],
        examples: &["ARGETRANGE <key> 5 0"],
        work: Some(read::work_of_range),
        run: read::argetrange,
        ..BASE
    },
    Command {
        name: "argrep",
        arity: -6,
        complexity: "O(m), m = elements in the range, for each predicate",
        summary: "Finds elements by text, glob pattern or regular expression",
        args: &[
            KEY,
            Arg::string("start"),
            Arg::string("end"),
            PREDICATE.multiple(),
            GREP_OPTION.optional().multiple(),
        ],
        examples: &["ARGREP <key> - + RE x|2"],
        work: Some(grep::work),
        run: grep::argrep,
        ..BASE
    },
    Command {
        name: "arinfo",
        arity: -2,
        complexity: "O(1), with FULL O(n), n = slices",
        summary: "Shows the size and layout of an array",
        args: &[KEY, Arg::word("full", "FULL").optional()],
        examples: &["ARINFO <key> FULL"],
        work: Some(read::work_of_info),
        run: read::arinfo,
        ..BASE
    },
    Command {
        name: "arinsert",
        arity: -3,
        flags: STORE.union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log n) for each value, n = elements",
        summary: "Stores values at the cursor, and advances it",
        args: &[KEY, VALUE.multiple()],
        examples: &["ARINSERT <key> a b", "ARINSERT <key>:new a"],
        run: write::arinsert,
        ..BASE
    },
    Command {
        name: "arlastitems",
        arity: -3,
        complexity: "O(m), m = values returned",
        summary: "Reads the values that were inserted last",
        args: &[KEY, Arg::integer("count"), Arg::word("rev", "REV").optional()],
        examples: &["ARLASTITEMS <key> 3"],
        work: Some(read::work_of_last),
        run: read::arlastitems,
        ..BASE
    },
    Command {
        name: "arlen",
        arity: 2,
        flags: READ.union(Flags::FAST),
        complexity: "O(log n), n = elements",
        summary: "Returns the highest index of an array, plus one",
        args: &[KEY],
        examples: &["ARLEN <key>"],
        run: read::arlen,
        ..BASE
    },
    Command {
        name: "armget",
        arity: -3,
        flags: READ.union(Flags::FAST),
        complexity: "O(log n) for each index, n = elements",
        summary: "Reads the values at several indexes",
        args: &[KEY, INDEX.multiple()],
        examples: &["ARMGET <key> 1 9"],
        run: read::armget,
        ..BASE
    },
    Command {
        name: "armset",
        arity: -4,
        flags: STORE.union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log n) for each value, n = elements",
        summary: "Stores values at several indexes",
        args: &[KEY, Arg::block("data", &[INDEX, VALUE]).multiple()],
        examples: &["ARMSET <key> 1 a 99999999999 b"],
        run: write::armset,
        ..BASE
    },
    Command {
        name: "arnext",
        arity: 2,
        flags: READ.union(Flags::FAST),
        summary: "Returns the index that ARINSERT uses next",
        args: &[KEY],
        examples: &["ARNEXT <key>"],
        run: read::arnext,
        ..BASE
    },
    Command {
        name: "arop",
        arity: -5,
        complexity: "O(m), m = elements in the range",
        summary: "Sums, compares, combines or counts the elements of a range",
        args: &[KEY, START, END, OPERATION],
        examples: &["AROP <key> 0 9 SUM"],
        work: Some(aggregate::work),
        run: aggregate::arop,
        ..BASE
    },
    Command {
        name: "arring",
        arity: -4,
        flags: STORE,
        keys: Keys::CHANGES,
        complexity: "O(log n) for each value, and O(n) if the size changes, n = elements",
        summary: "Inserts values into a ring buffer of a given size",
        args: &[KEY, Arg::integer("size"), VALUE.multiple()],
        examples: &["ARRING <key> 4 a", "ARRING <key> 2 a", "ARRING <key> 9 a", "ARRING <key>:new 2 a b c"],
        work: Some(write::work_of_ring),
        run: write::arring,
        ..BASE
    },
    Command {
        name: "arscan",
        arity: -4,
        complexity: "O(m), m = elements returned",
        summary: "Lists the elements of a range with their indexes",
        args: &[KEY, START, END, LIMIT.optional()],
        examples: &["ARSCAN <key> 0 9"],
        work: Some(read::work_of_scan),
        run: read::arscan,
        ..BASE
    },
    Command {
        name: "arseek",
        arity: 3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        summary: "Moves the cursor of ARINSERT and ARRING",
        args: &[KEY, INDEX],
        examples: &["ARSEEK <key> 0", "ARSEEK <key> 18446744073709551615"],
        run: write::arseek,
        ..BASE
    },
    Command {
        name: "arset",
        arity: -4,
        flags: STORE.union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log n) for each value, n = elements",
        summary: "Stores values at consecutive indexes",
        args: &[KEY, INDEX, VALUE.multiple()],
        examples: &["ARSET <key> 3 a b", "ARSET <key>:new 5 a"],
        run: write::arset,
        ..BASE
    },
];
