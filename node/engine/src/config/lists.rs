//! The settings that take several words, and those whose repeated lines accumulate. For any other setting the
//! last line wins.

use super::{Config, Key, Kind, Row, Value};

/// Settings that are lists: each occurrence in the configuration adds one line to the value. CONFIG GET does
/// not show them.
const LISTS: [&str; 3] = ["rename-command", "role", "user"];

/// Directives that take more than one argument, in addition to those in `LISTS`.
const SEVERAL_WORDS: [&str; 11] = [
    "admin-bind",
    "bind",
    "client-output-buffer-limit",
    "cluster-slot-stats-enabled",
    "latency-tracking-info-percentiles",
    "loadmodule",
    "metrics-bind",
    "oom-score-adj-values",
    "replicaof",
    "save",
    "slaveof",
];

/// Returns whether the setting `name` is a list, to which each occurrence in the configuration adds one line.
#[must_use]
pub fn is_list(name: &str) -> bool {
    LISTS.contains(&name)
}

/// Whether a directive may have more than one argument.
#[must_use]
pub fn takes_several_words(name: &str) -> bool {
    is_list(name) || SEVERAL_WORDS.contains(&name)
}

impl Row {
    /// Returns whether the environment and the flags add to this setting instead of replacing it. A flag must
    /// not bring back a command that the file has removed.
    #[must_use]
    pub fn adds_up_over_sources(&self) -> bool {
        self.key == Key::RenameCommand
    }
}

impl Config {
    /// Parses `text` as a value of the setting `row`. `earlier` is the value that the same source (such as
    /// the file) has already given it. For list settings and `save`, `text` is added to `earlier`; otherwise
    /// it replaces it.
    pub(super) fn read_after(&self, row: &Row, earlier: Option<&str>, text: &str) -> Result<Value, String> {
        if is_list(row.name) && matches!(row.kind, Kind::Secret | Kind::Text) {
            text.lines().try_for_each(|line| row.kind.read(line).map(drop))?;
            let lines = earlier.unwrap_or_default().lines().chain(text.lines());
            return Ok(Value::Text(Vec::from_iter(lines.filter(|line| !line.is_empty())).join("\n")));
        }
        // Repeated `save` lines accumulate, except that `save ""` drops the earlier ones. Check this line by
        // itself first, so that two lines with one number each do not pass as a pair of seconds and changes.
        let value = self.read(row, text)?;
        match earlier.filter(|_| row.name == "save" && !text.trim().is_empty()) {
            Some(earlier) => self.read(row, &format!("{earlier} {text}")),
            None => Ok(value),
        }
    }
}
