//! The node's shutdown state. Any task can request a shutdown here, or wait for one.
//!
//! A primary may be asked to hand its slots over before it exits. Stages only advance, so SHUTDOWN ABORT has
//! nothing to abort. The handover itself and its time limit are in `control/graceful_shutdown.rs`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How far the shutdown has progressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ShutdownStage {
    /// No shutdown was requested.
    Running,
    /// The node keeps serving until another node has taken over, or the handover has failed.
    HandingOver,
    /// The node is exiting.
    Exiting,
}

/// How SHUTDOWN stops the node: `Immediate` with the option NOW, and otherwise `Graceful`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownMode {
    /// A primary hands its role over to a replica before it exits.
    Graceful,
    /// The node exits without a handover.
    Immediate,
}

/// The shutdown stage, and the reason for the shutdown.
#[derive(Debug)]
pub struct Stopping {
    stage: watch::Sender<ShutdownStage>,
    orphaned: AtomicBool,
    shut_down: AtomicBool,
    restart_requested: AtomicBool,
}

impl Default for Stopping {
    fn default() -> Self {
        Self {
            stage: watch::Sender::new(ShutdownStage::Running),
            orphaned: AtomicBool::new(false),
            shut_down: AtomicBool::new(false),
            restart_requested: AtomicBool::new(false),
        }
    }
}

impl Stopping {
    /// Requests an immediate shutdown. Idempotent.
    pub fn begin(&self) {
        self.raise(ShutdownStage::Exiting);
    }

    /// Requests a shutdown after the node has handed over its role as primary.
    pub fn hand_over_first(&self) {
        self.raise(ShutdownStage::HandingOver);
    }

    /// Records that the supervisor has exited, and starts a graceful shutdown. Without the supervisor, a
    /// crash of this worker would not be reported to the meta group.
    pub fn orphan(&self) {
        self.orphaned.store(true, Ordering::Relaxed);
        self.hand_over_first();
    }

    /// Requests a restart on behalf of an operator. The node hands over its role as primary and exits, and
    /// its supervisor then re-executes the binary, which may have been upgraded.
    pub fn request_restart(&self) {
        self.restart_requested.store(true, Ordering::Relaxed);
        self.hand_over_first();
    }

    #[must_use]
    pub fn is_restart_requested(&self) -> bool {
        self.restart_requested.load(Ordering::Relaxed)
    }

    /// Handles SHUTDOWN: the node exits and is not restarted.
    pub fn shut_down(&self, mode: ShutdownMode) {
        self.shut_down.store(true, Ordering::Relaxed);
        match mode {
            ShutdownMode::Graceful => self.hand_over_first(),
            ShutdownMode::Immediate => self.begin(),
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

    fn raise(&self, to: ShutdownStage) {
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
    pub fn is_requested(&self) -> bool {
        *self.stage.borrow() >= ShutdownStage::HandingOver
    }

    /// Returns whether the node is exiting.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        *self.stage.borrow() == ShutdownStage::Exiting
    }

    /// Waits until the node is exiting.
    pub async fn begun(&self) {
        self.reached(ShutdownStage::Exiting).await;
    }

    /// Waits until a shutdown is requested, with or without a handover.
    pub async fn requested(&self) {
        self.reached(ShutdownStage::HandingOver).await;
    }

    async fn reached(&self, wanted: ShutdownStage) {
        let mut receiver = self.stage.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = receiver.wait_for(|stage| *stage >= wanted).await;
    }
}

/// How long connections may take to finish when the node stops.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn handover_precedes_exit_and_stages_only_advance() {
        let stopping = Stopping::default();
        stopping.hand_over_first();
        stopping.requested().await;
        assert!(!stopping.has_begun() && !stopping.is_orphaned());
        stopping.begin();
        stopping.orphan();
        stopping.begun().await;
        stopping.requested().await;
        assert!(stopping.has_begun() && stopping.is_orphaned());
    }
}
