//! FUNCTION on a server that keeps no functions: there are none to list or to dump, and only a dump of none can be restored.
//!
//! Tools that take a server into a cluster ask for these before they go on (`redis-cli --cluster add-node`).

use super::{Arg, Args, Ctx, Flags, Group, Outcome, Spec, help};
use crate::rdb::{VERSION, crc64};
use crate::resp::Error;

const BASE: Spec = Spec {
    container: "function",
    arity: 2,
    flags: Flags::NOSCRIPT,
    group: Group::Scripting,
    since: "7.0.0",
    ..Spec::DEFAULT
};

/// The family.
pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "function",
    container: "",
    arity: -2,
    flags: Flags::NONE,
    complexity: "That of the subcommand",
    summary: "Says of functions, for tools that ask, that this server keeps none",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    super::script::FUNCTION_KILL,
    super::script::FUNCTION_STATS,
    Spec { name: "dump", summary: "Tells all functions as bytes: those of none", run: dump, ..BASE },
    Spec {
        name: "help",
        flags: Flags::LOADING.and(Flags::STALE),
        summary: "Lists these subcommands",
        run: help::show,
        ..BASE
    },
    Spec {
        name: "list",
        arity: -2,
        summary: "Lists the libraries of functions: none",
        args: &[
            Arg::string("library-name-pattern").with_token("LIBRARYNAME").optional(),
            Arg::word("withcode", "WITHCODE").optional(),
        ],
        tips: &["nondeterministic_output_order"],
        run: list,
        ..BASE
    },
    Spec {
        name: "restore",
        arity: -3,
        complexity: "O(n), n = bytes given",
        summary: "Takes what FUNCTION DUMP has told, if no function is in it",
        args: &[
            Arg::string("serialized-value"),
            Arg::one_of(
                "policy",
                &[
                    Arg::word("flush", "FLUSH"),
                    Arg::word("append", "APPEND"),
                    Arg::word("replace", "REPLACE"),
                ],
            )
            .optional(),
        ],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        run: restore,
        ..BASE
    },
];

/// The version of the format and a checksum of it, as behind any value that is dumped: in between there is nothing.
fn dump(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let mut out = VERSION.to_le_bytes().to_vec();
    let sum = crc64::update(0, &out);
    out.extend_from_slice(&sum.to_le_bytes());
    ctx.out.bulk(&out);
    Ok(())
}

fn list(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (mut at, mut code, mut pattern) = (2, false, false);
    while at < args.len() {
        if !code && args.is(at, "WITHCODE") {
            code = true;
        } else if !pattern && args.is(at, "LIBRARYNAME") {
            at += 1;
            if at == args.len() {
                return Err(Error::err("library name argument was not given"));
            }
            pattern = true;
        } else {
            let shown = String::from_utf8_lossy(&args.at(at)[..args.at(at).len().min(128)]);
            return Err(Error::err(format!("Unknown argument {shown}")));
        }
        at += 1;
    }
    ctx.out.array(0);
    Ok(())
}

fn restore(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if args.len() > 4 {
        let text = "unknown subcommand or wrong number of arguments for 'restore'. Try FUNCTION HELP.";
        return Err(Error::err(text));
    }
    if args.len() == 4 && !["FLUSH", "APPEND", "REPLACE"].iter().any(|policy| args.is(3, policy)) {
        let text = "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";
        return Err(Error::err(text));
    }
    let wrong = || Error::err("DUMP payload version or checksum are wrong");
    let (summed, sum) = args.at(2).split_last_chunk().ok_or_else(wrong)?;
    let (functions, _) = summed.split_last_chunk::<2>().ok_or_else(wrong)?;
    if crc64::update(0, summed) != u64::from_le_bytes(*sum) {
        return Err(wrong());
    }
    if !functions.is_empty() {
        return Err(Error::err("there are functions in the payload, and this server keeps none"));
    }
    ctx.out.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::Desk;
    use crate::rdb::crc64;

    #[test]
    fn there_are_no_functions_and_none_can_be_brought() {
        let mut desk = Desk::new();
        assert_eq!(desk.say("FUNCTION LIST"), "*0\\r\\n");
        assert_eq!(desk.say("FUNCTION LIST LIBRARYNAME * WITHCODE"), "*0\\r\\n");
        let dumped = desk.run(&[b"FUNCTION", b"DUMP"]);
        // What Redis 7.0 says that has none either.
        let payload = b"\n\x00]\x9b\\@\x0f\x7f\xa2\xda";
        assert_eq!(dumped, [b"$10\r\n", &payload[..], b"\r\n"].concat());
        assert_eq!(desk.run(&[b"FUNCTION", b"RESTORE", payload, b"REPLACE"]), b"+OK\r\n");
        let mut library = b"\xf5\x01x\n\x00".to_vec();
        library.extend_from_slice(&crc64::update(0, &library).to_le_bytes());
        let refused = String::from_utf8(desk.run(&[b"FUNCTION", b"RESTORE", &library])).expect("text");
        assert!(refused.ends_with("and this server keeps none\r\n"), "{refused}");
        for (words, told) in [
            ("FUNCTION LIST now", "-ERR Unknown argument now"),
            ("FUNCTION LIST LIBRARYNAME", "-ERR library name argument was not given"),
            ("FUNCTION RESTORE x", "-ERR DUMP payload version or checksum are wrong"),
            (
                "FUNCTION RESTORE x y",
                "-ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ),
        ] {
            assert_eq!(desk.say(words), format!("{told}\\r\\n"), "{words}");
        }
    }
}
