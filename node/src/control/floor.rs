//! Raises the floor of this primary's shard when a replica lacks a part of a MIGRATE (rule `one-copy-counts`).

use super::admin::MetaRequest;
use super::incarnation::IncarnationContext;
use capstan_proto::rpc::v1::asked::Ask;
use std::sync::Arc;

/// Proposes each position that a move waits for. A move asks again until the floor has risen, so a failed proposal needs
/// no retry here. Never returns.
pub(super) async fn run(incarnation: Arc<IncarnationContext>) {
    let mut wanted = incarnation.core.services.key_moves.wanted_floor();
    // `incarnation` owns the sender.
    while wanted.changed().await.is_ok() {
        let floor = *wanted.borrow_and_update();
        let is_due = incarnation
            .core
            .engine
            .topology()
            .led_by(incarnation.node)
            .is_some_and(|shard| shard.epoch == floor.epoch && shard.floor < Some(floor));
        let Some(proposer) = incarnation.core.admin.get().filter(|_| is_due) else { continue };
        let request = MetaRequest::Ask { node: incarnation.node, ask: Ask::RaiseFloor((&floor).into()) };
        if let Err(why) = proposer.change(request).await {
            tracing::debug!(%why, %floor, "cannot raise the floor of this shard yet");
        }
    }
}
