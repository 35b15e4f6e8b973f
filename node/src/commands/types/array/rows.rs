//! Command table rows for the array commands.

use super::{aggregate, grep, read, write};
use crate::commands::framework::table::{Arg, Flags, Group, Handler, Keys, Spec};

const READ: Flags = Flags::READONLY;
const STORE: Flags = Flags::WRITE.union(Flags::DENYOOM);
/// Defaults for the rows below: a read-only command with one key.
const BASE: Spec =
    Spec { flags: READ, keys: Keys::READS, group: Group::Array, since: "8.8.0", ..Spec::DEFAULT };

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

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "arcount",
        arity: 2,
        flags: READ.union(Flags::FAST),
        summary: "Counts the elements of an array",
        args: &[KEY],
        run: Handler::Data(read::arcount),
        ..BASE
    },
    Spec {
        name: "ardel",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::DROPS,
        complexity: "O(log n) for each index, n = elements",
        summary: "Deletes the elements at the given indexes",
        args: &[KEY, INDEX.multiple()],
        run: Handler::Data(write::ardel),
        ..BASE
    },
    Spec {
        name: "ardelrange",
        arity: -4,
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(m), m = elements deleted",
        summary: "Deletes the elements in ranges of indexes",
        args: &[KEY, Arg::block("range", &[START, END]).multiple()],
        work: Some(write::work_of_ranges),
        run: Handler::Data(write::ardelrange),
        ..BASE
    },
    Spec {
        name: "arget",
        arity: 3,
        flags: READ.union(Flags::FAST),
        complexity: "O(log n), n = elements",
        summary: "Reads the value at an index",
        args: &[KEY, INDEX],
        run: Handler::Data(read::arget),
        ..BASE
    },
    Spec {
        name: "argetrange",
        arity: 4,
        complexity: "O(m), m = indexes in the range",
        summary: "Reads a value or a null for each index of a range",
        args: &[KEY, START, END],
        work: Some(read::work_of_range),
        run: Handler::Data(read::argetrange),
        ..BASE
    },
    Spec {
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
        work: Some(grep::work),
        run: Handler::Data(grep::argrep),
        ..BASE
    },
    Spec {
        name: "arinfo",
        arity: -2,
        complexity: "O(1), with FULL O(n), n = slices",
        summary: "Shows the size and layout of an array",
        args: &[KEY, Arg::word("full", "FULL").optional()],
        work: Some(read::work_of_info),
        run: Handler::Data(read::arinfo),
        ..BASE
    },
    Spec {
        name: "arinsert",
        arity: -3,
        flags: STORE.union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log n) for each value, n = elements",
        summary: "Stores values at the cursor, and advances it",
        args: &[KEY, VALUE.multiple()],
        run: Handler::Data(write::arinsert),
        ..BASE
    },
    Spec {
        name: "arlastitems",
        arity: -3,
        complexity: "O(m), m = values returned",
        summary: "Reads the values that were inserted last",
        args: &[KEY, Arg::integer("count"), Arg::word("rev", "REV").optional()],
        work: Some(read::work_of_last),
        run: Handler::Data(read::arlastitems),
        ..BASE
    },
    Spec {
        name: "arlen",
        arity: 2,
        flags: READ.union(Flags::FAST),
        complexity: "O(log n), n = elements",
        summary: "Returns the highest index of an array, plus one",
        args: &[KEY],
        run: Handler::Data(read::arlen),
        ..BASE
    },
    Spec {
        name: "armget",
        arity: -3,
        flags: READ.union(Flags::FAST),
        complexity: "O(log n) for each index, n = elements",
        summary: "Reads the values at several indexes",
        args: &[KEY, INDEX.multiple()],
        run: Handler::Data(read::armget),
        ..BASE
    },
    Spec {
        name: "armset",
        arity: -4,
        flags: STORE.union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log n) for each value, n = elements",
        summary: "Stores values at several indexes",
        args: &[KEY, Arg::block("data", &[INDEX, VALUE]).multiple()],
        run: Handler::Data(write::armset),
        ..BASE
    },
    Spec {
        name: "arnext",
        arity: 2,
        flags: READ.union(Flags::FAST),
        summary: "Returns the index that ARINSERT uses next",
        args: &[KEY],
        run: Handler::Data(read::arnext),
        ..BASE
    },
    Spec {
        name: "arop",
        arity: -5,
        complexity: "O(m), m = elements in the range",
        summary: "Sums, compares, combines or counts the elements of a range",
        args: &[KEY, START, END, OPERATION],
        work: Some(aggregate::work),
        run: Handler::Data(aggregate::arop),
        ..BASE
    },
    Spec {
        name: "arring",
        arity: -4,
        flags: STORE,
        keys: Keys::CHANGES,
        complexity: "O(log n) for each value, and O(n) if the size changes, n = elements",
        summary: "Inserts values into a ring buffer of a given size",
        args: &[KEY, Arg::integer("size"), VALUE.multiple()],
        work: Some(write::work_of_ring),
        run: Handler::Data(write::arring),
        ..BASE
    },
    Spec {
        name: "arscan",
        arity: -4,
        complexity: "O(m), m = elements returned",
        summary: "Lists the elements of a range with their indexes",
        args: &[KEY, START, END, LIMIT.optional()],
        work: Some(read::work_of_scan),
        run: Handler::Data(read::arscan),
        ..BASE
    },
    Spec {
        name: "arseek",
        arity: 3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        summary: "Moves the cursor of ARINSERT and ARRING",
        args: &[KEY, INDEX],
        run: Handler::Data(write::arseek),
        ..BASE
    },
    Spec {
        name: "arset",
        arity: -4,
        flags: STORE.union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log n) for each value, n = elements",
        summary: "Stores values at consecutive indexes",
        args: &[KEY, INDEX, VALUE.multiple()],
        run: Handler::Data(write::arset),
        ..BASE
    },
];
