//! Manual failovers: how the leader turns a request into commands, using what the replicas have reported.
//!
//! The leader picks a candidate if none was named, and rejects a failover that cannot succeed. An immediate
//! error is better than pausing clients for an attempt that must end without a promotion.

use super::Controller;
use super::leader_state::LeaderState;
use crate::planner::{View, candidates, failover, holder, planned as plans};
use crate::state::{Body, Consent, Fence, Promote, Rejection};
use capstan_proto::env::Boot;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::topology::ShardRow;
use std::time::Duration;

/// How long a request waits for a replica to write its first checkpoint.
const RIPENS_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A request for a manual failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailoverWish {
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
pub(crate) struct Begun {
    /// Ends the attempt in progress that this failover replaces, if there is one.
    pub(crate) first: Option<Body>,
    /// Begins the failover, or promotes the candidate directly.
    pub(crate) body: Body,
}

impl Controller {
    /// Waits briefly for a candidate that is shown as in sync but has not yet written its copy to disk. This
    /// delays the request instead of pausing clients.
    pub(crate) async fn until_ripe(&self, wish: &FailoverWish) {
        let is_early = |book: &mut LeaderState, now| {
            let state = self.raft.state();
            let moment = book.moment(&state, self.ttl_max(&state), now);
            let view = book.view(&moment);
            let shard = view.topology.shards.get(&wish.shard);
            shard.is_some_and(|shard| candidates::is_nearly_fit(&view, shard, wish.candidate))
                && begin(&view, wish).is_err()
        };
        let ripens = async {
            while self.raft.leads().and_then(|mine| self.with_book(mine, is_early)) == Some(true) {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        let _ = tokio::time::timeout(RIPENS_WITHIN, ripens).await;
    }

    pub(super) fn judge_wish(
        &self,
        book: &LeaderState,
        wish: &FailoverWish,
        now: Boot,
    ) -> Result<Begun, Rejection> {
        let state = self.raft.state();
        begin(&book.view(&book.moment(&state, self.ttl_max(&state), now)), wish)
    }
}

/// Returns the commands that begin the failover, or why it is not possible.
fn begin(view: &View<'_>, wish: &FailoverWish) -> Result<Begun, Rejection> {
    let unknown = Rejection::UnknownShard { shard: wish.shard };
    let shard = view.topology.shards.get(&wish.shard).ok_or(unknown)?;
    match wish.kind {
        FailoverKind::Planned => planned(view, shard, wish).map(|body| Begun { first: None, body }),
        FailoverKind::Forced => {
            let body = forced(view, shard, wish)?;
            let first = shard.phase.planned().map(|(attempt, _)| Body::EndAttempt {
                shard: shard.id,
                attempt,
                why: format!("{} forced another failover", wish.who),
            });
            Ok(Begun { first, body })
        }
    }
}

fn planned(view: &View<'_>, shard: &ShardRow, wish: &FailoverWish) -> Result<Body, Rejection> {
    if let Some((attempt, _)) = shard.phase.planned() {
        return Err(Rejection::AttemptUnderWay { shard: shard.id, attempt });
    }
    let candidate = match wish.candidate {
        None => {
            let none =
                || Rejection::NoCandidate { shard: shard.id, why: candidates::all_refused(view, shard) };
            candidates::best(view, shard).ok_or_else(none)?
        }
        Some(named) => {
            let row = view.topology.nodes.get(&named).ok_or(Rejection::UnknownNode { node: named })?;
            if !shard.replicas.contains(&named) {
                return Err(Rejection::NotMember { node: named, shard: shard.id });
            }
            fit(shard, named, candidates::why_not(view, shard, row))?
        }
    };
    if failover::fence(view, shard).is_some() {
        return Err(Rejection::PrimaryAway { shard: shard.id, primary: shard.primary });
    }
    if let Some(lasting) = plans::long_command(view, shard) {
        let ms = u64::try_from(lasting.as_millis()).unwrap_or(u64::MAX);
        return Err(Rejection::PrimaryBusy { shard: shard.id, primary: shard.primary, ms });
    }
    Ok(Body::BeginPlanned {
        shard: shard.id,
        candidate,
        expected_epoch: shard.epoch,
        last_attempt: shard.last_attempt,
        why: format!("requested by {}", wish.who),
    })
}

fn forced(view: &View<'_>, shard: &ShardRow, wish: &FailoverWish) -> Result<Body, Rejection> {
    let none = || Rejection::NoCandidate { shard: shard.id, why: candidates::all_refused(view, shard) };
    let named = wish.candidate.or_else(|| candidates::best_by_force(view, shard)).ok_or_else(none)?;
    let row = view.topology.nodes.get(&named).ok_or(Rejection::UnknownNode { node: named })?;
    if row.shard != Some(shard.id) {
        return Err(Rejection::NotMember { node: named, shard: shard.id });
    }
    let candidate = fit(shard, named, candidates::why_never(view, row))?;
    if candidate != shard.primary {
        return Ok(Body::BeginForced {
            shard: shard.id,
            candidate,
            expected_epoch: shard.epoch,
            last_attempt: shard.last_attempt,
            who: wish.who.clone(),
            why: format!("requested by {}", wish.who),
        });
    }
    let incarnation = row.incarnation;
    if incarnation == shard.incarnation {
        return Err(Rejection::AlreadyPrimary { node: candidate, incarnation, shard: shard.id });
    }
    // The primary's later incarnation proves that the promoted one has exited, so there is nothing to wait
    // for.
    Ok(Body::Promote(Promote {
        shard: shard.id,
        candidate,
        incarnation,
        expected_epoch: shard.epoch,
        position: candidates::standing(view, candidate).map(|standing| standing.position).unwrap_or_default(),
        fence: Fence::ProvenDead,
        attempt: None,
        consent: Consent::Operator { who: wish.who.clone() },
        why: format!("requested by {}", wish.who),
        evidence: format!("incarnation {incarnation} has registered after {}", holder(shard)),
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
    use crate::planner::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, at, life};
    use capstan_proto::ids::AttemptId;
    use capstan_proto::topology::ShardPhase;

    fn wish(candidate: Option<NodeId>, kind: FailoverKind) -> FailoverWish {
        FailoverWish { shard: SHARD, candidate, kind, who: "ada".into() }
    }

    fn heard() -> Scene {
        let mut scene = Scene::new(&[REPLICA, OTHER]);
        scene.hear(PRIMARY);
        scene.hear(REPLICA).position = Some(at(4, 5));
        scene.hear(OTHER).position = Some(at(4, 6));
        scene
    }

    #[test]
    fn without_a_name_the_replica_with_the_highest_position_is_taken() {
        match begin(&heard().view(), &wish(None, FailoverKind::Planned)) {
            Ok(Begun { first: None, body: Body::BeginPlanned { candidate, last_attempt, .. } }) => {
                assert_eq!((candidate, last_attempt), (OTHER, AttemptId(7)));
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_would_come_to_nothing_is_refused_with_its_reason() {
        let mut scene = heard();
        let refused =
            |scene: &Scene, wish: &FailoverWish| begin(&scene.view(), wish).expect_err("refused").to_string();
        let planned = |candidate| wish(candidate, FailoverKind::Planned);
        assert!(refused(&scene, &planned(Some(PRIMARY))).contains("not a member"));
        scene.node(REPLICA).whole = false;
        scene.node(OTHER).dead = true;
        let text = refused(&scene, &planned(None));
        assert!(text.contains("not completed a full sync") && text.contains("has exited"), "{text}");
        assert!(refused(&scene, &planned(Some(REPLICA))).contains("not completed a full sync"));
        let mut scene = heard();
        scene.node(PRIMARY).dead = true;
        assert!(refused(&scene, &planned(None)).contains("--force"));
        let mut scene = heard();
        scene.shard().phase = ShardPhase::Planned { attempt: AttemptId(7), candidate: OTHER };
        assert!(refused(&scene, &planned(None)).contains("attempt 7"));
        let mut scene = heard();
        scene.hear(PRIMARY).busy = std::time::Duration::from_secs(3);
        assert!(refused(&scene, &planned(None)).contains("one command for 3000 ms"));
        let mut scene = heard();
        scene.hear(REPLICA).whole_of = None;
        assert!(refused(&scene, &planned(Some(REPLICA))).contains("not caught up"));
        let elsewhere = FailoverWish { shard: ShardId([1; 20]), ..planned(None) };
        assert!(refused(&heard(), &elsewhere).contains("no shard"));
    }

    fn forced(scene: &Scene, to: Option<NodeId>) -> Result<Begun, Rejection> {
        begin(&scene.view(), &wish(to, FailoverKind::Forced))
    }

    #[test]
    fn a_forced_one_needs_neither_a_primary_nor_a_complete_copy() {
        let mut scene = heard();
        scene.node(PRIMARY).dead = true;
        scene.node(REPLICA).whole = false;
        match forced(&scene, Some(REPLICA)) {
            Ok(Begun { first: None, body: Body::BeginForced { candidate, who, .. } }) => {
                assert_eq!((candidate, &who[..]), (REPLICA, "ada"))
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_forced_one_takes_the_place_of_an_attempt_that_leads_nowhere() {
        let mut scene = heard();
        scene.shard().phase = ShardPhase::Planned { attempt: AttemptId(7), candidate: OTHER };
        let begun = forced(&scene, Some(REPLICA)).expect("begun");
        assert!(matches!(begun.first, Some(Body::EndAttempt { attempt: AttemptId(7), .. })), "{begun:?}");
        assert!(matches!(begun.body, Body::BeginForced { last_attempt: AttemptId(7), .. }), "{begun:?}");
    }

    #[test]
    fn nobody_takes_over_by_force_who_has_not_been_heard_of() {
        let mut scene = Scene::new(&[REPLICA]);
        scene.hear(PRIMARY);
        let refused = forced(&scene, Some(REPLICA)).expect_err("silent").to_string();
        assert!(refused.contains("is unreachable"), "{refused}");
    }

    #[test]
    fn a_restarted_primary_takes_over_by_force_and_is_found_without_a_name() {
        let mut scene = Scene::new(&[REPLICA]);
        scene.node(PRIMARY).incarnation = life(2);
        scene.node(PRIMARY).whole = false;
        scene.hear(PRIMARY);
        for to in [None, Some(PRIMARY)] {
            let begun = forced(&scene, to).expect("its machine is there");
            let Body::Promote(promote) = begun.body else { panic!("{begun:?}") };
            assert_eq!((promote.candidate, promote.incarnation), (PRIMARY, life(2)));
            assert_eq!(promote.consent, Consent::Operator { who: "ada".into() });
        }
        scene.node(PRIMARY).incarnation = life(1);
        scene.hear(PRIMARY);
        assert!(matches!(forced(&scene, Some(PRIMARY)), Err(Rejection::AlreadyPrimary { .. })));
    }
}
