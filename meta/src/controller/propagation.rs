//! Waits until a committed change of the configuration is in force: every primary with slots has it, or
//! cannot serve without it (docs/internals/leases.md). `old_config.rs` judges each primary.
//!
//! The other members get a short time to apply the change, so that a client finds it on any node.

use super::Controller;
use super::leader_state::LeaderState;
use super::old_config::OldLease;
use crate::state::witnesses::served_by;
use crate::state::{Operation, Rejection, State, WitnessChange, WitnessStep};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{LeaderId, NodeId, ShardId, Version};
use capstan_proto::timing::counted_by_leader;
use capstan_proto::topology::{NodeRow, ShardRow, Topology};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::Status;

/// The initial delay between polls. It doubles up to [`PAUSE_MAX`].
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(1);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long a change of the function libraries or search indexes waits for a member that is not marked as
/// failed.
const DEFINITIONS_MEMBER_WAIT: Duration = Duration::from_secs(5);
/// The same for a setting, which matters little on a node that serves no slots.
const SETTING_MEMBER_WAIT: Duration = Duration::from_secs(1);

/// What a committed command has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConfigChange {
    /// A cluster-wide setting that nodes act on.
    Setting,
    /// The function libraries or the search indexes.
    Definitions,
    /// The `write-safety` override or the replicas of these shards.
    Shards(BTreeSet<ShardId>),
}

impl ConfigChange {
    fn concerns(&self, shard: ShardId) -> bool {
        match self {
            Self::Setting | Self::Definitions => true,
            Self::Shards(shards) => shards.contains(&shard),
        }
    }

    const fn member_wait(&self) -> Duration {
        match self {
            Self::Definitions => DEFINITIONS_MEMBER_WAIT,
            Self::Setting => SETTING_MEMBER_WAIT,
            Self::Shards(_) => Duration::ZERO,
        }
    }
}

/// The wait for one change.
struct Wait<'a> {
    change: &'a ConfigChange,
    /// The version of the cluster state after the command.
    version: Version,
    /// A time after the commit.
    began: BootInstant,
    /// The concerned shards that have slots. Any other shard learns of the change before it gets a slot.
    shards: BTreeSet<ShardId>,
}

impl Wait<'_> {
    /// Returns whether `node` has reported the configuration of its shard. A repeated command changes
    /// nothing, and so waits for the version of the first one.
    fn has_change(&self, leader: &LeaderState, state: &State, node: &NodeRow) -> bool {
        let needed = node.shard.map_or(self.version, |shard| state.config_version(shard).min(self.version));
        leader.in_force_on(node.id, node.incarnation) >= needed
    }

    /// Returns the shards whose primaries may serve without the change, and what allows that.
    fn old_leases<'s>(
        &self,
        leader: &LeaderState,
        state: &'s State,
        ttl_max: Duration,
        now: BootInstant,
    ) -> Vec<(&'s ShardRow, OldLease)> {
        let topology = state.topology();
        let old_lease = |id: &ShardId| {
            let primary = topology.nodes.get(&topology.shards.get(id)?.primary)?;
            let shard = served_by(topology, primary)?;
            // `cluster-serve-without-meta no` is in force only when the primary has given up its witnesses.
            let has_unwanted_witnesses = !topology.uses_witnesses() && shard.witness_set.witnesses.is_some();
            if self.has_change(leader, state, primary) && !has_unwanted_witnesses {
                return None;
            }
            let has_old_grant = now.since(self.began) < counted_by_leader(ttl_max)
                && !leader.table.remaining_shard_lease(*id, ttl_max, now).is_zero();
            let lease = if has_old_grant { OldLease::Grant } else { leader.promised_lease(shard, now)? };
            Some((shard, lease))
        };
        self.shards.iter().filter_map(old_lease).collect()
    }

    /// Returns the members that lack the change and are still waited for.
    fn late_members(&self, leader: &LeaderState, state: &State, now: BootInstant) -> BTreeSet<NodeId> {
        if now.since(self.began) >= self.change.member_wait() {
            return BTreeSet::new();
        }
        let live = state.topology().nodes.values().filter(|node| node.shard.is_some() && !node.is_failed());
        live.filter(|node| !self.has_change(leader, state, node)).map(|node| node.id).collect()
    }
}

