//! Pauses client commands during a change of role or slot owner. Nothing executes, and commands wait for a
//! limited time (rule `commit-ends-attempt`).
//!
//! A command that finds its slot [`Held`](crate::store::Access::Held) under the lane lock returns to its
//! connection, which waits here and then runs the command again. After the time limit, commands fail instead
//! of waiting, but the pause lasts until its reason ends. One pause can cover the whole node, and any number
//! can cover specific slots.
//!
//! This module makes no decisions. Role changes begin and end the node-wide pause (`control/install.rs`,
//! `control/handover/`, `control/life.rs`), and migrations begin and end pauses of slots
//! (`engine/slot_handoff.rs`).

use capstan_proto::env::{Boot, Clock};
use capstan_proto::ids::AttemptId;
use capstan_proto::migration::MigrationId;
use capstan_proto::slot::{Slot, SlotRange};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The event that ends a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// This planned failover has ended, and clients can be redirected. The end of an earlier attempt does not
    /// end the pause.
    HandedOver(AttemptId),
    /// A newly promoted primary gets its first lease. Without the pause, redirected clients would get
    /// CLUSTERDOWN while the heartbeat is in flight.
    FirstLease,
    /// This migration has ended.
    Migrated(MigrationId),
    /// The gathering of a slot's keys with this number has ended (`engine/gathering.rs`).
    Gathered(u64),
}

/// A pause that is in effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct On {
    since: Boot,
    /// Commands wait no later than this.
    limit: Boot,
    until: Until,
}

impl On {
    fn patience(self, now: Boot) -> Patience {
        if now < self.limit { Patience::Wait } else { Patience::Over(self.until) }
    }
}

/// All pauses that are in effect.
#[derive(Debug, Default)]
struct Holds {
    whole: Option<On>,
    /// The pauses of specific slots. Their number is bounded by the cluster's migrations.
    slots: Vec<(On, Arc<[SlotRange]>)>,
}

/// Tracks which of this node's slots are paused.
#[derive(Debug, Default)]
pub struct Hold {
    on: watch::Sender<Holds>,
}

/// What a command on a paused slot should do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// Wait for the pause to end, then retry.
    Wait,
    /// The time limit of the pause has passed.
    Over(Until),
    /// No pause applies.
    NoHold,
}

impl Patience {
    /// Combines the actions for two pauses. Waiting takes precedence.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Wait, _) | (_, Self::Wait) => Self::Wait,
            (Self::Over(until), _) | (Self::NoHold, Self::Over(until)) => Self::Over(until),
            (Self::NoHold, Self::NoHold) => Self::NoHold,
        }
    }
}

impl Hold {
    /// Pauses the whole node. If it is already paused, that pause continues with the new reason and limit.
    pub fn begin(&self, now: Boot, limit: Duration, until: Until) {
        self.on.send_modify(|on| {
            let since = on.whole.map_or(now, |on| on.since);
            on.whole = Some(On { since, limit: now.after(limit), until });
        });
    }

    /// Pauses `slots`, unless a pause with the same `until` is already in effect.
    pub fn begin_slots(&self, now: Boot, limit: Duration, until: Until, slots: Arc<[SlotRange]>) {
        self.on.send_if_modified(|on| {
            let fresh = on.slots.iter().all(|(on, _)| on.until != until);
            if fresh {
                on.slots.push((On { since: now, limit: now.after(limit), until }, slots));
            }
            fresh
        });
    }

    /// Ends the pause that waits for `reached`, and wakes its commands. Returns when that pause began, or
    /// `None` if there was none.
    pub fn end(&self, reached: Until) -> Option<Boot> {
        let mut since = None;
        self.on.send_if_modified(|on| {
            since = on.whole.filter(|on| on.until == reached).map(|on| on.since);
            if since.is_some() {
                on.whole = None;
            } else if let Some(at) = on.slots.iter().position(|(on, _)| on.until == reached) {
                since = Some(on.slots.swap_remove(at).0.since);
            }
            since.is_some()
        });
        since
    }

    /// Returns what a command should do, considering only the node-wide pause.
    #[must_use]
    pub fn patience(&self, now: Boot) -> Patience {
        self.on.borrow().whole.map_or(Patience::NoHold, |on| on.patience(now))
    }

    /// Returns what a command on `slot` should do. `None` stands for a command on all slots.
    #[must_use]
    pub fn patience_at(&self, now: Boot, slot: Option<Slot>) -> Patience {
        let on = self.on.borrow();
        let concerns =
            |slots: &[SlotRange]| slot.is_none_or(|slot| slots.iter().any(|range| range.has(slot)));
        let held = on.slots.iter().filter(|(_, slots)| concerns(slots)).map(|(on, _)| on);
        let all = on.whole.iter().chain(held);
        all.fold(Patience::NoHold, |patience, on| patience.and(on.patience(now)))
    }

    /// Returns whether `slot` is paused because its keys are being gathered.
    #[must_use]
    pub fn gathers(&self, slot: Slot) -> bool {
        let on = self.on.borrow();
        let mut gathered = on.slots.iter().filter(|(on, _)| matches!(on.until, Until::Gathered(_)));
        gathered.any(|(_, slots)| slots.iter().any(|range| range.has(slot)))
    }

