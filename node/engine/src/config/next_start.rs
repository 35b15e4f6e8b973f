//! Compares the running settings with those that a restart would load.

use super::{Config, Key, ROWS, Row, Scope, descriptors};
use capstan_proto::rpc::v1;

/// Loads the settings again from the node's file, variables and flags. Blocking.
pub(super) type Loader = Box<dyn Fn() -> Result<NextStart, String> + Send + Sync>;

/// What the node would load at its next start.
pub struct NextStart {
    /// The settings after a restart of the node alone, which keeps its flags.
    pub config: Config,
    /// Set if the node belongs to a `capstan machine` whose `--config` file has been edited.
    pub machine: Option<MachineStart>,
}

/// What the node would load after a restart of its `capstan machine`.
pub struct MachineStart {
    pub config: Config,
    /// The changes of options that are not settings of the node, such as the list of machines.
    pub option_changes: Vec<v1::SettingAtRestart>,
}

/// The keys that a `maxmemory-policy` may evict, the fewest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evictable {
    None,
    Volatile,
    All,
}

impl Evictable {
    fn under(policy: &str) -> Self {
        match policy.split('-').next() {
            Some("allkeys") => Self::All,
            Some("volatile") => Self::Volatile,
            _ => Self::None,
        }
    }
}

impl Config {
    /// Sets the function that loads the settings as the next start would.
    pub fn set_loader(&self, loader: impl Fn() -> Result<NextStart, String> + Send + Sync + 'static) {
        let _ = self.loader.set(Box::new(loader));
    }

    /// Returns the settings that the next start would load, or `None` if there is no loader. Blocking.
    #[must_use]
    pub fn load_again(&self) -> Option<Result<NextStart, String>> {
        self.loader.get().map(|load| load())
    }

    /// Returns the settings that change if the node restarts with `next`, and can then open `descriptors` files.
    #[must_use]
    pub fn changes_at_start(&self, next: &Self, descriptors: usize) -> Vec<v1::SettingAtRestart> {
        let change = |row: &Row| {
            let is_flag_or_variable = !next.takes_wanted_value(row.key);
            let (value, source) = self.value_at_start(next, row);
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

    /// Returns the value that `row` has after a restart with `next`, and where that value comes from.
    fn value_at_start(&self, next: &Self, row: &Row) -> (String, String) {
        let accepted =
            self.accepted_values().remove(row.name).filter(|_| row.check_changeable_on_all_nodes().is_ok());
        match (next.flag_or_variable(row.key), accepted.map(|value| self.canonical(row, &value))) {
            (None, Some(wanted)) if self.wanted_value(row.key).as_ref() == Some(&wanted) => {
                (wanted, "the cluster state".to_owned())
            }
            (None, Some(kept)) => (kept, "its refusal of a change".to_owned()),
            (Some(place), _) => (next.shown(row.key), place),
            (None, None) if next.is_configured(row.key) => (next.shown(row.key), "its file".to_owned()),
            (None, None) => (next.shown(row.key), "the default".to_owned()),
        }
    }

    /// Returns whether a wanted value of `key` would apply, because no flag or variable overrides it.
    #[must_use]
    pub fn takes_wanted_value(&self, key: Key) -> bool {
        self.flag_or_variable(key).is_none()
    }

    /// Returns the limit that `used_bytes` exceed after a restart with `next`, if the restart lowers that limit, starts
    /// to evict keys that are safe now, or adds `expansion_bytes` by turning compression off.
    /// `is_evicting` says whether the present policy still finds keys to evict.
    #[must_use]
    pub fn excess_at_start(
        &self,
        next: &Self,
        used_bytes: u64,
        expansion_bytes: u64,
        is_evicting: bool,
    ) -> Option<v1::MemoryExcess> {
        let row = Key::Maxmemory.row();
        let limit = self.read(row, &self.value_at_start(next, row).0).ok()?;
        let (old_bytes, maxmemory_bytes) = (self.size(row.key), self.maxmemory_bytes(&limit));
        let (policy, _) = self.value_at_start(next, Key::MaxmemoryPolicy.row());
        let old = Evictable::under(&self.shown(Key::MaxmemoryPolicy));
        let is_lowered = old_bytes == 0 || maxmemory_bytes < old_bytes;
        let starts_evicting = Evictable::under(&policy) > old && (old == Evictable::None || !is_evicting);
        let expands = expansion_bytes > 0 && self.value_at_start(next, Key::ValueCompression.row()).0 == "no";
        let used_bytes = used_bytes + if expands { expansion_bytes } else { 0 };
        let is_exceeded = maxmemory_bytes != 0 && used_bytes > maxmemory_bytes;
        (is_exceeded && (is_lowered || starts_evicting || expands)).then_some(v1::MemoryExcess {
            used_bytes,
            maxmemory_bytes,
            policy,
        })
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
    fn excess_needs_a_lower_limit_or_a_policy_that_starts_to_evict() {
        let with = |(bytes, policy): (u64, &str)| {
            loaded(&format!("maxmemory = {bytes}\nmaxmemory-policy = '{policy}'"), None)
        };
        for (old, new, expected) in [
            ((0, "allkeys-lru"), (500, "allkeys-lru"), true),
            ((2000, "noeviction"), (500, "noeviction"), true),
            ((500, "noeviction"), (500, "allkeys-lru"), true),
            ((500, "noeviction"), (600, "volatile-lru"), true),
            ((500, "noeviction"), (2000, "allkeys-lru"), false),
            ((500, "allkeys-lru"), (500, "allkeys-lru"), false),
            ((500, "allkeys-lru"), (500, "noeviction"), false),
            ((500, "volatile-lru"), (500, "allkeys-lru"), false),
            ((500, "allkeys-lru"), (0, "allkeys-lru"), false),
            ((0, "allkeys-lru"), (2000, "allkeys-lru"), false),
        ] {
            assert_eq!(
                with(old).excess_at_start(&with(new), 1000, 0, true).is_some(),
                expected,
                "{old:?} to {new:?}"
            );
        }
        assert!(
            with((500, "volatile-lru"))
                .excess_at_start(&with((500, "allkeys-lru")), 1000, 0, false)
                .is_some()
        );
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
