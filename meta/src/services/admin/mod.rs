//! The Admin service, which handles requests from administrators and their scripts.
//!
//! Each change carries a request id chosen by its sender, and is applied once however often it is sent. A
//! server that is not the leader redirects to the leader. An unknown outcome is reported as
//! [`tonic::Code::Unknown`], and the sender retries with the same request id. Reads that must not be stale
//! are first confirmed by a quorum.

mod parse;

use self::parse::{change, invalid_argument, operation, parse_failover, request_id};
use super::access::{self, Caller};
use super::in_force::{self, Awaited};
use super::settled::settled;
use super::{assignment, layout, lost, past, propose_status, read_status, restart, users};
use crate::controller::FailoverCommands;
use crate::controller::watchdog::STALL_KEY;
use crate::group_fencing::RestoreWait;
use crate::host::{GroupMember, Host};
use crate::members;
use crate::raft::MetaRaft;
use crate::state::{
    ClusterRequest, Command, Done, Event, LayoutChange, Operation, Outcome, Rejection, Restore, read_asked,
};
use crate::usage;
use capstan_proto::ids::{LeaderId, RequestId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::{redirect, v1};
use capstan_proto::settings::NODE_TIMEOUT;
use capstan_proto::timing::FAILURE_TIMEOUT_FLOOR_MS;
use std::sync::Arc;
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

/// The maximum number of history events in one reply.
const EVENTS_MAX: usize = 10_000;

pub(crate) struct AdminService {
    host: Arc<Host>,
    /// Held during a query for a past state or a preview of autopilot, so that only one runs at a time.
    slow_query_lock: Mutex<()>,
    old_lease_wait: parking_lot::Mutex<RestoreWait>,
}

impl AdminService {
    pub(crate) fn new(host: Arc<Host>) -> Self {
        Self { host, slow_query_lock: Mutex::default(), old_lease_wait: Default::default() }
    }

    fn fresh_request_id(&self) -> RequestId {
        let mut id = [0; 16];
        self.host.env.random.fill(&mut id);
        RequestId(id)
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
            return Ok(Ok((
                None,
                FailoverCommands { first: None, operation: Operation::Restore(Box::new(restore)) },
            )));
        }
        let text =
            format!("a lease of the lost group may last for {} s more", left.as_millis().div_ceil(1000));
        Ok(Err(Rejection::InWords { code: "MUSTWAIT".to_owned(), text, redis: None }))
    }
}

/// The commands to propose for an admin request, or the reason for rejecting it. The leader id is set only
/// for a failover, because a failover is based on what that leader knows (rule `decision-names-leader`).
pub(super) type PreparedProposal = Result<(Option<LeaderId>, FailoverCommands), Rejection>;

/// Validates an admin command and prepares its proposal. A failover depends on the leader's knowledge of the
/// replicas, so the leader first applies everything that is committed.
async fn prepare_proposal(
    member: &GroupMember,
    verb: v1::Verb,
    who: &str,
) -> Result<PreparedProposal, Status> {
    let Some(v1::verb::Verb::Failover(failover)) = &verb.verb else {
        let operation = operation(verb, who)?;
        if let Operation::SetSetting { name, .. } = &operation
            && let Err(rejection) = crate::maintenance::await_level_of(&member.raft, name).await
        {
            return Ok(Err(rejection));
        }
        if let Operation::SetSetting { name, value } = &operation
            && is_short_lease(name, value)
        {
            // A new group raises its feature level within moments. If the level stays below 7, the value is
            // raised to the older floor, and the reply says so.
            let _ = crate::maintenance::await_level(&member.raft, Level::SHORT_LEASES).await;
        }
        if let Some(level) = awaited_level(&operation)
            && let Err(rejection) = crate::maintenance::await_level(&member.raft, level).await
        {
            return Ok(Err(rejection));
        }
        if let Operation::Layout(LayoutChange::Declare(wanted)) = &operation
            && let Err(rejection) = layout::admit(member, wanted).await
        {
            return Ok(Err(rejection));
        }
        let judged = member
            .controller
            .check_leaving(&operation)
            .await
            .and(member.controller.check_migration_target(&operation).await);
        return Ok(judged.map(|()| (None, FailoverCommands { first: None, operation })));
    };
    let request = parse_failover(failover, who)?;
    member.controller.wait_for_candidate(&request).await;
    member.raft.read_index().await.map_err(read_status)?;
    match member.controller.failover(&request) {
        Some(judged) => Ok(judged.map(|(leader, begun)| (Some(leader), begun))),
        None => Err(redirect::not_leader(member.raft.leader_address().as_deref())),
    }
}

