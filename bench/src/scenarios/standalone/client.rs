//! Runs `redis-benchmark` against a server, and reads the rates that it prints.

use crate::proc::Cpu;
use crate::servers::{Kind, Server};
use capstan_testkit::newer::Newer;
use capstan_testkit::process::on_path;
use std::io;
use std::path::PathBuf;
use std::process::Command;

/// The `redis-benchmark` program.
pub(crate) struct Client(PathBuf);

/// The result of one invocation.
pub(super) struct Outcome {
    /// The name and the requests per second of each test. Never empty.
    pub(super) rates: Vec<(String, f64)>,
    /// The CPU time that the server used meanwhile, in microseconds.
    pub(super) cpu_us: f64,
}

impl Client {
    /// Finds the program beside the server `redis`, else that of Redis 8.8, else the one on the PATH.
    pub(crate) fn find(redis: &Kind) -> io::Result<Self> {
        let beside = match redis {
            Kind::Redis { binary } => Some(binary.with_file_name("redis-benchmark")),
            Kind::CapstanCluster { .. } | Kind::CapstanEmulated { .. } => None,
        };
        let program = beside
            .filter(|program| program.is_file())
            .or_else(|| Newer::Redis.installed("benchmark"))
            .or_else(|| on_path("redis-benchmark"));
        program.map(Self).ok_or_else(|| io::Error::other("redis-benchmark is not installed: run .ci/setup"))
    }

    /// Runs it with `arguments`. It fails at the first error reply.
    pub(super) fn run(&self, server: &Server, arguments: &str) -> io::Result<Outcome> {
        let mut command = Command::new(&self.0);
        let port = server.address.port().to_string();
        command.args(["-p", &port, "--csv"]).args(arguments.split_ascii_whitespace());
        let before = Cpu::of(server.pid)?;
        let output = command.output()?;
        let cpu_us = Cpu::of(server.pid)?.since(&before) as f64 / 1e3;
        let rates = rates(&String::from_utf8_lossy(&output.stdout));
        if output.status.success() && !rates.is_empty() {
            return Ok(Outcome { rates, cpu_us });
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        Err(io::Error::other(format!(
            "`{} {arguments}` measured nothing on {} ({}): {errors}",
            self.0.display(),
            server.name,
            output.status
        )))
    }
}

/// Parses the output of `--csv`, skipping its header and any warnings.
fn rates(csv: &str) -> Vec<(String, f64)> {
    let rate = |line: &str| {
        let mut fields = line.strip_prefix('"')?.strip_suffix('"')?.split("\",\"");
        Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
    };
    csv.lines().filter_map(rate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_read_without_the_header_and_warnings() {
        let csv = "WARNING: no CONFIG\n\"test\",\"rps\",\"avg\"\n\"MSET (10 keys)\",\"51.50\",\"0.4\"\n";
        assert_eq!(rates(csv), [("MSET (10 keys)".to_owned(), 51.5)]);
    }
}
