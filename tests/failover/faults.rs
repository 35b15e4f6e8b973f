//! Runs faults that only a lease's expiry resolves, and measures the recovery times. Each is injected
//! `CAPSTAN_FAULTS` times (default 1) into the same cluster, each time at the current primary.

use crate::cluster::{ClusterAdmin, Shard, now};
use crate::cuts::answer;
use crate::load::{Load, Outcome};
use crate::pauses::address;
use capstan_tests::process::wait_until;
use capstan_tests::wire::Wire;

/// The numbers of the faults.
pub(crate) fn rounds() -> impl Iterator<Item = u32> {
    let wanted = std::env::var("CAPSTAN_FAULTS").ok().filter(|text| !text.is_empty());
    let count = wanted.map_or(1, |text| text.parse().expect("CAPSTAN_FAULTS is a number"));
    1..=count
}

/// The timestamps of one fault, in nanoseconds of `CLOCK_BOOTTIME`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fault {
    /// When the fault was in effect. No heartbeat of the old primary arrived later, so its lease cannot start
    /// later.
    pub(crate) done: u64,
    /// When another primary had executed a command.
    pub(crate) served: u64,
    /// When the cluster had fully recovered.
    over: u64,
}

impl Fault {
    /// Waits until the only replica of a shard executes a write, which must be the first of its key.
    pub(crate) fn answered(
        cluster: &impl ClusterAdmin,
        before: &Shard,
        done: u64,
        key: &str,
    ) -> (Self, Shard) {
        let [successor] = before.replicas[..] else { panic!("one replica: {before:?}") };
        let mut said = String::new();
        let serves = wait_until(crate::cluster::LIMIT, || {
            said = answer(successor, key);
            said.starts_with(':')
        });
        let served = now();
        assert!(serves, "the replica still says {said}\n{}", cluster.logs());
        assert_eq!(said, ":1");
        let after = cluster.wait_for_another_primary(before);
        assert_eq!(after.primary, successor);
        (Self { done, served, over: served }, after)
    }

    /// Waits until the old primary follows the new one, and clients are served again.
    pub(crate) fn heals(self, cluster: &impl ClusterAdmin, load: &Load, after: &Shard, key: &str) -> Self {
        // It stays whole, whatever it lacks: that it has once been so is what the word says.
        let replicas = || {
            let mut wire = Wire::connect(address(after.primary))?;
            wire.ask(&["INCR", key]).and_then(|_| wire.tell("WAIT 1 1000"))
        };
        cluster.wait("a write reaches the replica", || replicas().is_ok_and(|count| count == ":1"));
        cluster.wait_until_whole();
        load.wait_for(1000);
        Self { over: now(), ..self }
    }
}

/// Says how long each fault took.
pub(crate) fn report(test: &str, outcome: &Outcome, shard: &Shard, faults: &[Fault]) {
    let mut longest = (0, 0);
    for (number, fault) in (1..).zip(faults) {
        let served = (fault.served - fault.done) / 1_000_000;
        let silence = outcome.longest_silence_within(shard, fault.done..fault.over);
        println!(
            "{test} {number}: another primary served after {served} ms, clients heard nothing for {silence} ms"
        );
        outcome.say_worst(test, silence);
        outcome.say_worst(&format!("{test}:replaced"), served);
        longest = (longest.0.max(served), longest.1.max(silence));
    }
    let (served, silence) = longest;
    println!("{test}: of {} faults the longest took {served} ms, for clients {silence} ms", faults.len());
    outcome.say_totals(test);
}
