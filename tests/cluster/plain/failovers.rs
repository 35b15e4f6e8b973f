//! Failovers of a plain group.

use super::fixture::{PlainGroup, assert_closed, metrics, sentinel};
use super::model::{Model, read_lists};
use crate::metrics::get;
use capstan_tests::ports::local;
use capstan_tests::process::{pause, signal, try_signal};
use capstan_tests::talk::{Talk, ask};
use capstan_tests::wait::{eventually, until};
use capstan_tests::wire::Wire;
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

#[test]
#[ignore = "slow"]
fn all_databases_survive_a_full_sync_a_handover_a_crash_and_a_restart() {
    let (mut group, mut model) = (PlainGroup::start(2, &["--write-safety=strict"]), Model::new());
    let mut primary = Talk::to(group.primary());
    model.write(&mut primary, 300);
    let added = group.add_node();
    std::thread::scope(|scope| {
        let joining = scope.spawn(|| {
            until("it joins", || group.attempt(&format!("add-node {} --shard 1", local(added))).0 == 0);
        });
        while !joining.is_finished() {
            model.write(&mut primary, 20);
        }
    });
    group.await_health();
    assert_eq!(read_lists(added), model.lists);

    group.fail_over();
    group.await_health();
    let crashed = group.primary();
    model.write(&mut Talk::to(crashed), 300);
    signal(*group.processes(crashed).last().expect("a worker"), Signal::KILL);
    until("another node serves", || group.primary() != crashed);
    assert_eq!(read_lists(group.primary()), model.lists);
    group.await_health();
    model.write(&mut Talk::to(group.primary()), 300);
    group.await_health();

    let nodes = group.nodes.clone();
    nodes.iter().for_each(|port| _ = group.fleet.take_node(*port).stop(Signal::INT));
    nodes.iter().for_each(|port| group.start_node(*port));
    group.await_health();
    nodes.iter().for_each(|port| assert_eq!(read_lists(*port), model.lists));
}

#[test]
#[ignore = "slow"]
fn spare_node_closes_its_connections_when_it_becomes_a_replica() {
    let mut group = PlainGroup::start(1, &[]);
    let added = group.add_node();
    until("the node registers", || group.attempt("nodes").1.contains(&local(added).to_string()));
    let mut talk = Talk::to(added);
    assert_eq!(talk.ask("PING"), "+PONG");
    until("it joins", || group.attempt(&format!("add-node {} --shard 1", local(added))).0 == 0);
    group.await_health();
    let reply = talk.0.ask(&["GET", "a"]);
    assert!(reply.is_err(), "a replica has served a client that may take it for the primary: {reply:?}");
}

/// Adds 1 to forty counters in many lanes, which it does not declare.
const COUNT_ALL: &str = "for i = 1, 40 do redis.call('INCR', 'counter-' .. i) end return 1";

#[test]
#[ignore = "slow"]
fn handovers_split_no_script_and_lose_no_acknowledged_write() {
    let group = PlainGroup::start(2, &[]);
    let (is_done, acknowledged, unknown) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    let count = || {
        while !is_done.load(Relaxed) {
            let mut wire = Wire::connect(local(group.primary())).expect("it listens");
            while !is_done.load(Relaxed) {
                match wire.ask(&["EVAL", COUNT_ALL, "0"]) {
                    Ok(reply) if reply == b":1\r\n" => _ = acknowledged.fetch_add(1, Relaxed),
                    Ok(_) => break,
                    Err(_) => {
                        unknown.fetch_add(1, Relaxed);
                        break;
                    }
                }
            }
        }
    };
    std::thread::scope(|scope| {
        let _writers = [scope.spawn(count), scope.spawn(count)];
        let handovers = scope.spawn(|| {
            for _ in 0..5 {
                let before = acknowledged.load(Relaxed);
                until("scripts run", || acknowledged.load(Relaxed) > before + 20);
                group.fail_over();
            }
        });
        let ended = handovers.join();
        is_done.store(true, Relaxed);
        ended.expect("the handovers succeed");
    });
    let counters =
        Vec::from_iter((1..=40).map(|number| ask(group.primary(), &format!("GET counter-{number}"))));
    assert!(counters.iter().all(|counter| *counter == counters[0]), "{counters:?}");
    let (counted, acknowledged) = (counters[0].parse().expect("a number"), acknowledged.into_inner());
    assert!(
        (acknowledged..=acknowledged + unknown.into_inner()).contains(&counted),
        "{counted} of {acknowledged}"
    );
}

