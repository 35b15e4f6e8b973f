//! BLESS: protects keys from eviction, and lists the protected ones.

use super::scan;
use crate::commands::framework::help;
use crate::commands::framework::table::{Arg, Categories, Flags, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_proto::level::Level;

/// The only flag that BLESS knows.
const FLAG: &str = "NO-EVICT";
const FLAG_ARG: Arg = Arg::word("no-evict", FLAG);

const ROW: Spec = Spec { container: "bless", since: "8.12.0", ..Spec::DEFAULT };
const CHANGING_ROW: Spec = Spec {
    arity: 4,
    flags: Flags::WRITE.union(Flags::FAST),
    keys: Keys::of(&[KeySpec::at(2, KeyUse::CHANGES)]),
    categories: Some(Categories::DANGEROUS),
    args: &[Arg::key("key"), FLAG_ARG],
    ..ROW
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "bless",
    container: "",
    arity: -2,
    complexity: "That of the subcommand",
    summary: "Protects keys from eviction",
    subcommands: SUBCOMMANDS,
    ..ROW
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "clear",
        summary: "Lets a key be evicted again",
        run: Handler::Data(|ctx, args| change(ctx, args, false)),
        ..CHANGING_ROW
    },
    Spec {
        name: "get",
        arity: 3,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::at(2, KeyUse::INSPECTS)]),
        summary: "Returns the protection flags of a key",
        args: &[Arg::key("key")],
        run: Handler::Data(get),
        ..ROW
    },
    Spec {
        name: "help",
        arity: 2,
        flags: Flags::LOADING.union(Flags::STALE),
        summary: "Lists these subcommands",
        run: Handler::Data(help::show),
        ..ROW
    },
    Spec {
        name: "scan",
        arity: -4,
        flags: Flags::READONLY.union(Flags::WHOLE_NODE),
        complexity: "O(1) a step, O(n) in all, n = keys in the slots that have protected keys",
        summary: "Scans the protected keys of the database incrementally with a cursor",
        args: &[Arg::integer("cursor"), FLAG_ARG, Arg::integer("count").with_token("COUNT").optional()],
        tips: &["nondeterministic_output", "request_policy:special"],
        run: Handler::Node(|ctx, args| {
            check_flag(args)?;
            scan::scan_protected(ctx, args)
        }),
        ..ROW
    },
    Spec {
        name: "set",
        flags: CHANGING_ROW.flags.union(Flags::DENYOOM),
        summary: "Protects a key from eviction",
        run: Handler::Data(|ctx, args| change(ctx, args, true)),
        ..CHANGING_ROW
    },
];

fn check_flag(args: Args<'_>) -> Outcome {
    if args.is(3, FLAG) { Ok(()) } else { Err(Error::Syntax) }
}

/// `BLESS SET key NO-EVICT` or `BLESS CLEAR key NO-EVICT`
fn change(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, is_protected: bool) -> Outcome {
    check_flag(args)?;
    if is_protected {
        ctx.require_level(Level::PROTECTED_KEYS, "protected keys")?;
    }
    let has_changed = ctx.data.set_protected(args.key(0), is_protected).ok_or(Error::NoSuchKey)?;
    if has_changed {
        ctx.data.notify(Class::GENERIC, if is_protected { "bless" } else { "unbless" }, args.key(0));
    }
    ctx.out.int(i64::from(has_changed));
    Ok(())
}

/// `BLESS GET key`
fn get(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let is_protected = ctx.data.peek(args.key(0)).ok_or(Error::NoSuchKey)?.is_protected();
    ctx.out.array(usize::from(is_protected));
    if is_protected {
        ctx.out.bulk(FLAG.as_bytes());
    }
    Ok(())
}
