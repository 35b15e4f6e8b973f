//! Gives the node's settings the values that the cluster state wants for it. It does no I/O.
//!
//! A flag or a variable overrides a wanted value, and a wanted value overrides the file. A value is applied only when it
//! arrives or changes, so CONFIG SET can still give one node another value.

use super::load::Source;
use super::{Config, Key, ROWS, Row, rows};
use capstan_proto::rpc::v1;
use capstan_proto::wanted::{REPORTED_MAX, Values};
use std::collections::BTreeMap;

/// The maximum length of a value or a reason in a heartbeat, in bytes.
const REPORTED_TEXT_BYTES_MAX: usize = 200;

/// What the node knows of its wanted settings.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// The values that were last followed, as the cluster state has them.
    values: Values,
    /// Why the node has not taken a value, or has not given up a kept one, by name.
    refusals: BTreeMap<String, String>,
    /// The running values of the settings whose change the node has refused, unless they are its own. The next start must
    /// begin with them.
    kept: Values,
    /// The values that apply without wanted settings: those of the start, or of a later CONFIG REWRITE.
    own_values: BTreeMap<Key, String>,
}

impl Wanted {
    fn accepted(&self) -> Values {
        let unrefused = self.values.iter().filter(|(name, _)| !self.refusals.contains_key(*name));
        unrefused.chain(&self.kept).map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    pub(super) fn record_saved(&mut self, key: Key, value: &str) {
        self.own_values.entry(key).and_modify(|own| value.clone_into(own));
    }
}

impl Config {
    /// Returns whether `values` are the wanted values that were last followed.
    #[must_use]
    pub fn is_following(&self, values: &Values) -> bool {
        self.book.lock().wanted.values == *values
    }

