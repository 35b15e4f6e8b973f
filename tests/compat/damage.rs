//! Damages every kind of file in every way, and checks that each start ends as the table in
//! docs/troubleshoot/data.md specifies (I11).

use crate::starts::{LIMIT, LOGGED, ask, copy, until_shown};
use capstan_tests::deadline::OutputInTime;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::process::utility;
use capstan_tests::process::{Server, capstan_binary, capstan_node_in, wait_until};
use capstan_tests::wire::encode;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

const HEADING: &str = "| file | tail cut | a byte flipped | a page of zeros | deleted |";
const DAMAGES: [Damage; 4] = [Damage::Cut, Damage::Flipped, Damage::Zeros, Damage::Deleted];
/// The ranges of one list's elements that are in a checkpoint, and in the WALs of two incarnations.
const PARTS: [Range<usize>; 3] = [0..31, 31..62, 62..94];
/// The contents of an `adoption` file that names an unreachable meta group.
const ADOPTION: &[u8] = b"\x01a fresh group id\x0b127.0.0.1:1\x0b127.0.0.1:1\xbe\x0a\xbb\x67";

#[derive(Debug, Clone, Copy)]
enum Damage {
    Cut,
    Flipped,
    Zeros,
    Deleted,
}

impl Damage {
    /// In the middle of what the file says. One that is empty is given a byte for that.
    fn done_to(self, path: &Path) {
        let mut bytes = std::fs::read(path).expect("the file");
        bytes.resize(bytes.len().max(1), 1);
        let middle = bytes.iter().rposition(|byte| *byte != 0).expect("content") / 2;
        match self {
            Self::Cut => bytes.truncate(middle),
            Self::Flipped => bytes[middle] ^= 0x10,
            Self::Zeros => bytes.iter_mut().skip(middle / 4096 * 4096).take(4096).for_each(|byte| *byte = 0),
            Self::Deleted => return std::fs::remove_file(path).expect("removed"),
        }
        std::fs::write(path, bytes).expect("written");
    }
}

fn element(number: usize) -> String {
    format!("{number:0500}")
}

fn names(dir: &Path, beginning: &str) -> BTreeSet<String> {
    let all = std::fs::read_dir(dir).expect("a directory");
    let all = all.map(|it| it.expect("a file").file_name().into_string().expect("a name"));
    all.filter(|it| it.starts_with(beginning)).collect()
}

/// Stores the same list in three forms: a node's own files, a dump, and an append-only directory.
fn prepare(top: &Path) {
    let (own, appended) = (top.join("own"), top.join("appended/appendonlydir"));
    let push = |node: &Server, part: usize| {
        PARTS[part].clone().for_each(|n| drop(ask(node.address(), &format!("RPUSH list {}", element(n)))))
    };
    let save = |node: &Server, to: PathBuf| {
        assert_eq!(ask(node.address(), "SAVE"), "+OK");
        std::fs::create_dir_all(to.parent().expect("a directory")).expect("made");
        std::fs::rename(own.join("dump.rdb"), to).expect("moved");
    };
    let end = |mut node: Server| assert!(ask(node.address(), "SHUTDOWN").is_empty() && node.ends_well());
    let node = capstan_node_in(&own, &LOGGED).expect("it starts");
    push(&node, 0);
    save(&node, appended.join("a.1.base.rdb"));
    until_shown(node.address(), &["aof_rewrites:1"]);
    ask(node.address(), "BGREWRITEAOF");
    until_shown(node.address(), &["aof_rewrites:2"]);
    push(&node, 1);
    end(node);
    let node = capstan_node_in(&own, &LOGGED).expect("it starts");
    push(&node, 2);
    save(&node, top.join("dump/dump.rdb"));
    end(node);
    // What only a node of a cluster writes.
    let segment = names(&own.join("data"), "log-").pop_first().expect("a segment");
    copy(&own.join("data").join(&segment), &own.join(format!("data/kept-1-{segment}")));
    std::fs::write(own.join(format!("data/stream-{}-{:040}", &segment[4..20], 1)), "").expect("written");
    std::fs::write(own.join("adoption"), ADOPTION).expect("written");
    let later: Vec<u8> =
        (PARTS[1].start..PARTS[2].end).flat_map(|n| encode(&["RPUSH", "list", &element(n)])).collect();
    std::fs::write(appended.join("a.1.incr.aof"), later).expect("written");
    std::fs::write(
        appended.join("a.manifest"),
        "file a.1.base.rdb seq 1 type b\nfile a.1.incr.aof seq 1 type i\n",
    )
    .expect("written");
}

