//! Checks on replicas during a restore. A restore does not start if a replica would stall it, and does not
//! finish until every replica has all the data durably.

use crate::admin::client::Client;
use crate::admin::peer::{LOOK_EVERY, Peer, Request, owners};
use crate::admin::view::View;
use crate::args::options::Ask;
use crate::output::{Code, Ended};
use crate::progress::StatusLines;
use capstan_proto::env::{Boot, Clock, RealClock};
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::topology::NodeRow;

fn living(view: &View, shard: ShardId) -> impl Iterator<Item = &NodeRow> {
    let replicas = view.topology.shards.get(&shard).into_iter().flat_map(|shard| &shard.replicas);
    replicas.filter_map(|node| view.topology.nodes.get(node)).filter(|row| !row.dead)
}

/// Fails if a replica that could be promoted is unreachable, because each step of a restore waits for those
/// replicas (rule `target-has-all-data`).
pub(super) async fn are_there(ask: &Ask, view: &View) -> Result<(), Ended> {
    for row in owners(view).iter().flat_map(|shard| living(view, shard.id)).filter(|row| row.whole) {
        let absent = |ended: Ended| {
            Ended::refused(format!("{}. Start that replica, or run `capstan lost`", ended.why()))
        };
        Peer::of(ask, view, row.id).await.map_err(absent)?;
    }
    Ok(())
}

/// Waits until every running member is promotable and has its shard's log up to the position in `ends`,
/// fsynced if it keeps a WAL. Fails at the deadline `until`.
pub(super) async fn have(
    client: &mut Client,
    ask: &Ask,
    ends: &[(ShardId, Position)],
    until: Boot,
) -> Result<(), Ended> {
    let mut progress = StatusLines::new(ask.json);
    for &(shard, end) in ends {
        while let Err(ended) = all_have(client, ask, shard, end).await {
            if RealClock.boot() >= until {
                let message = format!(
                    "the backup is restored on the primaries, but not yet on every replica (`capstan check`): {}",
                    ended.why()
                );
                return Err(Ended::Badly { code: Code::Unknown, message });
            }
            progress.say(ended.why());
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
    Ok(())
}

async fn all_have(client: &mut Client, ask: &Ask, shard: ShardId, end: Position) -> Result<(), Ended> {
    let view = View::now(client).await?;
    // Check the primary too, because it may have changed.
    let primary = view.topology.shards.get(&shard).map(|shard| shard.primary);
    for row in living(&view, shard).chain(primary.and_then(|node| view.topology.nodes.get(&node))) {
        let is_in_sync = row.whole || Some(row.id) == primary;
        let has = is_in_sync && Peer::of(ask, &view, row.id).await?.call(&Request::Sync(end)).await?.done;
        let what = if is_in_sync { "has not caught up yet" } else { "is syncing" };
        has.then_some(()).ok_or_else(|| Ended::refused(format!("{} {what}", view.address(row.id))))?;
    }
    Ok(())
}
