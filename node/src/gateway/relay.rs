//! Fetches from all nodes what only a slot's primary knows: keyspace events, the messages of shard channels, and
//! changed keys for client-side caches.
//!
//! While a client wants any of these, the gateway keeps one link to every member of a shard, and subscribes there for
//! all its clients. Only primaries publish on those links. So nothing has to follow a slot or a role, and a planned
//! failover or a migration loses no message.
//!
//! As with pub/sub between nodes, messages are lost while a link is down. Caches are invalidated instead.

use super::Gateway;
use super::frames;
use super::link::Ending;
use super::pool::{self, Borrowed};
use super::wire::{self, Caller, Marker};
use crate::pubsub::relayed::Change;
use crate::pubsub::{Kind, PubSub};
use capstan_node_engine::engine::{Engine, awake};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, Version};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

/// The longest time between two requests on a link, by which the gateway notices that the link is cut.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the reply to a subscription waits until all primaries know of it.
const CONFIRMATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// A node that still lacks a cluster state this long after another node had it is cut off from the meta group.
const STATE_DELAY_MAX: Duration = Duration::from_secs(2);

/// The oldest cluster state that another node has and this node lacks, and when that was noticed. That state may have
/// primaries of which the relay knows nothing.
#[derive(Default)]
pub(crate) struct Staleness(Option<(Version, BootInstant)>);

impl Staleness {
    fn hear(&mut self, own: Version, other: Version, now: BootInstant) {
        self.0 = self.0.filter(|(lacked, _)| *lacked > own).or((other > own).then_some((other, now)));
    }

    fn is_stale(&self, own: Version, now: BootInstant) -> bool {
        self.0.is_some_and(|(lacked, since)| lacked > own && now.since(since) >= STATE_DELAY_MAX)
    }
}

/// The relay of a gateway.
#[derive(Clone)]
pub(crate) struct Relay {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) pubsub: Arc<PubSub>,
}

impl Relay {
    fn engine(&self) -> &Arc<Engine> {
        &self.gateway.links.services.engine
    }

    fn has_trackers(&self) -> bool {
        self.gateway.trackers.counts().0 > 0
    }

    fn is_wanted(&self) -> bool {
        self.has_trackers() || !self.pubsub.relayed.is_empty()
    }

    /// Returns whether every primary that has not failed has the subscriptions of `version`.
    fn have_primaries_reached(&self, version: u64) -> bool {
        let view = self.engine().view();
        let mut primaries = view.topology().shards.values().map(|shard| shard.primary);
        primaries.all(|node| pool::is_given_up(&view, node) || self.pubsub.relayed.has_reached(node, version))
    }

    /// Waits briefly until the current subscriptions are in force on all primaries.
    pub(crate) async fn until_subscribed(&self) {
        let version = self.pubsub.relayed.version();
        let mut progress = self.pubsub.relayed.watch_progress();
        let reached = progress.wait_for(|()| !self.is_wanted() || self.have_primaries_reached(version));
        let _ = tokio::time::timeout(CONFIRMATION_WAIT_MAX, reached).await;
    }

    /// Keeps a link to each member of a shard while any client needs that. Never returns.
    pub(crate) async fn run(self) {
        let (mut tasks, mut followed) = (JoinSet::new(), BTreeMap::<NodeId, AbortHandle>::new());
        let mut changes = self.pubsub.relayed.watch_changes();
        // While some primary may have no relay link: the time at which that began, or all caches were last invalidated.
        let mut unreported_since = None;
        loop {
            let view = self.engine().view_snapshot();
            let members = view.nodes().filter(|row| row.shard.is_some()).map(|row| row.id);
            let wanted = if self.is_wanted() { members.collect() } else { Vec::new() };
            followed.retain(|node, task| {
                if !wanted.contains(node) {
                    task.abort();
                }
                wanted.contains(node)
            });
            for node in wanted {
                followed.entry(node).or_insert_with(|| tasks.spawn(self.clone().follow(node)));
            }
            while tasks.try_join_next().is_some() {}
            // A timeout only means that no subscription has changed.
            let _ = tokio::time::timeout(pool::TICK, changes.changed()).await;
            let now = self.engine().now();
            if !self.has_trackers() {
                // No client is told, but the table of tracked keys is freed.
                unreported_since = None;
                self.gateway.invalidate_all(self.engine());
            } else if self.have_primaries_reached(0)
                && !self.gateway.staleness.lock().is_stale(view.topology().version, now)
            {
                unreported_since = None;
            } else if now.since(*unreported_since.get_or_insert(now)) >= pool::TICK {
                unreported_since = Some(now);
                self.gateway.invalidate_all(self.engine());
            }
        }
    }