#[test]
#[ignore = "slow"]
fn handover_splits_no_transaction_whose_later_script_declares_no_key() {
    let group = PlainGroup::start(2, &[]);
    let demoted = group.primary();
    let mut wire = Wire::connect(local(demoted)).expect("it listens");
    let slow = "redis.call('SET', KEYS[1], 1) for _ = 1, 30000000 do end";
    let undeclared = "redis.call('SET', 'second', 1)";
    for command in
        [&["MULTI"][..], &["EVAL", slow, "1", "first"], &["EVAL", undeclared, "0"], &["SET", "third", "1"]]
    {
        wire.ask(command).expect("a reply");
    }
    wire.send(b"EXEC\r\n").expect("it is connected");
    until("the failover begins", || ask(sentinel(demoted), "SENTINEL FAILOVER mymaster") == "+OK");
    until("another node serves", || group.primary() != demoted);
    let written = ask(group.primary(), "EXISTS first second third");
    assert!(written == ":3" || written == ":0", "{written}");
}

/// Opens an idle, a subscribed and a blocked connection.
fn waiting_clients(port: u16) -> [Talk; 3] {
    let [mut idle, mut subscribed, mut blocked] = [port; 3].map(Talk::to);
    assert_eq!(subscribed.ask("SUBSCRIBE news"), "*3 subscribe news :1");
    blocked.say("BLPOP queue 0");
    until("it blocks", || idle.ask("INFO clients").contains("blocked_clients:1"));
    [idle, subscribed, blocked]
}

#[test]
#[ignore = "slow"]
fn primary_closes_its_connections_when_it_is_demoted_or_loses_its_lease() {
    let mut group = PlainGroup::start(2, &[]);
    let demoted = group.primary();
    // With ACL users, a node without the meta group refuses commands for a second reason.
    assert_eq!(ask(demoted, "ACL SETUSER reader on nopass +get"), "+OK");
    let mut clients = waiting_clients(demoted);
    assert_eq!(ask(sentinel(demoted), "SENTINEL FAILOVER mymaster"), "+OK");
    clients.iter_mut().for_each(assert_closed);
    // A connection that opens before the node calls itself a replica is closed without a reply.
    let mut misdirected = eventually("a write is refused", || {
        let mut talk = Talk::to(demoted);
        let reply = talk.0.tell("SET a 1").ok()?;
        assert!(reply.starts_with("-READONLY"), "{reply}");
        Some(talk)
    });
    assert_closed(&mut misdirected);
    assert_eq!(
        get(metrics(demoted), "/primary").expect("an answer"),
        (503, "replica: this node is a replica\n".into())
    );
    group.await_health();

    // Without the meta group and its witness, the primary learns nothing but the end of its lease.
    let (isolated, witness) = (group.primary(), group.processes(demoted));
    let mut clients = waiting_clients(isolated);
    group.fleet.pause_meta(1);
    witness.iter().copied().for_each(pause);
    clients.iter_mut().for_each(assert_closed);
    let mut late = Talk::to(isolated);
    let refusal = late.ask("GET a");
    assert!(refusal.starts_with("-READONLY ") && refusal.ends_with("ask for the primary again"), "{refusal}");
    assert_closed(&mut late);
    assert!(get(metrics(isolated), "/primary").expect("an answer").1.starts_with("no-lease"));
    witness.iter().for_each(|pid| try_signal(*pid, Signal::CONT).expect("it exists"));
    group.fleet.resume_meta(1);
    until("a primary writes again", || ask(group.primary(), "SET a 1") == "+OK");
}
