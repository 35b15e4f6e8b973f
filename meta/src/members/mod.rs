//! Membership of the meta group: listing, adding, removing and replacing servers while the group keeps
//! running.
//!
//! Every change is level-triggered: it reads the membership and performs the missing steps, so an interrupted
//! change is completed by repeating it. A server id is never reused and belongs to one directory, so a server
//! that has lost its directory rejoins under a new id. A change that would leave the group without a
//! reachable quorum is rejected. A leader never removes itself: it hands over first, and redirects the
//! request.

pub(crate) mod discovery;
mod learners;
pub(crate) mod reachability;
pub(crate) mod relocation;
pub(crate) mod removal;
pub(crate) mod survey;

use crate::raft::{HandOverError, Links, MemberRow, MetaNode, MetaRaft};
use capstan_proto::rpc::{redirect, v1};
use learners::add_caught_up_learner;
use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use tonic::Status;

/// The timeout for one step of a change, including its commit by both the old and the new members.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// A requested change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds the server at `address`. Without an `id`, it gets the next free one.
    Add { id: Option<u64>, address: String },
    /// Removes a member, whether or not it is running.
    Remove { id: u64 },
    /// Adds one server and removes another in a single change of the voters, so that their number stays the
    /// same.
    Replace { old: u64, id: Option<u64>, address: String },
    /// Records a new address for a server that has kept its directory.
    Move { id: u64, address: String },
    /// Transfers leadership to server `id`, or to any other server if that is `None`.
    Lead { id: Option<u64> },
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { address, .. } => write!(f, "add {address}"),
            Self::Remove { id } => write!(f, "remove {id}"),
            Self::Replace { old, address, .. } => write!(f, "replace {old} by {address}"),
            Self::Move { id, address } => write!(f, "move {id} to {address}"),
            Self::Lead { id: Some(id) } => write!(f, "transfer leadership to {id}"),
            Self::Lead { id: None } => write!(f, "transfer leadership"),
        }
    }
}

fn refuse(why: impl Into<String>) -> Status {
    Status::failed_precondition(why)
}

/// Performs the steps of `change` that are still missing.
pub(crate) async fn change(raft: &MetaRaft, change: &Change) -> Result<(), Status> {
    match change {
        Change::Add { id, address } => {
            let id = add_caught_up_learner(raft, *id, address).await?;
            let mut wanted = raft.voters().wanted;
            wanted.insert(id);
            set_voters(raft, wanted).await?;
        }
        Change::Remove { id } => remove(raft, *id).await?,
        Change::Replace { old, id, address } => replace(raft, *old, *id, address).await?,
        Change::Move { id, address } => relocate(raft, *id, address).await?,
        Change::Lead { id } => hand_over(raft, *id).await?,
    }
    let addresses: Vec<String> = raft.members().into_iter().map(|row| row.node.address).collect();
    raft.links().keep_only(&addresses);
    Ok(())
}

/// Makes `wanted` the set of voters, completing any interrupted change.
async fn set_voters(raft: &MetaRaft, wanted: BTreeSet<u64>) -> Result<(), Status> {
    let now = raft.voters();
    if now.wanted == wanted && !now.joint {
        return Ok(());
    }
    if !now.wanted.is_subset(&wanted) {
        check_quorum(raft, &wanted).await?;
    }
    if !wanted.contains(&raft.me().0) {
        return Err(leave_change_to_successor(raft, &wanted).await);
    }
    step(raft, ChangeMembers::ReplaceAllVoters(wanted), false).await
}

/// Hands over to one of the `wanted` voters, which do not include this server. Returns the redirect to the
/// new leader, or the error.
async fn leave_change_to_successor(raft: &MetaRaft, wanted: &BTreeSet<u64>) -> Status {
    let voters = raft.voters().wanted;
    // When the only voter is replaced, its successor must become a voter first.
    if voters.is_disjoint(wanted)
        && let Err(status) = step(raft, ChangeMembers::AddVoterIds(wanted.clone()), true).await
    {
        return status;
    }
    match raft.hand_over(|id| wanted.contains(&id)).await {
        Ok(()) => redirect::not_leader(raft.leader_address().as_deref()),
        // Report UNAVAILABLE and not a refusal, because part of the change may be committed.
        Err(error @ HandOverError::Behind(_)) => Status::unavailable(format!("{error}: try again")),
        Err(error) => hand_over_status(error),
    }
}

fn hand_over_status(error: HandOverError) -> Status {
    match error {
        HandOverError::NoSuccessor => refuse(error.to_string()),
        HandOverError::Behind(_) => refuse(format!("{error}: see `capstan meta members`, and try again")),
        HandOverError::NotLeader | HandOverError::NoElection(_) | HandOverError::OtherElected { .. } => {
            Status::unavailable(format!("{error}: try again"))
        }
    }
}

/// Completes a change of the voters that was left in Raft's joint configuration, because the leader was lost
/// between its two steps.
pub(crate) async fn finish(raft: &MetaRaft) -> Result<(), Status> {
    set_voters(raft, raft.voters().wanted).await
}

