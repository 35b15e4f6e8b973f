//! Tests of point-in-time restore across failovers, restarts and slot moves.

use super::{client, formed, is_refused, members, run};
use crate::addresses;
use crate::servers::Servers;
use std::path::PathBuf;

/// Slots 3300, 7365 and 15495.
const KEYS: [&str; 3] = ["b", "c", "a"];

/// Appends to each list, so that both missing and duplicated effects change a length.
fn write(servers: &Servers) {
    let mut client = client(servers);
    KEYS.iter().for_each(|key| drop(client.ask(&format!("RPUSH {key} x"))));
}

fn lengths(servers: &Servers) -> [String; 3] {
    let mut client = client(servers);
    KEYS.map(|key| client.ask(&format!("LLEN {key}")))
}

/// Returns the time that `backup restore` suggests when `--until` is in the future.
fn latest(servers: &Servers, dir: &str) -> Option<String> {
    let (code, _, err) =
        servers.verb(&["backup", "restore", dir, "--replace", "--yes", "--until", "2999-01-01T00:00:00Z"]);
    assert_eq!(code, 1, "{err}");
    err.split_once("--until").map(|(_, time)| time.trim().to_owned())
}

/// Returns a restorable time that is later than all writes so far. Waits until every shard has logged a later
/// timestamp.
pub(super) fn now(servers: &Servers, dir: &str) -> String {
    let clock = tempfile::tempdir().expect("a directory");
    let taken = run(servers, &format!("backup create {} --topology-only", clock.path().display()));
    let (written, mut time) = (taken["backup"]["taken"].as_str(), String::new());
    servers.wait("all have stamped their logs", |_| {
        latest(servers, dir).is_some_and(|latest| {
            time = latest;
            let tried = run(servers, &format!("backup restore {dir} --replace --dry-run --until {time}"));
            tried["backup"]["until"]["complete"].as_str() > written
        })
    });
    std::fs::remove_dir_all(format!("{dir}/until-{}", time.replace(':', ""))).expect("it was made");
    time
}

/// Loads or replaces a library that has a function named `function`.
fn load_library(servers: &Servers, function: &str) {
    let line = format!(
        r##"FUNCTION LOAD REPLACE "#!lua name=lib\nredis.register_function('{function}', function() end)""##
    );
    servers
        .wait("a primary takes it", |all| addresses(all).iter().any(|node| all.tell(node, &line) == "lib"));
}

fn kept(servers: &Servers, node: &str) -> Vec<PathBuf> {
    servers.files(node, "kept-")
}

/// Forces checkpoints until the current WAL segments are no longer needed for recovery.
fn checkpoints(servers: &Servers, nodes: &[String]) {
    let needed = Vec::from_iter(nodes.iter().flat_map(|node| servers.files(node, "log-")));
    servers.wait("checkpoints are written", |all| {
        nodes.iter().for_each(|node| drop(all.tell(node, "BGREWRITEAOF")));
        !needed.iter().any(|path| path.exists())
    });
}

#[test]
#[ignore = "slow"]
fn point_in_time_restore_spans_failovers_restarts_and_slot_moves() {
    let (temp_dir, mut servers) = (tempfile::tempdir().expect("a directory"), formed(4, 1));
    let (dir, nodes) = (&temp_dir.path().display().to_string(), addresses(&servers));
    let restore = |time: &str| format!("backup restore {dir} --replace --yes --until {time}");
    run(&servers, "settings set cluster-allow-replica-migration no");
    run(&servers, "settings set log-retention 3600");
    servers.wait("all follow, and keep their logs", |all| {
        all.verb(&["verify"]).0 == 0 && nodes.iter().all(|node| !all.files(node, "stream-").is_empty())
    });
    write(&servers);
    let [first, second] = members(&run(&servers, &format!("backup create {dir}")));
    is_refused(&servers, &restore("2001-01-01T00:00:00Z"), "earlier");
    write(&servers);
    let early = now(&servers, dir);

    checkpoints(&servers, &nodes);
    run(&servers, "verify");
    servers.kill_worker(&first[0]);
    // Make a gap in the primary's retained log, which its replica's log fills.
    kept(&servers, &second[0]).iter().for_each(|path| std::fs::write(path, "spoilt").expect("a file"));
    write(&servers);
    servers.wait("it is back", |all| all.verb(&["verify"]).0 == 0);
    let fresh = servers.node("127.0.0.1");
    servers.wait("it has registered", |all| addresses(all).contains(&fresh));
    run(&servers, &format!("add-node {fresh} --new-shard"));
    run(&servers, "move-slots 1 3 7300-7400");
    run(&servers, "move-slots 2 1 15400-15500");
    write(&servers);
    let late = now(&servers, dir);
    servers.wait("all is flushed", |all| {
        addresses(all).iter().for_each(|node| drop(all.tell(node, "FLUSHALL")));
        lengths(all) == [":0"; 3]
    });
    write(&servers);
    let flushed = now(&servers, dir);

    load_library(&servers, "before");
    for (time, length) in [(&late, ":4"), (&early, ":2"), (&flushed, ":1")] {
        run(&servers, &restore(time));
        assert_eq!(lengths(&servers), [length; 3], "at {time}");
    }
    kept(&servers, &second[1]).iter().for_each(|path| std::fs::remove_file(path).expect("a file"));
    is_refused(&servers, &format!("{} --into {dir}/again", restore(&late)), "no node has the WAL");
    assert_eq!(lengths(&servers), [":1"; 3]);

    run(&servers, "settings set log-retention 0");
    servers.wait("nothing is kept", |all| nodes.iter().all(|node| kept(all, node).is_empty()));
    load_library(&servers, "since");
    run(&servers, &restore(&late));
    assert_eq!(lengths(&servers), [":4"; 3], "what was fetched once needs no log");
    assert!(servers.tell(&nodes[0], "FUNCTION LIST").contains("since"), "the present libraries stay");
}
