//! Which rolling restart has the floor. Pure.
//!
//! A restart looks whether all is well and then tells a process to go; two that did so at once could take both copies of a shard.
//! So each asks for the floor before it looks, and is obeyed only if nobody else has had the floor since. It is in the leader's
//! memory alone, since it is needed most during an upgrade, when nothing new may be written: a new leader obeys nobody who has not
//! asked *him*, and looked again.

use capstan_proto::env::Boot;
use std::time::Duration;

/// A restart asks five times a second. One that has not for so long is over, and whom it told last is seen to be away.
const LAPSES: Duration = Duration::from_secs(5);

/// One run of `capstan rolling-restart`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Run {
    /// Drawn at random.
    pub(crate) number: u64,
    pub(crate) author: String,
}

/// Who has had the floor last, and when it was heard of.
#[derive(Debug, Default)]
pub(crate) struct Restarts(Option<(Run, Boot)>);

impl Restarts {
    /// Gives a run the floor, or says who has it.
    pub(crate) fn ask(&mut self, run: &Run, now: Boot) -> Result<(), Run> {
        if let Some((other, _)) = self.0.as_ref().filter(|(has, _)| has != run && self.is_under_way(now)) {
            return Err(other.clone());
        }
        self.0 = Some((run.clone(), now));
        Ok(())
    }

    /// Whether a run may tell a process to go; if so it keeps the floor.
    pub(crate) fn obeys(&mut self, run: &Run, now: Boot) -> bool {
        self.0.as_ref().is_some_and(|(has, _)| has == run) && self.ask(run, now).is_ok()
    }

    pub(super) fn is_under_way(&self, now: Boot) -> bool {
        self.0.as_ref().is_some_and(|(_, heard)| now.since(*heard) < LAPSES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_restart_has_the_floor_and_one_that_was_overtaken_is_not_obeyed_before_it_asks_again() {
        let [ada, bob] = [1, 2].map(|number| Run { number, author: "root@here".to_owned() });
        let second = |count: u64| Boot(count * 1_000_000_000);
        let mut restarts = Restarts::default();
        assert!(!restarts.obeys(&ada, second(0)), "she has asked another leader");
        assert_eq!(restarts.ask(&ada, second(0)), Ok(()));
        assert!(restarts.obeys(&ada, second(4)) && !restarts.obeys(&bob, second(4)));
        assert_eq!(restarts.ask(&bob, second(8)), Err(ada.clone()));
        assert_eq!(restarts.ask(&bob, second(9)), Ok(()));
        assert!(!restarts.is_under_way(second(60)));
        assert!(!restarts.obeys(&ada, second(60)), "what she saw is older than what he did");
    }
}
