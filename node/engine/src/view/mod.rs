//! What this node knows of its cluster at one version, seen from itself: who owns a slot, what it may do with it, whether
//! the cluster as a whole serves, and the answers that clients ask for often.
//!
//! Pure: a [`View`] is built from a topology and an identity and never changes. The control path installs a new one with
//! `Engine::install`. It knows nothing of the lease: that is asked when a command runs (rule `check-under-lane-lock`).

mod coverage;
mod guide;
pub mod hold;
pub mod lease;
pub mod local_view;
pub mod moves;
pub mod notices;
mod offsets;
mod reached;
pub mod render;
pub mod report;
pub mod role;
pub mod route;
#[doc(hidden)]
pub mod samples;
pub mod saved;
pub mod serving;

pub use coverage::Coverage;
pub use reached::Reached;

use crate::resp::{Reply, Resp};
use crate::store::Access;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{ConfigEpoch, Incarnation, NodeId, ShardEpoch, ShardId};
use capstan_proto::migration::{Mark, Staged, Way};
use capstan_proto::settings::{FULL_COVERAGE, READS_WHEN_DOWN};
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::topology::{
    Addresses, EndpointType, NodeRow, ProcessPlace, Row, ShardPhase, ShardRow, SlotRun, Topology,
};
use coverage::Failed;
use offsets::Offsets;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// How much a topology can be relied on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViewSource {
    /// No meta group: this node is the cluster.
    Alone,
    /// Read from disk, or nothing at all: says who to ask, and nothing is served on the strength of it.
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
    standing: ViewSource,
    installed: UnixMs,
    failed: Failed,
    coverage: Coverage,
    offsets: Offsets,
    cached: Cached,
}

/// Answers that are the same for every client until the next version.
#[derive(Debug, Default)]
struct Cached {
    /// Of a node that has left its cluster.
    guide: Option<Box<View>>,
    /// For plain and for TLS connections, each in RESP2 and RESP3.
    slots: [[OnceLock<Box<[u8]>>; 2]; 2],
    nodes: [OnceLock<Box<str>>; 2],
    runs: OnceLock<BTreeMap<Option<ShardId>, Vec<SlotRun>>>,
}

impl View {
    /// A node of a cluster. `incarnation` is the life that this process is registered in, if it is.
    #[must_use]
    pub fn new(
        topology: Arc<Topology>,
        me: NodeId,
        incarnation: Option<Incarnation>,
        standing: ViewSource,
        installed: UnixMs,
    ) -> Self {
        Self::unknown(me, installed).next(topology, me, incarnation, standing, installed)
    }

    /// The same for the price of what differs from this view's topology.
    #[must_use]
    pub fn next(
        &self,
        topology: Arc<Topology>,
        me: NodeId,
        incarnation: Option<Incarnation>,
        standing: ViewSource,
        installed: UnixMs,
    ) -> Self {
        let failed = self.failed.after(&self.topology, &topology);
        let coverage = failed.coverage(shown_runs(&topology, me));
        let (offsets, cached) = (Arc::clone(&self.offsets), Cached::default());
        Self { topology, me, incarnation, standing, installed, failed, coverage, offsets, cached }
    }

