//! Tests in which a new meta group adopts the nodes of a lost one (rule `one-meta-group`), following
//! docs/operations/disaster-recovery.md.

use super::load::{self, Client, Load};
use super::{FILLED, backed_up, client, fill, is_refused, restores, run, started, until_all_write};
use crate::servers::Servers;
use crate::{addresses, list, text};

/// Returns the primary and the epoch of each shard.
fn leads(servers: &Servers) -> Vec<(String, u64)> {
    let topology = run(servers, "topology");
    let lead = |shard: &serde_json::Value| {
        let primary = list(&topology["nodes"]).iter().find(|node| node["id"] == shard["primary"])?;
        Some((text(&primary["address"]).to_owned(), shard["epoch"].as_u64()?))
    };
    list(&topology["shards"]).iter().filter_map(lead).collect()
}

fn until_well(servers: &Servers, line: &str) {
    servers.wait(line, |all| all.verb(&Vec::from_iter(line.split(' '))).0 == 0);
}

#[test]
fn all_meta_servers_are_lost_under_load_and_no_acknowledged_write_is_missing_after_adoption() {
    let mut servers = Servers::start(3, &["127.0.0.1"; 6]);
    servers.wait("all have registered", |all| addresses(all).len() == 6);
    servers.wait("the level is raised", |all| all.json(&["topology"])["level"].as_u64() >= Some(5));
    let nodes = addresses(&servers);
    run(&servers, &format!("create --yes --replicas 1 {}", nodes.join(" ")));
    run(&servers, "settings set migration-rate 1000");
    fill(&mut client(&servers));
    let (load, adopt) = (Load::start(&nodes[0]), format!("adopt {} --patience 60 --yes", nodes[0]));
    is_refused(&servers, &adopt, "not fresh");
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path().display().to_string();
    let cut = backed_up(&servers, &load, &dir);
    let moving = servers.going_on(&["move-slots", "1", "2", "0-5000"]);
    servers.wait("slots move", |all| run(all, "history").to_string().contains("began migration"));
    until_all_write(&servers, &load);
    let before = leads(&servers);

    servers.lose_metas();
    drop(moving);
    servers.kill_worker(&before[2].0);
    servers.found(3);
    until_well(&servers, &format!("{adopt} --dry-run"));
    let first = servers.going_on(&Vec::from_iter(adopt.split(' ')));
    first.line_with("a lease of the lost group may last");
    drop(first);
    // Kill a worker after its node was adopted, but before the cluster state is restored.
    servers.kill_worker(&before[2].0);
    until_well(&servers, &adopt);
    until_all_write(&servers, &load);
    assert!(list(&servers.json(&["adopt"])["adopted"]).is_empty());
    assert!(leads(&servers).iter().zip(&before).all(|(now, then)| now.1 > then.1 + 1000));

    let acknowledged = load.counts();
    drop(load);
    until_well(&servers, "verify");
    let led = leads(&servers).remove(0);
    servers.kill_worker(&led.0);
    servers.wait("a failover", |all| leads(all)[0].1 > led.1);
    let mut client = client(&servers);
    load::is_a_cut(&mut client, [acknowledged, acknowledged.map(|_| u64::MAX - 1)]);
    FILLED.iter().for_each(|(command, answer)| assert_eq!(client.ask(command), *answer, "{command}"));
    restores(&servers, &format!("{dir} --replace"), cut);
}

#[test]
fn an_adopted_node_stays_with_its_new_group_when_the_old_one_is_back_and_one_that_was_away_follows_later() {
    let (mut old, fresh, folder) = (started(2), started(0), tempfile::tempdir().expect("a folder"));
    let (nodes, dir) = (addresses(&old), folder.path().display());
    run(&old, &format!("create --yes --replicas 1 {}", nodes.join(" ")));
    run(&old, &format!("backup create {dir} --topology-only"));
    // Neither the new setting nor the failover is in the backup.
    run(&old, "settings set restart-wait 1000");
    if leads(&old)[0].0 != nodes[1] {
        until_well(&old, "failover 1");
    }
    client(&old).ask("SET kept 1");
    until_well(&old, "verify");
    old.stop_meta(old.meta_port(1));
    old.stop_node(&nodes[1]);

    let adopt = format!("adopt --backup {dir} --yes");
    is_refused(&fresh, &adopt, &format!("--without {}", nodes[1]));
    until_well(&fresh, &format!("{adopt} --without {}", nodes[1]));
    old.found(1);
    fresh.wait("the replica takes over", |_| old.tell(&nodes[0], "SET later 2") == "+OK");

    // Both nodes start with the old group's `--meta`.
    old.kill_worker(&nodes[0]);
    old.node("127.0.0.1");
    until_well(&fresh, &format!("adopt {} --yes", nodes[1]));
    until_well(&fresh, "verify");
    assert_eq!(["GET kept", "GET later"].map(|get| Client::of(&nodes[1]).ask(get)), ["1", "2"]);
    old.stop_node(&nodes[0]);
    fresh.wait("its supervisor tells the new group", |all| {
        run(all, "history").to_string().contains("supervisor saw")
    });
}
