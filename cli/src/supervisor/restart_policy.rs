//! Decides, after a worker's exit, whether to report it and whether and when to start another worker. It does
//! no I/O.
//!
//! A worker that exits on its own is restarted regardless of its exit code, unless it reported that it was
//! asked to stop, or it refused to start. A refusal (the directory is in use, or the node is running
//! elsewhere) would only repeat.

use super::deaths::Death;
use crate::output::Ended;
use capstan_node::control::supervised::WorkerMessage;
use capstan_proto::ids::{NodeId, SpawnToken};
use capstan_proto::rpc::v1::Exit;
use std::time::Duration;

/// A worker that has run at least this long resets the restart backoff.
const HEALTHY_UPTIME: Duration = Duration::from_secs(10);
/// Restart delay after a worker's second exit in quick succession; the first restart is immediate. The delay
/// doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExitKind {
    /// The process exited with this code.
    Code(u8),
    /// The process was killed by this signal, or aborted.
    Signal(i32),
}

impl std::fmt::Display for ExitKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// The kind of stop that a signal requests from the supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopRequest {
    /// SIGINT: stop without a failover. This is how a whole cluster is stopped.
    Stop,
    /// SIGTERM or SIGHUP: stop gracefully. A primary first fails over to a replica.
    HandOver,
}

/// Everything that a worker has reported to its supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct WorkerReports {
    /// The worker's node id, once it has reported it. From then on, the worker may have registered with the
    /// meta group.
    pub(super) node: Option<NodeId>,
    pub(super) registered: bool,
    pub(super) ending: bool,
    /// The worker exited so that the supervisor re-executes the installed binary.
    pub(super) reexec: bool,
    /// The node was not a primary when it stopped.
    pub(super) not_primary: bool,
}

impl WorkerReports {
    pub(super) const fn record(&mut self, word: WorkerMessage) {
        match word {
            WorkerMessage::Node(node) => self.node = Some(node),
            WorkerMessage::Registered => self.registered = true,
            WorkerMessage::ShuttingDown => self.ending = true,
            WorkerMessage::Reexec => self.reexec = true,
            WorkerMessage::NotPrimary => self.not_primary = true,
            WorkerMessage::Adopted
            | WorkerMessage::Loading
            | WorkerMessage::Registering
            | WorkerMessage::Ready => {}
        }
    }
}

/// What is known about a worker that has exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WorkerExit {
    pub(super) kind: ExitKind,
    pub(super) reports: WorkerReports,
    pub(super) stop_request: Option<StopRequest>,
    pub(super) uptime: Duration,
}

/// Whether a worker is restarted after it exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Respawn {
    Yes,
    Never,
}

/// What the supervisor does after a worker's exit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Start { after: Duration },
    Finish(Ended),
}

impl WorkerExit {
    /// Returns whether the worker exited with an error code before registering. A restart would fail in the
    /// same way.
    fn refused(&self) -> bool {
        matches!(self.kind, ExitKind::Code(1..)) && !self.reports.registered
    }

    /// Returns the exit to report to the meta group, if any. A primary's exit after SIGINT is not reported,
    /// because the group would fail over.
    pub(super) fn death(&self, token: SpawnToken) -> Option<Death> {
        let is_replica = self.reports.registered && self.reports.not_primary;
        if self.refused() || self.stop_request == Some(StopRequest::Stop) && !is_replica {
            return None;
        }
        let exit = Some(match self.kind {
            ExitKind::Code(code) => Exit { code: code.into(), signal: 0 },
            ExitKind::Signal(signal) => Exit { code: 0, signal: signal.unsigned_abs() },
        });
        self.reports.node.map(|node| Death { node, token, registered: self.reports.registered, exit })
    }

    /// Returns the supervisor's own result if it exits with this worker. A worker that exits with an error
    /// code has already printed the reason.
    fn supervisor_result(&self) -> Ended {
        match self.kind {
            ExitKind::Code(0) => Ended::Success,
            ExitKind::Code(code) => Ended::Reported { code },
            // The worker was killed by a signal, for example while stopping.
            ExitKind::Signal(signal) => Ended::refused(format!("the worker was killed by signal {signal}")),
        }
    }
}

/// The backoff between worker restarts.
#[derive(Debug, Default)]
pub(super) struct RestartBackoff {
    pause: Duration,
}

impl RestartBackoff {
    pub(super) fn next(&mut self, end: &WorkerExit, respawn: Respawn) -> Next {
        if end.refused() || end.stop_request.is_some() || end.reports.ending || respawn == Respawn::Never {
            return Next::Finish(end.supervisor_result());
        }
        if end.reports.reexec {
            return Next::Finish(Ended::Reexec);
        }
        Next::Start { after: self.after(end.uptime) }
    }

