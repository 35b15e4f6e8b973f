//! Tests of a partitioned primary: which links matter for a failover, and that the primary stops serving once
//! its lease expires.

use crate::cluster::{ClusterAdmin, SHORT_LEASE_MS, now};
use crate::faults::{Fault, report, rounds};
use crate::load::Load;
use crate::pauses::{address, key_of};
use crate::wired::{Disks, Links, Wired};
use crate::witnesses::wait_for_witnesses;
use capstan_proto::timing::LEASE_TTL_FLOOR_MS;
use capstan_tests::process::wait_until;
use capstan_tests::proxy::Link;
use capstan_tests::wire::tell;
use std::time::Duration;

/// What a node answers to a write now.
pub(crate) fn answer(port: u16, key: &str) -> String {
    tell(address(port), &format!("INCR {key}")).unwrap_or_else(|end| end.to_string())
}

/// Cuts links of the primary that it needs for its lease, and follows the failover until the cut is mended;
/// then the same to the next primary.
fn is_replaced(test: &str, links: fn(u16) -> Vec<Link>) {
    let cluster = Wired::formed(Disks::Real, &[1], Links::Relayed, LEASE_TTL_FLOOR_MS);
    let load = Load::light(&cluster.clients(), 10);
    let first = cluster.shard(1);
    let mut before = first.clone();
    let mut faults = Vec::new();
    for round in rounds() {
        let key = key_of(&before, &format!("cut-{round}"));
        wait_for_witnesses(&cluster);
        links(before.primary).into_iter().for_each(|link| cluster.cuts.cut(link));
        let (fault, after) = Fault::answered(&cluster, &before, now(), &key);
        // It has not heard of that, and knows all the same that it may not serve. It holds the command for
        // the failure timeout.
        let said = answer(before.primary, &key);
        assert!(said.starts_with("-CLUSTERDOWN"), "the old primary says {said}");
        load.wait_for(1000);
        cluster.cuts.mend();
        faults.push(fault.heals(&cluster, &load, &after, &key));
        assert!(answer(before.primary, &key).starts_with("-MOVED"), "it follows now");
        before = after;
    }
    let outcome = load.finish();
    report(test, &outcome, &first, &faults);
    assert!(cluster.nobody_served_twice() > 1000);
}

#[test]
#[ignore = "slow"]
fn a_primary_cut_from_the_meta_group_is_replaced_when_its_lease_is_over() {
    is_replaced("cut-from-meta", |primary| vec![Link::Meta(primary)]);
}

#[test]
fn a_primary_cut_from_everything_is_replaced_when_its_lease_is_over() {
    is_replaced("cut-from-everything", |primary| vec![Link::Meta(primary), Link::Peers(primary)]);
}

#[test]
#[ignore = "slow"]
fn a_primary_cut_from_its_replicas_only_goes_on() {
    let cluster = Wired::start(1, 1, Links::Relayed);
    cluster.short_lease();
    let load = Load::patient(&cluster.clients(), 4);
    let before = cluster.shard(1);
    for round in rounds() {
        cluster.cuts.cut(Link::Peers(before.primary));
        // A failover that waits for a lease would have come a second earlier.
        let moved = || cluster.shard(1).epoch != before.epoch;
        assert!(!wait_until(Duration::from_millis(SHORT_LEASE_MS + 2000), moved), "a failover");
        load.wait_for(1000);
        cluster.cuts.mend();
        cluster.wait_until_whole();
        assert_eq!(cluster.shard(1), before);
        println!("cut-from-replicas {round}: nothing moved");
    }
    let outcome = load.finish();
    assert_eq!((outcome.lost(), outcome.unknown), (0, 0), "{outcome:?}");
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn a_primary_lost_with_its_supervisor_for_good_is_replaced_when_its_lease_is_over() {
    let mut cluster = Wired::formed(Disks::Real, &[1], Links::Direct, LEASE_TTL_FLOOR_MS);
    wait_for_witnesses(&cluster);
    let load = Load::light(&cluster.clients(), 10);
    let before = cluster.shard(1);
    let mut lease_ends = 0;
    cluster.wait("the primary has a lease", || {
        let (asked, left) = (now(), cluster.lease_left_ms(before.primary));
        lease_ends = asked + left * 1_000_000;
        left > LEASE_TTL_FLOOR_MS / 2
    });
    let killed = now();
    cluster.kill_node(before.primary);
    let (fault, _) = Fault::answered(&cluster, &before, killed, &key_of(&before, "lost"));
    load.wait_for(1000);
    let outcome = load.finish();
    outcome.say_silence("lost-for-good", &before, killed);
    // Nobody could prove the death: a promotion before the end of the lease would be a guess.
    assert!(
        fault.served > lease_ends,
        "the replica served {} ns before the lease ended",
        lease_ends - fault.served
    );
    cluster.nobody_served_twice();
}
