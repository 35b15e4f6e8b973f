//! Pauses client commands during a change of role or slot owner. Nothing executes, and commands wait for a
//! limited time (rule `commit-ends-attempt`).
//!
//! A command that finds its slot [`Paused`](capstan_node_store::Access::Paused) under the lane lock returns to its
//! connection, which waits here and then runs the command again. After the time limit, commands fail instead
//! of waiting, but the pause lasts until its reason ends. One pause can cover the whole node, and any number
//! can cover specific slots. A switchover has a pause of its own, which only writes wait for.
//!
//! This module makes no decisions. Role changes begin and end the node-wide pause (`control/install.rs`,
//! `control/handover/`, `control/incarnation.rs`), and migrations begin and end pauses of slots
//! (`engine/slot_handoff.rs`).

use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::ids::AttemptId;
use capstan_proto::migration::MigrationId;
use capstan_proto::slot::{Slot, SlotRange};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The event that ends a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseUntil {
    /// The planned failover with this attempt id has ended, and clients can be redirected. The end of an
    /// earlier attempt does not end the pause.
    HandedOver(AttemptId),
    /// A newly promoted primary gets its first lease. Without the pause, redirected clients would get
    /// CLUSTERDOWN while the heartbeat is in flight.
    FirstLease,
    /// This migration has ended.
    Migrated(MigrationId),
    /// A commit has used the attempt number of this announced migration (`engine/announcements/`).
    Announced(MigrationId),
    /// An external tool, such as `redis-cli --cluster fix`, has finished gathering a slot's keys on this
    /// node. The number identifies that operation (`engine/gathering.rs`).
    Gathered(u64),
    /// The switchover with this attempt number has been decided or aborted.
    SwitchedOver(u64),
}

/// A pause that is in effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ActivePause {
    since: BootInstant,
    /// The time after which commands fail instead of waiting for the pause to end.
    limit: BootInstant,
    until: PauseUntil,
}

impl ActivePause {
    fn action(self, now: BootInstant) -> PauseAction {
        if now < self.limit { PauseAction::Wait } else { PauseAction::TimedOut(self.until) }
    }
}

/// All pauses that are in effect.
#[derive(Debug, Default)]
struct ActivePauses {
    node_wide: Option<ActivePause>,
    /// The pauses of specific slots. Their number is bounded by the cluster's migrations.
    slots: Vec<(ActivePause, Arc<[SlotRange]>)>,
    /// The pause of writes during a switchover.
    writes: Option<ActivePause>,
}

/// Tracks which of this node's slots are paused.
#[derive(Debug, Default)]
pub struct SlotPauses {
    active: watch::Sender<ActivePauses>,
}

/// What a command on a paused slot should do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseAction {
    /// Wait for the pause to end, then retry.
    Wait,
    /// The time limit of the pause has passed.
    TimedOut(PauseUntil),
    /// No pause applies.
    NotPaused,
}

impl PauseAction {
    /// Combines the actions for two pauses. Waiting takes precedence.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Wait, _) | (_, Self::Wait) => Self::Wait,
            (Self::TimedOut(until), _) | (Self::NotPaused, Self::TimedOut(until)) => Self::TimedOut(until),
            (Self::NotPaused, Self::NotPaused) => Self::NotPaused,
        }
    }
}

impl SlotPauses {
    /// Pauses the whole node. If it is already paused, that pause continues with the new reason and limit.
    pub fn begin(&self, now: BootInstant, limit: Duration, until: PauseUntil) {
        self.active.send_modify(|on| {
            let since = on.node_wide.map_or(now, |on| on.since);
            on.node_wide = Some(ActivePause { since, limit: now.after(limit), until });
        });
    }

    /// Pauses `slots`, unless a pause with the same `until` is already in effect.
    pub fn begin_slots(&self, now: BootInstant, limit: Duration, until: PauseUntil, slots: Arc<[SlotRange]>) {
        self.active.send_if_modified(|on| {
            let fresh = on.slots.iter().all(|(on, _)| on.until != until);
            if fresh {
                on.slots.push((ActivePause { since: now, limit: now.after(limit), until }, slots));
            }
            fresh
        });
    }

