//! The rows of the `FT.SUG*` commands. Their errors begin with the words of Redis, most of which have no `ERR` code.

mod read;
mod write;

use capstan_node_datatype::command::{Arg, ArgKind, Command, Flags, Keys};
use capstan_node_datatype::resp::Error;

const KEY: Arg = Arg::key("key");
/// An error quotes at most this many bytes of an argument.
const QUOTED_BYTES_MAX: usize = 128;

pub(crate) const ROWS: &[Command] = &[
    Command {
        name: "ft.sugadd",
        arity: -4,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::CHANGES,
        complexity: "O(l), l = length of the string",
        summary: "Adds a string to a suggestion dictionary, or changes its score",
        args: &[
            KEY,
            Arg::string("string"),
            Arg::new("score", ArgKind::Double),
            Arg::word("incr", "INCR").optional(),
            Arg::string("payload").with_token("PAYLOAD").optional(),
        ],
        examples: &["FT.SUGADD <key> <n>-suggestion 3 PAYLOAD new", "FT.SUGADD <key> hello -1 INCR"],
        work: Some(write::work),
        run: write::add,
        ..Command::DEFAULT
    },
    Command {
        name: "ft.sugdel",
        arity: 3,
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(l), l = length of the string",
        summary: "Removes a string from a suggestion dictionary",
        args: &[KEY, Arg::string("string")],
        examples: &["FT.SUGDEL <key> hello"],
        work: Some(write::work),
        run: write::delete,
        ..Command::DEFAULT
    },
    Command {
        name: "ft.sugget",
        arity: -3,
        complexity: "O(m*l), m = strings returned, l = their length",
        summary: "Returns the best completions of a prefix",
        args: &[
            KEY,
            Arg::string("prefix"),
            Arg::word("fuzzy", "FUZZY").optional(),
            Arg::word("withscores", "WITHSCORES").optional(),
            Arg::word("withpayloads", "WITHPAYLOADS").optional(),
            Arg::integer("max").with_token("MAX").optional(),
            Arg::word("trim", "TRIM").optional(),
        ],
        examples: &["FT.SUGGET <key> hel", "FT.SUGGET <key> hal FUZZY WITHSCORES WITHPAYLOADS MAX 10"],
        work: Some(read::work),
        run: read::get,
        ..Command::DEFAULT
    },
    Command {
        name: "ft.suglen",
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        summary: "Returns the number of strings in a suggestion dictionary",
        args: &[KEY],
        examples: &["FT.SUGLEN <key>"],
        run: read::len,
        ..Command::DEFAULT
    },
];

fn bare_error(text: &str) -> Error {
    Error::Custom(text.into())
}

fn quoted(argument: &[u8]) -> impl std::fmt::Display {
    argument[..argument.len().min(QUOTED_BYTES_MAX)].escape_ascii()
}
