//! Logs outages: one warning with the cause when a primary stops serving, and one line when it serves again.
//!
//! A node that is not a primary logs the loss of the meta group in the same way. This module only logs.

use super::incarnation::IncarnationContext;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::ShardEpoch;
use std::time::Duration;

/// The time that a node in a new role has to get its first lease and its replicas before their absence is
/// logged as an outage.
const NEW_ROLE_GRACE: Duration = Duration::from_secs(5);

/// The cause of an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    NoLease,
    ClusterDown,
    TooFewReplicas,
    /// Only on a node that is not a primary.
    NoMetaGroup,
}

/// The start or the end of an outage, to be logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Began(Cause),
    Ended(Cause, Duration),
}

/// Tracks the outages logged in the node's current role.
#[derive(Debug, Default)]
pub(super) struct Outages {
    /// The epoch in which the node is primary. `None` if it is not a primary or has handed over.
    role: Option<ShardEpoch>,
    /// When the node took its current role, which starts `NEW_ROLE_GRACE`. `None` once it has been healthy in
    /// that role.
    settling: Option<BootInstant>,
    open: Option<(Cause, BootInstant)>,
}

impl Outages {
    fn next(&mut self, role: Option<ShardEpoch>, cause: Option<Cause>, now: BootInstant) -> Option<Event> {
        if role != self.role {
            // A role change is logged elsewhere, and ends any open outage.
            *self = Self { role, settling: Some(now), open: None };
        }
        let Some(cause) = cause else {
            self.settling = None;
            return self.open.take().map(|(cause, since)| Event::Ended(cause, now.since(since)));
        };
        let is_settling = self.settling.is_some_and(|since| now.since(since) < NEW_ROLE_GRACE);
        if is_settling || self.open.is_some_and(|(open, _)| open == cause) {
            return None;
        }
        self.open = Some((cause, self.open.map_or(now, |(_, since)| since)));
        Some(Event::Began(cause))
    }

    /// Checks the node's state, and logs the start or end of an outage.
    pub(super) fn check(&mut self, incarnation: &IncarnationContext, now: BootInstant) {
        let (lead, holds, is_stalled) = incarnation.read_lease(|lease| {
            (
                lease.lead().filter(|_| lease.handed_over().is_none()),
                lease.holds(now),
                lease.claim().is_none(),
            )
        });
        let (core, view) = (&incarnation.core, incarnation.core.engine.view());
        let cause = match lead {
            None => (now.since(incarnation.last_leader_reply().max(incarnation.registered))
                > incarnation.ttl())
            .then_some(Cause::NoMetaGroup),
            Some(_) if !holds => Some(Cause::NoLease),
            Some(_) if !view.is_up() && view.coverage().assigned > 0 => Some(Cause::ClusterDown),
            Some(_) => core.engine.log.lacks_replicas().then_some(Cause::TooFewReplicas),
        };
        let Some(event) = self.next(lead.map(|lead| lead.epoch), cause, now) else { return };
        let shard = lead.map(|lead| view.topology().shard_name(lead.shard)).unwrap_or_default();
        let why = match incarnation.heartbeat_error.lock().as_str() {
            _ if lead.is_some() && is_stalled => "the replication log has stalled".to_owned(),
            "" => "no heartbeat was answered in time".to_owned(),
            why => why.to_owned(),
        };
        log(event, &shard, &why);
    }
}

fn log(event: Event, shard: &str, why: &str) {
    match event {
        Event::Began(Cause::NoLease) => {
            tracing::warn!(
                why,
                "primary of shard {shard} stopped serving: its lease has expired, clients get CLUSTERDOWN"
            );
        }
        Event::Began(Cause::ClusterDown) => tracing::warn!(
            "primary of shard {shard} stopped serving: other slots are not served and cluster-require-full-coverage is yes, \
             clients get CLUSTERDOWN"
        ),
        Event::Began(Cause::TooFewReplicas) => tracing::warn!(
            "primary of shard {shard} refuses writes: it has fewer replicas than min-replicas-to-write or min-in-sync, clients get NOREPLICAS"
        ),
        Event::Began(Cause::NoMetaGroup) => tracing::warn!(why, "the meta group is unreachable"),
        Event::Ended(cause, lasted) => {
            let outage_ms = lasted.as_millis() as u64;
            match cause {
                Cause::NoLease | Cause::ClusterDown => {
                    tracing::info!(outage_ms, "primary of shard {shard} is serving again")
                }
                Cause::TooFewReplicas => {
                    tracing::info!(outage_ms, "primary of shard {shard} accepts writes again")
                }
                Cause::NoMetaGroup => tracing::info!(outage_ms, "the meta group is reachable again"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the events of a primary that is checked once a second, with one element of `causes` for each
    /// check.
    fn events(causes: &[Option<Cause>]) -> Vec<Event> {
        let mut outages = Outages::default();
        let at = |second| BootInstant(0).after(Duration::from_secs(second));
        (0..)
            .zip(causes)
            .filter_map(|(second, cause)| outages.next(Some(ShardEpoch(1)), *cause, at(second)))
            .collect()
    }

    #[test]
    fn an_outage_is_logged_once_with_its_cause_and_once_at_its_end() {
        let (down, seconds) = (Some(Cause::NoLease), Duration::from_secs(3));
        assert_eq!(
            events(&[None, down, down, down, None, None]),
            [Event::Began(Cause::NoLease), Event::Ended(Cause::NoLease, seconds)]
        );
    }

    #[test]
    fn waiting_for_the_first_lease_is_an_outage_only_if_it_lasts() {
        let down = Some(Cause::NoLease);
        assert_eq!(events(&[down, down, None]), []);
        assert_eq!(events(&[down; 9]), [Event::Began(Cause::NoLease)]);
    }
}
