//! Asks for all shares at once, in as many rounds as [`Coverage`] demands.

use super::coverage::{Coverage, Next};
use super::{Answer, Failure, Holder, Question, Role, Share, shares};
use capstan_node_engine::engine::Engine;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::BootInstant;
use capstan_proto::rules::Break;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Passes answers to `collect` as they arrive, until they cover `slots`. An error of `collect` ends the gathering.
pub(crate) async fn gather<Q: Question>(
    engine: &Engine,
    question: Q,
    slots: SlotSet,
    preferred: Holder,
    deadline: BootInstant,
    mut collect: impl FnMut(Q::Answer) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (question, mut coverage) = (Arc::new(question), Coverage::new(slots, deadline));
    loop {
        let mut round = JoinSet::new();
        for share in shares(engine, coverage.uncovered(), preferred)? {
            let assumed = engine.env.rules.is_broken(Break::SearchSkipsSlots).then(|| share.slots.clone());
            let asking = ask_owner_and_target(Arc::clone(&question), share);
            round.spawn(async move {
                asking.await.map(|(answered, answers)| (assumed.unwrap_or(answered), answers))
            });
        }
        while let Some(joined) = round.join_next().await {
            match joined.unwrap_or(Err(Failure::Stopped)) {
                Ok((covered, answers)) => {
                    coverage.record_answer(&covered)?;
                    answers.into_iter().try_for_each(&mut collect)?;
                }
                Err(failure) => match coverage.record_failure(failure) {
                    Err(failure) if question.changes_data() => return Err(finish_round(round, failure).await),
                    recorded => recorded?,
                },
            }
        }
        match coverage.end_round(engine.now()) {
            Next::Done => return Ok(()),
            Next::GiveUp(failure) => return Err(failure),
            Next::AskAgainAfter(pause) => tokio::time::sleep(pause).await,
        }
        question.check_may_repeat()?;
    }
}

/// Waits for the rest of a round that has met `failure`, so that nothing changes after the gathering has ended.
/// Returns `failure`, unless the outcome of another share is unknown.
async fn finish_round<T: 'static>(mut round: JoinSet<Result<T, Failure>>, mut failure: Failure) -> Failure {
    while let Some(joined) = round.join_next().await {
        if matches!(joined, Err(_) | Ok(Err(Failure::Stopped))) {
            failure = Failure::Stopped;
        }
    }
    failure
}

/// Returns some of the slots of `share`, and the answers of all nodes that hold their keys.
///
/// MIGRATE creates a key on the target before it deletes it on the source. So a key that the source no longer
/// has is found on the target afterwards.
pub(super) async fn ask_owner_and_target<Q: Question>(
    question: Arc<Q>,
    share: Share,
) -> Result<(SlotSet, Vec<Q::Answer>), Failure> {
    let mut first = question.ask(share.clone()).await?;
    let covered = first.slots().clone();
    if !covered.is_subset(&share.slots) {
        return Err(Failure::unasked_slots());
    }
    let Role::Source { target } = share.role else { return Ok((covered, vec![first])) };
    let role = Role::Target { counted_keys: first.take_counted_keys() };
    match question.ask(Share { shard: Some(target), slots: covered.clone(), role }).await {
        Ok(second) if *second.slots() == covered => Ok((covered, vec![first, second])),
        Ok(_) | Err(Failure::SlotsMoving) => Err(Failure::Unavailable(
            "a slot was migrating to a shard that did not import it (see `capstan check`)".into(),
        )),
        Err(failure) => Err(failure),
    }
}
