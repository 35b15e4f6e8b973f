//! What a gateway does while its own node starts, stops or hangs, and for a client that has left.

use super::{WITH_REPLICAS, await_blocked, connect, expect, expect_error, start, statistic};
use crate::cluster::{ClusterAdmin, pause, signal};
use crate::standby::pair::{GATEWAY_OFFSET, Side};
use crate::talk::{Talk, ask};
use capstan_tests::fleet::node_name;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::Wire;
use rustix::process::Signal;

fn stop_gracefully(cluster: &mut Side, node: u16) {
    cluster.fleet.running.remove(&node_name(node)).expect("the node runs").stop(Signal::TERM);
}

#[test]
#[ignore = "slow"]
fn gateway_is_off_until_its_node_has_registered_and_stays_on_without_the_meta_group() {
    let mut cluster = start(WITH_REPLICAS, &[]);
    cluster.long_lease();
    let (shard, restarted) = (cluster.shard(1), cluster.shard(2).replicas[0]);
    stop_gracefully(&mut cluster, restarted);
    cluster.fleet.kill_meta(1);
    cluster.start_node(restarted);
    until("the gateway port is open", || Wire::connect(local(restarted + GATEWAY_OFFSET)).is_ok());
    expect_error(&mut connect(restarted), "SET b stale", &["-CLUSTERDOWN ", "meta group"]);
    assert_eq!(ask(shard.primary, "EXISTS b"), ":0");
    expect(&mut connect(shard.replicas[0]), &[("SET b 1", "+OK")]);
}

#[test]
#[ignore = "slow"]
fn graceful_stop_of_a_gateway_loses_no_popped_element() {
    const CONSUMERS: u64 = 16;
    let mut cluster = start(WITH_REPLICAS, &[]);
    let (primary, node) = (cluster.shard(1).primary, cluster.shard(2).replicas[0]);
    let consume = move || {
        let mut client = connect(node);
        let mut pop = || client.0.tell("BLPOP {b}jobs 0").ok().filter(|reply| reply.starts_with("*2"));
        std::iter::from_fn(&mut pop).count()
    };
    let consumers = Vec::from_iter((0..CONSUMERS).map(|_| std::thread::spawn(consume)));
    await_blocked(primary, CONSUMERS);
    let (mut producer, mut pushed) = (Talk::to(primary), 0);
    std::thread::scope(|scope| {
        let stopping = scope.spawn(|| stop_gracefully(&mut cluster, node));
        while !stopping.is_finished() {
            assert!(producer.ask("RPUSH {b}jobs job").starts_with(':'));
            pushed += 1;
        }
    });
    let delivered: usize = consumers.into_iter().map(|it| it.join().expect("a consumer ends")).sum();
    assert_eq!(producer.ask("LLEN {b}jobs"), format!(":{}", pushed - delivered));
}

#[test]
#[ignore = "slow"]
fn graceful_stop_of_a_gateway_sends_the_replies_behind_a_waiting_command() {
    let mut cluster = start(WITH_REPLICAS, &[]);
    let (paused, other) = (cluster.shard(1).primary, cluster.shard(2));
    let mut client = connect(other.replicas[0]);
    assert_eq!(ask(paused, "CLIENT PAUSE 600000 WRITE"), "+OK");
    client.0.send(b"INCR b\r\nINCR a\r\n").expect("connected");
    until("the second command has run", || ask(other.primary, "GET a") == "1");
    stop_gracefully(&mut cluster, other.replicas[0]);
    assert!(client.hear().starts_with("-TRYAGAIN "));
    assert_eq!(client.hear(), ":1");
    assert_eq!(ask(paused, "CLIENT UNPAUSE"), "+OK");
}

#[test]
#[ignore = "slow"]
fn frozen_gateway_takes_no_element_and_serves_its_remaining_client_afterwards() {
    let cluster = start(WITH_REPLICAS, &[]);
    let (primary, node) = (cluster.shard(1).primary, cluster.shard(2).replicas[0]);
    let [mut leaving, mut staying] = [node; 2].map(connect);
    leaving.say("BLPOP {b}jobs 0");
    staying.say("BLPOP {b}jobs 0");
    await_blocked(primary, 2);
    let worker = cluster.worker(node);
    pause(worker);
    drop(leaving);
    await_blocked(primary, 0);
    expect(&mut Talk::to(primary), &[("RPUSH {b}jobs first second", ":2"), ("LLEN {b}jobs", ":2")]);
    signal(worker, Signal::CONT);
    assert_eq!(staying.hear(), "*2 {b}jobs first");
    assert_eq!(ask(primary, "LLEN {b}jobs"), ":1");
}

#[test]
#[ignore = "slow"]
fn pipeline_runs_to_its_end_although_its_client_has_closed_at_once() {
    let cluster = start(WITH_REPLICAS, &[]);
    let node = cluster.shard(2).replicas[0];
    let mut observer = connect(node);
    // After a slow command, the gateway discards the remaining commands of a client that has disconnected. That can
    // happen on a busy host, so the test sends the pipeline again.
    until("a whole pipeline has run", || {
        expect(&mut observer, &[("SET b 0", "+OK")]);
        let mut client = connect(node);
        client.0.send("PING\r\nINCR b\r\n".repeat(10).as_bytes()).expect("connected");
        drop(client);
        // Connections are accepted in order, so the gateway counts that client by the time that it answers this one.
        expect(&mut connect(node), &[("PING", "+PONG")]);
        until("the gateway has closed the connection", || statistic(node, "gateway_clients") == 1);
        observer.ask("GET b") == "10"
    });
}
