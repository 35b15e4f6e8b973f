//! CONFIG SET of the directives that only tune Redis. A node checks and remembers their values, and is not
//! affected by them.

use super::foreign::{self, Directive, Omission};
use super::{Config, memory};

/// Maximum length of a value that CONFIG SET accepts for a Redis directive that has no effect in Capstan.
const VALUE_BYTES_MAX: usize = 1024;

/// Directives that Redis reads only at its start.
const IMMUTABLE: [&str; 10] = [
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
];

/// Validates a CONFIG SET of a Redis directive that has no effect in Capstan. The directive must be
/// changeable at runtime, and `value` must have the type of its default.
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

/// Returns the directive's name with "slave" replaced by "replica", so that both spellings share one stored
/// value.
fn canonical_name(directive: Directive) -> String {
    directive.name.replace("slave", "replica")
}

impl Config {
    /// Handles the name-value pairs of a successful CONFIG SET that name Redis directives without effect in
    /// Capstan. Warns about each value that is not the default, and stores the values of tuning directives
    /// for CONFIG GET.
    pub fn note_ignored(&self, pairs: &[(&[u8], &[u8])]) {
        for (name, value) in pairs {
            let Some(directive) = foreign::find(&String::from_utf8_lossy(name)) else { continue };
            let (value, default) = (String::from_utf8_lossy(value), directive.shown.unwrap_or_default());
            if !value.eq_ignore_ascii_case(default) {
                tracing::warn!(setting = directive.name, "this setting of Redis has no effect in Capstan");
            }
            // Store only the values of directives that tune Redis' internals, which `Harmless("")` marks. Any
            // other value that CONFIG SET has accepted is a default or a credential.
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

    /// Returns what CONFIG GET shows for a Redis directive that has no effect in Capstan: the value last set,
    /// or else its default.
    pub(super) fn shown_ignored(&self, directive: Directive) -> Option<String> {
        let set = self.book.lock().ignored_values.get(&canonical_name(directive)).cloned();
        set.or_else(|| directive.shown.map(str::to_owned))
    }
}
