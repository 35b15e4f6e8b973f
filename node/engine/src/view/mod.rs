//! This node's view of the cluster at one version: who owns each slot, what this node may do with it, whether
//! the cluster is up, and cached replies to frequent CLUSTER commands.
//!
//! A [`View`] is built from the cluster state and the node's identity, and is immutable. The control path
//! installs a new one with `Engine::install`. A view knows nothing of the lease, which is checked when a
//! command runs (rule `check-under-lane-lock`).

mod client_endpoint;
mod coverage;
mod guide;
pub mod lease;
pub mod local_view;
pub mod moves;
pub mod notices;
mod offsets;
mod pairing;
pub mod render;
pub mod report;
pub mod role;
pub mod route;
#[doc(hidden)]
pub mod samples;
pub mod saved;
pub mod serving;
pub mod slot_pause;
pub mod witness;

pub use capstan_proto::topology::Coverage;
pub use client_endpoint::LocalEndpoint;

use capstan_node_resp::{Reply, Resp};
use capstan_node_store::Access;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{ConfigEpoch, Incarnation, NodeId, ShardEpoch, ShardId};
use capstan_proto::migration::{Mark, MigrationKind, Staged};
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::topology::{
    Addresses, EndpointType, NodeRow, ProcessPlace, Row, ShardPhase, ShardRow, SlotRun, Topology,
};
use coverage::FailedShards;
use offsets::Offsets;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// Where a view's cluster state came from, which determines how far it can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViewSource {
    /// A standalone node, which is the whole cluster.
    Alone,
    /// Read from disk, or empty. Such a view may be out of date, so it tells which nodes to contact but never
    /// allows serving a slot.
    Saved,
    /// From the meta group.
    Live,
}

/// The cluster as this node sees it at one version.
#[derive(Debug)]
pub struct View {
    topology: Arc<Topology>,
    me: NodeId,
    incarnation: Option<Incarnation>,
    source: ViewSource,
    installed: UnixMs,
    failed: FailedShards,
    coverage: Coverage,
    offsets: Offsets,
    /// Whether the node has heard of the standby's promotion, which `topology` does not show yet.
    is_superseded: bool,
    cached: Cached,
}

/// Replies and indexes that are computed once per view, and shared by all clients.
#[derive(Debug, Default)]
struct Cached {
    /// On a node that has left its cluster, the view used for redirections (`guide.rs`).
    guide: Option<Box<View>>,
    /// The reply to CLUSTER SLOTS for plain and for TLS connections, each in RESP2 and RESP3.
    slots: [[OnceLock<Box<[u8]>>; 2]; 2],
    nodes: [OnceLock<Box<str>>; 2],
    runs: OnceLock<BTreeMap<Option<ShardId>, Vec<SlotRun>>>,
}

impl View {
    /// Creates the view of a cluster node. `incarnation` is `None` until this process has registered.
    #[must_use]
    pub fn new(
        topology: Arc<Topology>,
        me: NodeId,
        incarnation: Option<Incarnation>,
        source: ViewSource,
        installed: UnixMs,
    ) -> Self {
        Self::unknown(me, installed).next(topology, me, incarnation, source, installed)
    }

    /// Creates the view that follows this one. It is faster than `new`, because it checks for failure only
    /// the shards that have changed or had already failed.
    #[must_use]
    pub fn next(
        &self,
        topology: Arc<Topology>,
        me: NodeId,
        incarnation: Option<Incarnation>,
        source: ViewSource,
        installed: UnixMs,
    ) -> Self {
        let failed = self.failed.after(&self.topology, &topology);
        // A primary may serve on promises while it is marked as unreachable, and knows better than that mark.
        let own = incarnation.and_then(|incarnation| lease::PrimaryRole::of(&topology, me, incarnation));
        let coverage = failed.coverage(shown_runs(&topology, me), own.map(|primary_role| primary_role.shard));
        let (offsets, cached) = (Arc::clone(&self.offsets), Cached::default());
        Self {
            topology,
            me,
            incarnation,
            source,
            installed,
            failed,
            coverage,
            offsets,
            is_superseded: false,
            cached,
        }
    }

