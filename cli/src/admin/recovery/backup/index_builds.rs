//! Waits for the search indexes at the end of a restore, so that a script can search as soon as the command exits.

use crate::admin::client::Client;
use crate::admin::peer::POLL_INTERVAL;
use crate::admin::view::View;
use crate::args::options::AdminOptions;
use crate::output::Ended;
use crate::progress::StatusLines;
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::rpc::v1;
use std::time::Duration;

/// Waits while a running member of a shard builds an index. Fails if no build advances within the timeout. A build
/// that waits for memory is not reported, and so not awaited.
pub(super) async fn wait(client: &mut Client, options: &AdminOptions) -> Result<(), Ended> {
    let (mut view, mut progress) = (View::fetch(client).await?, StatusLines::new(options.json));
    if view.topology.search_indexes.is_empty() {
        return Ok(());
    }
    let (restored_at, mut before, mut advanced_at) = (view.topology.version, Vec::new(), RealClock.boot());
    loop {
        let builds = unfinished(&view, restored_at);
        let Some((node, _)) = builds.first() else { return Ok(()) };
        let address = view.address(*node);
        if builds != before {
            (before, advanced_at) = (builds, RealClock.boot());
        } else if RealClock.boot().since(advanced_at) > Duration::from_secs(options.timeout) {
            return Err(Ended::refused(format!("{address} makes no progress")));
        }
        progress.print(&format!("{address} is building its search indexes"));
        tokio::time::sleep(POLL_INTERVAL).await;
        view = View::fetch(client).await?;
    }
}

/// Returns the members that are building an index, or whose last heartbeat is older than version `restored_at`.
fn unfinished(view: &View, restored_at: Version) -> Vec<(NodeId, Option<v1::IndexBuild>)> {
    let members = view.topology.nodes.values().filter(|row| row.shard.is_some() && !row.is_failed());
    let builds = members.filter_map(|row| {
        let report = view.reports.get(&row.id)?;
        let build = report.health.index_build.clone();
        (build.is_some() || report.version < restored_at).then_some((row.id, build))
    });
    builds.collect()
}
