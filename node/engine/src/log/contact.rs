//! Whether anybody hears this primary (rule `isolation-withholds-replies`).
//!
//! What a primary acknowledges while it is cut from its replicas and from the meta group is lost with its lease. So the
//! replies of writes wait when neither has answered for [`SILENCE`], until one of them does or the lease is over; either of
//! the two alone is enough to go on. Silence is a question without an answer: the oldest batch that no replica has answered.
//! A replica that has nothing to answer is not silent, and a batch that nobody is there to answer is a question too, unless
//! all replicas are on record as ended: then nobody can take over, and nothing is lost with the lease. The
//! meta group has answered when a leader with a quorum has granted the lease, and its word is as old as the heartbeat that it
//! answers. It is judged with each batch, before replies of it can leave: so a process that was paused judges first.

use super::{Log, Wanted};
use capstan_proto::env::Boot;
use capstan_proto::rules::{Rule, Rules};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

/// Replies of writes wait when nobody has answered for so long.
pub const SILENCE: Duration = Duration::from_millis(300);

/// Whether a replica could be promoted in the place of this primary, as far as it knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Heirs {
    /// One could.
    #[default]
    Living,
    /// All are on record as ended. Their next lives begin empty, and have to be copied to from here.
    AllEnded,
}

/// What was asked and answered. Pure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Talk {
    /// The shard has replicas, and this node leads it.
    matters: bool,
    heirs: Heirs,
    /// The oldest batch without an answer, and since when a replica owes one.
    question: Option<(u64, Boot)>,
    /// When the newest heartbeat was sent that was answered with a grant.
    granted: Boot,
}

impl Talk {
    fn ask(&mut self, batch: u64, now: Boot) {
        if self.matters && self.heirs == Heirs::Living {
            self.question.get_or_insert((batch, now));
        }
    }

    fn answer(&mut self, batch: u64, now: Boot) {
        // One that has not come so far yet speaks all the same: it is being copied, or has much to do.
        self.question = self.question.filter(|(asked, _)| *asked > batch).map(|(asked, _)| (asked, now));
    }

    fn replicas_silent_for(&self, now: Boot) -> Duration {
        self.question.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    fn is_lost(&self, now: Boot) -> bool {
        self.replicas_silent_for(now) >= SILENCE && now.since(self.granted) >= SILENCE
    }
}

/// The contact of a node to the others, as its replies depend on it.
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

    /// Whether the replies of writes wait. One load.
    #[inline]
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost.load(SeqCst)
    }

    /// How long no replica has answered a question that is open.
    #[must_use]
    pub fn replicas_silent_for(&self, now: Boot) -> Duration {
        self.talk.lock().replicas_silent_for(now)
    }

    /// Notes what was said, and judges. Whether replies may leave that have waited.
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
            false => tracing::info!("somebody answers again, or has no reason to: replies of writes leave"),
        }
        !lost
    }
}

impl Log {
    /// Whether anybody hears this primary.
    #[must_use]
    pub const fn contact(&self) -> &Contact {
        &self.contact
    }

    /// A batch is about to count as sent.
    pub(super) fn asks(&self, batch: u64) {
        let now = self.clock.boot();
        self.note(now, |talk| talk.ask(batch, now));
    }

    /// A replica has everything up to this batch.
    pub(super) fn is_answered(&self, batch: u64, now: Boot) {
        self.note(now, |talk| talk.answer(batch, now));
    }

    /// The meta group has granted the lease in answer to a heartbeat that was sent then.
    pub fn is_granted(&self, sent: Boot) {
        self.note(self.clock.boot(), |talk| talk.granted = talk.granted.max(sent));
    }

    /// Whether there are replicas that could be silent.
    pub(super) fn may_be_left_alone(&self, wanted: Wanted) {
        let matters = wanted == Wanted::Yes;
        self.note(self.clock.boot(), |talk| *talk = Talk { matters, question: None, ..*talk });
    }

    /// Who could take over, by the newest state.
    pub fn set_heirs(&self, heirs: Heirs) {
        self.note(self.clock.boot(), |talk| {
            if talk.heirs != heirs {
                *talk = Talk { heirs, question: None, ..*talk };
            }
        });
    }

    fn note(&self, now: Boot, said: impl FnOnce(&mut Talk)) {
        if self.contact.note(now, said) {
            // The batcher writes what has waited.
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

    /// A primary with replicas whose last heartbeat that was granted left at 1000 ms.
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