    /// Creates the view of a standalone node: one shard with one node that owns all slots.
    #[must_use]
    pub fn alone(me: NodeId, addresses: Addresses, installed: UnixMs) -> Self {
        let shard = ShardId(me.0);
        let incarnation = Incarnation { counter: 1, token: capstan_proto::ids::SpawnToken([0; 16]) };
        let mut topology = Topology::default();
        topology.config_epoch = ConfigEpoch(1);
        topology.set(Row::Node(NodeRow {
            id: me,
            incarnation,
            place: ProcessPlace::default(),
            addresses,
            shard: Some(shard),
            dead: false,
            whole: true,
            software: env!("CARGO_PKG_VERSION").to_owned(),
            holding: Default::default(),
            reach: Default::default(),
        }));
        topology.set(Row::Shard(ShardRow {
            id: shard,
            number: 1,
            primary: me,
            incarnation,
            epoch: ShardEpoch(1),
            config_epoch: ConfigEpoch(1),
            replicas: Vec::new(),
            phase: ShardPhase::Steady,
            last_attempt: capstan_proto::ids::AttemptId(0),
            floor: None,
            safety: Default::default(),
            witness_set: Default::default(),
        }));
        if let (Some(first), Some(last)) = (Slot::new(0), Slot::new(SLOTS - 1)) {
            topology.set(Row::Slots(SlotRun { first, last, owner: Some(shard) }));
        }
        Self::new(Arc::new(topology), me, Some(incarnation), ViewSource::Alone, installed)
    }

    /// Creates the view of a node that knows only its own id.
    #[must_use]
    pub fn unknown(me: NodeId, installed: UnixMs) -> Self {
        let (topology, failed, coverage, offsets, cached) = Default::default();
        Self {
            is_superseded: false,
            topology,
            me,
            incarnation: None,
            source: ViewSource::Saved,
            installed,
            failed,
            coverage,
            offsets,
            cached,
        }
    }

    /// Returns the cluster state.
    #[must_use]
    pub const fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// Returns this node's id.
    #[must_use]
    pub const fn me(&self) -> NodeId {
        self.me
    }

