//! The Admin service, which handles requests from administrators and their scripts.
//!
//! Each change carries a request id chosen by its sender, and is applied once however often it is sent. A
//! server that is not the leader redirects to the leader. An unknown outcome is reported as
//! [`tonic::Code::Unknown`], and the sender retries with the same request id. Reads that must not be stale
//! are first confirmed by a quorum.

use super::access::{self, Caller};
use super::settled::settled;
use super::{layout, lost, past, propose_status, read_status, restart, users};
use crate::controller::{FailoverCommands, FailoverKind, ManualFailover};
use crate::group_fencing::{self, RestoreWait};
use crate::host::{GroupMember, Host};
use crate::members::{self, Change};
use crate::raft::MetaRaft;
use crate::state::{
    Body, Command, Done, Draining, Event, JoinRole, LayoutChange, MigrationOutcome, Outcome, Rejection,
    Restore, read_asked,
};
use capstan_proto::ids::{AttemptId, LeaderId, NodeId, RequestId, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::{redirect, v1};
use capstan_proto::slot::SlotRange;
use std::sync::Arc;
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

/// The maximum number of history events in one reply.
const EVENTS_MAX: usize = 10_000;

pub(crate) struct AdminService {
    host: Arc<Host>,
    /// Held during a membership change, so that only one runs at a time.
    membership_lock: Mutex<()>,
    /// Held during a query for a past state, so that only one runs at a time.
    past_query_lock: Mutex<()>,
    old_lease_wait: parking_lot::Mutex<RestoreWait>,
}

impl AdminService {
    pub(crate) fn new(host: Arc<Host>) -> Self {
        Self {
            host,
            membership_lock: Mutex::default(),
            past_query_lock: Mutex::default(),
            old_lease_wait: Default::default(),
        }
    }

    /// Prepares the proposal that initializes this meta group from the state of a lost one. It is rejected
    /// with MUSTWAIT while a lease granted by the lost group may still be valid (rule `one-meta-group`).
    fn restore(&self, raft: &MetaRaft, asked: v1::Restoration) -> Result<PreparedProposal, Status> {
        raft.leads().ok_or_else(|| redirect::not_leader(raft.leader_address().as_deref()))?;
        let (env, leases_ms) = (&self.host.env, asked.leases_ms);
        let restore = Restore::try_from(asked).map_err(invalid_argument)?;
        let left =
            self.old_lease_wait.lock().remaining(&restore.last, leases_ms, env.clock.boot(), env.rules);
        if left.is_zero() {
            return Ok(Ok((None, FailoverCommands { first: None, body: Body::Restore(Box::new(restore)) })));
        }
        let text =
            format!("a lease of the lost group may last for {} s more", left.as_millis().div_ceil(1000));
        Ok(Err(Rejection::InWords { code: "MUSTWAIT".to_owned(), text, redis: None }))
    }
}

fn invalid_argument(why: impl std::fmt::Display) -> Status {
    Status::invalid_argument(why.to_string())
}

fn request_id(bytes: &[u8]) -> Result<RequestId, Status> {
    RequestId::from_slice(bytes).map_err(invalid_argument)
}

/// Converts an admin command to a Raft log command. Fails for failover, `lost` and restore.
fn body(verb: v1::Verb, who: &str) -> Result<Body, Status> {
    let verb =
        verb.verb.ok_or_else(|| invalid_argument("this version does not know the requested operation"))?;
    Ok(match verb {
        v1::verb::Verb::Join(join) => {
            let node = NodeId::from_slice(&join.node).map_err(invalid_argument)?;
            let role = match join.shard {
                Some(shard) => {
                    JoinRole::Replica { shard: ShardId::from_slice(&shard).map_err(invalid_argument)? }
                }
                None => JoinRole::Primary {
                    new_shard: ShardId::from_slice(&join.new_shard).map_err(invalid_argument)?,
                },
            };
            Body::Join { node, role }
        }
        v1::verb::Verb::AddSlots(add) => {
            let ranges: Result<Vec<SlotRange>, BadMessage> =
                add.runs.into_iter().map(TryInto::try_into).collect();
            let shard = ShardId::from_slice(&add.shard).map_err(invalid_argument)?;
            Body::AddSlots { shard, ranges: ranges.map_err(invalid_argument)? }
        }
        v1::verb::Verb::Replicate(replicate) => Body::Replicate {
            node: NodeId::from_slice(&replicate.node).map_err(invalid_argument)?,
            shard: ShardId::from_slice(&replicate.shard).map_err(invalid_argument)?,
        },
        v1::verb::Verb::SetSetting(setting) => Body::SetSetting { name: setting.name, value: setting.value },
        v1::verb::Verb::Drain(drain) => Body::Drain {
            node: NodeId::from_slice(&drain.node).map_err(invalid_argument)?,
            what: if drain.end { Draining::Ends } else { Draining::Begins },
        },
        v1::verb::Verb::Evict(evict) => Body::Evict {
            node: NodeId::from_slice(&evict.node).map_err(invalid_argument)?,
            incarnation: evict.incarnation.unwrap_or_default().try_into().map_err(invalid_argument)?,
            why: format!("requested by {who}"),
        },
        v1::verb::Verb::EndAttempt(end) => Body::EndAttempt {
            shard: ShardId::from_slice(&end.shard).map_err(invalid_argument)?,
            attempt: AttemptId(end.attempt),
            why: format!("requested by {who}"),
        },
        v1::verb::Verb::Asked(asked) => {
            let (node, ask) = read_asked(asked).map_err(invalid_argument)?;
            Body::Asked { node, ask }
        }
        v1::verb::Verb::Layout(layout) => {
            Body::Layout(LayoutChange::Declare(layout.try_into().map_err(invalid_argument)?))
        }
        v1::verb::Verb::BeginMigration(what) => Body::BeginMigration {
            request: what.try_into().map_err(invalid_argument)?,
            why: format!("requested by {who}"),
        },
        v1::verb::Verb::CancelMigration(id) => Body::EndMigration {
            migration: id.try_into().map_err(invalid_argument)?,
            end: MigrationOutcome::Aborted { why: format!("requested by {who}") },
        },
        v1::verb::Verb::Access(change) => Body::Access(change.try_into().map_err(invalid_argument)?),
        v1::verb::Verb::Libraries(change) => Body::Libraries(change.try_into().map_err(invalid_argument)?),
        v1::verb::Verb::Users(change) => Body::Users(change.try_into().map_err(invalid_argument)?),
        v1::verb::Verb::Failover(_) | v1::verb::Verb::Lost(_) | v1::verb::Verb::Restore(_) => {
            return Err(invalid_argument("only the meta leader can decide this request"));
        }
    })
}

fn parse_failover(failover: &v1::FailoverVerb, who: &str) -> Result<ManualFailover, Status> {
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

/// The commands to propose for an admin request, or the reason for rejecting it. The leader id is set only
/// for a failover, because a failover is based on what that leader knows (rule `decision-names-leader`).
pub(super) type PreparedProposal = Result<(Option<LeaderId>, FailoverCommands), Rejection>;

/// Validates an admin command and prepares its proposal. A failover depends on the leader's knowledge of the
/// replicas, so the leader first applies everything that is committed.
async fn prepare_proposal(
    seated: &GroupMember,
    verb: v1::Verb,
    who: &str,
) -> Result<PreparedProposal, Status> {
    let Some(v1::verb::Verb::Failover(failover)) = &verb.verb else {
        let body = body(verb, who)?;
        if let Body::SetSetting { name, .. } = &body
            && let Err(rejection) = crate::maintenance::await_level_of(&seated.raft, name).await
        {
            return Ok(Err(rejection));
        }
        if let Body::Access(_) | Body::Libraries(_) | Body::Users(_) = &body
            && let Err(rejection) = crate::maintenance::await_level(&seated.raft, Level::SIXTH).await
        {
            return Ok(Err(rejection));
        }
        if let Body::Layout(LayoutChange::Declare(wanted)) = &body
            && let Err(rejection) = layout::admit(seated, wanted).await
        {
            return Ok(Err(rejection));
        }
        let judged =
            seated.controller.check_leaving(&body).and(seated.controller.check_migration_target(&body).await);
        return Ok(judged.map(|()| (None, FailoverCommands { first: None, body })));
    };
    let wish = parse_failover(failover, who)?;
    seated.controller.wait_for_candidate(&wish).await;
    seated.raft.read_index().await.map_err(read_status)?;
    match seated.controller.failover(&wish) {
        Some(judged) => Ok(judged.map(|(leader, begun)| (Some(leader), begun))),
        None => Err(redirect::not_leader(seated.raft.leader_address().as_deref())),
    }
}

/// Returns the reply to a request that has already been carried out, or `None` if it needs a proposal.
async fn cached_reply(
    seated: &GroupMember,
    verb: &v1::Verb,
    id: &RequestId,
) -> Result<Option<v1::ProposeReply>, Status> {
    let raft = &seated.raft;
    // The log rejects a known request id that comes with a different body. A failover or a declaration of
    // loss is decided afresh on each try, so its body can differ. A retry of one is therefore answered here,
    // from the remembered outcome. Retries of all other commands go through the log.
    let decided_anew = matches!(verb.verb, Some(v1::verb::Verb::Failover(_) | v1::verb::Verb::Lost(_)));
    if let Some(known) = raft.state().outcome_of(id).filter(|_| decided_anew) {
        let ours = raft.leads().ok_or_else(|| redirect::not_leader(raft.leader_address().as_deref()));
        ours?;
        return Ok(Some(reply(known, true, raft.state().version())));
    }
    layout::known(seated, verb).await
}

/// Returns the outcome of the requested command, which is the last one if it was part of a `Body::Batch`.
pub(super) fn own_outcome(raft: &MetaRaft, outcome: Outcome) -> Result<Outcome, Status> {
    match outcome {
        Outcome::Done { done: Done::Batch(mut outcomes), version } => {
            Ok(outcomes.pop().unwrap_or(Outcome::Done { version, done: Done::Updated }))
        }
        // The leader changed and no outcome was stored, so the sender can retry with the next leader.
        Outcome::Rejected(Rejection::ForeignLeader { .. }) => {
            Err(redirect::not_leader(raft.leader_address().as_deref()))
        }
        outcome => Ok(outcome),
    }
}

pub(super) fn reply(outcome: &Outcome, repeated: bool, now: Version) -> v1::ProposeReply {
    let first_release = match outcome {
        Outcome::Done { version, done } => {
            let (note, attempt) = note_and_attempt(done);
            let version = Some(version.into());
            v1::ProposeReply { version, done: true, note, attempt, ..v1::ProposeReply::default() }
        }
        Outcome::Rejected(why) => v1::ProposeReply {
            version: Some((&now).into()),
            rejected_code: why.code().to_owned(),
            rejected_why: why.to_string(),
            ..v1::ProposeReply::default()
        },
    };
    v1::ProposeReply { repeated, finished: Some(outcome.into()), ..first_release }
}

/// Returns the `note` and `attempt` reply fields, which clients of the first release read.
fn note_and_attempt(done: &Done) -> (String, u64) {
    match done {
        Done::SettingStored { value, clamped_from: Some(asked) } => {
            (format!("{asked} is out of bounds: set to {value}"), 0)
        }
        Done::AttemptBegun { attempt } => (String::new(), attempt.0),
        Done::SettingStored { clamped_from: None, .. }
        | Done::Founded { .. }
        | Done::Registered { .. }
        | Done::Dead { .. }
        | Done::Updated
        | Done::Joined { .. }
        | Done::SlotsAdded { .. }
        | Done::Replicating
        | Done::Promoted { .. }
        | Done::AttemptEnded
        | Done::Batch(_)
        | Done::Drained
        | Done::Noted
        | Done::MigrationBegun { .. }
        | Done::MigrationEnded
        | Done::EpochBumped { .. } => (String::new(), 0),
    }
}

pub(super) fn event(event: &Event) -> v1::HistoryEvent {
    v1::HistoryEvent {
        version: Some((&event.version).into()),
        time_ms: event.time.0,
        who: event.who.clone(),
        what: event.what.clone(),
        why: event.why.clone(),
        evidence: event.evidence.clone(),
        subject: event.subject.to_string(),
    }
}

/// Returns the requested history events, oldest first.
fn history(seated: &GroupMember, request: &v1::HistoryRequest) -> v1::HistoryReply {
    let state = seated.raft.state();
    let limit = match request.limit as usize {
        0 => EVENTS_MAX,
        limit => limit.min(EVENTS_MAX),
    };
    let about = |event: &&Event| {
        let shard = event.subject.shard.map(|shard| shard.to_string()).unwrap_or_default();
        let node = || event.subject.nodes.iter().any(|node| node.to_string() == request.node);
        (request.shard.is_empty() || shard == request.shard) && (request.node.is_empty() || node())
    };
    let events = match request.after_index {
        0 => {
            let mut newest: Vec<_> =
                state.history().iter().rev().filter(about).take(limit).map(event).collect();
            newest.reverse();
            newest
        }
        after => state.history().after(after).filter(about).take(limit).map(event).collect(),
    };
    v1::HistoryReply { events, version: Some((&state.version()).into()) }
}

fn state(seated: &GroupMember) -> v1::StateReply {
    let state = seated.raft.state();
    let (leader, age) = seated.raft.leader_now();
    v1::StateReply {
        version: Some((&state.version()).into()),
        rows: state.topology().rows().iter().map(Into::into).collect(),
        reports: seated.controller.reports(),
        leader: leader.map_or(0, |leader| leader.node.0),
        term: leader.map_or(0, |leader| leader.term),
        leader_since_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
    }
}

fn change(change: Option<v1::change_members_request::Change>) -> Result<Change, Status> {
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

#[tonic::async_trait]
impl v1::admin_server::Admin for AdminService {
    async fn propose(
        &self,
        request: Request<v1::ProposeRequest>,
    ) -> Result<Response<v1::ProposeReply>, Status> {
        let v1::ProposeRequest { request_id: id, author, verb, obeys } = access::authorize(request).await?;
        let id = request_id(&id)?;
        let seated = self.host.in_group()?;
        let raft = &seated.raft;
        group_fencing::check_group(&raft.state(), obeys.as_ref(), self.host.env.rules)
            .map_err(Status::unavailable)?;
        let verb = verb.unwrap_or_default();
        if let Some(known) = cached_reply(seated, &verb, &id).await? {
            return Ok(Response::new(known));
        }
        // A forwarded CLUSTER subcommand is answered only after it has taken effect, as in Redis.
        let asked = match &verb.verb {
            Some(v1::verb::Verb::Asked(asked)) => {
                Some(read_asked(asked.clone()).map_err(invalid_argument)?.1)
            }
            Some(_) | None => None,
        };
        let command = |request, leader, body| {
            let at = self.host.env.clock.wall();
            Command { request, author: author.clone(), at, leader, body }
        };
        let fresh = || {
            let mut id = [0; 16];
            self.host.env.random.fill(&mut id);
            RequestId(id)
        };
        if let Some(v1::verb::Verb::Lost(verb)) = &verb.verb {
            let node = NodeId::from_slice(&verb.node).map_err(invalid_argument)?;
            return lost::declare(seated, node, (id, fresh()), command).await.map(Response::new);
        }
        let judged = match verb.verb {
            Some(v1::verb::Verb::Restore(asked)) => self.restore(raft, asked)?,
            Some(_) | None => prepare_proposal(seated, verb, &author).await?,
        };
        let judged = users::prepare(seated, judged, |body| command(fresh(), None, body)).await?;
        let (leader, FailoverCommands { first, body }) = match judged {
            Ok(begun) => begun,
            Err(rejection) => {
                let refused = Outcome::Rejected(rejection);
                return Ok(Response::new(reply(&refused, false, raft.state().version())));
            }
        };
        let spread = users::Propagation::of(&body);
        let command = match leader {
            None => command(id, None, body),
            // Wrap the commands in one `Body::Batch`. If it is committed under another leader, it is rejected
            // as a whole and no outcome is remembered for the request id, so the sender can retry.
            Some(_) => {
                let first = first.map(|first| command(fresh(), leader, first));
                let all = first.into_iter().chain([command(id, leader, body)]).collect();
                command(fresh(), leader, Body::Batch(all))
            }
        };
        let mut proposed = raft.submit(command).await.map_err(|error| propose_status(&error))?;
        proposed.outcome = own_outcome(raft, proposed.outcome)?;
        if let Some(ask) = asked {
            proposed.outcome = settled(seated, &ask, proposed.outcome).await?;
        }
        spread.wait(seated, &proposed.outcome).await?;
        Ok(Response::new(reply(&proposed.outcome, proposed.repeated, raft.state().version())))
    }

    async fn outcome(
        &self,
        request: Request<v1::OutcomeRequest>,
    ) -> Result<Response<v1::OutcomeReply>, Status> {
        Caller::of(&request)?;
        let request = request_id(&request.into_inner().request_id)?;
        let raft = &self.host.in_group()?.raft;
        raft.read_index().await.map_err(read_status)?;
        let state = raft.state();
        let outcome = state.outcome_of(&request).map(|outcome| reply(outcome, true, state.version()));
        Ok(Response::new(v1::OutcomeReply { found: outcome.is_some(), outcome }))
    }

    async fn state(&self, request: Request<v1::StateRequest>) -> Result<Response<v1::StateReply>, Status> {
        let seated = self.host.in_group()?;
        if request.get_ref().linearizable {
            seated.raft.read_index().await.map_err(read_status)?;
        }
        let mut reply = state(seated);
        Caller::of(&request)?.remove_hidden_rows(&mut reply.rows);
        Ok(Response::new(reply))
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryReply>, Status> {
        let seated = self.host.in_group()?;
        if request.get_ref().linearizable {
            seated.raft.read_index().await.map_err(read_status)?;
        }
        Caller::of(&request)?;
        Ok(Response::new(history(seated, request.get_ref())))
    }

    async fn past(&self, request: Request<v1::PastRequest>) -> Result<Response<v1::PastReply>, Status> {
        let (raft, asked) = (&self.host.in_group()?.raft, *request.get_ref());
        if asked.linearizable {
            raft.read_index().await.map_err(read_status)?;
        }
        // Rebuilding a past state may process megabytes, which must not delay heartbeats.
        let _alone = self.past_query_lock.lock().await;
        let state = raft.state();
        let answer = tokio::task::spawn_blocking(move || past::answer(&state, asked.at)).await;
        let mut reply =
            answer.map_err(|why| Status::unavailable(why.to_string()))?.map_err(invalid_argument)?;
        Caller::of(&request)?.remove_hidden_rows(&mut reply.rows);
        Ok(Response::new(reply))
    }

    async fn members(
        &self,
        request: Request<v1::MembersRequest>,
    ) -> Result<Response<v1::MembersReply>, Status> {
        Caller::of(&request)?;
        Ok(Response::new(members::show(&self.host.in_group()?.raft).await))
    }

    async fn change_members(
        &self,
        request: Request<v1::ChangeMembersRequest>,
    ) -> Result<Response<v1::MembersReply>, Status> {
        let request = access::authorize(request).await?;
        request_id(&request.request_id)?;
        let wanted = change(request.change)?;
        let raft = &self.host.in_group()?.raft;
        raft.read_index().await.map_err(read_status)?;
        let busy = |_| Status::unavailable("another change of the meta servers is under way: try again");
        let _changing = self.membership_lock.try_lock().map_err(busy)?;
        tracing::info!(author = request.author, change = %wanted, "changing the meta servers");
        members::change(raft, &wanted).await?;
        tracing::info!(author = request.author, change = %wanted, "the meta servers are changed");
        Ok(Response::new(members::show(raft).await))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewReply>, Status> {
        let is_owner = Caller::of(&request)?.is_owner();
        restart::renew(&self.host, access::authorize(request).await?, is_owner).await.map(Response::new)
    }

    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::Credential>, Status> {
        Ok(Response::new(Caller::of(&request)?.shown()))
    }

    async fn credentials(
        &self,
        request: Request<v1::CredentialsRequest>,
    ) -> Result<Response<v1::CredentialsReply>, Status> {
        let raft = &self.host.in_group()?.raft;
        raft.read_index().await.map_err(read_status)?;
        Caller::of(&request)?;
        let credentials = raft.state().credentials().iter().map(|it| it.shown()).collect();
        Ok(Response::new(v1::CredentialsReply { credentials }))
    }
}

#[cfg(test)]
mod tests;
