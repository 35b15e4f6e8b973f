//! Tests in which a new meta group adopts the nodes of a lost one (rule `one-meta-group`), following
//! docs/troubleshoot/disaster-recovery.md.

use super::load::{self, Client, Load};
use super::{FILLED, backed_up, client, fill, is_refused, restores, run, started, until_all_write};
use crate::servers::Servers;
use crate::{addresses, list, text};

/// Returns the primary and the epoch of each shard.
fn shard_primaries(servers: &Servers) -> Vec<(String, u64)> {
    let topology = run(servers, "topology");
    let lead = |shard: &serde_json::Value| {
        let primary = list(&topology["nodes"]).iter().find(|node| node["id"] == shard["primary"])?;
        Some((text(&primary["address"]).to_owned(), shard["epoch"].as_u64()?))
    };
    list(&topology["shards"]).iter().filter_map(lead).collect()
}

fn until_succeeds(servers: &Servers, line: &str) {
    servers.wait(line, |all| all.verb(&Vec::from_iter(line.split(' '))).0 == 0);
}

#[test]
#[ignore = "slow"]
fn adoption_under_load_loses_no_acknowledged_write() {
    let mut servers = Servers::start(3, &["127.0.0.1"; 6]);
    servers.wait("all have registered", |all| addresses(all).len() == 6);
    servers.wait("the level is raised", |all| all.json(&["topology"])["level"].as_u64() >= Some(5));
    let nodes = addresses(&servers);
    run(&servers, &format!("create --yes --replicas 1 {}", nodes.join(" ")));
    run(&servers, "settings set migration-rate 1000");
    fill(&mut client(&servers));
    let (load, adopt) = (Load::start(&nodes[0]), format!("adopt {} --patience 60 --yes", nodes[0]));
    is_refused(&servers, &adopt, "not fresh");
    let temp_dir = tempfile::tempdir().expect("a directory");
    let dir = temp_dir.path().display().to_string();
    let cut = backed_up(&servers, &load, &dir);
    let moving = servers.spawn_subcommand(&["move-slots", "1", "2", "0-5000"]);
    servers.wait("slots move", |all| run(all, "history").to_string().contains("began migration"));
    until_all_write(&servers, &load);
    let before = shard_primaries(&servers);

    servers.lose_metas();
    drop(moving);
    servers.kill_worker(&before[2].0);
    servers.found(3);
    until_succeeds(&servers, &format!("{adopt} --dry-run"));
    let first = servers.spawn_subcommand(&Vec::from_iter(adopt.split(' ')));
    first.line_with("a lease of the lost group may last");
    drop(first);
    // Kill a worker after its node was adopted, but before the cluster state is restored.
    servers.kill_worker(&before[2].0);
    until_succeeds(&servers, &adopt);
    until_all_write(&servers, &load);
    assert!(list(&servers.json(&["adopt"])["adopted"]).is_empty());
    assert!(shard_primaries(&servers).iter().zip(&before).all(|(now, then)| now.1 > then.1 + 1000));

    let acknowledged = load.counts();
    drop(load);
    until_succeeds(&servers, "verify");
    let led = shard_primaries(&servers).remove(0);
    servers.kill_worker(&led.0);
    servers.wait("a failover", |all| shard_primaries(all)[0].1 > led.1);
    let mut client = client(&servers);
    load::assert_consistent_cut(&mut client, [acknowledged, acknowledged.map(|_| u64::MAX - 1)]);
    FILLED.iter().for_each(|(command, answer)| assert_eq!(client.ask(command), *answer, "{command}"));
    restores(&servers, &format!("{dir} --replace"), cut);
}

#[test]
#[ignore = "slow"]
fn adopted_node_ignores_the_old_group_and_an_absent_one_follows_later() {
    let (mut old, fresh, temp_dir) = (started(2), started(0), tempfile::tempdir().expect("a directory"));
    let (nodes, dir) = (addresses(&old), temp_dir.path().display());
    run(&old, &format!("create --yes --replicas 1 {}", nodes.join(" ")));
    run(&old, &format!("backup create {dir} --topology-only"));
    // Neither the new settings nor the failover is in the backup.
    run(&old, "settings set restart-wait 1000");
    run(&old, "settings set timeout 700");
    if shard_primaries(&old)[0].0 != nodes[1] {
        until_succeeds(&old, "failover 1");
    }
    client(&old).ask("SET kept 1");
    until_succeeds(&old, "verify");
    old.stop_meta(old.meta_port(1));
    old.stop_node(&nodes[1]);

    let adopt = format!("adopt --backup {dir} --yes");
    is_refused(&fresh, &adopt, &format!("--without {}", nodes[1]));
    until_succeeds(&fresh, &format!("{adopt} --without {}", nodes[1]));
    assert!(run(&fresh, "settings wanted").to_string().contains("700"));
    old.found(1);
    fresh.wait("the replica takes over", |_| old.tell(&nodes[0], "SET later 2") == "+OK");

    // Both nodes start with the old group's `--meta`.
    old.kill_worker(&nodes[0]);
    old.node("127.0.0.1");
    until_succeeds(&fresh, &format!("adopt {} --yes", nodes[1]));
    until_succeeds(&fresh, "verify");
    assert_eq!(["GET kept", "GET later"].map(|get| Client::of(&nodes[1]).ask(get)), ["1", "2"]);
    old.stop_node(&nodes[0]);
    fresh.wait("its supervisor tells the new group", |all| {
        run(all, "history").to_string().contains("supervisor saw")
    });
}

#[test]
#[ignore = "slow"]
fn adoption_from_a_backup_keeps_the_clients_password() {
    let (mut old, fresh, temp_dir) = (started(1), started(0), tempfile::tempdir().expect("a directory"));
    let (node, dir) = (addresses(&old).remove(0), temp_dir.path().display());
    run(&old, &format!("create --yes --replicas 0 {node}"));
    let password = old.path("password");
    std::fs::write(&password, "secret\n").expect("a file");
    until_succeeds(&old, &format!("access set-password --password-file {}", password.display()));
    run(&old, &format!("backup create {dir} --topology-only"));
    old.stop_meta(old.meta_port(1));
    until_succeeds(&fresh, &format!("adopt --backup {dir} --yes"));
    until_succeeds(&fresh, "status --check");
    assert!(old.tell(&node, "GET key").starts_with("-NOAUTH"));
    assert_eq!(old.tell(&node, "AUTH secret"), "+OK");
}
