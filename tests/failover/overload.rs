//! Tests that an overloaded or suspended node only slows down: it keeps its lease, its replica and its
//! clients.

use crate::cluster::{Cluster, ClusterAdmin, now, pass_time, pause, signal};
use crate::talk::{Talk, ask};
use capstan_tests::dev::Shape;
use capstan_tests::wire::encode;
use rustix::process::Signal;

const ONE_SHARD: Shape = Shape { shards: 1, replicas: 1, meta: 1 };

fn info_number(port: u16, name: &str) -> u64 {
    let info = ask(port, "INFO");
    let value = info.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix(':')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {info}"))
}

fn write_megabytes(client: &mut Talk, count: usize) {
    let value = "v".repeat(1 << 20);
    for _ in 0..count {
        assert_eq!(client.0.ask(&["SET", "key", &value]).expect("a reply"), b"+OK\r\n");
    }
}

#[test]
#[ignore = "slow"]
fn burst_of_scripts_is_answered_and_is_no_stall() {
    const SCRIPT: &str = "for i = 1, 1000000 do end return redis.call('INCR', KEYS[1])";
    let cluster = Cluster::start(ONE_SHARD);
    let before = cluster.shard(1);
    let mut clients: Vec<Talk> = (0..400).map(|_| Talk::to(before.primary)).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.ask("PING"), "+PONG"));
    for (number, client) in clients.iter_mut().enumerate() {
        client.0.send(&encode(&["EVAL", SCRIPT, "1", &format!("key{number}")])).expect("sent");
    }
    clients.iter_mut().for_each(|client| assert_eq!(client.hear(), ":1"));
    assert!(!cluster.0.log(&format!("node-{}", before.primary)).contains("the replication log has stalled"));
    assert_eq!(cluster.shard(1).epoch, before.epoch, "{:#?}", cluster.history());
}

#[test]
#[ignore = "slow"]
fn stopped_replica_needs_a_full_sync_only_beyond_its_output_buffer_limit_and_the_wal() {
    let cluster = Cluster::with_long_lease(ONE_SHARD);
    let shard = cluster.shard(1);
    let (replica, mut client) = (cluster.worker(shard.replicas[0]), Talk::to(shard.primary));
    let limits =
        ["CONFIG", "SET", "repl-backlog-size", "1mb", "client-output-buffer-limit", "replica 48mb 0 0"];
    assert_eq!(client.0.ask(&limits).expect("a reply"), b"+OK\r\n");
    write_megabytes(&mut client, 1);
    assert_eq!(client.ask("WAIT 1 0"), ":1");
    let number = |name| info_number(shard.primary, name);
    let full_syncs = number("sync_full");

    pause(replica);
    write_megabytes(&mut client, 40);
    cluster.wait("INFO shows the replica's buffer", || number("mem_clients_slaves") > 38 << 20);
    assert!(number("used_memory") < 20 << 20, "the buffer does not count against maxmemory");
    signal(replica, Signal::CONT);
    assert_eq!(client.ask("WAIT 1 0"), ":1");
    assert_eq!(number("sync_full"), full_syncs);

    // The WAL is worth sending up to 64 MiB, because there is less data than that.
    assert_eq!(client.ask("CONFIG SET appendonly yes"), "+OK");
    cluster.wait("the WAL is on", || number("aof_rewrite_in_progress") == 0);
    for (megabytes, new_full_syncs) in [(52, 0), (140, 1)] {
        pause(replica);
        write_megabytes(&mut client, megabytes);
        cluster.wait("the buffer is given up", || number("mem_clients_slaves") == 0);
        signal(replica, Signal::CONT);
        assert_eq!(client.ask("WAIT 1 0"), ":1");
        assert_eq!(number("sync_full"), full_syncs + new_full_syncs);
        assert!(number("capstan_wal_sent_bytes") > 0);
    }
}

#[test]
#[ignore = "slow"]
fn suspended_node_does_not_take_its_clients_for_idle() {
    let cluster = Cluster::with_long_lease(ONE_SHARD);
    let port = cluster.shard(1).primary;
    let (worker, mut client) = (cluster.worker(port), Talk::to(port));
    assert_eq!(client.ask("CONFIG SET timeout 6"), "+OK");
    pause(worker);
    pass_time(now(), 7000);
    signal(worker, Signal::CONT);
    // Clients are checked once a second.
    pass_time(now(), 1500);
    assert_eq!(client.ask("PING"), "+PONG");
}
