//! The node's shutdown state. Any task can request a shutdown here, or wait for one.
//!
//! A primary may be asked to hand its slots over before it exits. Stages only advance, so SHUTDOWN ABORT has
//! nothing to abort. The handover itself and its time limit are in `control/graceful_shutdown.rs`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How far the shutdown has progressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// No shutdown was requested.
    Running,
    /// The node keeps serving until another node has taken over, or the handover has failed.
    HandingOver,
    /// The node is exiting.
    Ending,
}

/// Whether SHUTDOWN came with NOW.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hurry {
    /// Replicas may catch up first.
    No,
    /// The node exits without a handover.
    Yes,
}

/// The shutdown stage, and the reason for the shutdown.
#[derive(Debug)]
pub struct Stopping {
    stage: watch::Sender<Stage>,
    orphaned: AtomicBool,
    shut_down: AtomicBool,
    renewed: AtomicBool,
}

impl Default for Stopping {
    fn default() -> Self {
        Self {
            stage: watch::Sender::new(Stage::Running),
            orphaned: AtomicBool::new(false),
            shut_down: AtomicBool::new(false),
            renewed: AtomicBool::new(false),
        }
    }
}

impl Stopping {
    /// Requests an immediate shutdown. Idempotent.
    pub fn begin(&self) {
        self.raise(Stage::Ending);
    }

    /// Requests a shutdown after the node has handed over its role as primary.
    pub fn hand_over_first(&self) {
        self.raise(Stage::HandingOver);
    }

    /// Records that the supervisor has exited, and starts an orderly shutdown, because no process could
    /// report this worker's exit any more.
    pub fn orphan(&self) {
        self.orphaned.store(true, Ordering::Relaxed);
        self.hand_over_first();
    }

    /// Requests a restart for an operator: the node hands over, and its supervisor then executes the binary
    /// that is now at its path.
    pub fn renew(&self) {
        self.renewed.store(true, Ordering::Relaxed);
        self.hand_over_first();
    }

    #[must_use]
    pub fn is_renewed(&self) -> bool {
        self.renewed.load(Ordering::Relaxed)
    }

    /// Handles SHUTDOWN: the node exits and is not restarted.
    pub fn shut_down(&self, hurry: Hurry) {
        self.shut_down.store(true, Ordering::Relaxed);
        match hurry {
            Hurry::No => self.hand_over_first(),
            Hurry::Yes => self.begin(),
        }
    }

    /// Returns whether a client sent SHUTDOWN.
    #[must_use]
    pub fn is_shut_down(&self) -> bool {
        self.shut_down.load(Ordering::Relaxed)
    }

    /// Returns whether the supervisor has exited.
    #[must_use]
    pub fn is_orphaned(&self) -> bool {
        self.orphaned.load(Ordering::Relaxed)
    }

    fn raise(&self, to: Stage) {
        self.stage.send_if_modified(|stage| {
            let raised = *stage < to;
            if raised {
                *stage = to;
            }
            raised
        });
    }

    /// Returns whether a shutdown was requested, with or without a handover.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        *self.stage.borrow() >= Stage::HandingOver
    }

    /// Returns whether the node is exiting.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        *self.stage.borrow() == Stage::Ending
    }

    /// Waits until the node is exiting.
    pub async fn begun(&self) {
        self.reached(Stage::Ending).await;
    }

    /// Waits until a shutdown is requested, with or without a handover.
    pub async fn wanted(&self) {
        self.reached(Stage::HandingOver).await;
    }

    async fn reached(&self, wanted: Stage) {
        let mut receiver = self.stage.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = receiver.wait_for(|stage| *stage >= wanted).await;
    }
}

/// How long connections may take to finish when the node stops.
pub const GRACE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hand_over_comes_before_the_end_and_no_step_is_taken_back() {
        let stopping = Stopping::default();
        stopping.hand_over_first();
        stopping.wanted().await;
        assert!(!stopping.has_begun() && !stopping.is_orphaned());
        stopping.begin();
        stopping.orphan();
        stopping.begun().await;
        stopping.wanted().await;
        assert!(stopping.has_begun() && stopping.is_orphaned());
    }
}
