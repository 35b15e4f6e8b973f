//! Compares what each node holds with the model, and with what the meta group says about the node.

use super::client::call_gateway;
use super::cluster::{Cluster, Shard};
use super::keys::PINNED_DATABASES;
use crate::model::{Command, Entry, Key, Model, command};
use capstan_tests::ports::local;
use capstan_tests::wait::{LIMIT, try_until};
use capstan_tests::wire::{Value, Wire, info_field, tell};
use std::collections::BTreeSet;
use std::io;

/// Waits until every member has the role, the slots and the keys that it should have, and is reported as ready.
pub(super) fn await_agreement(cluster: &Cluster, model: &Model) {
    let attempt = || {
        for shard in cluster.shards() {
            for port in shard.nodes() {
                let compared = compare_role(port, &shard, cluster.setup.is_plain)
                    .and_then(|()| compare_keys(port, &shard, model));
                compared.map_err(|why| {
                    let state = cluster.node(port).unwrap_or_default()["copy_state"].clone();
                    io::Error::other(format!("node {port} of shard {} ({state}): {why}", shard.number))
                })?;
            }
        }
        Ok(())
    };
    try_until(LIMIT, "the nodes do not match the model", attempt).expect("agreement");
}

/// Asserts that the primaries have exactly the model's keys now, because of what a report has claimed.
pub(super) fn assert_primaries_have(cluster: &Cluster, model: &Model, claim: &str) {
    for shard in cluster.shards() {
        compare_keys(shard.primary, &shard, model)
            .unwrap_or_else(|why| panic!("{claim}, but node {}: {why}", shard.primary));
    }
}

fn require(holds: bool, failure: impl FnOnce() -> String) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(failure())) }
}

/// Checks that a primary serves exactly its shard's slots with none open, and that a replica follows that primary.
fn compare_role(port: u16, shard: &Shard, is_plain: bool) -> io::Result<()> {
    if port != shard.primary {
        let info = tell(local(port), "INFO replication")?;
        let link = ["master_port", "master_link_status"].map(|field| info_field(&info, field));
        return require(link == [Some(&*shard.primary.to_string()), Some("up")], || {
            format!("follows {link:?}")
        });
    }
    if is_plain {
        // It has all slots, and its replica's link shows that it is the primary.
        return Ok(());
    }
    let nodes = tell(local(port), "CLUSTER NODES")?;
    let own = nodes.lines().find(|line| line.contains("myself,master")).unwrap_or_default();
    let range = |word: &str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    };
    let ranges: Option<Vec<_>> = own.split(' ').skip(8).map(range).collect();
    let slots = ranges.map(|ranges| BTreeSet::from_iter(ranges.into_iter().flatten()));
    require(!own.is_empty() && slots.as_ref() == Some(&shard.slots), || {
        format!("describes itself as {own:.300}")
    })
}

fn entries_of<'m>(shard: &Shard, model: &'m Model, database: u8) -> Vec<(&'m Key, &'m Entry)> {
    model.iter().filter(|(key, _)| key.database == database && shard.slots.contains(&key.slot())).collect()
}

/// Checks a node's number of keys in `database`, and a primary's values. `capstan verify` compares those of replicas.
fn compare_pinned_keys(port: u16, shard: &Shard, model: &Model, database: u8) -> io::Result<()> {
    let (entries, info) = (entries_of(shard, model, database), tell(local(port), "INFO keyspace")?);
    let counts = info_field(&info, &format!("db{database}")).unwrap_or("keys=0,");
    require(counts.starts_with(&format!("keys={},", entries.len())), || {
        format!("has {counts} in database {database}, and not {} keys", entries.len())
    })?;
    if port != shard.primary {
        return Ok(());
    }
    let reads = Vec::from_iter(entries.iter().flat_map(|(key, entry)| entry.reads(&key.name)));
    let replies = call_gateway(port, database, &reads)?;
    entries.iter().zip(replies.chunks(2)).try_for_each(|((key, entry), replies)| {
        require(entry.matches(&replies[0], &replies[1]), || {
            format!("{key:?} is {:.100}", format!("{replies:?}"))
        })
    })
}

fn compare_keys(port: u16, shard: &Shard, model: &Model) -> io::Result<()> {
    for database in PINNED_DATABASES {
        compare_pinned_keys(port, shard, model, database)?;
    }
    compare_first_database(port, entries_of(shard, model, 0))
}

/// Checks that the standalone server at `port` has exactly the model's database 0, with the same protected keys.
pub(super) fn compare_copy(port: u16, model: &Model) -> io::Result<()> {
    let entries = Vec::from_iter(model.iter().filter(|(key, _)| key.database == 0));
    compare_first_database(port, entries.clone())?;
    let mut wire = Wire::connect(local(port))?;
    entries.into_iter().try_for_each(|(key, entry)| {
        let flags = wire.call(&["BLESS", "GET", &key.name])?;
        let is_protected = flags.items().is_some_and(|flags| !flags.is_empty());
        require(is_protected == entry.is_protected, || format!("{} has the flags {flags:?}", key.name))
    })
}

fn compare_first_database(port: u16, entries: Vec<(&Key, &Entry)>) -> io::Result<()> {
    let mut wire = Wire::connect(local(port))?;
    wire.call(&["READONLY"])?;
    let expected = BTreeSet::from_iter(entries.iter().map(|(key, _)| key.name.clone()));
    let listed = wire.call(&command(&["KEYS", "*"]))?;
    let found = BTreeSet::from_iter(listed.items().unwrap_or_default().iter().filter_map(Value::text));
    require(found == expected, || {
        let [missing, extra] = [&expected - &found, &found - &expected];
        format!("lacks {:.200} and has too many: {:.200}", format!("{missing:?}"), format!("{extra:?}"))
    })?;
    for (key, entry) in entries {
        let [value, expiry]: [Command; 2] = entry.reads(&key.name);
        let (value, expiry) = (wire.call(&value)?, wire.call(&expiry)?);
        require(entry.matches(&value, &expiry), || format!("{} is {:.100}", key.name, format!("{value:?}")))?;
    }
    Ok(())
}

/// Asserts that no primary has a slot that is marked as MIGRATING or IMPORTING, as `tool` has claimed.
pub(super) fn assert_no_open_slot(cluster: &Cluster, tool: &str) {
    assert_eq!(cluster.error("open-slots"), None, "{tool} has succeeded");
}

/// Asserts that the node at `port` is a replica of `shard` that could take over, as a subcommand has claimed.
pub(super) fn assert_ready_replica(cluster: &Cluster, port: u16, shard: u64) {
    let node = cluster.node(port).expect("a node of the cluster");
    assert!(node["shard"] == shard && node["role"] == "replica" && node["whole"] == true, "{node}");
}