/// Locates the file that a row of the table describes. Returns which of the three forms has it, its
/// subdirectory, the prefix of its name, and the number of newer files with that prefix.
fn place(row: &str) -> (&'static str, &'static str, &'static str, usize) {
    match row {
        "`identity`" => ("own", "", "identity", 0),
        "`manifest`" => ("own", "data", "manifest", 0),
        "`synced`" => ("own", "data", "synced", 0),
        "`checkpoint-…`" => ("own", "data", "checkpoint-", 0),
        "`log-…`, the newest" => ("own", "data", "log-", 0),
        "`log-…`, an older one" => ("own", "data", "log-", 1),
        "`log-…` from before the checkpoint" => ("own", "data", "log-", 2),
        "`reached`" => ("own", "", "reached", 0),
        "`kept-…`" => ("own", "data", "kept-", 0),
        "`stream-…`" => ("own", "data", "stream-", 0),
        "a dump" => ("dump", "", "dump.rdb", 0),
        "Redis' manifest" => ("appended", "appendonlydir", "a.manifest", 0),
        "Redis' base" => ("appended", "appendonlydir", "a.1.base", 0),
        "Redis' last file of commands" => ("appended", "appendonlydir", "a.1.incr", 0),
        other => panic!("nothing is tried for {other}"),
    }
}

fn data_of(node: &Server) -> &'static str {
    let reply = ask(node.address(), "LRANGE list 0 -1");
    let found: Vec<&str> = reply.lines().skip(2).step_by(2).collect();
    match found.len() {
        _ if found.iter().enumerate().any(|(n, there)| *there != element(n)) => "unnoticed",
        0 => "empty",
        len if len == PARTS[2].end => "all",
        _ => "shorter",
    }
}

/// How a start ends, in the words of the table.
fn outcome(top: &Path, row: &str, damage: Damage) -> String {
    let (scratch, (which, within, name, newer)) = (tempfile::tempdir().expect("a directory"), place(row));
    let (dir, before) = (scratch.path().join("node"), scratch.path().join("before"));
    copy(&top.join(which), &dir);
    let names = names(&dir.join(within), name);
    let name = names.iter().rev().nth(newer).expect(row);
    damage.done_to(&dir.join(within).join(name));
    copy(&dir, &before);
    let inspected = Command::new(capstan_binary().expect("built"))
        .arg("inspect")
        .arg(&dir)
        .output_in_time()
        .expect("it runs");
    let started = capstan_node_in(&dir, &LOGGED);
    assert_eq!(inspected.status.code() == Some(1), started.is_err(), "{row}, {damage:?}: {inspected:?}");
    let why = match started {
        Ok(node) => return data_of(&node).to_owned(),
        Err(why) => why.to_string(),
    };
    for said in [&why, &*String::from_utf8_lossy(&inspected.stdout)] {
        assert!(said.contains(name) || said.contains("needs one manifest"), "{row}, {damage:?}: {said}");
    }
    let compared =
        utility("diff").args(["-r", "-x", "lock", "-x", "identity"]).args([&dir, &before]).status();
    assert!(
        compared.expect("diff runs").success(),
        "{row}, {damage:?}: a start that is refused changes nothing"
    );
    let consented = capstan_node_in(&dir, &[LOGGED, ["--recover", "truncate-tail"]].concat());
    assert_eq!(consented.is_ok(), why.contains("truncate-tail"), "{row}, {damage:?}: {why}");
    let Ok(kept) = consented.map(|node| data_of(&node)) else { return "refused".to_owned() };
    assert_eq!(data_of(&capstan_node_in(&dir, &LOGGED).expect("once is enough")), kept);
    format!("refused, or {kept}")
}

