//! Background work for the WAL: applies settings, schedules checkpoints, monitors the disk's health, and
//! syncs the data at shutdown.

use super::checkpoint::{self, Unfinished};
use super::stall_detector::{StallDetector, Verdict, Wait};
use super::status::{Checkpoints, Progress, Trouble};
use super::{Persistence, aside, high_water_mark, watchdog};
use crate::config::Key;
use crate::engine::offload::Offload;
use crate::engine::stopping::GRACE;
use crate::log::wal::folder::Folder;
use crate::log::wal::watermarks::{Footing, Ledger, Policy};
use crate::log::wal::{Job, State, file_check};
use capstan_proto::env::Boot;
use capstan_proto::ids::Position;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks of the settings, the disk's health and the need for a checkpoint.
const TICK: Duration = Duration::from_millis(100);
/// Interval between checks that the WAL's files still exist.
const CALL_EVERY: Duration = Duration::from_secs(1);
/// Writers are slowed down while more than this many bytes are queued for the disk.
const BEHIND: usize = 64 << 20;
/// Maximum bytes queued for a failed disk. Beyond it the queue is dropped, and a new checkpoint is needed.
const KEPT_MAX: usize = 256 << 20;
/// A WAL with any writes gets a checkpoint this long after the last one, so that deleted data eventually
/// leaves the disk.
const AGE_MAX: Duration = Duration::from_secs(6 * 3600);
/// The pause before an automatic checkpoint, as a multiple of the duration of the previous one.
const LEISURE: u32 = 4;
/// Upper limit of that pause. It is skipped once the WAL exceeds twice the largest of the last checkpoint's
/// size, `auto-aof-rewrite-min-size` and `SKIP_PAUSE_BYTES`.
const REST_MAX: Duration = Duration::from_secs(60);
const LEISURE_BYTES: u64 = 128 << 20;
/// A node writes a checkpoint at shutdown if its WAL is larger than both this and the last checkpoint.
const WORTH_AT_THE_END: u64 = 16 << 20;
/// Maximum attempts to make the data durable at shutdown. Switching the WAL off and on again ends three WAL
/// histories, each of which can cost an attempt.
const TRIES_AT_THE_END: usize = 8;

/// Returns whether the settings ask for a WAL: `appendonly yes` and a data directory.
pub(super) fn is_wanted(core: &Persistence) -> bool {
    core.engine.config.number(Key::Appendonly) != 0 && !core.engine.config.text(Key::Dir).is_empty()
}

/// Applies the WAL settings. The fsync and write policies apply from the next reply on. A change of
/// `appendonly` follows shortly, in the background.
pub fn obey(core: &Persistence) {
    let journal = core.engine.log.journal();
    journal.change(|state| {
        state.ledger.policy = match core.engine.config.shown(Key::Appendfsync).as_str() {
            "always" => Policy::Always,
            "no" => Policy::No,
            _ => Policy::EverySecond,
        };
        state.workers_write = core.engine.config.shown(Key::Appendwrite) == "inline";
    });
    journal.alarm.send_replace(());
}

/// Switches the WAL on or off between two batches. `change` receives the position of the last batch.
/// Blocking.
pub(super) fn switch(core: &Persistence, change: impl FnOnce(&mut Ledger, Position)) {
    core.engine.log.switch_disk(core.engine.mode, |last| {
        core.engine.log.journal().change(|state| change(&mut state.ledger, last))
    });
}

/// Stops the disk threads when the maintenance task ends, even if it is aborted.
struct Tended(Arc<Persistence>);

impl Drop for Tended {
    fn drop(&mut self) {
        self.0.engine.log.journal().change(|state| state.has_ended = true);
    }
}

pub(super) fn start(core: &Arc<Persistence>, folder: Folder) {
    let tended = Tended(Arc::clone(core));
    *core.tending.lock() = Some(core.engine.spawn(async move {
        tokio::select! {
            biased;
            never = work(&tended.0) => match never {},
            never = look_after(&tended.0) => match never {},
            never = high_water_mark::run(&tended.0.engine, &folder) => match never {},
            never = aside::tend(&tended.0) => match never {},
            () = checkpoints(&tended.0, &folder) => {}
        }
        drop(tended);
    }));
}

/// The state of the disk after [`close`].
#[derive(Debug, Default)]
pub struct Closed {
    /// A disk operation may still be running and change the directory.
    pub is_busy: bool,
    /// Why the disk lacks some of the data, if it does.
    failure: Option<String>,
}

impl Closed {
    /// Returns an error if not all data could be written to disk.
    pub fn result(self) -> Result<(), String> {
        let Some(why) = self.failure else { return Ok(()) };
        Err(format!("its disk may lack the last writes ({why}). Check the disk, and the warnings in the log"))
    }
}

