//! The Nodes service: registers incarnations of data nodes, and passes their heartbeats to the lease table.
//!
//! It decides whether a registration must wait (rule `death-needs-proof`). A registration goes straight to
//! the state machine, which validates it again, if it is the node's first, if the predecessor is known to be
//! dead or has recorded its own end, or if it holds the lock on the predecessor's data directory. Any other
//! registration waits until the lease table shows that the old incarnation's lease has expired, and any
//! witnesses have confirmed that.

use super::{lacked_version, propose_status, read_status};
use crate::controller::FenceResult;
use crate::controller::streams::HeartbeatReplies;
use crate::group_fencing;
use crate::host::{GroupMember, Host};
use crate::planner::witnesses::{FenceReason, Restart, WaitingProcess};
use crate::raft::MetaRaft;
use crate::state::{Command, Done, LeaseOver, Operation, Outcome, Register, Rejection};
use capstan_proto::ids::{GroupId, Incarnation, LeaderId, NodeId, RequestId, SpawnToken, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rule;
use capstan_proto::topology::{NodeRow, Predecessor};
use capstan_proto::witness::WitnessStatus;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};

/// How long a node should wait before retrying after a temporary rejection.
const RETRY_DELAY: Duration = Duration::from_millis(250);

pub(crate) struct NodesService(pub(crate) Arc<Host>);

/// A parsed and validated registration request.
struct ParsedRegistration {
    register: Register,
    reads: Level,
    group: Option<GroupId>,
    adopted: bool,
    seen: Option<v1::StateId>,
}

fn read(request: v1::RegisterRequest) -> Result<ParsedRegistration, Status> {
    let bad = |why: &dyn std::fmt::Display| Status::invalid_argument(format!("registration: {why}"));
    let missing = |what: &str| bad(&format!("without {what}"));
    let group = match request.group.is_empty() {
        true => None,
        false => Some(GroupId::from_slice(&request.group).map_err(|why| bad(&why))?),
    };
    let reads = Level::announced(request.level);
    let register = Register {
        node: NodeId::from_slice(&request.node).map_err(|why| bad(&why))?,
        token: SpawnToken::from_slice(&request.token).map_err(|why| bad(&why))?,
        last: request.last.map(Incarnation::try_from).transpose().map_err(|why| bad(&why))?,
        place: request.place.ok_or_else(|| missing("place"))?.try_into().map_err(|why| bad(&why))?,
        addresses: request
            .addresses
            .ok_or_else(|| missing("addresses"))?
            .try_into()
            .map_err(|why| bad(&why))?,
        software: request.software,
        lease_over: None,
        predecessor: Predecessor::from_wire(request.predecessor),
    };
    Ok(ParsedRegistration { register, reads, group, adopted: request.adopted, seen: request.seen })
}

/// Returns the node's current row if the registration must wait for the current incarnation's lease to
/// expire. Waiting stops the renewal of that lease. So a registration that does not name the current
/// incarnation as its predecessor, and will be rejected anyway, returns `None`.
fn to_wait_for<'a>(
    register: &Register,
    present: Option<&'a NodeRow>,
    version: Version,
) -> Option<&'a NodeRow> {
    let present = present.filter(|row| register.follows(row, version) && !row.dead)?;
    (register.status_of(present) != WitnessStatus::Exited).then_some(present)
}

/// Tries to fence the incarnation in `present`, which `register` is to replace without proof of its end.
fn fence_predecessor(member: &GroupMember, register: &Register, present: &NodeRow) -> FenceResult {
    let (node, restart) = (register.node, Restart::of(register.status_of(present)));
    let process = WaitingProcess { node, addresses: register.addresses.clone(), restart };
    member.controller.note_successor(present.incarnation, process);
    let reason = if restart == Restart::Rebooted { FenceReason::Reboot } else { FenceReason::Replacement };
    member.controller.try_fence(node, present.incarnation, reason)
}

fn wait(raft: &MetaRaft, at_least: Duration, why: String) -> v1::RegisterReply {
    let wait_ms = u64::try_from(at_least.as_millis()).unwrap_or(u64::MAX).max(1);
    v1::RegisterReply {
        group: raft.state().group().map(|group| group.0.to_vec().into()).unwrap_or_default(),
        wait_ms,
        wait_why: why,
        ..v1::RegisterReply::default()
    }
}

