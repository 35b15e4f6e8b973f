//! Clients that a change of roles or of owners holds: their commands wait, bounded, and nothing executes (rule `commit-ends-attempt`).
//!
//! A command that finds its slot [`Held`](crate::store::Access::Held) under its lane's lock is given back to its
//! connection, which waits here and then runs it anew: it finds the slot as it is then. At its limit waiting ends with an
//! error; the hold itself does not: what it waits for ends that. One hold concerns the whole node, others some slots each.
//! Decides nothing: the role of the node begins and ends the first kind (`control/install.rs`, `control/handover.rs`,
//! `control/life.rs`), migrations the second (`engine/slot_handoff.rs`).

use capstan_proto::env::{Boot, Clock};
use capstan_proto::ids::AttemptId;
use capstan_proto::migration::MigrationId;
use capstan_proto::slot::{Slot, SlotRange};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// What the end of a hold is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// This planned failover is over, and clients know where to go. The end of an earlier one releases nobody.
    HandedOver(AttemptId),
    /// A primary that has just become one gets its first lease: a client that was sent here would be sent away by
    /// CLUSTERDOWN, for a heartbeat that is under way.
    FirstLease,
    /// This migration is over.
    Migrated(MigrationId),
    /// The gathering with this number is over (`engine/gathering.rs`).
    Gathered(u64),
}

/// A hold that is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct On {
    since: Boot,
    /// Commands wait until then at most.
    limit: Boot,
    until: Until,
}

impl On {
    fn patience(self, now: Boot) -> Patience {
        if now < self.limit { Patience::Wait } else { Patience::Over(self.until) }
    }
}

/// All that are on.
#[derive(Debug, Default)]
struct Holds {
    whole: Option<On>,
    /// Bounded by the migrations of a cluster.
    slots: Vec<(On, Arc<[SlotRange]>)>,
}

/// Whether commands on this node's slots are held.
#[derive(Debug, Default)]
pub struct Hold {
    on: watch::Sender<Holds>,
}

/// What a command on a held slot does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// Wait for the end of the hold, then look again.
    Wait,
    /// The limit has passed.
    Over(Until),
    /// Nothing is held.
    NoHold,
}

impl Patience {
    /// Of two holds the one that still waits counts.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Wait, _) | (_, Self::Wait) => Self::Wait,
            (Self::Over(until), _) | (Self::NoHold, Self::Over(until)) => Self::Over(until),
            (Self::NoHold, Self::NoHold) => Self::NoHold,
        }
    }
}

impl Hold {
    /// Commands are held from now on; a hold that is on already goes on for the new reason under the new limit.
    pub fn begin(&self, now: Boot, limit: Duration, until: Until) {
        self.on.send_modify(|on| {
            let since = on.whole.map_or(now, |on| on.since);
            on.whole = Some(On { since, limit: now.after(limit), until });
        });
    }

    /// Commands on these slots are held from now on, if they are not for this very reason already.
    pub fn begin_slots(&self, now: Boot, limit: Duration, until: Until, slots: Arc<[SlotRange]>) {
        self.on.send_if_modified(|on| {
            let fresh = on.slots.iter().all(|(on, _)| on.until != until);
            if fresh {
                on.slots.push((On { since: now, limit: now.after(limit), until }, slots));
            }
            fresh
        });
    }

    /// This has come: whoever waits for it looks again. Says since when clients were held, if it was for this.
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

    /// What a command does now, whatever its slot: what some slots are held for does not concern it.
    #[must_use]
    pub fn patience(&self, now: Boot) -> Patience {
        self.on.borrow().whole.map_or(Patience::NoHold, |on| on.patience(now))
    }

    /// What a command on this slot does now; one on all slots without a slot.
    #[must_use]
    pub fn patience_at(&self, now: Boot, slot: Option<Slot>) -> Patience {
        let on = self.on.borrow();
        let concerns =
            |slots: &[SlotRange]| slot.is_none_or(|slot| slots.iter().any(|range| range.has(slot)));
        let held = on.slots.iter().filter(|(_, slots)| concerns(slots)).map(|(on, _)| on);
        let all = on.whole.iter().chain(held);
        all.fold(Patience::NoHold, |patience, on| patience.and(on.patience(now)))
    }

    /// Whether the keys of a slot are being brought together.
    #[must_use]
    pub fn gathers(&self, slot: Slot) -> bool {
        let on = self.on.borrow();
        let mut gathered = on.slots.iter().filter(|(on, _)| matches!(on.until, Until::Gathered(_)));
        gathered.any(|(_, slots)| slots.iter().any(|range| range.has(slot)))
    }

    /// The migrations that slots are held for.
    #[must_use]
    pub fn migrations(&self) -> Vec<MigrationId> {
        let on = self.on.borrow();
        let held = on.slots.iter().filter_map(|(on, _)| match on.until {
            Until::Migrated(id) => Some(id),
            Until::HandedOver(_) | Until::FirstLease | Until::Gathered(_) => None,
        });
        held.collect()
    }

    /// Returns when a hold has begun or ended, or the limit of one has passed, or none is on that still waits.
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
        // Another attempt follows at once: the clients have waited since the first, whose end comes too late for them.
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
