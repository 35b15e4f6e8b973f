//! From the files of the last life to a node that logs: one thread reads and checks, all cores apply.
//!
//! The data grows in a shadow, so a start that is refused has shown nothing to anybody; nor has it changed a file.

use super::folder::Folder;
use super::format::Name;
use super::ledger::Footing;
use super::recovery::{Consent, Found, Recovered};
use super::{DiskError, checkpoint, tending};
use crate::cluster::life::Offload;
use crate::config::Key;
use crate::core::{Mode, NodeCore};
use crate::files;
use crate::files::start::{Brought, Own};
use crate::log::Frame;
use crate::log::ring::Ring;
use crate::store::shadow::Shadow;
use capstan_proto::ids::Position;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};

/// Frames are handed to the threads in parcels of so many bytes, of which so many wait at most.
const PARCEL: usize = 512 * 1024;
const PARCELS_MAX: usize = 32;
/// Each thread decodes everything: more of them would do little else.
const THREADS_MAX: usize = 16;
/// An import counts as so many batches: more than a replica can have got that were never written here (I6).
const IMPORT_BATCHES: u64 = 1_000_000_000;

/// Loads what the last life has left, and has everything logged from now on if the settings say so. The node's folder is locked,
/// and nothing is served yet.
pub async fn start(core: &Arc<NodeCore>) -> Result<(), DiskError> {
    if let Some(folder) = Folder::of(core) {
        let (of, at) = (Arc::clone(core), folder.clone());
        let opened = Offload::of(&core.env).run(move || open(&of, &at)).await;
        let failed = || DiskError::Refused("loading the data has failed".into());
        let (mut brought, of) = (opened.ok_or_else(failed)??, Arc::clone(core));
        tending::start(core, folder);
        if brought.was_read && !core.log.journal().until_durable(0).await {
            // No log has what they hold: they keep their names.
            brought = Brought::default();
        }
        Offload::of(&core.env).run(move || brought.finish(&of)).await.ok_or_else(failed)??;
    }
    core.disk.opened();
    Ok(())
}

/// Whether an earlier life has left a log here. Blocks.
#[must_use]
pub fn has_data(core: &NodeCore) -> bool {
    let listing = Folder::of(core).and_then(|folder| folder.list().ok());
    listing.is_some_and(|listing| listing.contains_key(&Name::Manifest))
}

/// Where the log in the node's folder ends, in words that are the same only if nothing was logged in between. Blocks.
pub(crate) fn log_end(core: &NodeCore) -> Option<String> {
    let found = Found::in_folder(&Folder::of(core)?).transpose()?;
    Some(found.map_or(end_of(0, 0), |found| end_of(found.manifest.stream, found.last())))
}

/// The ends of a log that has nothing newer than memory has now: where it is, and where it will be unless its disk fails. Blocks.
pub(crate) fn log_ends(core: &NodeCore) -> Vec<String> {
    let (mut ends, journal) = (Vec::from_iter(log_end(core)), core.log.journal());
    if journal.is_on() {
        let last = core.log.seal().batch.0;
        // A log that a power cut has left shorter would not be known again.
        journal.urge(last);
        ends.push(end_of(journal.state.lock().ledger.history.stream, last));
    }
    ends
}

fn end_of(stream: u64, batch: u64) -> String {
    format!("{stream:016x}-{batch}")
}

/// Files of Redis have filled a node whose log held nothing. Where it was the primary, and that log is complete, no copy of its
/// epoch has anything either: the files count as its last write. Anywhere else they have no position, and any copy comes first.
fn place_import(core: &NodeCore, mut recovered: Recovered) {
    let led =
        core.id.get().and_then(|id| core.topology.load().led_by(*id).map(|shard| (shard.id, shard.epoch)));
    let Some(shard) =
        recovered.shard.filter(|shard| recovered.complete && led == Some((*shard, recovered.position.epoch)))
    else {
        if recovered.shard.is_some() {
            let complete = recovered.complete;
            tracing::warn!(
                complete,
                ?led,
                "this node is not known to have stopped as the primary of an empty shard: any other copy comes before the files"
            );
        }
        return core.log.start_over(Position::default(), Vec::new());
    };
    recovered.position.batch.0 += IMPORT_BATCHES;
    core.log.start_over(recovered.position, core.log.epochs());
    core.log.journal().belongs_to(shard);
    core.replication.log_is_of(shard);
    core.disk.has_recovered(recovered, 0);
}

