//! Decides, after a worker's exit, whether to report it and whether and when to start another worker. Pure.
//!
//! A worker that exits on its own is restarted regardless of its exit code, unless it reported that it was
//! asked to stop, or it refused to start. A refusal (the directory is in use, or the node is running
//! elsewhere) would only repeat.

use super::deaths::Death;
use crate::output::Ended;
use capstan_node::control::supervised::Word;
use capstan_proto::ids::{NodeId, SpawnToken};
use capstan_proto::rpc::v1::Exit;
use std::time::Duration;

/// A worker that has run at least this long resets the restart backoff.
const YOUNG: Duration = Duration::from_secs(10);
/// Restart delay after the second early exit. It doubles up to `BACKOFF_MAX`. The first restart is immediate.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum How {
    /// The process exited with this code.
    Code(u8),
    /// The process was killed by this signal, or aborted.
    Signal(i32),
}

impl std::fmt::Display for How {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// The kind of stop that a signal requests from the supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Told {
    /// SIGINT: stop without a failover. This is how a whole cluster is stopped.
    Stop,
    /// SIGTERM: hand over first.
    HandOver,
}

/// Everything that a worker has reported to its supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Heard {
    /// The worker's node id. Once it is reported, the incarnation may have registered.
    pub(super) node: Option<NodeId>,
    pub(super) registered: bool,
    pub(super) ending: bool,
    /// The worker exited so that the supervisor re-executes the installed binary.
    pub(super) anew: bool,
    /// The node was not a primary when it stopped.
    pub(super) not_primary: bool,
}

impl Heard {
    pub(super) const fn take(&mut self, word: Word) {
        match word {
            Word::Node(node) => self.node = Some(node),
            Word::Registered => self.registered = true,
            Word::Ending => self.ending = true,
            Word::Anew => self.anew = true,
            Word::NotPrimary => self.not_primary = true,
            Word::Adopted | Word::Loading | Word::Registering | Word::Ready => {}
        }
    }
}

/// What is known about a worker that has exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct End {
    pub(super) how: How,
    pub(super) heard: Heard,
    pub(super) told: Option<Told>,
    pub(super) lived: Duration,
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

impl End {
    /// Returns whether the worker exited with an error code before registering. A restart would fail in the
    /// same way.
    fn refused(&self) -> bool {
        matches!(self.how, How::Code(1..)) && !self.heard.registered
    }

    /// Returns the exit to report to the meta group, if any. A primary's exit after SIGINT is not reported,
    /// because the group would fail over.
    pub(super) fn death(&self, token: SpawnToken) -> Option<Death> {
        let is_replica = self.heard.registered && self.heard.not_primary;
        if self.refused() || self.told == Some(Told::Stop) && !is_replica {
            return None;
        }
        let exit = Some(match self.how {
            How::Code(code) => Exit { code: code.into(), signal: 0 },
            How::Signal(signal) => Exit { code: 0, signal: signal.unsigned_abs() },
        });
        self.heard.node.map(|node| Death { node, token, registered: self.heard.registered, exit })
    }

    /// Returns the supervisor's own result if it exits with this worker. A worker that exits with an error
    /// code has already printed the reason.
    fn last_word(&self) -> Ended {
        match self.how {
            How::Code(0) => Ended::Well,
            How::Code(code) => Ended::Said { code },
            // The worker was killed by a signal, for example while stopping.
            How::Signal(signal) => Ended::refused(format!("the worker was killed by signal {signal}")),
        }
    }
}

/// The backoff between worker restarts.
#[derive(Debug, Default)]
pub(super) struct Pace {
    pause: Duration,
}

impl Pace {
    pub(super) fn next(&mut self, end: &End, respawn: Respawn) -> Next {
        if end.refused() || end.told.is_some() || end.heard.ending || respawn == Respawn::Never {
            return Next::Finish(end.last_word());
        }
        if end.heard.anew {
            return Next::Finish(Ended::Anew);
        }
        Next::Start { after: self.after(end.lived) }
    }

