//! A restore to a time, across all that can happen to a cluster between two backups.

use super::{client, formed, is_refused, members, run};
use crate::addresses;
use crate::servers::Servers;
use std::path::PathBuf;

/// Slots 3300, 7365 and 15495.
const KEYS: [&str; 3] = ["b", "c", "a"];

/// An effect that is missing shows, and so does one that comes twice.
fn write(servers: &Servers) {
    let mut client = client(servers);
    KEYS.iter().for_each(|key| drop(client.ask(&format!("RPUSH {key} x"))));
}

fn lengths(servers: &Servers) -> [String; 3] {
    let mut client = client(servers);
    KEYS.map(|key| client.ask(&format!("LLEN {key}")))
}

/// What the verb offers in the place of a time that it cannot have.
fn latest(servers: &Servers, dir: &str) -> Option<String> {
    let (code, _, err) =
        servers.verb(&["backup", "restore", dir, "--replace", "--yes", "--until", "2999-01-01T00:00:00Z"]);
    assert_eq!(code, 1, "{err}");
    err.split_once("--until").map(|(_, time)| time.trim().to_owned())
}

/// A time that lies behind all that was written, by a stamp of every shard.
fn now(servers: &Servers, dir: &str) -> String {
    let clock = tempfile::tempdir().expect("a folder");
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

/// Loads or replaces a library, which has a function of this name.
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

/// The log so far is needed for no recovery.
fn checkpoints(servers: &Servers, nodes: &[String]) {
    let needed = Vec::from_iter(nodes.iter().flat_map(|node| servers.files(node, "log-")));
    servers.wait("checkpoints are written", |all| {
        nodes.iter().for_each(|node| drop(all.tell(node, "BGREWRITEAOF")));
        !needed.iter().any(|path| path.exists())
    });
}

#[test]
fn a_time_is_restored_across_failovers_restarts_and_slots_that_move_and_then_another() {
    let (folder, mut servers) = (tempfile::tempdir().expect("a folder"), formed(4, 1));
    let (dir, nodes) = (&folder.path().display().to_string(), addresses(&servers));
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
    // The primary has a hole, which its replica fills.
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
