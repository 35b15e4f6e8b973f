//! The settings that take several words, and those whose repeated lines accumulate. For any other setting the
//! last line wins.

use super::{Config, Kind, Row, Value};

/// Settings whose text has one line for each directive. CONFIG GET does not show them.
const LISTS: [&str; 1] = ["user"];

/// Directives that take more than one word, besides the lists.
const SEVERAL_WORDS: [&str; 11] = [
    "admin-bind",
    "bind",
    "client-output-buffer-limit",
    "latency-tracking-info-percentiles",
    "loadmodule",
    "metrics-bind",
    "oom-score-adj-values",
    "rename-command",
    "replicaof",
    "save",
    "slaveof",
];

/// Whether each directive of this name is one line of the setting's text.
#[must_use]
pub fn is_list(name: &str) -> bool {
    LISTS.contains(&name)
}

/// Whether a directive may have more than one argument.
#[must_use]
pub fn takes_several_words(name: &str) -> bool {
    is_list(name) || SEVERAL_WORDS.contains(&name)
}

impl Config {
    /// Parses a configured value. `earlier` is the value that the same source has given this setting so far.
    pub(super) fn read_after(&self, row: &Row, earlier: Option<&str>, text: &str) -> Result<Value, String> {
        if is_list(row.name) && matches!(row.kind, Kind::Secret | Kind::Text) {
            text.lines().try_for_each(|line| row.kind.read(line).map(drop))?;
            let lines = earlier.unwrap_or_default().lines().chain(text.lines());
            return Ok(Value::Text(Vec::from_iter(lines.filter(|line| !line.is_empty())).join("\n")));
        }
        // `save ""` drops the earlier pairs. Each line is checked alone, so that two halves do not make a
        // pair.
        let value = self.read(row, text)?;
        match earlier.filter(|_| row.name == "save" && !text.trim().is_empty()) {
            Some(earlier) => self.read(row, &format!("{earlier} {text}")),
            None => Ok(value),
        }
    }
}
