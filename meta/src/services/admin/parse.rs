//! Converts the requests of the Admin service to the meta server's own types, and rejects invalid ones.

use crate::controller::{FailoverKind, ManualFailover};
use crate::members::Change;
use crate::state::{Draining, JoinRole, LayoutChange, MigrationOutcome, Operation, read_asked};
use capstan_proto::ids::{AttemptId, NodeId, RequestId, ShardId};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::slot::SlotRange;
use tonic::Status;

pub(super) fn invalid_argument(why: impl std::fmt::Display) -> Status {
    Status::invalid_argument(why.to_string())
}

pub(super) fn request_id(bytes: &[u8]) -> Result<RequestId, Status> {
    RequestId::from_slice(bytes).map_err(invalid_argument)
}

/// Converts an admin command to a Raft log command. Fails for those that the meta leader decides.
pub(super) fn operation(verb: v1::Verb, who: &str) -> Result<Operation, Status> {
    let verb =
        verb.verb.ok_or_else(|| invalid_argument("this version does not know the requested operation"))?;
    Ok(match verb {
        v1::verb::Verb::Join(join) => join_operation(join)?,
        v1::verb::Verb::AddSlots(add) => {
            let ranges: Result<Vec<SlotRange>, BadMessage> =
                add.runs.into_iter().map(TryInto::try_into).collect();
            let shard = ShardId::from_slice(&add.shard).map_err(invalid_argument)?;
            Operation::AddSlots { shard, ranges: ranges.map_err(invalid_argument)? }
        }
        v1::verb::Verb::Replicate(replicate) => Operation::Replicate {
            node: NodeId::from_slice(&replicate.node).map_err(invalid_argument)?,
            shard: ShardId::from_slice(&replicate.shard).map_err(invalid_argument)?,
        },
        v1::verb::Verb::SetSetting(setting) => {
            Operation::SetSetting { name: setting.name, value: setting.value }
        }
        v1::verb::Verb::Want(change) => {
            Operation::Want(capstan_proto::wanted::read_change(change).map_err(invalid_argument)?)
        }
        v1::verb::Verb::Drain(drain) => Operation::Drain {
            node: NodeId::from_slice(&drain.node).map_err(invalid_argument)?,
            what: if drain.end { Draining::Ends } else { Draining::Begins },
        },
        v1::verb::Verb::Evict(evict) => Operation::Evict {
            node: NodeId::from_slice(&evict.node).map_err(invalid_argument)?,
            incarnation: evict.incarnation.unwrap_or_default().try_into().map_err(invalid_argument)?,
            why: format!("requested by {who}"),
        },
        v1::verb::Verb::EndAttempt(end) => Operation::EndAttempt {
            shard: ShardId::from_slice(&end.shard).map_err(invalid_argument)?,
            attempt: AttemptId(end.attempt),
            why: format!("requested by {who}"),
        },
        v1::verb::Verb::Asked(asked) => {
            let (node, ask) = read_asked(asked).map_err(invalid_argument)?;
            Operation::Asked { node, ask }
        }
        v1::verb::Verb::Layout(layout) => {
            Operation::Layout(LayoutChange::Declare(layout.try_into().map_err(invalid_argument)?))
        }
        v1::verb::Verb::BeginMigration(what) => Operation::BeginMigration {
            request: what.try_into().map_err(invalid_argument)?,
            why: format!("requested by {who}"),
        },
        v1::verb::Verb::CancelMigration(id) => Operation::EndMigration {
            migration: id.try_into().map_err(invalid_argument)?,
            end: MigrationOutcome::Aborted { why: format!("requested by {who}") },
        },
        v1::verb::Verb::Access(change) => Operation::Access(change.try_into().map_err(invalid_argument)?),
        v1::verb::Verb::Libraries(change) => {
            Operation::Libraries(change.try_into().map_err(invalid_argument)?)
        }
        v1::verb::Verb::SearchIndex(change) => {
            Operation::SearchIndex(change.try_into().map_err(invalid_argument)?)
        }
        v1::verb::Verb::Users(change) => Operation::Users(change.try_into().map_err(invalid_argument)?),
        v1::verb::Verb::Autopilot(change) => {
            Operation::Autopilot(change.try_into().map_err(invalid_argument)?)
        }
        v1::verb::Verb::Pairing(change) => {
            Operation::Pairing(Box::new(change.try_into().map_err(invalid_argument)?))
        }
        v1::verb::Verb::Failover(_)
        | v1::verb::Verb::Lost(_)
        | v1::verb::Verb::Stopped(_)
        | v1::verb::Verb::Restore(_) => {
            return Err(invalid_argument("only the meta leader can decide this request"));
        }
    })
}

fn join_operation(join: v1::JoinVerb) -> Result<Operation, Status> {
    let node = NodeId::from_slice(&join.node).map_err(invalid_argument)?;
    let role = match join.shard {
        Some(shard) => JoinRole::Replica { shard: ShardId::from_slice(&shard).map_err(invalid_argument)? },
        None => {
            JoinRole::Primary { new_shard: ShardId::from_slice(&join.new_shard).map_err(invalid_argument)? }
        }
    };
    Ok(Operation::Join { node, role })
}

pub(super) fn parse_failover(failover: &v1::FailoverVerb, who: &str) -> Result<ManualFailover, Status> {
    let kind = match failover.kind {
        0 => FailoverKind::Planned,
        1 => FailoverKind::Forced,
        other => {
            return Err(invalid_argument(format!(
                "a kind of failover that this version does not know: {other}"
            )));
        }
    };
    Ok(ManualFailover {
        shard: ShardId::from_slice(&failover.shard).map_err(invalid_argument)?,
        candidate: failover
            .candidate
            .as_deref()
            .map(NodeId::from_slice)
            .transpose()
            .map_err(invalid_argument)?,
        kind,
        who: who.to_owned(),
    })
}

pub(super) fn change(change: Option<v1::change_members_request::Change>) -> Result<Change, Status> {
    use v1::change_members_request::Change as Wire;
    let numbered = |id: u64| (id != 0).then_some(id);
    Ok(
        match change
            .ok_or_else(|| invalid_argument("a change of the members that this version does not know"))?
        {
            Wire::Add(fresh) => Change::Add { id: numbered(fresh.id), address: fresh.address },
            Wire::Remove(id) => Change::Remove { id },
            Wire::Replace(replace) => {
                let fresh =
                    replace.fresh.ok_or_else(|| invalid_argument("a replacement without the new server"))?;
                Change::Replace { old: replace.old, id: numbered(fresh.id), address: fresh.address }
            }
            Wire::Moved(moved) => Change::Move { id: moved.id, address: moved.address },
            Wire::Lead(id) => Change::Lead { id: numbered(id) },
        },
    )
}
