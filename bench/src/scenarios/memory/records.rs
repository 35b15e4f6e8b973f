//! Resident bytes per key for real records: those of Debian's package index, stored as applications store theirs.
//!
//! Each record is stored once, so nothing repeats that does not repeat in the data.

use super::Plan;
use super::elements::exchange;
use crate::proc::Cpu;
use crate::report::{Row, Topic};
use crate::servers::{Running, Server};
use capstan_jepsen::resp::encode_command;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::process::Command;

const TOPIC: Topic = ("records", "Resident bytes per record of Debian's package index");
const CPU_TOPIC: Topic =
    ("records-cpu", "Server CPU per command on a record as JSON text, without a pipeline, in µs");
/// The measurement waits this many times as long as usual for a stable resident size, which also stands still for a
/// while during the conversion of keys to a new dictionary.
const PATIENCE_FACTOR: u32 = 3;
const CONNECTIONS: usize = 50;
const SHORT_FIELDS: [&str; 8] =
    ["package", "version", "installed-size", "architecture", "section", "priority", "size", "multi-arch"];
/// The number of commands in one pipeline.
const PIPELINE_LEN: usize = 200;

/// The fields of a package, with their names in lower case.
type Record = Vec<(String, String)>;

/// A way to store a record.
struct Shape {
    label: &'static str,
    /// The highest acceptable ratios to the better peer, by default and with compression.
    bounds: [f64; 2],
    command: &'static str,
    /// Returns the arguments after the key.
    arguments: fn(&Record) -> Vec<Vec<u8>>,
}

const JSON_TEXT: Shape = Shape {
    label: "JSON text in strings, with an expiry",
    bounds: [1.0, 0.4],
    command: "SET",
    arguments: |record| with_expiry(json(record).into()),
};

const SHAPES: [Shape; 6] = [
    Shape {
        label: "Hashes of up to eight short fields",
        bounds: [0.9, 0.6],
        command: "HSET",
        arguments: |record| flat(record.iter().filter(|(name, _)| SHORT_FIELDS.contains(&name.as_str()))),
    },
    Shape {
        label: "Hashes of all fields",
        bounds: [0.7, 0.35],
        command: "HSET",
        arguments: |record| flat(record.iter()),
    },
    JSON_TEXT,
    Shape {
        label: "Random bytes of the same lengths",
        bounds: [1.02, 1.05],
        command: "SET",
        arguments: |record| with_expiry(random_bytes(&json(record))),
    },
    Shape {
        label: "Counters",
        bounds: [1.0, 1.1],
        command: "INCRBY",
        arguments: |record| vec![field(record, "size").unwrap_or("0").into()],
    },
    Shape { label: "Sets of dependencies", bounds: [0.95, 0.95], command: "SADD", arguments: dependencies },
];

fn with_expiry(value: Vec<u8>) -> Vec<Vec<u8>> {
    vec![value, "EX".into(), "86400".into()]
}

/// Returns as many bytes as `text` has, which it determines.
fn random_bytes(text: &str) -> Vec<u8> {
    let mut random = SmallRng::seed_from_u64(BuildHasherDefault::<DefaultHasher>::new().hash_one(text));
    text.bytes().map(|_| random.random()).collect()
}

fn field<'r>(record: &'r Record, name: &str) -> Option<&'r str> {
    record.iter().find(|(there, _)| there == name).map(|(_, value)| value.as_str())
}

fn flat<'r>(fields: impl Iterator<Item = &'r (String, String)>) -> Vec<Vec<u8>> {
    fields.flat_map(|(name, value)| [name.clone().into(), value.clone().into()]).collect()
}

fn json(record: &Record) -> String {
    serde_json::Value::from_iter(record.iter().cloned()).to_string()
}

/// Returns the package's name, and the names of the packages on which it depends.
fn dependencies(record: &Record) -> Vec<Vec<u8>> {
    let needed = field(record, "depends").into_iter().flat_map(|all| all.split(", "));
    let names = field(record, "package").into_iter().chain(needed.filter_map(|it| it.split(' ').next()));
    names.map(Vec::from).collect()
}

/// Parses paragraphs of `Name: value` lines. A line that begins with a space continues the one before.
fn parse(index: &str) -> Vec<Record> {
    let fields = |paragraph: &str| {
        let named = paragraph.lines().filter_map(|line| line.split_once(": "));
        Record::from_iter(named.map(|(name, value)| (name.to_lowercase(), value.to_owned())))
    };
    index.replace("\n ", " ").split("\n\n").map(fields).filter(|record| !record.is_empty()).collect()
}

fn read_index() -> io::Result<Vec<Record>> {
    let printed = Command::new("apt-cache").arg("dumpavail").output().map(|output| output.stdout);
    let records = parse(&String::from_utf8_lossy(&printed.unwrap_or_default()));
    if records.is_empty() {
        return Err(io::Error::other(
            "`apt-cache dumpavail` lists no package: run `apt-get update` on Debian",
        ));
    }
    Ok(records)
}

