//! Tests what clients see when the meta group fails. With default settings, losing the leader has no effect.
//! With `cluster-serve-without-meta no`, losing the quorum stops every shard at the end of its grant, until
//! the quorum is back.

use crate::nodes::ask;
use crate::operator::{LIMIT, Operator};
use crate::writers::{Seen, Writers};
use capstan_proto::env::{BootInstant, Clock, RealClock};
use capstan_proto::timing::{
    FAILURE_TIMEOUT_DEFAULT_MS, FAILURE_TIMEOUT_FLOOR_MS, LEASE_TTL_DEFAULT_MS, heartbeat_every_ms,
};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::ports::port_of;
use capstan_tests::process::{is_stopped, signal, wait_until};
use capstan_tests::timing;
use rustix::process::Signal;
use std::time::Duration;

/// The lease of the cluster that serves only under grants. It is also its failure timeout.
const TTL: Duration = Duration::from_millis(FAILURE_TIMEOUT_FLOOR_MS);
/// Maximum age of the last lease renewal when the quorum is lost: one heartbeat interval, plus its round
/// trip.
const RENEWAL_AGE_MAX: Duration = Duration::from_millis(2 * heartbeat_every_ms(FAILURE_TIMEOUT_FLOOR_MS));

/// Starts three primaries without replicas, and waits until each has borrowed a witness.
fn cluster() -> (DevCluster, Operator) {
    let cluster = DevCluster::start(Shape { shards: 3, replicas: 0, meta: 3 }, &[]).expect("a cluster");
    let operator = Operator::new(cluster.admin.clone());
    all_report(&cluster, "capstan_witnesses:1");
    (cluster, operator)
}

/// Waits until the `INFO cluster` of every node contains `field`.
fn all_report(cluster: &DevCluster, field: &str) {
    for node in cluster.nodes() {
        assert!(wait_until(LIMIT, || ask(node, "INFO cluster").contains(field)), "{node} never has {field}");
    }
}

fn pid_at(cluster: &DevCluster, address: &str) -> u32 {
    cluster.pid_at(port_of(address)).expect("a process at this port")
}

fn now() -> BootInstant {
    RealClock.boot()
}

/// Waits until something is so of every writer.
fn all(writers: &Writers, what: &str, so: impl Fn(&Seen) -> bool) {
    let done = wait_until(LIMIT, || writers.seen().iter().all(&so));
    assert!(done, "never: {what}; {:?}", writers.seen().iter().map(|s| s.refused.last()).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow"]
fn clients_notice_nothing_while_the_leader_of_the_meta_group_is_killed_and_while_it_hangs() {
    let (cluster, operator) = cluster();
    let writers = Writers::start(&cluster.nodes());
    all(&writers, "a first write", |seen| !seen.acknowledged.is_empty());
    for fault in [Signal::KILL, Signal::STOP] {
        let old = operator.leader();
        let pid = pid_at(&cluster, &old.address);
        let lost = now();
        signal(pid, fault);
        // A killed one is started again at once, and may be elected again.
        let replaced = wait_until(LIMIT, || operator.leader().term > old.term);
        assert!(replaced, "{old:?} leads on after {fault:?}");
        // By then the old leader's grants have expired, and so has the time for which clients are held.
        let later = lost.after(Duration::from_millis(LEASE_TTL_DEFAULT_MS + FAILURE_TIMEOUT_DEFAULT_MS));
        all(&writers, "writes after the failure timeout", |seen| seen.acknowledged_after(later).is_some());
        all_report(&cluster, "capstan_lease_source:grant");
        if fault == Signal::STOP {
            signal(pid, Signal::CONT);
        }
        for (seen, node) in writers.seen().iter().zip(cluster.nodes()) {
            let silence = seen.longest_silence(lost);
            println!("{node} after {fault:?} of the leader: longest silence {silence:?}");
            timing::report("meta-leader-lost", silence);
        }
    }
    for seen in writers.end() {
        assert_eq!((seen.refused.first(), seen.unknown), (None, 0));
    }
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_clients_are_served_to_the_end_of_the_leases_and_again_when_it_is_back() {
    let (cluster, operator) = cluster();
    cluster.admin.json(&["settings", "set", "cluster-node-timeout", &TTL.as_millis().to_string()]);
    cluster.admin.json(&["settings", "set", "cluster-serve-without-meta", "no"]);
    all_report(&cluster, "capstan_witnesses:-1");
    // No grant from before the change outlasts this, whichever lease the cluster began with.
    let settled = now().after(Duration::from_millis(FAILURE_TIMEOUT_DEFAULT_MS) - TTL);
    let writers = Writers::start(&cluster.nodes());
    all(&writers, "a write under the new lease", |seen| seen.acknowledged_after(settled).is_some());
    let leader = operator.leader().address;
    let follower = cluster.meta().iter().map(ToString::to_string).find(|at| *at != leader).expect("two");
    let gone = [pid_at(&cluster, &leader), pid_at(&cluster, &follower)];
    let lost = now();
    gone.iter().for_each(|pid| signal(*pid, Signal::STOP));
    assert!(wait_until(LIMIT, || gone.iter().all(|pid| is_stopped(*pid))), "they do not stop");
    let leases_over = now().after(TTL);
    all(&writers, "refused", |seen| seen.refused_after(lost).is_some());
    let down = now();
    for (seen, node) in writers.seen().iter().zip(cluster.nodes()) {
        let (at, error) = seen.refused_after(lost).expect("just seen");
        let served = seen.acknowledged.last().expect("it has written").since(lost);
        let refused = at.since(lost);
        println!("{node} served for {served:?} without a quorum, and said after {refused:?}: {error}");
        assert!(error.starts_with("-CLUSTERDOWN"), "{error}");
        // One reply may have been on its way. The next write was sent after the lease.
        let late = seen.acknowledged.iter().filter(|at| **at > leases_over).count();
        assert!(late <= 1, "{node} acknowledged {late} writes after its lease");
        timing::report("no-quorum:refused", refused);
        assert!(served + RENEWAL_AGE_MAX >= TTL, "{node} stopped after {served:?}");
        assert!(
            refused + RENEWAL_AGE_MAX >= 2 * TTL,
            "{node} held its client for only {:?}",
            refused - served
        );
        assert_eq!(seen.acknowledged_after(*at), None, "{node} acknowledged something after its lease");
    }
    gone.iter().for_each(|pid| signal(*pid, Signal::CONT));
    let back = now();
    all(&writers, "served again", |seen| seen.acknowledged_after(back).is_some());
    for (seen, node) in writers.end().iter().zip(cluster.nodes()) {
        let again = seen.acknowledged_after(down).expect("just seen");
        assert!(again > back, "{node} served without a quorum");
        println!(
            "{node} serves {:?} after the quorum is back; {} writes acknowledged, {} unknown",
            again.since(back),
            seen.acknowledged.len(),
            seen.unknown
        );
    }
}
