//! What goes on beside the log while a node runs: settings are obeyed, checkpoints begun, the disk's health judged; and its end.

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

/// How often everything is looked at.
const TICK: Duration = Duration::from_millis(100);
/// And whether the files are still there.
const CALL_EVERY: Duration = Duration::from_secs(1);
/// With so many bytes waiting for the disk, writers are slowed down.
const BEHIND: usize = 64 << 20;
/// So many are kept for a disk that is sick.
const KEPT_MAX: usize = 256 << 20;
/// A log of this age gets a checkpoint, however short it is: what was deleted leaves the disk some day.
const AGE_MAX: Duration = Duration::from_secs(6 * 3600);
/// Between two checkpoints that nobody waits for lies so many times what the first one took.
const LEISURE: u32 = 4;
/// But no more than this, and nothing once the log is twice as long as the checkpoint and as so many bytes.
const REST_MAX: Duration = Duration::from_secs(60);
const LEISURE_BYTES: u64 = 128 << 20;
/// A node that stops writes a checkpoint if its log is longer than this, and than the last one.
const WORTH_AT_THE_END: u64 = 16 << 20;
/// It tries so often to get its data to the disk. Switching the log off and on again ends three histories.
const TRIES_AT_THE_END: usize = 8;

/// `appendonly`.
pub(super) fn is_wanted(core: &Persistence) -> bool {
    core.engine.config.number(Key::Appendonly) != 0 && !core.engine.config.text(Key::Dir).is_empty()
}

/// The settings hold from the next reply on; the log is switched on or off in a moment.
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

/// Switches the log on disk on or off, behind the last batch. Blocks.
pub(super) fn switch(core: &Persistence, change: impl FnOnce(&mut Ledger, Position)) {
    core.engine.log.switch_disk(core.engine.mode, |last| {
        core.engine.log.journal().change(|state| change(&mut state.ledger, last))
    });
}

/// Ends the threads, however the task ends.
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
    /// A call may still change the directory.
    pub is_busy: bool,
    /// Why the disk lacks some of the data.
    failure: Option<String>,
}

impl Closed {
    /// An error if the disk failed to take all data.
    pub fn result(self) -> Result<(), String> {
        let Some(why) = self.failure else { return Ok(()) };
        Err(format!("its disk may lack the last writes ({why}). Check the disk, and the warnings in the log"))
    }
}

/// The node has served its last client: everything is synced, if the disk does that in time.
pub async fn close(core: &Persistence) -> Closed {
    let Some(mut task) = core.tending.lock().take() else { return Closed::default() };
    let journal = core.engine.log.journal();
    let _ = tokio::time::timeout(GRACE, until_switched_on(core)).await;
    core.engine.log.drain();
    core.is_to_close.store(true, Relaxed);
    journal.change(|state| state.ledger.policy = Policy::Always);
    journal.alarm.send_replace(());
    if journal.sickness().is_none() || journal.durable().is_none() {
        // A first checkpoint may be the only copy: it has all the time that it needs, as long as it gets on.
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
        // A replica in a full sync has nothing on its disk either, but that is no failure.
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
    // From here, which is cheaper than waking a worker for it.
    core.engine.releases.release(&core.engine, core.engine.log.sent());
}

/// Has the jobs done from the first one on: by two threads, or here for a disk that never waits.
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
            tracing::error!(%error, "no thread for the log on disk: writes may wait for one");
            tokio::time::sleep(10 * TICK).await;
        }
    }
    let of = Arc::clone(core);
    if let Err(error) =
        std::thread::Builder::new().name("stand-in".into()).spawn(move || watchdog::watch(&of.engine))
    {
        tracing::error!(%error, "no thread watches the workers: a file system that freezes may hold one");
    }
    std::future::pending().await
}

