//! Passes the source's unfinished restore on to a standby that is about to take writes without it.

use super::ask;
use crate::admin::change;
use crate::admin::client::Client;
use crate::admin::health::UNKNOWN_BACKUP_TIME_MS;
use crate::admin::view::View;
use crate::output::Ended;
use capstan_proto::pairing::PairRole;
use capstan_proto::rpc::v1::{self, verb::Verb};
use capstan_proto::settings::UNFINISHED_RESTORE;
use std::time::Duration;

/// Marks this cluster's data as partly restored if that of its source is. Nodes have `limit` to answer.
pub(super) async fn inherit_restore_marker(
    client: &mut Client,
    view: &View,
    limit: Duration,
) -> Result<(), Ended> {
    if view.topology.pairing.as_ref().is_none_or(|own| own.role != PairRole::Standby) {
        return Ok(());
    }
    let inspector = client.inspector().await?;
    if tokio::time::timeout(limit, ask::is_source_restoring(&inspector, view)).await == Ok(true) {
        let marker =
            v1::Setting { name: UNFINISHED_RESTORE.to_owned(), value: UNKNOWN_BACKUP_TIME_MS.to_string() };
        change::ask(client, None, Verb::SetSetting(marker)).await?;
    }
    Ok(())
}
