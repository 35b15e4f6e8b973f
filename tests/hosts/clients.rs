//! Real clients that run while a host dies. `tests/hosts/run` installs them, and names their directory in
//! `CAPSTAN_HOST_CLIENTS`; without that variable there are none.
//!
//! Each client makes one cluster connection, and then repeats a round: it writes 30 keys of its own, and
//! reads `key:0` to `key:29` from replicas. It prints a line for each round: `ok`, `error ...`, or
//! `wrong ...` if it read a wrong value.

use crate::site::{HOSTS, eventually, output, redis_cli};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Each client's name as CLIENT LIST shows it, and its command line in the clients' directory.
const ALL: [(&str, &str); 4] = [
    ("redis-py", "venv/bin/python redis-py/rounds.py"),
    ("node-redis", "node node-redis/rounds.mjs"),
    ("go-redis", "go-redis/rounds"),
    ("Lettuce", "java -XX:TieredStopAtLevel=1 -cp lettuce/target/classes:lettuce/target/dependency/* Rounds"),
];
/// A client counts as served after this many consecutive rounds without an error.
const GOOD_ROUNDS: usize = 3;

pub(crate) struct Clients(Vec<(&'static str, Child)>);

fn file_of(name: &str, stream: &str) -> PathBuf {
    Path::new("/run").join(format!("{name}.{stream}"))
}

fn rounds_of(name: &str) -> Vec<String> {
    std::fs::read_to_string(file_of(name, "out")).expect("its output").lines().map(str::to_owned).collect()
}

impl Clients {
    pub(crate) fn start() -> Self {
        let Some(dir) = std::env::var_os("CAPSTAN_HOST_CLIENTS") else { return Self(Vec::new()) };
        let start = |(name, line): (&'static str, &str)| {
            let [out, err] = ["out", "err"].map(|stream| File::create(file_of(name, stream)).expect("room"));
            let mut command = Command::new("env");
            command.args(line.split(' ')).args(HOSTS).current_dir(&dir).stdin(Stdio::null());
            (name, command.stdout(out).stderr(err).spawn().expect("it starts"))
        };
        Self(ALL.into_iter().map(start).collect())
    }

    /// Waits until every client is served in rounds that begin after this call. None may ever have read a
    /// wrong value.
    #[track_caller]
    pub(crate) fn await_service(&self) {
        let under_way: Vec<usize> = self.0.iter().map(|(name, _)| rounds_of(name).len() + 1).collect();
        for ((name, _), old) in self.0.iter().zip(under_way) {
            eventually(&format!("{name} is served"), || {
                let rounds = rounds_of(name);
                assert!(!rounds.iter().any(|line| line.starts_with("wrong")), "{name}: {rounds:?}");
                let new = rounds.get(old..).unwrap_or_default();
                let is_served = new.windows(GOOD_ROUNDS).any(|lines| lines.iter().all(|line| line == "ok"));
                is_served.then_some(()).ok_or_else(|| new[new.len().saturating_sub(10)..].join("\n"))
            });
        }
    }

    /// Waits until every client is seen reading from the replica on the host that is going to die.
    #[track_caller]
    pub(crate) fn await_reads_from_replicas(&self) {
        let ask = |port: u16, line: &str| redis_cli(&format!("-h one -p {port} {line}"));
        let is_replica = |port: &u16| ask(*port, "ROLE").is_ok_and(|role| role.starts_with("slave"));
        let port = [7000, 7001].into_iter().find(is_replica).expect("a replica");
        for (name, _) in &self.0 {
            eventually(&format!("{name} reads from a replica"), || {
                let list = ask(port, "CLIENT LIST")?;
                let reads =
                    |line: &str| line.contains(&format!("lib-name={name}")) && line.contains("cmd=get");
                list.lines().any(reads).then_some(()).ok_or(list)
            });
        }
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        for (name, child) in &mut self.0 {
            let _ = child.kill().and_then(|()| child.wait());
            if std::thread::panicking() {
                let said = output(Command::new("tail").arg("-v").arg(file_of(name, "err")));
                eprintln!("{}", said.unwrap_or_else(|said| said));
            }
        }
    }
}
