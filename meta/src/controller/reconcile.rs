//! The leader's reconcile loop, which fences, rechecks, proposes and settles the planner's decisions (rule
//! `stop-granting-first`).
//!
//! A proposal is settled when it is committed or rejected. While a promotion's outcome is unknown, its holder
//! stays stopped, and the command is proposed again under the same request id until the outcome is known or
//! the leader id changes.
//!
//! The loop wakes on every change of the cluster state, on heartbeats with news for the planner, and at
//! deadlines, so it acts on a proof of death within milliseconds.

use super::Controller;
use super::leader_state::{LeaderState, Moment, Pending, PromotionTimes};
use super::pauses::Situation;
use crate::planner::{self, Asked, Decision, Promotion};
use crate::state::{Body, Command, Done, End, Fence, Outcome, Promote};
use capstan_proto::env::Boot;
use capstan_proto::ids::{LeaderId, NodeId, RequestId, ShardId};
use capstan_proto::migration::MigrationId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;

/// The longest interval between planner passes.
const TICK: Duration = Duration::from_millis(100);
/// The shortest sleep, so that waking slightly before a deadline does not cause a busy loop.
const TICK_MIN: Duration = Duration::from_millis(1);
/// The minimum interval between planner passes, per node in the cluster. A pass costs about a microsecond per
/// node, under the lock that heartbeats need. The interval is 4 ms for a thousand nodes, and too short for a
/// timer below 250.
const APART_PER_NODE: Duration = Duration::from_micros(4);
/// How long the planner skips a shard after a promotion or planned failover was rejected or aborted.
const REJECTED_PAUSE: Duration = Duration::from_secs(1);
/// How long the planner skips a shard whose candidates did not answer, so that a primary that has returned
/// can get its lease.
const UNANSWERED_PAUSE: Duration = Duration::from_millis(200);
/// The delay before retrying after the end of a migration was rejected.
const MIGRATION_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of commands in one Raft log entry.
const BATCH: usize = 256;

/// A command that is proposed once. If it fails, the planner decides again.
struct Wish {
    about: About,
    body: Body,
}

enum About {
    Migration(MigrationId),
    Attempt(ShardId, Option<Situation>),
    News(NodeId),
}

#[derive(Default)]
struct Due {
    ask: BTreeSet<NodeId>,
    promotions: Vec<(ShardId, Command)>,
    wishes: Vec<Wish>,
    next: Option<Boot>,
}

impl Controller {
    /// Runs the reconcile loop for as long as this server is the leader under `mine`.
    pub(super) async fn act(&self, mine: LeaderId) {
        // Everything that earlier leaders committed must be applied before any decision.
        while self.raft.read_index().await.is_err() {
            tokio::time::sleep(TICK).await;
        }
        self.with_book(mine, |book, _| book.ready = true);
        let mut changes = self.raft.watch();
        loop {
            // Skip the queued notifications: one pass covers all changes so far.
            changes = changes.resubscribe();
            let nodes = self.raft.state().topology().nodes.len() as u32;
            let not_before = self.env.clock.boot().after(APART_PER_NODE * nodes);
            let Some(due) = self.with_book(mine, |book, now| self.due(mine, book, now)) else { return };
            self.ask(mine, &due.ask);
            for chunk in due.promotions.chunks(BATCH) {
                self.promote(mine, chunk).await;
            }
            for chunk in due.wishes.chunks(BATCH) {
                self.wish(mine, chunk).await;
            }
            let left = due.next.map_or(TICK, |next| next.since(self.env.clock.boot()));
            tokio::select! {
                biased;
                change = changes.recv() => match change {
                    Ok(_) | Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return,
                },
                () = self.stirred.notified() => {}
                () = tokio::time::sleep(left.clamp(TICK_MIN, TICK)) => {}
            }
            let early = not_before.since(self.env.clock.boot());
            if early >= TICK_MIN {
                tokio::time::sleep(early).await;
            }
        }
    }

    fn due(&self, mine: LeaderId, book: &mut LeaderState, now: Boot) -> Due {
        let state = self.raft.state();
        book.tidy(&state, now);
        let moment = book.moment(&state, self.ttl_max(&state), now);
        let mut detector = std::mem::take(&mut book.detector);
        let view = book.view(&moment);
        let mut decisions = planner::plan(&view);
        decisions.extend(detector.plan(&view));
        let deadline = planner::next_deadline(&view);
        book.detector = detector;
        let mut due = Due { next: [moment.next, deadline].into_iter().flatten().min(), ..Due::default() };
        for decision in decisions {
            self.take_up(mine, book, &moment, decision, &mut due);
        }
        due.promotions = book.pending.iter().map(|(shard, p)| (*shard, p.command.clone())).collect();
        due
    }

