//! Delays the Admin service's reply to a committed command until its change is in force on the nodes
//! (docs/internals/leases.md).

use crate::controller::ConfigChange;
use crate::host::GroupMember;
use crate::state::{ClusterRequest, Done, Operation, Outcome, is_applied_by_nodes};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::topology::{Row, ShardRow, Topology};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::Status;

/// The longest wait for a primary. It outlasts a grant of 5 s and a fence, and ends before the 10 s for which
/// the CLI and the nodes wait for a reply.
const PROPOSAL_WAIT: Duration = Duration::from_millis(7500);
/// The same for a query of an outcome. It outlasts the default grant and a fence, and ends before the
/// shortest timeout of a call.
const OUTCOME_WAIT: Duration = Duration::from_secs(2);

/// What must be in force before the reply is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Awaited {
    Nothing,
    /// The ACL users, on every node that does not refuse all client commands.
    Users,
    Config(ConfigChange),
}

impl Awaited {
    /// Returns what the reply to `operation` waits for. `before` is the cluster state before the proposal.
    pub(super) fn of(operation: &Operation, before: &Topology) -> Self {
        if let Operation::Asked { node, ask: ClusterRequest::Reset }
        | Operation::Asked { ask: ClusterRequest::Forget { node }, .. } = operation
        {
            return Self::Config(ConfigChange::Shards(shards_left_by(before, *node)));
        }
        if let Operation::SetSetting { name, .. } = operation {
            return match WriteSafety::shard_of(name) {
                Some(shard) => Self::Config(ConfigChange::Shards([shard].into())),
                None if is_applied_by_nodes(name) => Self::Config(ConfigChange::Setting),
                None => Self::Nothing,
            };
        }
        if matches!(operation, Operation::Libraries(_) | Operation::SearchIndex(_)) {
            return Self::Config(ConfigChange::Definitions);
        }
        // No other change of the pairing waits: a switchover or a disaster must not wait for a silent node.
        if let Operation::Pairing(request) = operation
            && !request.mirrored_rows().is_empty()
        {
            let has_users = request.mirrored_rows().iter().any(|row| matches!(row, Row::User(_)));
            return if has_users { Self::Users } else { Self::Config(ConfigChange::Definitions) };
        }
        if matches!(operation, Operation::Users(_)) { Self::Users } else { Self::Nothing }
    }

    /// Waits for the nodes, and returns the outcome to reply with: `outcome`, or an error if the change may
    /// not be in force everywhere.
    pub(super) async fn wait(&self, member: &GroupMember, outcome: Outcome) -> Result<Outcome, Status> {
        let Outcome::Done { version, .. } = outcome else { return Ok(outcome) };
        let applied = match self {
            Self::Nothing => Ok(()),
            Self::Users => member.controller.until_users_apply(version).await?,
            Self::Config(change) => member.controller.until_in_force(change, version, PROPOSAL_WAIT).await?,
        };
        Ok(applied.map_or_else(Outcome::Rejected, |()| outcome))
    }
}

/// Returns the answer to a query of the remembered `outcome`. That of a setting is an error while the setting
/// may not be in force. The outcomes of other commands do not show what they have changed.
pub(super) async fn remembered(member: &GroupMember, outcome: Outcome) -> Result<Outcome, Status> {
    let Outcome::Done { version, done: Done::SettingStored { .. } } = outcome else { return Ok(outcome) };
    let all = ConfigChange::Shards(member.raft.state().topology().shards.keys().copied().collect());
    let applied = member.controller.until_in_force(&all, version, OUTCOME_WAIT).await?;
    Ok(applied.map_or_else(Outcome::Rejected, |()| outcome))
}

/// Returns the shards whose primaries must learn that `node` is removed. After the removal, the witness lists
/// show which of them may not know, because only a primary that reaches the meta group changes its list.
fn shards_left_by(topology: &Topology, node: NodeId) -> BTreeSet<ShardId> {
    let lists_node =
        |shard: &&ShardRow| shard.witness_set.listed().iter().any(|witness| witness.node == node);
    match topology.nodes.get(&node).and_then(|row| row.shard) {
        Some(shard) => [shard].into(),
        None => topology.shards.values().filter(lists_node).map(|shard| shard.id).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{PRIMARY, REPLICA, SHARD, Scene, nth_incarnation};
    use capstan_proto::witness::{Witness, WitnessStatus};

    #[test]
    fn a_setting_waits_for_the_nodes_that_act_on_it() {
        let awaited = |name: &str| {
            Awaited::of(
                &Operation::SetSetting { name: name.into(), value: String::new() },
                &Topology::default(),
            )
        };
        assert_eq!(awaited("Write-Safety"), Awaited::Config(ConfigChange::Setting));
        let own = Awaited::Config(ConfigChange::Shards([SHARD].into()));
        assert_eq!(awaited(&WriteSafety::setting_of(SHARD)), own);
        for name in ["restart-wait", "unfinished-create", "strict-reads"] {
            assert_eq!(awaited(name), Awaited::Nothing, "{name}");
        }
    }

    #[test]
    fn a_repeated_removal_waits_for_the_shard_that_still_lists_the_node_as_a_witness() {
        let mut scene = Scene::new(&[REPLICA]);
        let forget = Operation::Asked { node: PRIMARY, ask: ClusterRequest::Forget { node: REPLICA } };
        let own = Awaited::Config(ConfigChange::Shards([SHARD].into()));
        assert_eq!(Awaited::of(&forget, &scene.topology), own);
        scene.node(REPLICA).shard = None;
        assert!(shards_left_by(&scene.topology, REPLICA).is_empty());
        let witness =
            Witness { node: REPLICA, incarnation: nth_incarnation(1), status: WitnessStatus::Running };
        scene.shard().witness_set.witnesses = Some(vec![witness]);
        assert_eq!(Awaited::of(&forget, &scene.topology), own);
    }
}