async fn status_at(raft: &MetaRaft, address: &str) -> Result<v1::ServerStatus, Status> {
    raft.links().status(address).await.map_err(|status| {
        let why = redirect::reason(&status);
        refuse(format!("no meta server answers at {address} ({why}): start it there with --join first"))
    })
}

async fn remove(raft: &MetaRaft, id: u64) -> Result<(), Status> {
    let Some(member) = raft.members().into_iter().find(|row| row.id.0 == id) else {
        return match raft.machine().used_ids().contains(&id) {
            true => Ok(()),
            false => Err(refuse(format!("there is no meta server {id}: see `capstan meta members`"))),
        };
    };
    if !member.voter {
        return step(raft, ChangeMembers::RemoveNodes(BTreeSet::from([id])), false).await;
    }
    let mut rest = raft.voters().wanted;
    rest.remove(&id);
    if rest.is_empty() {
        return Err(refuse("the last meta server cannot be removed"));
    }
    set_voters(raft, rest).await
}

async fn replace(raft: &MetaRaft, old: u64, id: Option<u64>, address: &str) -> Result<(), Status> {
    let is_member = raft.members().iter().any(|row| row.id.0 == old);
    if !is_member && !raft.machine().used_ids().contains(&old) {
        return Err(refuse(format!("there is no meta server {old}: see `capstan meta members`")));
    }
    let fresh = add_caught_up_learner(raft, id, address).await?;
    let mut wanted = raft.voters().wanted;
    wanted.remove(&old);
    wanted.insert(fresh);
    set_voters(raft, wanted).await?;
    // If the old server was only a learner, it is still a member.
    if raft.members().iter().any(|row| row.id.0 == old) {
        step(raft, ChangeMembers::RemoveNodes(BTreeSet::from([old])), false).await?;
    }
    Ok(())
}

pub(crate) fn member(raft: &MetaRaft, id: u64) -> Result<MemberRow, Status> {
    let row = raft.members().into_iter().find(|row| row.id.0 == id);
    row.ok_or_else(|| refuse(format!("there is no meta server {id}: see `capstan meta members`")))
}

/// Checks that the other voters can form a quorum while server `id` is down. In a group of one or two they
/// never can, so there it only requires all other voters to be reachable.
pub(crate) async fn check_without(raft: &MetaRaft, id: u64) -> Result<(), Status> {
    let (voters, others): (Vec<_>, Vec<_>) =
        (raft.members().into_iter().filter(|row| row.voter)).partition(|row| row.id.0 == id);
    let count = voters.len() + others.len();
    let needed = (count / 2 + 1).min(others.len());
    let alive = ask_all(raft, others).await.into_iter().filter(|(_, status)| status.is_some()).count();
    if alive >= needed {
        return Ok(());
    }
    Err(Status::unavailable(format!(
        "without meta server {id} only {alive} of {count} voters would be reachable, which is not a majority: try again once the \
         others are back"
    )))
}

/// Returns whether `address` is reachable only from this machine.
fn is_local(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let ip = host.parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

/// Records a member's new address. The server at that address must have the member's data directory: with any
/// other, it would have forgotten its Raft votes.
async fn relocate(raft: &MetaRaft, id: u64, address: &str) -> Result<(), Status> {
    let member = member(raft, id)?;
    if member.node.address == address {
        return Ok(());
    }
    let mut others = raft.members().into_iter().filter(|row| row.id != member.id);
    if is_local(address) && others.any(|row| !is_local(&row.node.address)) {
        return Err(refuse(format!(
            "{address} is a loopback address: give an address of meta server {id} that the others can reach"
        )));
    }
    if status_at(raft, address).await?.store[..] != member.node.store.0[..] {
        return Err(refuse(format!(
            "the server at {address} does not have the directory of meta server {id}: start it on that directory, or add it with `capstan meta members replace`"
        )));
    }
    let node = MetaNode { address: address.to_owned(), ..member.node };
    step(raft, ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), true).await
}

async fn hand_over(raft: &MetaRaft, to: Option<u64>) -> Result<(), Status> {
    if to == Some(raft.me().0) {
        return Ok(());
    }
    if let Some(to) = to {
        let member = member(raft, to)?;
        if !member.voter {
            return Err(refuse(format!(
                "meta server {to} does not vote yet: wait until it has copied the state"
            )));
        }
        if status_of(raft.links(), &member).await.is_none() {
            let address = member.node.address;
            return Err(refuse(format!(
                "meta server {to} does not answer at {address}, or has lost its directory: start it, or see its log"
            )));
        }
    }
    raft.hand_over(|id| to.is_none_or(|to| id == to)).await.map_err(hand_over_status)
}

/// Rejects a set of voters unless a majority of them is reachable now.
async fn check_quorum(raft: &MetaRaft, voters: &BTreeSet<u64>) -> Result<(), Status> {
    let rows = raft.members().into_iter().filter(|row| voters.contains(&row.id.0));
    let alive =
        ask_all(raft, rows.collect()).await.into_iter().filter(|(_, status)| status.is_some()).count();
    if alive * 2 > voters.len() {
        return Ok(());
    }
    Err(refuse(format!(
        "of the {} voters that would remain only {alive} are reachable, which is not a majority: bring them back first",
        voters.len()
    )))
}