/// Syncs all data at shutdown, after the last client has been served. Gives up if the disk takes too long.
pub async fn close(core: &Persistence) -> Closed {
    let Some(mut task) = core.tending.lock().take() else { return Closed::default() };
    let journal = core.engine.log.journal();
    let _ = tokio::time::timeout(GRACE, until_switched_on(core)).await;
    core.engine.log.drain();
    core.is_to_close.store(true, Relaxed);
    journal.change(|state| state.ledger.policy = Policy::Always);
    journal.alarm.send_replace(());
    if journal.sickness().is_none() || journal.durable().is_none() {
        // A first checkpoint may be the only copy, so wait for it as long as it makes progress.
        let mut copied = None;
        while tokio::time::timeout(GRACE, &mut task).await.is_err() && journal.durable().is_none() {
            let now = core.checkpoints.lock().under_way.map(|progress| progress.moved);
            if std::mem::replace(&mut copied, now) == now {
                break;
            }
        }
    }
    let mut closed = Closed { is_busy: !task.is_finished(), failure: None };
    task.abort();
    if (journal.is_on() || is_wanted(core)) && journal.durable() < Some(core.engine.log.last().batch.0) {
        tracing::warn!(synced = journal.durable(), last = %core.engine.log.last(), "the disk does not hold everything");
        // A replica in a full sync has nothing on its disk either, but that is not a failure.
        closed.failure = match journal.sickness() {
            None if core.checkpoints.lock().failures > 0 => Some("no checkpoint could be written".into()),
            None if closed.is_busy => Some("the last sync or checkpoint did not end in time".into()),
            sickness => sickness,
        };
    }
    closed
}

fn perform(core: &Persistence, job: Job) {
    core.engine.log.journal().perform(job);
    // Release the replies on this thread, which is cheaper than waking a worker.
    core.engine.releases.release(&core.engine, core.engine.log.sent());
}

/// Runs the WAL's disk jobs once the WAL is switched on: on two threads, or in this task if the disk is
/// simulated and never blocks.
async fn work(core: &Arc<Persistence>) -> Infallible {
    let journal = core.engine.log.journal();
    journal.until(|journal| journal.is_on().then_some(())).await;
    while core.engine.env.disk.inline() {
        let take = journal.until(|journal| journal.state.lock().take(core.engine.now()));
        tokio::time::timeout(TICK, take).await.into_iter().for_each(|job| perform(core, job));
    }
    let thread = |core: Arc<Persistence>| {
        let run = move || {
            std::iter::from_fn(|| core.engine.log.journal().next_job()).for_each(|job| perform(&core, job))
        };
        std::thread::Builder::new().name("disk".into()).spawn(run)
    };
    for _ in 0..2 {
        while let Err(error) = thread(Arc::clone(core)) {
            tracing::error!(%error, "cannot start a WAL thread: writes may wait until it starts");
            tokio::time::sleep(10 * TICK).await;
        }
    }
    let of = Arc::clone(core);
    if let Err(error) =
        std::thread::Builder::new().name("stand-in".into()).spawn(move || watchdog::watch(&of.engine))
    {
        tracing::error!(%error, "cannot start the watchdog thread: a frozen file system may block a worker");
    }
    std::future::pending().await
}

/// Waits for an alarm or, while the WAL is on, for the next tick.
async fn next_look(core: &Persistence, alarm: &mut watch::Receiver<()>) {
    // `core` owns the sender, so the channel cannot close.
    match core.engine.log.journal().is_on() {
        true => _ = tokio::time::timeout(TICK, alarm.changed()).await,
        false => _ = alarm.changed().await,
    }
}

/// Returns why the disk counts as failed, if it does: an operation has failed or has run for `limit`. Time
/// before `awake` is not counted, so that a suspended process does not blame its disk.
fn sickness(state: &State, limit: Duration, awake: Boot, now: Boot) -> Option<String> {
    let works: &[_] = match state.ledger.footing {
        Footing::Off | Footing::Joining => &[],
        Footing::Anew => &[&state.writing, &state.syncing, &state.basing],
        Footing::Based => &[&state.writing, &state.syncing],
    };
    let hangs = works.iter().filter_map(|work| work.since).any(|since| now.since(since.max(awake)) >= limit);
    let failure = works.iter().find_map(|work| work.failure.clone());
    failure.or_else(|| hangs.then(|| format!("the disk has not answered for {} ms", limit.as_millis())))
}

