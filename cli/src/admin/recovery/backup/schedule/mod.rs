//! `capstan backup schedule`: takes a backup into a new folder of the destination, and then applies the
//! [`retention`]. It does so once, or at every interval.
//!
//! Backups must be taken and removed unattended, and an operator must learn when they stop. So the cluster
//! keeps a record of backups: a single one, however many schedules it has.
//!
//! The schedule's only state is the destination. A schedule in the meta leader would keep the bucket's
//! credentials in the Raft log, and move gigabytes beside the heartbeats. A backup is not read back before
//! the retention: that would double the transfer, and the server has checked each part against its signed
//! hash.

mod expiry;
mod retention;
#[cfg(test)]
mod tests;

pub(super) use retention::is_reserved_name;

use super::create::Contents;
use super::folder::Folder;
use super::manifest::Manifest;
use super::{create, record, stored};
use crate::admin::cleanup;
use crate::admin::client::connect_with_secret;
use crate::admin::peer::owners;
use crate::admin::view::View;
use crate::args::options::AdminOptions;
use crate::args::recovery::ScheduleArgs;
use crate::logging;
use crate::output::{self, Ended};
use crate::progress::StatusLines;
use capstan_proto::env::{Clock, RealClock, UnixMs};
use capstan_proto::event::{Facts, Loss};
use capstan_proto::ids::Version;
use capstan_proto::rpc::v1;
use capstan_proto::settings::UNFINISHED_RESTORE;
use retention::Series;
use serde_json::json;
use std::time::Duration;

/// The longest wait before a failed backup is tried again.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

pub(super) async fn run(args: &ScheduleArgs, options: &AdminOptions) -> Result<(), Ended> {
    let interval = Duration::from_secs(args.every);
    // A mistake in the arguments or the credentials ends the command. Later failures do not.
    let series = prepare(args, options).await?;
    if args.once {
        return back_up(&series, args.keep, options).await;
    }
    // A restart takes no extra backup, which would push an older one out of the retention.
    let mut delay = remaining(series.newest().await, interval, RealClock.wall());
    loop {
        if !delay.is_zero() {
            let next = output::time(RealClock.wall().0.saturating_add(delay.as_millis() as u64));
            StatusLines::new(options.json).print(&format!("the next backup starts at {next}"));
            tokio::time::sleep(delay).await;
        }
        let began = RealClock.boot();
        let taken = async { back_up(&prepare(args, options).await?, args.keep, options).await }.await;
        cleanup::finish().await;
        delay = match taken {
            Ok(()) => interval.saturating_sub(RealClock.boot().since(began)),
            Err(ended) => {
                logging::error(ended.why());
                interval.min(RETRY_DELAY_MAX)
            }
        };
    }
}

/// Returns the time until the backup after the one that began at `newest` is due.
fn remaining(newest: Option<UnixMs>, interval: Duration, now: UnixMs) -> Duration {
    let age = newest.map(|began| Duration::from_millis(now.0.saturating_sub(began.0)));
    age.map_or(Duration::ZERO, |age| interval.saturating_sub(age))
}

/// Records the schedule, and then opens the destination. In this order, `check` also reports a schedule that
/// has never worked.
async fn prepare(args: &ScheduleArgs, options: &AdminOptions) -> Result<Series, Ended> {
    let mut client = connect_with_secret(options).await?;
    let view = View::fetch(&mut client).await?;
    let group = view.topology.group.filter(|_| !owners(&view).is_empty()).ok_or_else(|| {
        Ended::refused("no backup was made: no shard has slots yet. Form the cluster with `capstan create`")
    })?;
    record::schedule(&mut client, Duration::from_secs(args.every)).await;
    let destination = Folder::open(&args.destination).await?;
    Ok(Series { destination, group: group.to_string(), interval_seconds: args.every })
}

/// Takes one backup. Older ones are removed only after it has been found complete in the destination.
async fn back_up(series: &Series, keep: u32, options: &AdminOptions) -> Result<(), Ended> {
    let began = RealClock.wall();
    let folder = series.folder(began);
    let written =
        tokio::time::timeout(retention::WRITE_TIME_MAX, create::write(&folder, Contents::All, options)).await;
    let written =
        written.unwrap_or_else(|_| Err(Ended::refused("no backup was made: it took more than a day")));
    let taken = written.inspect_err(|_| folder.remove_if_empty())?;
    let manifest = stored::manifest(&folder).await?;
    let retained = match reason_to_keep_all(&manifest, series) {
        Some(why) => Err(Ended::refused(why)),
        None => {
            async {
                check_not_rolled_back(options).await?;
                series.apply_retention(began, keep, latest_loss(options).await?).await
            }
            .await
        }
    };
    let (removed, spared) =
        retained.as_ref().map_or((&[][..], &[][..]), |it| (&it.removed[..], &it.spared[..]));
    taken.print(&folder, json!({ "dir": folder.to_string(), "removed": removed }), options.json);
    let mut lines = StatusLines::new(options.json);
    removed.iter().for_each(|name| lines.print(&format!("removed {name}")));
    spared.iter().for_each(|(name, why)| lines.print(&format!("kept {name}: {why}")));
    // The backup is good, so a job that is retried after a failure must not take another one.
    if let Err(ended) = retained {
        logging::error(&format!("warning: not all old backups were removed: {}", ended.why()));
    }
    Ok(())
}

/// Fails while nodes are ahead of the meta group, because the new backup then has the older state.
async fn check_not_rolled_back(options: &AdminOptions) -> Result<(), Ended> {
    match View::fetch(&mut connect_with_secret(options).await?).await?.ahead.is_empty() {
        true => Ok(()),
        false => Err(Ended::refused(
            "the meta group was rolled back, so they may have writes that the new one lacks: see `capstan check`",
        )),
    }
}

/// Returns the version of the cluster state at which a shard last lost all its data, if the newest 10,000
/// events of the history record such a loss.
async fn latest_loss(options: &AdminOptions) -> Result<Option<Version>, Ended> {
    let request = v1::HistoryRequest { linearizable: true, ..v1::HistoryRequest::default() };
    let events = connect_with_secret(options).await?.history(request).await?.events;
    Ok(events
        .iter()
        .rev()
        .filter(|event| is_data_lost(event))
        .find_map(|event| event.version?.try_into().ok()))
}

/// Returns whether an event promoted an empty node, took the slots from a shard whose nodes were all dead, or gave up
/// this cluster's data for that of a source.
fn is_data_lost(event: &v1::HistoryEvent) -> bool {
    let facts = Facts::of(event);
    facts.is_data_lost
        || facts.kind.replaces_data_with_source()
        || matches!(facts.loss, Some(Loss::All { .. }))
}

/// Returns why the new backup with this `manifest` cannot replace older ones, if that is so.
fn reason_to_keep_all(manifest: &Manifest, series: &Series) -> Option<&'static str> {
    if !series.owns(manifest) {
        return Some("the new one is not a backup of the same cluster's keys");
    }
    let is_mixed = manifest.state().is_some_and(|state| state.setting_number(UNFINISHED_RESTORE) > 0)
        || manifest.standby.as_ref().is_some_and(|standby| standby.has_unfinished_restore);
    is_mixed.then_some("a restore has not finished, and may need one of them")
}