/// Commits one change of the membership.
async fn step(raft: &MetaRaft, change: ChangeMembers<u64, MetaNode>, retain: bool) -> Result<(), Status> {
    let changing = raft.raft().change_membership(change, retain);
    let unknown =
        |why: &str| Status::unknown(format!("outcome unknown: {why}; run it again to finish the change"));
    match tokio::time::timeout(STEP_TIMEOUT, changing).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::APIError(error))) => Err(match error {
            ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_) => {
                unknown("this server lost its leadership in the meantime")
            }
            ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ) => Status::unavailable("another change of the meta servers is not committed yet: try again"),
            ClientWriteError::ChangeMembershipError(why) => refuse(why.to_string()),
        }),
        Ok(Err(RaftError::Fatal(_))) => Err(unknown("this meta server stopped")),
        Err(_) => Err(unknown("no quorum confirmed it in time")),
    }
}

/// Queries the status of `member` at `address`. It is `None` if no server answers there, or one with another
/// data directory.
async fn status_if_at(links: &Links, member: &MemberRow, address: &str) -> Option<v1::ServerStatus> {
    links.status(address).await.ok().filter(|status| status.store[..] == member.node.store.0[..])
}

/// Queries the status of `member` at the address where Raft messages reach it.
pub(crate) async fn status_of(links: &Links, member: &MemberRow) -> Option<v1::ServerStatus> {
    status_if_at(links, member, &links.route(member.id.0, &member.node.address)).await
}

/// Queries the status of each member in `rows`, at the address where Raft messages reach it.
async fn ask_all(raft: &MetaRaft, rows: Vec<MemberRow>) -> Vec<(MemberRow, Option<v1::ServerStatus>)> {
    ask_all_at(raft, rows, |row| raft.links().route(row.id.0, &row.node.address)).await
}

async fn ask_all_at(
    raft: &MetaRaft,
    rows: Vec<MemberRow>,
    address_of: impl Fn(&MemberRow) -> String,
) -> Vec<(MemberRow, Option<v1::ServerStatus>)> {
    let ask = |row: MemberRow| {
        let (links, address) = (raft.links().clone(), address_of(&row));
        tokio::spawn(async move {
            let status = status_if_at(&links, &row, &address).await;
            (row, status)
        })
    };
    let asked: Vec<_> = rows.into_iter().map(ask).collect();
    let mut answered = Vec::with_capacity(asked.len());
    for task in asked {
        // Ignoring join errors is safe: a panic in the task would already have aborted the process.
        answered.extend(task.await);
    }
    answered
}

/// Returns the members as this server knows them, with the current status that each reports.
pub(crate) async fn show(raft: &MetaRaft) -> v1::MembersReply {
    let answers = ask_all(raft, raft.members()).await;
    let metrics = raft.metrics();
    let last = answers.iter().filter_map(|(_, status)| status.as_ref()).map(|status| status.last_log).max();
    let last = last.unwrap_or(0);
    // Only the leader knows whether it has a quorum. Prefer its own report, because this server's view may be
    // stale, for example if its disk hangs.
    let by_quorum = |(row, status): &&(MemberRow, Option<v1::ServerStatus>)| {
        status.as_ref().is_some_and(|status| status.quorum && status.leader == row.id.0)
    };
    let led = answers.iter().filter(by_quorum).max_by_key(|(_, status)| status.as_ref().map(|s| s.term));
    let known = raft.leader_now().0.map(|leader| (leader.node.0, leader.term));
    let leader = led.and_then(|(row, status)| Some((row.id.0, status.as_ref()?.term))).or(known);
    let (leader_id, term) = leader.unwrap_or((0, metrics.current_term));
    let quorum = led.is_some();
    let member = |(row, status): (MemberRow, Option<v1::ServerStatus>)| {
        let reachable = status.is_some();
        let status = status.unwrap_or_default();
        // Count a follower's lag from what it has acknowledged to the leader, because only those entries
        // count towards a quorum.
        let acknowledged =
            if raft.leads().is_some() && row.id != raft.me() { row.matched.unwrap_or(0) } else { last };
        v1::Member {
            id: row.id.0,
            address: row.node.address,
            voter: row.voter,
            leader: row.id.0 == leader_id,
            applied: status.applied,
            lag: if reachable { last.saturating_sub(status.applied.min(acknowledged)) } else { 0 },
            reachable,
            software: status.software,
            disk_hangs_ms: status.disk_hangs_ms,
            level: status.level,
            lives_ms: status.lives_ms,
            certificate_expires_ms: status.certificate_expires_ms,
            certificate_error: status.certificate_error.clone(),
            location: status.location,
        }
    };
    v1::MembersReply {
        group: raft.state().group().map(|group| group.0.to_vec().into()).unwrap_or_default(),
        leader: leader_id,
        term,
        answered_by: raft.me().0,
        commit: metrics.last_applied.map_or(0, |applied| applied.index),
        members: answers.into_iter().map(member).collect(),
        quorum,
        state_age_ms: None,
    }
}
