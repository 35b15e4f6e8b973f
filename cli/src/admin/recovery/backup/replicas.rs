//! Checks on replicas during a restore. A restore does not start if a replica would stall it, and does not
//! finish until every replica has all the data durably.

use crate::admin::client::Client;
use crate::admin::peer::{POLL_INTERVAL, Peer, Request, owners};
use crate::admin::view::View;
use crate::args::options::AdminOptions;
use crate::output::{Code, Ended};
use crate::progress::StatusLines;
use capstan_proto::env::{BootInstant, Clock, RealClock};
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::topology::NodeRow;

fn running_replicas(view: &View, shard: ShardId) -> impl Iterator<Item = &NodeRow> {
    let replicas = view.topology.shards.get(&shard).into_iter().flat_map(|shard| &shard.replicas);
    replicas.filter_map(|node| view.topology.nodes.get(node)).filter(|row| !row.dead)
}

/// Fails if a replica that could be promoted is unreachable, because each step of a restore waits for those
/// replicas (rule `target-has-all-data`).
pub(super) async fn check_reachable(options: &AdminOptions, view: &View) -> Result<(), Ended> {
    for row in owners(view).iter().flat_map(|shard| running_replicas(view, shard.id)).filter(|row| row.whole)
    {
        let absent = |ended: Ended| {
            Ended::refused(format!("{}. Start that replica, or run `capstan lost`", ended.why()))
        };
        Peer::of(options, view, row.id).await.map_err(absent)?;
    }
    Ok(())
}

/// Waits until the running members of each shard in `ends` are in sync, and have its log up to the position
/// given there, fsynced if they keep a WAL. Fails at the deadline `until`.
pub(super) async fn wait_until_caught_up(
    client: &mut Client,
    options: &AdminOptions,
    ends: &[(ShardId, Position)],
    until: BootInstant,
) -> Result<(), Ended> {
    let mut progress = StatusLines::new(options.json);
    for &(shard, end) in ends {
        while let Err(ended) = check_caught_up(client, options, shard, end).await {
            if RealClock.boot() >= until {
                let message = format!(
                    "the backup is restored on the primaries, but not yet on every replica (`capstan check`): {}",
                    ended.why()
                );
                return Err(Ended::Failure { code: Code::Unknown, message });
            }
            progress.print(ended.why());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn check_caught_up(
    client: &mut Client,
    options: &AdminOptions,
    shard: ShardId,
    end: Position,
) -> Result<(), Ended> {
    let view = View::fetch(client).await?;
    // Check the primary too, because a replica may have been promoted since the keys were restored.
    let primary = view.topology.shards.get(&shard).map(|shard| shard.primary);
    for row in running_replicas(&view, shard).chain(primary.and_then(|node| view.topology.nodes.get(&node))) {
        let is_in_sync = row.whole || Some(row.id) == primary;
        let has = is_in_sync && Peer::of(options, &view, row.id).await?.call(&Request::Sync(end)).await?.done;
        let what = if is_in_sync { "has not caught up yet" } else { "is syncing" };
        has.then_some(()).ok_or_else(|| Ended::refused(format!("{} {what}", view.address(row.id))))?;
    }
    Ok(())
}
