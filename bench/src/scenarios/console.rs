//! The cost of an open console: the primary's CPU per SET in a cluster whose overview is open, compared with
//! a cluster whose console has never been used (Capstan only).

use super::{CONNECTIONS, VALUE_BYTES};
use crate::admin::Admin;
use crate::commands::{Commands, Keys};
use crate::engine::Engine;
use crate::proc::Cpu;
use crate::report::{Row, short};
use crate::servers::READY_TIMEOUT;
use crate::stats::paired_ratio;
use capstan_testkit::dev::{DevCluster, Shape};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc;

const KEYS: u64 = 200_000;
const PIPELINE: usize = 16;
/// The turns of each cluster in one round, and the SETs of one turn.
const TURNS: usize = 30;
const WRITES: f64 = 100_000.0;
/// The highest acceptable ratio of the CPU per SET with an open console to that without.
const BOUND: f64 = 1.02;
/// The most updates that wait to be looked at.
const UPDATES_MAX: usize = 4096;

/// The stream of updates that a browser gets for the overview. It is read until it is dropped.
pub(crate) struct OpenPage {
    socket: TcpStream,
    /// The index of the cluster state in each update that shows one.
    versions: mpsc::Receiver<u64>,
}

impl OpenPage {
    pub(crate) fn open(console: SocketAddr, token: Option<&str>) -> io::Result<Self> {
        let mut socket = TcpStream::connect(console)?;
        let login = token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();
        // HTTP/1.0 has no chunks, which could split a line.
        socket.write_all(
            format!("GET /updates?page=/ HTTP/1.0\r\nHost: {console}\r\n{login}\r\n").as_bytes(),
        )?;
        let (lines, (sender, versions)) =
            (BufReader::new(socket.try_clone()?).lines(), mpsc::sync_channel(UPDATES_MAX));
        let version = |line: String| line.split_once("data-version=\\\"")?.1.split('\\').next()?.parse().ok();
        std::thread::spawn(move || {
            lines.map_while(Result::ok).filter_map(version).for_each(|index| _ = sender.try_send(index))
        });
        Ok(Self { socket, versions })
    }

    /// Waits until the page shows the cluster state with this index, or a later one.
    pub(crate) fn until_version(&self, index: u64) -> io::Result<()> {
        let failed = |why| io::Error::other(format!("the console has not shown version {index}: {why}"));
        while self.versions.recv_timeout(READY_TIMEOUT).map_err(failed)? < index {}
        Ok(())
    }
}

impl Drop for OpenPage {
    fn drop(&mut self) {
        // This ends the thread. It fails only if the console has closed the connection.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

pub(crate) fn run(binary: &Path, rounds: usize, scale: f64, say: fn(String)) -> io::Result<Vec<Row>> {
    let writes = ((WRITES * scale) as u64).max(20_000);
    let (mut with_console, mut without) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let [open, closed] = compare(binary, writes, round % 2)?;
        say(format!(
            "round {}: {} us with the console open, {} without",
            round + 1,
            short(open),
            short(closed)
        ));
        with_console.push(open);
        without.push(closed);
    }
    let row = Row {
        name: "SET, console open".to_owned(),
        unit: "us of CPU",
        result: paired_ratio(&with_console, &without),
        bound: Some(BOUND),
        capstan: with_console,
        redis: without,
        notes: vec!["the figures labelled redis are those of Capstan without an open console".to_owned()],
        ..Row::default()
    };
    Ok(vec![row.unlisted()])
}

/// Starts two clusters, and opens the console of the one at index `watched`. Returns the microseconds per SET
/// with and without the console. The clusters take short turns, so that a drift of the machine's speed
/// favours neither.
fn compare(binary: &Path, writes: u64, watched: usize) -> io::Result<[f64; 2]> {
    let start =
        || DevCluster::start_program(binary.to_owned(), Shape { shards: 1, replicas: 1, meta: 3 }, &[]);
    let mut clusters = [start()?, start()?];
    clusters.rotate_left(watched);
    let (console, token) = clusters[0].console()?;
    let page = OpenPage::open(console, Some(&token))?;
    page.until_version(0)?;
    for cluster in &clusters {
        micros_per_set(cluster.nodes()[0], 4 * KEYS, 0)?;
    }
    let mut means = [0.0; 2];
    for turn in 0..TURNS {
        for side in [turn % 2, 1 - turn % 2] {
            means[side] += micros_per_set(clusters[side].nodes()[0], writes, turn as u64)? / TURNS as f64;
        }
    }
    Ok(means)
}

fn micros_per_set(primary: SocketAddr, writes: u64, seed: u64) -> io::Result<f64> {
    let (pid, mut engine) = (Admin::connect(primary)?.pid()?, Engine::connect(primary, CONNECTIONS)?);
    let mut commands = Commands::like("SET <key> <value>", Keys::random(KEYS, seed), VALUE_BYTES);
    let before = Cpu::of(pid)?;
    let tally = engine.closed(&mut commands, PIPELINE, writes)?.tally;
    if tally.statuses != writes {
        return Err(io::Error::other(format!("{primary} answered {writes} writes with {tally:?}")));
    }
    Ok(Cpu::of(pid)?.since(&before) as f64 / 1e3 / writes as f64)
}
