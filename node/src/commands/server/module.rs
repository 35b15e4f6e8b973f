//! MODULE. Capstan loads no modules, so LOAD, LOADEX and UNLOAD fail. LIST names the modules of Redis whose types
//! are built in, because libraries look for them there.

use crate::commands::framework::help;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use capstan_node_datatype::Module;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::registered::TYPES;
use std::collections::BTreeSet;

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
    summary: "Reports the modules of Redis that are built in",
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
        summary: "Lists the modules of Redis whose types and commands are built in",
        tips: &["nondeterministic_output_order"],
        run: Handler::Node(list),
        ..BASE
    },
    Spec {
        name: "load",
        arity: -3,
        summary: "Fails: modules cannot be loaded",
        args: &[Arg::string("path"), Arg::string("arg").optional().multiple()],
        run: Handler::Node(load),
        ..BASE
    },
    Spec {
        name: "loadex",
        arity: -3,
        since: "7.0.0",
        summary: "Fails: modules cannot be loaded",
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
        summary: "Fails: a built-in module cannot be unloaded",
        args: &[Arg::string("name")],
        run: Handler::Node(unload),
        ..BASE
    },
];

/// Libraries choose features by this version. It is that of Redis Stack 7.4, whose defaults Capstan has.
const SEARCH: Module = Module { name: "search", version: 21005 };

/// Returns the modules of the registered types, and that of search.
pub(super) fn built_in() -> BTreeSet<Module> {
    TYPES.iter().filter_map(|data_type| data_type.module()).chain([SEARCH]).collect()
}

/// Returns the module that provides the command `spec` in Redis, if any.
pub(super) const fn of_command(spec: &Spec) -> Option<Module> {
    if let Group::Registered(data_type) = spec.group {
        data_type.module()
    } else if matches!(spec.group, Group::Search) {
        Some(SEARCH)
    } else {
        None
    }
}

/// Writes the list for MODULE LIST and HELLO. As in Redis, a built-in module has an empty path.
pub(super) fn write_list(out: &mut Reply) {
    let modules = built_in();
    out.array(modules.len());
    for module in modules {
        out.map(4);
        out.bulk(b"name");
        out.bulk(module.name.as_bytes());
        out.bulk(b"ver");
        out.int(module.version.into());
        out.bulk(b"path");
        out.bulk(b"");
        out.bulk(b"args");
        out.array(0);
    }
}

fn list(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    write_list(ctx.out);
    Ok(())
}

fn load(_: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    Err(Error::err(
        "Error loading the extension: Capstan cannot load modules. MODULE LIST shows the built-in ones",
    ))
}

fn unload(_: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let is_built_in = built_in().iter().any(|module| args.is(2, module.name));
    let why = if is_built_in { "the module is built in" } else { "no such module with that name" };
    Err(Error::err(format!("Error unloading module: {why}")))
}