    /// A node without a meta group: one shard, all slots, one node.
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
        }));
        if let (Some(first), Some(last)) = (Slot::new(0), Slot::new(SLOTS - 1)) {
            topology.set(Row::Slots(SlotRun { first, last, owner: Some(shard) }));
        }
        Self::new(Arc::new(topology), me, Some(incarnation), ViewSource::Alone, installed)
    }

    /// A node that knows nothing but its id.
    #[must_use]
    pub fn unknown(me: NodeId, installed: UnixMs) -> Self {
        let (topology, failed, coverage, offsets, cached) = Default::default();
        Self {
            topology,
            me,
            incarnation: None,
            standing: ViewSource::Saved,
            installed,
            failed,
            coverage,
            offsets,
            cached,
        }
    }

    /// The cluster state.
    #[must_use]
    pub const fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// This node.
    #[must_use]
    pub const fn me(&self) -> NodeId {
        self.me
    }

    /// The life that this process is registered in, if it is.
    #[must_use]
    pub const fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation
    }

    /// How much the topology can be relied on.
    #[must_use]
    pub const fn standing(&self) -> ViewSource {
        self.standing
    }

    /// When this version was installed here.
    #[must_use]
    pub const fn installed(&self) -> UnixMs {
        self.installed
    }

    /// How much of the slots is covered.
    #[must_use]
    pub const fn coverage(&self) -> Coverage {
        self.coverage
    }

    /// The runs of slots with an owner, in order, as this node shows them.
    #[must_use]
    pub fn runs(&self) -> &[SlotRun] {
        shown_runs(&self.topology, self.me)
    }

    /// Those of one shard.
    #[must_use]
    pub fn runs_of(&self, shard: ShardId) -> &[SlotRun] {
        let by_owner = self.cached.runs.get_or_init(|| {
            let mut by_owner: BTreeMap<_, Vec<SlotRun>> = BTreeMap::new();
            self.runs().iter().for_each(|run| by_owner.entry(run.owner).or_default().push(*run));
            by_owner
        });
        by_owner.get(&Some(shard)).map_or(&[], Vec::as_slice)
    }

    /// The nodes that this node shows: those of shards, and itself.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRow> {
        let joined = self.shard().is_some();
        let shown = move |node: &&NodeRow| node.id == self.me || (joined && node.shard.is_some());
        self.topology.nodes.values().filter(shown)
    }

    /// The row of a node that this node shows.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&NodeRow> {
        let row = self.topology.nodes.get(&id)?;
        (id == self.me || (row.shard.is_some() && self.shard().is_some())).then_some(row)
    }

    /// Whether clients are told that a node has failed. As in Redis, a node never says so of itself.
    #[must_use]
    pub fn shows_failed(&self, node: &NodeRow) -> bool {
        node.is_failed() && node.id != self.me
    }

    /// The primary that clients are told for a replica. As in Redis, a failed old primary stays a primary without slots until it is
    /// back, so that no client reads from it.
    #[must_use]
    pub fn shown_primary_of(&self, node: &NodeRow) -> Option<NodeId> {
        let primary = self.shard_of(node)?.primary;
        (primary != node.id && !(node.reach.deposed && self.shows_failed(node))).then_some(primary)
    }

    /// What this node has been told to bring along when it joins; nothing once it has.
    #[must_use]
    pub fn staged(&self) -> Option<&Staged> {
        self.topology.staged.get(&self.me).filter(|_| self.shard().is_none())
    }

    /// The config epoch that clients see of this node.
    #[must_use]
    pub fn own_epoch(&self) -> ConfigEpoch {
        let staged = || self.staged().map(|staged| staged.config_epoch).unwrap_or_default();
        self.shard().map_or_else(staged, |shard| shard.config_epoch)
    }

    /// The shards that this node shows, in the order of their founding.
    #[must_use]
    pub fn shards(&self) -> Vec<&ShardRow> {
        if self.shard().is_none() {
            return Vec::new();
        }
        let mut shards: Vec<&ShardRow> = self.topology.shards.values().collect();
        shards.sort_unstable_by_key(|shard| shard.number);
        shards
    }

    /// The shard of a node.
    #[must_use]
    pub fn shard_of(&self, node: &NodeRow) -> Option<&ShardRow> {
        self.topology.shards.get(&node.shard?)
    }

    /// This node's own shard.
    #[must_use]
    pub fn shard(&self) -> Option<&ShardRow> {
        self.shard_of(self.topology.nodes.get(&self.me)?)
    }

    /// The shard that serves a slot.
    #[must_use]
    pub fn owner(&self, slot: Slot) -> Option<&ShardRow> {
        self.shard()?;
        self.topology.shards.get(&self.topology.owner(slot)?)
    }

    /// Whether this life of this node is the primary of that shard. Another life has to be promoted first.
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

    /// Whether the cluster as a whole serves, as far as its state tells: what `cluster_state` says, but for the lease.
    #[must_use]
    pub fn is_up(&self) -> bool {
        match self.standing {
            ViewSource::Alone => true,
            ViewSource::Saved => false,
            ViewSource::Live if self.shard().is_none() => false,
            ViewSource::Live => {
                let whole = self.coverage.assigned == SLOTS && self.coverage.failed == 0;
                whole || (self.coverage.assigned > 0 && !self.topology.setting_on(FULL_COVERAGE))
            }
        }
    }

    /// Whether reads go on while the cluster is down (opt-in).
    #[must_use]
    pub fn reads_when_down(&self) -> bool {
        self.standing == ViewSource::Live
            && self.topology.setting_on(READS_WHEN_DOWN)
            && !self.shard().is_some_and(|shard| self.topology.is_strict(shard))
    }

    /// What this node may do with a slot, for [`crate::store::Lanes::set_access`]. A slot of its own while the cluster
    /// is down, or while its shard waits for a promotion, is not `Mine`: [`route::decide`] finds the words.
    #[must_use]
    pub fn access(&self, slot: Slot) -> Access {
        let access = self.access_if_closed(slot);
        let open = self.shard().and_then(|shard| self.topology.open.get(&(slot, shard.id)));
        open.map_or(access, |mark| self.access_if_open(access, mark))
    }

    /// What a mark of this node's own shard makes of it, while its slots are served here.
    fn access_if_open(&self, access: Access, mark: &Mark) -> Access {
        let is_of_others = matches!(access, Access::Elsewhere | Access::Unassigned);
        match mark {
            Mark::Migrating { .. } if access == Access::Mine => Access::Migrating,
            Mark::Importing { .. } if is_of_others && self.serves_its_shard() => Access::Importing,
            Mark::Migrating { .. } | Mark::Importing { .. } => access,
        }
    }

    pub(super) fn serves_its_shard(&self) -> bool {
        let led = self.shard().filter(|shard| self.leads(shard));
        self.is_up() && led.is_some_and(|shard| shard.phase == ShardPhase::Steady)
    }

    fn access_if_closed(&self, slot: Slot) -> Access {
        match self.owner(slot) {
            None => Access::Unassigned,
            Some(shard) if self.leads(shard) && self.is_up() => match shard.phase {
                ShardPhase::Steady => Access::Mine,
                ShardPhase::Planned { .. } | ShardPhase::Forced { .. } => Access::Held,
            },
            Some(shard) if shard.replicas.contains(&self.me) => Access::Replica,
            Some(_) => Access::Elsewhere,
        }
    }

    /// Whether this node, as a replica, holds a complete copy in this life.
    #[must_use]
    pub fn is_whole_replica(&self) -> bool {
        let row = self.topology.nodes.get(&self.me);
        row.is_some_and(|row| row.whole && !row.dead && Some(row.incarnation) == self.incarnation)
    }

    /// The host that clients are told for a node: nothing means "the one you used".
    #[must_use]
    pub fn endpoint<'a>(&'a self, node: &'a NodeRow, own_ip: &'a str) -> Option<&'a str> {
        match self.preferred() {
            EndpointType::Ip => Some(self.ip(node, own_ip)),
            EndpointType::Hostname if node.addresses.hostname.is_empty() => Some("?"),
            EndpointType::Hostname => Some(&node.addresses.hostname),
            EndpointType::UnknownEndpoint => None,
        }
    }

    /// Which form of addresses this node tells its clients first: each node answers as it is configured itself.
    #[must_use]
    pub fn preferred(&self) -> EndpointType {
        self.topology.nodes.get(&self.me).map_or(EndpointType::Ip, |row| row.addresses.preferred)
    }

    /// The address of a node; for this one the address that the client reached if no other is known.
    #[must_use]
    pub fn ip<'a>(&self, node: &'a NodeRow, own_ip: &'a str) -> &'a str {
        match node.id == self.me && node.addresses.ip.is_empty() {
            true => own_ip,
            false => &node.addresses.ip,
        }
    }

    /// Whether answers depend on which address the client reached.
    fn is_told_by_connection(&self) -> bool {
        self.topology.nodes.get(&self.me).is_none_or(|row| row.addresses.ip.is_empty())
    }

    /// The reply of `CLUSTER SLOTS`.
    pub fn slots_reply<'a>(&self, reached: impl Into<Reached<'a>>, out: &mut Reply) {
        let reached = &reached.into();
        if self.is_told_by_connection() {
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

    /// The reply of `CLUSTER SHARDS`. It is not cached, because offsets change with every write.
    pub fn shards_reply(&self, own_ip: &str, own_offset: u64, out: &mut Reply) {
        render::topology::shards(self, (own_ip, own_offset), out);
    }

    /// The text of `CLUSTER NODES`.
    #[must_use]
    pub fn nodes_text<'a>(&self, reached: impl Into<Reached<'a>>) -> std::borrow::Cow<'_, str> {
        let reached = &reached.into();
        if self.is_told_by_connection() {
            return render::nodes::text(self, reached).into();
        }
        let text = self.cached.nodes[usize::from(reached.is_tls)]
            .get_or_init(|| render::nodes::text(self, reached).into());
        (&**text).into()
    }
}

/// A node that no shard has taken in yet sees itself alone, whoever else is registered.
fn shown_runs(topology: &Topology, me: NodeId) -> &[SlotRun] {
    let joined = topology.nodes.get(&me).is_some_and(|node| node.shard.is_some());
    if joined { topology.owned() } else { &[] }
}

/// [`View::access`] of each slot, computed once per run of slots, and once per slot that is open or on its way here, instead of once
/// per slot.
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
    let arriving = view.topology().migrations.values().filter(|it| it.way == Way::Copied && it.target == own);
    for slot in arriving.flat_map(|migration| migration.slots.iter().flat_map(SlotRange::slots)) {
        if let Some(access) = table.get_mut(slot.index()).filter(|access| **access == Access::Elsewhere) {
            *access = Access::Staged;
        }
    }
    table
}

#[cfg(test)]
mod tests;
