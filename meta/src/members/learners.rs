//! Adds a server to the meta group as a learner, and waits until it has copied the state.

use super::{refuse, status_at, step};
use crate::raft::{MetaNode, MetaRaft, StoreToken};
use capstan_proto::level::Level;
use capstan_proto::rpc::{redirect, v1};
use openraft::ChangeMembers;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::Status;

/// How long a new server may take to copy the state.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A new server becomes a voter once it lags by at most this many log entries.
const CATCH_UP_LAG_MAX: u64 = 100;

/// Adds the server at `address` as a learner, waits until it has nearly caught up, and returns its id.
pub(super) async fn add_caught_up_learner(
    raft: &MetaRaft,
    wanted: Option<u64>,
    address: &str,
) -> Result<u64, Status> {
    let status = status_at(raft, address).await?;
    let store: [u8; 16] = status.store[..]
        .try_into()
        .map_err(|_| Status::internal("its status does not identify a directory"))?;
    let node = MetaNode { address: address.to_owned(), store: StoreToken(store) };
    let members = raft.members();
    if let Some(member) = members.iter().find(|row| row.node.store == node.store) {
        if wanted.is_some_and(|wanted| wanted != member.id.0) {
            return Err(refuse(format!("the server at {address} is meta server {} already", member.id)));
        }
        catch_up(raft, member.id.0).await?;
        return Ok(member.id.0);
    }
    if !status.pristine && !is_forgotten_learner(raft, &status) {
        return Err(refuse(format!(
            "the server at {address} was a member of a group as number {}: start it with an empty --dir",
            status.seat
        )));
    }
    let id = invite_learner(raft, wanted, node, status).await?;
    catch_up(raft, id).await?;
    Ok(id)
}

/// Returns whether a server that is not a member could be added under the next free id, or the one that it
/// has accepted.
pub(super) fn can_join(raft: &MetaRaft, status: &v1::ServerStatus) -> bool {
    let is_new = status.pristine && !raft.machine().used_ids().contains(&status.seat);
    (is_new || is_forgotten_learner(raft, status)) && raft.level() <= Level::announced(status.level)
}

/// Returns whether an earlier leader of this group began to replicate to the server, and was lost before the
/// entry that adds the server was committed. The server then has a vote and perhaps entries, which Raft
/// reconciles like those of any other follower.
fn is_forgotten_learner(raft: &MetaRaft, status: &v1::ServerStatus) -> bool {
    // A server that is still starting reports term 0, and nothing about its log.
    if status.term == 0 || raft.machine().used_ids().contains(&status.seat) {
        return false;
    }
    if !status.group.is_empty() {
        return raft.state().group().is_some_and(|group| status.group[..] == group.0[..]);
    }
    // The first entry of every log is a membership, so a server that knows no member has no entry.
    let members = raft.members();
    let is_member =
        |known: &v1::SeatedServer| members.iter().any(|row| known.store[..] == row.node.store.0[..]);
    status.members.is_empty() || status.members.iter().any(is_member)
}

/// Assigns an id to a new server and adds it as a learner, provided that it supports the group's feature
/// level.
async fn invite_learner(
    raft: &MetaRaft,
    wanted: Option<u64>,
    node: MetaNode,
    status: v1::ServerStatus,
) -> Result<u64, Status> {
    let address = node.address.clone();
    let may_join = || {
        let why = raft.level().refuses(Level::announced(status.level));
        why.map_or(Ok(()), |why| Err(refuse(format!("the server at {address} cannot join: {why}"))))
    };
    let _kept = raft.lock_level().await;
    may_join()?;
    let id = free_number(raft, wanted, status.seat)?;
    let invitation = v1::Invitation { store: status.store.clone(), id };
    raft.links().invite(&address, invitation).await.map_err(|status| {
        refuse(format!("the server at {address} did not join the group: {}", redirect::reason(&status)))
    })?;
    // Adding a learner does not change the quorum.
    step(raft, ChangeMembers::AddNodes(BTreeMap::from([(id, node)])), true).await?;
    if let Err(refused) = may_join() {
        // Check again, because an earlier proposal to raise the feature level, whose outcome was unknown, may
        // have been committed meanwhile.
        step(raft, ChangeMembers::RemoveNodes(BTreeSet::from([id])), false).await?;
        return Err(refused);
    }
    Ok(id)
}

/// Returns a server id that no member has ever had: `wanted` if given, and an error if that was used before.
/// Otherwise `offered`, the id from an earlier invitation to this server, is preferred if it is still unused.
fn free_number(raft: &MetaRaft, wanted: Option<u64>, offered: u64) -> Result<u64, Status> {
    let ever = raft.machine().used_ids();
    if let Some(wanted) = wanted {
        return match ever.contains(&wanted) {
            false => Ok(wanted),
            true => Err(refuse(format!("the id {wanted} was used before: give the new server another id"))),
        };
    }
    let next = ever.last().map_or(1, |last| last.saturating_add(1));
    Ok(if offered != 0 && !ever.contains(&offered) { offered } else { next })
}

async fn catch_up(raft: &MetaRaft, id: u64) -> Result<(), Status> {
    let level = async {
        loop {
            let metrics = raft.metrics();
            let last = metrics.last_log_index.unwrap_or(0);
            let Some(replication) = &metrics.replication else {
                return Err(Status::unavailable("this server lost its leadership: try again"));
            };
            if replication.get(&id).copied().flatten().is_some_and(|log| log.index + CATCH_UP_LAG_MAX >= last)
            {
                return Ok(());
            }
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    };
    let slow = format!(
        "meta server {id} has not copied the state within {} s; it stays a learner: try again",
        CATCH_UP_TIMEOUT.as_secs()
    );
    tokio::time::timeout(CATCH_UP_TIMEOUT, level).await.unwrap_or(Err(Status::unavailable(slow)))
}
