//! A planned failover or a migration only delays the commands of a gateway's clients.

use super::{
    TAGS, WITH_REPLICAS, await_blocked, connect, connect_to_database, expect, expect_pipelined, fail_over,
    home, move_slot, start,
};
use crate::cluster::ClusterAdmin;
use crate::talk::Talk;
use capstan_proto::slot::Slot;
use capstan_tests::wait::until;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// The pause between two rounds of a counting client, which leaves the cores to the servers.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// Increments a counter of `client` in each shard three times, in one pipeline. A reply is as expected only if no
/// command has failed, has run twice, or has overtaken another.
fn count_round(client: &mut Talk, name: usize, round: u64) {
    let mut exchanges = Vec::new();
    for tag in TAGS {
        let (increment, before) = (format!("INCR {tag}counter{name}"), 3 * round);
        exchanges.extend([
            (increment.clone(), format!(":{}", before + 1)),
            ("MULTI".to_owned(), "+OK".to_owned()),
            (increment.clone(), "+QUEUED".to_owned()),
            ("EXEC".to_owned(), format!("*1 :{}", before + 2)),
            (increment, format!(":{}", before + 3)),
        ]);
    }
    let borrowed = exchanges.iter().map(|(line, reply)| (line.as_str(), reply.as_str()));
    expect_pipelined(client, &Vec::from_iter(borrowed));
}

/// Runs `operation` while each of `clients` counts, and once more after it.
pub(super) fn while_counting(clients: Vec<Talk>, operation: impl FnOnce()) {
    std::thread::scope(|scope| {
        // A client stops when its sender is dropped, which also happens if `operation` panics.
        let mut senders = Vec::new();
        for (name, mut client) in clients.into_iter().enumerate() {
            let (sender, stop) = channel::<()>();
            senders.push(sender);
            count_round(&mut client, name, 0);
            scope.spawn(move || {
                for round in 1..u64::MAX {
                    let is_last = stop.recv_timeout(ROUND_PAUSE) != Err(RecvTimeoutError::Timeout);
                    count_round(&mut client, name, round);
                    if is_last {
                        break;
                    }
                }
            });
        }
        operation();
    });
}

#[test]
fn failover_and_migration_repeat_reorder_and_refuse_no_command() {
    let cluster = start(WITH_REPLICAS, &[]);
    let shard = cluster.shard(1);
    let clients = vec![connect(shard.primary), connect_to_database(shard.replicas[0], 2)];
    while_counting(clients, || {
        fail_over(&cluster, 1);
        move_slot(&cluster, Slot::of_key(b"b"));
        move_slot(&cluster, home(2));
    });
}

#[test]
#[ignore = "slow"]
fn every_gateway_counts_through_repeated_failovers_and_migrations() {
    let cluster = start(WITH_REPLICAS, &[]);
    let clients = cluster.ports.iter().flat_map(|node| [0, 1].map(|db| connect_to_database(*node, db)));
    while_counting(clients.collect(), || {
        for shard in [1, 2, 1, 2] {
            fail_over(&cluster, shard);
            move_slot(&cluster, Slot::of_key(b"a"));
            move_slot(&cluster, home(1));
        }
    });
}

#[test]
#[ignore = "slow"]
fn blocked_consumers_follow_their_keys_and_a_departed_one_takes_nothing() {
    let cluster = start(WITH_REPLICAS, &[]);
    // This node never becomes a primary.
    let node = cluster.shard(2).replicas[0];
    let [mut producer, mut departing, mut popping, mut reading] = [node; 4].map(connect);
    expect(&mut producer, &[("XADD {b}stream 1-1 age old", "1-1")]);
    departing.say("BLPOP {b}abandoned 0");
    popping.say("BLPOP {b}list 0");
    reading.say("XREAD BLOCK 0 STREAMS {b}stream $");
    await_blocked(cluster.shard(1).primary, 3);
    fail_over(&cluster, 1);
    await_blocked(cluster.shard(1).primary, 3);
    move_slot(&cluster, Slot::of_key(b"b"));
    let owner = cluster.shard(2).primary;
    await_blocked(owner, 3);

    drop(departing);
    await_blocked(owner, 2);
    let exchanges = [
        ("RPUSH {b}abandoned job", ":1"),
        ("RPUSH {b}list first second", ":2"),
        ("XADD {b}stream 2-1 age new", "2-1"),
    ];
    expect(&mut producer, &exchanges);
    assert_eq!(popping.hear(), "*2 {b}list first");
    assert_eq!(reading.hear(), "*1 *2 {b}stream *1 *2 2-1 *2 age new");
    expect(&mut producer, &[("LLEN {b}abandoned", ":1"), ("LLEN {b}list", ":1")]);
    expect(&mut popping, &[("BLPOP {b}empty 0.05", "*-1")]);
}

#[test]
#[ignore = "slow"]
fn blocked_reader_of_samples_keeps_its_cursor_through_a_failover_and_a_migration() {
    let cluster = start(WITH_REPLICAS, &[]);
    let [mut writer, mut reader] = [cluster.shard(2).replicas[0]; 2].map(connect);
    until("time series are allowed", || writer.ask("TS.ADD {b}series 10 1") == ":10");
    reader.say("TS.READ {b}series $ BLOCK 0 3");
    await_blocked(cluster.shard(1).primary, 1);
    expect(&mut writer, &[("TS.ADD {b}series 20 2", ":20")]);
    fail_over(&cluster, 1);
    await_blocked(cluster.shard(1).primary, 1);
    expect(&mut writer, &[("TS.ADD {b}series 30 3", ":30")]);
    move_slot(&cluster, Slot::of_key(b"b"));
    await_blocked(cluster.shard(2).primary, 1);

    let replica = cluster.shard(2).replicas[0];
    let mut on_replica = Talk::to(replica);
    expect(&mut on_replica, &[("READONLY", "+OK")]);
    until("the replica serves the slot", || on_replica.ask("TS.READ {b}series +") == "*1 *2 :30 +3");
    on_replica.say("TS.READ {b}series $ BLOCK 0 1");
    await_blocked(replica, 1);

    expect(&mut writer, &[("TS.ADD {b}series 40 4", ":40")]);
    assert_eq!(reader.hear(), "*3 *2 :20 +2 *2 :30 +3 *2 :40 +4");
    assert_eq!(on_replica.hear(), "*1 *2 :40 +4");
    expect(&mut reader, &[("TS.READ {b}series + BLOCK 20 2", "*1 *2 :40 +4")]);
}

#[test]
#[ignore = "slow"]
fn exec_answers_null_after_its_watched_slot_has_failed_over_or_moved() {
    let cluster = start(WITH_REPLICAS, &[]);
    let mut client = connect(cluster.shard(1).primary);
    let changes: [&dyn Fn(); 2] = [&|| fail_over(&cluster, 1), &|| move_slot(&cluster, Slot::of_key(b"b"))];
    let increment = |reply| [("MULTI", "+OK"), ("INCR b", "+QUEUED"), ("EXEC", reply)];
    for change in changes {
        expect(&mut client, &[("SET b 0", "+OK"), ("WATCH b", "+OK")]);
        change();
        expect(&mut client, &increment("*-1"));
        expect(&mut client, &[("WATCH b", "+OK")]);
        expect(&mut client, &increment("*1 :1"));
    }
}
