//! A primary has ended: the living whole replica with the highest position takes its place.
//!
//! The intuition: a lease that is over, or a proof of death, says that nobody serves; then granting is stopped, and only
//! what the candidates report *after* that counts (rule `stop-granting-first`), so that nobody is chosen for what it had before the old primary's
//! last batches reached the others. The wait is bounded: who does not answer is left out a moment after one that followed
//! the primary has. Where none has, or the silent one was heard of further on, acknowledged writes are at stake: it, or a
//! primary that is only cut off, has the time of another lease to come back. Then what is left takes over, and the history
//! says what that may cost. It refuses to act while the primary is heard claiming its shard: it lacks no more than a quorum
//! of the meta group. What disks add to all this is in [`super::disks`], and what strict mode changes
//! in [`super::in_sync`].

use super::candidates::{self, CandidatePosition};
use super::{Asked, Decision, Promotion, View, disks, holder, in_sync, last_heartbeat, validity};
use crate::lease::Holder;
use crate::state::{Consent, Fence};
use capstan_proto::env::Boot;
use capstan_proto::ids::NodeId;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// A candidate that has not answered within this is left out, if another has that followed the primary.
pub const ANSWER_LIMIT: Duration = Duration::from_millis(300);
/// Nobody answered within this: the holder may have its lease again if it comes back, then they are asked anew.
pub const ASK_LIMIT: Duration = Duration::from_millis(1500);
/// A primary whose claim came within this is there: its next heartbeat is answered with a grant.
const HEARD: Duration = Duration::from_millis(1250);

/// What to do about a shard's primary, if anything.
#[must_use]
pub fn plan(view: &View<'_>, shard: &ShardRow) -> Option<Decision> {
    let old = holder(shard);
    let asked = view.asked.get(&shard.id).filter(|asked| asked.old == old);
    let Some(fence) = fence(view, shard) else {
        return asked.map(|_| Decision::GiveUp(old));
    };
    let candidates = candidates::of(view, shard);
    let Some(asked) = asked else {
        let candidates: Vec<NodeId> = candidates.iter().map(|row| row.id).collect();
        return (!candidates.is_empty()).then_some(Decision::Ask { old, fence, candidates });
    };
    let answers = answers(view, shard, &candidates, asked);
    let waited = view.now.since(asked.at);
    let member = in_sync::successor(view, shard, &answers);
    let Some(best) = member.or_else(|| in_sync::highest(view, shard, &answers)) else {
        return (waited >= ASK_LIMIT || candidates.is_empty()).then_some(Decision::GiveUp(old));
    };
    let row = view.topology.nodes.get(&best.node)?;
    let all_answered = answers.len() == candidates.len();
    let loss = if member.is_some() {
        (waited >= patience(view, (fence, Stake::Little), all_answered))
            .then_some(in_sync::NOTHING_LOST)?
            .to_owned()
    } else {
        let stake = if row.whole { stake(view, shard, (&candidates, &answers), best) } else { Stake::Little };
        let wait = disks::wait(view, shard, fence, best);
        if waited < patience(view, (fence, stake), all_answered)
            || wait.as_ref().is_some_and(|wait| waited < wait.limit)
            || validity::is_too_stale(view, shard, best)
            || in_sync::must_wait(view, shard, best)
        {
            return None;
        }
        let loss =
            disks::loss(view, shard, best, wait.as_ref()).or_else(|| validity::loss(view, shard, best));
        loss.unwrap_or_else(|| stake.in_words().to_owned())
    };
    let reached =
        disks::reached(view, shard).map(|reached| format!("; the primary had reached {}", reached.last));
    Some(Decision::Promote(Box::new(Promotion {
        old,
        candidate: best.node,
        incarnation: row.incarnation,
        position: best.position,
        fence,
        attempt: None,
        consent: if row.whole { Consent::None } else { disks::consent(view, shard)? },
        why: format!("{}{loss}", why(fence)),
        evidence: evidence(view, old, (fence, &candidates), (&answers, waited))
            + &reached.unwrap_or_default(),
    })))
}

/// What may be lost if the best of those that have answered takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stake {
    /// What was under way when the primary ended, at most.
    Little,
    /// What a candidate has that was heard of further on, and is silent now.
    SilentOnes,
    /// Everything since an old copy was taken: nobody has answered that followed the primary.
    Epoch,
}

impl Stake {
    const fn in_words(self) -> &'static str {
        match self {
            Self::Little => "",
            Self::SilentOnes => "; possible loss: a replica with more data is unreachable",
            Self::Epoch => "; possible loss: no replica that had caught up is reachable",
        }
    }
}

fn stake(
    view: &View<'_>,
    shard: &ShardRow,
    (candidates, answers): (&[&NodeRow], &[CandidatePosition]),
    best: CandidatePosition,
) -> Stake {
    if !candidates::follows(view, shard, best.node) {
        return Stake::Epoch;
    }
    let silent = candidates.iter().filter(|row| answers.iter().all(|answer| answer.node != row.id));
    let mut last_heard = silent.filter_map(|row| candidates::standing(view, row.id));
    match last_heard.any(|standing| standing.position > best.position) {
        true => Stake::SilentOnes,
        false => Stake::Little,
    }
}