    /// Returns the delay before restarting a worker that ran for `uptime`, and advances the backoff.
    pub(super) fn after(&mut self, lived: Duration) -> Duration {
        if lived >= YOUNG {
            self.pause = Duration::ZERO;
        }
        let pause = self.pause;
        self.pause = (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: SpawnToken = SpawnToken([3; 16]);
    const NODE: NodeId = NodeId([4; 20]);
    const REGISTERED: Heard =
        Heard { node: Some(NODE), registered: true, ending: false, anew: false, not_primary: false };
    const SIGKILL: Option<Exit> = Some(Exit { code: 0, signal: 9 });
    const KILLED: End =
        End { how: How::Signal(9), heard: REGISTERED, told: None, lived: Duration::from_secs(60) };

    fn next(end: End) -> Next {
        Pace::default().next(&end, Respawn::Yes)
    }

    const AT_ONCE: Next = Next::Start { after: Duration::ZERO };

    #[test]
    fn a_killed_worker_is_a_death_and_the_next_one_starts_at_once() {
        assert_eq!(
            KILLED.death(TOKEN),
            Some(Death { node: NODE, token: TOKEN, registered: true, exit: SIGKILL })
        );
        assert_eq!(next(KILLED), AT_ONCE);
        let gone = Pace::default().next(&KILLED, Respawn::Never);
        assert!(matches!(gone, Next::Finish(Ended::Badly { .. })), "{gone:?}");
    }

    #[test]
    fn a_worker_that_hands_over_by_itself_is_followed_by_another() {
        let restarted = End { how: How::Code(0), ..KILLED };
        assert_eq!((next(restarted), restarted.death(TOKEN).is_some()), (AT_ONCE, true));
    }

    #[test]
    fn a_life_that_may_have_been_registered_is_a_death_too_and_one_that_never_asked_is_none() {
        let asked = Heard { registered: false, ..REGISTERED };
        let death = End { heard: asked, ..KILLED }.death(TOKEN);
        assert_eq!(death, Some(Death { node: NODE, token: TOKEN, registered: false, exit: SIGKILL }));
        assert_eq!(End { heard: Heard::default(), ..KILLED }.death(TOKEN), None);
    }

    #[test]
    fn a_refusal_to_begin_is_passed_on_and_proves_nothing() {
        for code in [1, 2] {
            let asked = Heard { registered: false, ..REGISTERED };
            let refused = End { how: How::Code(code), heard: asked, ..KILLED };
            assert_eq!((next(refused), refused.death(TOKEN)), (Next::Finish(Ended::Said { code }), None));
        }
        // A registered worker is restarted. The next one discovers any lasting cause, such as a newer
        // incarnation elsewhere.
        assert_eq!(next(End { how: How::Code(1), ..KILLED }), AT_ONCE);
    }

    #[test]
    fn a_stop_without_a_successor_is_kept_quiet_and_one_after_a_hand_over_is_told() {
        let stopped = |told| End { how: How::Code(0), told: Some(told), ..KILLED };
        assert_eq!(stopped(Told::Stop).death(TOKEN), None);
        let replica = End { heard: Heard { not_primary: true, ..REGISTERED }, ..stopped(Told::Stop) };
        assert_eq!(replica.death(TOKEN).and_then(|death| death.exit), Some(Exit::default()));
        assert!(stopped(Told::HandOver).death(TOKEN).is_some());
        for told in [Told::Stop, Told::HandOver] {
            assert_eq!(next(stopped(told)), Next::Finish(Ended::Well));
        }
        let shut_down = End { how: How::Code(0), heard: Heard { ending: true, ..REGISTERED }, ..KILLED };
        assert_eq!((next(shut_down), shut_down.death(TOKEN).is_some()), (Next::Finish(Ended::Well), true));
    }

    #[test]
    fn a_worker_that_ends_for_a_newer_program_ends_its_supervisor_too_unless_that_was_told_to_stop() {
        let anew = End { how: How::Code(0), heard: Heard { anew: true, ..REGISTERED }, ..KILLED };
        assert_eq!((next(anew), anew.death(TOKEN).is_some()), (Next::Finish(Ended::Anew), true));
        assert_eq!(next(End { told: Some(Told::Stop), ..anew }), Next::Finish(Ended::Well));
        assert_eq!(Pace::default().next(&anew, Respawn::Never), Next::Finish(Ended::Well));
    }

    #[test]
    fn workers_that_die_young_are_started_ever_later_up_to_a_bound() {
        let young = End { lived: Duration::from_secs(1), ..KILLED };
        let mut pace = Pace::default();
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
