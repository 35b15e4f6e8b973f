//! COMMAND: describes the command table to clients.

mod describe;

use super::module;
use crate::commands::framework::help;
use crate::commands::framework::table::{Categories, KeyUse};
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use capstan_node_resp::Error;
use capstan_node_resp::glob::{self, Case};

const FLAGS: Flags = Flags::LOADING.union(Flags::STALE);
const NAMES: &[Arg] = &[Arg::string("command-name").optional().multiple()];
const COMMAND_LINE: &[Arg] = &[Arg::string("command"), Arg::string("arg").optional().multiple()];
const TIPS: &[&str] = &["nondeterministic_output_order"];

/// Defaults for the COMMAND rows.
const BASE: Spec = Spec {
    container: "command",
    arity: 2,
    flags: FLAGS,
    group: Group::Server,
    categories: Some(Categories::CONNECTION),
    since: "2.8.13",
    ..Spec::DEFAULT
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "command",
    container: "",
    arity: -1,
    complexity: "O(n), n = commands",
    summary: "Describes all commands for client libraries",
    tips: TIPS,
    subcommands: SUBCOMMANDS,
    run: Handler::Node(command),
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "count",
        summary: "Returns the number of supported commands",
        run: Handler::Node(count),
        ..BASE
    },
    Spec {
        name: "docs",
        arity: -2,
        since: "7.0.0",
        complexity: "O(n), n = commands asked for",
        summary: "Returns the summary, complexity and arguments of commands",
        args: NAMES,
        tips: TIPS,
        run: Handler::Node(docs),
        ..BASE
    },
    Spec {
        name: "getkeys",
        arity: -3,
        complexity: "O(n), n = arguments",
        summary: "Returns the key arguments of a command line",
        args: COMMAND_LINE,
        run: Handler::Node(getkeys),
        ..BASE
    },
    Spec {
        name: "getkeysandflags",
        arity: -3,
        since: "7.0.0",
        complexity: "O(n), n = arguments",
        summary: "Returns the key arguments of a command line with their access flags",
        args: COMMAND_LINE,
        run: Handler::Node(getkeysandflags),
        ..BASE
    },
    Spec {
        name: "help",
        since: "5.0.0",
        summary: "Lists these subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "info",
        arity: -2,
        complexity: "O(n), n = commands asked for",
        summary: "Describes the named commands for client libraries",
        args: NAMES,
        history: &[("7.0.0", "all commands if none is named")],
        tips: TIPS,
        run: Handler::Node(info),
        ..BASE
    },
    Spec {
        name: "list",
        arity: -2,
        since: "7.0.0",
        complexity: "O(n), n = commands",
        summary: "Lists command names, optionally filtered by module, category or pattern",
        args: &[Arg::one_of(
            "filterby",
            &[
                Arg::string("module-name").with_token("MODULE"),
                Arg::string("category").with_token("ACLCAT"),
                Arg::new("pattern", crate::commands::framework::table::ArgKind::Pattern)
                    .with_token("PATTERN"),
            ],
        )
        .with_token("FILTERBY")
        .optional()],
        tips: TIPS,
        run: Handler::Node(list),
        ..BASE
    },
];

