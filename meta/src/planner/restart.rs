//! The last resort: promotes a restarted primary, even if it is empty, when no complete copy of its shard is
//! left.
//!
//! A registration is committed only after the old incarnation is proven dead or its lease has expired (rule
//! `death-needs-proof`). So a later incarnation in the node's row is itself the fence, and this module waits
//! for no lease. A restarted primary never simply resumes serving. As long as a member has a copy, or may
//! have one on disk, [`super::failover`] promotes that member or waits for it. A copy that lacks slots which
//! migrated to the shard later (rule `target-has-all-data`) is still preferred to no data.
//!
//! A member without a WAL may have loaded a dump. It is preferred to an empty primary, and the history must not
//! call it empty, so the promotion waits until the member has reported what it has.

use super::candidates::{self, CandidatePosition};
use super::{Contents, Decision, Promotion, View, disks, heartbeat_age_ms, holder, last_heartbeat};
use crate::state::{Consent, Fence, Observations, in_sync};
use capstan_proto::event::legacy::KEYS_OF_UNKNOWN_AGE;
use capstan_proto::ids::{NodeId, Position};
use capstan_proto::topology::{NodeRow, ShardRow, Topology};

/// Returns the promotion of the best remaining member, if the primary has restarted or is lost and no
/// complete copy is left.
#[must_use]
pub fn plan(view: &View<'_>, shard: &ShardRow) -> Option<Decision> {
    let node = view.topology.nodes.get(&shard.primary)?;
    let is_back = node.incarnation != shard.incarnation && disks::loaded_heartbeat(view, node).is_some();
    if !(is_back || view.topology.is_declared_lost(node)) || has_synced_replica(view.topology, shard) {
        return None;
    }
    let has = |row: &NodeRow| disks::recovered(view, shard, row);
    // A member that is still loading may turn out to have keys.
    let is_loading =
        |row: &NodeRow| view.current_heartbeat(row.id).is_some_and(|it| it.contents == Contents::Loading);
    let may_have_keys = |row: &NodeRow| {
        let is_available = !row.dead && !candidates::is_unreachable(view, row.id);
        final_dump(view, shard, row.id).is_some()
            || is_available
                && in_sync::may_succeed(view.topology, shard, row.id, view.rules)
                && (is_loading(row) || has_keys_of_unknown_age(view, row.id, Position::default()))
    };
    let rank = |row: &&NodeRow| (has(row), may_have_keys(row), row.id == node.id);
    let best = disks::members(view, shard).into_iter().max_by_key(rank)?;
    let position = has(best).unwrap_or_default();
    let missing = disks::missing(view, shard, CandidatePosition { node: best.id, position });
    let may_succeed = in_sync::may_succeed(view.topology, shard, best.id, view.rules);
    if best.dead || !may_succeed || !missing.is_empty() || !candidates::of(view, shard).is_empty() {
        return None;
    }
    let heartbeat = view.current_heartbeat(best.id);
    if heartbeat.is_some_and(|it| it.disk.is_none() && it.contents == Contents::Loading) {
        return None;
    }
    let old = holder(shard);
    let ended = if is_back {
        "the primary's process was replaced by its next incarnation"
    } else {
        "the primary is lost"
    };
    let heard = last_heartbeat(view, old);
    let dumped = final_dump(view, shard, best.id);
    let has_keys =
        has(best).is_none() && dumped.is_none() && has_keys_of_unknown_age(view, best.id, position);
    let loss_clause = match (has(best), dumped) {
        (Some(has), _) => {
            format!(
                ", and no complete copy is left; possible loss of writes after {has}, including slots that moved here"
            )
        }
        (None, Some(_)) => "; its dump had all that was acknowledged".to_owned(),
        (None, None) if has_keys => format!(", and no complete copy is left{KEYS_OF_UNKNOWN_AGE}"),
        (None, None) => ", and no complete copy is left".to_owned(),
    };
    Some(Decision::Promote(Box::new(Promotion {
        old,
        candidate: best.id,
        incarnation: best.incarnation,
        position: dumped.unwrap_or(position),
        fence: Fence::ProvenDead,
        attempt: None,
        consent: dumped.and_then(|_| disks::consent(view, shard)).unwrap_or(Consent::NoCopyLeft),
        why: format!("{ended}{loss_clause}"),
        evidence: format!(
            "incarnation {} was primary, incarnation {} is registered; {heard}; no in-sync replica is alive",
            shard.incarnation, node.incarnation
        ),
        observed: Observations {
            loss: None,
            is_lossy: has(best).is_some(),
            has_keys_of_unknown_age: has_keys,
            heartbeat_age_ms: heartbeat_age_ms(view, old),
            continues_log_of: None,
        },
        has_all_acknowledged_writes: false,
    })))
}

