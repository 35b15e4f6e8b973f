//! Autopilot's planner: compares the cluster with its wanted shape, and returns the steps that are safe now.
//!
//! Replacing a host or changing the number of shards takes several commands in the right order, and their
//! sender must not lose data when it is wrong or is interrupted. So each step is safe by itself, whichever of
//! the others is taken. No step declares a server lost or stopped: whatever needs that is reported as an
//! [`Obstacle`]. The planner does no I/O, and works from the cluster state and the leader's [`Facts`] alone,
//! so a new leader continues where the previous one stopped.
//!
//! * `servers` replaces, adds and removes meta servers, and `voters` spreads them.
//! * `copies` gives each shard its replicas, from the nodes in `spares`, and `surplus` drops the others.
//! * `repairs` improves the placement of the copies, which `cost` rates, also by `trades` between shards.
//! * `shards` creates and removes shards, and `slots` moves their slots, as many as `quotas` says.
//! * `primaries` evens out the primaries over the hosts.
//! * [`preview`] runs the planner ahead.
//!
//! No list of steps is stored, because any failure on the way would outdate it. The price is that frequent
//! elections restart the timers, and delay every replacement. An empty server with an old name is no proof
//! that the old one has stopped, since that may only be partitioned. Slots are not rebalanced all the time,
//! which would undo an operator's weights and moves. Changes by hand are never refused, because an operator
//! needs them most when autopilot is wrong.
//!
//! A Kubernetes operator in its place would serve one platform, and decide from an older view than the
//! leader's, outside the Raft log.
//!
//! Revisit the single shape if shards need different numbers of replicas.

mod copies;
mod cost;
mod facts;
pub mod preview;
mod primaries;
mod quotas;
mod repairs;
mod round;
mod servers;
mod shards;
mod slots;
mod spares;
mod surplus;
#[cfg(test)]
mod tests;
mod trades;
mod voters;

pub use facts::{Facts, NodeFacts, ServerFacts, SpareServer};

use crate::state::Action;
use capstan_proto::ids::NodeId;
use capstan_proto::topology::Topology;
use round::Round;

/// One step towards the wanted shape.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub task: Task,
    /// A description of the step, which is the same for every retry.
    pub what: String,
    pub why: String,
}

/// What a step changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    Cluster(Action),
    /// Makes the meta server at `address` a voter, in place of the member `old` if that is given.
    AddServer {
        address: String,
        old: Option<u64>,
    },
    RemoveServer {
        id: u64,
    },
    /// Ends the consent that `capstan autopilot exchange` has given.
    EndConsent,
}

/// A problem that autopilot leaves to an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    pub what: String,
    pub remedy: String,
}

/// The result of one planning round.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The steps that are possible now, the most urgent first.
    pub steps: Vec<Step>,
    /// What autopilot waits for, and expects to happen without an operator.
    pub waits: Vec<String>,
    pub obstacles: Vec<Obstacle>,
    /// Whether the cluster has the wanted shape. Steps, waits and obstacles that only concern its placement may
    /// remain.
    pub has_shape: bool,
    /// The running nodes that the wanted shape does not need, and that may therefore stop.
    pub unused: Vec<NodeId>,
}

/// Plans the next steps towards the shape in `topology`, whether or not autopilot is on.
#[must_use]
pub fn plan(topology: &Topology, facts: &Facts) -> Plan {
    let mut round = Round::new(topology, facts);
    if round.must_wait_for_cluster() {
        return round.plan;
    }
    servers::plan(&mut round);
    copies::plan(&mut round);
    if round.is_restoring() {
        round.wait("a restore has not finished, so shards are only healed".to_owned());
    } else {
        reshape_and_improve(&mut round);
    }
    spares::forget_gone(&mut round);
    round.plan.unused = spares::unused(&round);
    round.plan
}

fn reshape_and_improve(round: &mut Round<'_>) {
    let is_growing = shards::create(round);
    shards::remove(round);
    slots::plan(round, is_growing);
    repairs::use_or_release_held(round);
    let Plan { steps, waits, obstacles, .. } = &round.plan;
    round.plan.has_shape = steps.is_empty() && waits.is_empty() && obstacles.is_empty();
    repairs::plan(round);
    if round.is_finished() {
        servers::improve_placement(round);
    }
    if round.is_finished() {
        primaries::even_out(round);
    }
}
