//! A primary hands its shard over under an attempt: holds its clients, lets the candidate catch up, gives its lease up,
//! and waits for the committed end (rule `commit-ends-attempt`).
//!
//! `install.rs` has begun the hold: whoever takes a lane from now on waits. Then, each step once the one before is done: take
//! every lane once, so that what was executed is all that there will be under this epoch; seal it; wait until the candidate has acknowledged it; let the
//! replies go that waited; give the lease up; tell the meta group. Nothing but the committed state ends the attempt, no
//! timer and no error; what waits too long is told TRYAGAIN by the hold itself (`view/hold.rs`). Clients are released once they
//! can be served: after a promotion when the new primary has taken this node in as its replica, so that it knows its own
//! role and sends nobody back; without one when the lease is back.

pub mod outcome;

use super::life::Life;
use crate::log::Log;
use crate::view::hold::{Patience, Until};
use crate::view::report::{HandedOver, Held};
use crate::view::role::{Attempt, CatchUp, Duty};
use capstan_proto::ids::Position;
use capstan_proto::settings::HOLD_LIMIT;
use outcome::AttemptOutcome;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::watch;

/// How often is looked whether clients can be released.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// A new primary that has not answered its replica within this may be gone: clients find out for themselves.
const ANSWER_LIMIT: Duration = Duration::from_millis(500);
/// Replies get this fraction of `hold-limit` to reach their outboxes.
const REPLIES_SHARE: u32 = 4;

/// Hands over whenever an attempt is in force. Runs until the life ends.
pub async fn run(life: Arc<Life>) {
    let mut duty = life.duty.subscribe();
    loop {
        let Some(attempt) = duty.borrow_and_update().attempt() else {
            if duty.changed().await.is_err() {
                return;
            }
            continue;
        };
        hand_over(&life, attempt, &mut duty).await;
    }
}

/// One attempt from its hold to its end.
async fn hand_over(life: &Arc<Life>, attempt: Attempt, duty: &mut watch::Receiver<Duty>) {
    life.handing_over.store(attempt.id.0, SeqCst);
    let lead = duty.borrow().lead();
    tracing::info!(attempt = %attempt.id, candidate = %life.core.engine.topology().node_name(attempt.candidate), "clients are paused for a planned failover");
    let over = |duty: &Duty| outcome::of(attempt, lead, duty) != AttemptOutcome::Stands;
    let gave_up = tokio::select! {
        biased;
        // The sender lives in `life`: an error cannot happen while this is awaited.
        _ = duty.wait_for(over) => None,
        position = give_up(life, attempt) => position,
    };
    if let Some(position) = gave_up {
        let forced = attempt.catch_up == CatchUp::Skipped;
        tracing::info!(attempt = %attempt.id, %position, forced, "handed over");
    }
    let _ = duty.wait_for(over).await;
    if gave_up.is_some() {
        life.core.engine.report.set_handed_over(None);
    }
    let end = outcome::of(attempt, lead, &duty.borrow_and_update());
    match end {
        AttemptOutcome::Stands | AttemptOutcome::Followed => return,
        AttemptOutcome::Kept => {
            life.urge.notify_one();
            let back = |life: &Life| life.core.engine.serving.covers(life.core.engine.now());
            wait_while_held(life, |life| back(life) || life.duty.borrow().attempt().is_some()).await;
        }
        AttemptOutcome::LeadsAnew => {}
        AttemptOutcome::Left => {
            let answered = wait_while_held(life, |life| life.core.services.replication.link().up);
            let _ = tokio::time::timeout(ANSWER_LIMIT, answered).await;
        }
    }
    let Some(since) = life.core.engine.hold.end(Until::HandedOver(attempt.id)) else { return };
    let hold = life.core.engine.now().since(since);
    let promoted = end != AttemptOutcome::Kept;
    tracing::info!(attempt = %attempt.id, promoted, hold_us = hold.as_micros() as u64, "clients are resumed");
    if let Some(lead) = lead {
        life.core.engine.report.set_held(Held { shard: lead.shard, attempt: attempt.id, hold });
    }
}

/// Seals what was executed, waits for the candidate, and gives the lease up. `None`: the log could not be closed, or the
/// lease knows that the attempt has ended, and the lanes will in a moment.
async fn give_up(life: &Arc<Life>, attempt: Attempt) -> Option<Position> {
    let core = Arc::clone(&life.core);
    let sealed = life.offload.run(move || {
        core.engine.lanes.settle_access();
        core.engine.log.seal()
    });
    let position = sealed.await?;
    let log = &life.core.engine.log;
    log.until_acked(position.batch.0, |log| may_give_up(log, attempt, position).then_some(())).await;
    if attempt.catch_up == CatchUp::Whole {
        log.until(|log| (log.in_sync().gate() >= position.batch.0).then_some(())).await;
    }
    log.journal().until_passed(position.batch.0).await;
    // Everything that waits was sent: it leaves under the lease that is still held.
    release_replies(life).await;
    life.with_lease(|lease, _| lease.hand_over(attempt.id)).then_some(())?;
    life.core.engine.report.set_handed_over(Some(HandedOver { attempt: attempt.id, position }));
    life.urge.notify_one();
    Some(position)
}

/// Lets the replies of all executed commands go. One that is late closes its connection (rule `reply-under-lease`), and most clients then send the
/// command again. A worker may not have got to it yet, or may keep it until it parks.
async fn release_replies(life: &Life) {
    let core = &life.core;
    let clients = core.clients.list();
    let outboxes = || clients.iter().filter_map(|client| client.outbox());
    let arrived = async {
        while core.blocking.owes_an_answer() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // A later turn is held, so it is enough to see each client between two.
        for outbox in outboxes() {
            while outbox.awaits_replies() {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
    };
    let limit = Duration::from_millis(core.engine.topology().setting_number(HOLD_LIMIT)) / REPLIES_SHARE;
    let _ = tokio::time::timeout(limit, arrived).await;
    outboxes().for_each(|outbox| outbox.release(&core.engine, core.engine.log.leaves_up_to()));
    core.engine.releases.release_all(&core.engine).await;
}

/// Whether the candidate has what it must have of the whole log.
fn may_give_up(log: &Log, attempt: Attempt, position: Position) -> bool {
    let followers = log.followers();
    let acked =
        followers.iter().filter(|follower| follower.who == attempt.candidate).map(|follower| follower.acked);
    outcome::may_give_up(attempt, acked.max(), position.batch.0)
}

/// Waits for what lets clients go on, no longer than they do.
async fn wait_while_held(life: &Life, can_go_on: impl Fn(&Life) -> bool) {
    let core = &life.core;
    while !can_go_on(life) && core.engine.hold.patience(core.engine.now()) == Patience::Wait {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests;