    /// Returns the delay before restarting a worker that ran for `uptime`, and advances the backoff.
    pub(super) fn after(&mut self, uptime: Duration) -> Duration {
        if uptime >= HEALTHY_UPTIME {
            self.pause = Duration::ZERO;
        }
        let pause = self.pause;
        self.pause = (pause * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: SpawnToken = SpawnToken([3; 16]);
    const NODE: NodeId = NodeId([4; 20]);
    const REGISTERED: WorkerReports = WorkerReports {
        node: Some(NODE),
        registered: true,
        ending: false,
        reexec: false,
        not_primary: false,
    };
    const SIGKILL: Option<Exit> = Some(Exit { code: 0, signal: 9 });
    const KILLED: WorkerExit = WorkerExit {
        kind: ExitKind::Signal(9),
        reports: REGISTERED,
        stop_request: None,
        uptime: Duration::from_secs(60),
    };

    fn next(end: WorkerExit) -> Next {
        RestartBackoff::default().next(&end, Respawn::Yes)
    }

    const AT_ONCE: Next = Next::Start { after: Duration::ZERO };

    #[test]
    fn a_killed_worker_is_a_death_and_the_next_one_starts_at_once() {
        assert_eq!(
            KILLED.death(TOKEN),
            Some(Death { node: NODE, token: TOKEN, registered: true, exit: SIGKILL })
        );
        assert_eq!(next(KILLED), AT_ONCE);
        let gone = RestartBackoff::default().next(&KILLED, Respawn::Never);
        assert!(matches!(gone, Next::Finish(Ended::Failure { .. })), "{gone:?}");
    }

    #[test]
    fn a_worker_that_hands_over_by_itself_is_followed_by_another() {
        let restarted = WorkerExit { kind: ExitKind::Code(0), ..KILLED };
        assert_eq!((next(restarted), restarted.death(TOKEN).is_some()), (AT_ONCE, true));
    }

    #[test]
    fn exit_is_reported_only_if_the_worker_may_have_registered() {
        let asked = WorkerReports { registered: false, ..REGISTERED };
        let death = WorkerExit { reports: asked, ..KILLED }.death(TOKEN);
        assert_eq!(death, Some(Death { node: NODE, token: TOKEN, registered: false, exit: SIGKILL }));
        assert_eq!(WorkerExit { reports: WorkerReports::default(), ..KILLED }.death(TOKEN), None);
    }

    #[test]
    fn refusal_to_start_ends_the_supervisor_and_is_not_reported() {
        for code in [1, 2] {
            let asked = WorkerReports { registered: false, ..REGISTERED };
            let refused = WorkerExit { kind: ExitKind::Code(code), reports: asked, ..KILLED };
            assert_eq!((next(refused), refused.death(TOKEN)), (Next::Finish(Ended::Reported { code }), None));
        }
        // A registered worker is restarted. The next one discovers any lasting cause, such as a newer
        // incarnation elsewhere.
        assert_eq!(next(WorkerExit { kind: ExitKind::Code(1), ..KILLED }), AT_ONCE);
    }

    #[test]
    fn primary_exit_is_reported_after_sigterm_but_not_after_sigint() {
        let stopped = |told| WorkerExit { kind: ExitKind::Code(0), stop_request: Some(told), ..KILLED };
        assert_eq!(stopped(StopRequest::Stop).death(TOKEN), None);
        let replica = WorkerExit {
            reports: WorkerReports { not_primary: true, ..REGISTERED },
            ..stopped(StopRequest::Stop)
        };
        assert_eq!(replica.death(TOKEN).and_then(|death| death.exit), Some(Exit::default()));
        assert!(stopped(StopRequest::HandOver).death(TOKEN).is_some());
        for told in [StopRequest::Stop, StopRequest::HandOver] {
            assert_eq!(next(stopped(told)), Next::Finish(Ended::Success));
        }
        let shut_down = WorkerExit {
            kind: ExitKind::Code(0),
            reports: WorkerReports { ending: true, ..REGISTERED },
            ..KILLED
        };
        assert_eq!((next(shut_down), shut_down.death(TOKEN).is_some()), (Next::Finish(Ended::Success), true));
    }

    #[test]
    fn supervisor_reexecutes_on_request_unless_it_is_stopping() {
        let anew = WorkerExit {
            kind: ExitKind::Code(0),
            reports: WorkerReports { reexec: true, ..REGISTERED },
            ..KILLED
        };
        assert_eq!((next(anew), anew.death(TOKEN).is_some()), (Next::Finish(Ended::Reexec), true));
        assert_eq!(
            next(WorkerExit { stop_request: Some(StopRequest::Stop), ..anew }),
            Next::Finish(Ended::Success)
        );
        assert_eq!(RestartBackoff::default().next(&anew, Respawn::Never), Next::Finish(Ended::Success));
    }

    #[test]
    fn early_exits_back_off_up_to_a_limit() {
        let young = WorkerExit { uptime: Duration::from_secs(1), ..KILLED };
        let mut pace = RestartBackoff::default();
        let mut pauses = Vec::new();
        for _ in 0..9 {
            match pace.next(&young, Respawn::Yes) {
                Next::Start { after } => pauses.push(after.as_millis()),
                Next::Finish(ended) => panic!("{ended:?}"),
            }
        }
        assert_eq!(pauses, [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(pace.next(&KILLED, Respawn::Yes), AT_ONCE);
    }
}