/// Waits for an alarm or, while there is a log, for the next tick.
async fn next_look(core: &Persistence, alarm: &mut watch::Receiver<()>) {
    // The sender lives in `core`.
    match core.engine.log.journal().is_on() {
        true => _ = tokio::time::timeout(TICK, alarm.changed()).await,
        false => _ = alarm.changed().await,
    }
}

/// Why nothing can be acknowledged. Calls are timed from `awake` on: a process that was paused has no slow disk. Pure.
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

/// Compares a primary's disk with those of its replicas.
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
            tracing::warn!("writers wait for this disk, and a replica's answers: it is asked to take over");
        }
        journal.change(|state| (state.outrun_by, state.outrun_at) = (by, Some(now)));
        journal.health.send_modify(|_| ());
    }
}

/// Obeys `appendonly`, and tells everybody how the disk is.
async fn look_after(core: &Arc<Persistence>) -> Infallible {
    let (journal, mut alarm) = (core.engine.log.journal(), core.engine.log.journal().alarm.subscribe());
    let (mut awake, mut looked, mut detector, mut was_shut) =
        (Boot(0), Boot(0), StallDetector::default(), false);
    loop {
        if is_wanted(core) != journal.is_on() {
            let (of, footing) =
                (Arc::clone(core), if journal.is_on() { Footing::Off } else { Footing::Joining });
            if footing == Footing::Off && journal.sickness().is_none() {
                // The files are about to grow stale: first they stop saying that they hold everything.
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
            // Batches are made, and this task is not caught either: the lease need not be given up.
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
                None => tracing::info!("writes are taken again"),
            }
            journal.health.send_replace(sick.clone());
        }
        if sick.is_some() {
            core.engine.releases.abandon(&core.engine);
        }
        // This wakes the threads too, for what a link had brought before it broke. No call of the disk is made here.
        if is_stuck || queued > 0 {
            journal.change(|State { ledger, .. }| {
                (is_stuck && queued > KEPT_MAX).then(|| ledger.break_off(ledger.history.last))
            });
        }
        core.engine.releases.release(&core.engine, core.engine.log.sent());
        next_look(core, &mut alarm).await;
    }
}

/// Whether a checkpoint is to begin. Pure.
fn is_due(ledger: &Ledger, last: &Checkpoints, (percentage, size_min): (u64, u64), now: Boot) -> bool {
    let (rested, took, grown) = (now.since(last.ended), last.took.unwrap_or_default(), ledger.history.grown);
    let is_long = percentage > 0
        && last.bytes + grown >= size_min
        && grown.saturating_mul(100) > last.bytes.saturating_mul(percentage);
    let is_old = percentage > 0 && grown > 0 && rested >= AGE_MAX;
    let rest = match last.failures {
        0 if grown / 2 > last.bytes.max(size_min).max(LEISURE_BYTES) => Duration::ZERO,
        // Each try on a disk that is nearly full takes the log's room for a moment.
        failures => (LEISURE * took).max(TICK) * (1 << failures.min(10)),
    };
    match ledger.footing {
        Footing::Off => false,
        Footing::Joining | Footing::Anew => last.failures == 0 || rested >= took.clamp(2 * TICK, 10 * TICK),
        Footing::Based => last.is_asked_for || (is_long || is_old) && rested >= rest.min(REST_MAX),
    }
}

/// Writes checkpoints when they are due, until the node ends.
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
    // What it said before is true as well.
    let _ = high_water_mark::attest(&core.engine, folder).await;
}

/// Gets all data of a node that stops to the disk: by a sync, and by a checkpoint if there is none or the log is long.
///
/// The history may end at any step, because a switch of the log is still under way or a sync fails. Then memory has the only copy.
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

/// Returns at once if the log is not wanted.
async fn until_switched_on(core: &Persistence) {
    core.engine.log.journal().until(|journal| (journal.is_on() || !is_wanted(core)).then_some(())).await;
}

/// Writes a checkpoint, and records how that went. False: the disk has failed.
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