/// Checks whether a primary's disk is stalled while the disks of its replicas make progress, and records
/// those replicas.
fn compare(core: &Persistence, detector: &mut StallDetector, now: Boot) {
    let (journal, sent) = (core.engine.log.journal(), core.engine.log.sent());
    let wait = {
        let state = journal.state.lock();
        let sync = state.syncing.since.filter(|_| state.ledger.waits_for_syncs());
        let (gate, call) = (state.ledger.gate(), sync.or(state.writing.since));
        let waits = core.engine.log.leads().0 != 0 && state.ledger.footing == Footing::Based && gate < sent;
        call.filter(|_| waits).map(|since| Wait { batch: gate + 1, since })
    };
    let ahead = wait.map(|wait| core.engine.log.have_synced(wait.batch)).unwrap_or_default();
    let by = match detector.look(
        wait,
        ahead,
        Duration::from_millis(core.engine.config.size(Key::DiskPatience)),
        now,
    ) {
        Verdict::Open => Vec::new(),
        Verdict::Urge => {
            (core.urge_replicas)(&core.engine);
            Vec::new()
        }
        Verdict::OutrunBy(replicas) => replicas,
    };
    if by != journal.outrun().0 {
        if !by.is_empty() {
            tracing::warn!("writers wait for this disk while a replica's disk responds: asking the replica to take over");
        }
        journal.change(|state| (state.outrun_by, state.outrun_at) = (by, Some(now)));
        journal.health.send_modify(|_| ());
    }
}

/// Switches the WAL on or off according to `appendonly`, and publishes the disk's health.
async fn look_after(core: &Arc<Persistence>) -> Infallible {
    let (journal, mut alarm) = (core.engine.log.journal(), core.engine.log.journal().alarm.subscribe());
    let (mut awake, mut looked, mut detector, mut was_shut) =
        (Boot(0), Boot(0), StallDetector::default(), false);
    loop {
        if is_wanted(core) != journal.is_on() {
            let (of, footing) =
                (Arc::clone(core), if journal.is_on() { Footing::Off } else { Footing::Joining });
            if footing == Footing::Off && journal.sickness().is_none() {
                // The files are about to become stale, so first remove their claim to hold every acknowledged
                // write.
                journal.change(|state| state.ledger.withdraw_promise());
                let said =
                    journal.until(|journal| (!journal.state.lock().ledger.owes_promise()).then_some(()));
                let _ = tokio::time::timeout(GRACE, said).await;
            }
            Offload::of(&core.engine.env)
                .run(move || switch(&of, |ledger, last| ledger.begin(footing, last)))
                .await;
        }
        let (now, limit) =
            (core.engine.now(), Duration::from_millis(core.engine.config.size(Key::DiskTimeout)));
        if now.since(std::mem::replace(&mut looked, now)) > 10 * TICK && journal.sickness().is_none() {
            awake = now;
        }
        let (sick, fails, queued) = {
            let mut state = journal.state.lock();
            // The watchdog has replaced the stuck worker and this task still runs, so the node need not give
            // up its lease.
            state.worker_is_writing &= state.stood_in != state.writing.since;
            (
                sickness(&state, limit, awake, now),
                state.writing.failure.is_some(),
                state.ledger.history.queued,
            )
        };
        compare(core, &mut detector, now);
        let is_shut = journal.gate() == 0;
        journal.health.send_if_modified(|_| std::mem::replace(&mut was_shut, is_shut) != is_shut);
        let is_stuck = fails || sick.is_some();
        core.set(Trouble::BEHIND, queued > BEHIND && !is_stuck);
        core.set(Trouble::SICK, sick.is_some());
        if sick != journal.sickness() {
            match &sick {
                Some(why) => {
                    tracing::error!(why, "the log cannot be written: writes are refused until it can")
                }
                None => tracing::info!("writes are accepted again"),
            }
            journal.health.send_replace(sick.clone());
        }
        if sick.is_some() {
            core.engine.releases.abandon(&core.engine);
        }
        // `change` also wakes the disk threads, for frames that a replication link delivered before it broke.
        // No disk I/O happens here.
        if is_stuck || queued > 0 {
            journal.change(|State { ledger, .. }| {
                (is_stuck && queued > KEPT_MAX).then(|| ledger.break_off(ledger.history.last))
            });
        }
        core.engine.releases.release(&core.engine, core.engine.log.sent());
        next_look(core, &mut alarm).await;
    }
}