/// Only a node with `--meta` reads it, which listens before it does.
fn of_adoption(top: &Path, damage: Damage) -> String {
    let scratch = tempfile::tempdir().expect("a directory");
    let (dir, secret) = (scratch.path().join("node"), scratch.path().join("secret"));
    copy(&top.join("own"), &dir);
    damage.done_to(&dir.join("adoption"));
    std::fs::write(&secret, "0123456789abcdef".repeat(4)).expect("written");
    let flags = [LOGGED, ["--meta", "127.0.0.1:1"], ["--secret-file", secret.to_str().expect("a name")]];
    let started = capstan_node_in(&dir, &flags.concat());
    let said = || started.as_ref().map_or_else(ToString::to_string, Server::output);
    let is_refused = || said().contains("node/adoption");
    let has_key =
        |node: &Server| node.connect().and_then(|mut it| it.ask(&["DBSIZE"])).is_ok_and(|it| it == b":1\r\n");
    assert!(wait_until(LIMIT, || is_refused() || started.as_ref().is_ok_and(has_key)), "{}", said());
    if is_refused() { "refused" } else { "all" }.to_owned()
}

/// One node of a cluster for each damage.
fn of_cluster_state() -> Vec<String> {
    let mut cluster = DevCluster::start(Shape { shards: 4, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let (nodes, dir) = (cluster.nodes(), cluster.dir());
    let path = |port: u16| dir.join(format!("node-{port}/cluster-state"));
    for at in &nodes {
        let mut keys = 0..;
        assert!(wait_until(LIMIT, || ask(*at, &format!("SET {:?} 1", keys.next())) == "+OK"));
        assert!(wait_until(LIMIT, || path(at.port()).exists()));
    }
    cluster.stop().expect("it stops");
    nodes.iter().zip(DAMAGES).for_each(|(at, damage)| damage.done_to(&path(at.port())));
    cluster.restart().expect("it starts");
    nodes
        .iter()
        .map(|at| if wait_until(LIMIT, || ask(*at, "DBSIZE") == ":1") { "all" } else { "empty" }.to_owned())
        .collect()
}

#[test]
#[ignore = "slow"]
fn each_start_on_a_damaged_dir_ends_as_documented() {
    let top = tempfile::tempdir().expect("a directory");
    prepare(top.path());
    let page = include_str!("../../docs/troubleshoot/data.md");
    let table = page.lines().skip_while(|line| *line != HEADING).skip(2);
    let documented: Vec<&str> = table.take_while(|line| line.starts_with('|')).collect();
    let tried = |line: &&str| {
        let row = line.split('|').nth(1).expect("a name").trim();
        let cells = match row {
            "`cluster-state`" => of_cluster_state(),
            "`adoption`" => DAMAGES.map(|damage| of_adoption(top.path(), damage)).into(),
            _ => DAMAGES.map(|damage| outcome(top.path(), row, damage)).into(),
        };
        format!("| {row} | {} |", cells.join(" | "))
    };
    let seen: Vec<String> = documented.iter().map(tried).collect();
    assert!(seen.len() == 16 && seen == documented, "{HEADING}\n{}", seen.join("\n"));
}

#[test]
fn inspect_takes_single_files_too() {
    let top = tempfile::tempdir().expect("a directory");
    prepare(top.path());
    let inspect = |path| {
        Command::new(capstan_binary().expect("built"))
            .current_dir(&top)
            .args(["inspect", path])
            .output_in_time()
            .expect("it runs")
    };
    for (path, says) in [
        ("dump/dump.rdb", "dump.rdb: 1 keys"),
        ("appended/appendonlydir/a.1.incr.aof", "0 keys, 0 more of unknown types, 63 commands"),
        ("appended/appendonlydir/a.manifest", "1 keys, 0 more of unknown types, 63 commands"),
        ("own/data/manifest", "data: a checkpoint"),
        ("own/identity", "identity: node"),
        ("own/adoption", "adoption: by group"),
        ("own/reached", "data: a checkpoint"),
    ] {
        let sound = inspect(path);
        assert!(sound.status.success() && String::from_utf8_lossy(&sound.stdout).contains(says), "{sound:?}");
    }
    Damage::Flipped.done_to(&top.path().join("dump/dump.rdb"));
    assert_eq!(inspect("dump/dump.rdb").status.code(), Some(1));
}

/// A file of each newer format without a checksum, so that damage reaches its decoder. The second element of a pair is
/// the offset of a byte that holds a length or a count.
const NEWER_FILES: [(&[u8], usize); 8] = [
    // A hash template.
    (b"REDIS0015\xf2\x07\x02\x03age\x04name\x20\x01b\x07\x0241\x03bob\xff\0\0\0\0\0\0\0\0", 11),
    // A Roaring bitmap.
    (
        b"REDIS0017\x21\x01b\x01\x1e\x01\0\0\0\0\0\0\0\0\0\0\0\x3a\x30\0\0\x01\0\0\0\0\0\0\0\x10\0\0\0\x03\0\xff\0\0\0\0\0\0\0\0",
        13,
    ),
    // A count-min sketch of version 1.
    (
        b"REDIS0017\x07\x03cms\x81\x08\xc4\xa4\xf96\x0f\x10\x01\x02\x01\x02\x02\x02\x05\x02\x04\x05\x08\x05\0\0\0\x05\0\0\0\0\
          \xff\0\0\0\0\0\0\0\0",
        32,
    ),
    // Valkey's LZ4 and Zstandard.
    (b"VCS\x01\x01\0\x01\x04\"M\x18d@\xa7\x1d\0\0\x80VALKEY081\xfe\0\0\x05plain\x01v\xff\0\0\0\0\0\0\0\0\0\0\0\0@\xc6,\x1a", 14),
    (b"VCS\x01\x02\0\x01(\xb5/\xfd\x04X\xe9\0\0VALKEY081\xfe\0\0\x05plain\x01v\xff\0\0\0\0\0\0\0\0\x9b\xd9~\x91", 12),
    // Dragonfly's compressed block, key in parts, and hash with expiring fields.
    (
        b"REDIS0009\xca&\x04\"M\x18l@\x0b\0\0\0\0\0\0\0|\x0b\0\0\x80\xfe\0\0\x05plain\x01v\0\0\0\0Vn>\xfa\xff\0\0\0\0\0\0\0\0",
        10,
    ),
    (b"REDIS0009\xe0\x01\0\0\0\x06\0\0\0\x02\x01s\x02\x01a\xe0\x01\0\0\0\x02\0\0\0\x01b\xff\0\0\0\0\0\0\0\0", 14),
    (b"REDIS0009\x1f\x01h\x01\x01f\x011\xc0\xff\xff\0\0\0\0\0\0\0\0", 12),
];

/// Runs `capstan inspect` with at most 256 MiB of memory on a directory that has each of `files` as the only shard of a
/// snapshot, which may have any format. Returns the exit code and the output.
fn inspect_in_little_memory(files: &[Vec<u8>]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().expect("a directory");
    for (number, bytes) in files.iter().enumerate() {
        let summary = b"REDIS0009\xfa\x0bshard-count\x011\xff\0\0\0\0\0\0\0\0";
        std::fs::write(dir.path().join(format!("{number}-summary.dfs")), summary).expect("written");
        std::fs::write(dir.path().join(format!("{number}-0000.dfs")), bytes).expect("written");
    }
    let mut command = utility("sh");
    command.args(["-c", "ulimit -d 262144 && exec \"$@\"", "-"]).arg(capstan_binary().expect("built"));
    let output = command.arg("inspect").arg(dir.path()).output_in_time().expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn damaged_files_of_newer_servers_are_refused_in_little_memory() {
    for (file, count_at) in NEWER_FILES {
        let (code, output) = inspect_in_little_memory(&[file.to_vec()]);
        assert!(code == Some(0) && output.contains("1 keys"), "{}: {output}", file.escape_ascii());

        let with_huge_number = |at: usize| [&file[..at], b"\x80\x7f\xff\xff\xff", &file[at + 1..]].concat();
        let mut refused = Vec::from_iter((0..file.len()).map(|len| file[..len].to_vec()));
        refused.push(with_huge_number(count_at));
        let (code, output) = inspect_in_little_memory(&refused);
        let errors = output.matches("Put another copy").count();
        assert!(code == Some(1) && errors == refused.len(), "{}: {output}", file.escape_ascii());

        // Damage within a key or a value cannot be noticed, but no damage may abort the process.
        let flipped = |at: usize| [&file[..at], &[!file[at]], &file[at + 1..]].concat();
        let damaged = Vec::from_iter((0..file.len()).flat_map(|at| [with_huge_number(at), flipped(at)]));
        let (code, output) = inspect_in_little_memory(&damaged);
        assert!(code == Some(1) && !output.contains("panicked"), "{}: {output}", file.escape_ascii());
    }
}
