//! The subscriptions of gateway clients that only the primaries can serve, and how far each node knows of them.
//! `gateway/relay.rs` sends them to the nodes.

use super::Kind;
use capstan_proto::ids::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

/// The channels of keyspace events begin with one of these.
const EVENT_PREFIXES: [&[u8]; 2] = [b"__key", b"__subkey"];

type Subscription = (Kind, Arc<[u8]>);

/// Returns whether a subscription can get keyspace events or the messages of a shard channel.
fn needs_relay(kind: Kind, name: &[u8]) -> bool {
    match kind {
        Kind::Shard => true,
        Kind::Channel => EVENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix)),
        Kind::Pattern => {
            let literal = name.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
            EVENT_PREFIXES.iter().any(|prefix| literal.starts_with(prefix) || prefix.starts_with(literal))
        }
    }
}

#[derive(Debug)]
pub(crate) struct Relayed {
    state: Mutex<State>,
    /// The version, which grows with every change of what is wanted.
    changes: watch::Sender<u64>,
    progress: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of clients of each subscription.
    wanted: BTreeMap<Subscription, usize>,
    nodes: BTreeMap<NodeId, NodeProgress>,
}

#[derive(Debug)]
struct NodeProgress {
    /// The subscriptions that have begun or ended since the last request to the node.
    unsent: BTreeSet<Subscription>,
    reached: Option<u64>,
}

/// A subscription that a node must begin or end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) kind: Kind,
    pub(crate) name: Arc<[u8]>,
    pub(crate) is_wanted: bool,
}

/// Collects the changes for one node, until it is dropped.
#[derive(Debug)]
pub(crate) struct NodeSubscriptions<'r> {
    relayed: &'r Relayed,
    node: NodeId,
}

impl Default for Relayed {
    fn default() -> Self {
        Self { state: Mutex::default(), changes: watch::Sender::new(0), progress: watch::Sender::new(()) }
    }
}

impl Relayed {
    /// Counts one more client of a subscription.
    pub(super) fn add(&self, kind: Kind, name: &[u8]) {
        self.count(kind, name, 1);
    }

    pub(super) fn remove(&self, kind: Kind, name: &[u8]) {
        self.count(kind, name, -1);
    }

    fn count(&self, kind: Kind, name: &[u8], difference: isize) {
        if !needs_relay(kind, name) {
            return;
        }
        let (subscription, mut state) = ((kind, Arc::from(name)), self.state.lock());
        let before = state.wanted.remove(&subscription).unwrap_or(0);
        let after = before.saturating_add_signed(difference);
        if after > 0 {
            state.wanted.insert(subscription.clone(), after);
        }
        if before == 0 || after == 0 {
            state.nodes.values_mut().for_each(|node| _ = node.unsent.insert(subscription.clone()));
            drop(state);
            self.announce_change();
        }
    }

    /// Makes the relay look at once at what the clients want.
    pub(crate) fn announce_change(&self) {
        self.changes.send_modify(|version| *version += 1);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().wanted.is_empty()
    }

    pub(crate) fn version(&self) -> u64 {
        *self.changes.borrow()
    }

    pub(crate) fn watch_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns a receiver that is notified whenever a node has reached a version.
    pub(crate) fn watch_progress(&self) -> watch::Receiver<()> {
        self.progress.subscribe()
    }

    /// Returns whether `node` has a link on which the subscriptions of `version`, or later ones, are in force.
    pub(crate) fn has_reached(&self, node: NodeId, version: u64) -> bool {
        self.state.lock().nodes.get(&node).is_some_and(|progress| progress.reached >= Some(version))
    }

    /// Begins with a new link to `node`, which has no subscriptions yet.
    pub(crate) fn follow(&self, node: NodeId) -> NodeSubscriptions<'_> {
        let mut state = self.state.lock();
        let unsent = state.wanted.keys().cloned().collect();
        state.nodes.insert(node, NodeProgress { unsent, reached: None });
        NodeSubscriptions { relayed: self, node }
    }
}

impl NodeSubscriptions<'_> {
    /// Returns a version, and changes that bring the node at least to that version.
    pub(crate) fn take_changes(&self) -> (u64, Vec<Change>) {
        let version = self.relayed.version();
        let State { wanted, nodes } = &mut *self.relayed.state.lock();
        let unsent =
            nodes.get_mut(&self.node).map(|node| std::mem::take(&mut node.unsent)).unwrap_or_default();
        let change = |subscription: Subscription| {
            let is_wanted = wanted.contains_key(&subscription);
            Change { kind: subscription.0, name: subscription.1, is_wanted }
        };
        (version, unsent.into_iter().map(change).collect())
    }

    pub(crate) fn record_reached(&self, version: u64) {
        if let Some(node) = self.relayed.state.lock().nodes.get_mut(&self.node) {
            node.reached = Some(version);
        }
        self.relayed.progress.send_replace(());
    }
}

impl Drop for NodeSubscriptions<'_> {
    fn drop(&mut self) {
        self.relayed.state.lock().nodes.remove(&self.node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_subscriptions_that_can_get_events_are_relayed() {
        for pattern in ["*", "_*", "__key*", "__keyspace@0__:job:*", "?_keyevent@*", "__subkey*"] {
            assert!(needs_relay(Kind::Pattern, pattern.as_bytes()), "{pattern}");
        }
        assert!(!needs_relay(Kind::Pattern, b"news.*") && !needs_relay(Kind::Pattern, b"__other*"));
        assert!(
            needs_relay(Kind::Channel, b"__keyevent@0__:expired") && !needs_relay(Kind::Channel, b"news")
        );
    }

    #[test]
    fn node_unsubscribes_only_after_the_last_client() {
        let (relayed, node) = (Relayed::default(), NodeId([1; 20]));
        let change = |is_wanted| vec![Change { kind: Kind::Shard, name: b"a"[..].into(), is_wanted }];
        (0..2).for_each(|_| relayed.add(Kind::Shard, b"a"));
        let follower = relayed.follow(node);
        assert_eq!(follower.take_changes().1, change(true));
        relayed.remove(Kind::Shard, b"a");
        assert_eq!(follower.take_changes().1, []);
        relayed.remove(Kind::Shard, b"a");
        assert_eq!(follower.take_changes().1, change(false));
    }
}
