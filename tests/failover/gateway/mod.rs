//! Tests of the gateway port, on which a cluster looks like one standalone Redis.
//!
//! Most clusters have two shards. The keys `b` and `c` and the home of database 2 begin in shard 1. The key `a` and
//! the home of database 1 begin in shard 2. A key with the hash tag `{a}` or `{b}` is in the slot of that key.

mod commands;
mod databases;
mod departures;
mod failures;
mod labels;
mod messages;
mod newer;
mod pinned;
mod plain;
mod planned;
mod users;

use crate::cluster::{ClusterAdmin, LIMIT};
use crate::standby::pair::{GATEWAY_OFFSET, Side, Size};
use crate::talk::{Talk, ask};
use capstan_proto::slot::Slot;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::{encode, info_field, tell};

const WITH_REPLICAS: Size = Size { shards: 2, replicas: 1 };
const WITHOUT_REPLICAS: Size = Size::without_replicas(2);
/// A hash tag of each shard.
const TAGS: [&str; 2] = ["{a}", "{b}"];
/// Stands for the reply of a command that has none.
const NO_REPLY: &str = "(no reply)";

/// Starts a cluster whose gateways retry for as long as a slow machine needs.
fn start(size: Size, flags: &[&str]) -> Side {
    let cluster = Side::start(size, flags);
    retry_patiently(&cluster);
    cluster
}

fn retry_patiently(cluster: &Side) {
    set_everywhere(cluster, "gateway-timeout", &LIMIT.as_millis().to_string());
}

/// Changes a cluster-wide setting, and waits until every node has it.
fn set_everywhere(cluster: &Side, name: &str, value: &str) {
    cluster.run(&format!("settings set {name} {value}"));
    for port in &cluster.ports {
        until("a node has the setting", || {
            ask(*port, &format!("CONFIG GET {name}")) == format!("*2 {name} {value}")
        });
    }
}

/// Connects to the gateway of the node whose client port is `node`.
fn connect(node: u16) -> Talk {
    Talk::to(node + GATEWAY_OFFSET)
}

fn connect_to_database(node: u16, db: u8) -> Talk {
    let mut client = connect(node);
    assert_eq!(client.ask(&format!("SELECT {db}")), "+OK");
    client
}

/// Sends each command after the previous reply, and asserts its reply.
#[track_caller]
fn expect(client: &mut Talk, exchanges: &[(&str, &str)]) {
    for (line, reply) in exchanges {
        assert_eq!(client.ask(line), *reply, "{line}");
    }
}

/// Sends all commands in one write, and then asserts their replies.
#[track_caller]
fn expect_pipelined(client: &mut Talk, exchanges: &[(&str, &str)]) {
    let commands = exchanges.iter().flat_map(|(line, _)| encode(&Vec::from_iter(line.split(' '))));
    client.0.send(&Vec::from_iter(commands)).expect("connected");
    for (line, reply) in exchanges.iter().filter(|(_, reply)| *reply != NO_REPLY) {
        assert_eq!(client.hear(), *reply, "{line}");
    }
}

/// Asserts that a command gets an error that contains all `parts`.
#[track_caller]
fn expect_error(client: &mut Talk, line: &str, parts: &[&str]) {
    let reply = client.ask(line);
    assert!(reply.starts_with('-') && parts.iter().all(|part| reply.contains(part)), "{line}: {reply}");
}

/// Returns a number from the INFO of the node whose client port is `node`.
#[track_caller]
fn statistic(node: u16, field: &str) -> u64 {
    let info = tell(local(node), "INFO clients stats").expect("the node answers");
    info_field(&info, field).and_then(|text| text.parse().ok()).expect(field)
}

/// Waits until exactly `count` commands are blocked on `primary`. Their clients must use another node's gateway.
#[track_caller]
fn await_blocked(primary: u16, count: u64) {
    until(&format!("{count} commands are blocked"), || statistic(primary, "blocked_clients") == count);
}

/// Makes a planned failover of shard `number`, and waits until the old primary is a ready replica.
fn fail_over(cluster: &Side, number: u64) {
    let before = cluster.shard(number);
    cluster.retry(&format!("failover {number}"));
    cluster.wait_for_another_epoch(&before);
    cluster.wait_until_ready();
}

/// Migrates `slot` to the other one of the two shards.
fn move_slot(cluster: &Side, slot: Slot) {
    let (from, to) = if cluster.shard(1).owns(slot.number()) { (1, 2) } else { (2, 1) };
    let args = ["move-slots", &from.to_string(), &to.to_string(), &slot.to_string()];
    cluster.wait("the slot moves", || cluster.succeeds(&args) || cluster.shard(to).owns(slot.number()));
}

fn home(db: u8) -> Slot {
    Slot::home_of(db).expect("a pinned database")
}

#[test]
fn sharded_cluster_answers_like_one_standalone_server() {
    let cluster = start(WITH_REPLICAS, &[]);
    let shard = cluster.shard(1);
    for node in [shard.primary, shard.replicas[0]] {
        commands::assert_handshake_is_standalone(node);
        commands::assert_keys_are_split_by_slot(node);
    }
    let node = shard.replicas[0];
    commands::assert_refusals_name_a_remedy(node);
    commands::assert_pipelines_keep_their_order(node);
    commands::assert_client_reply_silences_forwarded_commands(node);
    commands::assert_watch_guards_a_transaction(node, shard.primary);
    commands::assert_scripts_are_confined_and_shared(node);
    commands::assert_forged_redirect_is_not_followed(node, shard.primary);
    commands::assert_sets_combine_across_slots(node);
    newer::assert_fieldsets_belong_to_their_client(node);
    newer::assert_conditions_guard_a_transaction(node);
    newer::assert_blocked_moves_are_served(node, shard.primary);
    pinned::assert_databases_are_isolated(node);
    pinned::assert_any_keys_work_together(node);
    databases::assert_whole_database_commands_cover_all_shards(node);
    databases::assert_bless_scan_covers_all_shards(node);
}