/// Returns the position of `node` if it is the shard's restarted primary, and has loaded the dump that it wrote
/// at the end of the current epoch. That dump has every acknowledged write. No other file gives a position to
/// a node without a WAL.
pub(super) fn final_dump(view: &View<'_>, shard: &ShardRow, node: NodeId) -> Option<Position> {
    let heartbeat = view.current_heartbeat(node).filter(|heartbeat| heartbeat.disk.is_none())?;
    let has_restarted = node == shard.primary && heartbeat.incarnation != shard.incarnation;
    heartbeat.position.filter(|at| has_restarted && at.epoch == shard.epoch && Some(*at) >= shard.floor)
}

/// Returns whether `node` has keys but no `position`.
pub(crate) fn has_keys_of_unknown_age(view: &View<'_>, node: NodeId, position: Position) -> bool {
    position == Position::default()
        && view.current_heartbeat(node).is_some_and(|it| it.contents == Contents::Keys)
}

fn has_synced_replica(topology: &Topology, shard: &ShardRow) -> bool {
    let replicas = shard.replicas.iter().filter_map(|id| topology.nodes.get(id));
    replicas.into_iter().any(|replica| replica.whole && !replica.dead)
}

#[cfg(test)]
mod tests {
    use super::super::scene::{PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
    use super::*;
    use capstan_proto::ids::ShardEpoch;

    /// A scene with a primary that has no replicas. It was promoted in incarnation 1 and is now in
    /// incarnation `counter`.
    fn alone(counter: u64) -> Scene {
        let mut scene = Scene::new(&[]);
        scene.node(PRIMARY).incarnation = nth_incarnation(counter);
        scene.node(PRIMARY).whole = counter == 1;
        scene.heartbeat(PRIMARY);
        scene
    }

    #[test]
    fn a_primary_in_its_promoted_incarnation_is_left_alone() {
        assert_eq!(alone(1).plan(), []);
    }

    #[test]
    fn restarted_primary_without_copies_is_promoted_with_loss_recorded() {
        let promotion = alone(2).promotion();
        assert_eq!((promotion.candidate, promotion.incarnation), (PRIMARY, nth_incarnation(2)));
        assert_eq!((promotion.old.incarnation, promotion.old.epoch), (nth_incarnation(1), ShardEpoch(4)));
        assert_eq!((promotion.fence, &promotion.consent), (Fence::ProvenDead, &Consent::NoCopyLeft));
    }

    #[test]
    fn restarted_primary_without_a_wal_is_promoted_only_after_loading() {
        let mut scene = alone(2);
        scene.heartbeat(PRIMARY).contents = Contents::Loading;
        assert_eq!(scene.plan(), []);
    }

    #[test]
    fn only_the_final_dump_of_the_current_epoch_counts_as_complete() {
        for (position, is_complete) in [(Some(at(4, 9)), true), (Some(at(3, 9)), false), (None, false)] {
            let mut scene = alone(2);
            let heartbeat = scene.heartbeat(PRIMARY);
            (heartbeat.position, heartbeat.contents) = (position, Contents::Keys);
            let promotion = scene.promotion();
            assert_eq!(promotion.position, position.filter(|_| is_complete).unwrap_or_default());
            assert_eq!(promotion.observed.has_keys_of_unknown_age, !is_complete);
            assert_eq!(promotion.why.ends_with(KEYS_OF_UNKNOWN_AGE), !is_complete, "{}", promotion.why);
        }
    }

    #[test]
    fn replica_with_a_dump_is_preferred_only_to_a_primary_that_is_known_to_be_empty() {
        let promoted = |contents: [Contents; 2]| {
            let mut scene = Scene::new(&[REPLICA]);
            for node in [PRIMARY, REPLICA] {
                (scene.node(node).incarnation, scene.node(node).whole) = (nth_incarnation(2), false);
            }
            scene.heartbeat(REPLICA).contents = contents[1];
            scene.heartbeat(PRIMARY).contents = contents[0];
            let Some(Decision::Promote(promotion)) = plan(&scene.view(), &scene.topology.shards[&SHARD])
            else {
                return None;
            };
            Some(promotion.candidate)
        };
        assert_eq!(
            [Contents::Empty, Contents::Keys, Contents::Loading]
                .map(|primary| promoted([primary, Contents::Keys])),
            [Some(REPLICA), Some(PRIMARY), None]
        );
        assert_eq!(promoted([Contents::Empty, Contents::Loading]), None);
    }

    #[test]
    fn keys_with_a_position_are_not_of_unknown_age() {
        let mut scene = alone(2);
        scene.heartbeat(PRIMARY).contents = Contents::Keys;
        let is_unknown = |position| has_keys_of_unknown_age(&scene.view(), PRIMARY, position);
        assert_eq!([is_unknown(at(4, 9)), is_unknown(Position::default())], [false, true]);
    }

    #[test]
    fn a_shard_whose_proposal_is_not_settled_is_left_alone() {
        let mut scene = alone(2);
        scene.skipped_shards.insert(SHARD);
        assert_eq!(scene.plan(), []);
    }

    #[test]
    fn restarted_primary_that_died_again_is_not_promoted() {
        let mut scene = alone(2);
        scene.node(PRIMARY).dead = true;
        assert_eq!(scene.plan(), []);
    }
}
