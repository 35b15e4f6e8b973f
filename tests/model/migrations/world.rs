//! The model's state.

use super::committed::{Committed, Id, SHARDS, incarnation, node, slot};
use capstan_meta::planner::LastHeartbeat;
use capstan_meta::planner::migrations::ImportReport;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardEpoch};
use capstan_proto::migration::{Migration, MigrationId};
use capstan_proto::rules::Rules;
use capstan_proto::topology::{Addresses, ShardRow, Topology};

#[derive(Debug, Clone)]
pub(super) struct Bounds {
    pub(super) writes: u8,
    pub(super) migrations: u8,
    pub(super) deaths: u8,
    pub(super) meta: Rules,
    pub(super) nodes: Rules,
}

/// A target's copy of the slot: its migration, and the epoch of the source it was copied from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Import {
    pub(super) id: MigrationId,
    pub(super) source: ShardEpoch,
    /// Whether the copy is complete, on both the target and its replica.
    pub(super) complete: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub(super) node: NodeId,
    pub(super) runs: bool,
    /// The committed state that the process acts on.
    pub(super) knows: Id,
    /// Number of writes in the process's copy of the slot.
    pub(super) writes: u8,
    /// The migration for which the process has stopped serving the slot.
    pub(super) stopped_for: Option<MigrationId>,
    pub(super) import: Option<Import>,
}

/// A proposed completion of a migration: its id, and the epochs under which it was decided.
pub(super) type Proposed = (MigrationId, ShardEpoch, Option<ShardEpoch>);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) state: Id,
    pub(super) processes: Vec<Process>,
    pub(super) proposed: Option<Proposed>,
    pub(super) acknowledged: u8,
    pub(super) migrations: u8,
    pub(super) deaths: u8,
}

impl World {
    pub(super) fn start(committed: &Committed) -> Self {
        let state = committed.first();
        let process =
            |node| Process { node, runs: true, knows: state, writes: 0, stopped_for: None, import: None };
        let processes = [node(0, 0), node(0, 1), node(1, 0), node(1, 1)].map(process).to_vec();
        Self { state, processes, proposed: None, acknowledged: 0, migrations: 0, deaths: 0 }
    }

    /// Who executes commands on the slot at this instant.
    pub(super) fn servers<'a>(&'a self, committed: &'a Committed) -> impl Iterator<Item = &'a Process> {
        self.processes.iter().filter(|process| process.serves(committed))
    }

    pub(super) fn index(&self, node: NodeId) -> Option<usize> {
        self.processes.iter().position(|process| process.node == node)
    }
}

/// The shard that a node leads.
pub(super) fn led(topology: &Topology, node: NodeId) -> Option<&ShardRow> {
    topology.led_by(node)
}

/// The one migration that can be under way.
pub(super) fn under_way(topology: &Topology) -> Option<&Migration> {
    topology.migrations.values().next()
}

impl Process {
    pub(super) fn serves(&self, committed: &Committed) -> bool {
        let state = committed.state(self.knows);
        let leads = led(state.topology(), self.node).map(|shard| shard.id);
        self.runs && self.stopped_for.is_none() && leads.is_some() && state.topology().owner(slot()) == leads
    }

    /// Its next heartbeat.
    pub(super) fn says(&self, committed: &Committed) -> LastHeartbeat {
        let state = committed.state(self.knows);
        let claim = led(state.topology(), self.node).map(|shard| (shard.id, shard.epoch));
        let at = Position { epoch: ShardEpoch(1), batch: BatchNumber(1) };
        let taken = |import: Import| ImportReport {
            id: import.id,
            source: import.source,
            complete_at: import.complete.then_some(at),
        };
        LastHeartbeat {
            addresses: Addresses { port: 7000, ..Addresses::default() },
            claim,
            position: Some(at),
            stopped_serving: self.stopped_for.map(|id| (id, 0)).into_iter().collect(),
            imports: self.import.map(taken).into_iter().collect(),
            ..LastHeartbeat::empty(incarnation(self.node), BootInstant(0))
        }
    }

    /// It goes by this state from now on: what it had stopped for is over only if the state says so (rule
    /// `commit-ends-attempt`), and what a predecessor had copied is copied anew.
    pub(super) fn learn(&mut self, committed: &Committed, state: Id) {
        let (before, now) = (committed.state(self.knows), committed.state(state));
        let (before, topology) = (before.topology(), now.topology());
        let gone = |id: MigrationId| !topology.migrations.contains_key(&id);
        self.stopped_for = self.stopped_for.filter(|id| !gone(*id));
        let epoch = |topology: &Topology| led(topology, self.node).map(|shard| shard.epoch);
        let ours = topology.owner(slot()) == Some(SHARDS[1]);
        if !ours && (epoch(before) != epoch(topology) || self.import.is_some_and(|import| gone(import.id))) {
            self.import = None;
            if self.node.0[0] >= node(1, 0).0[0] {
                self.writes = 0;
            }
        }
        self.knows = state;
    }
}
