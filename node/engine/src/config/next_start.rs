//! Compares the running settings with those that a restart would load.

use super::{Config, Key, ROWS, Row, Scope, descriptors};
use capstan_proto::rpc::v1;

/// Loads the settings again from the node's file, variables and flags. Blocking.
pub(super) type Loader = Box<dyn Fn() -> Result<Config, String> + Send + Sync>;

impl Config {
    /// Sets the function that loads the settings as the next start would.
    pub fn set_loader(&self, loader: impl Fn() -> Result<Self, String> + Send + Sync + 'static) {
        let _ = self.loader.set(Box::new(loader));
    }

    /// Returns the settings that the next start would load, or `None` if there is no loader. Blocking.
    #[must_use]
    pub fn load_again(&self) -> Option<Result<Self, String>> {
        self.loader.get().map(|load| load())
    }

    /// Returns the settings that change if the node restarts with `next`, and can then open `descriptors` files.
    #[must_use]
    pub fn changes_at_start(&self, next: &Self, descriptors: usize) -> Vec<v1::SettingAtRestart> {
        let change = |row: &Row| {
            let place = next.flag_or_variable(row.key);
            let is_flag_or_variable = place.is_some();
            let wanted = self.wanted_value(row.key).filter(|_| row.check_changeable_on_all_nodes().is_ok());
            let (value, source) = match (place, wanted) {
                (None, Some(wanted)) => (wanted, "the cluster state".to_owned()),
                (Some(place), _) => (next.shown(row.key), place),
                (None, None) if next.is_configured(row.key) => (next.shown(row.key), "its file".to_owned()),
                (None, None) => (next.shown(row.key), "the default".to_owned()),
            };
            let value = match value.parse::<u64>() {
                Ok(clients) if row.key == Key::Maxclients => {
                    clients.min(descriptors::clients_max(descriptors)).to_string()
                }
                Ok(_) | Err(_) => value,
            };
            (value != self.shown(row.key)).then(|| v1::SettingAtRestart {
                name: row.name.to_owned(),
                running: self.shown_to_admins(row.key),
                next: if row.kind.is_secret() { next.shown_to_admins(row.key) } else { value },
                source,
                is_flag_or_variable,
            })
        };
        // A cluster reads its nodes' `user` lines only once.
        ROWS.iter()
            .filter(|row| row.scope == Scope::Node && row.key != Key::User)
            .filter_map(change)
            .collect()
    }

    /// Returns whether a restart with `next` removes `requirepass`, or replaces a value that CONFIG SET has given it.
    /// A new password in the file is an operator's intent.
    #[must_use]
    pub fn would_undo_password(&self, next: &Self) -> bool {
        let key = Key::Requirepass;
        let is_unsaved = self.book.lock().unsaved.contains(&key);
        next.text(key) != self.text(key)
            && (is_unsaved || next.flag_or_variable(key).is_some() || next.text(key).is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::super::wanted::tests::{follow, set};
    use super::*;
    use crate::config::load;

    fn loaded(file: &str, password: Option<&str>) -> Config {
        let variable = |name: &str| password.filter(|_| name == "CAPSTAN_REQUIREPASS").map(str::to_owned);
        load::load(Some(file), variable, []).expect("valid")
    }

    #[test]
    fn restart_changes_what_is_neither_saved_nor_wanted() {
        let config = loaded("timeout = 1\nmaxmemory = 1024", None);
        follow(&config, &[("maxmemory", "2048")]);
        set(&config, "slowlog-max-len", "7").expect("valid");
        let changes = config.changes_at_start(&loaded("timeout = 2\nmaxmemory = 1024", None), 1 << 20);
        let mut changes =
            Vec::from_iter(changes.iter().map(|it| format!("{} {} {}", it.name, it.next, it.source)));
        changes.sort();
        assert_eq!(changes, ["slowlog-max-len 128 the default", "timeout 2 its file"]);
    }

    #[test]
    fn only_a_lost_or_reverted_password_is_undone() {
        let (old, new) = ("requirepass = 'old'", "requirepass = 'new'");
        assert!(!loaded(old, None).would_undo_password(&loaded(new, None)));
        assert!(loaded(old, None).would_undo_password(&loaded("", None)));
        let config = loaded("", Some("old"));
        set(&config, "requirepass", "new").expect("valid");
        config.mark_saved(&config.unsaved());
        assert!(config.would_undo_password(&loaded(new, Some("old"))));
        let changes = format!("{:?}", config.changes_at_start(&loaded(new, Some("old")), 1 << 20));
        assert!(changes.contains("CAPSTAN_REQUIREPASS") && !changes.contains("old"), "{changes}");
    }
}
