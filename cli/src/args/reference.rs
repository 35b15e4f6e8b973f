//! Generates docs/reference/flags.md from the command line's definition.

use super::node_settings::setting_of;
use clap::{Arg, Command};

const HEAD: &str = "# Subcommands and flags

<!-- Generated from cli/src/args: run `CAPSTAN_UPDATE_DOCS=1 cargo test --workspace --lib reference`. -->

`capstan SUBCOMMAND -h` shows the common flags, and `--help` all of them. [Command line](cli.md) has the exit codes and
what else the subcommands have in common. `node`, `machine` and `dev` also take [settings](configuration.md) as flags.
";

const TABLE_HEAD: &str = "\n| Flag | Default | Variable | Description |\n| --- | --- | --- | --- |\n";

fn row(arg: &Arg) -> String {
    let choices = arg.get_possible_values();
    let value = match arg.get_value_names() {
        _ if !arg.get_action().takes_values() => String::new(),
        _ if !choices.is_empty() => Vec::from_iter(choices.iter().map(|it| it.get_name())).join("|"),
        Some(names) => names.join(" "),
        None => arg.get_id().as_str().to_uppercase(),
    };
    let flag = arg.get_long().map_or(value.clone(), |long| format!("--{long} {value}"));
    let code = |text: &std::ffi::OsStr| format!("`{}`", text.display());
    let default = arg.get_default_values().first().filter(|_| arg.get_action().takes_values());
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let cells = [
        format!("`{}`", flag.trim_end()),
        default.map(|value| code(value)).unwrap_or_default(),
        arg.get_env().map(code).unwrap_or_default(),
        help,
    ];
    format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
}

/// Returns the table rows of the flags that `command` documents, without those of settings.
fn rows(command: &Command) -> Vec<String> {
    let documented =
        |arg: &&Arg| !arg.is_hide_set() && arg.get_id() != "help" && setting_of(command, arg).is_none();
    let mut args = Vec::from_iter(command.get_arguments().filter(documented));
    args.sort_by_key(|arg| !arg.is_positional());
    args.into_iter().map(row).collect()
}

/// Appends a section for `command` and for each subcommand below it. `admin_rows` are listed once, at the top.
fn append_sections(page: &mut String, path: &str, command: &Command, admin_rows: &[String]) {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut rows = rows(command);
    let is_admin = admin_rows.iter().all(|row| rows.contains(row));
    *page += &format!("\n## {path}\n\n{about}.");
    if is_admin {
        rows.retain(|row| !admin_rows.contains(row));
        *page += " Takes the [admin flags](#admin-flags).";
    }
    let examples = String::from_iter(super::help::examples_of(path).map(|line| format!("{line}\n")));
    *page += &format!("\n\n```console\n{examples}```\n");
    if !rows.is_empty() {
        *page += &(TABLE_HEAD.to_owned() + &rows.concat());
    }
    for subcommand in command.get_subcommands() {
        append_sections(page, &format!("{path} {subcommand}"), subcommand, admin_rows);
    }
}

#[test]
fn reference_of_flags_is_current() {
    let root = super::command();
    let admin_flags = <super::options::AdminOptions as clap::Args>::augment_args(Command::new("admin"));
    let admin_rows = rows(&admin_flags);
    let mut page = format!("{HEAD}\n## Flags of every subcommand\n{TABLE_HEAD}{}", rows(&root).concat());
    page += "\n## Admin flags\n\nEvery subcommand that contacts the meta group has these flags.\n";
    page += &(TABLE_HEAD.to_owned() + &admin_rows.concat());
    let mut commands = Vec::from_iter(root.get_subcommands());
    commands.sort_by_key(|command| command.get_display_order());
    for command in commands {
        append_sections(&mut page, &format!("capstan {command}"), command, &admin_rows);
    }
    capstan_testkit::reference::assert_current("flags.md", &page);
}
