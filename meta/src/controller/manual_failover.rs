//! Manual failovers: how the leader turns a request into commands, using what the replicas have reported.
//!
//! The leader picks a candidate if none was named, and rejects a failover that cannot succeed. An immediate
//! error is better than pausing clients for an attempt that must end without a promotion.

use super::Controller;
use super::leader_state::LeaderState;
use crate::planner::{View, candidates, failover, holder, planned as plans};
use crate::state::{Consent, Fence, Observations, Operation, Promote, Rejection};
use capstan_proto::env::BootInstant;
use capstan_proto::event::legacy::KEYS_OF_UNKNOWN_AGE;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::topology::ShardRow;
use std::time::Duration;

/// How long a failover request waits for a replica that is getting ready.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A request for a manual failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ManualFailover {
    pub(crate) shard: ShardId,
    /// The member to promote. With `None`, the leader chooses.
    pub(crate) candidate: Option<NodeId>,
    pub(crate) kind: FailoverKind,
    /// The author of the request.
    pub(crate) who: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailoverKind {
    /// The candidate catches up first, so no acknowledged write is lost (I10).
    Planned,
    /// Writes that the candidate lacks are lost.
    Forced,
}

/// The commands to propose for a manual failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailoverCommands {
    /// Ends the attempt in progress that this failover replaces, if there is one.
    pub(crate) first: Option<Operation>,
    /// Begins the failover, or promotes the candidate directly.
    pub(crate) operation: Operation,
}

