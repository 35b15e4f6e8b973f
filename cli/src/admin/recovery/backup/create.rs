//! `capstan backup create`: copies every primary until each copy has caught up with its log, pauses all
//! primaries together to fix a consistent cut, and then copies the remaining writes up to that cut.
//!
//! Each primary copies its own slots under its own lease, so a failover or a migration aborts an attempt but
//! cannot corrupt it.

use super::draft::Draft;
use super::folder::Folder;
use super::manifest::{Data, Manifest, Standby};
use super::record;
use super::summary::print_summary;
use crate::admin::client::{Client, connect_with_secret};
use crate::admin::health::unfinished_restore;
use crate::admin::peer::{self, Peer, Reply, Request, call_all};
use crate::admin::standby::{complete_before, is_source_restoring, side::require_copy};
use crate::admin::unexplained::Unexplained;
use crate::admin::view::View;
use crate::args::options::AdminOptions;
use crate::logging;
use crate::output::{self, Ended};
use crate::progress::{Meter, StatusLines};
use capstan_proto::env::{Clock, RealClock};
use serde_json::json;
use std::time::Duration;

/// Maximum number of times that the copy of a backup is started before the subcommand fails.
const TRIES_MAX: u32 = 5;
/// The delay before a retry, long enough for the cause of the failure to appear in the cluster state.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest that the primaries stay paused while a backup waits for all of them to pause at once. If a
/// limit is exceeded, the backup tries again with the next one.
const PAUSE_LIMITS_MS: [u64; 6] = [50, 100, 250, 500, 1000, 1000];

/// What a backup holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    All,
    /// Shards, slots and settings, but no keys.
    Topology,
}

/// A backup that has been taken.
pub(super) struct Taken {
    manifest: Manifest,
    /// The longest client pause, or `None` for a topology-only backup.
    held: Option<Duration>,
}

impl Taken {
    /// Prints the final line. JSON output also has the fields of `more`.
    pub(super) fn print(&self, folder: &Folder, mut more: serde_json::Value, json: bool) {
        let held_ms = self.held.map(|held| held.as_secs_f64() * 1000.0);
        let waited =
            held_ms.map(|ms| format!("; clients were paused for at most {ms:.1} ms")).unwrap_or_default();
        more["held_ms"] = json!(held_ms);
        print_summary(&self.manifest, &format!("is in {folder}{waited}"), more, json);
    }
}

/// Writes a backup to `folder`. For a backup with keys, stores the time of the last backup in the cluster state. On a
/// standby, that is the time before which the backup has every write of the source.
pub(super) async fn write(
    folder: &Folder,
    contents: Contents,
    options: &AdminOptions,
) -> Result<Taken, Ended> {
    let mut draft = Draft::begin(folder).await?;
    let failed = |ended: Ended| Ended::refused(format!("no backup was made: {}", ended.why()));
    let mut client = connect_with_secret(options).await.map_err(failed)?;
    let taken = take(&mut client, contents, options, &mut draft).await.map_err(failed)?;
    draft.finish(&taken.manifest).await?;
    if taken.manifest.standby.as_ref().is_some_and(|standby| standby.has_unfinished_restore) {
        logging::error(
            "warning: this backup mixes restored and earlier keys, because a restore at the source has not finished",
        );
    }
    match taken.manifest.complete_before().and_then(crate::time::parse) {
        _ if contents == Contents::Topology => {}
        Some(time) => record::backup(&mut client, time).await,
        None => logging::error(
            "warning: `capstan check` will not count this backup, because it is unknown which writes of the other \
             cluster it has: see `capstan standby`",
        ),
    }
    Ok(taken)
}

async fn take(
    client: &mut Client,
    contents: Contents,
    options: &AdminOptions,
    draft: &mut Draft,
) -> Result<Taken, Ended> {
    if contents == Contents::Topology {
        return Ok(Taken {
            manifest: Manifest::of(&View::fetch(client).await?, RealClock.wall()),
            held: None,
        });
    }
    let mut tries = 1;
    loop {
        let view = peer::wait_until_stable(client, options).await?;
        require_copy(&view)?;
        if tries == 1 {
            warn_if_incomplete(&view, options);
        }
        let ended = match copy(client, options, &view, draft).await {
            Err(ended) if tries < TRIES_MAX && !draft.has_given_up() => ended,
            taken => return taken,
        };
        tokio::time::sleep(RETRY_DELAY).await;
        StatusLines::new(options.json).print(&format!("{}; retrying", ended.why()));
        tries += 1;
    }
}