/// Returns whether a checkpoint should start now.
fn is_due(ledger: &Ledger, last: &Checkpoints, (percentage, size_min): (u64, u64), now: Boot) -> bool {
    let (rested, took, grown) = (now.since(last.ended), last.took.unwrap_or_default(), ledger.history.grown);
    let is_long = percentage > 0
        && last.bytes + grown >= size_min
        && grown.saturating_mul(100) > last.bytes.saturating_mul(percentage);
    let is_old = percentage > 0 && grown > 0 && rested >= AGE_MAX;
    let rest = match last.failures {
        0 if grown / 2 > last.bytes.max(size_min).max(LEISURE_BYTES) => Duration::ZERO,
        // Back off after failures: on a nearly full disk, each attempt briefly takes the space that the WAL
        // needs.
        failures => (LEISURE * took).max(TICK) * (1 << failures.min(10)),
    };
    match ledger.footing {
        Footing::Off => false,
        Footing::Joining | Footing::Anew => last.failures == 0 || rested >= took.clamp(2 * TICK, 10 * TICK),
        Footing::Based => last.is_asked_for || (is_long || is_old) && rested >= rest.min(REST_MAX),
    }
}

/// Writes checkpoints when they are due. At shutdown, makes all data durable and returns.
async fn checkpoints(core: &Arc<Persistence>, folder: &Folder) {
    let (journal, mut alarm) = (core.engine.log.journal(), core.engine.log.journal().alarm.subscribe());
    let check_files = || {
        let (of, folder) = (Arc::clone(core), folder.clone());
        Offload::of(&core.engine.env).run(move || file_check::call(of.engine.log.journal(), &folder))
    };
    let mut called = core.engine.now();
    while !core.is_to_close.swap(false, Relaxed) {
        if core.engine.now().since(called) >= CALL_EVERY {
            check_files().await;
            called = core.engine.now();
        }
        let limits = (
            core.engine.config.size(Key::AutoAofRewritePercentage),
            core.engine.config.size(Key::AutoAofRewriteMinSize),
        );
        let last = *core.checkpoints.lock();
        if is_due(&journal.state.lock().ledger, &last, limits, core.engine.now()) {
            one(core, folder).await;
        } else {
            next_look(core, &mut alarm).await;
        }
    }
    check_files().await;
    make_durable(core, folder).await;
    // A failure is harmless, because the previous high-water mark is still valid.
    let _ = high_water_mark::attest(&core.engine, folder).await;
}

/// Makes all data durable at shutdown: with an fsync, and with a checkpoint if there is none or the WAL is
/// long.
///
/// The WAL history may end at any step, because the WAL is still being switched or an fsync fails. Memory
/// then has the only copy, so this retries.
pub(super) async fn make_durable(core: &Arc<Persistence>, folder: &Folder) {
    let journal = core.engine.log.journal();
    for _ in 0..TRIES_AT_THE_END {
        until_switched_on(core).await;
        let grown = journal.state.lock().ledger.history.grown;
        let is_long = grown > WORTH_AT_THE_END.max(core.checkpoints.lock().bytes);
        let is_due = journal.is_on() && (journal.durable().is_none() || is_long);
        let has_failed = is_due && !one(core, folder).await;
        journal.until(|journal| journal.state.lock().ledger.is_settled().then_some(())).await;
        if has_failed || !is_wanted(core) || journal.durable().is_some() {
            return;
        }
    }
}

/// Waits until the WAL is on. Returns at once if no WAL is configured.
async fn until_switched_on(core: &Persistence) {
    core.engine.log.journal().until(|journal| (journal.is_on() || !is_wanted(core)).then_some(())).await;
}

/// Writes a checkpoint and records the outcome. Returns `false` after an I/O error.
async fn one(core: &Arc<Persistence>, folder: &Folder) -> bool {
    let (began, keys) = (core.engine.now(), core.engine.lanes.by_database().iter().map(|it| it.keys).sum());
    core.checkpoints.lock().under_way = Some(Progress::new(keys, began));
    let written = checkpoint::write(core, folder).await;
    let (ended, mut last) = (core.engine.now(), *core.checkpoints.lock());
    let (took, has_failed) = (ended.since(began), matches!(written, Err(Unfinished::Io(_))));
    match written {
        Ok(manifest) => {
            (last.count, last.failures, last.bytes) = (last.count + 1, 0, manifest.tally.bytes);
            let (keys, seconds) = (manifest.keys, took.as_secs_f64());
            tracing::info!(keys, bytes = last.bytes, from = %manifest.from, seconds, "checkpoint written");
        }
        Err(Unfinished::Overtaken) => {}
        Err(Unfinished::Io(error)) => {
            last.failures = last.failures.saturating_add(1);
            if last.failures.is_power_of_two() {
                tracing::warn!(%error, dir = %folder.dir.display(), tries = last.failures, "no checkpoint was written");
            }
            let mut state = core.engine.log.journal().state.lock();
            state.basing.failure = (state.ledger.footing == Footing::Anew).then(|| error.to_string());
        }
    }
    *core.checkpoints.lock() =
        Checkpoints { is_asked_for: false, under_way: None, took: Some(took), ended, ..last };
    core.engine.log.journal().alarm.send_replace(());
    !has_failed
}
