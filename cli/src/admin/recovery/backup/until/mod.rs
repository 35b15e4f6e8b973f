//! Point-in-time recovery (`--until`): builds a new backup from a base backup and the WALs that nodes have
//! retained. The result is restored like any other backup. `node/engine/src/backup/stamps.rs` explains the
//! timestamps in the log.
//!
//! Each shard's log is read twice ([`fetch`]). The first pass finds its position and its slots at the target
//! time ([`timeline`]), and the second copies the effects of those slots. This module changes nothing in the
//! cluster.
//!
//! Any member may supply frames, and the current primary's epochs say which are valid (I6). The result is
//! written as a backup, so that it is complete before anything changes, and outlives logs that the restore
//! itself may push out. The CLI needs disk space for it.

mod fetch;
mod timeline;

use super::draft::Draft;
use super::folder::Folder;
use super::manifest::{Data, Manifest, Shard, Standby, Tally, Until};
use super::stored::{self, Reader};
use crate::admin::client::connect_with_secret;
use crate::admin::peer::{LogRecord, Peer, Request, each_record};
use crate::admin::view::View;
use crate::args::location::BackupLocation;
use crate::args::options::AdminOptions;
use crate::output::{self, Ended};
use crate::progress::{Meter, StatusLines};
use capstan_node::store::Databases;
use capstan_proto::env::{Clock, RealClock, UnixMs};
use capstan_proto::event::Facts;
use capstan_proto::level::Level;
use capstan_proto::lineage::Ancestry;
use capstan_proto::rpc::v1;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::settings::LOG_RETENTION;
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::topology::{ShardRow, Topology};
use fetch::{EpochStarts, Fetch};
use std::collections::BTreeSet;
use timeline::Timeline;

/// A warning is printed if a primary's clock differs from this machine's by more than this.
const SKEW_MAX_MS: u64 = 500;
/// Maximum number of missing slot ranges listed in an error.
const LISTED_RANGES_MAX: usize = 8;
/// The target size of a block in a backup file. Whole frames are added until a block has at least this size.
const BLOCK_BYTES: usize = 4 << 20;

/// Builds the backup for the time `until` from the one in `folder`, and returns its folder. If an earlier
/// invocation has built it already, that one is reused, because the WALs may be gone by now.
pub(super) async fn backup(
    folder: &Folder,
    into: Option<&BackupLocation>,
    until: UnixMs,
    view: &View,
    options: &AdminOptions,
) -> Result<Folder, Ended> {
    let (base, time) = (stored::manifest(folder).await?, output::time(until.0));
    let into = match into {
        Some(location) => Folder::open(location).await?,
        None => folder.join(&format!("until-{}", time.replace(':', ""))),
    };
    if !stored::manifest(&into).await.is_ok_and(|made| made.taken == time && made.group == base.group) {
        let builder = BackupBuilder { options, view, folder, base: &base, until };
        builder
            .make(&into)
            .await
            .map_err(|ended| Ended::refused(format!("nothing was changed: {}", ended.why())))?;
    }
    StatusLines::new(options.json).print(&format!("the backup of {time} is in {into}"));
    Ok(into)
}

struct BackupBuilder<'a> {
    options: &'a AdminOptions,
    view: &'a View,
    folder: &'a Folder,
    base: &'a Manifest,
    until: UnixMs,
}

/// What is known about a shard's log after it has been scanned up to the time to restore.
struct Log<'a> {
    shard: &'a ShardRow,
    /// The shard's number and data file in the backup that this log is replayed onto, or `None` if that
    /// backup has no file for the shard.
    file: Option<(u32, &'a Data)>,
    epochs: EpochStarts,
    /// The batch after which copying the log into the new backup starts. The log has no gap from there on.
    from: u64,
    timeline: Timeline,
}

