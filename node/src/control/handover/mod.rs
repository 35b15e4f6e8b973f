//! The primary's side of a planned failover. It pauses its clients, lets the candidate catch up, releases its
//! lease, and waits until the end of the attempt is committed (rule `commit-ends-attempt`).
//!
//! `install.rs` has already started the pause, so any command that locks a lane from now on waits. The steps
//! are, strictly in order:
//!
//! 1. Lock every lane once, so that no further command executes in this epoch.
//! 2. Seal the log.
//! 3. Wait until the candidate has acknowledged it.
//! 4. Send the pending replies.
//! 5. Release the lease.
//! 6. Report to the meta group.
//!
//! Only the committed state ends an attempt, never a timer or an error. A command that is paused for too long
//! gets TRYAGAIN (`view/slot_pause.rs`). Clients resume once they can be served. After a promotion, that is
//! when the new primary has accepted this node as its replica, so that it knows its role and does not
//! redirect clients back. Without a promotion, it is when this node has its lease again.

pub mod outcome;

use super::incarnation::IncarnationContext;
use capstan_node_engine::log::Log;
use capstan_node_engine::view::report::{FailoverPause, HandedOver};
use capstan_node_engine::view::role::{Attempt, CatchUp, ShardRole};
use capstan_node_engine::view::slot_pause::{PauseAction, PauseUntil};
use capstan_proto::ids::Position;
use capstan_proto::settings::HOLD_LIMIT;
use outcome::AttemptOutcome;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::watch;

/// How often a handover checks whether clients can resume, and whether pending replies have reached their
/// outboxes.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum wait for the new primary to accept this node as its replica. After that it may have failed, and
/// clients resume anyway.
const NEW_PRIMARY_TIMEOUT: Duration = Duration::from_millis(500);
/// Before it releases its lease, a primary waits at most `hold-limit` divided by this number for the replies
/// of executed commands to reach their outboxes.
const REPLY_WAIT_DIVISOR: u32 = 4;

/// Runs a hand-over for each planned failover attempt, until the incarnation ends.
pub async fn run(incarnation: Arc<IncarnationContext>) {
    let mut duty = incarnation.duty.subscribe();
    loop {
        let Some(attempt) = duty.borrow_and_update().attempt() else {
            if duty.changed().await.is_err() {
                return;
            }
            continue;
        };
        hand_over(&incarnation, attempt, &mut duty).await;
    }
}

/// Runs one attempt, from the pause until clients resume or the next attempt begins.
async fn hand_over(
    incarnation: &Arc<IncarnationContext>,
    attempt: Attempt,
    duty: &mut watch::Receiver<ShardRole>,
) {
    incarnation.handing_over.store(attempt.id.0, SeqCst);
    let primary_role = duty.borrow().primary_role();
    tracing::info!(attempt = %attempt.id, candidate = %incarnation.core.engine.topology().node_name(attempt.candidate), "clients are paused for a planned failover");
    let over = |duty: &ShardRole| outcome::of(attempt, primary_role, duty) != AttemptOutcome::InProgress;
    let gave_up = tokio::select! {
        biased;
        // This cannot fail, because the sender lasts as long as the incarnation.
        _ = duty.wait_for(over) => None,
        position = release_lease(incarnation, attempt) => position,
    };
    if let Some(position) = gave_up {
        let forced = attempt.catch_up == CatchUp::Skipped;
        tracing::info!(attempt = %attempt.id, %position, forced, "handed over");
    }
    let _ = duty.wait_for(over).await;
    if gave_up.is_some() {
        incarnation.core.engine.report.set_handed_over(None);
    }
    let end = outcome::of(attempt, primary_role, &duty.borrow_and_update());
    match end {
        AttemptOutcome::InProgress | AttemptOutcome::Superseded => return,
        AttemptOutcome::Aborted => {
            incarnation.heartbeat_now.notify_one();
            let back = |incarnation: &IncarnationContext| {
                incarnation.core.engine.serving.covers(incarnation.core.engine.now())
            };
            wait_while_paused(incarnation, |incarnation| {
                back(incarnation) || incarnation.duty.borrow().attempt().is_some()
            })
            .await;
        }
        AttemptOutcome::PrimaryAgain => {}
        AttemptOutcome::Demoted => {
            let answered =
                wait_while_paused(incarnation, |incarnation| incarnation.core.services.replication.link().up);
            let _ = tokio::time::timeout(NEW_PRIMARY_TIMEOUT, answered).await;
        }
    }
    let Some(since) = incarnation.core.engine.pauses.end(PauseUntil::HandedOver(attempt.id)) else { return };
    let hold = incarnation.core.engine.now().since(since);
    let promoted = end != AttemptOutcome::Aborted;
    tracing::info!(attempt = %attempt.id, promoted, hold_us = hold.as_micros() as u64, "clients are resumed");
    if let Some(primary_role) = primary_role {
        incarnation.core.engine.report.set_last_pause(FailoverPause {
            shard: primary_role.shard,
            attempt: attempt.id,
            duration: hold,
        });
    }
}