/// Returns the rows of the commands and subcommands that `rename-command` has not removed.
fn available(ctx: &Ctx<'_>) -> Vec<&'static Spec> {
    let top_name = |spec: &Spec| if spec.container.is_empty() { spec.name } else { spec.container };
    let specs = ctx.table.all().iter().map(|command| command.spec);
    specs.filter(|spec| ctx.core.renames.is_available(top_name(spec))).collect()
}

/// Returns the rows of the available commands, without their subcommands.
fn top_level(ctx: &Ctx<'_>) -> Vec<&'static Spec> {
    available(ctx).into_iter().filter(|spec| spec.container.is_empty()).collect()
}

/// Looks up the row for a name such as `get` or `client|kill`.
fn named(ctx: &Ctx<'_>, name: &[u8]) -> Option<&'static Spec> {
    let mut parts = name.splitn(2, |&b| b == b'|');
    let command = ctx.table.command(ctx.core.renames.original(parts.next()?)?)?;
    match parts.next() {
        None => Some(command.spec),
        Some(sub) => ctx.table.subcommand(command, sub).map(|command| command.spec),
    }
}

fn command(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    all_entries(ctx);
    Ok(())
}

fn all_entries(ctx: &mut Ctx<'_>) {
    let specs = top_level(ctx);
    ctx.out.array(specs.len());
    specs.iter().for_each(|spec| describe::entry(ctx.out, spec));
}

fn count(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.count(top_level(ctx).len());
    Ok(())
}

fn info(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if args.len() == 2 {
        all_entries(ctx);
        return Ok(());
    }
    ctx.out.array(args.len() - 2);
    for name in args.from(2) {
        match named(ctx, name) {
            Some(spec) => describe::entry(ctx.out, spec),
            None => ctx.out.null(),
        }
    }
    Ok(())
}

fn docs(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let wanted: Vec<&Spec> = match args.len() {
        2 => top_level(ctx),
        _ => args.from(2).filter_map(|name| named(ctx, name)).collect(),
    };
    ctx.out.map(wanted.len());
    wanted.iter().for_each(|spec| describe::docs(ctx.out, spec));
    Ok(())
}

fn list(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let all = available(ctx).into_iter();
    let matching: Vec<&Spec> = match args.len() {
        2 => all.collect(),
        5 if args.is(2, "filterby") && args.is(3, "module") => all
            .filter(|spec| module::of_command(spec).is_some_and(|module| args.is(4, module.name)))
            .collect(),
        5 if args.is(2, "filterby") && args.is(3, "aclcat") => {
            let wanted = |name: &str| name.as_bytes()[1..].eq_ignore_ascii_case(args.at(4));
            all.filter(|spec| Categories::of(spec).names().any(wanted)).collect()
        }
        5 if args.is(2, "filterby") && args.is(3, "pattern") => {
            let wanted = |name: String| glob::matches(args.at(4), name.as_bytes(), Case::Ignored);
            all.filter(|spec| wanted(spec.full_name())).collect()
        }
        _ => return Err(Error::Syntax),
    };
    ctx.out.set(matching.len());
    matching.iter().for_each(|spec| ctx.out.bulk(spec.full_name().as_bytes()));
    Ok(())
}

/// Returns the position and use of each key in the command line that starts at argument 2. Positions are
/// relative to that command line.
fn keys_of(ctx: &Ctx<'_>, args: Args<'_>) -> Result<Vec<(u32, KeyUse)>, Error> {
    let (table, line) = (ctx.table, args.tail(2));
    let command = ctx.core.renames.original(line.at(0)).and_then(|name| table.command(name));
    let command = command.ok_or_else(|| Error::err("Invalid command specified"))?;
    let command = match command.spec.subcommands {
        [] => command,
        _ => table.subcommand(command, line.at(1)).unwrap_or(command),
    };
    let spec = command.spec;
    if !spec.keys.any() || spec.flags.contains(Flags::EXEC) && line.len() == 1 {
        return Err(Error::err("The command has no key arguments"));
    }
    if !spec.accepts_argc(line.len()) {
        return Err(Error::err("Invalid number of arguments specified for command"));
    }
    let keys = spec.keys.uses(line);
    if keys.is_empty() && !spec.flags.contains(Flags::SCRIPT) {
        return Err(Error::err("Invalid arguments specified for command"));
    }
    Ok(keys)
}

fn getkeys(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let keys = keys_of(ctx, args)?;
    ctx.out.array(keys.len());
    keys.iter().for_each(|&(at, _)| ctx.out.bulk(args.at(at as usize + 2)));
    Ok(())
}

fn getkeysandflags(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let keys = keys_of(ctx, args)?;
    ctx.out.array(keys.len());
    for (at, usage) in keys {
        ctx.out.array(2);
        ctx.out.bulk(args.at(at as usize + 2));
        describe::key_use(ctx.out, usage, None);
    }
    Ok(())
}
