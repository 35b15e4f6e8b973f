//! Runs `capstan` subcommands against a meta group, each as a separate process.

use crate::deadline::OutputInTime;
use crate::process::stdout_of;
use serde_json::Value;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

/// What a subcommand needs to reach a meta group.
#[derive(Debug, Clone)]
pub struct Admin {
    /// Path of the `capstan` binary.
    pub binary: PathBuf,
    /// The meta servers, as `--meta` takes them.
    pub meta: String,
    /// The file with the cluster secret, if there is one.
    pub secret: Option<PathBuf>,
}

impl Admin {
    /// Returns the command for a subcommand, without starting it.
    #[must_use]
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(args).args(["--meta", &self.meta]).stdin(Stdio::null());
        if let Some(secret) = &self.secret {
            command.arg("--secret-file").arg(secret);
        }
        command
    }

    /// Runs a subcommand.
    #[must_use]
    pub fn output(&self, args: &[&str]) -> Output {
        self.command(args).output_in_time().expect("capstan runs")
    }

    /// Runs a subcommand, and returns its result as [`run`] does.
    #[must_use]
    pub fn run(&self, args: &[&str]) -> (i32, String, String) {
        run(&mut self.command(args))
    }

    /// Runs a subcommand, and returns its standard output. A failure carries what it printed.
    pub fn try_run(&self, args: &[&str]) -> io::Result<String> {
        stdout_of(format!("capstan {}", args.join(" ")), self.command(args).output_in_time())
    }

    /// Runs a subcommand with `--json` and returns its output. The test fails unless it succeeds.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        let (code, out, err) = self.run(&[args, &["--json"]].concat());
        assert_eq!(code, 0, "{args:?}: {out}{err}");
        serde_json::from_str(&out).unwrap_or_else(|why| panic!("{args:?}: {why}: {out}"))
    }
}

/// Runs a command, and returns its exit code (-1 after a signal), its standard output and its standard error.
pub fn run(command: &mut Command) -> (i32, String, String) {
    let output = command.output_in_time().expect("the program runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
}
