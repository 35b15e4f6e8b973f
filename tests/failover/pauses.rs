//! Tests of a primary that is frozen for longer than its lease, and then resumes.

use crate::cluster::{Cluster, ClusterAdmin, DEFAULT, Shard, now, pause, signal};
use crate::faults::{Fault, report, rounds};
use crate::load::Load;
use crate::talk::{Talk, ask};
use rustix::process::Signal;

pub(crate) use capstan_tests::ports::local as address;

/// A key of these slots.
pub(crate) fn key_of(shard: &Shard, prefix: &str) -> String {
    let mut keys = (0..).map(|number| format!("{prefix}-{number}"));
    keys.find(|key| shard.owns_key(key)).expect("some key has such a slot")
}

/// A reply; nothing if the connection has ended instead. Silence is neither.
pub(crate) fn ended_or(reply: std::io::Result<Vec<u8>>) -> Option<Vec<u8>> {
    let silent = [std::io::ErrorKind::WouldBlock, std::io::ErrorKind::TimedOut];
    match reply {
        Ok(reply) => Some(reply),
        Err(end) => {
            assert!(!silent.contains(&end.kind()), "the client was told nothing: {end}");
            None
        }
    }
}

/// Pauses whoever leads beyond its lease, and looks at what it does when it wakes up behind its successor.
fn pauses(cluster: &Cluster, load: &Load, before: &Shard, key: &str) -> (Fault, Shard) {
    let worker = cluster.worker(before.primary);
    let mut old = Talk::to(before.primary);
    assert_eq!(old.ask(&format!("INCR {{{key}}}")), ":1");
    pause(worker);
    let paused = now();
    // What lies in its socket when it wakes up.
    old.say(&format!("INCR {key}"));
    let (fault, after) = Fault::answered(cluster, before, paused, key);
    signal(worker, Signal::CONT);

    // An error, or the end of the connection: never the 1 or the 2 of a second writer.
    if let Some(reply) = ended_or(old.0.reply()) {
        assert!(reply.starts_with(b"-"), "the old primary acknowledged {reply:?}");
    }
    for command in ["INCR", "GET"] {
        let reply = ask(before.primary, &format!("{command} {key}"));
        assert!(reply.starts_with("-MOVED") || reply.starts_with("-CLUSTERDOWN"), "{reply}");
    }
    assert_eq!(ask(after.primary, &format!("GET {key}")), "1");
    (fault.heals(cluster, load, &after, key), after)
}

#[test]
#[ignore = "slow"]
fn a_primary_paused_beyond_its_lease_serves_nothing_afterwards() {
    let cluster = Cluster::start(DEFAULT);
    cluster.shortest_lease();
    let load = Load::start(&cluster.0.nodes(), 20);
    let first = cluster.shard(1);
    let mut before = first.clone();
    let mut faults = Vec::new();
    for round in rounds() {
        let (fault, after) = pauses(&cluster, &load, &before, &key_of(&before, &format!("paused-{round}")));
        faults.push(fault);
        before = after;
    }
    let outcome = load.finish();
    report("paused", &outcome, &first, &faults);
    outcome.lost_only_in(&first);
    assert!(cluster.nobody_served_twice() > 1000);
}

#[test]
#[ignore = "slow"]
fn a_pause_within_the_lease_changes_nothing() {
    let cluster = Cluster::start(DEFAULT);
    let load = Load::light(&cluster.0.nodes(), 4);
    let begun = now();
    // A primary that was founded a moment ago is given the time of a lease anyway.
    cluster.wait("the primaries are no longer young", || now() - begun > 5_500_000_000);
    let before = cluster.shard(1);
    let worker = cluster.worker(before.primary);
    pause(worker);
    let paused = now();
    // For three fifths of the lease, which is 5 s; another shard goes on.
    let other = cluster.shard(2);
    let key = key_of(&other, "meanwhile");
    let mut client = Talk::to(other.primary);
    for turn in (1..).take_while(|_| now() - paused < 3_000_000_000) {
        assert_eq!(client.ask(&format!("INCR {key}")), format!(":{turn}"));
    }
    signal(worker, Signal::CONT);
    load.wait_for(1000);
    let outcome = load.finish();
    assert_eq!(cluster.shard(1), before);
    assert_eq!(outcome.lost(), 0, "{:?}", outcome.lost);
    cluster.nobody_served_twice();
}
