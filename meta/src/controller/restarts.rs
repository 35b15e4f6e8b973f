//! The lock that allows only one rolling restart at a time. It does no I/O.
//!
//! A rolling restart checks that the cluster is healthy, and then restarts one process. Two concurrent runs
//! could stop both copies of a shard. Each run therefore acquires the lock before its health check, and may
//! restart a process only if no other run has acquired the lock since.
//!
//! The lock is kept only in the leader's memory, because it is needed most during an upgrade, when no new
//! format may be written. After a change of leader, a run must acquire the lock and check again.

use capstan_proto::env::BootInstant;
use std::time::Duration;

/// The lock of a rolling restart expires if it is not renewed for this long; `capstan rolling-restart` renews
/// it five times a second. This is long enough for the last process that it restarted to be seen as down.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// One invocation of `capstan rolling-restart`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Run {
    /// A random id.
    pub(crate) number: u64,
    pub(crate) author: String,
}

/// The lock that allows one rolling restart at a time: the invocation that last held it, and when that
/// invocation last renewed it.
#[derive(Debug, Default)]
pub(crate) struct Restarts(Option<(Run, BootInstant)>);

impl Restarts {
    /// Acquires or renews the lock for the rolling restart `run`. The error is the other rolling restart that
    /// holds it.
    pub(crate) fn acquire(&mut self, run: &Run, now: BootInstant) -> Result<(), Run> {
        if let Some((other, _)) = self.0.as_ref().filter(|(has, _)| has != run && self.is_under_way(now)) {
            return Err(other.clone());
        }
        self.0 = Some((run.clone(), now));
        Ok(())
    }

    /// Returns whether `run` was the last to hold the lock, and so may restart a process. If so, renews the
    /// lock.
    pub(crate) fn may_restart(&mut self, run: &Run, now: BootInstant) -> bool {
        self.0.as_ref().is_some_and(|(has, _)| has == run) && self.acquire(run, now).is_ok()
    }

    pub(super) fn is_under_way(&self, now: BootInstant) -> bool {
        self.0.as_ref().is_some_and(|(_, heard)| now.since(*heard) < LOCK_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_lock_is_exclusive_and_must_be_reacquired_once_lost() {
        let [ada, bob] = [1, 2].map(|number| Run { number, author: "root@here".to_owned() });
        let second = |count: u64| BootInstant(count * 1_000_000_000);
        let mut restarts = Restarts::default();
        assert!(!restarts.may_restart(&ada, second(0)), "she has asked another leader");
        assert_eq!(restarts.acquire(&ada, second(0)), Ok(()));
        assert!(restarts.may_restart(&ada, second(4)) && !restarts.may_restart(&bob, second(4)));
        assert_eq!(restarts.acquire(&bob, second(8)), Err(ada.clone()));
        assert_eq!(restarts.acquire(&bob, second(9)), Ok(()));
        assert!(!restarts.is_under_way(second(60)));
        assert!(!restarts.may_restart(&ada, second(60)), "what she saw is older than what he did");
    }
}