impl<'a> BackupBuilder<'a> {
    fn refusal_reason(&self) -> Option<String> {
        let (base, topology) = (self.base, &self.view.topology);
        if base.keys().is_none() || base.until.is_some() {
            return Some("--until needs a backup with keys that `capstan backup create` made".to_owned());
        }
        if base.group != topology.group.map(|group| group.to_string()) {
            return Some(
                "the backup is of another meta group, and only that group's nodes have the WAL".to_owned(),
            );
        }
        if self.view.ahead.keys().any(|node| topology.nodes.get(node).is_some_and(|row| row.shard.is_some()))
        {
            return Some("the meta group was rolled back, so the nodes' WALs may contradict each other: see `capstan check`".to_owned());
        }
        let rules = crate::rules::in_force().unwrap_or_default();
        if base.state().is_some_and(|state| is_abandoned(&state, topology, rules)) {
            return Some(
                "the cluster was put back to a time before the backup, so its WAL does not continue that backup: use an \
                 earlier or a later backup, or restore this one without --until"
                    .to_owned(),
            );
        }
        if self.until < self.taken() {
            return Some(format!(
                "the backup was taken at {}, after that time: use an earlier one",
                base.taken
            ));
        }
        let slots = self.slots_of_base();
        if let Some(slot) = Slot::all().find(|slot| topology.owner(*slot).is_some() && !slots.contains(slot))
        {
            return Some(format!("slot {slot} had no owner at the backup, and no WAL records what it held"));
        }
        (topology.setting_number(LOG_RETENTION) == 0)
            .then(|| format!("no WAL is retained ({LOG_RETENTION} is 0): restore without --until"))
    }

    async fn make(&self, into: &Folder) -> Result<(), Ended> {
        self.refusal_reason().map_or(Ok(()), |why| Err(Ended::refused(why)))?;
        let (mut logs, mut errors) = (Vec::new(), Vec::new());
        for shard in self.view.shards() {
            let file = self.base.shards.iter().find(|it| it.id == shard.id.to_string());
            let file = file.and_then(|it| Some((it.number, it.data.as_ref()?)));
            let timeline = Timeline::new(self.until, 0, Slot::all().collect());
            let mut log = Log { shard, file, epochs: EpochStarts(Vec::new()), from: 0, timeline };
            // A failure matters only if the shard had slots at the target time.
            errors.extend(
                self.scan_log(&mut log)
                    .await
                    .err()
                    .map(|ended| format!("shard {}: {}", shard.number, ended.why())),
            );
            logs.push(log);
        }
        let shares = self.assign_slots(&logs, &errors)?;
        let complete =
            logs.iter().filter(|log| log.timeline.covers_target()).map(|log| log.timeline.complete).min();
        let until =
            Until { from: self.base.taken.clone(), complete: output::time(complete.unwrap_or_default().0) };
        let standby = match self.has_replaced_data().await? {
            true => Some(Standby::default()),
            false => self.may_have_followed().then(|| Standby {
                complete: self.base.complete_before().map(str::to_owned),
                ..Standby::default()
            }),
        };
        let mut manifest = Manifest { until: Some(until), standby, ..Manifest::of(self.view, self.until) };
        manifest.shards.iter_mut().zip(shares).for_each(|(shard, slots)| shard.slots = slots);
        let sources = Vec::from_iter(
            manifest.shards.iter_mut().zip(&logs).filter(|(shard, _)| !shard.slots.is_empty()),
        );
        let mut draft = Draft::begin(into).await?;
        let base_bytes = |log: &Log<'_>| log.file.map_or(0, |(_, data)| data.file.bytes);
        draft.open(sources.iter().map(|(shard, log)| (shard.number, base_bytes(log)))).await?;
        for (place, (shard, log)) in sources.into_iter().enumerate() {
            let (file, stamp) = (self.write(log, shard, &mut draft, place).await?, &log.timeline.stamp);
            shard.data = Some(Data {
                position: stamp.position.to_string(),
                keys: stamp.keys,
                file,
                ..Data::default()
            });
        }
        draft.finish(&manifest).await
    }