    async fn follow(self, node: NodeId) {
        loop {
            let receiver = self.clone();
            let on_push = Box::new(move |push: &[u8]| receiver.deliver(push));
            if let Ok(link) = self.gateway.links.open_for_pushes(node, on_push).await {
                let Err(why) = self.subscribe_on(&link).await;
                tracing::debug!(%node, why, "the link for keyspace events and invalidations has ended");
                self.gateway.invalidate_all(self.engine());
            }
            tokio::time::sleep(pool::TICK).await;
        }
    }

    /// Keeps the subscriptions of `link` equal to the wanted ones, until the link fails.
    async fn subscribe_on(&self, link: &Borrowed) -> Result<!, &'static str> {
        let (relayed, mut is_tracking) = (&self.pubsub.relayed, false);
        let (subscriptions, mut changes) = (relayed.follow(link.node), relayed.watch_changes());
        loop {
            changes.mark_unchanged();
            let ((version, changed), has_trackers) = (subscriptions.take_changes(), self.has_trackers());
            let tracking: &[&[u8]] = match (is_tracking, has_trackers) {
                (false, true) => &[b"CLIENT", b"TRACKING", b"ON", b"BCAST"],
                (true, false) => &[b"CLIENT", b"TRACKING", b"OFF"],
                (false, false) | (true, true) => &[],
            };
            let caller = Caller { is_resp3: true, may_wait: true, on_any_node: true, ..Caller::default() };
            let request = wire::request(caller, 0, |out| {
                for Change { kind, name, is_wanted } in &changed {
                    let command = if *is_wanted { kind.subscribed() } else { kind.unsubscribed() };
                    wire::encode_command([command.as_bytes(), name].into_iter(), out);
                }
                if !tracking.is_empty() {
                    wire::encode_command(tracking.iter().copied(), out);
                }
            });
            let response = awake::timeout(RESPONSE_TIMEOUT, link.send(request).response()).await;
            let response = response.map_err(|_| "the node did not answer")?;
            let is_refused = response.replies.iter().any(|reply| frames::is_error(reply));
            let (Ending::Marker(Marker { stop: None, version: state_version, .. }), false) =
                (response.ending, is_refused)
            else {
                return Err("the node did not take the subscriptions");
            };
            let own_version = self.engine().topology().version;
            self.gateway.staleness.lock().hear(
                own_version,
                state_version.unwrap_or_default(),
                self.engine().now(),
            );
            let is_primary = self.engine().topology().led_by(link.node).is_some();
            if has_trackers && !is_tracking && is_primary && self.gateway.has_tracked_keys() {
                // Clients have cached keys whose changes this node did not report.
                self.gateway.invalidate_all(self.engine());
            }
            is_tracking = has_trackers;
            subscriptions.record_reached(version);
            tokio::select! {
                biased;
                () = link.broken() => return Err("the link broke"),
                _ = tokio::time::timeout(HEARTBEAT_INTERVAL, changes.changed()) => {}
            }
        }
    }

    /// Passes a push message of a link on to the clients that want it.
    fn deliver(&self, push: &[u8]) {
        let mut elements = frames::elements(push);
        let (Some(word), Some(subject)) = (elements.next().and_then(frames::string), elements.next()) else {
            return;
        };
        let kind = match word {
            b"message" => Kind::Channel,
            b"pmessage" => Kind::Pattern,
            b"smessage" => Kind::Shard,
            b"invalidate" if frames::is_null(subject) => return self.gateway.invalidate_all(self.engine()),
            b"invalidate" => {
                let keys = Vec::from_iter(frames::elements(subject).filter_map(frames::string));
                return self.gateway.invalidate(self.engine(), &keys);
            }
            // The confirmation of a subscription.
            _ => return,
        };
        self.pubsub.deliver_relayed(kind, frames::string(subject).unwrap_or_default(), push);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_stale_only_if_one_version_stays_missing() {
        let (version, start) = (|index| Version { generation: 0, index }, BootInstant(0));
        let (mut staleness, later) = (Staleness::default(), start.after(STATE_DELAY_MAX));
        staleness.hear(version(1), version(2), start);
        assert!(!staleness.is_stale(version(1), start) && staleness.is_stale(version(1), later));
        staleness.hear(version(2), version(3), later);
        assert!(!staleness.is_stale(version(2), later));
    }
}
