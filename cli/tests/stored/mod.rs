//! Tests of backups under load, and of the scenarios in docs/troubleshoot/disaster-recovery.md. Nodes share no
//! directory with each other or with the CLI.

mod adopted;
mod blocked;
mod burst;
mod earlier;
mod earlier_pair;
mod load;
mod partial;
mod released;
mod rolled_back;
mod s3;
mod schedule;
mod until;

use crate::servers::Servers;
use crate::{addresses, list};
use load::{Client, Counts, Load};
use serde_json::Value;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Commands that check the data written by [`fill`], with their expected replies.
const FILLED: [(&str, &str); 8] = [
    ("GETRANGE text 999999 -1", "\0end"),
    ("PEXPIRETIME text", ":9000000000000"),
    ("HLEN hash", ":6000"),
    ("HGET hash 5999", "element-5999"),
    ("LLEN list", ":12000"),
    ("LINDEX list 7001", "element-3500"),
    ("ZCARD zset", ":6000"),
    ("ZSCORE zset element-77", "77"),
];

/// Writes values that are large enough to be transferred in parts.
fn fill(client: &mut Client) {
    client.ask("SETRANGE text 1000000 end");
    client.ask("PEXPIREAT text 9000000000000");
    for from in (0..6000).step_by(1000) {
        let pairs =
            String::from_iter((from..from + 1000).map(|number| format!(" {number} element-{number}")));
        for command in ["HSET hash", "RPUSH list", "ZADD zset"] {
            client.ask(&format!("{command}{pairs}"));
        }
    }
}

/// Starts a new meta group, and data nodes that are in no shard.
fn started(nodes: usize) -> Servers {
    let servers = Servers::start(1, &vec!["127.0.0.1"; nodes]);
    servers.wait("all have registered", |all| addresses(all).len() == nodes);
    servers.wait("the level is raised", |all| all.json(&["topology"])["level"].as_u64() >= Some(5));
    servers
}

fn formed(nodes: usize, replicas: usize) -> Servers {
    let servers = started(nodes);
    run(&servers, &format!("create --yes --replicas {replicas} {}", addresses(&servers).join(" ")));
    servers
}

fn run(servers: &Servers, line: &str) -> Value {
    servers.json(&Vec::from_iter(line.split(' ').chain(["--patience", "60"])))
}

fn is_refused(servers: &Servers, line: &str, why: &str) {
    let (code, out, err) = servers.verb(&Vec::from_iter(line.split(' ')));
    assert!(code == 1 && err.contains(why), "{line}: {code} {out}{err}");
}

fn client(servers: &Servers) -> Client {
    Client::of(&addresses(servers)[0])
}

/// Returns the node addresses of each shard in a backup, with the primary first.
fn members<const SHARDS: usize>(of: &Value) -> [Vec<String>; SHARDS] {
    std::array::from_fn(|at| {
        serde_json::from_value(of["backup"]["shards"][at]["nodes"].clone()).expect("addresses")
    })
}

fn restores(servers: &Servers, what: &str, between: [Counts; 2]) {
    run(servers, &format!("backup restore --yes {what}"));
    let mut client = client(servers);
    load::assert_consistent_cut(&mut client, between);
    FILLED.iter().for_each(|(command, answer)| assert_eq!(client.ask(command), *answer, "{command}"));
}

fn until_all_write(servers: &Servers, load: &Load) {
    let earlier = load.counts();
    servers.wait("all write", |_| load.counts().iter().zip(earlier).all(|(now, then)| *now > then + 10));
}

fn backed_up(servers: &Servers, load: &Load, dir: &str) -> [Counts; 2] {
    until_all_write(servers, load);
    let before = load.counts();
    run(servers, &format!("backup create {dir}"));
    [before, load.counts()]
}

