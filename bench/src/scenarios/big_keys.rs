//! Compares `capstan keys --big` with `redis-cli --memkeys` on Redis: the duration of a scan of one shard,
//! and how much it raises the p99 of another client.

use super::steady::SteadyClient;
use super::{VALUE_BYTES, load};
use crate::commands::Keys;
use crate::engine::now;
use crate::launch::say;
use crate::page::count;
use crate::report::{Better, Row, Topic};
use crate::servers::{self, Configuration, Kind, Running};
use crate::stats::{Latency, median};
use capstan_testkit::dev;
use capstan_testkit::process::stdout_of;
use std::io;
use std::process::Command;

const TIME_BOUND: f64 = 0.2;
/// The highest acceptable p99 during a scan, as a multiple of the p99 without one.
const P99_FACTOR_BOUND: f64 = 2.0;
/// The number of GETs before each scan, from which the undisturbed p99 is taken.
const QUIET_REQUESTS: u64 = 4000;

const TIME: Topic = ("time", "Duration of a scan for large keys, in seconds");
const P99: Topic = ("p99", "Another client's p99 latency, in µs");
const FACTOR: Topic = ("factor", "Another client's p99 during a scan, as a multiple of its p99 without one");

/// The options of the `big-keys` scenario.
#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Plan {
    /// Number of keys. With 10 million, redis-cli takes minutes in each round.
    #[arg(long, default_value_t = Plan::FULL.keys, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
}

/// The tool that scans one server.
struct Scanner {
    command: Command,
    /// Finds the number of scanned keys in the tool's output.
    keys_in: fn(&str) -> Option<u64>,
}

/// The figures of one round on one server.
struct Run {
    seconds: f64,
    quiet: Latency,
    scanning: Latency,
}

impl Plan {
    pub(crate) const FULL: Self = Self { keys: 1_000_000 };

    /// Measures. `kinds` are Capstan and its peer.
    pub(crate) fn run(self, kinds: [&Kind; 2], rounds: usize) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let running = [kinds[0].start()?, kinds[1].start()?];
        let mut scanners = [Scanner::of(kinds[0], &running[0])?, Scanner::of(kinds[1], &running[1])?];
        let servers = servers::of(&running);
        servers.iter().try_for_each(|server| load(server, "key:", self.keys, VALUE_BYTES))?;
        let mut runs: [Vec<Run>; 2] = Default::default();
        for round in 1..=rounds as u64 {
            for ((server, scanner), runs) in servers.iter().zip(&mut scanners).zip(&mut runs) {
                let client = SteadyClient::connect(server, Keys::random(self.keys, round))?;
                let run = self.scan_beside(client, scanner)?;
                say(format!(
                    "round {round}: {:<8} {:.2} s | quiet {} | scanning {}",
                    server.name, run.seconds, run.quiet, run.scanning
                ));
                runs.push(run);
            }
        }
        let keys = count(self.keys);
        let row = |what: &str, unit: &'static str, figure: fn(&Run) -> f64| {
            let figures: Vec<Vec<f64>> = runs.iter().map(|runs| runs.iter().map(figure).collect()).collect();
            Row::compared(format!("{keys} keys: {what}"), unit, Better::Lower, &servers, &figures)
        };
        let time = row("time of a scan", "seconds", |run| run.seconds);
        let factor = row("factor of the p99", "times the quiet p99", |run| run.scanning.p99 / run.quiet.p99);
        let rows = vec![
            Row { bound: Some(TIME_BOUND), ..time }.captioned(TIME, format!("{keys} keys")),
            row("p99 without a scan", "us", |run| run.quiet.p99).captioned(P99, "Undisturbed"),
            row("p99 during a scan", "us", |run| run.scanning.p99)
                .captioned(P99, format!("Scan of {keys} keys")),
            Row { result: median(&factor.capstan), bound: Some(P99_FACTOR_BOUND), ..factor }
                .captioned(FACTOR, format!("{keys} keys")),
        ];
        Ok((servers::configurations(&servers)?, rows))
    }

    /// Runs the client alone, and then for as long as one scan takes.
    fn scan_beside(self, mut client: SteadyClient<'_>, scanner: &mut Scanner) -> io::Result<Run> {
        let quiet = client.run(|replies| replies >= QUIET_REQUESTS)?;
        std::thread::scope(|scope| {
            let scan = scope.spawn(|| scanner.seconds_to_scan(self.keys));
            let scanning = client.run(|_| scan.is_finished());
            let seconds = scan.join().map_err(|_| io::Error::other("the scan has panicked"))??;
            Ok(Run { seconds, quiet, scanning: scanning? })
        })
    }
}

impl Scanner {
    fn of(kind: &Kind, running: &Running) -> io::Result<Self> {
        let port = running.server.address.port();
        match kind {
            Kind::CapstanCluster { binary, meta } => {
                let cli = dev::admin(binary.clone(), port, *meta, &running.process.dir().join("dev"));
                Ok(Self { command: cli.command(&["keys", "--big", "--json"]), keys_in: keys_in_json })
            }
            Kind::CapstanEmulated { .. } => Err(io::Error::other(
                "`capstan keys` needs a meta group: run this scenario without --emulated",
            )),
            Kind::Redis { binary } => {
                let name = binary.file_name().unwrap_or_default().to_string_lossy().replace("server", "cli");
                let mut command = Command::new(binary.with_file_name(name));
                command.args(["-p", &port.to_string(), "--memkeys"]);
                Ok(Self { command, keys_in: keys_in_summary })
            }
        }
    }

    /// Runs the tool, and fails unless it has counted exactly `keys` keys.
    fn seconds_to_scan(&mut self, keys: u64) -> io::Result<f64> {
        let (name, began) = (self.command.get_program().display().to_string(), now());
        let output = stdout_of(&name, self.command.output())?;
        let seconds = (now() - began) as f64 / 1e9;
        match (self.keys_in)(&output) {
            Some(counted) if counted == keys => Ok(seconds),
            Some(counted) => Err(io::Error::other(format!("{name} counted {counted} of {keys} keys"))),
            None => Err(io::Error::other(format!("{name} printed no number of keys: {output}"))),
        }
    }
}

fn keys_in_json(output: &str) -> Option<u64> {
    serde_json::from_str::<serde_json::Value>(output).ok()?.get("keys")?.as_u64()
}

fn keys_in_summary(output: &str) -> Option<u64> {
    let (before, _) = output.split_once(" keys in the keyspace")?;
    before.rsplit(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_scanned_keys_is_the_total_of_each_tool() {
        assert_eq!(keys_in_json(r#"{"prefixes": [{"keys": 7}], "keys": 12, "missed": []}"#), Some(12));
        let summary = "[50.00%] Sampled 6 keys so far\n\n-------- summary -------\n\nSampled 12 keys in the keyspace!\n";
        assert_eq!(keys_in_summary(summary), Some(12));
        assert_eq!((keys_in_json("12 keys"), keys_in_summary("Sampled 6 keys so far")), (None, None));
    }
}
