//! The rows of the commands.

mod arguments;
mod read;
mod similar;
mod write;

use capstan_node_datatype::command::{Arg, ArgKind, Command, Flags, Keys};

const DEFAULT: Command = Command { since: "8.0.0", ..Command::DEFAULT };
const FAST: Flags = Flags::READONLY.union(Flags::FAST);
const KEY: Arg = Arg::key("key");
const ELEMENT: Arg = Arg::string("element");
const COUNT: Arg = Arg::integer("count").optional();
const FP32: Arg = Arg::string("bytes").with_token("FP32");
const VALUES: Arg =
    Arg::block("values", &[Arg::integer("dimensions"), Arg::new("component", ArgKind::Double).multiple()])
        .with_token("VALUES");

pub(crate) const ROWS: &[Command] = &[
    Command {
        name: "vadd",
        arity: -5,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::CHANGES,
        work: Some(write::vadd_work),
        complexity: "O(log n), n = elements",
        summary: "Adds an element to a vector set, or replaces its vector",
        args: &[
            KEY,
            Arg::integer("reduce").with_token("REDUCE").optional(),
            Arg::one_of("vector", &[FP32, VALUES]),
            ELEMENT,
            Arg::word("cas", "CAS").optional(),
            Arg::one_of(
                "quantization",
                &[Arg::word("noquant", "NOQUANT"), Arg::word("q8", "Q8"), Arg::word("bin", "BIN")],
            )
            .optional(),
            Arg::integer("ef").with_token("EF").optional(),
            Arg::string("attributes").with_token("SETATTR").optional(),
            Arg::integer("m").with_token("M").optional(),
        ],
        examples: &["VADD <key> VALUES 3 1 0.<n> 0 first", "VADD <key> VALUES 3 2 4 6 element-<n> CAS"],
        run: write::vadd,
        ..DEFAULT
    },
    Command {
        name: "vcard",
        arity: 2,
        flags: FAST,
        keys: Keys::INSPECTS,
        summary: "Returns the number of elements of a vector set",
        args: &[KEY],
        examples: &["VCARD <key>"],
        run: read::vcard,
        ..DEFAULT
    },
    Command {
        name: "vdim",
        arity: 2,
        flags: FAST,
        keys: Keys::INSPECTS,
        summary: "Returns the number of components of the stored vectors",
        args: &[KEY],
        examples: &["VDIM <key>"],
        run: read::vdim,
        ..DEFAULT
    },
    Command {
        name: "vemb",
        arity: -3,
        flags: FAST,
        complexity: "O(log n), n = elements",
        summary: "Returns an element's vector, within the precision of its quantisation",
        args: &[KEY, ELEMENT, Arg::word("raw", "RAW").optional()],
        examples: &["VEMB <key> first", "VEMB <key> first RAW"],
        run: read::vemb,
        ..DEFAULT
    },
    Command {
        name: "vgetattr",
        arity: 3,
        flags: FAST,
        complexity: "O(log n), n = elements",
        summary: "Returns an element's attributes",
        args: &[KEY, ELEMENT],
        examples: &["VGETATTR <key> first"],
        run: read::vgetattr,
        ..DEFAULT
    },
    Command {
        name: "vinfo",
        arity: 2,
        flags: FAST,
        keys: Keys::INSPECTS,
        summary: "Returns the parameters and the size of a vector set",
        args: &[KEY],
        examples: &["VINFO <key>"],
        run: read::vinfo,
        ..DEFAULT
    },
    Command {
        name: "vismember",
        arity: 3,
        keys: Keys::INSPECTS,
        complexity: "O(log n), n = elements",
        since: "8.2.0",
        summary: "Returns whether a vector set has an element",
        args: &[KEY, ELEMENT],
        examples: &["VISMEMBER <key> first"],
        run: read::vismember,
        ..DEFAULT
    },
    Command {
        name: "vlinks",
        arity: -3,
        flags: FAST,
        complexity: "O(log n), n = elements",
        summary: "Returns an element's neighbours in each layer of the graph",
        args: &[KEY, ELEMENT, Arg::word("withscores", "WITHSCORES").optional()],
        examples: &["VLINKS <key> first WITHSCORES"],
        run: read::vlinks,
        ..DEFAULT
    },
    Command {
        name: "vrandmember",
        arity: -2,
        complexity: "O(count)",
        work: Some(read::vrandmember_work),
        summary: "Returns random elements of a vector set",
        args: &[KEY, COUNT],
        examples: &["VRANDMEMBER <key> -3"],
        run: read::vrandmember,
        ..DEFAULT
    },
    Command {
        name: "vrange",
        arity: -4,
        since: "8.4.0",
        complexity: "O(log n + count), n = elements",
        work: Some(read::vrange_work),
        summary: "Returns the elements in a range of names",
        args: &[KEY, Arg::string("start"), Arg::string("end"), COUNT],
        examples: &["VRANGE <key> - + 5"],
        run: read::vrange,
        ..DEFAULT
    },
    Command {
        name: "vrem",
        arity: 3,
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        work: Some(write::vrem_work),
        complexity: "O(log n), n = elements",
        summary: "Removes an element from a vector set",
        args: &[KEY, ELEMENT],
        examples: &["VREM <key> second"],
        run: write::vrem,
        ..DEFAULT
    },
    Command {
        name: "vsetattr",
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log n), n = elements",
        summary: "Sets an element's attributes, or removes them if they are empty",
        args: &[KEY, ELEMENT, Arg::string("attributes")],
        examples: &["VSETATTR <key> first [<n>]"],
        run: write::vsetattr,
        ..DEFAULT
    },
    Command {
        name: "vsim",
        arity: -4,
        complexity: "O(log n), n = elements; O(n) with TRUTH or a selective FILTER",
        work: Some(similar::vsim_work),
        summary: "Returns the elements that are most similar to a vector or an element",
        args: &[
            KEY,
            Arg::one_of("query", &[ELEMENT.with_token("ELE"), FP32, VALUES]),
            Arg::word("withscores", "WITHSCORES").optional(),
            Arg::word("withattribs", "WITHATTRIBS").optional(),
            Arg::integer("count").with_token("COUNT").optional(),
            Arg::new("epsilon", ArgKind::Double).with_token("EPSILON").optional(),
            Arg::integer("ef").with_token("EF").optional(),
            Arg::string("filter").with_token("FILTER").optional(),
            Arg::integer("filter-ef").with_token("FILTER-EF").optional(),
            Arg::word("truth", "TRUTH").optional(),
            Arg::word("nothread", "NOTHREAD").optional(),
        ],
        examples: &[
            "VSIM <key> ELE first WITHSCORES COUNT 2 EF 2",
            "VSIM <key> VALUES 3 1 1 1 FILTER .year>1999",
        ],
        run: similar::vsim,
        ..DEFAULT
    },
];
