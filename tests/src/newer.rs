//! Where the programs of Redis 8.8 and Valkey 9.1 are: `.ci/setup` installs them below `target/newer`.

use std::path::{Path, PathBuf};

/// A server that is newer than Debian's, with its tools.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Newer {
    /// Redis 8.8, or what the directory `REDIS8_BIN` holds.
    Redis,
    /// Valkey 9.1, or what the directory `VALKEY_BIN` holds.
    Valkey,
}

impl Newer {
    /// Its `server` or `cli`. If that is missing, prints why the test is skipped.
    #[must_use]
    #[allow(clippy::print_stdout)] // the test runner counts these lines
    pub fn program(self, kind: &str) -> Option<PathBuf> {
        let (name, variable) = match self {
            Self::Redis => ("redis", "REDIS8_BIN"),
            Self::Valkey => ("valkey", "VALKEY_BIN"),
        };
        let set = |variable| std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from);
        let target = set("CARGO_TARGET_DIR")
            .unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"));
        let directory = set(variable).unwrap_or_else(|| target.join("newer").join(name).join("bin"));
        let program = directory.join(format!("{name}-{kind}"));
        if !program.is_file() {
            println!(
                "SKIPPED: {} is missing: run .ci/setup with micromamba, or set {variable}",
                program.display()
            );
        }
        program.is_file().then_some(program)
    }
}
