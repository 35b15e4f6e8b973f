//! Logs outages: one warning with the cause when a primary stops serving, and one line when it serves again.
//!
//! A node that is not a primary logs the loss of the meta group in the same way. A primary also logs when
//! it begins and ends serving on promises. This module only logs.

use super::incarnation::IncarnationContext;
use capstan_node_engine::view::lease::LeaseSource;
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
    /// The primary serves on promises, which its clients do not notice.
    NoGrant,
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
    /// When the primary began to serve on promises. Only a grant or a change of role ends that.
    on_promises: Option<BootInstant>,
}

impl Outages {
    fn next(&mut self, role: Option<ShardEpoch>, cause: Option<Cause>, now: BootInstant) -> Option<Event> {
        if role != self.role {
            // A role change is logged elsewhere, and ends any open outage.
            *self = Self { role, settling: Some(now), open: None, on_promises: self.on_promises };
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

    /// Tracks whether the primary relies on promises. A gap in them is an outage of its own.
    fn next_source(&mut self, source: Option<LeaseSource>, now: BootInstant) -> Option<Event> {
        if source == Some(LeaseSource::Grant) || self.role.is_none() {
            return self.on_promises.take().map(|since| Event::Ended(Cause::NoGrant, now.since(since)));
        }
        let begins = source.is_some() && self.on_promises.is_none();
        self.on_promises = self.on_promises.or(begins.then_some(now));
        begins.then_some(Event::Began(Cause::NoGrant))
    }

    /// Checks the node's state, and logs the start or end of an outage.
    pub(super) fn check(&mut self, incarnation: &IncarnationContext, now: BootInstant) {
        let (primary_role, source, is_stalled) = incarnation.read_lease(|lease| {
            (
                lease.primary_role().filter(|_| lease.handed_over().is_none()),
                lease.source(now),
                lease.claim().is_none(),
            )
        });
        let (core, view) = (&incarnation.core, incarnation.core.engine.view());
        let cause = match primary_role {
            None => (now.since(incarnation.last_leader_reply().max(incarnation.registered))
                > incarnation.failure_timeout())
            .then_some(Cause::NoMetaGroup),
            Some(_) if source.is_none() => Some(Cause::NoLease),
            Some(_) if !view.is_up() && view.coverage().assigned > 0 => Some(Cause::ClusterDown),
            Some(_) => core.engine.log.lacks_replicas().then_some(Cause::TooFewReplicas),
        };
        let events = [
            self.next(primary_role.map(|primary_role| primary_role.epoch), cause, now),
            self.next_source(source, now),
        ];
        if events == [None; 2] {
            return;
        }
        let shard = view.shard().map(|shard| view.topology().shard_name(shard.id)).unwrap_or_default();
        let why = match incarnation.heartbeat_error.lock().as_str() {
            _ if primary_role.is_some() && is_stalled => "the replication log has stalled".to_owned(),
            "" => "no heartbeat was answered in time".to_owned(),
            why => why.to_owned(),
        };
        let witnesses = view.shard().map(|shard| shard.witness_set.listed()).unwrap_or_default();
        let names = Vec::from_iter(witnesses.iter().map(|witness| view.topology().node_name(witness.node)));
        let why = match cause {
            Some(Cause::NoLease) if !is_stalled && !names.is_empty() => {
                format!("{why}, and not every witness promises ({})", names.join(", "))
            }
            Some(_) | None => why,
        };
        events.into_iter().flatten().for_each(|event| log(event, &shard, &why));
    }
}

fn log(event: Event, shard: &str, why: &str) {
    match event {
        Event::Began(Cause::NoLease) => {
            tracing::warn!(
                why,
                "primary of shard {shard} stopped serving: its lease has expired, clients wait for the \
                 failure timeout and then get CLUSTERDOWN"
            );
        }
        Event::Began(Cause::NoGrant) => tracing::warn!(
            why,
            "primary of shard {shard} has no grant and serves on the promises of its witnesses: until it \
             reaches the meta group, there is no failover, migration or change of settings, ACL users or \
             witnesses, and it stops if a witness fails"
        ),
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
                Cause::NoGrant => {
                    tracing::info!(outage_ms, "primary of shard {shard} no longer serves on promises")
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
    fn serving_on_promises_is_logged_once_even_if_they_have_a_gap() {
        let mut outages = Outages { role: Some(ShardEpoch(1)), ..Outages::default() };
        let (grant, promises) = (Some(LeaseSource::Grant), Some(LeaseSource::Promises));
        let sources = (0..).zip([None, grant, promises, None, promises, grant, grant]);
        let events: Vec<_> =
            sources.filter_map(|(at, source)| outages.next_source(source, BootInstant(at))).collect();
        assert_eq!(
            events,
            [Event::Began(Cause::NoGrant), Event::Ended(Cause::NoGrant, Duration::from_nanos(3))]
        );
    }

    #[test]
    fn waiting_for_the_first_lease_is_an_outage_only_if_it_lasts() {
        let down = Some(Cause::NoLease);
        assert_eq!(events(&[down, down, None]), []);
        assert_eq!(events(&[down; 9]), [Event::Began(Cause::NoLease)]);
    }
}
