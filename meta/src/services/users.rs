//! The Admin service's extra step before the default ACL user is first changed: it tells every node that ACL
//! users are in use.

use super::admin::PreparedProposal;
use super::propose_status;
use crate::controller::FailoverCommands;
use crate::host::GroupMember;
use crate::state::{Command, Operation, Outcome};
use capstan_proto::users::{DEFAULT_USER, UserChange};
use tonic::Status;

/// Before the first change of the default ACL user, commits an empty change that announces the use of ACL
/// users, and waits until every node has stored it. A node unaware of them would keep serving its
/// unrestricted default user when cut off.
pub(super) async fn prepare(
    member: &GroupMember,
    judged: PreparedProposal,
    command: impl FnOnce(Operation) -> Command,
) -> Result<PreparedProposal, Status> {
    let Ok((_, FailoverCommands { operation: Operation::Users(change), .. })) = &judged else {
        return Ok(judged);
    };
    let users = member.raft.state().topology().users.clone();
    let changes_default = change.edits.iter().any(|edit| edit.name == DEFAULT_USER);
    if !changes_default || users.get(DEFAULT_USER).is_some() || users.judge(change, 1).is_err() {
        return Ok(judged);
    }
    let announced = member.raft.submit(command(Operation::Users(UserChange::default()))).await;
    match announced.map_err(|error| propose_status(&error))?.outcome {
        Outcome::Done { version, .. } => {
            Ok(member.controller.until_all_know_of_users(version).await?.and(judged))
        }
        Outcome::Rejected(rejection) => Ok(Err(rejection)),
    }
}