/// Warns if a backup of the cluster in `view` will not have all keys, or not of one instant.
fn warn_if_incomplete(view: &View, options: &AdminOptions) {
    // Standard output has only the result if that is JSON.
    let warn = |what: String| match options.json {
        true => logging::error(&format!("warning: {what}")),
        false => StatusLines::new(options.json).print(&format!("warning: {what}")),
    };
    if let Some(found) = unfinished_restore(view) {
        warn(format!("this backup will hold a mixture, as {}", found.what));
    }
    for keys in Unexplained::all(view) {
        let what = keys.finding().what;
        warn(format!("{what}, and this backup will lack them. Run `capstan repair`, and take another one"));
    }
    if let unassigned @ 1.. = view.unassigned_slots() {
        warn(format!(
            "this backup will lack the keys of {} without an owner. See `capstan check`, and take another one",
            output::counted(unassigned as u64, "slot")
        ));
    }
}

/// Makes one attempt at a backup, from the primary of each shard that has slots.
async fn copy(
    client: &mut Client,
    options: &AdminOptions,
    view: &View,
    draft: &mut Draft,
) -> Result<Taken, Ended> {
    let mut peers = peer::primaries(options, view).await?;
    let mut manifest = Manifest::of(view, RealClock.wall());
    let shards: Vec<_> = manifest.shards.iter_mut().filter(|shard| !shard.slots.is_empty()).collect();
    let memory_bytes = |node| view.reports.get(node).map_or(0, |report| report.health.memory_bytes);
    draft
        .open(peer::owners(view).into_iter().map(|shard| (shard.number, memory_bytes(&shard.primary))))
        .await?;
    for (peer, shard) in peers.iter_mut().zip(&shards) {
        peer.call(&Request::Copy(shard.slots.clone())).await?;
    }
    let mut meter = Meter::new("copied", peers.iter().map(|peer| peer.greeting.keys).sum(), options.json);
    copy_until_caught_up(&mut peers, draft, &mut meter).await?;
    // An upload shares this thread and the network, and would lengthen the pause.
    draft.settle().await?;
    if view.topology.pairing.as_ref().is_some_and(|pairing| !pairing.role.is_source()) {
        let inspector = client.inspector().await?;
        let complete = complete_before(&inspector, view).await.map(|time| output::time(time.0));
        let has_unfinished_restore = is_source_restoring(&inspector, view).await;
        manifest.standby = Some(Standby { complete, has_unfinished_restore });
    }
    let (cut, longest) = cut(&mut peers).await?;
    manifest.taken = output::time(RealClock.wall().0);
    let mut data = copy_until_caught_up(&mut peers, draft, &mut meter).await?;
    data.iter_mut().zip(cut).for_each(|(data, cut)| data.keys = cut.keys);
    shards.into_iter().zip(data).for_each(|(shard, data)| shard.data = Some(data));
    Ok(Taken { manifest, held: Some(longest) })
}

/// Copies data from `peers` into `draft` until all of them have caught up with their logs. Those that catch
/// up early keep streaming new writes. Only one reply is in memory at a time.
async fn copy_until_caught_up(
    peers: &mut [Peer],
    draft: &mut Draft,
    meter: &mut Meter,
) -> Result<Vec<Data>, Ended> {
    loop {
        for peer in &mut *peers {
            peer.send(&Request::Next, &[]).await?;
        }
        let (mut all, mut all_caught_up) = (Vec::new(), true);
        for (place, peer) in peers.iter_mut().enumerate() {
            let Reply { done, keys, position, payload: load, .. } = peer.reply().await?;
            let file = draft.append(place, &load).await?;
            all.push(Data { from: peer.name.clone(), position: position.to_string(), keys, file });
            all_caught_up &= done;
        }
        if all_caught_up {
            return Ok(all);
        }
        meter.at(all.iter().map(|data| data.keys).sum());
    }
}

/// Pauses all primaries at the same time, to fix the instant that the backup represents. Returns each one's
/// position and key count at that instant, and the longest pause of all tries.
async fn cut(peers: &mut [Peer]) -> Result<(Vec<Reply>, Duration), Ended> {
    let mut longest = Duration::ZERO;
    for limit in PAUSE_LIMITS_MS.map(Duration::from_millis) {
        let began = RealClock.boot();
        let cut = call_all(peers, &Request::Hold(limit)).await?;
        let lasted = call_all(peers, &Request::Go).await?;
        longest = longest.max(RealClock.boot().since(began));
        if lasted.iter().all(|reply| reply.done) {
            return Ok((cut, longest));
        }
    }
    Err(Ended::refused(
        "the primaries could not be paused at the same time: look for long commands (SLOWLOG) or a slow network",
    ))
}