impl Controller {
    /// Waits until `change`, which this server has applied at `version`, is in force. Returns a rejection if
    /// a primary may still serve without it after `limit`. Fails if this server loses leadership; the client
    /// then retries with the next leader, under the same request id.
    pub(crate) async fn until_in_force(
        &self,
        change: &ConfigChange,
        version: Version,
        limit: Duration,
    ) -> Result<Result<(), Rejection>, Status> {
        let owners = Vec::from_iter(self.raft.state().topology().owned().iter().filter_map(|run| run.owner));
        let shards = owners.into_iter().filter(|shard| change.concerns(*shard)).collect();
        let wait = Wait { change, version, began: self.env.clock.boot(), shards };
        let (mut fenced, mut pause) = (BTreeSet::new(), PAUSE_MIN);
        loop {
            let leader_id = self.raft.leads().ok_or_else(leadership_lost)?;
            let polled = self.with_leader(leader_id, |leader, now| {
                let state = self.raft.state();
                let old = wait.old_leases(leader, &state, self.ttl_max(&state), now);
                let mut awaited = wait.late_members(leader, &state, now);
                awaited.extend(old.iter().map(|(shard, _)| shard.primary));
                if awaited.is_empty() || now.since(wait.began) >= limit {
                    return Poll::Over(verdict(state.topology(), &old));
                }
                let lapsed = old.iter().filter(|(_, lease)| *lease == OldLease::LapsedPromises);
                let fences =
                    lapsed.filter(|(shard, _)| fenced.insert(shard.id)).map(|(shard, _)| fence(shard));
                Poll::Waiting { awaited, fences: fences.collect() }
            });
            match polled.ok_or_else(leadership_lost)? {
                Poll::Over(verdict) => return Ok(verdict),
                Poll::Waiting { awaited, fences } => {
                    self.request_heartbeats(leader_id, &awaited);
                    self.propose_fences(leader_id, fences).await;
                }
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Proposes `fences`, which the planner then confirms. The outcome shows in the cluster state.
    async fn propose_fences(&self, leader_id: LeaderId, fences: Vec<Operation>) {
        if fences.is_empty() {
            return;
        }
        let commands = fences.into_iter().map(|operation| self.command(leader_id, operation)).collect();
        if let Err(error) = self.raft.propose(self.command(leader_id, Operation::Batch(commands))).await {
            tracing::debug!(%error, "cannot fence the silent primaries that lack a change");
        }
    }
}

/// The result of one look at the nodes' reports.
enum Poll {
    Over(Result<(), Rejection>),
    Waiting { awaited: BTreeSet<NodeId>, fences: Vec<Operation> },
}

fn fence(shard: &ShardRow) -> Operation {
    let why = "the primary has no lease, and must not serve again without a change of the configuration";
    Operation::Witnesses(WitnessChange::of(shard, WitnessStep::Fence, why.to_owned()))
}

fn verdict(topology: &Topology, old: &[(&ShardRow, OldLease)]) -> Result<(), Rejection> {
    let Some((shard, lease)) = old.iter().min_by_key(|(shard, _)| shard.number) else { return Ok(()) };
    let lease = match lease {
        OldLease::Grant => "until its grant expires",
        OldLease::Promises | OldLease::LapsedPromises => "on the promises of its witnesses",
    };
    let primary = topology.node_name(shard.primary);
    let place = match old.len() - 1 {
        0 => format!("shard {}", shard.number),
        others => format!("shard {} and {others} more", shard.number),
    };
    Err(not_in_force(
        &place,
        &format!("{primary} has not confirmed it, and may be serving without it {lease}"),
    ))
}

/// Returns the reply to a command whose change is committed, but may not be in force on `place`.
pub(super) fn not_in_force(place: &str, why: &str) -> Rejection {
    let text = format!(
        "the change is committed, but not yet in force on {place}: {why}. Reconnect that node to the meta group or, \
         if the processes of its shard are gone, run `capstan confirm-stopped` for the shard. Then repeat the command to check"
    );
    Rejection::InWords { code: "NOTINFORCE".to_owned(), redis: Some(text.clone()), text }
}

pub(super) fn leadership_lost() -> Status {
    Status::unknown("the meta leader has changed: ask for the outcome again")
}