    /// Returns the migrations for which slots are paused.
    #[must_use]
    pub fn migrations(&self) -> Vec<MigrationId> {
        let on = self.on.borrow();
        let held = on.slots.iter().filter_map(|(on, _)| match on.until {
            Until::Migrated(id) => Some(id),
            Until::HandedOver(_) | Until::FirstLease | Until::Gathered(_) => None,
        });
        held.collect()
    }

    /// Waits until a pause begins, ends or reaches its time limit. Returns immediately if no pause is within
    /// its limit.
    pub async fn passed(&self, clock: &dyn Clock) {
        let mut on = self.on.subscribe();
        loop {
            let now = clock.boot();
            let next = {
                let on = on.borrow_and_update();
                let limits = on.whole.iter().chain(on.slots.iter().map(|(on, _)| on)).map(|on| on.limit);
                limits.filter(|limit| *limit > now).min()
            };
            let Some(next) = next else { return };
            tokio::select! {
                biased;
                _ = on.changed() => return,
                () = tokio::time::sleep(next.since(now)) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Until::FirstLease;
    use super::*;
    use capstan_proto::env::UnixMs;
    use std::sync::Arc;

    const HANDED_OVER: Until = Until::HandedOver(AttemptId(1));

    struct At(Boot);

    impl Clock for At {
        fn boot(&self) -> Boot {
            self.0
        }

        fn wall(&self) -> UnixMs {
            UnixMs(0)
        }
    }

    #[test]
    fn a_command_waits_up_to_the_limit_and_is_sent_away_after_it_for_as_long_as_the_hold_is_on() {
        let hold = Hold::default();
        assert_eq!(hold.patience(Boot(0)), Patience::NoHold);
        hold.begin(Boot(10), Duration::from_nanos(5), HANDED_OVER);
        assert_eq!(
            (hold.patience(Boot(14)), hold.patience(Boot(15))),
            (Patience::Wait, Patience::Over(HANDED_OVER))
        );
        assert_eq!(hold.patience(Boot(u64::MAX)), Patience::Over(HANDED_OVER), "no timer ends it (14)");
        // A second attempt follows immediately. The pause still counts from the first attempt, whose end no
        // longer releases clients.
        let next = Until::HandedOver(AttemptId(2));
        hold.begin(Boot(20), Duration::from_nanos(5), next);
        assert_eq!((hold.end(HANDED_OVER), hold.patience(Boot(24))), (None, Patience::Wait));
        assert_eq!((hold.end(next), hold.patience(Boot(24))), (Some(Boot(10)), Patience::NoHold));
    }

    #[test]
    fn a_hold_ends_by_what_it_waits_for_and_by_nothing_else() {
        let hold = Hold::default();
        hold.begin(Boot(10), Duration::from_nanos(5), FirstLease);
        assert_eq!((hold.end(HANDED_OVER), hold.patience(Boot(14))), (None, Patience::Wait));
        assert_eq!(hold.patience(Boot(15)), Patience::Over(FirstLease));
        assert_eq!((hold.end(FirstLease), hold.patience(Boot(14))), (Some(Boot(10)), Patience::NoHold));
    }

    #[test]
    fn slots_are_held_apart_from_each_other_and_from_the_whole_node() {
        let (hold, now) = (Hold::default(), Boot(10));
        let [low, high] = [5, 9].map(|n| Slot::new(n).expect("a slot"));
        let moved = |attempt| {
            let source = capstan_proto::ids::ShardId([1; 20]);
            Until::Migrated(MigrationId { source, attempt: AttemptId(attempt) })
        };
        let only = |slot| Arc::from([SlotRange { first: slot, last: slot }]);
        hold.begin_slots(now, Duration::from_nanos(5), moved(1), only(low));
        hold.begin_slots(now, Duration::from_nanos(9), moved(2), only(high));
        let at = |now, slot| hold.patience_at(Boot(now), slot);
        assert_eq!(hold.patience(now), Patience::NoHold, "the node as a whole");
        assert_eq!((at(14, Some(low)), at(15, Some(low))), (Patience::Wait, Patience::Over(moved(1))));
        assert_eq!((at(15, Some(high)), at(15, None)), (Patience::Wait, Patience::Wait));
        assert_eq!(at(15, Slot::new(7)), Patience::NoHold);
        assert_eq!((hold.end(moved(2)), at(15, Some(high))), (Some(now), Patience::NoHold));
        assert_eq!(hold.migrations().len(), 1);
    }

    #[tokio::test]
    async fn whoever_waits_goes_on_when_the_hold_ends_or_its_limit_has_passed() {
        let hold = Arc::new(Hold::default());
        hold.passed(&At(Boot(0))).await;
        hold.begin(Boot(0), Duration::from_secs(3600), HANDED_OVER);
        let waiting = tokio::spawn({
            let hold = hold.clone();
            async move { hold.passed(&At(Boot(0))).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        hold.end(HANDED_OVER);
        waiting.await.expect("told");
        hold.begin(Boot(0), Duration::from_secs(1), FirstLease);
        hold.passed(&At(Boot(2_000_000_000))).await;
    }
}
