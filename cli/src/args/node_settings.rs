//! Generates a flag of `node`, `machine` and `dev` for each data node setting in the table of settings.

use super::Settings;
use capstan_node::config::{ROWS, Row, foreign, lists, rows};
use capstan_proto::settings::closest;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};

/// Settings whose flags are declared elsewhere because other subcommands have them too, as
/// `(setting name, clap id)`.
const SHARED_FLAGS: [(&str, &str); 2] = [("secret-file", "secret_file"), ("log-format", "log_format")];

fn flags(except: &[&str]) -> impl Iterator<Item = &'static Row> {
    ROWS.iter().filter(move |row| {
        !except.contains(&row.name) && SHARED_FLAGS.iter().all(|(name, _)| *name != row.name)
    })
}

/// Adds a flag for each setting that is in neither `except` nor `SHARED_FLAGS`.
pub(super) fn with_settings(command: clap::Command, except: &[&str]) -> clap::Command {
    let command = flags(except).fold(command, |command, row| {
        // clap needs `'static` strings.
        let value_name: &'static str = row.value_name().leak();
        // Dragonfly spells its flags with underscores.
        let underscored: &'static str = row.name.replace('-', "_").leak();
        let aliases = Some(underscored).filter(|alias| row.names().all(|name| name != *alias));
        let flag = flag(row.name).aliases(row.names().skip(1).chain(aliases)).value_name(value_name);
        command.arg(flag.help(row.help()))
    });
    if except.contains(&"cluster-enabled") {
        return command;
    }
    command.mut_arg("cluster-enabled", |flag| flag.conflicts_with("plain"))
}

/// Returns the setting that the flag `arg` of `command` stands for, if `with_settings` added that flag.
pub(super) fn setting_of(command: &clap::Command, arg: &Arg) -> Option<&'static Row> {
    let except: &[&str] = match command.get_name() {
        "node" => &[],
        "machine" => super::keepers::MANAGED_SETTINGS,
        "dev" => super::keepers::DEV_MANAGED_SETTINGS.as_slice(),
        _ => return None,
    };
    flags(except).find(|row| arg.get_id() == row.name)
}

/// Builds a flag that may be repeated, like a line of a redis.conf.
fn flag(name: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::Append).allow_hyphen_values(true)
}

fn values<'m>(matches: &'m ArgMatches, name: &str) -> impl Iterator<Item = &'m str> + use<'m> {
    matches.get_many::<String>(name).into_iter().flatten().map(String::as_str)
}

/// Returns the names of the Redis directives that are not Capstan settings. `supervised` is omitted, because
/// `--supervised` is the flag with which a supervisor starts its worker.
fn foreign_names() -> impl Iterator<Item = &'static str> {
    foreign::all().map(|directive| directive.name).filter(|name| *name != "supervised")
}

/// Adds a hidden flag for each Redis directive that is not a Capstan setting, so that it is handled on the
/// command line as it is in a configuration file.
pub(super) fn with_foreign(command: clap::Command) -> clap::Command {
    command.args(foreign_names().map(|name| flag(name).hide(true)))
}

/// Returns the values given for the flags that `with_foreign` adds.
pub(super) fn foreign_of(matches: &ArgMatches) -> Settings {
    let given =
        |name: &'static str| values(matches, name).map(move |value| (name.to_owned(), value.to_owned()));
    foreign_names().flat_map(given).collect()
}

/// Returns the values given for the flags that `with_settings` adds.
pub(super) fn settings_of(matches: &ArgMatches, except: &[&str]) -> Settings {
    let mut settings = Settings::new();
    for row in flags(except) {
        let mut given: Vec<String> = values(matches, row.name).map(str::to_owned).collect();
        if lists::is_list(row.name) && !given.is_empty() {
            // Join the values into one, because a keeper passes a secret setting to its nodes in a single
            // environment variable.
            given = vec![given.join("\n")];
        }
        settings.extend(given.into_iter().map(|value| (row.name.to_owned(), value)));
    }
    settings
}

/// Returns the values given on the command line for `SHARED_FLAGS`.
pub(super) fn shared_of(matches: &ArgMatches) -> Settings {
    let given =
        SHARED_FLAGS.iter().filter(|(_, id)| matches.value_source(id) == Some(ValueSource::CommandLine));
    let value = |id| Some(matches.get_raw(id)?.next()?.to_string_lossy().into_owned());
    given.filter_map(|(name, id)| Some(((*name).to_owned(), value(id)?))).collect()
}

/// Warns about environment variables that look like mistyped settings. Other unknown `CAPSTAN_*` variables
/// are ignored.
pub(crate) fn warn_of_mistyped_variables() {
    /// Shorter names are not checked, because they resemble too many settings.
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
