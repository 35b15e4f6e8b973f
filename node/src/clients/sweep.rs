//! Decides which clients the periodic sweep disconnects: idle ones, and those whose unsent output is over the
//! limit.
//!
//! [`judge`] decides for one client, and the caller iterates over all clients once a second. A connection
//! that exceeds a *hard* limit detects that itself at once. Time in which the node was suspended or
//! overloaded does not count against a client.

use super::{Client, ClientKind};
use capstan_node_engine::config::{Limit, LimitVerdict, OutputLimits};
use capstan_node_engine::engine::awake::AwakeClock;
use capstan_proto::env::BootInstant;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The interval at which all clients are checked for idleness and against the output buffer limits.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Why a client is disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The client was idle for longer than `timeout`.
    Idle,
    /// The client exceeded `client-output-buffer-limit`.
    Output,
}

/// Returns the limit of `client`, whose class has `of_class`.
pub(crate) fn output_limit(client: &Client, limits: &OutputLimits, of_class: Limit) -> Limit {
    if client.kind == ClientKind::Link { limits.for_link(of_class) } else { of_class }
}

/// Returns why `client` must be disconnected now, or `None` if it may stay. An `idle_max` of zero means no
/// limit.
#[must_use]
pub(crate) fn judge(
    client: &Client,
    limits: &OutputLimits,
    idle_max: Duration,
    clock: &AwakeClock,
) -> Option<Reason> {
    if client.has_feed() {
        // A feed has its own timeout, and its own limit on the log that waits for it.
        return None;
    }
    let waiting = client.waiting() as u64;
    let since = Some(BootInstant(client.above_since.load(Relaxed))).filter(|since| since.0 != u64::MAX);
    // Apply the pub/sub limit also to a client whose unsent output is mostly pushes, such as invalidations or
    // MONITOR output.
    let is_pushed_to = client.is_subscriber() || 2 * client.unsent_pushes() as u64 > waiting;
    match output_limit(client, limits, if is_pushed_to { limits.pubsub } else { limits.normal }).check(
        waiting,
        since.map(|since| clock.discount(since)),
        clock.now(),
    ) {
        LimitVerdict::Disconnect => return Some(Reason::Output),
        LimitVerdict::AboveSoftLimit(now) => client.above_since.store(since.unwrap_or(now).0, Relaxed),
        LimitVerdict::WithinLimits => client.above_since.store(u64::MAX, Relaxed),
    }
    if !idle_max.is_zero() && client.outbox().is_some_and(|outbox| outbox.waiting() > 0) {
        // A reply is withheld, as during a gap in the lease. The idle time starts when it is sent.
        client.used.store(clock.now().0, Relaxed);
    }
    // A client that is waiting for a reply or for messages is not idle. A gateway closes its own idle links.
    let listens = client.is_subscriber() || client.monitor.load(Relaxed);
    let owed = waiting > 0 || client.awaits_reply.load(Relaxed) || listens || client.kind == ClientKind::Link;
    let idle = !idle_max.is_zero() && !owed && clock.elapsed(client.last_used()) > idle_max;
    idle.then_some(Reason::Idle)
}

#[cfg(test)]
mod tests {
    use super::super::tests::enter;
    use super::super::{Activity, Clients};
    use super::*;
    use std::sync::Arc;

    fn at(seconds: u64) -> BootInstant {
        BootInstant(seconds * 1_000_000_000)
    }

    fn awake_until(seconds: u64) -> AwakeClock {
        AwakeClock::new(SWEEP_INTERVAL, at(seconds))
    }

    #[test]
    fn suspension_of_the_node_counts_neither_as_idleness_nor_against_the_soft_limit() {
        let clients = Arc::new(Clients::default());
        let [idle, slow] = [(); 2].map(|()| enter(&clients, 9, at(0)).expect("room"));
        slow.client().note_waiting(11);
        let (limits, mut clock) =
            (OutputLimits::default().changed("normal 0 10 5").expect("valid"), awake_until(0));
        let mut sweep = |second| {
            clock.tick(at(second));
            [&idle, &slow].map(|place| judge(place.client(), &limits, Duration::from_secs(5), &clock))
        };
        for second in [0, 1, 100, 101, 102, 103] {
            assert_eq!(sweep(second), [None, None], "{second}");
        }
        assert_eq!(sweep(104), [Some(Reason::Idle), Some(Reason::Output)]);
    }

    #[test]
    fn idle_client_is_disconnected_only_if_a_timeout_is_set() {
        let clients = Arc::new(Clients::default());
        let place = enter(&clients, 9, at(0)).expect("room");
        let limits = OutputLimits::default();
        let ask = |idle, now| judge(place.client(), &limits, Duration::from_secs(idle), &awake_until(now));
        assert_eq!(ask(0, 1_000_000), None);
        assert_eq!(ask(5, 5), None);
        assert_eq!(ask(5, 6), Some(Reason::Idle));
        place.client().note(&Activity { awaits_reply: true, ..Activity::default() });
        assert_eq!(ask(5, 6), None, "it waits for an answer of ours");
    }

    #[test]
    fn a_client_that_stays_above_the_soft_limit_is_cut_off_and_one_that_drains_is_not() {
        let clients = Arc::new(Clients::default());
        let place = enter(&clients, 9, at(0)).expect("room");
        let limits = OutputLimits::default().changed("normal 0 10 5").expect("valid");
        let ask = |now| judge(place.client(), &limits, Duration::ZERO, &awake_until(now));
        place.client().note_waiting(11);
        assert_eq!((ask(1), ask(6)), (None, None));
        place.client().note_waiting(0);
        assert_eq!(ask(7), None);
        place.client().note_waiting(11);
        assert_eq!((ask(8), ask(13)), (None, None));
        assert_eq!(ask(14), Some(Reason::Output));
    }
}
