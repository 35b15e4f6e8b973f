//! The Admin service's extra steps for the default ACL user. Before its first change, every node is told that ACL users
//! are in use. And a node that has missed that announcement cannot propose anything.

use super::admin::PreparedProposal;
use super::propose_status;
use crate::controller::FailoverCommands;
use crate::host::GroupMember;
use crate::state::{Command, Operation, Outcome, Rejection, State};
use capstan_proto::lineage::StateId;
use capstan_proto::pairing::PairRole;
use capstan_proto::rpc::v1;
use capstan_proto::topology::{Row, Topology};
use capstan_proto::users::{Conflict, DEFAULT_USER, OUTDATED, Stage, UserChange, UserRow};
use tonic::Status;

/// Before the first change of the default ACL user, commits an empty change that announces the use of ACL
/// users, and waits until every node has stored it. A node unaware of them would keep serving its
/// unrestricted default user when cut off.
///
/// The announcement cannot be undone, and makes nodes refuse clients while they are cut off. So it is made only
/// after every node has shown that it is running.
pub(super) async fn prepare(
    member: &GroupMember,
    judged: PreparedProposal,
    command: impl FnOnce(Operation) -> Command,
) -> Result<PreparedProposal, Status> {
    let Ok((_, FailoverCommands { operation, .. })) = &judged else { return Ok(judged) };
    let is_first = stores_first_default_user(member.raft.state().topology(), operation);
    if !is_first {
        return Ok(judged);
    }
    if let Err(rejection) = member.controller.until_all_are_heard().await? {
        return Ok(Err(rejection));
    }
    let announced = member.raft.submit(command(Operation::Users(UserChange::default()))).await;
    match announced.map_err(|error| propose_status(&error))?.outcome {
        Outcome::Done { version, .. } => {
            Ok(member.controller.until_all_know_of_users(version).await?.and(judged))
        }
        Outcome::Rejected(rejection) => Ok(Err(rejection)),
    }
}

/// Rejects the proposal of a node that does not know that the default user has been changed. A node that was removed while
/// it was cut off has missed the announcement, and still admits clients with its own password.
pub(super) fn check_proposer_knows_of_users(
    state: &State,
    obeys: Option<&v1::Obeyed>,
) -> Result<(), Rejection> {
    let seen = obeys.and_then(|obeys| StateId::try_from(obeys.seen?).ok());
    let Some(seen) = seen.filter(|seen| seen.version < state.version() && has_default_user(state.topology()))
    else {
        return Ok(());
    };
    if state.topology_at(seen.version).is_ok_and(|past| past.users.stage() != Stage::Unused) {
        return Ok(());
    }
    Err(Rejection::InWords { code: OUTDATED.to_owned(), redis: None, text: Conflict::Outdated.to_string() })
}

/// Returns whether the cluster state has the clients' password or the default ACL user.
fn has_default_user(topology: &Topology) -> bool {
    topology.users.get(DEFAULT_USER).is_some() || topology.users.password().is_some()
}

/// Returns whether `operation` is the first to store the clients' password or the default ACL user, directly or from a
/// standby's source.
fn stores_first_default_user(topology: &Topology, operation: &Operation) -> bool {
    if has_default_user(topology) {
        return false;
    }
    if let Operation::Pairing(request) = operation {
        let is_default =
            |row: &Row| matches!(row, Row::User(UserRow::User(name, Some(_))) if name == DEFAULT_USER);
        return topology.pairing.as_ref().is_some_and(|pairing| pairing.role == PairRole::Standby)
            && request.mirrored_rows().iter().any(is_default);
    }
    let Operation::Users(change) = operation else { return false };
    if change.password.is_some() {
        return topology.level >= change.level();
    }
    change.edits.iter().any(|edit| edit.name == DEFAULT_USER)
        && topology.owns_definitions()
        && topology.users.judge(change, 1).is_ok()
}