    /// Reads a shard's log up to the time to restore, to find its position and slots at that time. It starts
    /// at the shard's position in the base backup, or at the oldest retained batch if the shard had no slots
    /// there.
    async fn scan_log(&self, log: &mut Log<'a>) -> Result<(), Ended> {
        log.epochs = self.epochs(log.shard).await?;
        if let Some((_, Data { position, .. })) = log.file {
            let cut =
                position.split_once(':').and_then(|(_, batch)| log.epochs.position(batch.parse().ok()?));
            let other = "its WAL does not continue from the backup: it has lost data since, or had too many failovers";
            log.from =
                cut.filter(|cut| cut.to_string() == *position).ok_or_else(|| Ended::refused(other))?.batch.0;
            log.timeline = Timeline::new(self.until, log.from, BTreeSet::new());
        }
        let (mut fetch, mut batch) = (Fetch::new(self.options, self.view, log.shard, &log.epochs), log.from);
        let taken = self.taken().0;
        let mut meter = Meter::new("of a WAL read", self.until.0.saturating_sub(taken), self.options.json);
        while !log.timeline.is_finished {
            match fetch.frames_after(batch).await {
                Ok(frames) => {
                    for frame in frames {
                        batch = frame.number();
                        each_record(&frame, databases_in_logs(&self.view.topology), &mut |told| {
                            log.timeline.note(batch, told)
                        })
                        .map_err(Ended::refused)?;
                    }
                }
                Err(_) if log.timeline.covers_target() => break,
                Err(Some(later)) if log.file.is_none() => {
                    log.timeline.skip(later);
                    (log.from, batch) = (later, later);
                }
                Err(_) => return Err(missing(&fetch, batch)),
            }
            meter.at(log.timeline.stamp.time.0.saturating_sub(taken));
        }
        if log.file.is_none() {
            log.from = log.from.max(log.timeline.last_empty);
        }
        log.timeline
            .covers_target()
            .then_some(())
            .ok_or_else(|| Ended::refused("it did not serve then, kept no WAL, or its clock has jumped"))
    }

    async fn epochs(&self, shard: &ShardRow) -> Result<EpochStarts, Ended> {
        let mut primary = Peer::of(self.options, self.view, shard.primary).await?;
        let asked = RealClock.wall().0;
        let reply = primary.call(&Request::Epochs(shard.id)).await?;
        let (ahead, behind) =
            (reply.time.0.saturating_sub(RealClock.wall().0), asked.saturating_sub(reply.time.0));
        for (ms, how) in
            [(ahead, "ahead of"), (behind, "behind")].into_iter().filter(|(ms, _)| *ms > SKEW_MAX_MS)
        {
            let (name, skew) = (&primary.name, output::duration(ms));
            crate::logging::error(&format!(
                "the time is read on the clock of {name}, which is {skew} {how} this machine's"
            ));
        }
        Ok(EpochStarts(reply.epochs))
    }

    /// Returns whether the cluster has given up its data for a copy of a source, between the base backup and the time to
    /// restore. Even writes that the backup has may then be missing.
    async fn has_replaced_data(&self) -> Result<bool, Ended> {
        let request = v1::HistoryRequest { linearizable: true, ..v1::HistoryRequest::default() };
        let events = connect_with_secret(self.options).await?.history(request).await?.events;
        let is_between = |event: &&v1::HistoryEvent| {
            event.version.and_then(|version| version.try_into().ok()) > self.base.state_version()
                && event.time_ms <= self.until.0.saturating_add(SKEW_MAX_MS)
        };
        Ok(events.iter().filter(is_between).any(|event| Facts::of(event).kind.replaces_data_with_source()))
    }

    /// Returns whether the cluster may have been a standby between the base backup and the time to restore. Its WAL does
    /// not say how far it was behind its source.
    fn may_have_followed(&self) -> bool {
        let (base, present) = (self.base.state().unwrap_or_default(), self.view.topology.pairing.as_deref());
        match (base.pairing.as_deref(), present) {
            (None, None) => false,
            (Some(_), None) => true,
            (None, Some(present)) => !present.role.is_source() || present.generation.number > 1,
            (Some(base), Some(present)) => {
                base.generation != present.generation || !base.role.is_source() || !present.role.is_source()
            }
        }
    }

    fn taken(&self) -> UnixMs {
        crate::time::parse(&self.base.taken).unwrap_or_default()
    }

    fn slots_of_base(&self) -> BTreeSet<Slot> {
        self.base.slots().flat_map(SlotRange::slots).collect()
    }

