//! The values that a node was started with, and which of them have no effect on it.

use super::load::Source;
use super::{Config, Key, Mutability, Row, Scope};
use capstan_proto::settings::ClusterSetting;

/// A setting's value at startup, from the configuration file, the environment or a flag.
pub(super) struct Configured {
    pub(super) source: Source,
    /// Where the value was set, for error messages.
    pub(super) place: String,
    /// The value in canonical form.
    pub(super) value: String,
    /// The configured value, if it was raised to the setting's minimum.
    pub(super) raised_from: Option<String>,
}

/// Omits the value, which may be a password.
impl std::fmt::Debug for Configured {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Configured").field("source", &self.source).finish_non_exhaustive()
    }
}

fn is_cluster_wide(row: &Row) -> bool {
    row.scope == Scope::Cluster && row.when == Mutability::Running
}

impl Config {
    /// Whether the file, the environment or a flag names this setting.
    #[must_use]
    pub fn is_configured(&self, key: Key) -> bool {
        self.book.lock().configured.contains_key(&key)
    }

    /// Changes the default of a setting to `text`, unless the configuration file, the environment or a flag
    /// sets it. An invalid value changes nothing.
    pub fn preset(&self, key: Key, text: &str) {
        if let (false, Ok(value)) = (self.is_configured(key), self.read(key.row(), text)) {
            self.store(key, value);
        }
    }

    /// The cluster-wide settings that the node was started with: names and canonical values.
    #[must_use]
    pub fn cluster_wide(&self) -> Vec<(&'static str, String)> {
        let book = self.book.lock();
        let shared = book.configured.iter().filter(|(key, _)| is_cluster_wide(key.row()));
        shared.map(|(key, configured)| (key.row().name, configured.value.clone())).collect()
    }

    /// Returns the cluster-wide settings whose value in the configuration file differs from the cluster's.
    pub(super) fn outdated_in_file(&self) -> Vec<&'static Row> {
        let book = self.book.lock();
        let outdated = book.configured.iter().filter(|(key, configured)| {
            let is_shared = self.in_cluster() && is_cluster_wide(key.row());
            is_shared && configured.source == Source::File && configured.value != self.shown(**key)
        });
        outdated.map(|(key, _)| key.row()).collect()
    }

    /// Returns why this value has no effect on this node, or `None` if the value takes effect or is the
    /// default.
    fn why_unused(&self, row: &Row, value: &str) -> Option<&'static str> {
        if row.key == Key::Databases {
            let why =
                if self.is_plain() { "a plain group has 16 databases" } else { "a cluster has one database" };
            return (self.in_cluster() && value != self.databases().to_string()).then_some(why);
        }
        if value == row.default {
            return None;
        }
        let works_standalone = [Key::MinReplicasToWrite, Key::MinReplicasMaxLag].contains(&row.key);
        if ClusterSetting::find(row.name).is_some_and(ClusterSetting::has_no_effect) {
            Some("this version stores it but does not use it")
        } else if !self.in_cluster() && is_cluster_wide(row) && !works_standalone {
            Some("this node is standalone (it has no --meta)")
        } else {
            None
        }
    }

    /// Logs a warning if `value` has no effect on this node.
    pub fn warn_if_unused(&self, row: &Row, value: &str) {
        if let Some(why) = self.why_unused(row, value) {
            tracing::warn!("{} has no effect: {why}", row.name);
        }
    }

    /// The configured settings that have no effect, each with the reason.
    pub(super) fn unused(&self) -> Vec<(&'static str, &'static str)> {
        let book = self.book.lock();
        let rows = book.configured.iter().map(|(key, configured)| (key.row(), &configured.value));
        rows.filter_map(|(row, value)| Some((row.name, self.why_unused(row, value)?))).collect()
    }

    /// Logs warnings about configured values that are ignored or adjusted. Called once, by the worker
    /// process.
    pub fn log_warnings(&self) {
        for warning in super::origin::warnings(self) {
            tracing::warn!("{warning}");
        }
        if let Some(warning) = self.persistence_warning() {
            tracing::warn!("{warning}");
        }
        for (name, why) in self.unused() {
            tracing::warn!("{name} has no effect: {why}");
        }
        for (key, configured) in &self.book.lock().configured {
            if let Some(asked) = &configured.raised_from {
                tracing::warn!(
                    setting = key.row().name,
                    asked,
                    "the value is below the minimum: using the minimum"
                );
            }
        }
    }
}