fn key(number: usize) -> Vec<u8> {
    format!("package:{number}").into()
}

fn encoded(words: &[Vec<u8>]) -> Vec<u8> {
    let mut command = Vec::new();
    encode_command(words, &mut command);
    command
}

impl Shape {
    fn writes(&self, records: &[Record]) -> Vec<Vec<u8>> {
        let write = |(number, record)| {
            encoded(&[vec![self.command.into(), key(number)], (self.arguments)(record)].concat())
        };
        records.iter().enumerate().map(write).collect()
    }
}

fn send_in_pipelines(server: &Server, commands: &[Vec<u8>]) -> io::Result<()> {
    let mut admin = server.admin()?;
    commands.chunks(PIPELINE_LEN).try_for_each(|chunk| exchange(&mut admin, &chunk.concat(), chunk.len()))
}

/// Returns the server's CPU time for each of `commands` in microseconds. No connection has more than one under way.
fn cpu_per_command(server: &Server, commands: &[Vec<u8>]) -> io::Result<f64> {
    let mut connections = (0..CONNECTIONS).map(|_| server.admin()).collect::<io::Result<Vec<_>>>()?;
    let before = Cpu::of(server.pid)?;
    for round in commands.chunks(CONNECTIONS) {
        connections.iter_mut().zip(round).try_for_each(|(admin, command)| exchange(admin, command, 0))?;
        connections.iter_mut().take(round.len()).try_for_each(|admin| exchange(admin, &[], 1))?;
    }
    Ok(Cpu::of(server.pid)?.since(&before) as f64 / 1000.0 / commands.len() as f64)
}

fn start(plan: &Plan<'_>, is_compressed: bool) -> io::Result<Vec<Running>> {
    let running = plan.standalone()?;
    for capstan in running.iter().filter(|running| is_compressed && running.server.name == "capstan") {
        capstan.server.admin()?.ok(&["CONFIG", "SET", "value-compression", "yes"])?;
    }
    Ok(running)
}

fn names(label: &str, is_compressed: bool) -> [(String, String); 1] {
    let label = if is_compressed { format!("{label}, compressed") } else { label.to_owned() };
    [(format!("records: {label}"), label)]
}

/// Measures each shape, if the options ask for that.
pub(super) fn run(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    if !plan.options.debian_packages {
        return Ok(Vec::new());
    }
    let (records, mut rows) = (read_index()?, Vec::new());
    let plan = &Plan { stable_polls: plan.stable_polls * PATIENCE_FACTOR, ..*plan };
    for shape in &SHAPES {
        let writes = shape.writes(&records);
        let measure = |servers: &[&Server]| {
            Ok([plan.growth(servers, records.len() as u64, |server| send_in_pipelines(server, &writes))?])
        };
        for (is_compressed, bound) in [false, true].into_iter().zip(shape.bounds) {
            let (names, unit) = (names(shape.label, is_compressed), "resident bytes per record");
            rows.extend(plan.rows(
                names,
                TOPIC,
                unit,
                Some(bound),
                || start(plan, is_compressed),
                measure,
            )?);
        }
    }
    rows.extend(measure_cpu(plan, &records)?);
    Ok(rows)
}

/// Measures GET and SET of the JSON text, in a random order of keys.
fn measure_cpu(plan: &Plan<'_>, records: &[Record]) -> io::Result<Vec<Row>> {
    let (writes, mut rows) = (JSON_TEXT.writes(records), Vec::new());
    let reads = Vec::from_iter((0..records.len()).map(|number| encoded(&["GET".into(), key(number)])));
    for (label, mut commands, compressed_bound) in
        [("CPU of GET", reads, 1.2), ("CPU of SET", writes.clone(), 1.5)]
    {
        commands.shuffle(&mut SmallRng::seed_from_u64(1));
        let measure = |servers: &[&Server]| {
            servers.iter().try_for_each(|server| send_in_pipelines(server, &writes))?;
            plan.at_rest(servers)?;
            Ok([servers
                .iter()
                .map(|server| cpu_per_command(server, &commands))
                .collect::<io::Result<_>>()?])
        };
        for (is_compressed, bound) in [(false, None), (true, Some(compressed_bound))] {
            let names = names(label, is_compressed);
            rows.extend(plan.rows(
                names,
                CPU_TOPIC,
                "µs of CPU",
                bound,
                || start(plan, is_compressed),
                measure,
            )?);
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_split_into_records_with_continued_lines() {
        let records = parse("Package: a\nDepends: b (>= 1),\n c | d\n\nPackage: b\n\n");
        assert_eq!(
            records.iter().map(dependencies).collect::<Vec<_>>(),
            [vec![b"a", b"b", b"c"], vec![b"b"]]
        );
        assert_eq!(json(&records[1]), r#"{"package":"b"}"#);
    }
}
