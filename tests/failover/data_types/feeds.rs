//! Tests how the registered types leave a standalone node: in an RDB file, and in a PSYNC feed.

use super::snapshot;
use super::workload::Workload;
use super::{run, run_samples};
use capstan_node_store::registered::TYPES;
use capstan_tests::process::{Server, capstan_node, capstan_node_in};
use capstan_tests::wait::until;
use capstan_tests::wire::{Value, Wire};
use std::io::{ErrorKind, Read};

/// A key that is too short to be compressed in an RDB file.
const KEY: &str = "needs-module";

/// Sends `handshake` and PSYNC, and returns the connection.
fn request_feed(node: &Server, handshake: &str) -> Wire {
    let mut feed = node.connect().expect("the node listens");
    run(&mut feed, handshake);
    feed.send(b"PSYNC ? -1\r\n").expect("the connection is open");
    feed
}

/// Reads the next line that is not a keepalive, and no byte more.
fn read_line(feed: &mut Wire) -> String {
    let (mut line, mut byte) = (String::new(), [0]);
    while !line.ends_with("\r\n") {
        feed.stream.read_exact(&mut byte).expect("a line");
        line.push(char::from(byte[0]));
    }
    line.trim().to_owned()
}

/// Starts a feed, and returns it with its RDB file. The commands come next.
fn full_sync(node: &Server) -> (Wire, Vec<u8>) {
    let mut feed = request_feed(node, "PING");
    let answer = read_line(&mut feed);
    assert!(answer.starts_with("+FULLRESYNC "), "{answer}");
    let header = read_line(&mut feed);
    let mut file = vec![0; header.strip_prefix('$').and_then(|len| len.parse().ok()).expect(&header)];
    feed.stream.read_exact(&mut file).expect("the whole file");
    (feed, file)
}

/// Returns what `feed` still carries. Fails unless the node closes it.
fn read_until_closed(mut feed: Wire) -> String {
    let mut bytes = Vec::new();
    if let Err(error) = feed.stream.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "the feed goes on: {}", bytes.escape_ascii());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Starts a node that imports the RDB file `file`. The directory must outlive the node.
fn import(file: &[u8]) -> (tempfile::TempDir, Server) {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("dump.rdb"), file).expect("the file is written");
    let node = capstan_node_in(dir.path(), &["--save", ""]).expect("the node starts with the file");
    (dir, node)
}

/// Runs the commands of `feed` on `follower`, up to the end of the batch that names `last_key`. None may fail.
fn replay(feed: &mut Wire, follower: &mut Wire, last_key: &str) {
    let mut is_last_batch = false;
    loop {
        let command = feed.value().expect("a command");
        let words = command.items().expect("an array").iter().map(|word| &word.bytes().expect("a word")[..]);
        let words = Vec::from_iter(words);
        let reply = follower.call(&words).expect("a reply");
        let error = reply.error().or_else(|| reply.items()?.iter().find_map(Value::error));
        assert_eq!(error, None, "{:.200}", words.join(&b' ').escape_ascii().to_string());
        is_last_batch |= words.contains(&last_key.as_bytes());
        if is_last_batch && reply.text().as_deref() != Some("QUEUED") {
            return;
        }
    }
}

#[test]
#[ignore = "slow"]
fn another_node_imports_every_type_from_a_saved_file() {
    let node = capstan_node(&[]).expect("the node starts");
    let port = node.address().port();
    let mut workload = Workload::create(port);
    run(&mut workload.write_to_all(port), "SAVE");
    let (_dir, importer) = import(&std::fs::read(node.dir().join("data/dump.rdb")).expect("the saved file"));
    snapshot::wait_until_equal("import", &[importer.address().port()], &workload.expected);
}

