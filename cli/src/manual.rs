//! The command line for shells and for `man`, from the same definitions that read it.

use crate::args;
use crate::output::{self, Ended};
use capstan_proto::level::Level;
use clap_complete::Shell;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

#[derive(clap::Args)]
pub(crate) struct CompletionArgs {
    /// Which shell
    pub(crate) shell: Shell,
}

#[derive(clap::Args)]
pub(crate) struct ManArgs {
    /// The directory; created if it does not exist
    pub(crate) dir: PathBuf,
}

/// What `--version` prints after the program's name. Scripts read the first line, so it has the version alone.
pub(crate) fn long_version() -> &'static str {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| format!("{}\nfeature level {}", env!("CARGO_PKG_VERSION"), Level::NEWEST));
    &TEXT
}

/// Writes the completion for a shell to standard output.
pub(crate) fn completion(shell: Shell) -> Ended {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut args::command(), "capstan", &mut script);
    let written = output::text(&String::from_utf8_lossy(&script));
    written.err().unwrap_or(Ended::Well)
}

/// Writes `capstan.1`, and `capstan-SUBCOMMAND.1` for each subcommand at any depth.
pub(crate) fn pages(dir: &Path) -> Ended {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(args::command(), dir));

    match written {
        Ok(()) => Ended::Well,
        Err(why) => Ended::refused(format!("{}: {why}", dir.display())),
    }
}
