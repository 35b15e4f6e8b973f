//! What clap does not generate by itself: grouped subcommands, examples, the flags of settings, and hints for typos.

use super::maintenance::MaintenanceCommand;
use super::monitoring::MonitoringCommand;
use super::recovery::RecoveryCommand;
use super::scaling::ScalingCommand;
use capstan_node::config::kind::Kind;
use capstan_node::config::rows::Row;
use capstan_proto::settings::ClusterSetting;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, Subcommand};

/// One command line each. A subcommand shows those that begin with its name.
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
        "dev" | "machine" | "node" | "meta" => "Servers",
        _ if MonitoringCommand::has_subcommand(name) => "Monitoring",
        _ if ScalingCommand::has_subcommand(name) => "Setup and scaling",
        _ if MaintenanceCommand::has_subcommand(name) => "Maintenance",
        _ if RecoveryCommand::has_subcommand(name) => "Backup and recovery",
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

/// The flag of a node's setting, with its unit, choices and default.
pub(super) fn setting_flag(row: &'static Row) -> Arg {
    let mut help = row.about.to_owned();
    let value_name = match row.kind {
        Kind::YesNo => "yes|no",
        Kind::Memory { .. } => "BYTES",
        Kind::Int { .. } | Kind::Floored { .. } | Kind::PowerOfTwo { .. } => unit(row),
        Kind::Choice { taken, .. } => {
            help += &format!(" [possible values: {}]", taken.join(", "));
            "MODE"
        }
        Kind::Secret => "PASSWORD",
        Kind::Fixed(_) if !row.default.is_empty() => row.default,
        Kind::Text | Kind::Checked(_) | Kind::OutputLimits | Kind::Fixed(_) => "TEXT",
    };
    match row.name {
        "appendonly" => help += " [default: yes in a cluster, else no]",
        _ if row.default.is_empty() => {}
        _ => help += &format!(" [default: {}]", row.default),
    }
    let flag = Arg::new(row.name).long(row.name).aliases(row.names().skip(1)).value_name(value_name);
    flag.help(help).allow_hyphen_values(true).help_heading("Settings (BYTES takes kb, mb and gb)")
}

/// A cluster setting has its unit in its row; a node's setting names it in its description.
fn unit(row: &Row) -> &'static str {
    let about = row.about.to_ascii_uppercase();
    match ClusterSetting::find(row.name).map(|setting| setting.unit) {
        Some("ms") => "MILLISECONDS",
        Some("s") => "SECONDS",
        Some("bytes") => "BYTES",
        Some(_) => "NUMBER",
        None => ["MICROSECONDS", "MILLISECONDS", "SECONDS"]
            .into_iter()
            .find(|unit| about.contains(unit))
            .unwrap_or("NUMBER"),
    }
}

/// Suggests our subcommand for a word known from Redis' tools, where the closest spelling would mislead.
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
        "members" => &["capstan meta members"],
        _ => return error,
    };
    let meant = meant.iter().map(ToString::to_string).collect();
    error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(meant));
    error
}