    /// Makes writes wait for the switchover `attempt`, unless they do already.
    pub(crate) fn begin_writes(&self, now: BootInstant, limit: Duration, attempt: u64) {
        let until = PauseUntil::SwitchedOver(attempt);
        self.active.send_if_modified(|on| {
            let is_new = on.writes.is_none_or(|on| on.until != until);
            if is_new {
                on.writes = Some(ActivePause { since: now, limit: now.after(limit), until });
            }
            is_new
        });
    }

    /// Ends the pause of writes, if there is one, and wakes its commands.
    pub(crate) fn end_writes(&self) {
        self.active.send_if_modified(|on| on.writes.take().is_some());
    }

    /// Returns what a write should do, considering only a switchover.
    #[must_use]
    pub fn action_for_writes(&self, now: BootInstant) -> PauseAction {
        self.active.borrow().writes.map_or(PauseAction::NotPaused, |on| on.action(now))
    }

    /// Ends the pause that waits for `reached`, and wakes its commands. Returns when that pause began, or
    /// `None` if there was none.
    pub fn end(&self, reached: PauseUntil) -> Option<BootInstant> {
        let mut since = None;
        self.active.send_if_modified(|on| {
            since = on.node_wide.filter(|on| on.until == reached).map(|on| on.since);
            if since.is_some() {
                on.node_wide = None;
            } else if let Some(at) = on.slots.iter().position(|(on, _)| on.until == reached) {
                since = Some(on.slots.swap_remove(at).0.since);
            }
            since.is_some()
        });
        since
    }

    /// Returns what a command should do, considering only the node-wide pause.
    #[must_use]
    pub fn action(&self, now: BootInstant) -> PauseAction {
        self.active.borrow().node_wide.map_or(PauseAction::NotPaused, |on| on.action(now))
    }

    /// Returns what a command on `slot` should do. `None` stands for a command on all slots.
    #[must_use]
    pub fn action_for_slot(&self, now: BootInstant, slot: Option<Slot>) -> PauseAction {
        let on = self.active.borrow();
        let concerns =
            |slots: &[SlotRange]| slot.is_none_or(|slot| slots.iter().any(|range| range.has(slot)));
        let held = on.slots.iter().filter(|(_, slots)| concerns(slots)).map(|(on, _)| on);
        let all = on.node_wide.iter().chain(held);
        all.fold(PauseAction::NotPaused, |patience, on| patience.and(on.action(now)))
    }

    /// Returns whether `slot` is paused because an external tool, such as `redis-cli --cluster fix`, is
    /// gathering its keys on this node.
    #[must_use]
    pub fn gathers(&self, slot: Slot) -> bool {
        let on = self.active.borrow();
        let mut gathered = on.slots.iter().filter(|(on, _)| matches!(on.until, PauseUntil::Gathered(_)));
        gathered.any(|(_, slots)| slots.iter().any(|range| range.has(slot)))
    }

    /// Returns the migrations for which slots are paused.
    #[must_use]
    pub fn migrations(&self) -> Vec<MigrationId> {
        let on = self.active.borrow();
        let held = on.slots.iter().filter_map(|(on, _)| match on.until {
            PauseUntil::Migrated(id) => Some(id),
            PauseUntil::HandedOver(_)
            | PauseUntil::FirstLease
            | PauseUntil::Announced(_)
            | PauseUntil::Gathered(_)
            | PauseUntil::SwitchedOver(_) => None,
        });
        held.collect()
    }

