//! A plain group as Sentinel clients see it: a named primary, its replicas, and the Sentinel ports.

use crate::core::NodeCore;
use capstan_node_engine::view::ViewSource;
use capstan_proto::ids::NodeId;
use capstan_proto::settings::{HOLD_LIMIT, SENTINEL_PRIMARY_NAME};
use capstan_proto::topology::{EndpointType, NodeRow, Topology};
use capstan_proto::users::Stage;
use std::time::Duration;

/// A client port or a Sentinel port of a data node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) node: NodeId,
    pub(super) host: String,
    pub(super) port: u16,
    /// Whether clients should avoid it: it has failed, or it is a replica that serves no reads.
    pub(super) is_down: bool,
}

impl Instance {
    fn new(row: &NodeRow, port: u16, is_down: bool) -> Self {
        let addresses = &row.addresses;
        let prefers_name = addresses.preferred == EndpointType::Hostname && !addresses.hostname.is_empty();
        let host = if prefers_name { &addresses.hostname } else { row.machine() };
        Self { node: row.id, host: host.to_owned(), port, is_down }
    }

    /// Returns `host:port`, with brackets around an IPv6 address.
    pub(super) fn address(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }

    pub(super) fn has_address_of(&self, other: &Self) -> bool {
        (&self.host, self.port) == (&other.host, other.port)
    }
}

/// The members of a plain group at one version of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    pub(super) name: String,
    /// The shard epoch, which grows at each failover.
    pub(super) epoch: u64,
    pub(super) lease_ms: u64,
    /// The time limit of a planned failover.
    pub(super) hold_limit_ms: u64,
    pub(super) primary: Instance,
    pub(super) replicas: Vec<Instance>,
    /// The Sentinel ports of the other nodes.
    pub(super) other_sentinels: Vec<Instance>,
}

impl Group {
    /// Returns the group as node `me` sees it, or `None` if it has no shard yet.
    pub(super) fn of(topology: &Topology, me: NodeId) -> Option<Self> {
        let shard = topology.shards.values().next()?;
        let primary = topology.nodes.get(&shard.primary)?;
        let replica = |row: &NodeRow| {
            Instance::new(
                row,
                row.addresses.port,
                row.is_failed() || row.reach.deposed || !row.is_recorded_in_sync(),
            )
        };
        let is_other_sentinel = |row: &&NodeRow| {
            row.id != me && row.addresses.sentinel_port != 0 && (row.shard.is_some() || !row.is_failed())
        };
        let sentinel = |row: &NodeRow| Instance::new(row, row.addresses.sentinel_port, row.is_failed());
        let has_restarted = primary.incarnation != shard.incarnation;
        Some(Self {
            name: topology.setting(SENTINEL_PRIMARY_NAME)?.to_owned(),
            epoch: shard.epoch.0,
            lease_ms: topology.lease_ttl_ms(),
            hold_limit_ms: topology.setting_number(HOLD_LIMIT),
            primary: Instance::new(primary, primary.addresses.port, primary.is_failed() || has_restarted),
            replicas: shard.replicas.iter().filter_map(|id| topology.nodes.get(id)).map(replica).collect(),
            other_sentinels: topology.nodes.values().filter(is_other_sentinel).map(sentinel).collect(),
        })
    }

    /// Returns the group, or `None` if this node cannot tell who the primary is, or if the group takes no writes.
    ///
    /// A primary can tell while its clients are served or wait for its lease. Any other node needs a recent
    /// confirmation of its state by the meta leader, or a recent request from the primary whose witness it is.
    pub(crate) fn current(core: &NodeCore) -> Option<Self> {
        let (view, now) = (core.engine.view_snapshot(), core.now());
        let (serving, contact) = (&core.engine.serving, &core.control.contact);
        // A replaced primary's clients wait too, while its view still names it. Its lease then has no epoch.
        let has_lease_or_waits = |epoch| serving.is_held_or_recent(now) && serving.tenure(now).epoch == epoch;
        let is_certain = match view.shard().filter(|shard| view.leads(shard)) {
            Some(shard) if has_lease_or_waits(shard.epoch) => true,
            // A newly promoted primary has had no lease yet.
            Some(_) => {
                contact.state_confirmed.is_within(Duration::from_millis(view.topology().lease_ttl_ms()), now)
            }
            None => [&contact.state_confirmed, &contact.promise]
                .iter()
                .any(|seen| seen.is_within(contact_limit(core), now)),
        };
        let mut group = (is_certain && view.source() == ViewSource::Live && !view.is_read_only())
            .then(|| Self::of(view.topology(), view.me()))??;
        if view.topology().users.stage() != Stage::Unused && !has_meta_leader(core) {
            // Replicas refuse their clients while no meta leader confirms the ACL users.
            group.replicas.iter_mut().for_each(|replica| replica.is_down = true);
        }
        Some(group)
    }
}

/// Returns whether the meta leader has replied lately, so that a failover is possible.
pub(super) fn has_meta_leader(core: &NodeCore) -> bool {
    core.control.contact.leader_reply.is_within(contact_limit(core), core.now())
}

/// Returns for how long a contact counts. An election of the meta leader takes less.
fn contact_limit(core: &NodeCore) -> Duration {
    Duration::from_millis(core.engine.topology().failure_timeout_ms())
}
