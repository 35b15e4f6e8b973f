//! The settings of a data node as flags of `node` and `machine`, from the table of settings.

use super::Settings;
use capstan_node::config::{ROWS, Row, foreign, lists, rows};
use capstan_proto::settings::closest;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};

/// Settings whose flags are declared with the subcommands, since other subcommands have them too: names and clap's ids.
const SHARED_FLAGS: [(&str, &str); 2] = [("secret-file", "secret_file"), ("log-format", "log_format")];

/// Of the flags that are settings, in `--help`.
pub(super) const HEADING: &str = "Settings";

fn flags(but: &[&str]) -> impl Iterator<Item = &'static Row> {
    ROWS.iter()
        .filter(move |row| !but.contains(&row.name) && SHARED_FLAGS.iter().all(|(name, _)| *name != row.name))
}

/// Adds a flag for each setting but those named.
pub(super) fn with_settings(command: clap::Command, but: &[&str]) -> clap::Command {
    flags(but).fold(command, |command, row| {
        // clap wants texts that live as long as the process.
        let value_name: &'static str = row.value_name().leak();
        // Dragonfly spells its flags with underscores.
        let underscored: &'static str = row.name.replace('-', "_").leak();
        let aliases = Some(underscored).filter(|alias| row.names().all(|name| name != *alias));
        let flag = flag(row.name).aliases(row.names().skip(1).chain(aliases)).value_name(value_name);
        command.arg(flag.help(row.help()).help_heading(HEADING))
    })
}

/// It may be repeated, like a line of a redis.conf.
fn flag(name: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::Append).allow_hyphen_values(true)
}

fn values<'m>(matches: &'m ArgMatches, name: &str) -> impl Iterator<Item = &'m str> + use<'m> {
    matches.get_many::<String>(name).into_iter().flatten().map(String::as_str)
}

/// Redis' directives that are no settings here. `--supervised` is the supervisor's flag.
fn foreign_names() -> impl Iterator<Item = &'static str> {
    foreign::all().map(|directive| directive.name).filter(|name| *name != "supervised")
}

/// Adds a hidden flag for each of them, so that they are treated as in a file.
pub(super) fn with_foreign(command: clap::Command) -> clap::Command {
    command.args(foreign_names().map(|name| flag(name).hide(true)))
}

/// What those flags give.
pub(super) fn foreign_of(matches: &ArgMatches) -> Settings {
    let given =
        |name: &'static str| values(matches, name).map(move |value| (name.to_owned(), value.to_owned()));
    foreign_names().flat_map(given).collect()
}

/// The settings given by those flags.
pub(super) fn settings_of(matches: &ArgMatches, but: &[&str]) -> Settings {
    let mut settings = Settings::new();
    for row in flags(but) {
        let mut given: Vec<String> = values(matches, row.name).map(str::to_owned).collect();
        if lists::is_list(row.name) && !given.is_empty() {
            // `machine` passes a secret on in one variable.
            given = vec![given.join("\n")];
        }
        settings.extend(given.into_iter().map(|value| (row.name.to_owned(), value)));
    }
    settings
}

/// The settings given by the shared flags.
pub(super) fn shared_of(matches: &ArgMatches) -> Settings {
    let given =
        SHARED_FLAGS.iter().filter(|(_, id)| matches.value_source(id) == Some(ValueSource::CommandLine));
    let value = |id| Some(matches.get_raw(id)?.next()?.to_string_lossy().into_owned());
    given.filter_map(|(name, id)| Some(((*name).to_owned(), value(id)?))).collect()
}

/// Warns of environment variables that look like mistyped settings. Other `CAPSTAN_*` variables are not a node's concern.
pub(crate) fn warn_of_mistyped_variables() {
    /// Shorter names resemble too many others.
    const NAME_MIN: usize = 7;
    for (variable, _) in std::env::vars_os() {
        let Some(name) = variable.to_str().and_then(|variable| variable.strip_prefix("CAPSTAN_")) else {
            continue;
        };
        let is_known = rows::find(&name.replace('_', "-")).is_some();
        let meant = closest(name, ROWS.iter().flat_map(Row::names))
            .filter(|meant| meant.len().abs_diff(name.len()) <= 2);
        if let Some(meant) = meant.filter(|_| !is_known && name.len() >= NAME_MIN) {
            tracing::warn!(
                "CAPSTAN_{name} is not a setting and is ignored (did you mean {}?)",
                rows::variable(meant)
            );
        }
    }
}
