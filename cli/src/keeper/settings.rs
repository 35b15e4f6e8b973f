//! Passes the settings that a keeper was given as flags on to its data nodes.

use super::{Server, inherited_variable};
use crate::args::Settings;
use capstan_node::config::{Config, Key, Kind, rows};

/// For each setting whose entries add up over several sources, replaces the flag's value with the combined
/// value in `config`. The nodes get that value in an environment variable, which overwrites the inherited
/// one.
pub(crate) fn add_inherited_entries(settings: &mut Settings, config: &Config) {
    for (name, value) in settings {
        if let Some(row) = rows::find(name).filter(|row| row.adds_up_over_sources()) {
            *value = config.shown(row.key);
        }
    }
}

/// Returns whether the data nodes get a password, from `settings` or from this process's environment.
pub(crate) fn has_password(settings: &[(String, String)]) -> bool {
    let row = Key::Requirepass.row();
    let flag = settings.iter().rfind(|(name, _)| name == row.name).map(|(_, value)| value.clone());
    flag.or_else(|| inherited_variable(&row.variable())).is_some_and(|value| !value.is_empty())
}

impl Server {
    /// Adds `settings` to a data node: secrets as variables, which other users cannot see, and the rest as
    /// flags.
    pub(crate) fn with_settings(mut self, settings: &[(String, String)]) -> Self {
        for (name, value) in settings {
            if rows::find(name).is_some_and(|row| matches!(row.kind, Kind::Secret)) {
                self.variables.push((rows::variable(name), value.clone()));
            } else {
                self.args.push(format!("--{name}={value}"));
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use crate::keeper::{Extent, Keeper, Kind};
    use capstan_proto::env::Env;

    #[test]
    fn secrets_stay_out_of_the_arguments() {
        let dir = tempfile::tempdir().expect("a directory");
        let keeper = Keeper::open(Env::real(), dir.path(), Extent::Cluster).expect("the directory is free");
        let settings = [("requirepass", "hunter2"), ("timeout", "5")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let node = keeper.server(Kind::Node, "node".to_owned(), 7000, Vec::new()).with_settings(&settings);
        let args = node.args.join(" ");
        assert!(args.ends_with(" --timeout=5") && !args.contains("hunter2"), "{args}");
        assert_eq!(node.variables, [("CAPSTAN_REQUIREPASS".to_owned(), "hunter2".to_owned())]);
    }
}