    /// Calls `set` for each value that differs from the last call's. A setting that is no longer wanted gets the
    /// node's own value again. `set` must act like CONFIG SET. Must not be called concurrently.
    pub fn follow_wanted(&self, values: &Values, set: impl Fn(&'static Row, &str) -> Result<(), String>) {
        let earlier = {
            let wanted = &mut self.book.lock().wanted;
            if wanted.own_values.is_empty() {
                let changeable = ROWS.iter().filter(|row| row.check_changeable_on_all_nodes().is_ok());
                wanted.own_values = changeable.map(|row| (row.key, self.shown(row.key))).collect();
            }
            wanted.values.clone()
        };
        let removed = earlier.keys().filter(|name| !values.contains_key(*name)).map(|name| (name, None));
        let changed = values.iter().filter(|(name, value)| earlier.get(*name) != Some(value));
        let mut changes = Vec::from_iter(removed.chain(changed.map(|(name, value)| (name, Some(value)))));
        // Between the two changes, the old policy must not meet a lower limit, nor the new policy the old, lower one.
        let (limit_name, lowers_limit) = (Key::Maxmemory.row().name, self.lowers_limit(values));
        changes.sort_by_key(|(name, _)| (*name == limit_name) == lowers_limit);
        let (changed_names, mut refusals) = (Vec::from_iter(changes.iter().map(|it| it.0)), Vec::new());
        for (name, value) in changes {
            let outcome = self.take_wanted(name, value, &set);
            if let Err(why) = &outcome {
                tracing::warn!(
                    setting = name,
                    value,
                    why,
                    "this node does not take the cluster's change of a setting"
                );
            }
            refusals.extend(outcome.err().map(|why| (name, why, self.value_to_keep(name))));
        }
        let wanted = &mut self.book.lock().wanted;
        for name in changed_names {
            wanted.refusals.remove(name);
            wanted.kept.remove(name);
        }
        for (name, why, kept) in refusals {
            wanted.kept.extend(kept.map(|value| (name.clone(), value)));
            wanted.refusals.insert(name.clone(), why);
        }
        wanted.values.clone_from(values);
    }

    /// Returns the running value of the setting `name`, unless that is the node's own.
    fn value_to_keep(&self, name: &str) -> Option<String> {
        let key = rows::find(name).filter(|row| row.check_changeable_on_all_nodes().is_ok())?.key;
        Some(self.shown(key)).filter(|running| *running != self.own_value(key))
    }

    fn lowers_limit(&self, values: &Values) -> bool {
        let row = Key::Maxmemory.row();
        let text = values.get(row.name).cloned().unwrap_or_else(|| self.own_value(row.key));
        let new_bytes = self.read(row, &text).map_or(0, |value| self.maxmemory_bytes(&value));
        new_bytes != 0 && (self.size(row.key) == 0 || new_bytes < self.size(row.key))
    }

    /// Returns the wanted values, with the running value in place of each refused change. Only those may be applied before
    /// the data is loaded, because a refusal can depend on the data.
    #[must_use]
    pub fn accepted_values(&self) -> Values {
        self.book.lock().wanted.accepted()
    }

    fn take_wanted(
        &self,
        name: &str,
        value: Option<&String>,
        set: impl Fn(&'static Row, &str) -> Result<(), String>,
    ) -> Result<(), String> {
        let row = rows::find(name).ok_or("its release has no such setting")?;
        row.check_changeable_on_all_nodes()?;
        let value = value.cloned().unwrap_or_else(|| self.own_value(row.key));
        let canonical = self.canonical(row, &value);
        if canonical != self.shown(row.key) {
            if let Some(place) = self.overriding_place(row.key, &canonical) {
                tracing::warn!(setting = name, value, "{place} overrides the wanted value");
                return Ok(());
            }
            set(row, &value)?;
        }
        self.book.lock().unsaved.remove(&row.key);
        Ok(())
    }

    /// Records that the present value of `key` comes from the cluster state, so that CONFIG REWRITE does not save it.
    pub fn leave_to_cluster(&self, key: Key) {
        let name = key.row().name;
        let is_met = self.shown(key) == self.wanted_value(key).unwrap_or_else(|| self.own_value(key));
        let kept = self.value_to_keep(name);
        let mut book = self.book.lock();
        book.unsaved.remove(&key);
        book.wanted.kept.remove(name);
        if is_met {
            book.wanted.refusals.remove(name);
        } else if book.wanted.refusals.contains_key(name) {
            // The value is from a cluster state that has not arrived yet, so the refused one must stay refused.
            book.wanted.kept.extend(kept.map(|value| (name.to_owned(), value)));
        }
    }

    /// Returns the value that `key` has if no value is wanted.
    #[must_use]
    pub fn own_value(&self, key: Key) -> String {
        let own = self.book.lock().wanted.own_values.get(&key).cloned();
        own.unwrap_or_else(|| self.shown(key))
    }

    /// Returns the wanted value of `key`, in canonical form.
    #[must_use]
    pub fn wanted_value(&self, key: Key) -> Option<String> {
        let value = self.book.lock().wanted.values.get(key.row().name).cloned();
        value.map(|value| self.canonical(key.row(), &value))
    }

    /// Returns the first settings that do not have their wanted values, or keep a removed one, for a heartbeat.
    #[must_use]
    pub fn unmet_settings(&self) -> Vec<v1::UnmetSetting> {
        let book = self.book.lock();
        let Wanted { values, kept, own_values, .. } = &book.wanted;
        let removed = kept.keys().filter(|name| !values.contains_key(*name));
        let own = removed.filter_map(|name| Some((name, own_values.get(&rows::find(name)?.key)?)));
        let unmet = values.iter().chain(own).filter_map(|(name, wanted_value)| {
            let row = rows::find(name);
            let value = row.map(|row| self.shown_to_admins(row.key)).unwrap_or_default();
            let keeps_removed_value = !values.contains_key(name);
            if !keeps_removed_value && row.is_some_and(|row| self.canonical(row, wanted_value) == value) {
                return None;
            }
            let configured = row.and_then(|row| book.configured.get(&row.key));
            let overriding = configured.filter(|it| it.source != Source::File && it.value == value);
            let why = match (overriding, book.wanted.refusals.get(name)) {
                (Some(configured), _) => format!("{} overrides it", configured.place),
                (None, Some(refusal)) => shortened(refusal),
                (None, None) => "it was changed on that node".to_owned(),
            };
            let is_overridden = overriding.is_some();
            let value = shortened(&value);
            Some(v1::UnmetSetting { name: name.clone(), value, why, is_overridden, keeps_removed_value })
        });
        unmet.take(REPORTED_MAX).collect()
    }

    /// Returns the canonical form of `text`, or `text` itself if it is invalid.
    pub(super) fn canonical(&self, row: &Row, text: &str) -> String {
        self.try_canonical(row, text).unwrap_or_else(|_| text.to_owned())
    }

    /// Returns the canonical form of `text`, or why it is no value of `row`.
    pub fn try_canonical(&self, row: &Row, text: &str) -> Result<String, String> {
        self.read(row, text).map(|value| row.kind.show(&value))
    }

    /// Returns the flag or the variable that sets `key`, if any.
    pub(crate) fn flag_or_variable(&self, key: Key) -> Option<String> {
        self.book
            .lock()
            .configured
            .get(&key)
            .filter(|it| it.source != Source::File)
            .map(|it| it.place.clone())
    }
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(REPORTED_TEXT_BYTES_MAX)].to_owned()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::config::load;

    pub(in crate::config) fn set(config: &Config, name: &str, value: &str) -> Result<(), String> {
        let changes = config.plan(&[(name.as_bytes(), value.as_bytes())]).map_err(|why| why.to_string())?;
        config.apply(changes);
        Ok(())
    }

    pub(in crate::config) fn follow(config: &Config, values: &[(&str, &str)]) {
        let values = values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        config.follow_wanted(&values, |row, value| set(config, row.name, value));
    }

    fn unmet(config: &Config) -> Vec<String> {
        config
            .unmet_settings()
            .into_iter()
            .map(|it| format!("{}={}: {}", it.name, it.value, it.why))
            .collect()
    }

    #[test]
    fn wanted_value_overrides_the_file_but_no_flag_or_variable() {
        let variable = |name: &str| (name == "CAPSTAN_TIMEOUT").then(|| "2".to_owned());
        let flags = [("maxmemory".to_owned(), "1024".to_owned())];
        let config = load::load(Some("maxclients = 11"), variable, flags).expect("valid");
        follow(&config, &[("maxclients", "12"), ("maxmemory", "2kb"), ("timeout", "3")]);
        assert_eq!(config.shown(Key::Maxclients), "12");
        assert_eq!(
            unmet(&config),
            ["maxmemory=1024: --maxmemory overrides it", "timeout=2: CAPSTAN_TIMEOUT overrides it"]
        );
        assert!(config.unsaved().is_empty());
        follow(&config, &[]);
        assert_eq!((config.shown(Key::Maxclients), unmet(&config).len()), ("11".to_owned(), 0));
    }

    #[test]
    fn refused_change_or_removal_keeps_the_earlier_value_for_the_next_start() {
        for (name, earlier, refused) in [
            ("maxmemory", "4096", "2048"),
            ("maxmemory-policy", "volatile-lru", "allkeys-lru"),
            ("value-compression", "yes", "no"),
        ] {
            let config = Config::default();
            follow(&config, &[(name, earlier)]);
            let accepted = config.accepted_values();
            for values in [Values::from([(name.into(), refused.into())]), Values::new()] {
                config.follow_wanted(&values, |_, _| Err("the keys would not fit".to_owned()));
                assert_eq!(config.accepted_values(), accepted);
                assert_eq!(unmet(&config), [format!("{name}={earlier}: the keys would not fit")]);
            }
        }
    }

    #[test]
    fn value_from_config_set_or_from_a_later_state_is_kept_in_place_of_a_refused_one() {
        let config = Config::default();
        let limit = |bytes: &str| Values::from([("maxmemory".into(), bytes.into())]);
        follow(&config, &[]);
        set(&config, "maxmemory", "4096").expect("valid");
        config.follow_wanted(&limit("2048"), |_, _| Err("the keys would not fit".to_owned()));
        assert_eq!(config.accepted_values(), limit("4096"));
        set(&config, "maxmemory", "8192").expect("valid");
        config.leave_to_cluster(Key::Maxmemory);
        assert_eq!(config.accepted_values(), limit("8192"));
    }

    #[test]
    fn kept_value_ends_with_a_confirmation_or_an_accepted_change() {
        let refusing_config = || {
            let config = Config::default();
            follow(&config, &[("maxmemory", "4096")]);
            config.follow_wanted(&Values::new(), |_, _| Err("the keys would not fit".to_owned()));
            config
        };
        let confirmed = refusing_config();
        set(&confirmed, "maxmemory", "0").expect("valid");
        confirmed.leave_to_cluster(Key::Maxmemory);
        assert!(confirmed.accepted_values().is_empty() && unmet(&confirmed).is_empty());
        let changed = refusing_config();
        follow(&changed, &[("maxmemory", "8192")]);
        assert_eq!(changed.accepted_values(), Values::from([("maxmemory".into(), "8192".into())]));
    }

    #[test]
    fn policy_changes_before_a_lower_limit_and_after_a_higher_one() {
        let config = Config::default();
        let first_set = |limit: &str, policy: &str| {
            let values = [("maxmemory", limit), ("maxmemory-policy", policy)]
                .map(|(name, it)| (name.into(), it.into()));
            let first = std::cell::OnceCell::new();
            config.follow_wanted(&values.into(), |row, value| {
                first.get_or_init(|| row.name);
                set(&config, row.name, value)
            });
            first.into_inner()
        };
        assert_eq!(first_set("2048", "allkeys-lru"), Some("maxmemory-policy"));
        assert_eq!(first_set("4096", "noeviction"), Some("maxmemory"));
    }

    #[test]
    fn config_set_lasts_until_its_wanted_value_changes() {
        let config = Config::default();
        follow(&config, &[("timeout", "3")]);
        set(&config, "timeout", "4").expect("valid");
        follow(&config, &[("timeout", "3"), ("maxclients", "12")]);
        assert_eq!(unmet(&config), ["timeout=4: it was changed on that node"]);
        follow(&config, &[("timeout", "5")]);
        assert_eq!(config.shown(Key::Timeout), "5");
    }

    #[test]
    fn invalid_unknown_and_secret_values_are_reported_and_change_nothing() {
        let config = Config::default();
        follow(&config, &[("later", "1"), ("requirepass", "x"), ("timeout", "soon")]);
        assert!(config.accepted_values().is_empty());
        let unmet = unmet(&config);
        assert!(unmet[0].ends_with("no such setting") && unmet[1].contains("is a secret"), "{unmet:?}");
        assert!(unmet[2].starts_with("timeout=0: ") && config.text(Key::Requirepass).is_empty(), "{unmet:?}");
    }
}
