//! Command table rows for the bitmap commands.

use super::{combined, field, offsets, single};
use crate::commands::Args;
use crate::commands::framework::table::{Arg, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work;

const ROW: Spec = Spec { group: Group::Bitmap, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "bitcount",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.6.0",
        complexity: "O(n), n = bytes looked at",
        summary: "Counts the bits set to 1 in a string or a range of it",
        args: &[
            Arg::key("key"),
            Arg::block(
                "index",
                &[
                    Arg::integer("start"),
                    Arg::integer("end"),
                    Arg::one_of("index_unit", &[Arg::word("byte", "BYTE"), Arg::word("bit", "BIT")])
                        .since("7.0.0")
                        .optional(),
                ],
            )
            .optional(),
        ],
        history: &[("7.0.0", "BYTE and BIT")],
        work: Some(work::all),
        run: Handler::Data(single::bitcount),
        ..ROW
    },
    Spec {
        name: "bitfield",
        arity: -2,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::READS_AND_CHANGES).exactly(use_by_bitfield)]),
        since: "3.2.0",
        complexity: "O(n), n = operations",
        summary: "Reads and writes integers of any width inside a string",
        args: &[
            Arg::key("key"),
            Arg::one_of(
                "operation",
                &[
                    Arg::block("encoding_offset", &[Arg::string("encoding"), Arg::integer("offset")])
                        .with_token("GET"),
                    Arg::block(
                        "write",
                        &[
                            Arg::one_of(
                                "wrap_sat_fail",
                                &[
                                    Arg::word("wrap", "WRAP"),
                                    Arg::word("sat", "SAT"),
                                    Arg::word("fail", "FAIL"),
                                ],
                            )
                            .with_token("OVERFLOW")
                            .optional(),
                            Arg::one_of(
                                "write_operation",
                                &[
                                    Arg::block(
                                        "encoding_offset_value",
                                        &[
                                            Arg::string("encoding"),
                                            Arg::integer("offset"),
                                            Arg::integer("value"),
                                        ],
                                    )
                                    .with_token("SET"),
                                    Arg::block(
                                        "encoding_offset_increment",
                                        &[
                                            Arg::string("encoding"),
                                            Arg::integer("offset"),
                                            Arg::integer("increment"),
                                        ],
                                    )
                                    .with_token("INCRBY"),
                                ],
                            ),
                        ],
                    ),
                ],
            )
            .optional()
            .multiple(),
        ],
        work: Some(work::at_bits),
        run: Handler::Data(field::bitfield),
        ..ROW
    },
    Spec {
        name: "bitfield_ro",
        arity: -2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "6.0.0",
        complexity: "O(n), n = operations",
        summary: "Reads integers of any width inside a string",
        args: &[
            Arg::key("key"),
            Arg::block("encoding_offset", &[Arg::string("encoding"), Arg::integer("offset")])
                .with_token("GET")
                .optional()
                .multiple_with_token(),
        ],
        run: Handler::Data(field::bitfield_ro),
        ..ROW
    },
    Spec {
        name: "bitop",
        arity: -4,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(2, KeyUse::REPLACES), KeySpec::from(3, KeyUse::READS)]),
        since: "2.6.0",
        complexity: "O(n), n = bytes of all strings",
        summary: "Applies a bitwise operation to strings and stores the result in a key",
        args: &[Arg::string("operation"), Arg::key("destkey"), Arg::key("key").multiple()],
        work: Some(work::all),
        run: Handler::Data(combined::bitop),
        ..ROW
    },
    Spec {
        name: "bitpos",
        arity: -3,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.8.7",
        complexity: "O(n), n = bytes looked at",
        summary: "Returns the position of the first 1 or 0 bit in a string",
        args: &[
            Arg::key("key"),
            Arg::integer("bit"),
            Arg::block(
                "index",
                &[
                    Arg::integer("start"),
                    Arg::block(
                        "end_index",
                        &[
                            Arg::integer("end"),
                            Arg::one_of("index_unit", &[Arg::word("byte", "BYTE"), Arg::word("bit", "BIT")])
                                .since("7.0.0")
                                .optional(),
                        ],
                    )
                    .optional(),
                ],
            )
            .optional(),
        ],
        history: &[("7.0.0", "BYTE and BIT")],
        work: Some(work::all),
        run: Handler::Data(single::bitpos),
        ..ROW
    },
    Spec {
        name: "bitrangeintarray",
        arity: -4,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "8.12.0",
        complexity: "O(n+m), n = bytes looked at, m = offsets returned",
        summary: "Returns the offsets of the 1 or 0 bits in a range of a string",
        args: &[
            Arg::key("key"),
            Arg::integer("start"),
            Arg::integer("end"),
            Arg::one_of("unit", &[Arg::word("byte", "BYTE"), Arg::word("bit", "BIT")]).optional(),
            Arg::integer("limit").with_token("LIMIT").optional(),
            Arg::word("zeros", "ZEROS").optional(),
        ],
        work: Some(offsets::work),
        run: Handler::Data(offsets::bitrangeintarray),
        ..ROW
    },
    Spec {
        name: "getbit",
        arity: 3,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "2.2.0",
        summary: "Reads one bit of a string",
        args: &[Arg::key("key"), Arg::integer("offset")],
        run: Handler::Data(single::getbit),
        ..ROW
    },
    Spec {
        name: "setbit",
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::READS_AND_CHANGES,
        since: "2.2.0",
        summary: "Sets one bit of a string, growing it as needed, and returns the previous bit",
        args: &[Arg::key("key"), Arg::integer("offset"), Arg::integer("value")],
        work: Some(work::at_bit),
        run: Handler::Data(single::setbit),
        ..ROW
    },
];

/// Returns how BITFIELD uses its key: it writes only if it has a SET or an INCRBY.
fn use_by_bitfield(args: Args<'_>) -> KeyUse {
    let writes = |word: &[u8]| word.eq_ignore_ascii_case(b"SET") || word.eq_ignore_ascii_case(b"INCRBY");
    if args.from(2).any(writes) { KeyUse::READS_AND_CHANGES } else { KeyUse::READS }
}
