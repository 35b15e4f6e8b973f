//! Implements `cluster-replica-validity-factor`: a replica that was disconnected from its primary for too
//! long is not promoted automatically.
//!
//! The time is counted only up to the primary's last heartbeat, because no write was missed after that. So a
//! slow failover does not make a replica stale. A leader that has had no heartbeat from the primary cannot
//! compute the time, and leaves the decision to [`super::disks`].

use super::View;
use super::candidates::CandidatePosition;
use super::loss::Shortfall;
use capstan_proto::settings::VALIDITY_FACTOR;
use capstan_proto::topology::{ShardRow, Topology};
use std::time::Duration;

/// The default of `repl-ping-replica-period`. Redis adds it to the time for which a replica may have been
/// disconnected and still be promoted.
const PING_PERIOD: Duration = Duration::from_secs(10);

/// Returns how long a replica may have been disconnected and still be promoted automatically, or `None` (no
/// limit) if `cluster-replica-validity-factor` is 0.
#[must_use]
pub fn limit(topology: &Topology) -> Option<Duration> {
    let factor = Some(topology.setting_number(VALIDITY_FACTOR)).filter(|factor| *factor != 0)?;
    Some(Duration::from_millis(topology.failure_timeout_ms().saturating_mul(factor)) + PING_PERIOD)
}

/// Returns whether `best` was disconnected for too long to be promoted automatically, so that the failover
/// must wait for the primary or an operator. Once the primary has restarted without more data, or is declared
/// lost, a stale copy is accepted as the best that is left.
pub(super) fn is_too_stale(view: &View<'_>, shard: &ShardRow, best: CandidatePosition) -> bool {
    let primary = view.topology.nodes.get(&shard.primary);
    limit(view.topology).is_some_and(|limit| missed_writes_for(view, shard, best) > limit)
        && primary.is_some_and(|row| !view.topology.is_declared_lost(row))
}

/// Returns what `best` lacks, if it was disconnected for longer than the failure timeout.
pub(super) fn shortfall(view: &View<'_>, shard: &ShardRow, best: CandidatePosition) -> Option<Shortfall> {
    let missed = missed_writes_for(view, shard, best);
    (missed > view.failure_timeout()).then(|| Shortfall::BeyondInFlight {
        after: Some(best.position),
        why: format!("the replica had been disconnected for {} ms", missed.as_millis()),
    })
}

/// Returns how long `best` had been disconnected at the primary's last heartbeat, or zero if it is not known
/// to lack writes.
fn missed_writes_for(view: &View<'_>, shard: &ShardRow, best: CandidatePosition) -> Duration {
    let last = view.heartbeats.get(&shard.primary);
    let last = last.filter(|heartbeat| {
        heartbeat.incarnation == shard.incarnation && heartbeat.position > Some(best.position)
    });
    last.zip(view.current_heartbeat(best.node)).map_or(Duration::ZERO, |(last, replica)| {
        replica.link_down.saturating_sub(replica.received.since(last.received))
    })
}

#[cfg(test)]
mod tests {
    use super::super::disks::{Disk, PrimaryProgress};
    use super::super::scene::{PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
    use super::*;
    use capstan_proto::level::Level;

    /// A scene in which the primary died after reporting batch 100, and its replica answers an hour later.
    fn failed(factor: u64, disconnected_ms: u64, batch: u64) -> Scene {
        const HOUR_MS: u64 = 3_600_000;
        let mut scene = Scene::new(&[REPLICA]);
        scene.topology.level = Level::FIFTH;
        scene.topology.settings.insert(VALIDITY_FACTOR.to_owned(), factor.to_string());
        scene.heartbeat(PRIMARY).position = Some(at(4, 100));
        scene.node(PRIMARY).dead = true;
        scene.advance(HOUR_MS);
        scene.ask();
        let heartbeat = scene.heartbeat(REPLICA);
        heartbeat.position = Some(at(4, batch));
        heartbeat.link_down = Duration::from_millis(HOUR_MS + disconnected_ms);
        scene
    }

    #[test]
    fn disconnected_replica_is_promoted_within_the_limit_or_if_it_lacks_no_write() {
        for (factor, disconnected_ms, batch, is_promoted) in [
            (10, 0, 99, true),
            (10, 60_000, 99, true),
            (10, 60_001, 99, false),
            (1, 15_001, 99, false),
            (1, 15_001, 100, true),
            (0, 86_400_000, 1, true),
        ] {
            let decisions = failed(factor, disconnected_ms, batch).plan();
            assert_eq!(decisions.len(), usize::from(is_promoted), "{factor} {disconnected_ms} {batch}");
        }
    }

    #[test]
    fn the_history_says_that_a_disconnected_replica_lacks_writes() {
        for (disconnected_ms, batch, is_loss) in [(0, 99, false), (20_000, 100, false), (20_000, 99, true)] {
            let why = failed(10, disconnected_ms, batch).promotion().why;
            assert_eq!(why.contains("possible loss"), is_loss, "{why}");
        }
    }

    #[test]
    fn handover_request_of_an_unreachable_primary_is_ignored() {
        let mut scene = failed(1, 20_000, 50);
        scene.node(PRIMARY).dead = false;
        scene.lease_expired.insert(SHARD);
        scene.heartbeats.get_mut(&PRIMARY).expect("heard").wants_handover = true;
        assert_eq!(scene.plan(), []);
    }

    #[test]
    fn a_stale_replica_takes_over_from_a_primary_that_is_back_empty() {
        let mut scene = failed(1, 20_000, 50);
        assert_eq!(scene.plan(), []);
        let primary = scene.node(PRIMARY);
        (primary.incarnation, primary.whole, primary.dead) = (nth_incarnation(2), false, false);
        scene.heartbeat(PRIMARY);
        assert_eq!(scene.promotion().candidate, REPLICA);
    }

    #[test]
    fn with_factor_0_the_disk_of_the_primary_is_waited_for_only_until_restart_wait() {
        for (factor, decisions) in [(0, 1), (10, 0)] {
            let mut scene = failed(factor, 8000, 50);
            scene.node(REPLICA).holding.missed_writes = true;
            let heartbeat = scene.heartbeats.get_mut(&PRIMARY).expect("heard");
            heartbeat.disk = Some(Disk { of: Some(SHARD), ..Disk::default() });
            heartbeat.reached =
                Some(PrimaryProgress { last: at(4, 100), near: at(4, 80), acknowledged: None });
            assert_eq!(scene.plan(), []);
            scene.advance(10_000);
            assert_eq!(scene.plan().len(), decisions, "factor {factor}");
        }
    }
}
