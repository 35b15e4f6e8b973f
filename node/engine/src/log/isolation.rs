//! Detects that a primary is isolated (rule `isolation-withholds-replies`).
//!
//! Writes that a primary acknowledges while cut off from both its replicas and the meta group are lost when
//! its lease expires. So replies to writes are withheld when neither has responded for [`ISOLATION_TIMEOUT`],
//! until one of them responds or the lease is lost.
//!
//! Replicas count as unresponsive only while a batch is unacknowledged, so an idle primary is never isolated.
//! That includes a batch for which no replica is connected, unless all replicas are recorded as stopped: then
//! none can take over, and nothing is lost. The meta group responds by granting the lease, and a grant is
//! dated to when its heartbeat was sent. Promises count as a grant if no witness is a replica, because a
//! replica that was dropped as a witness would otherwise block writes for a whole outage of the meta group.
//! Such a replica does not take over by itself (rule `dropped-replica-is-outdated`).
//!
//! Isolation is evaluated for each batch before its replies can be sent, so a process that was suspended
//! checks before it replies.

use super::{Log, LogWanted};
use capstan_proto::env::BootInstant;
use capstan_proto::rules::{Rule, Rules};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

/// Replies to writes are withheld when neither a replica nor the meta group has responded for this long.
pub const ISOLATION_TIMEOUT: Duration = Duration::from_millis(300);

/// Whether any replica could be promoted in place of this primary, as far as the primary knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Successors {
    /// At least one replica could be promoted.
    #[default]
    Available,
    /// All replicas are recorded as stopped. Their next incarnations must first sync from this primary.
    AllStopped,
}

/// The record of when the replicas and the meta group last responded to this primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct ContactState {
    /// Whether this node is the primary of a shard with replicas.
    has_replicas: bool,
    successors: Successors,
    /// The oldest batch that awaits an acknowledgement, and the time since which no replica has responded.
    unacked: Option<(u64, BootInstant)>,
    /// The send time of the newest heartbeat that was answered with a grant.
    granted: BootInstant,
}

impl ContactState {
    fn on_sent(&mut self, batch: u64, now: BootInstant) {
        if self.has_replicas && self.successors == Successors::Available {
            self.unacked.get_or_insert((batch, now));
        }
    }

    fn on_ack(&mut self, batch: u64, now: BootInstant) {
        // An acknowledgement of an older batch restarts the timer too. The replica is reachable, and merely
        // busy or catching up.
        self.unacked = self.unacked.filter(|(asked, _)| *asked > batch).map(|(asked, _)| (asked, now));
    }

    fn replicas_silent_for(&self, now: BootInstant) -> Duration {
        self.unacked.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    fn is_lost(&self, now: BootInstant) -> bool {
        self.replicas_silent_for(now) >= ISOLATION_TIMEOUT && now.since(self.granted) >= ISOLATION_TIMEOUT
    }
}

/// Tracks whether this primary is isolated: neither a replica nor the meta group has responded for
/// `ISOLATION_TIMEOUT`.
#[derive(Debug)]
pub struct Contact {
    rules: Rules,
    state: Mutex<ContactState>,
    lost: AtomicBool,
}

impl Contact {
    pub(super) fn new(rules: Rules) -> Self {
        Self { rules, state: Mutex::default(), lost: AtomicBool::new(false) }
    }

    /// Returns whether the primary is isolated, so that replies to writes must wait. Costs one atomic load.
    #[inline]
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost.load(SeqCst)
    }

    /// Returns how long an unacknowledged batch has gone without a response from any replica.
    #[must_use]
    pub fn replicas_silent_for(&self, now: BootInstant) -> Duration {
        self.state.lock().replicas_silent_for(now)
    }

    /// Applies `change` and re-evaluates isolation. Returns `true` if isolation has just ended.
    fn update(&self, now: BootInstant, change: impl FnOnce(&mut ContactState)) -> bool {
        let mut talk = self.state.lock();
        change(&mut talk);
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

    /// Records that `batch` is being sent to the replicas. The time without a response from them counts from
    /// now, unless an earlier batch is still unacknowledged.
    pub(super) fn expect_ack(&self, batch: u64) {
        let now = self.clock.boot();
        self.update_contact(now, |talk| talk.on_sent(batch, now));
    }

    /// Records that a replica has acknowledged all batches up to `batch`.
    pub(super) fn record_ack(&self, batch: u64, now: BootInstant) {
        self.update_contact(now, |talk| talk.on_ack(batch, now));
    }

    /// Records a grant, or promises that count as one, in response to requests that were sent at `sent`.
    pub fn record_grant(&self, sent: BootInstant) {
        self.update_contact(self.clock.boot(), |talk| talk.granted = talk.granted.max(sent));
    }

    /// Enables or disables isolation detection, depending on whether the shard has replicas.
    pub(super) fn reset_contact(&self, wanted: LogWanted) {
        let matters = wanted == LogWanted::Yes;
        self.update_contact(self.clock.boot(), |talk| {
            *talk = ContactState { has_replicas: matters, unacked: None, ..*talk }
        });
    }

    /// Records whether any replica could take over, according to the newest cluster state.
    pub fn set_successors(&self, heirs: Successors) {
        self.update_contact(self.clock.boot(), |talk| {
            if talk.successors != heirs {
                *talk = ContactState { successors: heirs, unacked: None, ..*talk };
            }
        });
    }

    fn update_contact(&self, now: BootInstant, change: impl FnOnce(&mut ContactState)) {
        if self.contact.update(now, change) {
            // The primary is no longer isolated, so wake the batcher to send the withheld replies.
            self.lanes.open_batch().schedule();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    /// A primary with replicas, whose last granted heartbeat was sent at 1000 ms.
    fn talk() -> ContactState {
        ContactState { has_replicas: true, granted: ms(1000), ..ContactState::default() }
    }

    #[test]
    fn contact_is_lost_when_neither_replicas_nor_meta_group_respond() {
        let mut talk = talk();
        talk.on_sent(7, ms(1100));
        talk.on_sent(8, ms(1390));
        assert!(!talk.is_lost(ms(1399)) && talk.is_lost(ms(1400)));
        talk.granted = ms(1101);
        assert!(!talk.is_lost(ms(1400)), "the meta group alone is enough");
        assert!(talk.is_lost(ms(1401)), "its word is as old as the question that it answers");
    }

    #[test]
    fn responding_or_idle_replicas_keep_contact() {
        let mut talk = talk();
        assert!(!talk.is_lost(ms(99_000)), "idle");
        talk.on_sent(7, ms(99_000));
        assert!(!talk.is_lost(ms(99_299)));
        talk.on_ack(6, ms(99_200));
        assert!(!talk.is_lost(ms(99_499)), "it is behind, and speaks");
        assert!(talk.is_lost(ms(99_500)));
        talk.on_ack(7, ms(99_600));
        assert!(!talk.is_lost(ms(200_000)));
    }

    #[test]
    fn primary_without_running_replicas_is_never_isolated() {
        for nobody in [
            ContactState { has_replicas: false, ..talk() },
            ContactState { successors: Successors::AllStopped, ..talk() },
        ] {
            let mut talk = nobody;
            talk.on_sent(7, ms(1100));
            assert!(!talk.is_lost(ms(9000)));
        }
    }
}
