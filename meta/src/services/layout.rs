//! A node passes on `DFLYCLUSTER CONFIG`. Every node of a cluster does so with the same layout, and only the first is written
//! into the log.

use super::admin::reply;
use super::read_status;
use crate::host::Seated;
use crate::state::{Done, Outcome, Rejection};
use capstan_proto::layout::Layout;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use tonic::Status;

/// Why a layout is not proposed.
pub(super) async fn admit(seated: &Seated, layout: &Layout) -> Result<(), Rejection> {
    crate::maintenance::await_level(&seated.raft, Level::SIXTH).await?;
    seated.controller.judge_layout(layout).await
}

/// The answer, if the cluster has this layout already.
pub(super) async fn known(seated: &Seated, verb: &v1::Verb) -> Result<Option<v1::ProposeReply>, Status> {
    let Some(v1::verb::Verb::Layout(layout)) = &verb.verb else { return Ok(None) };
    seated.raft.read_index().await.map_err(read_status)?;
    let state = seated.raft.state();
    let is_known = Layout::try_from(layout.clone()).is_ok_and(|layout| state.has_layout(&layout));
    let version = state.version();
    Ok(is_known.then(|| reply(&Outcome::Done { version, done: Done::Updated }, false, version)))
}
