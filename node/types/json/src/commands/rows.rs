//! The rows of the JSON commands. Most take surplus arguments and ignore them, as in Redis.
//!
//! A filter lets a write's reply reveal something about the data, as `SET NX` does. Only the commands that
//! return values need read permission.

use super::{arrays, delete, get, inspect, scalars, set, work};
use capstan_node_datatype::command::key_specs::{Advertised, KeyPositions};
use capstan_node_datatype::command::{Arg, ArgKind, Command, Flags, KeySpec, KeyUse, Keys};

const STORE: Flags = Flags::WRITE.union(Flags::DENYOOM);
/// Defaults for the rows below: a read of one key, whose second argument is a path.
const BASE: Command =
    Command { arity: -2, complexity: "O(1) for each match", work: Some(work::at_path), ..Command::DEFAULT };

const MGET_KEYS: Keys = Keys::of(&[KeySpec::run(1, -2, 1, KeyUse::READS)]);
const MSET_KEYS: Keys = Keys::of(&[KeySpec::run(1, -1, 3, KeyUse::CHANGES)]);
const DEBUG_KEYS: Keys = Keys::of(&[KeySpec::new(
    KeyPositions::Chosen { advertised: Advertised::At(2), find: inspect::debug_key },
    KeyUse::READS,
)]);

const KEY: Arg = Arg::key("key");
const PATH: Arg = Arg::string("path");
const VALUE: Arg = Arg::string("value");
const NUMBER: Arg = Arg::new("value", ArgKind::Double);
const INDEX: Arg = Arg::integer("index");
const START: Arg = Arg::integer("start");
const STOP: Arg = Arg::integer("stop");
const RANGE: Arg = Arg::block("range", &[START, STOP.optional()]).optional();
const PATH_AND_INDEX: Arg = Arg::block("path", &[PATH, INDEX.optional()]).optional();
const INDENT: Arg = Arg::string("indent").with_token("INDENT").optional();
const NEWLINE: Arg = Arg::string("newline").with_token("NEWLINE").optional();
const SPACE: Arg = Arg::string("space").with_token("SPACE").optional();
const CONDITION: Arg = Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional();
const FLOAT_TYPES: &[Arg] = &[
    Arg::word("fp16", "FP16"),
    Arg::word("bf16", "BF16"),
    Arg::word("fp32", "FP32"),
    Arg::word("fp64", "FP64"),
];
const FPHA: Arg = Arg::one_of("type", FLOAT_TYPES).with_token("FPHA").since("8.8.0").optional();
const DEBUG_SUBCOMMAND: Arg = Arg::one_of(
    "subcommand",
    &[Arg::block("memory", &[KEY, PATH.optional()]).with_token("MEMORY"), Arg::word("help", "HELP")],
);

