//! Generates the HELP reply of a container command, such as `CLIENT HELP`, from the rows of its subcommands,
//! in the layout that Redis uses.

use super::table::{Arg, ArgKind, Spec};
use super::{Args, DataCtx, Outcome};

/// Implements HELP for every command that has subcommands.
pub(crate) fn show(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let container = ctx.table.command(args.at(0)).map_or(&Spec::DEFAULT, |command| command.spec);
    ctx.out.array(1 + 2 * container.subcommands.len());
    let name = container.name.to_uppercase();
    ctx.out.simple(&format!("{name} <subcommand> [<argument> ...], where the subcommand is one of:"));
    for row in container.subcommands {
        ctx.out.simple(&usage(row));
        ctx.out.simple(&format!("    {}", row.summary));
    }
    Ok(())
}

/// Returns the usage line of a subcommand: its name and its arguments.
fn usage(row: &Spec) -> String {
    let words = row.args.iter().map(syntax);
    [row.name.to_uppercase()].into_iter().chain(words).collect::<Vec<_>>().join(" ")
}

/// Returns the usage syntax of an argument: `<name>`, `TOKEN`, `(ONE|OTHER)` or `[optional]`.
fn syntax(arg: &Arg) -> String {
    let parts = |between: &str| arg.args.iter().map(syntax).collect::<Vec<_>>().join(between);
    let value = match arg.kind {
        ArgKind::PureToken => arg.token.to_owned(),
        ArgKind::OneOf if arg.optional && arg.token.is_empty() && !arg.multiple => parts("|"),
        ArgKind::OneOf => format!("({})", parts("|")),
        ArgKind::Block => parts(" "),
        ArgKind::String
        | ArgKind::Integer
        | ArgKind::Double
        | ArgKind::Key
        | ArgKind::Pattern
        | ArgKind::UnixTime => format!("<{}>", arg.name),
    };
    let value = match arg.kind {
        _ if !arg.multiple => value,
        // Do not repeat the value if it is a list of alternatives or will be in brackets anyway.
        _ if arg.optional || arg.kind == ArgKind::OneOf => format!("{value} ..."),
        _ => format!("{value} [{value} ...]"),
    };
    let value = match arg.kind {
        ArgKind::PureToken => value,
        _ if arg.token.is_empty() => value,
        _ => format!("{} {value}", arg.token),
    };
    if arg.optional { format!("[{value}]") } else { value }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;
    use crate::commands::test_harness::TestNode;

    #[test]
    fn help_shows_every_subcommand_with_its_arguments_and_what_it_does() {
        let mut node = TestNode::new();
        node.allow_debug();
        for container in table().all().iter().filter(|row| !row.spec.subcommands.is_empty()) {
            let told = node.run_line(&format!("{} HELP", container.spec.name));
            for row in container.spec.subcommands {
                let shown = format!("+{}\\r\\n+    {}\\r\\n", usage(row), row.summary.replace('\'', "\\'"));
                assert!(told.contains(&shown), "{shown} in {told}");
            }
        }
    }

    #[test]
    fn arguments_are_shown_in_command_syntax() {
        let usage = |container: &[u8], name: &[u8]| {
            let container = table().command(container).expect("a container");
            usage(table().subcommand(container, name).expect("a subcommand").spec)
        };
        assert_eq!(usage(b"client", b"reply"), "REPLY (ON|OFF|SKIP)");
        assert_eq!(usage(b"client", b"unblock"), "UNBLOCK <client-id> [TIMEOUT|ERROR]");
        assert_eq!(usage(b"memory", b"usage"), "USAGE <key> [SAMPLES <count>]");
        assert_eq!(usage(b"config", b"set"), "SET <parameter> <value> [<parameter> <value> ...]");
    }
}