#[test]
#[ignore = "slow"]
fn follower_with_the_modules_gets_equal_values_from_the_file_and_the_commands() {
    let node = capstan_node(&["--follower-modules", "yes"]).expect("the node starts");
    let port = node.address().port();
    let (mut workload, mut synced) = (Workload::create(port), None);
    workload.write_during(port, || synced = Some(full_sync(&node)));
    let (mut feed, file) = synced.expect("the full sync has run");
    let (_dir, follower) = import(&file);

    let mut writer = workload.write_to_all(port);
    // A whole value reaches the follower by RESTORE.
    for (key, value) in workload.expected.clone() {
        run(&mut writer, &format!("COPY {key} {key}:copied"));
        workload.expected.insert(format!("{key}:copied"), value);
    }
    run(&mut writer, "SET finished 1");
    let mut replayer = follower.connect().expect("the node listens");
    until("the follower has loaded the file", || replayer.tell("DBSIZE").is_ok_and(|it| it.starts_with(':')));
    replay(&mut feed, &mut replayer, "finished");
    run(&mut replayer, "DEL finished");
    snapshot::wait_until_equal("PSYNC", &[follower.address().port()], &workload.expected);
}

#[test]
#[ignore = "slow"]
fn feed_for_a_follower_without_the_modules_ends_with_the_reason() {
    let node = capstan_node(&[]).expect("the node starts");
    let mut writer = node.connect().expect("the node listens");
    let module_types = Vec::from_iter(TYPES.iter().filter(|data_type| data_type.module().is_some()));
    assert!(!module_types.is_empty(), "no registered type needs a module");
    for data_type in module_types {
        let is_reason = |text: &str| text.contains(data_type.plural) && text.contains("follower-modules");
        let logged_reasons = || node.output().lines().filter(|line| is_reason(line)).count();
        let before = logged_reasons();
        run(&mut writer, "FLUSHALL");
        let (running, _) = full_sync(&node);
        run_samples(&mut writer, data_type.samples.create, KEY);

        let commands = read_until_closed(running);
        let file_with_length = read_until_closed(request_feed(&node, "PING"));
        let file_with_marks = read_until_closed(request_feed(&node, "REPLCONF capa eof"));
        assert!(is_reason(&file_with_length), "{}: {file_with_length:?}", data_type.name);
        for sent in [commands, file_with_length, file_with_marks] {
            // An error reply may name the key.
            let mut data = sent.lines().filter(|line| !line.starts_with("-NOMASTERLINK "));
            assert!(!data.any(|line| line.contains(KEY)), "{} was sent: {sent:?}", data_type.name);
        }
        until("the log says why each feed has ended", || logged_reasons() >= before + 3);
    }
}

#[test]
#[ignore = "slow"]
fn follower_that_cannot_load_its_file_is_told_why_when_it_reconnects() {
    let node = capstan_node(&[]).expect("the node starts");
    let mut writer = node.connect().expect("the node listens");
    run(&mut writer, "JSON.SET document $ 1");
    let answer = || read_line(&mut request_feed(&node, "REPLCONF capa eof listening-port 1"));
    until("a reconnect is refused before a full sync begins", || {
        let answer = answer();
        answer.starts_with("-NOMASTERLINK") && answer.contains("follower-modules")
    });
    run(&mut writer, "CONFIG SET follower-modules yes");
    assert!(answer().starts_with("+FULLRESYNC "));
}

#[test]
fn follower_gets_a_sample_before_the_bucket_that_it_changes() {
    let node = capstan_node(&["--follower-modules", "yes"]).expect("the node starts");
    let mut writer = node.connect().expect("the node listens");
    // The keys of some of these rules are in lanes of either order.
    let rules = Vec::from_iter((0..16).map(|number| [format!("raw{number}"), format!("sums{number}")]));
    for [source, destination] in &rules {
        run(&mut writer, &format!("TS.ADD {source} 15 1"));
        run(&mut writer, &format!("TS.CREATE {destination}"));
        run(&mut writer, &format!("TS.CREATERULE {source} {destination} AGGREGATION sum 10"));
    }
    let (mut feed, _) = full_sync(&node);
    for [source, destination] in &rules {
        run(&mut writer, &format!("TS.ADD {source} 5 1"));
        let mut changed_keys = Vec::new();
        while changed_keys.len() < 2 {
            let command = feed.value().expect("a command");
            let words = Vec::from_iter(command.items().expect("an array").iter().filter_map(Value::text));
            changed_keys.extend((words[0] == "TS.ADD").then(|| words[1].clone()));
        }
        assert_eq!(changed_keys, [source.as_str(), destination.as_str()]);
    }
}