pub(crate) static ROWS: &[Command] = &[
    Command {
        name: "json.arrappend",
        arity: -4,
        flags: STORE,
        keys: Keys::ADDS,
        summary: "Appends values to the arrays at a path",
        args: &[KEY, PATH, VALUE.multiple()],
        examples: &[r#"JSON.ARRAPPEND <key> $.list <n> "x""#],
        run: arrays::arrappend,
        ..BASE
    },
    Command {
        name: "json.arrindex",
        arity: -4,
        complexity: "O(n) for each match, n = size of the array",
        summary: "Returns the first index of a value in the arrays at a path",
        args: &[KEY, PATH, VALUE, RANGE],
        examples: &["JSON.ARRINDEX <key> $.list 2", "JSON.ARRINDEX <key> .list 2 1 -1"],
        work: Some(work::within_path),
        run: inspect::arrindex,
        ..BASE
    },
    Command {
        name: "json.arrinsert",
        arity: -5,
        flags: STORE,
        keys: Keys::ADDS,
        complexity: "O(n) for each match, n = length of the array",
        summary: "Inserts values into the arrays at a path",
        args: &[KEY, PATH, INDEX, VALUE.multiple()],
        examples: &["JSON.ARRINSERT <key> $.list 0 <n> [<n>]"],
        run: arrays::arrinsert,
        ..BASE
    },
    Command {
        name: "json.arrlen",
        summary: "Returns the lengths of the arrays at a path",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.ARRLEN <key> $.list"],
        run: inspect::arrlen,
        ..BASE
    },
    Command {
        name: "json.arrpop",
        flags: Flags::WRITE,
        keys: Keys::TAKES,
        complexity: "O(n) for each match, n = elements after the index",
        summary: "Removes and returns an element of the arrays at a path",
        args: &[KEY, PATH_AND_INDEX],
        examples: &["JSON.ARRPOP <key> $.list", "JSON.ARRPOP <key> .list 0"],
        work: Some(work::arrpop),
        run: arrays::arrpop,
        ..BASE
    },
    Command {
        name: "json.arrtrim",
        arity: -5,
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(n) for each match, n = length of the array",
        summary: "Keeps only a range of the arrays at a path",
        args: &[KEY, PATH, START, STOP],
        examples: &["JSON.ARRTRIM <key> $.list 1 -1"],
        run: arrays::arrtrim,
        ..BASE
    },
    Command {
        name: "json.clear",
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        since: "2.0.0",
        complexity: "O(n), n = size of the matches",
        summary: "Empties the containers and zeroes the numbers at a path",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.CLEAR <key> $.map"],
        run: delete::clear,
        ..BASE
    },
    Command {
        name: "json.debug",
        keys: DEBUG_KEYS,
        summary: "Returns the memory that the values at a path use",
        args: &[DEBUG_SUBCOMMAND],
        examples: &["JSON.DEBUG MEMORY <key> $.list", "JSON.DEBUG HELP"],
        work: Some(work::debug),
        run: inspect::debug,
        ..BASE
    },
    Command {
        name: "json.del",
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(n), n = size of the matches",
        summary: "Deletes the values at a path",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.DEL <key> $.list[0]", "JSON.DEL <key> $..count"],
        run: delete::del,
        ..BASE
    },
    Command {
        name: "json.forget",
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(n), n = size of the matches",
        summary: "Deletes the values at a path, like JSON.DEL",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.FORGET <key> .flag"],
        run: delete::del,
        ..BASE
    },
    Command {
        name: "json.get",
        complexity: "O(n), n = size of the matches",
        summary: "Returns the values at one or more paths as JSON text",
        args: &[KEY, INDENT, NEWLINE, SPACE, PATH.optional().multiple()],
        examples: &["JSON.GET <key>", "JSON.GET <key> INDENT _ $..count $.list[?(@>1)]"],
        work: Some(work::get),
        run: get::get,
        ..BASE
    },
    Command {
        name: "json.merge",
        arity: -4,
        flags: STORE,
        keys: Keys::CHANGES,
        since: "2.6.0",
        complexity: "O(n) for each match, n = size of the patch",
        summary: "Merges a patch into the values at a path",
        args: &[KEY, PATH, VALUE],
        examples: &[r#"JSON.MERGE <key> $.map {"count":null,"added":<n>}"#],
        run: set::merge,
        ..BASE
    },
    Command {
        name: "json.mget",
        arity: -3,
        keys: MGET_KEYS,
        complexity: "O(n), n = size of the matches in all documents",
        summary: "Returns the values at a path in several documents",
        args: &[KEY.multiple(), PATH],
        examples: &["JSON.MGET <key> <key>:other $.name"],
        work: Some(work::mget),
        run: get::mget,
        ..BASE
    },
    Command {
        name: "json.mset",
        arity: -4,
        flags: STORE,
        keys: MSET_KEYS,
        since: "2.6.0",
        complexity: "O(n), n = size of the old and new values",
        summary: "Sets the values at paths in several documents atomically",
        args: &[Arg::block("triplet", &[KEY, PATH, VALUE]).multiple()],
        examples: &["JSON.MSET <key> $.count <n> <key>:other $.added [<n>]"],
        work: Some(work::mset),
        run: set::mset,
        ..Command::DEFAULT
    },
    Command {
        name: "json.numincrby",
        arity: -4,
        flags: Flags::WRITE,
        keys: Keys::READS_AND_CHANGES,
        summary: "Adds to the numbers at a path",
        args: &[KEY, PATH, NUMBER],
        examples: &["JSON.NUMINCRBY <key> $..count <n>"],
        run: scalars::numincrby,
        ..BASE
    },
    Command {
        name: "json.nummultby",
        arity: -4,
        flags: Flags::WRITE,
        keys: Keys::READS_AND_CHANGES,
        summary: "Multiplies the numbers at a path",
        args: &[KEY, PATH, NUMBER],
        examples: &["JSON.NUMMULTBY <key> $.count 1.5"],
        run: scalars::nummultby,
        ..BASE
    },
    Command {
        name: "json.numpowby",
        arity: -4,
        flags: Flags::WRITE,
        keys: Keys::READS_AND_CHANGES,
        since: "2.0.0",
        summary: "Raises the numbers at a path to a power",
        args: &[KEY, PATH, NUMBER],
        examples: &["JSON.NUMPOWBY <key> $.count 2"],
        run: scalars::numpowby,
        ..BASE
    },
    Command {
        name: "json.objkeys",
        complexity: "O(n) for each match, n = members",
        summary: "Returns the member names of the objects at a path",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.OBJKEYS <key> $.map"],
        work: Some(work::within_path),
        run: inspect::objkeys,
        ..BASE
    },
    Command {
        name: "json.objlen",
        summary: "Counts the members of the objects at a path",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.OBJLEN <key> $"],
        run: inspect::objlen,
        ..BASE
    },
    Command {
        name: "json.resp",
        complexity: "O(n), n = size of the matches",
        summary: "Returns the values at a path as types of the protocol",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.RESP <key>"],
        work: Some(work::within_path),
        run: inspect::resp,
        ..BASE
    },
    Command {
        name: "json.set",
        arity: -4,
        flags: STORE,
        keys: Keys::CHANGES,
        complexity: "O(n), n = size of the old and new values",
        summary: "Sets the values at a path, or creates a document",
        args: &[KEY, PATH, VALUE, CONDITION, FPHA],
        examples: &[r#"JSON.SET <key> $.name "<n>""#, "JSON.SET <key> $.vector [0.1,<n>] NX FPHA FP32"],
        run: set::set,
        ..BASE
    },
    Command {
        name: "json.strappend",
        arity: -3,
        flags: STORE,
        keys: Keys::ADDS,
        summary: "Appends to the strings at a path",
        args: &[KEY, PATH.optional(), VALUE],
        examples: &[r#"JSON.STRAPPEND <key> $.name "\t<n>""#],
        run: scalars::strappend,
        ..BASE
    },
    Command {
        name: "json.strlen",
        summary: "Returns the lengths in bytes of the strings at a path",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.STRLEN <key> $.name"],
        run: inspect::strlen,
        ..BASE
    },
    Command {
        name: "json.toggle",
        arity: -3,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        since: "2.0.0",
        summary: "Inverts the booleans at a path",
        args: &[KEY, PATH],
        examples: &["JSON.TOGGLE <key> $.flag"],
        run: scalars::toggle,
        ..BASE
    },
    Command {
        name: "json.type",
        summary: "Returns the types of the values at a path",
        args: &[KEY, PATH.optional()],
        examples: &["JSON.TYPE <key> $.*"],
        run: inspect::type_of,
        ..BASE
    },
];
