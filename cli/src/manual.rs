//! Generates shell completions and man pages from the clap definitions.

use crate::args;
use crate::output::{self, Ended};
use clap_complete::Shell;
use std::path::Path;

/// Writes the completion for a shell to standard output.
pub(crate) fn completion(shell: Shell) -> Ended {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut args::command(), "capstan", &mut script);
    let written = output::text(&String::from_utf8_lossy(&script));
    written.err().unwrap_or(Ended::Success)
}

/// Writes `capstan.1`, and `capstan-SUBCOMMAND.1` for each subcommand at any depth.
pub(crate) fn pages(dir: &Path) -> Ended {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(args::command(), dir));

    match written {
        Ok(()) => Ended::Success,
        Err(why) => Ended::refused(format!("{}: {why}", dir.display())),
    }
}
