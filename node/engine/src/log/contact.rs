//! Detects that a primary is isolated (rule `isolation-withholds-replies`).
//!
//! Writes that a primary acknowledges while cut off from both its replicas and the meta group are lost when
//! its lease expires. So replies to writes are withheld when neither has responded for [`ISOLATION_TIMEOUT`],
//! until one of them responds or the lease expires.
//!
//! Replicas count as unresponsive only while a batch is unacknowledged, so an idle primary is never isolated.
//! That includes a batch for which no replica is connected, unless all replicas are recorded as stopped: then
//! none can take over, and nothing is lost. The meta group responds by granting the lease, and a grant is
//! dated to when its heartbeat was sent.
//!
//! Isolation is evaluated for each batch before its replies can be sent, so a process that was suspended
//! checks before it replies.

use super::{Log, Wanted};
use capstan_proto::env::Boot;
use capstan_proto::rules::{Rule, Rules};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

/// Replies to writes are withheld when neither a replica nor the meta group has responded for this long.
pub const SILENCE: Duration = Duration::from_millis(300);

/// Whether any replica could be promoted in place of this primary, as far as the primary knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Heirs {
    /// At least one replica could be promoted.
    #[default]
    Living,
    /// All replicas are recorded as stopped. Their next incarnations must first sync from this primary.
    AllEnded,
}

/// When the replicas and the meta group last responded. Pure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Talk {
    /// Whether this node is the primary of a shard with replicas.
    matters: bool,
    heirs: Heirs,
    /// The oldest unacknowledged batch, and since when no replica has responded.
    question: Option<(u64, Boot)>,
    /// The send time of the newest heartbeat that was answered with a grant.
    granted: Boot,
}

impl Talk {
    fn ask(&mut self, batch: u64, now: Boot) {
        if self.matters && self.heirs == Heirs::Living {
            self.question.get_or_insert((batch, now));
        }
    }

    fn answer(&mut self, batch: u64, now: Boot) {
        // An acknowledgement of an older batch also shows contact: the replica may be syncing, or busy.
        self.question = self.question.filter(|(asked, _)| *asked > batch).map(|(asked, _)| (asked, now));
    }

    fn replicas_silent_for(&self, now: Boot) -> Duration {
        self.question.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    fn is_lost(&self, now: Boot) -> bool {
        self.replicas_silent_for(now) >= SILENCE && now.since(self.granted) >= SILENCE
    }
}

/// Tracks whether this primary is isolated.
#[derive(Debug)]
pub struct Contact {
    rules: Rules,
    talk: Mutex<Talk>,
    lost: AtomicBool,
}

impl Contact {
    pub(super) fn new(rules: Rules) -> Self {
        Self { rules, talk: Mutex::default(), lost: AtomicBool::new(false) }
    }

    /// Returns whether the primary is isolated, so that replies to writes must wait. Costs one atomic load.
    #[inline]
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost.load(SeqCst)
    }

    /// Returns how long an unacknowledged batch has gone without a response from any replica.
    #[must_use]
    pub fn replicas_silent_for(&self, now: Boot) -> Duration {
        self.talk.lock().replicas_silent_for(now)
    }

    /// Applies `change` and re-evaluates isolation. Returns `true` if isolation has just ended.
    fn note(&self, now: Boot, said: impl FnOnce(&mut Talk)) -> bool {
        let mut talk = self.talk.lock();
        said(&mut talk);
        let lost = self.rules.on(Rule::SilenceHoldsReplies) && talk.is_lost(now);
        if self.lost.load(SeqCst) == lost {
            return false;
        }
        self.lost.store(lost, SeqCst);
        drop(talk);
        match lost {
            true => tracing::warn!("neither a replica nor the meta group answers: replies of writes wait"),
            false => tracing::info!("no longer isolated: replies of writes resume"),
        }
        !lost
    }
}

impl Log {
    #[must_use]
    pub const fn contact(&self) -> &Contact {
        &self.contact
    }

    /// Records that `batch` is about to count as sent, and awaits an acknowledgement.
    pub(super) fn asks(&self, batch: u64) {
        let now = self.clock.boot();
        self.note(now, |talk| talk.ask(batch, now));
    }

    /// Records that a replica has acknowledged all batches up to `batch`.
    pub(super) fn is_answered(&self, batch: u64, now: Boot) {
        self.note(now, |talk| talk.answer(batch, now));
    }

    /// Records a lease grant in response to the heartbeat that was sent at `sent`.
    pub fn is_granted(&self, sent: Boot) {
        self.note(self.clock.boot(), |talk| talk.granted = talk.granted.max(sent));
    }

    /// Enables or disables isolation detection, depending on whether the shard has replicas.
    pub(super) fn may_be_left_alone(&self, wanted: Wanted) {
        let matters = wanted == Wanted::Yes;
        self.note(self.clock.boot(), |talk| *talk = Talk { matters, question: None, ..*talk });
    }

    /// Records whether any replica could take over, according to the newest cluster state.
    pub fn set_heirs(&self, heirs: Heirs) {
        self.note(self.clock.boot(), |talk| {
            if talk.heirs != heirs {
                *talk = Talk { heirs, question: None, ..*talk };
            }
        });
    }

    fn note(&self, now: Boot, said: impl FnOnce(&mut Talk)) {
        if self.contact.note(now, said) {
            // The batcher sends the withheld replies.
            self.lanes.tagging().schedule();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Boot {
        Boot(ms * 1_000_000)
    }

    /// A primary with replicas, whose last granted heartbeat was sent at 1000 ms.
    fn talk() -> Talk {
        Talk { matters: true, granted: ms(1000), ..Talk::default() }
    }

    #[test]
    fn contact_is_lost_when_a_batch_and_the_meta_group_are_without_an_answer_for_long() {
        let mut talk = talk();
        talk.ask(7, ms(1100));
        talk.ask(8, ms(1390));
        assert!(!talk.is_lost(ms(1399)) && talk.is_lost(ms(1400)));
        talk.granted = ms(1101);
        assert!(!talk.is_lost(ms(1400)), "the meta group alone is enough");
        assert!(talk.is_lost(ms(1401)), "its word is as old as the question that it answers");
    }

    #[test]
    fn replicas_that_answer_are_enough_and_those_that_nobody_asks_are_not_silent() {
        let mut talk = talk();
        assert!(!talk.is_lost(ms(99_000)), "idle");
        talk.ask(7, ms(99_000));
        assert!(!talk.is_lost(ms(99_299)));
        talk.answer(6, ms(99_200));
        assert!(!talk.is_lost(ms(99_499)), "it is behind, and speaks");
        assert!(talk.is_lost(ms(99_500)));
        talk.answer(7, ms(99_600));
        assert!(!talk.is_lost(ms(200_000)));
    }

    #[test]
    fn a_primary_without_replicas_or_whose_replicas_have_all_ended_cannot_be_left_alone() {
        for nobody in [Talk { matters: false, ..talk() }, Talk { heirs: Heirs::AllEnded, ..talk() }] {
            let mut talk = nobody;
            talk.ask(7, ms(1100));
            assert!(!talk.is_lost(ms(9000)));
        }
    }
}