#[test]
#[ignore = "slow"]
fn backup_under_load_restores_consistently_into_three_or_five_shards() {
    let temp_dir = tempfile::tempdir().expect("a directory");
    let (dir, old) = (temp_dir.path().display(), formed(6, 1));
    run(&old, "settings set hold-limit 5000");
    fill(&mut client(&old));
    let load = Load::start(&addresses(&old)[0]);
    let first = backed_up(&old, &load, &format!("{dir}/1"));
    assert_eq!(list(&run(&old, "verify")).len(), 3);
    let changing = ["failover 1 --patience 60", "move-slots 2 3 6000-8000 --patience 60"]
        .map(|line| old.spawn_subcommand(&Vec::from_iter(line.split(' '))));
    let second = backed_up(&old, &load, &format!("{dir}/2"));
    // On a slow machine, either may be aborted at `hold-limit`.
    assert!(matches!(changing.map(|verb| verb.end()), [Some(0 | 1), Some(0 | 1)]));
    drop(load);

    client(&old).ask("SET later 1");
    is_refused(&old, &format!("backup create {dir}/1"), "not empty");
    is_refused(&old, &format!("backup restore {dir}/1 --yes"), "--replace");
    run(&old, &format!("backup restore {dir}/1 --replace --dry-run"));
    assert_eq!(client(&old).ask("GET later"), "1");
    restores(&old, &format!("{dir}/1 --replace"), first);
    assert_eq!(client(&old).ask("GET later"), "$-1");
    run(&old, "verify");
    client(&old).ask("SET later 2");
    let last = run(&old, &format!("backup create {dir}/3"));
    drop(old);

    let fresh = started(3);
    restores(&fresh, &format!("{dir}/3"), first);
    assert_eq!(client(&fresh).ask("GET later"), "2");
    let shape = |of: &Value| {
        let shards = list(&of["backup"]["shards"])
            .iter()
            .map(|shard| ["number", "id", "slots"].map(|it| shard[it].clone()));
        (Vec::from_iter(shards), of["backup"]["settings"]["hold-limit"].clone())
    };
    assert_eq!(shape(&run(&fresh, &format!("backup create {dir}/4 --topology-only"))), shape(&last));
    assert_eq!(list(&run(&fresh, &format!("backup list {dir}"))).len(), 4);
    drop(fresh);

    restores(&formed(5, 0), &format!("{dir}/2"), second);
}

#[test]
#[ignore = "slow"]
fn a_backup_of_the_first_version_is_restored_and_no_damaged_one_changes_a_key() {
    let (temp_dir, servers) = (tempfile::tempdir().expect("a directory"), started(1));
    run(&servers, "backup restore tests/stored/version-1 --yes");
    assert_eq!([servers.get("text"), client(&servers).ask("HGET hash field")], ["kept", "value"]);
    let dir = temp_dir.path().display();
    run(&servers, &format!("backup create {dir}"));
    servers.set("text", "newer");
    let is_found = |file: &str| {
        is_refused(&servers, &format!("backup verify {dir}"), file);
        is_refused(&servers, &format!("backup restore {dir} --replace --yes"), file);
    };
    let write = |path: &Path, bytes: &[u8]| std::fs::write(path, bytes).expect("a file");
    for file in ["manifest", "shard-1"] {
        let path = temp_dir.path().join(file);
        let whole = std::fs::read(&path).expect("a file");
        for at in [0, 7, whole.len() / 2, whole.len() - 1] {
            write(&path, &[&whole[..at], &[whole[at] ^ 1], &whole[at + 1..]].concat());
            is_found(file);
            write(&path, &whole[..at]);
            is_found(file);
        }
        write(&path, &whole);
    }
    std::fs::rename(temp_dir.path().join("manifest"), temp_dir.path().join("unfinished")).expect("a file");
    is_found("unfinished");
    assert_eq!(servers.get("text"), "newer");
}

#[test]
#[ignore = "slow"]
fn restore_waits_for_replica_disks_and_verify_finds_a_difference() {
    let (dir, servers) = (tempfile::tempdir().expect("a directory"), started(2));
    run(&servers, "backup restore tests/stored/version-1 --yes");
    let holds = |file: &Path, text: &[u8]| {
        std::fs::read(file).ok()?.windows(text.len()).position(|there| there == text)
    };
    for node in addresses(&servers) {
        assert!(servers.files(&node, "").iter().any(|file| holds(file, b"textkept").is_some()), "{node}");
    }
    let [nodes] = members(&run(&servers, &format!("backup create {} --topology-only", dir.path().display())));
    servers.set("foo", "sound");
    run(&servers, "verify");

    // Change a value in the replica's last frame and fix the checksum, so that its next incarnation accepts
    // the frame.
    let mut found = None;
    servers.wait("the replica has logged it", |all| {
        found = all
            .files(&nodes[1], "log-")
            .into_iter()
            .find_map(|file| Some((holds(&file, b"foosound")?, file)));
        found.is_some()
    });
    let (key, file) = found.expect("it was waited for");
    let (mut bytes, body) = (std::fs::read(&file).expect("a file"), key - 12..key + 8);
    bytes[key + 3] = b'w';
    let sum = crc32c::crc32c(&bytes[body.clone()]);
    bytes[body.start - 4..body.start].copy_from_slice(&sum.to_le_bytes());
    let (file, from) = (std::fs::File::options().write(true).open(file).expect("a file"), body.start - 4);
    file.write_all_at(&bytes[from..body.end], from as u64).expect("a file");
    servers.kill_worker(&nodes[1]);
    servers.wait("it is found out", |all| {
        let (code, out, _) = all.verb(&["verify"]);
        code == 1 && out.contains("DIFFERS in 1 slot: 12182")
    });
    run(&servers, "backup restore tests/stored/version-1 --yes --replace");
    run(&servers, "verify");
}
