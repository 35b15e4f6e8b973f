//! Fencing of incarnations whose exit is not confirmed, before they are replaced or declared dead (rule `death-needs-proof`).
//!
//! It decides whether a life can still hold a lease. If not, it is stopped in every role, and stays so until the proposal
//! that rests on it is settled (rule `stop-granting-first`): whoever asked may be gone by then, and an outcome that is not known is asked for
//! until it is, or until another leader id makes the proposal void (rule `decision-names-leader`).

use super::Controller;
use super::leader_state::LeaderState;
use crate::raft::ProposeError;
use crate::state::{Body, Command, Outcome, Promote};
use capstan_proto::env::Boot;
use capstan_proto::ids::{Incarnation, LeaderId, NodeId};
use std::time::Duration;
use tokio::sync::oneshot;

/// What cannot be judged yet, or is not settled, is looked at again after this.
const JUDGE_LATER: Duration = Duration::from_millis(200);
/// Who waits for a lease asks again at least this often.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// What the lease table says of a life that is to be replaced or declared dead (rules `stop-granting-first`, `death-needs-proof`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EndOfLife {
    /// It holds no lease, and none is granted to it any more until [`Controller::propose_end`] has settled.
    Over {
        /// The leader id that the table belongs to (rule `decision-names-leader`).
        leader: LeaderId,
        /// What it rests on, for the history.
        evidence: String,
    },
    /// It may still hold one.
    Wait {
        /// Ask again after this long.
        at_least: Duration,
        /// Why, for whoever waits.
        why: String,
    },
}

fn wait(left: Duration, why: String) -> EndOfLife {
    EndOfLife::Wait { at_least: left.clamp(Duration::from_millis(1), WAIT_MAX), why }
}

impl Controller {
    /// Stops granting to a life, if its lease is over. Each `Over` must be followed by [`Controller::propose_end`].
    pub(crate) fn end_of_life(&self, node: NodeId, incarnation: Incarnation) -> EndOfLife {
        let judged = self.raft.leads().and_then(|mine| self.judge_end(mine, (node, incarnation)));
        judged.unwrap_or_else(|| wait(JUDGE_LATER, "the meta group has no leader".to_owned()))
    }

    /// How long ago a life was heard of by this leader.
    pub(crate) fn heard(&self, node: NodeId, incarnation: Incarnation) -> Option<Duration> {
        self.with_book(self.raft.leads()?, |book, now| heard(book, (node, incarnation), now))?
    }

    fn judge_end(&self, mine: LeaderId, (node, life): (NodeId, Incarnation)) -> Option<EndOfLife> {
        self.with_book(mine, |book, now| {
            if !book.ready {
                return wait(JUDGE_LATER, "the meta leader was only just elected".to_owned());
            }
            if is_promoted(book, node, life) {
                return wait(JUDGE_LATER, format!("incarnation {life} is being promoted"));
            }
            let ttl_max = self.ttl_max(&self.raft.state());
            if let Err(left) = book.table.stop_life(node, life, ttl_max, now) {
                return wait(
                    left,
                    format!("incarnation {life} may hold a lease for {} ms", left.as_millis()),
                );
            }
            let evidence = match heard(book, (node, life), now) {
                Some(ago) => {
                    format!(
                        "its last heartbeat came {} ms before, and its lease has expired",
                        ago.as_millis()
                    )
                }
                None => "this leader has had no heartbeat from it, and the grace period is over".to_owned(),
            };
            EndOfLife::Over { leader: mine, evidence }
        })
    }

    /// Proposes a command that rests on [`EndOfLife::Over`], and lets the life go on if it came to nothing.
    pub(crate) async fn propose_end(
        &self,
        (node, life): (NodeId, Incarnation),
        leader: LeaderId,
        command: Command,
    ) -> Result<Outcome, ProposeError> {
        let (tell, told) = oneshot::channel();
        let (me, raft) = (self.me.clone(), self.raft.clone());
        // A task of its own: the caller ends when its client hangs up.
        tokio::spawn(async move {
            let answer = raft.propose(command.clone()).await;
            drop(raft);
            let mut open = matches!(answer, Err(ProposeError::Unknown(_)));
            // The caller may have gone.
            let _ = tell.send(answer);
            while open {
                tokio::time::sleep(JUDGE_LATER).await;
                let Some(controller) = me.upgrade() else { return };
                if controller.raft.leader_now().0.is_some_and(|now| now != leader) {
                    return;
                }
                // Anything but an outcome says nothing about the first try.
                open = controller.raft.propose(command.clone()).await.is_err();
            }
            if let Some(controller) = me.upgrade() {
                // The outcome is applied, so a state as it is now shows it (rule `stop-granting-first`).
                let version = controller.raft.state().version();
                controller.with_book(leader, |book, _| book.table.life_stays(node, life, version));
            }
        });
        told.await.unwrap_or(Err(ProposeError::Stopping))
    }
}

fn heard(book: &LeaderState, (node, life): (NodeId, Incarnation), now: Boot) -> Option<Duration> {
    let said = book.said.get(&node).filter(|said| said.incarnation == life)?;
    Some(now.since(said.received))
}

/// Whether a promotion of this very life is under way.
fn is_promoted(book: &LeaderState, node: NodeId, life: Incarnation) -> bool {
    let to = |body: &Body| matches!(body, Body::Promote(Promote { candidate, incarnation, .. }) if (*candidate, *incarnation) == (node, life));
    book.pending.values().any(|pending| to(&pending.command.body))
}
