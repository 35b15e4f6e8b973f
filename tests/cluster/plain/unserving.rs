//! What the clients of a node see that does not serve as the primary: a spare, and a primary that is cut off,
//! suspended or demoted.

use super::fixture::{PlainGroup, assert_closed, metrics, sentinel};
use crate::metrics::get;
use capstan_tests::ports::local;
use capstan_tests::process::{pause, signal};
use capstan_tests::talk::{Talk, ask};
use capstan_tests::wait::until;
use capstan_tests::wire::{encode, tell};
use rustix::process::Signal;

const KEYLESS: [&str; 3] = ["EVAL", "return redis.call('INCR', 'counter')", "0"];

fn says(port: u16, command: &str, text: &str) -> bool {
    tell(local(port), command).is_ok_and(|reply| reply.contains(text))
}

/// Asserts that a node calls itself a replica of `primary` (host and port), with its link down.
#[track_caller]
fn assert_unlinked_replica(port: u16, (host, primary): (&str, u16)) {
    let info = ask(port, "INFO replication");
    let expected = format!("role:slave master_host:{host} master_port:{primary} master_link_status:down");
    assert!(info.contains(&expected), "{info}");
    let role = ask(port, "ROLE");
    assert!(role.starts_with(&format!("*5 slave {host} :{primary} connect :")), "{role}");
    assert!(ask(port, "HELLO 2").contains("role replica"));
    let page = get(metrics(port), "/metrics").expect("an answer").1;
    assert!(!page.contains("capstan_replication_link_up"), "it has no link to raise an alert for");
}

/// Asserts that a script without keys gets READONLY and a close, alone and in a transaction.
#[track_caller]
fn assert_scripts_are_refused(port: u16) {
    for commands in [&[&KEYLESS[..]][..], &[&["MULTI"], &KEYLESS, &["EXEC"]]] {
        let mut talk = Talk::to(port);
        commands.iter().for_each(|command| talk.0.send(&encode(command)).expect("it is connected"));
        let replies = Vec::from_iter(commands.iter().map(|_| talk.hear())).concat();
        assert!(replies.contains("-READONLY This node does not serve as the primary"), "{replies}");
        assert_closed(&mut talk);
    }
}

#[test]
#[ignore = "slow"]
fn node_outside_the_shard_calls_itself_a_replica_and_refuses_scripts() {
    let mut group = PlainGroup::without_nodes(&[]);
    let primary = group.add_node();
    until("it listens", || says(primary, "PING", "PONG"));
    assert_unlinked_replica(primary, ("?", 0));
    assert_eq!(ask(primary, "CONFIG SET replica-serve-stale-data no"), "+OK");
    assert_eq!(ask(primary, "PING"), "+PONG");
    group.create();
    assert!(says(primary, "ROLE", "master") && says(primary, "INFO replication", "role:master"));

    let spare = group.add_node();
    until("it knows the primary", || says(spare, "INFO replication", &format!("master_port:{primary}")));
    assert_unlinked_replica(spare, ("127.0.0.1", primary));
    assert_scripts_are_refused(spare);
    assert_eq!(ask(spare, "CONFIG SET replica-serve-stale-data no"), "+OK");
    assert!(["PING", "DBSIZE", "SCAN 0"].iter().all(|command| says(spare, command, "MASTERDOWN")));
}

#[test]
#[ignore = "slow"]
fn primary_without_a_lease_delays_scripts_and_then_calls_itself_a_replica() {
    let mut group = PlainGroup::start(2, &[]);
    let (primary, witness) = (group.primary(), group.processes(group.replicas()[0]));
    let [mut idle, mut waiting] = [primary; 2].map(Talk::to);
    group.fleet.pause_meta(1);
    witness.iter().copied().for_each(pause);
    until("the lease has ended", || says(primary, "INFO everything", "capstan_lease_source:none"));
    waiting.0.send(&encode(&KEYLESS)).expect("it is connected");
    // The script waits until the node closes its connections, or refuses it at the same moment.
    if let Ok(reply) = waiting.0.reply() {
        assert!(reply.starts_with(b"-READONLY"), "{}", reply.escape_ascii());
    }
    assert_closed(&mut idle);
    assert_scripts_are_refused(primary);
    assert_unlinked_replica(primary, ("127.0.0.1", primary));

    witness.iter().for_each(|pid| signal(*pid, Signal::CONT));
    group.fleet.resume_meta(1);
    until("a primary serves again", || says(group.primary(), "ROLE", "master"));
    assert_eq!(ask(group.primary(), "EXISTS counter"), ":0");
}

#[test]
#[ignore = "slow"]
fn blocked_clients_of_a_demoted_primary_see_only_the_close() {
    let group = PlainGroup::start(2, &[]);
    let demoted = group.primary();
    let commands =
        ["BLPOP queue 0", "BZPOPMIN ranks 0", "XREAD BLOCK 0 STREAMS events $", "WAIT 5 0", "WAITAOF 0 5 0"];
    let block = |command: &&str| {
        let mut talk = Talk::to(demoted);
        talk.say(command);
        talk
    };
    let mut blocked = Vec::from_iter(commands.iter().cycle().take(100).map(block));
    until("they block", || ask(demoted, "CLIENT LIST").matches("flags=b").count() == blocked.len());
    until("the failover begins", || says(sentinel(demoted), "SENTINEL FAILOVER mymaster", "+OK"));
    blocked.iter_mut().for_each(assert_closed);
}