    fn take_up(
        &self,
        mine: LeaderId,
        book: &mut LeaderState,
        moment: &Moment<'_>,
        decision: Decision,
        due: &mut Due,
    ) {
        let Moment { state, now, ttl_max, .. } = *moment;
        let situation = |shard| Situation::of(state.topology(), shard);
        // Rule `stop-granting-first`: checking the lease and stopping the grants happen under the same lock.
        let stop = |book: &mut LeaderState, old, fence| match fence {
            Fence::ProvenDead | Fence::HandedOver => {
                book.table.stop_ended(old);
                true
            }
            Fence::LeaseOver => book.table.stop(old, ttl_max, now).is_ok(),
        };
        match decision {
            Decision::Ask { old, fence, candidates } => {
                if stop(book, old, fence) {
                    book.asked.insert(old.shard, Asked { old, at: now, after: book.beats });
                    due.ask.extend(candidates);
                }
            }
            Decision::GiveUp(old) => {
                book.asked.remove(&old.shard);
                book.resume(old, state.version());
                book.pauses.begin(old.shard, situation(old.shard), now.after(UNANSWERED_PAUSE));
            }
            Decision::Stop(old) => {
                book.table.stop_ended(old);
                book.forced.insert(old.shard, old);
            }
            // The candidate's next incarnation is about to register. Choose again after that.
            Decision::Promote(promotion)
                if book.table.is_leaving(promotion.candidate, promotion.incarnation) => {}
            Decision::Promote(promotion) => {
                if stop(book, promotion.old, promotion.fence) {
                    let old = promotion.old;
                    let command = self.command(mine, self.with_loss(book, moment, promote(*promotion)));
                    book.pending.insert(old.shard, Pending { command, old, situation: situation(old.shard) });
                    book.proposed.insert(old.shard, now);
                }
            }
            Decision::Attempt { body, .. } if book.begins_later(state.topology(), &body, now) => {}
            Decision::Attempt { shard, body } => {
                due.wishes.push(Wish { about: About::Attempt(shard, situation(shard)), body })
            }
            Decision::Migration { id, end, why } => {
                why.into_iter().for_each(|why| book.is_undone(id, why));
                let body = Body::EndMigration { migration: id, end: counted(book, id, end) };
                due.wishes.push(Wish { about: About::Migration(id), body });
            }
            Decision::News { node, body } => {
                if book.refused.get(&node).is_some_and(|refused| refused.iter().any(|b| same(b, &body))) {
                    return;
                }
                // An earlier leader has already recorded this note.
                if let Body::Note { shard, what, .. } = &body
                    && state.is_noted(*shard, node, *what)
                {
                    return book.refuse(node, body);
                }
                let body = explained(book, body);
                due.wishes.push(Wish { about: About::News(node), body });
            }
        }
    }

    pub(super) fn command(&self, mine: LeaderId, body: Body) -> Command {
        let mut request = [0; 16];
        self.env.random.fill(&mut request);
        let at = self.env.clock.wall();
        Command { request: RequestId(request), author: "planner".to_owned(), at, leader: Some(mine), body }
    }

    /// Proposes `commands` in a single Raft log entry. Returns the outcome of each, or `None` if the outcomes
    /// are unknown.
    async fn propose(&self, mine: LeaderId, commands: Vec<Command>) -> Option<Vec<Outcome>> {
        let count = commands.len();
        let command = match <[Command; 1]>::try_from(commands) {
            Ok([one]) => one,
            Err(many) => self.command(mine, Body::Batch(many)),
        };
        match self.raft.propose(command).await {
            Ok(Outcome::Done { done: Done::Batch(outcomes), .. }) => Some(outcomes),
            // A single command, or a batch that was rejected as a whole: the outcome applies to every
            // command.
            Ok(outcome) => Some(vec![outcome; count]),
            Err(error) => {
                tracing::warn!(%error, count, "proposed commands are not committed yet: retrying");
                None
            }
        }
    }

    async fn promote(&self, mine: LeaderId, chunk: &[(ShardId, Command)]) {
        let commands = chunk.iter().map(|(_, command)| command.clone()).collect();
        // If the entry was not written or its outcome is unknown, the holders stay stopped and the commands
        // are proposed again.
        let Some(outcomes) = self.propose(mine, commands).await else { return };
        for ((shard, _), outcome) in chunk.iter().zip(outcomes) {
            self.settle(mine, *shard, &outcome);
        }
    }

    /// Replaces node and shard ids in `text` with the names used in logs.
    pub(super) fn named(&self, text: impl ToString) -> String {
        self.raft.state().topology().with_names(&text.to_string())
    }

    fn settle(&self, mine: LeaderId, shard: ShardId, outcome: &Outcome) {
        self.with_book(mine, |book, now| {
            let Some(pending) = book.pending.remove(&shard) else { return };
            let proposed = book.proposed.remove(&shard).unwrap_or(now);
            book.asked.remove(&shard);
            // This version includes the outcome, so no older state is used for grants from now on.
            book.resume(pending.old, self.raft.state().version());
            match outcome {
                Outcome::Done { version, done } => {
                    let primary = self.raft.state().topology().shards.get(&shard).map(|row| row.primary.to_string());
                    let text = format!("promoted {} to primary of shard {shard}", primary.unwrap_or_default());
                    tracing::info!(%version, old = %self.named(pending.old.node), "{}", self.named(text));
                    if let Done::Promoted { epoch, .. } = done {
                        let course = PromotionTimes { epoch: *epoch, proposed, committed: now, granted: None };
                        book.courses.insert(shard, course);
                    }
                }
                Outcome::Rejected(rejection) => {
                    tracing::warn!(shard = %self.named(shard), why = self.named(rejection), "a promotion was rejected");
                    book.pauses.begin(shard, pending.situation, now.after(REJECTED_PAUSE));
                }
            }
        });
    }