impl Controller {
    /// Waits briefly if the replica to promote is not ready, but may be so soon.
    /// Waiting before the failover begins delays only the request, and pauses no clients.
    pub(crate) async fn wait_for_candidate(&self, request: &ManualFailover) {
        let is_early = |leader: &mut LeaderState, now| {
            let state = self.raft.state();
            let moment = leader.snapshot(&state, self.ttl_max(&state), now);
            let view = leader.view(&moment);
            let shard = view.topology.shards.get(&request.shard);
            shard.is_some_and(|shard| candidates::is_preparing(&view, shard, request.candidate))
                && begin(&view, request).is_err()
        };
        let ripens = async {
            while self.raft.leads().and_then(|leader_id| self.with_leader(leader_id, is_early)) == Some(true)
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(CANDIDATE_TIMEOUT, ripens).await;
    }

    pub(super) fn plan_manual_failover(
        &self,
        leader: &LeaderState,
        request: &ManualFailover,
        now: BootInstant,
    ) -> Result<FailoverCommands, Rejection> {
        let state = self.raft.state();
        begin(&leader.view(&leader.snapshot(&state, self.ttl_max(&state), now)), request)
    }
}

/// Returns the commands that begin the failover, or why it is not possible.
fn begin(view: &View<'_>, request: &ManualFailover) -> Result<FailoverCommands, Rejection> {
    let unknown = Rejection::UnknownShard { shard: request.shard };
    let shard = view.topology.shards.get(&request.shard).ok_or(unknown)?;
    match request.kind {
        FailoverKind::Planned => {
            planned(view, shard, request).map(|operation| FailoverCommands { first: None, operation })
        }
        FailoverKind::Forced => {
            let operation = forced(view, shard, request)?;
            let first = shard.phase.planned().map(|(attempt, _)| Operation::EndAttempt {
                shard: shard.id,
                attempt,
                why: format!("{} forced another failover", request.who),
            });
            Ok(FailoverCommands { first, operation })
        }
    }
}

fn planned(view: &View<'_>, shard: &ShardRow, request: &ManualFailover) -> Result<Operation, Rejection> {
    if let Some((attempt, _)) = shard.phase.planned() {
        return Err(Rejection::AttemptUnderWay { shard: shard.id, attempt });
    }
    let candidate = match request.candidate {
        None => {
            let none = || Rejection::NoCandidate {
                shard: shard.id,
                why: candidates::describe_ineligible(view, shard),
            };
            candidates::best(view, shard).ok_or_else(none)?
        }
        Some(named) => {
            let row = view.topology.nodes.get(&named).ok_or(Rejection::UnknownNode { node: named })?;
            if !shard.replicas.contains(&named) {
                return Err(Rejection::NotMember { node: named, shard: shard.id });
            }
            fit(shard, named, candidates::why_ineligible(view, shard, row))?
        }
    };
    if failover::is_primary_away(view, shard) {
        return Err(Rejection::PrimaryAway { shard: shard.id, primary: shard.primary });
    }
    if let Some(lasting) = plans::long_command(view, shard) {
        let ms = u64::try_from(lasting.as_millis()).unwrap_or(u64::MAX);
        return Err(Rejection::PrimaryBusy { shard: shard.id, primary: shard.primary, ms });
    }
    Ok(Operation::BeginPlanned {
        shard: shard.id,
        candidate,
        expected_epoch: shard.epoch,
        last_attempt: shard.last_attempt,
        why: format!("requested by {}", request.who),
    })
}

fn forced(view: &View<'_>, shard: &ShardRow, request: &ManualFailover) -> Result<Operation, Rejection> {
    let none =
        || Rejection::NoCandidate { shard: shard.id, why: candidates::describe_ineligible(view, shard) };
    let named = request.candidate.or_else(|| candidates::best_by_force(view, shard)).ok_or_else(none)?;
    let row = view.topology.nodes.get(&named).ok_or(Rejection::UnknownNode { node: named })?;
    if row.shard != Some(shard.id) {
        return Err(Rejection::NotMember { node: named, shard: shard.id });
    }
    let candidate = fit(shard, named, candidates::why_unavailable(view, row))?;
    if candidate != shard.primary {
        return Ok(Operation::BeginForced {
            shard: shard.id,
            candidate,
            expected_epoch: shard.epoch,
            last_attempt: shard.last_attempt,
            who: request.who.clone(),
            why: format!("requested by {}", request.who),
        });
    }
    let incarnation = row.incarnation;
    if incarnation == shard.incarnation {
        return Err(Rejection::AlreadyPrimary { node: candidate, incarnation, shard: shard.id });
    }
    // The candidate is the restarted primary. Its new incarnation proves that the old one has exited, so it
    // can be promoted without waiting for a lease.
    let position = candidates::reported_position(view, candidate).map(|standing| standing.position);
    let position = position.unwrap_or_default();
    let has_keys_of_unknown_age = crate::planner::restart::has_keys_of_unknown_age(view, candidate, position);
    let suffix = if has_keys_of_unknown_age { KEYS_OF_UNKNOWN_AGE } else { "" };
    Ok(Operation::Promote(Promote {
        shard: shard.id,
        candidate,
        incarnation,
        expected_epoch: shard.epoch,
        position,
        fence: Fence::ProvenDead,
        attempt: None,
        consent: Consent::Operator { who: request.who.clone() },
        why: format!("requested by {}{suffix}", request.who),
        evidence: format!("incarnation {incarnation} has registered after {}", holder(shard)),
        observed: Some(Observations { has_keys_of_unknown_age, ..Observations::default() }),
    }))
}

fn fit(shard: &ShardRow, node: NodeId, why_not: Option<&str>) -> Result<NodeId, Rejection> {
    match why_not {
        None => Ok(node),
        Some(why) => Err(Rejection::NoCandidate { shard: shard.id, why: format!("node {node}: {why}") }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
    use capstan_proto::ids::AttemptId;
    use capstan_proto::topology::ShardPhase;

    fn request(candidate: Option<NodeId>, kind: FailoverKind) -> ManualFailover {
        ManualFailover { shard: SHARD, candidate, kind, who: "ada".into() }
    }

    fn scene_with_heartbeats() -> Scene {
        let mut scene = Scene::new(&[REPLICA, OTHER]);
        scene.heartbeat(PRIMARY);
        scene.heartbeat(REPLICA).position = Some(at(4, 5));
        scene.heartbeat(OTHER).position = Some(at(4, 6));
        scene
    }

    #[test]
    fn failover_defaults_to_the_replica_with_the_highest_position() {
        match begin(&scene_with_heartbeats().view(), &request(None, FailoverKind::Planned)) {
            Ok(FailoverCommands {
                first: None,
                operation: Operation::BeginPlanned { candidate, last_attempt, .. },
            }) => {
                assert_eq!((candidate, last_attempt), (OTHER, AttemptId(7)));
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn impossible_failover_is_rejected_with_a_reason() {
        let mut scene = scene_with_heartbeats();
        let refused = |scene: &Scene, wanted: &ManualFailover| {
            begin(&scene.view(), wanted).expect_err("refused").to_string()
        };
        let planned = |candidate| request(candidate, FailoverKind::Planned);
        assert!(refused(&scene, &planned(Some(PRIMARY))).contains("not a member"));
        scene.node(REPLICA).whole = false;
        scene.node(OTHER).dead = true;
        let text = refused(&scene, &planned(None));
        assert!(text.contains("not completed a full sync") && text.contains("has exited"), "{text}");
        assert!(refused(&scene, &planned(Some(REPLICA))).contains("not completed a full sync"));
        let mut scene = scene_with_heartbeats();
        scene.node(PRIMARY).dead = true;
        assert!(refused(&scene, &planned(None)).contains("--force"));
        let mut scene = scene_with_heartbeats();
        scene.shard().phase = ShardPhase::Planned { attempt: AttemptId(7), candidate: OTHER };
        assert!(refused(&scene, &planned(None)).contains("attempt 7"));
        let mut scene = scene_with_heartbeats();
        scene.heartbeat(PRIMARY).busy = std::time::Duration::from_secs(3);
        assert!(refused(&scene, &planned(None)).contains("one command for 3000 ms"));
        let mut scene = scene_with_heartbeats();
        scene.heartbeat(REPLICA).synced_with = None;
        assert!(refused(&scene, &planned(Some(REPLICA))).contains("not caught up"));
        let elsewhere = ManualFailover { shard: ShardId([1; 20]), ..planned(None) };
        assert!(refused(&scene_with_heartbeats(), &elsewhere).contains("no shard"));
    }

    fn forced(scene: &Scene, to: Option<NodeId>) -> Result<FailoverCommands, Rejection> {
        begin(&scene.view(), &request(to, FailoverKind::Forced))
    }

    #[test]
    fn forced_failover_needs_neither_a_primary_nor_a_complete_copy() {
        let mut scene = scene_with_heartbeats();
        scene.node(PRIMARY).dead = true;
        scene.node(REPLICA).whole = false;
        match forced(&scene, Some(REPLICA)) {
            Ok(FailoverCommands {
                first: None,
                operation: Operation::BeginForced { candidate, who, .. },
            }) => {
                assert_eq!((candidate, &who[..]), (REPLICA, "ada"))
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn forced_failover_replaces_a_stuck_attempt() {
        let mut scene = scene_with_heartbeats();
        scene.shard().phase = ShardPhase::Planned { attempt: AttemptId(7), candidate: OTHER };
        let begun = forced(&scene, Some(REPLICA)).expect("begun");
        assert!(
            matches!(begun.first, Some(Operation::EndAttempt { attempt: AttemptId(7), .. })),
            "{begun:?}"
        );
        assert!(
            matches!(begun.operation, Operation::BeginForced { last_attempt: AttemptId(7), .. }),
            "{begun:?}"
        );
    }

    #[test]
    fn forced_failover_rejects_an_unreachable_candidate() {
        let mut scene = Scene::new(&[REPLICA]);
        scene.heartbeat(PRIMARY);
        let refused = forced(&scene, Some(REPLICA)).expect_err("silent").to_string();
        assert!(refused.contains("is unreachable"), "{refused}");
    }

    #[test]
    fn forced_failover_can_choose_a_restarted_primary_by_default() {
        let mut scene = Scene::new(&[REPLICA]);
        scene.node(PRIMARY).incarnation = nth_incarnation(2);
        scene.node(PRIMARY).whole = false;
        scene.heartbeat(PRIMARY);
        for to in [None, Some(PRIMARY)] {
            let begun = forced(&scene, to).expect("its machine is there");
            let Operation::Promote(promote) = begun.operation else { panic!("{begun:?}") };
            assert_eq!((promote.candidate, promote.incarnation), (PRIMARY, nth_incarnation(2)));
            assert_eq!(promote.consent, Consent::Operator { who: "ada".into() });
        }
        scene.node(PRIMARY).incarnation = nth_incarnation(1);
        scene.heartbeat(PRIMARY);
        assert!(matches!(forced(&scene, Some(PRIMARY)), Err(Rejection::AlreadyPrimary { .. })));
    }
}
