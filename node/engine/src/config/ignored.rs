//! CONFIG SET of the directives that only tune Redis. A node checks and remembers their values, and is not
//! affected by them.

use super::foreign::{self, Directive, Omission};
use super::{Config, memory};

/// Maximum length of a remembered value.
const VALUE_BYTES_MAX: usize = 1024;

/// Directives that Redis reads only at its start.
const IMMUTABLE: [&str; 12] = [
    "always-show-logo",
    "disable-thp",
    "enable-module-command",
    "enable-protected-configs",
    "hash-seed",
    "io-threads-do-reads",
    "rdbchecksum",
    "set-proc-title",
    "syslog-facility",
    "syslog-ident",
    "unixsocketgroup",
    "unixsocketperm",
];

/// Checks that a value has the type of the directive's default.
pub(super) fn check(directive: &Directive, value: &str) -> Result<(), &'static str> {
    let is_one_of = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(value));
    match (directive.name, directive.shown.unwrap_or_default()) {
        (name, _) if IMMUTABLE.contains(&name) || name.ends_with("cpulist") => {
            Err("can't set immutable config")
        }
        _ if value.len() > VALUE_BYTES_MAX => Err("argument is too long"),
        ("sanitize-dump-payload", _) if is_one_of(&["clients"]) => Ok(()),
        ("oom-score-adj", _) if is_one_of(&["relative", "absolute"]) => Ok(()),
        (_, "yes" | "no") if !is_one_of(&["yes", "no"]) => Err("argument must be 'yes' or 'no'"),
        (_, default) if default.parse::<u64>().is_ok() && memory::read(value).is_none() => {
            Err("argument couldn't be parsed into an integer")
        }
        _ => Ok(()),
    }
}

/// Returns the name that a directive shares with its older alias.
fn canonical_name(directive: Directive) -> String {
    directive.name.replace("slave", "replica")
}

impl Config {
    /// Logs the directives without effect among the pairs of a successful CONFIG SET, and remembers them for
    /// CONFIG GET.
    pub fn note_ignored(&self, pairs: &[(&[u8], &[u8])]) {
        for (name, value) in pairs {
            let Some(directive) = foreign::find(&String::from_utf8_lossy(name)) else { continue };
            let (value, default) = (String::from_utf8_lossy(value), directive.shown.unwrap_or_default());
            if !value.eq_ignore_ascii_case(default) {
                tracing::warn!(setting = directive.name, "this setting of Redis has no effect in Capstan");
            }
            // `Harmless("")` marks a tuning directive. Other accepted values are defaults or credentials, and
            // are not stored.
            if directive.omission(&value) != Omission::Harmless("") {
                continue;
            }
            let value = match (default, default.parse::<u64>().ok().and(memory::read(&value))) {
                (_, Some(number)) => number.to_string(),
                ("yes" | "no", None) => value.to_ascii_lowercase(),
                (_, None) => value.into_owned(),
            };
            self.book.lock().ignored_values.insert(canonical_name(directive), value);
        }
    }

    /// Returns what CONFIG GET shows for a directive without effect.
    pub(super) fn shown_ignored(&self, directive: Directive) -> Option<String> {
        let set = self.book.lock().ignored_values.get(&canonical_name(directive)).cloned();
        set.or_else(|| directive.shown.map(str::to_owned))
    }
}