/// How long a better answer than the best one is waited for.
fn patience(view: &View<'_>, (fence, stake): (Fence, Stake), all_answered: bool) -> Duration {
    match (stake, fence) {
        (Stake::Little, _) if all_answered => Duration::ZERO,
        (Stake::Little, _) => ANSWER_LIMIT,
        // Nobody is left who could have more.
        (Stake::SilentOnes | Stake::Epoch, Fence::ProvenDead) if all_answered => Duration::ZERO,
        (Stake::SilentOnes | Stake::Epoch, _) => lease(view),
    }
}

fn lease(view: &View<'_>) -> Duration {
    Duration::from_millis(view.topology.lease_ttl_ms())
}

/// When an ask that is under way has to be looked at again.
pub(super) fn deadlines(view: &View<'_>, asked: &Asked) -> [Boot; 4] {
    [ANSWER_LIMIT, ASK_LIMIT, lease(view), disks::restart_wait(view)].map(|limit| asked.at.after(limit))
}

/// How it is known that the primary serves no more, if it is.
#[must_use]
pub fn fence(view: &View<'_>, shard: &ShardRow) -> Option<Fence> {
    if ended(view, shard) {
        return Some(Fence::ProvenDead);
    }
    // A fresh primary holds no lease because it has not learnt of its promotion: it gets the time of one.
    let away = view.over.contains(&shard.id) && !view.young.contains(&shard.id) && !claims(view, shard);
    away.then_some(Fence::LeaseOver)
}

/// The promoted life's end is proved, or a later life is registered, which is as good (rule `death-needs-proof`).
pub(super) fn ended(view: &View<'_>, shard: &ShardRow) -> bool {
    let primary = view.topology.nodes.get(&shard.primary);
    primary.is_some_and(|row| row.dead || row.incarnation != shard.incarnation)
}

/// Whether the very life that was promoted was heard claiming this epoch a moment ago.
pub(super) fn claims(view: &View<'_>, shard: &ShardRow) -> bool {
    let said = view.said.get(&shard.primary).filter(|said| said.incarnation == shard.incarnation);
    said.is_some_and(|said| {
        said.claim == Some((shard.id, shard.epoch)) && view.now.since(said.received) < HEARD
    })
}

/// Whether that life has been heard within five heartbeats.
pub(crate) fn is_heard(view: &View<'_>, shard: &ShardRow) -> bool {
    let said = view.said.get(&shard.primary).filter(|said| said.incarnation == shard.incarnation);
    said.is_some_and(|said| view.now.since(said.received) < 2 * HEARD)
}

/// What candidates said after they were asked.
fn answers(
    view: &View<'_>,
    shard: &ShardRow,
    candidates: &[&NodeRow],
    asked: &Asked,
) -> Vec<CandidatePosition> {
    let answered = |row: &&&NodeRow| view.present(row.id).is_some_and(|said| said.number > asked.after);
    let standings = candidates.iter().filter(answered).filter_map(|row| candidates::standing(view, row.id));
    standings.filter(|standing| shard.floor.is_none_or(|floor| standing.position >= floor)).collect()
}

const fn why(fence: Fence) -> &'static str {
    match fence {
        Fence::ProvenDead => "the primary's process has ended",
        Fence::LeaseOver => "the primary's lease is over",
        Fence::HandedOver => "the primary has handed over",
    }
}

/// Last heartbeat, witness, candidates and their positions, in words.
fn evidence(
    view: &View<'_>,
    old: Holder,
    (fence, candidates): (Fence, &[&NodeRow]),
    (answers, waited): (&[CandidatePosition], Duration),
) -> String {
    let witness = match (fence, view.topology.nodes.get(&old.node)) {
        (Fence::ProvenDead, Some(row)) if row.incarnation != old.incarnation => {
            format!("the registration of its incarnation {}", row.incarnation.counter)
        }
        (Fence::ProvenDead, Some(_) | None) => "its recorded exit".to_owned(),
        (Fence::LeaseOver, _) => "this leader's lease table".to_owned(),
        (Fence::HandedOver, _) => "the primary itself".to_owned(),
    };
    let one = |row: &&NodeRow| match answers.iter().find(|answer| answer.node == row.id) {
        Some(answer) => format!("{} at {}", row.id, answer.position),
        None => format!("{} unreachable", row.id),
    };
    let listed: Vec<String> = candidates.iter().map(one).collect();
    format!(
        "{}; confirmed by: {witness}; candidates asked {} ms before: {}",
        last_heartbeat(view, old),
        waited.as_millis(),
        listed.join(", ")
    )
}

#[cfg(test)]
mod tests;
