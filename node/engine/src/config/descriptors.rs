//! Keeps `maxclients` within the limit on open files, so that idle clients cannot use up the file descriptors
//! that the WAL and peers need.

use super::{Config, Key, Value};

/// File descriptors reserved for the WAL, checkpoints, peers, the meta group and the runtime. If the limit on
/// open files is low, only half of that limit is reserved.
const RESERVED_DESCRIPTORS: u64 = 256;

/// How many clients fit into a limit on open files.
pub(super) fn clients_max(descriptors: usize) -> u64 {
    let descriptors = descriptors as u64;
    descriptors - RESERVED_DESCRIPTORS.min(descriptors / 2)
}

/// Rejects a `maxclients` value that exceeds the limit on open files, with Redis' error message.
pub(super) fn check(value: &Value, descriptors: usize) -> Result<(), String> {
    let most = clients_max(descriptors);
    match value {
        Value::Number(wanted) if wanted.unsigned_abs() > most => Err(format!(
            "The operating system is not able to handle the specified number of clients, try with {most}"
        )),
        Value::Number(_) | Value::Text(_) => Ok(()),
    }
}

impl Config {
    /// Lowers `maxclients` at startup to fit the limit on open files.
    pub fn fit_maxclients(&self, descriptors: usize) {
        let (wanted, most) = (self.size(Key::Maxclients), clients_max(descriptors));
        if wanted > most {
            tracing::warn!(
                "maxclients is lowered from {wanted} to {most}, since this process may open {descriptors} files: raise \
                 `ulimit -Hn` or LimitNOFILE to {}",
                wanted + RESERVED_DESCRIPTORS
            );
            self.store(Key::Maxclients, Value::Number(most.cast_signed()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_for_the_log_and_peers() {
        for (descriptors, clients) in [(usize::MAX, 10_000), (10_256, 10_000), (1024, 768), (256, 128)] {
            let config = Config::default();
            config.fit_maxclients(descriptors);
            assert_eq!(config.size(Key::Maxclients), clients);
        }
        assert_eq!(check(&Value::Number(768), 1024), Ok(()));
        assert!(check(&Value::Number(769), 1024).is_err_and(|why| why.ends_with("try with 768")));
    }
}