/// Blocks.
pub(super) fn open(core: &NodeCore, folder: &Folder) -> Result<Brought, DiskError> {
    let journal = core.log.journal();
    journal.prepare(folder, core.env.random.u64());
    tending::obey(core);
    let is_wanted = tending::is_wanted(core);
    let mut loaded = load(core, folder)?;
    let own = match &loaded {
        Some((_, recovered)) if recovered.keys > 0 => Own::Keys,
        Some(_) => Own::Empty,
        None if is_wanted => Own::Missing,
        None => Own::Off,
    };
    let brought = files::start::read(core, own, &folder.dir)?;
    if let Some((_, recovered)) = loaded.take_if(|_| brought.was_read) {
        place_import(core, recovered);
    }
    let Some((found, mut recovered)) = loaded else {
        if is_wanted {
            tending::switch(core, |ledger, last| ledger.begin(Footing::Anew, last));
        }
        return Ok(brought);
    };
    let end = recovered.position.batch.0;
    // The doubt outlasts this life, whose witness will know no better than the files.
    let ended =
        found.end_at(end).and_then(|()| if recovered.stale { found.promise_nothing(end) } else { Ok(()) });
    tending::switch(core, |ledger, last| {
        ledger.shard = recovered.shard;
        ledger.resume(found.manifest.stream, last, recovered.bytes - found.manifest.tally.bytes);
        ledger.history.roll = found.roll.take();
        ledger.history.roll.base(&found.manifest);
    });
    if let Err(error) = &ended {
        tracing::warn!(%error, "the log cannot go on where it ends: a checkpoint comes first");
        journal.change(|state| state.ledger.give_up(found.synced()));
    }
    match recovered.shard {
        Some(shard) if core.mode == Mode::Cluster => _ = core.replication.log_is_of(shard),
        // What was counted elsewhere means nothing here.
        shard
            if shard.is_some() || core.mode == Mode::Cluster && recovered.position != Position::default() =>
        {
            (recovered.shard, recovered.position) = (None, Position::default());
            core.log.start_over(recovered.position, Vec::new());
            tending::switch(core, |ledger, _| ledger.shard = None);
        }
        Some(_) | None => {}
    }
    // What cannot be removed now is after the next checkpoint.
    let _ = checkpoint::sweep(core, folder, 0);
    core.disk.has_recovered(recovered, found.manifest.tally.bytes);
    Ok(brought)
}

/// Fills the lanes. Says from which history, if that is to go on.
fn load(core: &NodeCore, folder: &Folder) -> Result<Option<(Found, Recovered)>, DiskError> {
    if !tending::is_wanted(core) {
        if has_data(core) {
            core.disk.has_unread.store(true, Relaxed);
            let dir = folder.dir.display();
            tracing::warn!(%dir, "there is data here, which is not loaded: start with `--appendonly yes` to have it");
            if let Ok(Some(found)) = Found::in_folder(folder)
                && let Err(error) = found.promise_nothing(found.synced())
            {
                tracing::warn!(%dir, %error, "it could not be marked as stale");
            }
        }
        return Ok(None);
    }
    let Some(found) = Found::in_folder(folder)? else { return Ok(None) };
    let began = core.env.clock.boot();
    core.disk.begin_loading(found.bytes());
    let mut ring = found.ring(usize::try_from(core.config.size(Key::ReplBacklogSize)).unwrap_or(usize::MAX));
    let mut shadow = Shadow::of(&core.lanes);
    let mut recovered = replay(core, &found, &mut ring, &mut shadow)?;
    shadow.swap_into(&core.lanes, || core.log.restore(ring));
    recovered.keys = core.lanes.by_database().iter().map(|database| database.keys).sum();
    let Recovered { keys, position, batches, bytes, complete, .. } = recovered;
    if let Some(cut) = &recovered.cut {
        tracing::warn!(%cut, last = %position, "the end of the log is cut off");
    }
    let seconds = core.env.clock.boot().since(began).as_secs_f64();
    tracing::info!(keys, %position, batches, bytes, seconds, complete, "the data is recovered");
    Ok(Some((found, recovered)))
}

fn replay(
    core: &NodeCore,
    found: &Found,
    ring: &mut Ring,
    shadow: &mut Shadow,
) -> Result<Recovered, DiskError> {
    let consent =
        if core.config.shown(Key::Recover) == "strict" { Consent::Strict } else { Consent::TruncateTail };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let (mut queues, mut threads) = (Vec::new(), Vec::new());
        for mut share in shadow.shares(cores.min(THREADS_MAX)) {
            let (queue, parcels) = mpsc::sync_channel::<Arc<Vec<Frame>>>(PARCELS_MAX);
            let apply = move || parcels.into_iter().try_for_each(|parcel| share.apply(&parcel));
            let thread = std::thread::Builder::new().name("recovery".into()).spawn_scoped(scope, apply);
            threads.push(thread.map_err(|error| found.unfit(error))?);
            queues.push(queue);
        }
        let hand_out = move |parcel: Vec<Frame>| {
            let parcel = Arc::new(parcel);
            let taken = queues.iter().all(|queue| queue.send(Arc::clone(&parcel)).is_ok());
            (taken && !core.stopping.has_begun()).then_some(()).ok_or_else(|| found.unfit("the node stops"))
        };
        let (mut parcel, mut bytes) = (Vec::new(), 0);
        let read = found.read(consent, ring, |frame| {
            parcel.push(frame.clone());
            bytes += frame.bytes().len();
            if bytes < PARCEL {
                return Ok(());
            }
            core.disk.loaded(bytes as u64);
            // A large parcel takes the places of several.
            (0..(std::mem::take(&mut bytes) / PARCEL).min(PARCELS_MAX))
                .try_for_each(|_| hand_out(std::mem::take(&mut parcel)))
        });
        let read = read.and_then(move |recovered| hand_out(parcel).map(|()| recovered));
        // A thread that has given up knows better why.
        for thread in threads {
            thread.join().map_err(|_| found.unfit("a thread has failed"))?.map_err(|why| found.unfit(why))?;
        }
        read
    })
}