/// Returns the feature level that `operation` waits for, because a new cluster reaches it within moments.
fn awaited_level(operation: &Operation) -> Option<Level> {
    if let Operation::Access(change) = operation {
        return Some(change.level());
    }
    if matches!(operation, Operation::SearchIndex(_)) {
        return Some(Level::SEARCH_INDEXES);
    }
    if matches!(operation, Operation::Pairing(_)) {
        return Some(Level::STANDBY);
    }
    if matches!(operation, Operation::Want(_)) {
        return Some(Level::WANTED_SETTINGS);
    }
    if let Operation::Users(change) = operation {
        return Some(change.level());
    }
    if matches!(operation, Operation::Libraries(_)) {
        return Some(Level::FUNCTIONS);
    }
    matches!(operation, Operation::Autopilot(_)).then_some(Level::AUTOPILOT)
}

/// Returns whether a setting asks for a lease that is shorter than feature level 6 allows.
fn is_short_lease(name: &str, value: &str) -> bool {
    name.eq_ignore_ascii_case(NODE_TIMEOUT)
        && value.trim().parse().is_ok_and(|ms: u64| ms < FAILURE_TIMEOUT_FLOOR_MS)
}

/// Returns the reply to a request that has already been carried out, or `None` if it needs a proposal.
async fn cached_reply(
    member: &GroupMember,
    verb: &v1::Verb,
    id: &RequestId,
) -> Result<Option<v1::ProposeReply>, Status> {
    let raft = &member.raft;
    // The log rejects a known request id that comes with a different operation. A failover or an operator's
    // statement is decided afresh on each try, so its operation can differ. A retry of one is therefore
    // answered here, from the remembered outcome. Retries of all other commands go through the log.
    use v1::verb::Verb::{Failover, Lost, Stopped};
    let decided_anew = matches!(verb.verb, Some(Failover(_) | Lost(_) | Stopped(_)));
    if let Some(known) = raft.state().outcome_of(id).filter(|_| decided_anew) {
        let ours = raft.leads().ok_or_else(|| redirect::not_leader(raft.leader_address().as_deref()));
        ours?;
        return Ok(Some(reply(known, true, raft.state().version())));
    }
    layout::known(member, verb).await
}

/// Returns the outcome of the requested command, which is the last one if it was part of an
/// `Operation::Batch`.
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
        facts: Some((&*event.facts()).into()),
        shard: event.subject.shard.map(|shard| shard.0.to_vec().into()),
        nodes: event.subject.nodes.iter().map(|node| node.0.to_vec().into()).collect(),
    }
}

