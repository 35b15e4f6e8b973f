//! Handles the migrations that the meta leader announces on the heartbeat stream. `engine/announcements/`
//! pauses their slots.

use super::incarnation::IncarnationContext;
use capstan_node_engine::engine::announcements;
use capstan_node_engine::view::lease::{LeaseSource, PrimaryRole};
use capstan_proto::ids::{ShardId, Version};
use capstan_proto::migration::Migration;
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// The announcements that have arrived and are not handled yet.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The newest announcement for each source shard, with the version of the cluster state that it follows.
    waiting: Mutex<BTreeMap<ShardId, (Migration, Version)>>,
    arrived: Notify,
}

/// Queues an announcement. One that is ignored only makes its migration take two commits.
pub(super) fn receive(
    incarnation: &IncarnationContext,
    announced: v1::Migration,
    version: Option<v1::Version>,
) {
    let (Ok(migration), Some(Ok(version))) = (Migration::try_from(announced), version.map(Version::try_from))
    else {
        return tracing::error!("cannot decode the announcement of a migration");
    };
    if incarnation.core.engine.topology().shards.contains_key(&migration.id.source) {
        incarnation.announcements.waiting.lock().insert(migration.id.source, (migration, version));
        incarnation.announcements.arrived.notify_one();
    }
}

/// Handles each announcement once its version of the cluster state has taken effect. Never returns.
pub(super) async fn run(incarnation: Arc<IncarnationContext>) {
    let mut in_force = incarnation.in_force.subscribe();
    loop {
        let next = incarnation.announcements.waiting.lock().pop_first();
        let Some((_, (migration, version))) = next else {
            incarnation.announcements.arrived.notified().await;
            continue;
        };
        // This cannot fail: `incarnation` owns the sender.
        let _ = in_force.wait_for(|reached| *reached >= version).await;
        // Only a commit ends the pause. Without a grant, the meta group may have no quorum to make one.
        let has_grant = incarnation.with_lease(|lease, now| lease.source(now) == Some(LeaseSource::Grant));
        if has_grant && announcements::accept(&incarnation.core.engine, &migration) {
            let core = Arc::clone(&incarnation.core);
            incarnation.offload.run(move || announcements::confirm_stopped(&core.engine, &migration)).await;
            incarnation.heartbeat_now.notify_one();
        }
    }
}

/// Returns the reports for a heartbeat that claims `claim`.
pub(super) fn reports(
    incarnation: &IncarnationContext,
    claim: Option<PrimaryRole>,
) -> Vec<v1::AnnouncedMigration> {
    let reports = incarnation.core.engine.announcements.reports(claim).into_iter();
    reports
        .map(|(migration, keys)| v1::AnnouncedMigration { migration: Some((&migration).into()), keys })
        .collect()
}
