//! Forms a cluster of [stand-ins](super::stand_ins), and takes hosts away from it.

use super::founding;
use super::metas::Metas;
use super::stand_ins::{NODES_PER_HOST, Shared, StandIn, follow_state};
use bytes::Bytes;
use capstan_node::control::client::MetaGroup;
use capstan_proto::auth::Secret;
use capstan_proto::env::{Clock, Env, RealClock};
use capstan_proto::ids::NodeId;
use capstan_proto::topology::Topology;
use capstan_testkit::wait::try_until;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// The stand-ins of a cluster. The first half begin as primaries, and the others as their replicas.
pub(super) struct Fleet {
    pub(super) shared: Arc<Shared>,
    pub(super) ids: Vec<NodeId>,
    tasks: Vec<JoinHandle<!>>,
    _runtime: tokio::runtime::Runtime,
}

impl Fleet {
    /// Returns once every replica is in sync, and is its shard's witness.
    pub(super) fn form(metas: &Metas, nodes: u32) -> io::Result<Self> {
        let group =
            metas.led()?.topology.group.ok_or_else(|| io::Error::other("the meta group has no id"))?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let handle = runtime.handle().clone();
        let mut fleet =
            Self { shared: Arc::default(), ids: Vec::new(), tasks: Vec::new(), _runtime: runtime };
        let context = handle.enter();
        let client = MetaGroup::new(&Env::real(), &Secret::NONE, &metas.list).map_err(io::Error::other)?;
        tokio::spawn(follow_state(client, group, Arc::clone(&fleet.shared)));
        for number in 0..nodes {
            let stand_in = StandIn::new(number, &metas.list, group, Arc::clone(&fleet.shared))?;
            fleet.ids.push(stand_in.id);
            fleet.tasks.push(tokio::spawn(stand_in.run()));
            if (number + 1).is_multiple_of(10 * NODES_PER_HOST) || number + 1 == nodes {
                fleet.until("the stand-ins have not registered", |state| {
                    state.nodes.len() == fleet.ids.len()
                })?;
            }
        }
        drop(context);
        let ids = fleet.ids.iter().map(|id| Bytes::copy_from_slice(&id.0));
        let pairs = Vec::from_iter(ids.clone().zip(ids.skip(nodes.div_ceil(2) as usize)));
        founding(&pairs).into_iter().try_for_each(|verbs| metas.commit(verbs).map(drop))?;
        fleet.until("some shard has no witness", |state| {
            state.shards.len() == pairs.len()
                && state.shards.values().all(|shard| !shard.witness_set.listed().is_empty())
                && state.nodes.values().all(|row| row.whole || row.shard.is_none())
        })?;
        Ok(fleet)
    }

    pub(super) fn state(&self) -> Arc<Topology> {
        Arc::clone(&self.shared.state.borrow())
    }

    pub(super) fn until(&self, failure: &str, holds: impl Fn(&Topology) -> bool) -> io::Result<()> {
        try_until(STEP_TIMEOUT, failure, || {
            holds(&self.state()).then_some(()).ok_or_else(|| io::Error::other("not yet"))
        })
    }

    /// Stops the nodes of the first `hosts` hosts, without exit reports. Returns those nodes.
    pub(super) fn lose_hosts(&self, hosts: u32) -> &[NodeId] {
        let lost = &self.ids[..(hosts * NODES_PER_HOST) as usize];
        self.shared.lost.get_or_init(|| (lost.iter().copied().collect(), RealClock.boot()));
        self.tasks[..lost.len()].iter().for_each(JoinHandle::abort);
        lost
    }
}