impl NodesService {
    async fn register_here(
        &self,
        member: &GroupMember,
        asked: ParsedRegistration,
    ) -> Result<v1::RegisterReply, Status> {
        let ParsedRegistration { mut register, reads, group, adopted, seen } = asked;
        let raft = &member.raft;
        raft.read_index().await.map_err(read_status)?;
        let state = raft.state();
        // A node of another meta group that this group may still adopt gets a retryable error here. A final
        // rejection would make the node exit, and it could then not be adopted.
        if state.is_fresh() || adopted || state.topology().nodes.contains_key(&register.node) {
            let obeys = group.map(|group| v1::Obeyed { group: group.0.to_vec().into(), adopted, seen: None });
            group_fencing::check_group(&state, obeys.as_ref(), self.0.env.rules)
                .map_err(Status::unavailable)?;
        }
        if let (Some(theirs), Some(ours)) = (group, state.group().filter(|ours| group != Some(*ours))) {
            return Err(Status::failed_precondition(format!(
                "this node belongs to meta group {theirs}, this is group {ours}: give it the right --meta, or an empty --dir"
            )));
        }
        if let Some(seen) = lacked_version(raft, seen).await? {
            let why = member.controller.note_node_ahead(register.node, &register.addresses, seen);
            return Ok(wait(raft, RETRY_DELAY, why));
        }
        if let Some(why) = state.topology().level.refuses(reads) {
            return Err(Status::failed_precondition(why));
        }
        if register.addresses.is_plain && state.topology().level < Level::PLAIN_GROUPS {
            let why = "a plain node needs feature level 8: if this lasts, upgrade the servers that `capstan status` names";
            return Ok(wait(raft, RETRY_DELAY, why.to_owned()));
        }
        register.limit_to(state.topology().level);
        let present = state.topology().nodes.get(&register.node);
        let mut waited_for: Option<(Incarnation, LeaderId)> = None;
        let waits = self.0.env.rules.on(Rule::DeathNeedsProof);
        if let Some(present) = to_wait_for(&register, present, state.version()).filter(|_| waits) {
            let incarnation = present.incarnation;
            match fence_predecessor(member, &register, present) {
                FenceResult::NoWitness { why } => return Ok(wait(raft, RETRY_DELAY, why)),
                FenceResult::Wait { at_least, why } => return Ok(wait(raft, at_least, why)),
                FenceResult::Fenced { leader, evidence } => {
                    register.lease_over = Some(LeaseOver { incarnation, evidence });
                    waited_for = Some((incarnation, leader));
                }
            }
        }
        drop(state);
        let node = register.node;
        let mut request = [0; 16];
        self.0.env.random.fill(&mut request);
        let command = Command {
            request: RequestId(request),
            author: format!("node {node}"),
            at: self.0.env.clock.wall(),
            leader: waited_for.map(|(_, leader)| leader),
            operation: Operation::Register(register),
        };
        let answer = match waited_for {
            Some((incarnation, leader)) => {
                member.controller.propose_fenced(node, incarnation, leader, command).await
            }
            None => raft.propose(command).await,
        };
        reply(raft, node, answer.map_err(|error| propose_status(&error))?)
    }
}

impl NodesService {
    /// Records a supervisor's report that its worker has exited (rule `death-needs-proof`).
    async fn dead_here(
        &self,
        member: &GroupMember,
        node: NodeId,
        token: SpawnToken,
        exit: Option<v1::Exit>,
    ) -> Result<v1::DeadReply, Status> {
        let mut request = [0; 16];
        self.0.env.random.fill(&mut request);
        let command = Command {
            request: RequestId(request),
            author: format!("supervisor of node {node}"),
            at: self.0.env.clock.wall(),
            leader: None,
            operation: match exit.filter(|_| member.raft.level() >= Level::EXIT_STATUS) {
                Some(exit) => Operation::Exited { node, token, exit },
                None => Operation::Dead { node, token },
            },
        };
        let raft = &member.raft;
        let outcome = raft.propose(command).await.map_err(|error| propose_status(&error))?;
        let version = Some((&raft.state().version()).into());
        match outcome {
            Outcome::Done { .. } => Ok(v1::DeadReply { known: true, why: String::new(), version }),
            // The node is unknown or has a different incarnation, so there is nothing to mark as dead.
            Outcome::Rejected(why) => Ok(v1::DeadReply { known: false, why: why.to_string(), version }),
        }
    }
}

