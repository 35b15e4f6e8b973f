//! The setting `cluster-slot-stats-enabled`: `yes` or `no` as in Valkey, or some of `cpu`, `net` and `mem` as
//! in Redis.

use super::{Config, Key};

const WORDS: [&str; 5] = ["no", "yes", "cpu", "net", "mem"];

/// Checks a value and returns it in lower case.
pub(super) fn check(text: &str) -> Result<String, String> {
    let text = text.to_ascii_lowercase();
    match text.split(' ').all(|word| WORDS.contains(&word)) {
        true => Ok(text),
        false => Err(format!("argument(s) must be one of the following: {}", WORDS.join(", "))),
    }
}

impl Config {
    /// Returns whether every reply of CLUSTER SLOT-STATS has the CPU time and the traffic of its slots.
    #[must_use]
    pub fn shows_slot_load(&self) -> bool {
        self.text(Key::ClusterSlotStatsEnabled).split(' ').any(|word| matches!(word, "yes" | "cpu" | "net"))
    }
}