/// Closes the log to further writes, waits for the replica that is to be promoted, and releases the lease.
/// Returns the log's final position. Returns `None` if the log could not be closed, or if a cluster state
/// that ends `attempt` is already being applied.
async fn release_lease(incarnation: &Arc<IncarnationContext>, attempt: Attempt) -> Option<Position> {
    let core = Arc::clone(&incarnation.core);
    let sealed = incarnation.offload.run(move || {
        core.engine.lanes.settle_access();
        core.engine.log.seal()
    });
    let position = sealed.await?;
    let log = &incarnation.core.engine.log;
    log.until_acked(position.batch.0, |log| may_release_lease(log, attempt, position).then_some(())).await;
    if attempt.catch_up == CatchUp::Required {
        log.until(|log| (log.in_sync().gate() >= position.batch.0).then_some(())).await;
    }
    log.wal().until_passed(position.batch.0).await;
    // Every batch that a reply was waiting for has now been sent. Send those replies while the lease is still
    // held.
    release_replies(incarnation).await;
    incarnation.with_lease(|lease, _| lease.hand_over(attempt.id)).then_some(())?;
    incarnation.core.engine.report.set_handed_over(Some(HandedOver { attempt: attempt.id, position }));
    incarnation.heartbeat_now.notify_one();
    Some(position)
}

/// Sends the replies of all executed commands. A worker thread may not have produced a reply yet, or may
/// buffer it until it goes idle. A reply that is still unsent when the lease ends closes its connection (rule
/// `reply-under-lease`), and most clients would then send the command again.
async fn release_replies(incarnation: &IncarnationContext) {
    let core = &incarnation.core;
    let clients = core.clients.list();
    // A gateway client may be waiting for the end of this very handover.
    let served_here = || clients.iter().filter(|client| client.kind != crate::clients::ClientKind::Gateway);
    let outboxes = || served_here().filter_map(|client| client.outbox());
    let arrived = async {
        while core.blocking.has_undelivered_answer() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // New commands are paused, so a client that once has no reply outstanding need not be checked again.
        for outbox in outboxes() {
            while outbox.awaits_replies() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    };
    let limit = Duration::from_millis(core.engine.topology().setting_number(HOLD_LIMIT)) / REPLY_WAIT_DIVISOR;
    let _ = tokio::time::timeout(limit, arrived).await;
    outboxes().for_each(|outbox| outbox.release(&core.engine, core.engine.log.reply_gate()));
    core.engine.releases.release_all(&core.engine).await;
}

/// Returns whether the replica that is to be promoted has caught up far enough for the lease to be released.
fn may_release_lease(log: &Log, attempt: Attempt, position: Position) -> bool {
    let followers = log.followers();
    let acked =
        followers.iter().filter(|follower| follower.node == attempt.candidate).map(|follower| follower.acked);
    outcome::may_release_lease(attempt, acked.max(), position.batch.0)
}

/// Waits until `can_resume` returns `true`, or until the clients' pause has ended or reached its time limit.
async fn wait_while_paused(
    incarnation: &IncarnationContext,
    can_resume: impl Fn(&IncarnationContext) -> bool,
) {
    let core = &incarnation.core;
    while !can_resume(incarnation) && core.engine.pauses.action(core.engine.now()) == PauseAction::Wait {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