    /// Returns this process's incarnation, or `None` until it has registered.
    #[must_use]
    pub const fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation
    }

    /// Returns where this view's cluster state came from.
    #[must_use]
    pub const fn source(&self) -> ViewSource {
        self.source
    }

    /// Returns when this view was installed.
    #[must_use]
    pub const fn installed(&self) -> UnixMs {
        self.installed
    }

    /// Returns the numbers of assigned and failed slots.
    #[must_use]
    pub const fn coverage(&self) -> Coverage {
        self.coverage
    }

    /// Returns the ranges of assigned slots that this node shows to clients, in order.
    #[must_use]
    pub fn runs(&self) -> &[SlotRun] {
        shown_runs(&self.topology, self.me)
    }

    /// Returns the ranges of slots that `shard` owns.
    #[must_use]
    pub fn runs_of(&self, shard: ShardId) -> &[SlotRun] {
        let by_owner = self.cached.runs.get_or_init(|| {
            let mut by_owner: BTreeMap<_, Vec<SlotRun>> = BTreeMap::new();
            self.runs().iter().for_each(|run| by_owner.entry(run.owner).or_default().push(*run));
            by_owner
        });
        by_owner.get(&Some(shard)).map_or(&[], Vec::as_slice)
    }

    /// Returns the nodes that this node shows to clients: itself and, once it has joined a shard, all members
    /// of shards.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRow> {
        let joined = self.shard().is_some();
        let shown = move |node: &&NodeRow| node.id == self.me || (joined && node.shard.is_some());
        self.topology.nodes.values().filter(shown)
    }

    /// Returns the row of node `id`, if this node shows it to clients.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&NodeRow> {
        let row = self.topology.nodes.get(&id)?;
        (id == self.me || (row.shard.is_some() && self.shard().is_some())).then_some(row)
    }

    /// Returns whether `node` is shown to clients as failed. As in Redis, a node never shows itself as
    /// failed.
    #[must_use]
    pub fn shows_failed(&self, node: &NodeRow) -> bool {
        node.is_failed() && node.id != self.me
    }

    /// Returns the node that clients are shown as the primary of `node`, or `None` if `node` itself is shown
    /// as a primary. As in Redis, a failed former primary is shown as a primary without slots until it
    /// returns, so that no client reads from it.
    #[must_use]
    pub fn shown_primary_of(&self, node: &NodeRow) -> Option<NodeId> {
        let primary = self.shard_of(node)?.primary;
        (primary != node.id && !(node.reach.deposed && self.shows_failed(node))).then_some(primary)
    }

    /// Returns the slots and config epoch that were staged for this node before it joins a cluster. `None`
    /// once it has joined.
    #[must_use]
    pub fn staged(&self) -> Option<&Staged> {
        self.topology.staged.get(&self.me).filter(|_| self.shard().is_none())
    }

    /// Returns the config epoch that clients see for this node.
    #[must_use]
    pub fn own_epoch(&self) -> ConfigEpoch {
        let staged = || self.staged().map(|staged| staged.config_epoch).unwrap_or_default();
        self.shard().map_or_else(staged, |shard| shard.config_epoch)
    }

    /// Returns the shards that this node shows to clients, ordered by shard number.
    #[must_use]
    pub fn shards(&self) -> Vec<&ShardRow> {
        if self.shard().is_none() {
            return Vec::new();
        }
        let mut shards: Vec<&ShardRow> = self.topology.shards.values().collect();
        shards.sort_unstable_by_key(|shard| shard.number);
        shards
    }

    /// Returns the shard that `node` belongs to.
    #[must_use]
    pub fn shard_of(&self, node: &NodeRow) -> Option<&ShardRow> {
        self.topology.shards.get(&node.shard?)
    }

    /// Returns this node's shard.
    #[must_use]
    pub fn shard(&self) -> Option<&ShardRow> {
        self.shard_of(self.topology.nodes.get(&self.me)?)
    }

    /// Returns the shard that owns `slot`. Always `None` if this node is not in a shard.
    #[must_use]
    pub fn owner(&self, slot: Slot) -> Option<&ShardRow> {
        self.shard()?;
        self.topology.shards.get(&self.topology.owner(slot)?)
    }

    /// Returns whether this incarnation of this node is the primary of `shard`. After a restart, the new
    /// incarnation must be promoted first.
    #[must_use]
    pub fn leads(&self, shard: &ShardRow) -> bool {
        shard.primary == self.me && Some(shard.incarnation) == self.incarnation && !self.is_dead()
    }

    fn is_dead(&self) -> bool {
        self.topology
            .nodes
            .get(&self.me)
            .is_some_and(|row| row.dead && Some(row.incarnation) == self.incarnation)
    }

    /// Returns whether the cluster is up, judging by the cluster state. This is `cluster_state` of CLUSTER
    /// INFO, except that the lease is ignored.
    #[must_use]
    pub fn is_up(&self) -> bool {
        match self.source {
            ViewSource::Alone => true,
            ViewSource::Saved => false,
            ViewSource::Live if self.shard().is_none() => false,
            ViewSource::Live => self.topology.is_up_at(self.coverage),
        }
    }

    /// Returns whether reads are served while the cluster is down.
    #[must_use]
    pub fn reads_when_down(&self) -> bool {
        self.source == ViewSource::Live && self.topology.allows_reads_when_down(self.shard())
    }

    /// Returns what this node may do with `slot`, for [`capstan_node_store::Lanes::set_access`]. Even a slot of
    /// this primary's own shard is not `Mine` while the cluster is down or the shard awaits a promotion.
    /// [`route::decide`] then chooses the error for the client.
    #[must_use]
    pub fn access(&self, slot: Slot) -> Access {
        let access = self.access_if_closed(slot);
        let open = self.shard().and_then(|shard| self.topology.open.get(&(slot, shard.id)));
        open.map_or(access, |mark| self.access_if_open(access, mark))
    }

    /// Adjusts `access` for a MIGRATING or IMPORTING `mark` of this node's shard. The mark applies only while
    /// this node serves the shard.
    fn access_if_open(&self, access: Access, mark: &Mark) -> Access {
        let is_of_others = matches!(access, Access::Elsewhere | Access::Unassigned);
        match mark {
            Mark::Migrating { .. } if access == Access::Mine => Access::Migrating,
            Mark::Importing { .. } | Mark::Emptying { .. } if is_of_others && self.serves_its_shard() => {
                Access::Importing
            }
            Mark::Migrating { .. } | Mark::Importing { .. } | Mark::Emptying { .. } => access,
        }
    }

    /// Returns whether this node is a primary that accepts writes.
    pub(crate) fn serves_its_shard(&self) -> bool {
        let led = self.shard().filter(|shard| self.leads(shard));
        self.is_up() && !self.is_following() && led.is_some_and(|shard| shard.phase == ShardPhase::Steady)
    }

    fn access_if_closed(&self, slot: Slot) -> Access {
        match self.owner(slot) {
            None => Access::Unassigned,
            Some(shard) if self.leads(shard) && self.is_up() => match shard.phase {
                ShardPhase::Steady if self.is_following() => Access::Following,
                ShardPhase::Steady => Access::Mine,
                ShardPhase::Planned { .. } | ShardPhase::Forced { .. } => Access::Paused,
            },
            Some(shard) if shard.replicas.contains(&self.me) => Access::Replica,
            Some(_) => Access::Elsewhere,
        }
    }

    /// Returns whether the cluster state records a complete copy for this incarnation. The copy may be outdated.
    #[must_use]
    pub fn has_complete_copy(&self) -> bool {
        let row = self.topology.nodes.get(&self.me);
        row.is_some_and(|row| row.whole && !row.dead && Some(row.incarnation) == self.incarnation)
    }

    /// Returns the host that clients are given for `node`. `None` means that the client should reuse the host
    /// that it connected to.
    #[must_use]
    pub fn endpoint<'a>(&'a self, node: &'a NodeRow, own_ip: &'a str) -> Option<&'a str> {
        match self.preferred() {
            EndpointType::Ip => Some(self.ip(node, own_ip)),
            EndpointType::Hostname if node.addresses.hostname.is_empty() => Some("?"),
            EndpointType::Hostname => Some(&node.addresses.hostname),
            EndpointType::UnknownEndpoint => None,
        }
    }

    /// Returns whether this node's replies name nodes by IP address, by hostname or not at all. This is a
    /// setting of each node.
    #[must_use]
    pub fn preferred(&self) -> EndpointType {
        self.topology.nodes.get(&self.me).map_or(EndpointType::Ip, |row| row.addresses.preferred)
    }

    /// Returns the IP address of `node`. If this node has announced none for itself, returns `own_ip`, the
    /// address that the client connected to.
    #[must_use]
    pub fn ip<'a>(&self, node: &'a NodeRow, own_ip: &'a str) -> &'a str {
        match node.id == self.me && node.addresses.ip.is_empty() {
            true => own_ip,
            false => &node.addresses.ip,
        }
    }

    /// Returns whether replies depend on the address that the client connected to.
    fn depends_on_connection(&self) -> bool {
        self.topology.nodes.get(&self.me).is_none_or(|row| row.addresses.ip.is_empty())
    }

    /// Writes the reply to `CLUSTER SLOTS`.
    pub fn slots_reply<'a>(&self, reached: impl Into<LocalEndpoint<'a>>, out: &mut Reply) {
        let reached = &reached.into();
        if self.depends_on_connection() {
            return render::topology::slots(self, reached, out);
        }
        let resp = out.resp();
        let cached = match resp {
            Resp::Two => &self.cached.slots[usize::from(reached.is_tls)][0],
            Resp::Three => &self.cached.slots[usize::from(reached.is_tls)][1],
        };
        out.raw(cached.get_or_init(|| {
            let mut reply = Reply::over(Vec::new(), resp);
            render::topology::slots(self, reached, &mut reply);
            reply.into_bytes().into()
        }));
    }

    /// Writes the reply to `CLUSTER SHARDS`. It is not cached, because offsets change with every write.
    pub fn shards_reply(&self, own_ip: &str, own_offset: u64, out: &mut Reply) {
        render::topology::shards(self, own_ip, own_offset, out);
    }

    /// Returns the text of `CLUSTER NODES`.
    #[must_use]
    pub fn nodes_text<'a>(&self, reached: impl Into<LocalEndpoint<'a>>) -> std::borrow::Cow<'_, str> {
        let reached = &reached.into();
        if self.depends_on_connection() {
            return render::nodes::text(self, reached).into();
        }
        let text = self.cached.nodes[usize::from(reached.is_tls)]
            .get_or_init(|| render::nodes::text(self, reached).into());
        (&**text).into()
    }
}

