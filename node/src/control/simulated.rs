//! Entry points for the simulation of a pair of clusters, whose nodes have no client connections.

use super::Control;
use super::standby::{calls, questions};
use capstan_proto::rpc::v1;
use std::sync::Arc;

/// Answers STANDBY CALL on a connection without TLS.
pub async fn answer_call(core: Arc<Control>, call: v1::PeerCall) -> v1::PeerReply {
    calls::answer(core, call, false).await
}

/// Calls the other cluster for an administrator.
pub async fn answer_question(core: &Arc<Control>, question: v1::PeerQuestion) -> v1::PeerAnswer {
    questions::answer(core, question).await
}