    /// Waits until a pause begins, ends or reaches its time limit. Returns immediately if no pause is within
    /// its limit.
    pub async fn changed(&self, clock: &dyn Clock) {
        let mut on = self.active.subscribe();
        loop {
            let now = clock.boot();
            let next = {
                let on = on.borrow_and_update();
                let all = on.node_wide.iter().chain(&on.writes).chain(on.slots.iter().map(|(on, _)| on));
                all.map(|on| on.limit).filter(|limit| *limit > now).min()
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
    use super::PauseUntil::FirstLease;
    use super::*;
    use capstan_proto::env::UnixMs;
    use std::sync::Arc;

    const HANDED_OVER: PauseUntil = PauseUntil::HandedOver(AttemptId(1));

    struct At(BootInstant);

    impl Clock for At {
        fn boot(&self) -> BootInstant {
            self.0
        }

        fn wall(&self) -> UnixMs {
            UnixMs(0)
        }
    }

    #[test]
    fn command_waits_until_the_limit_and_then_fails_while_the_pause_lasts() {
        let hold = SlotPauses::default();
        assert_eq!(hold.action(BootInstant(0)), PauseAction::NotPaused);
        hold.begin(BootInstant(10), Duration::from_nanos(5), HANDED_OVER);
        assert_eq!(
            (hold.action(BootInstant(14)), hold.action(BootInstant(15))),
            (PauseAction::Wait, PauseAction::TimedOut(HANDED_OVER))
        );
        assert_eq!(
            hold.action(BootInstant(u64::MAX)),
            PauseAction::TimedOut(HANDED_OVER),
            "no timer ends it (14)"
        );
        // A second attempt follows immediately. The pause still counts from the first attempt, whose end no
        // longer releases clients.
        let next = PauseUntil::HandedOver(AttemptId(2));
        hold.begin(BootInstant(20), Duration::from_nanos(5), next);
        assert_eq!((hold.end(HANDED_OVER), hold.action(BootInstant(24))), (None, PauseAction::Wait));
        assert_eq!(
            (hold.end(next), hold.action(BootInstant(24))),
            (Some(BootInstant(10)), PauseAction::NotPaused)
        );
    }

    #[test]
    fn pause_ends_only_with_its_own_event() {
        let hold = SlotPauses::default();
        hold.begin(BootInstant(10), Duration::from_nanos(5), FirstLease);
        assert_eq!((hold.end(HANDED_OVER), hold.action(BootInstant(14))), (None, PauseAction::Wait));
        assert_eq!(hold.action(BootInstant(15)), PauseAction::TimedOut(FirstLease));
        assert_eq!(
            (hold.end(FirstLease), hold.action(BootInstant(14))),
            (Some(BootInstant(10)), PauseAction::NotPaused)
        );
    }

    #[test]
    fn slot_pauses_are_independent_of_each_other_and_of_the_node_wide_pause() {
        let (hold, now) = (SlotPauses::default(), BootInstant(10));
        let [low, high] = [5, 9].map(|n| Slot::new(n).expect("a slot"));
        let moved = |attempt| {
            let source = capstan_proto::ids::ShardId([1; 20]);
            PauseUntil::Migrated(MigrationId { source, attempt: AttemptId(attempt) })
        };
        let only = |slot| Arc::from([SlotRange { first: slot, last: slot }]);
        hold.begin_slots(now, Duration::from_nanos(5), moved(1), only(low));
        hold.begin_slots(now, Duration::from_nanos(9), moved(2), only(high));
        let at = |now, slot| hold.action_for_slot(BootInstant(now), slot);
        assert_eq!(hold.action(now), PauseAction::NotPaused, "the node as a whole");
        assert_eq!(
            (at(14, Some(low)), at(15, Some(low))),
            (PauseAction::Wait, PauseAction::TimedOut(moved(1)))
        );
        assert_eq!((at(15, Some(high)), at(15, None)), (PauseAction::Wait, PauseAction::Wait));
        assert_eq!(at(15, Slot::new(7)), PauseAction::NotPaused);
        assert_eq!((hold.end(moved(2)), at(15, Some(high))), (Some(now), PauseAction::NotPaused));
        assert_eq!(hold.migrations().len(), 1);
    }

    #[tokio::test]
    async fn waiter_resumes_when_the_pause_ends_or_reaches_its_limit() {
        let hold = Arc::new(SlotPauses::default());
        hold.changed(&At(BootInstant(0))).await;
        hold.begin(BootInstant(0), Duration::from_secs(3600), HANDED_OVER);
        let waiting = tokio::spawn({
            let hold = hold.clone();
            async move { hold.changed(&At(BootInstant(0))).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        hold.end(HANDED_OVER);
        waiting.await.expect("told");
        hold.begin(BootInstant(0), Duration::from_secs(1), FirstLease);
        hold.changed(&At(BootInstant(2_000_000_000))).await;
    }
}
