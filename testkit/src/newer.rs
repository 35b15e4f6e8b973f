//! Locates the binaries of Redis 8.8 and Valkey 9.1, which `.ci/setup` installs under `target/newer`.

use crate::needs;
use std::path::{Path, PathBuf};

/// A server that is newer than Debian's, with its tools.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Newer {
    /// Redis 8.8, or the binaries in the directory `REDIS8_BIN`.
    Redis,
    /// Valkey 9.1, or the binaries in the directory `VALKEY_BIN`.
    Valkey,
}

impl Newer {
    /// Returns the path of its `server` or `cli`. If that is missing, fails the test.
    #[must_use]
    #[track_caller]
    pub fn program(self, kind: &str) -> PathBuf {
        let Some(program) = self.installed(kind) else {
            let (name, variable) = self.name_and_variable();
            needs::missing(&format!("a recent {name}-{kind}, from .ci/setup or in the directory {variable}"))
        };
        program
    }

    /// Returns the path of its `server` or `cli`, if that is installed.
    #[must_use]
    pub fn installed(self, kind: &str) -> Option<PathBuf> {
        let (name, variable) = self.name_and_variable();
        Some(directory(name, variable).join(format!("{name}-{kind}"))).filter(|program| program.is_file())
    }

    const fn name_and_variable(self) -> (&'static str, &'static str) {
        match self {
            Self::Redis => ("redis", "REDIS8_BIN"),
            Self::Valkey => ("valkey", "VALKEY_BIN"),
        }
    }
}

/// Returns the directory with the programs of `name`: the value of `variable`, or where `.ci/setup` installs them.
#[must_use]
pub fn directory(name: &str, variable: &str) -> PathBuf {
    let set = |variable| std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from);
    let target =
        set("CARGO_TARGET_DIR").unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"));
    set(variable).unwrap_or_else(|| target.join("newer").join(name).join("bin"))
}
