//! Resident bytes per key for real records: those of Debian's package index, stored as applications store theirs.
//!
//! Each record is stored once, so nothing repeats that does not repeat in the data.

use super::Plan;
use super::elements::exchange;
use crate::report::{Row, Topic};
use crate::servers::Server;
use capstan_jepsen::resp::encode_command;
use std::io;
use std::process::Command;

const TOPIC: Topic = ("records", "Resident bytes per record of Debian's package index");
const SHORT_FIELDS: [&str; 8] =
    ["package", "version", "installed-size", "architecture", "section", "priority", "size", "multi-arch"];
/// The number of commands in one pipeline.
const PIPELINE_LEN: usize = 200;

/// The fields of a package, with their names in lower case.
type Record = Vec<(String, String)>;

/// A way to store a record.
struct Shape {
    label: &'static str,
    /// The highest acceptable ratio to the better peer.
    bound: f64,
    command: &'static str,
    /// Returns the arguments after the key.
    arguments: fn(&Record) -> Vec<String>,
}

const SHAPES: [Shape; 5] = [
    Shape {
        label: "Hashes of up to eight short fields",
        bound: 0.9,
        command: "HSET",
        arguments: |record| flat(record.iter().filter(|(name, _)| SHORT_FIELDS.contains(&name.as_str()))),
    },
    Shape {
        label: "Hashes of all fields",
        bound: 0.7,
        command: "HSET",
        arguments: |record| flat(record.iter()),
    },
    Shape {
        label: "JSON text in strings, with an expiry",
        bound: 1.0,
        command: "SET",
        arguments: |record| vec![json(record), "EX".into(), "86400".into()],
    },
    Shape {
        label: "Counters",
        bound: 1.0,
        command: "INCRBY",
        arguments: |record| vec![field(record, "size").unwrap_or("0").into()],
    },
    Shape { label: "Sets of dependencies", bound: 0.95, command: "SADD", arguments: dependencies },
];

fn field<'r>(record: &'r Record, name: &str) -> Option<&'r str> {
    record.iter().find(|(there, _)| there == name).map(|(_, value)| value.as_str())
}

fn flat<'r>(fields: impl Iterator<Item = &'r (String, String)>) -> Vec<String> {
    fields.flat_map(|(name, value)| [name.clone(), value.clone()]).collect()
}

fn json(record: &Record) -> String {
    serde_json::Value::from_iter(record.iter().cloned()).to_string()
}

/// Returns the package's name, and the names of the packages on which it depends.
fn dependencies(record: &Record) -> Vec<String> {
    let needed = field(record, "depends").into_iter().flat_map(|all| all.split(", "));
    let names = field(record, "package").into_iter().chain(needed.filter_map(|it| it.split(' ').next()));
    names.map(str::to_owned).collect()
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

impl Shape {
    fn fill(&self, server: &Server, records: &[Record]) -> io::Result<()> {
        let (mut admin, mut numbers) = (server.admin()?, 0..);
        records.chunks(PIPELINE_LEN).try_for_each(|chunk| {
            let mut pipeline = Vec::new();
            for (record, number) in chunk.iter().zip(&mut numbers) {
                let head = vec![self.command.to_owned(), format!("package:{number}")];
                encode_command(&[head, (self.arguments)(record)].concat(), &mut pipeline);
            }
            exchange(&mut admin, &pipeline, chunk.len())
        })
    }
}

/// Measures each shape, if the options ask for that.
pub(super) fn run(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    if !plan.options.debian_packages {
        return Ok(Vec::new());
    }
    let (records, mut rows) = (read_index()?, Vec::new());
    for shape in &SHAPES {
        let names = [(format!("records: {}", shape.label), shape.label.to_owned())];
        let measure = |servers: &[&Server]| {
            Ok([plan.growth(servers, records.len() as u64, |server| shape.fill(server, &records))?])
        };
        let unit = "resident bytes per record";
        rows.extend(plan.rows(names, TOPIC, unit, Some(shape.bound), || plan.standalone(), measure)?);
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_split_into_records_with_continued_lines() {
        let records = parse("Package: a\nDepends: b (>= 1),\n c | d\n\nPackage: b\n\n");
        assert_eq!(records.iter().map(dependencies).collect::<Vec<_>>(), [vec!["a", "b", "c"], vec!["b"]]);
        assert_eq!(json(&records[1]), r#"{"package":"b"}"#);
    }
}
