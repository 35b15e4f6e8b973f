//! Keeps `DIR/primaries` current: the lines of `DIR/pids` that belong to primaries.
//!
//! A column for the role in `pids` itself would break the programs that read two numbers from each line.

use crate::admin::client::Client;
use crate::admin::view::View;
use crate::keeper::Keeper;
use std::time::Duration;

const FILE: &str = "primaries";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Rewrites the file whenever a primary or its process has changed.
pub(super) async fn list(mut client: Client, keeper: &Keeper) -> ! {
    let (path, mut view, mut written) = (keeper.dir.join(FILE), View::default(), String::new());
    loop {
        // No primary changes while no meta server answers.
        view = View::fetch_or_stale(&mut client, false).await.unwrap_or(view);
        let text =
            lines_of_primaries(&view, &std::fs::read_to_string(keeper.dir.join("pids")).unwrap_or_default());
        if text != written {
            if let Err(why) = keeper.env.disk.replace(&path, text.as_bytes()) {
                tracing::warn!(path = %path.display(), %why, "the list of primaries cannot be written");
            }
            written = text;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes the file, whose process ids mean nothing while the cluster is stopped.
pub(super) fn remove(keeper: &Keeper) {
    let _ = std::fs::remove_file(keeper.dir.join(FILE));
}

fn lines_of_primaries(view: &View, pids: &str) -> String {
    let primaries = view.topology.shards.values().filter_map(|shard| view.topology.nodes.get(&shard.primary));
    let prefixes = Vec::from_iter(primaries.map(|node| format!("{} ", node.addresses.port)));
    pids.split_inclusive('\n')
        .filter(|line| prefixes.iter().any(|port| line.starts_with(port.as_str())))
        .collect()
}
