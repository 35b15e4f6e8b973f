//! MODULE. Capstan does not load modules, so LIST returns an empty array, and LOAD, LOADEX and UNLOAD fail
//! with an explanation.

use crate::commands::framework::help;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::resp::Error;

const BASE: Spec = Spec {
    container: "module",
    arity: 2,
    flags: Flags::ADMIN.union(Flags::NOSCRIPT),
    group: Group::Server,
    since: "4.0.0",
    ..Spec::DEFAULT
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "module",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    summary: "Reports that no module is loaded",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "help",
        flags: Flags::LOADING.union(Flags::STALE),
        since: "5.0.0",
        summary: "Lists the subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "list",
        summary: "Returns an empty list",
        tips: &["nondeterministic_output_order"],
        run: Handler::Node(list),
        ..BASE
    },
    Spec {
        name: "load",
        arity: -3,
        summary: "Fails: modules are not supported",
        args: &[Arg::string("path"), Arg::string("arg").optional().multiple()],
        run: Handler::Node(load),
        ..BASE
    },
    Spec {
        name: "loadex",
        arity: -3,
        since: "7.0.0",
        summary: "Fails: modules are not supported",
        args: &[
            Arg::string("path"),
            Arg::block("configs", &[Arg::string("name"), Arg::string("value")])
                .with_token("CONFIG")
                .optional()
                .multiple()
                .multiple_with_token(),
            Arg::block("args", &[Arg::string("arg")]).with_token("ARGS").optional().multiple(),
        ],
        run: Handler::Node(load),
        ..BASE
    },
    Spec {
        name: "unload",
        arity: 3,
        summary: "Fails: no module is loaded",
        args: &[Arg::string("name")],
        run: Handler::Node(unload),
        ..BASE
    },
];

fn list(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.array(0);
    Ok(())
}

fn load(_: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    Err(Error::err("Error loading the extension: Capstan does not support Redis modules"))
}

fn unload(_: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    Err(Error::err("Error unloading module: no such module with that name"))
}