/// Returns the ranges of assigned slots that node `me` shows to clients. A node that has not joined a shard
/// shows none, even if other nodes own slots.
fn shown_runs(topology: &Topology, me: NodeId) -> &[SlotRun] {
    let joined = topology.nodes.get(&me).is_some_and(|node| node.shard.is_some());
    if joined { topology.owned() } else { &[] }
}

/// Returns the access of every slot, as in [`View::access`], except that slots that a migration is copying
/// here are `Staged`. For speed, it fills in whole ranges of slots, and visits only open and staged slots one
/// by one.
pub(super) fn access_table(view: &View) -> Vec<Access> {
    let mut table = vec![Access::Unassigned; usize::from(SLOTS)];
    let own = view.shard().map(|shard| shard.id);
    for run in view.runs() {
        let access = if run.owner == own { view.access_if_closed(run.first) } else { Access::Elsewhere };
        if let Some(cells) = table.get_mut(run.first.index()..=run.last.index()) {
            cells.fill(access);
        }
    }
    let open = view.topology.open.iter().filter(|((_, shard), _)| Some(*shard) == own);
    for ((slot, _), mark) in open {
        if let Some(access) = table.get_mut(slot.index()) {
            *access = view.access_if_open(*access, mark);
        }
    }
    let arriving =
        view.topology().migrations.values().filter(|it| it.way == MigrationKind::Copied && it.target == own);
    for slot in arriving.flat_map(|migration| migration.slots.iter().flat_map(SlotRange::slots)) {
        if let Some(access) = table.get_mut(slot.index()).filter(|access| **access == Access::Elsewhere) {
            *access = Access::Staged;
        }
    }
    table
}

#[cfg(test)]
mod tests;