    /// Returns the slots to restore from each of `logs`. If some slots can be restored from none, the error
    /// explains why and suggests a time that can be restored.
    fn assign_slots(&self, logs: &[Log<'_>], errors: &[String]) -> Result<Vec<Vec<SlotRange>>, Ended> {
        let (timelines, needed) =
            (Vec::from_iter(logs.iter().map(|log| &log.timeline)), self.slots_of_base());
        timeline::assign_slots(&timelines, &needed).map_err(|lacking| {
            let mut named = Vec::from_iter(lacking.iter().take(LISTED_RANGES_MAX).map(SlotRange::to_string));
            named.extend((lacking.len() > LISTED_RANGES_MAX).then(|| "and more".to_owned()));
            let why = match errors.is_empty() {
                true => {
                    "they were open or being migrated, their shard is gone, or the WAL of their migration is gone"
                        .to_owned()
                }
                false => errors.join("; "),
            };
            let instead = match timeline::latest(&timelines, &needed).filter(|time| *time >= self.taken()) {
                Some(time) => {
                    format!("The latest earlier time that can be restored is --until {}", output::time(time.0))
                }
                None => format!("Only the backup itself can be restored, taken at {}", self.base.taken),
            };
            Ended::refused(format!("no WAL covers slots {} at that time ({why}). {instead}", named.join(" ")))
        })
    }

    /// Writes a shard's file of the new backup: the effects for its slots from the base backup, then those
    /// from its log up to the last timestamp record before the time to restore.
    async fn write(
        &self,
        log: &Log<'_>,
        shard: &Shard,
        draft: &mut Draft,
        place: usize,
    ) -> Result<Tally, Ended> {
        let (mut is_included, mut block) = (vec![false; usize::from(SLOTS)], Vec::new());
        shard.slots.iter().flat_map(SlotRange::slots).for_each(|slot| is_included[slot.index()] = true);
        let add = |block: &mut Vec<u8>, slot: Slot, effect: &[u8]| {
            block.extend_from_slice(if is_included[slot.index()] { effect } else { &[] });
        };
        if let Some((number, data)) = log.file {
            let mut reader = Reader::of(self.folder, number, data).await?;
            while reader.next(|slot, effect| add(&mut block, slot, effect)).await? {
                draft.append(place, &std::mem::take(&mut block)).await?;
            }
        }
        let (mut batch, last) = (log.from, log.timeline.stamp.position.batch.0);
        let mut fetch = Fetch::new(self.options, self.view, log.shard, &log.epochs);
        let mut meter = Meter::new("of a WAL copied", last.saturating_sub(batch), self.options.json);
        while batch < last {
            let frames = fetch.frames_after(batch).await.map_err(|_| missing(&fetch, batch))?;
            for frame in frames.iter().take_while(|frame| frame.number() <= last) {
                batch = frame.number();
                let read =
                    each_record(frame, databases_in_logs(&self.view.topology), &mut |told| match told {
                        LogRecord::Emptied(slot, effect) | LogRecord::Changed(slot, effect) => {
                            add(&mut block, slot, effect)
                        }
                        LogRecord::Stamp(_) => {}
                    });
                read.map_err(Ended::refused)?;
                if block.len() >= BLOCK_BYTES {
                    draft.append(place, &std::mem::take(&mut block)).await?;
                }
            }
            meter.at(batch - log.from);
        }
        draft.append(place, &block).await
    }
}

/// Returns the databases that the cluster's logs may have keys in.
fn databases_in_logs(topology: &Topology) -> Databases {
    if topology.is_plain() || topology.level < Level::PINNED_DATABASES {
        Databases::ByName(topology.databases().into())
    } else {
        Databases::Pinned
    }
}

/// Returns whether `present` does not descend from `backed_up`, the cluster state in a backup. The epochs of the backup
/// may then have been used again, for other writes (rule `same-history`).
fn is_abandoned(backed_up: &Topology, present: &Topology, rules: Rules) -> bool {
    match present.ancestry_of(backed_up.state_id()) {
        _ if !rules.on(Rule::SameHistory) => false,
        Ancestry::Included => false,
        Ancestry::Later => true,
        Ancestry::Forked => !backed_up.may_lack_lineage(),
    }
}

fn missing(fetch: &Fetch<'_>, batch: u64) -> Ended {
    let unasked =
        String::from_iter(fetch.failures.iter().map(|why| format!("; try again when this is fixed: {why}")));
    Ended::refused(format!("no node has the WAL after batch {batch}{unasked}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::Version;

    #[test]
    fn without_same_history_a_backup_from_an_abandoned_future_is_continued() {
        let at = |index| {
            let mut state = Topology::default();
            state.version = Version { generation: 0, index };
            state
        };
        assert!(is_abandoned(&at(9), &at(5), Rules::ALL));
        assert!(!is_abandoned(&at(9), &at(5), Rules::ALL.without(Rule::SameHistory)));
    }
}
