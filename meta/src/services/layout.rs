//! Handles a `DFLYCLUSTER CONFIG` forwarded by a node. Every node of the cluster forwards the same layout,
//! and only the first request is written to the log.

use super::admin::reply;
use super::read_status;
use crate::host::GroupMember;
use crate::state::{Done, Outcome, Rejection};
use capstan_proto::layout::Layout;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use tonic::Status;

/// Checks whether `layout` may be proposed.
pub(super) async fn admit(member: &GroupMember, layout: &Layout) -> Result<(), Rejection> {
    crate::maintenance::await_level(&member.raft, Level::LAYOUTS).await?;
    member.controller.check_layout(layout).await
}

/// Returns a success reply if the cluster already has the requested layout.
pub(super) async fn known(member: &GroupMember, verb: &v1::Verb) -> Result<Option<v1::ProposeReply>, Status> {
    let Some(v1::verb::Verb::Layout(layout)) = &verb.verb else { return Ok(None) };
    member.raft.read_index().await.map_err(read_status)?;
    let state = member.raft.state();
    let is_known = Layout::try_from(layout.clone()).is_ok_and(|layout| state.has_layout(&layout));
    let version = state.version();
    Ok(is_known.then(|| reply(&Outcome::Done { version, done: Done::Updated }, false, version)))
}
