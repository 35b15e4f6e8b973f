//! Tests that an isolated primary withholds write replies (rule `isolation-withholds-replies`). They measure
//! the loss when it is cut off from all servers while clients still reach it, and check that a cut from only
//! its replicas or only the meta group costs nothing. `tests/repeat cuts` repeats both, and compares with Redis.

use crate::cluster::{ClusterAdmin, SHORT_LEASE_MS, now};
use crate::faults::rounds;
use crate::load::{Load, Outcome};
use crate::wired::{Links, Wired};
use capstan_tests::proxy::Link;
use std::net::SocketAddr;
use std::time::Duration;

/// Total writes per second.
pub(crate) const RATE: u64 = 700;
const CLIENTS: u64 = 7;
/// Maximum time span of acknowledged writes that a fully isolated primary may lose.
const LOST_MS: u64 = 500;
/// The line that a primary logs when it starts to withhold replies.
const HELD_BACK: &str = "replies of writes wait";

/// The `n`th load of a cluster.
pub(crate) fn paced(nodes: &[SocketAddr], n: u64) -> Load {
    Load::paced(nodes, n * CLIENTS..(n + 1) * CLIENTS, Duration::from_millis(1000 * CLIENTS / RATE))
}

/// Says what was lost with a primary that was cut from everybody, and for how many milliseconds it had
/// acknowledged that.
pub(crate) fn say_lost(whose: &str, round: u32, outcome: &Outcome) -> u64 {
    let lost_ms = outcome.lost_ms();
    println!(
        "{whose} {round}: {lost_ms} ms of acknowledged writes lost, {} of {}; {} without an answer",
        outcome.lost(),
        outcome.acked,
        outcome.unknown
    );
    outcome.say_worst(&format!("{whose}:lost"), lost_ms);
    lost_ms
}

#[test]
#[ignore = "slow"]
fn a_primary_cut_from_everybody_loses_half_a_second_of_writes_at_most() {
    let cluster = Wired::start(1, 1, Links::Relayed);
    cluster.short_lease();
    let mut most = 0;
    for (n, round) in (0..).zip(rounds()) {
        let before = cluster.shard(1);
        let load = paced(&cluster.clients(), n);
        cluster.cuts.cut(Link::Meta(before.primary));
        cluster.cuts.cut(Link::Peers(before.primary));
        cluster.wait_for_another_primary(&before);
        load.wait_for(RATE);
        cluster.cuts.mend();
        most = most.max(say_lost("cut-from-everybody", round, &load.finish()));
        cluster.wait("the held replies are logged", || cluster.log(before.primary).contains(HELD_BACK));
        cluster.wait_until_whole();
    }
    assert!(most <= LOST_MS, "{most} ms of acknowledged writes lost");
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn primary_cut_from_only_one_side_loses_and_delays_no_write() {
    let cluster = Wired::start(1, 1, Links::Relayed);
    cluster.short_lease();
    let mut loads = 0..;
    for round in rounds() {
        for (name, link) in [("replicas", Link::Peers as fn(u16) -> Link), ("meta", Link::Meta)] {
            // If the machine stalls the side that is left, nobody hears the primary and it is right to wait.
            // A fault shows every time.
            let held = loads.by_ref().take(3).all(|n| holds_back(&cluster, name, link, round, n));
            assert!(!held, "cut from {name}: replies were held back");
        }
    }
    cluster.nobody_served_twice();
}

/// Cuts the primary from one side under the `n`th load, which loses nothing. Says whether replies were held
/// back.
fn holds_back(cluster: &Wired, name: &str, link: fn(u16) -> Link, round: u32, n: u64) -> bool {
    let before = cluster.shard(1);
    let load = paced(&cluster.clients(), n);
    let begun = now();
    load.wait_for(RATE);
    let holds = || cluster.log(before.primary).matches(HELD_BACK).count();
    let (earlier, cut) = (holds(), now());
    cluster.cuts.cut(link(before.primary));
    // As long as the lease lasts at least, which was granted a heartbeat ago.
    let lasts = Duration::from_millis(SHORT_LEASE_MS * 8 / 10);
    cluster.wait("most of a lease has passed", || now() - cut > lasts.as_nanos() as u64);
    let looked = cut + lasts.as_nanos() as u64;
    let held = holds() > earlier;
    if name == "meta" {
        cluster.wait_for_another_primary(&before);
        load.wait_for(RATE);
    }
    cluster.cuts.mend();
    cluster.wait_until_whole();
    let outcome = load.finish();
    let (usual, then) = (outcome.slowest_within(begun..cut), outcome.slowest_within(cut..looked));
    let later = then.saturating_sub(usual);
    println!(
        "cut-from-{name}-alone {round}: {} writes lost, replies at most {later} ms later ({then} ms, {usual} before)",
        outcome.lost()
    );
    outcome.say_worst(&format!("cut-from-{name}-alone:later"), later);
    assert_eq!(outcome.lost(), 0, "cut from {name}: {outcome:?}");
    held
}