    async fn wish(&self, mine: LeaderId, wishes: &[Wish]) {
        let commands = wishes.iter().map(|wish| self.command(mine, wish.body.clone())).collect();
        // If the outcome is unknown, the next pass decides again.
        let Some(outcomes) = self.propose(mine, commands).await else { return };
        self.with_book(mine, |book, now| {
            for (Wish { about, body }, outcome) in wishes.iter().zip(outcomes) {
                match (about, outcome) {
                    (About::Attempt(shard, _), Outcome::Done { done, .. }) => {
                        let step = if matches!(done, Done::AttemptEnded) { "ended without a promotion" } else { "began" };
                        tracing::info!("a planned failover of shard {} {step}", self.named(shard));
                        // Pause the shard, so that the next decision sees the ended attempt and a repeated
                        // request has to wait briefly.
                        if matches!(done, Done::AttemptEnded) {
                            let situation = Situation::of(self.raft.state().topology(), *shard);
                            book.pauses.begin(*shard, situation, now.after(REJECTED_PAUSE));
                            if let Some(row) = self.raft.state().topology().shards.get(shard) {
                                book.drains.failed(row, now);
                            }
                        }
                    }
                    (About::Attempt(shard, situation), Outcome::Rejected(rejection)) => {
                        tracing::warn!(shard = %self.named(shard), why = self.named(rejection), "a planned failover was rejected");
                        book.pauses.begin(*shard, *situation, now.after(REJECTED_PAUSE));
                    }
                    (About::Migration(id), Outcome::Done { .. }) => {
                        tracing::info!("migration {} has ended", self.named(id))
                    }
                    (About::Migration(id), Outcome::Rejected(rejection)) => {
                        tracing::warn!(migration = self.named(id), why = self.named(rejection), "the end of a migration was rejected");
                        if let Some(course) = book.migrations.get_mut(id) {
                            course.not_before = now.after(MIGRATION_PAUSE);
                        }
                    }
                    (About::News(node), Outcome::Done { .. }) if matches!(body, Body::Note { .. }) => {
                        book.refuse(*node, body.clone());
                    }
                    (About::News(_), Outcome::Done { .. }) => {}
                    (About::News(node), Outcome::Rejected(rejection)) => {
                        tracing::warn!(node = %self.named(node), why = self.named(rejection), "a node's report was rejected");
                        book.refuse(*node, body.clone());
                    }
                }
            }
        });
    }
}

/// Returns whether two commands report the same fact. The evidence of notes is ignored.
fn same(known: &Body, body: &Body) -> bool {
    match (known, body) {
        (Body::Note { shard, node, what, .. }, Body::Note { shard: s, node: n, what: w, .. }) => {
            (shard, node, what) == (s, n, w)
        }
        (known, body) => known == body,
    }
}

/// Adds the statistics that the target has reported to the end of a migration.
fn counted(book: &LeaderState, id: MigrationId, end: End) -> End {
    planner::migrations::counted(end, id, book.reports.values().flat_map(|report| &report.last.taken_in))
}

/// If `body` notes a new primary's first command, replaces its evidence with the timeline of the failover as
/// this leader saw it.
fn explained(book: &LeaderState, body: Body) -> Body {
    let Body::Note { shard, node, what, evidence } = body else { return body };
    let evidence = match (book.courses.get(&shard), what, book.said.get(&node)) {
        (Some(course), crate::state::Noted::FirstServed { epoch }, Some(said)) if course.epoch == epoch => {
            let ago = said.first_served.map(|(_, ago)| ago).unwrap_or_default();
            let since = |later: Boot| format!("{:.1} ms", later.since(course.proposed).as_secs_f64() * 1e3);
            let served = Boot(said.received.0.saturating_sub(ago.as_nanos() as u64));
            format!(
                "after the promotion was proposed: committed {}, granted {}, first command {}",
                since(course.committed),
                course.granted.map_or_else(|| "by another leader".to_owned(), since),
                since(served)
            )
        }
        _ => evidence,
    };
    Body::Note { shard, node, what, evidence }
}

fn promote(promotion: Promotion) -> Body {
    let Promotion { old, candidate, incarnation, position, fence, attempt, consent, why, evidence } =
        promotion;
    Body::Promote(Promote {
        shard: old.shard,
        candidate,
        incarnation,
        expected_epoch: old.epoch,
        position,
        fence,
        attempt,
        consent,
        why,
        evidence,
    })
}