/// Returns the requested history events, oldest first.
fn history(member: &GroupMember, request: &v1::HistoryRequest) -> v1::HistoryReply {
    let state = member.raft.state();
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

fn state(member: &GroupMember) -> v1::StateReply {
    let state = member.raft.state();
    let (leader, age) = member.raft.leader_now();
    v1::StateReply {
        version: Some((&state.version()).into()),
        rows: state.topology().rows().iter().map(Into::into).collect(),
        reports: member.controller.reports(),
        waiting: member.controller.waiting_processes(),
        autopilot: member.controller.autopilot_status(),
        ahead: member.controller.nodes_ahead(),
        leader: leader.map_or(0, |leader| leader.node.0),
        term: leader.map_or(0, |leader| leader.term),
        leader_since_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
    }
}

#[tonic::async_trait]
impl v1::admin_server::Admin for AdminService {
    async fn propose(
        &self,
        request: Request<v1::ProposeRequest>,
    ) -> Result<Response<v1::ProposeReply>, Status> {
        let v1::ProposeRequest { request_id: id, author, verb, obeys } = access::authorize(request).await?;
        let id = request_id(&id)?;
        let member = self.host.in_group()?;
        let raft = &member.raft;
        super::admit_node(raft, obeys.as_ref()).await?;
        let verb = verb.unwrap_or_default();
        if let Some(known) = cached_reply(member, &verb, &id).await? {
            return Ok(Response::new(known));
        }
        let checked = users::check_proposer_knows_of_users(&raft.state(), obeys.as_ref());
        if let Err(rejection) = checked {
            return Ok(Response::new(reply(&Outcome::Rejected(rejection), false, raft.state().version())));
        }
        // A forwarded CLUSTER subcommand is answered only after it has taken effect, as in Redis.
        let asked = match &verb.verb {
            Some(v1::verb::Verb::Asked(asked)) => Some(read_asked(asked.clone()).map_err(invalid_argument)?),
            Some(_) | None => None,
        };
        let command = |request, leader, operation| {
            let at = self.host.env.clock.wall();
            Command { request, author: author.clone(), at, leader, operation }
        };
        let fresh = || self.fresh_request_id();
        if let Some((node, ask @ ClusterRequest::Own { .. })) = &asked {
            let own = command(id, None, Operation::Asked { node: *node, ask: ask.clone() });
            if let Some(outcome) = assignment::shortcut(member, *node, ask, own, fresh).await? {
                return Ok(Response::new(reply(&outcome, false, raft.state().version())));
            }
        }
        let judged = match verb.verb {
            Some(v1::verb::Verb::Lost(verb)) => {
                return lost::declare(member, &verb, id, fresh, command).await.map(Response::new);
            }
            Some(v1::verb::Verb::Stopped(verb)) => {
                return lost::confirm_stopped(member, &verb, id, command).await.map(Response::new);
            }
            Some(v1::verb::Verb::Restore(asked)) => self.restore(raft, asked)?,
            Some(_) | None => prepare_proposal(member, verb, &author).await?,
        };
        let judged = users::prepare(member, judged, |operation| command(fresh(), None, operation)).await?;
        let (leader, FailoverCommands { first, operation }) = match judged {
            Ok(begun) => begun,
            Err(rejection) => {
                let refused = Outcome::Rejected(rejection);
                return Ok(Response::new(reply(&refused, false, raft.state().version())));
            }
        };
        let awaited = Awaited::of(&operation, raft.state().topology());
        let command = match leader {
            None => command(id, None, operation),
            // Wrap the commands in one `Operation::Batch`. If it is committed under another leader, it is
            // rejected as a whole and no outcome is remembered for the request id, so the sender can retry.
            Some(_) => {
                let first = first.map(|first| command(fresh(), leader, first));
                let all = first.into_iter().chain([command(id, leader, operation)]).collect();
                command(fresh(), leader, Operation::Batch(all))
            }
        };
        let mut proposed = raft.submit(command).await.map_err(|error| propose_status(&error))?;
        proposed.outcome = own_outcome(raft, proposed.outcome)?;
        if let Some((_, ask)) = asked {
            proposed.outcome = settled(member, &ask, proposed.outcome).await?;
        }
        proposed.outcome = awaited.wait(member, proposed.outcome).await?;
        Ok(Response::new(reply(&proposed.outcome, proposed.repeated, raft.state().version())))
    }

    async fn outcome(
        &self,
        request: Request<v1::OutcomeRequest>,
    ) -> Result<Response<v1::OutcomeReply>, Status> {
        Caller::of(&request)?;
        let request = request_id(&request.into_inner().request_id)?;
        let member = self.host.in_group()?;
        member.raft.read_index().await.map_err(read_status)?;
        let known = member.raft.state().outcome_of(&request).cloned();
        let outcome = match known {
            Some(known) => Some(in_force::remembered(member, known).await?),
            None => None,
        };
        let outcome = outcome.map(|outcome| reply(&outcome, true, member.raft.state().version()));
        Ok(Response::new(v1::OutcomeReply { found: outcome.is_some(), outcome }))
    }

    async fn state(&self, request: Request<v1::StateRequest>) -> Result<Response<v1::StateReply>, Status> {
        let member = self.host.in_group()?;
        if request.get_ref().linearizable {
            member.raft.read_index().await.map_err(read_status)?;
        }
        let mut reply = state(member);
        Caller::of(&request)?.remove_secrets(&mut reply.rows);
        let mut response = Response::new(reply);
        if let Some(stall) = member.controller.stall() {
            response.metadata_mut().insert(STALL_KEY, (stall.as_millis() as u64).into());
        }
        Ok(response)
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryReply>, Status> {
        let member = self.host.in_group()?;
        if request.get_ref().linearizable {
            member.raft.read_index().await.map_err(read_status)?;
        }
        Caller::of(&request)?;
        Ok(Response::new(history(member, request.get_ref())))
    }

    async fn past(&self, request: Request<v1::PastRequest>) -> Result<Response<v1::PastReply>, Status> {
        let (raft, asked) = (&self.host.in_group()?.raft, *request.get_ref());
        if asked.linearizable {
            raft.read_index().await.map_err(read_status)?;
        }
        // Rebuilding a past state may process megabytes, which must not delay heartbeats.
        let _alone = self.slow_query_lock.lock().await;
        let state = raft.state();
        let answer = tokio::task::spawn_blocking(move || past::answer(&state, asked.at)).await;
        let mut reply =
            answer.map_err(|why| Status::unavailable(why.to_string()))?.map_err(invalid_argument)?;
        Caller::of(&request)?.remove_secrets(&mut reply.rows);
        Ok(Response::new(reply))
    }

    async fn members(
        &self,
        request: Request<v1::MembersRequest>,
    ) -> Result<Response<v1::MembersReply>, Status> {
        Caller::of(&request)?;
        let GroupMember { raft, controller } = self.host.in_group()?;
        let shown = members::show(raft).await;
        let state_age_ms = crate::maintenance::outages::state_age_ms(raft, controller);
        Ok(Response::new(v1::MembersReply { state_age_ms, ..shown }))
    }

    async fn change_members(
        &self,
        request: Request<v1::ChangeMembersRequest>,
    ) -> Result<Response<v1::MembersReply>, Status> {
        let request = access::authorize(request).await?;
        request_id(&request.request_id)?;
        let wanted = change(request.change)?;
        let GroupMember { raft, controller } = self.host.in_group()?;
        raft.read_index().await.map_err(read_status)?;
        let (_changing, voters_before) = (raft.try_lock_members()?, raft.voters().wanted.len());
        tracing::info!(author = request.author, change = %wanted, "changing the meta servers");
        members::change(raft, &wanted).await?;
        controller.pause_after_member_change(&request.author, voters_before).await;
        tracing::info!(author = request.author, change = %wanted, "the meta servers are changed");
        Ok(Response::new(members::show(raft).await))
    }

    async fn preview_autopilot(
        &self,
        request: Request<v1::AutopilotChange>,
    ) -> Result<Response<v1::AutopilotStatus>, Status> {
        Caller::of(&request)?;
        let change = request.into_inner().try_into().map_err(invalid_argument)?;
        let GroupMember { raft, controller } = self.host.in_group()?;
        let _alone = self.slow_query_lock.lock().await;
        raft.read_index().await.map_err(read_status)?;
        controller.preview_autopilot(change).await.map(Response::new)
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
        if !request.get_ref().allow_stale {
            raft.read_index().await.map_err(read_status)?;
        }
        Caller::of(&request)?;
        let credentials = raft.state().credentials().iter().map(|it| it.shown()).collect();
        Ok(Response::new(v1::CredentialsReply { credentials }))
    }

    async fn usage(&self, request: Request<v1::UsageRequest>) -> Result<Response<v1::UsageReply>, Status> {
        let role = Caller::of(&request)?.role();
        let detailed = usage::detailed_nodes(request.get_ref()).map_err(invalid_argument)?;
        let mut nodes = self.host.usage.read(&detailed, self.host.env.clock.boot());
        nodes.iter_mut().for_each(|node| usage::redact_for_role(node, role));
        Ok(Response::new(v1::UsageReply { nodes }))
    }
}

#[cfg(test)]
mod tests;
