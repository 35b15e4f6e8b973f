//! COMMANDLOG, as in Valkey: the slow log, and logs of large requests and large replies.

use super::slow;
use crate::commands::framework::help;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::metrics::slow::LogKind;
use capstan_node_resp::Error;

const TYPE: Arg = Arg::one_of(
    "type",
    &[
        Arg::word("slow", "SLOW"),
        Arg::word("large-request", "LARGE-REQUEST"),
        Arg::word("large-reply", "LARGE-REPLY"),
    ],
);

/// Defaults for the COMMANDLOG rows.
const BASE: Spec = Spec {
    container: "commandlog",
    arity: 3,
    flags: Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE),
    group: Group::Server,
    since: "8.1.0",
    ..Spec::DEFAULT
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "commandlog",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    complexity: "That of the subcommand",
    summary: "Shows commands that were slow, or had a large request or reply",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "get",
        arity: 4,
        complexity: "O(n), n = entries shown",
        summary: "Shows the newest entries of a log",
        args: &[Arg::integer("count"), TYPE],
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        run: Handler::Node(get),
        ..BASE
    },
    Spec {
        name: "help",
        arity: 2,
        flags: Flags::LOADING.union(Flags::STALE),
        summary: "Lists the subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "len",
        summary: "Counts the entries of a log",
        args: &[TYPE],
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        run: Handler::Node(len),
        ..BASE
    },
    Spec {
        name: "reset",
        complexity: "O(n), n = entries there are",
        summary: "Empties a log",
        args: &[TYPE],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        run: Handler::Node(reset),
        ..BASE
    },
];

fn kind(args: Args<'_>, at: usize) -> Result<LogKind, Error> {
    [("slow", LogKind::Slow), ("large-request", LogKind::LargeRequest), ("large-reply", LogKind::LargeReply)]
        .into_iter()
        .find_map(|(name, kind)| args.is(at, name).then_some(kind))
        .ok_or_else(|| Error::err("type should be one of the following: slow, large-request, large-reply"))
}

/// `COMMANDLOG GET count type`. A count of -1 returns all entries.
fn get(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let count = args.int_from(2, -1, "count should be greater than or equal to -1")?;
    slow::write_entries(ctx, kind(args, 3)?, count);
    Ok(())
}

fn len(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    ctx.out.count(ctx.core.slow.len(kind(args, 2)?));
    Ok(())
}

fn reset(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    ctx.core.slow.clear(kind(args, 2)?);
    ctx.out.ok();
    Ok(())
}
