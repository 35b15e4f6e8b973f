//! The Admin service's extra steps around a change to the ACL users or function libraries. Before the default
//! user is first changed, it tells every node that ACL users are in use. After a change is committed, it
//! waits for the nodes to apply it.

use super::admin::PreparedProposal;
use super::propose_status;
use crate::controller::FailoverCommands;
use crate::host::GroupMember;
use crate::state::{Body, Command, Outcome};
use capstan_proto::users::{DEFAULT_USER, UserChange};
use tonic::Status;

/// Before the first change of the default ACL user, commits an empty change that announces the use of ACL
/// users, and waits until every node has stored it. A node unaware of them would keep serving its
/// unrestricted default user when cut off.
pub(super) async fn prepare(
    member: &GroupMember,
    judged: PreparedProposal,
    command: impl FnOnce(Body) -> Command,
) -> Result<PreparedProposal, Status> {
    let Ok((_, FailoverCommands { body: Body::Users(change), .. })) = &judged else { return Ok(judged) };
    let users = member.raft.state().topology().users.clone();
    let changes_default = change.edits.iter().any(|edit| edit.name == DEFAULT_USER);
    if !changes_default || users.get(DEFAULT_USER).is_some() || users.judge(change, 1).is_err() {
        return Ok(judged);
    }
    let announced = member.raft.submit(command(Body::Users(UserChange::default()))).await;
    match announced.map_err(|error| propose_status(&error))?.outcome {
        Outcome::Done { version, .. } => {
            Ok(member.controller.until_all_know_of_users(version).await?.and(judged))
        }
        Outcome::Rejected(rejection) => Ok(Err(rejection)),
    }
}

/// The nodes that must apply a committed change before the reply is sent.
#[derive(Debug, Clone, Copy)]
pub(super) enum Propagation {
    NoNodes,
    LiveMembers,
    /// Every node, except those that refuse all client commands because their ACL users may be out of date.
    AllNodes,
}

impl Propagation {
    pub(super) const fn of(body: &Body) -> Self {
        if matches!(body, Body::Users(_)) {
            Self::AllNodes
        } else if matches!(body, Body::Libraries(_)) {
            Self::LiveMembers
        } else {
            Self::NoNodes
        }
    }

    /// Waits for the nodes, and returns the outcome to reply with: `outcome`, or an error if a change of
    /// users may not be in force everywhere.
    pub(super) async fn wait(self, member: &GroupMember, outcome: Outcome) -> Result<Outcome, Status> {
        let Outcome::Done { version, .. } = outcome else { return Ok(outcome) };
        let applied = match self {
            Self::NoNodes => Ok(()),
            Self::LiveMembers => Ok(member.controller.until_spread(version).await?),
            Self::AllNodes => member.controller.until_users_apply(version).await?,
        };
        Ok(applied.map_or_else(Outcome::Rejected, |()| outcome))
    }
}