fn reply(raft: &MetaRaft, node: NodeId, outcome: Outcome) -> Result<v1::RegisterReply, Status> {
    let state = raft.state();
    let group = state.group().map(|group| group.0.to_vec().into()).unwrap_or_default();
    match outcome {
        Outcome::Done { version, done: Done::Registered { incarnation } } => Ok(v1::RegisterReply {
            incarnation: Some((&incarnation).into()),
            group,
            version: Some((&version).into()),
            knows_plain: true,
            has_users: state.topology().users.stage() != capstan_proto::users::Stage::Unused,
            ..v1::RegisterReply::default()
        }),
        Outcome::Done { .. } => Err(Status::internal("a registration had the outcome of another command")),
        Outcome::Rejected(why @ (Rejection::MustWait { .. } | Rejection::ForeignLeader { .. })) => {
            Ok(wait(raft, RETRY_DELAY, why.to_string()))
        }
        Outcome::Rejected(why) => Ok(v1::RegisterReply {
            group,
            rejected_code: why.code().to_owned(),
            rejected_why: why.to_string(),
            current: state.topology().nodes.get(&node).map(|row| (&row.incarnation).into()),
            current_ended: state.topology().nodes.get(&node).is_some_and(|row| row.dead),
            ..v1::RegisterReply::default()
        }),
    }
}

#[tonic::async_trait]
impl v1::nodes_server::Nodes for NodesService {
    type HeartbeatStream = HeartbeatReplies;

    async fn register(
        &self,
        request: Request<v1::RegisterRequest>,
    ) -> Result<Response<v1::RegisterReply>, Status> {
        let _ = self.0.callers.note(&request);
        let asked = read(request.into_inner())?;
        self.register_here(self.0.in_group()?, asked).await.map(Response::new)
    }

    async fn dead(&self, request: Request<v1::DeadRequest>) -> Result<Response<v1::DeadReply>, Status> {
        let request = request.into_inner();
        let bad = |why: &dyn std::fmt::Display| Status::invalid_argument(format!("death: {why}"));
        let node = NodeId::from_slice(&request.node).map_err(|why| bad(&why))?;
        let token = SpawnToken::from_slice(&request.token).map_err(|why| bad(&why))?;
        self.dead_here(self.0.in_group()?, node, token, request.exit).await.map(Response::new)
    }

    async fn report_usage(
        &self,
        request: Request<v1::NodeUsage>,
    ) -> Result<Response<v1::UsageReceipt>, Status> {
        let (state, now) = (self.0.in_group()?.raft.state(), self.0.env.clock.boot());
        let receipt = self.0.usage.record(request.into_inner(), state.topology(), now);
        receipt.map(Response::new).map_err(|why| Status::invalid_argument(format!("usage report: {why}")))
    }

    async fn heartbeat(
        &self,
        request: Request<Streaming<v1::HeartbeatRequest>>,
    ) -> Result<Response<HeartbeatReplies>, Status> {
        let note_message = self.0.callers.note(&request);
        let heartbeats = Box::pin(tokio_stream::StreamExt::map(request.into_inner(), move |heartbeat| {
            note_message();
            heartbeat
        }));
        self.0.in_group()?.controller.heartbeat(heartbeats).map(Response::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::topology::{Addresses, ProcessPlace};

    #[test]
    fn invalid_registration_does_not_stop_the_current_lease() {
        let incarnation = |counter| Incarnation { counter, token: SpawnToken([counter as u8; 16]) };
        let (node, addresses, software) = (NodeId([1; 20]), Addresses::default(), String::new());
        let present = NodeRow {
            id: node,
            incarnation: incarnation(2),
            // On another host, so that only the expiry of its lease can prove that it has stopped.
            place: ProcessPlace { machine: "far away".to_owned(), ..ProcessPlace::default() },
            addresses: addresses.clone(),
            shard: None,
            dead: false,
            whole: true,
            software: software.clone(),
            holding: Default::default(),
            reach: Default::default(),
        };
        let (token, place) = (SpawnToken([9; 16]), ProcessPlace::default());
        let mut register = Register {
            node,
            token,
            last: Some(incarnation(2)),
            place,
            addresses,
            software,
            lease_over: None,
            predecessor: Predecessor::Unknown,
        };
        assert_eq!(to_wait_for(&register, Some(&present), Version::default()), Some(&present));
        for last in [None, Some(incarnation(1)), Some(incarnation(3))] {
            register.last = last;
            assert_eq!(to_wait_for(&register, Some(&present), Version::default()), None, "{last:?}");
        }
    }
}
