//! Help output that clap does not generate: grouped subcommands, examples, and hints for typos.

use super::maintenance::MaintenanceCommand;
use super::monitoring::MonitoringCommand;
use super::recovery::RecoveryCommand;
use super::scaling::ScalingCommand;
use crate::output;
use capstan_proto::level::Level;
use clap::error::{ContextKind, ContextValue};
use clap::{Command, Subcommand};
use std::sync::LazyLock;

/// Example command lines, one per line. A subcommand's help shows those that begin with its name.
pub(super) const EXAMPLES: &str = include_str!("examples.txt");

/// Help is wrapped at the terminal's width, and at most at this many columns.
pub(super) const WIDTH_MAX: usize = 100;
/// A longer example continues on the next line after a backslash, so that it can still be copied.
const EXAMPLE_WIDTH: usize = 76;
/// The column at which the descriptions in the list of subcommands start.
const ABOUT_COLUMN: usize = 19;

/// Adds the grouped list of subcommands.
pub(super) fn with_subcommand_list(root: Command) -> Command {
    let (bold, mut list, mut last) = (*root.get_styles().get_header(), String::new(), "");
    let about_width = width().saturating_sub(ABOUT_COLUMN);
    let mut commands = Vec::from_iter(root.get_subcommands());
    commands.sort_by_key(|command| command.get_display_order());
    for command in commands {
        let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
        if std::mem::replace(&mut last, group(name)) != last {
            list += &format!("\n{bold}{last}:{bold:#}\n");
        }
        let about = output::split_at_width(&about.to_string(), about_width);
        let about = about.join(&format!("\n{:ABOUT_COLUMN$}", ""));
        list += &format!("{:ABOUT_COLUMN$}{about}\n", format!("  {name}"));
    }
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{list}\n{bold}Options:{bold:#}\n{{options}}\n\n\
         `capstan COMMAND -h` shows its common options, `--help` all."
    ))
}

/// Returns the width at which clap wraps help: that of the terminal, else the variable `COLUMNS`.
fn width() -> usize {
    let terminal = terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    let width = terminal.or_else(|| std::env::var("COLUMNS").ok()?.parse().ok());
    width.filter(|width| *width > 0).map_or(WIDTH_MAX, |width| width.min(WIDTH_MAX))
}

fn group(name: &str) -> &'static str {
    match name {
        "dev" | "machine" | "node" | "meta" | "certs" => "Servers",
        _ if MonitoringCommand::has_subcommand(name) => "Monitoring",
        _ if ScalingCommand::has_subcommand(name) => "Setup and scaling",
        _ if MaintenanceCommand::has_subcommand(name) => "Maintenance",
        _ if RecoveryCommand::has_subcommand(name) => "Backup and recovery",
        "import" | "compare" => "Migration from Redis",
        _ => "Shell",
    }
}

/// Returns the examples of the subcommand `path`, such as `capstan meta members`, and of those below it.
pub(super) fn examples_of(path: &str) -> impl Iterator<Item = &'static str> {
    let prefix = format!("{path} ");
    EXAMPLES.lines().filter(move |line| format!("{line} ").starts_with(&prefix))
}

/// Indents an example, and breaks it before an option wherever it would exceed `EXAMPLE_WIDTH`.
fn fold_example(example: &str) -> String {
    let mut parts = example.split(" --");
    let (mut folded, mut line) = (String::new(), format!("  {}", parts.next().unwrap_or_default()));
    for option in parts {
        if line.len() + " --".len() + option.len() > EXAMPLE_WIDTH {
            folded += &format!("{line} \\\n");
            line = "     ".to_owned();
        }
        line += &format!(" --{option}");
    }
    folded + &line
}

/// Adds the examples to the help of `command` and of its subcommands.
pub(super) fn with_examples(parent: &str, command: Command) -> Command {
    let (path, bold) = (format!("{parent} {command}"), *command.get_styles().get_header());
    let examples = String::from_iter(examples_of(&path).map(|line| format!("\n{}", fold_example(line))));
    let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
    command
        .after_help(format!("{before}{bold}Examples:{bold:#}{examples}"))
        .mut_subcommands(|command| with_examples(&path, command))
}

/// Adds a suggestion to the error for an unknown subcommand that Redis' tools have, such as `reshard`. clap
/// would suggest the closest spelling, which misleads for these.
pub(super) fn with_hint(mut error: clap::Error) -> clap::Error {
    let typed = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string).unwrap_or_default();
    let meant: &[&str] = match typed.as_str() {
        "reshard" | "migrate" => &["capstan move-slots", "capstan rebalance"],
        "restore" => &["capstan backup restore"],
        "del-node" | "forget" => &["capstan remove-node"],
        "fix" => &["capstan repair"],
        "info" => &["capstan status"],
        "config" => &["capstan settings"],
        "upgrade" | "restart" => &["capstan rolling-restart"],
        "version" => &["capstan --version"],
        "members" => &["capstan meta members"],
        _ => return error,
    };
    let meant = meant.iter().map(ToString::to_string).collect();
    error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(meant));
    error
}

/// Returns the text that `--version` prints after the program's name. Scripts parse the first line, so it has
/// only the version.
pub(super) fn long_version() -> &'static str {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| format!("{}\nfeature level {}", env!("CARGO_PKG_VERSION"), Level::NEWEST));
    &TEXT
}
