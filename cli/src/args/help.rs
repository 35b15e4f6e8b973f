//! Help output that clap does not generate: grouped subcommands, examples, and hints for typos.

use super::maintenance::MaintenanceCommand;
use super::monitoring::MonitoringCommand;
use super::recovery::RecoveryCommand;
use super::scaling::ScalingCommand;
use capstan_proto::level::Level;
use clap::error::{ContextKind, ContextValue};
use clap::{Command, Subcommand};
use std::sync::LazyLock;

/// Example command lines, one per line. A subcommand's help shows those that begin with its name.
pub(super) const EXAMPLES: &str = include_str!("examples.txt");

/// Adds the grouped list of subcommands, and their examples.
pub(super) fn complete(root: Command) -> Command {
    let (bold, mut list, mut last) = (*root.get_styles().get_header(), String::new(), "");
    let mut commands = Vec::from_iter(root.get_subcommands());
    commands.sort_by_key(|command| command.get_display_order());
    for command in commands {
        let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
        if std::mem::replace(&mut last, group(name)) != last {
            list += &format!("\n{bold}{last}:{bold:#}\n");
        }
        list += &format!("  {name:<17}{about}\n");
    }
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{list}\n{bold}Options:{bold:#}\n{{options}}\n\n\
         Run `capstan COMMAND --help` for its options and examples."
    ))
    .mut_subcommands(|command| with_examples("capstan", command))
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

fn with_examples(parent: &str, command: Command) -> Command {
    let (path, bold) = (format!("{parent} {command}"), *command.get_styles().get_header());
    let own = EXAMPLES.lines().filter(|line| format!("{line} ").starts_with(&format!("{path} ")));
    let examples = String::from_iter(own.map(|line| format!("\n  {line}")));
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
