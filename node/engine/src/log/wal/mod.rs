//! The log on disk as the rest of the node sees it: frames go in, and a gate says what may be acknowledged.
//!
//! There are two jobs, writing and syncing, each done by one at a time and never under a lock. A write to the page cache costs
//! less than waking a thread, so the worker that has the frames does it, unless the disk has given a sign of being
//! slow. Two threads do all the rest. A write that fails is tried again; a sync that fails has lost pages for good, so another
//! history begins.

pub mod error;
pub(crate) mod file_check;
pub(crate) mod folder;
pub(crate) mod format;
mod segments;
pub(crate) mod watermarks;

use crate::log::Frame;
use capstan_proto::env::{Boot, Clock};
use capstan_proto::ids::{NodeId, Position, ShardId};
use folder::Folder;
use parking_lot::{Condvar, Mutex};
use segments::{Appender, Syncer, Unsynced};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use watermarks::{Footing, Ledger, Policy, Round, Run};

/// A call that lasts longer is a sign of a slow disk.
const SLOW: Duration = Duration::from_millis(10);
/// Workers leave writing to the threads for so long after a slow write.
const WARY: Duration = Duration::from_secs(2);
/// And if more than this waits.
const INLINE_MAX: usize = 1 << 20;
/// What has failed is tried again after this.
const AGAIN: Duration = Duration::from_millis(100);
/// With so many segments open they are synced, whatever the policy.
const UNSYNCED_MAX: usize = 16;

/// How one kind of work goes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Work {
    /// When the call began that is under way.
    pub(crate) since: Option<Boot>,
    /// Why the last one failed.
    pub(crate) failure: Option<String>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) ledger: Ledger,
    /// Whoever does the job has taken these.
    appender: Option<Appender>,
    syncer: Option<Syncer>,
    unsynced: Unsynced,
    pub(crate) writing: Work,
    pub(crate) syncing: Work,
    /// Checkpoints, and why one is needed.
    pub(crate) basing: Work,
    /// `appendwrite`.
    pub(crate) workers_write: bool,
    /// And nobody stands in for it.
    pub(crate) worker_is_writing: bool,
    /// When the last write began whose worker got a stand-in.
    pub(crate) stood_in: Option<Boot>,
    /// Replicas that have synced what writers wait for here (`persistence/stall_detector.rs`), and when there were any last.
    pub(crate) outrun_by: Vec<NodeId>,
    pub(crate) outrun_at: Option<Boot>,
    wary_until: Boot,
    rests_until: Boot,
    pub(crate) has_ended: bool,
}

pub(crate) enum Job {
    Write(Appender, Run, Boot),
    Sync(Syncer, Round, Unsynced),
}

impl State {
    fn write_due(&self) -> Option<Boot> {
        // What comes during a sync that everybody waits for is written in one go behind it.
        let gathers = self.ledger.policy == Policy::Always && self.syncer.is_none();
        (self.appender.is_some() && self.ledger.next_begins().is_some() && !gathers)
            .then_some(self.rests_until)
    }

    fn sync_due(&self) -> Option<Boot> {
        let due =
            if self.unsynced.files.len() >= UNSYNCED_MAX { Some(Boot(0)) } else { self.ledger.sync_due() };
        self.syncer.as_ref().and(due).map(|due| due.max(self.rests_until))
    }

    /// When there is a job next.
    pub(super) fn due(&self) -> Option<Boot> {
        self.write_due().into_iter().chain(self.sync_due()).min()
    }

    fn suits_a_worker(&self, now: Boot) -> bool {
        self.workers_write
            && self.ledger.policy != Policy::Always
            && self.ledger.next_begins() == Some(false)
            && self.ledger.history.queued <= INLINE_MAX
            && now >= self.wary_until
            && [&self.syncing, &self.basing]
                .iter()
                .all(|work| work.since.is_none_or(|since| now.since(since) < SLOW))
    }

    fn take_write(&mut self, now: Boot) -> Option<Job> {
        self.write_due().filter(|due| *due <= now)?;
        self.writing.since = Some(now);
        Some(Job::Write(self.appender.take()?, self.ledger.take_run()?, now))
    }

    pub(crate) fn take(&mut self, now: Boot) -> Option<Job> {
        if self.sync_due().is_none_or(|due| due > now) {
            return self.take_write(now);
        }
        self.syncing.since = Some(now);
        Some(Job::Sync(self.syncer.take()?, self.ledger.take_round(), std::mem::take(&mut self.unsynced)))
    }

    fn rest(&mut self, now: Boot) {
        (self.rests_until, self.wary_until) = (now.after(AGAIN), now.after(WARY));
    }
}

/// The log on disk.
#[allow(missing_debug_implementations)]
pub struct Journal {
    clock: Arc<dyn Clock>,
    /// Taken after the locks of the log in memory.
    pub(crate) state: Mutex<State>,
    /// What the ledger says, for those who take no lock.
    on: AtomicBool,
    gate: AtomicU64,
    jobs: Condvar,
    /// Anything has changed.
    progress: Notify,
    /// Something that `persistence/maintenance.rs` should see at once.
    pub(crate) alarm: watch::Sender<()>,
    pub(crate) health: watch::Sender<Option<String>>,
}

impl Journal {
    /// Switched off.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            state: Mutex::default(),
            on: AtomicBool::new(false),
            gate: AtomicU64::new(u64::MAX),
            jobs: Condvar::new(),
            progress: Notify::new(),
            alarm: watch::Sender::new(()),
            health: watch::Sender::new(None),
        }
    }

    /// Where it writes once it is on, and a random number.
    pub(crate) fn prepare(&self, folder: &Folder, stream: u64) {
        let mut state = self.state.lock();
        (state.appender, state.syncer) =
            (Some(Appender::new(folder.clone())), Some(Syncer::new(folder.clone())));
        state.ledger.next_stream = stream;
    }

    /// Whether there is a log on disk.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.on.load(SeqCst)
    }

    /// Up to which batch anything may be acknowledged, as far as the disk goes.
    #[inline]
    #[must_use]
    pub fn gate(&self) -> u64 {
        self.gate.load(SeqCst)
    }

    /// The newest batch that a power cut leaves; nothing while the disk does not hold this history.
    #[must_use]
    pub fn durable(&self) -> Option<u64> {
        self.state.lock().ledger.durable()
    }

    /// Why nothing can be written at present.
    #[must_use]
    pub fn sickness(&self) -> Option<String> {
        self.health.borrow().clone()
    }

    /// The same, whenever it changes, or anything else that the meta group should hear of at once.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Option<String>> {
        self.health.subscribe()
    }

    /// The replicas whose disks have outrun this one, and when any had last.
    pub fn outrun(&self) -> (Vec<NodeId>, Option<Boot>) {
        let state = self.state.lock();
        (state.outrun_by.clone(), state.outrun_at)
    }

    /// Whether a worker is within a call of the disk.
    pub(crate) fn holds_a_worker(&self) -> bool {
        self.state.lock().worker_is_writing
    }

    /// The log is that of a shard from now on. If the manifest does not say so, the next one will.
    pub fn belongs_to(&self, shard: ShardId) {
        self.change(|State { ledger, .. }| {
            if ledger.shard.replace(shard) != Some(shard) {
                ledger.break_off(ledger.history.last);
            }
        });
    }

    /// The next frame of the log. [`Self::flush`] follows.
    #[inline]
    pub(crate) fn push(&self, frame: &Frame) {
        if self.is_on() {
            self.note(|state| state.ledger.push(frame));
        }
    }

    /// The log goes on behind a position that its frames did not lead to.
    pub(crate) fn break_off(&self, last: Position) {
        self.change(|state| state.ledger.break_off(last));
    }

    /// Has what was pushed written: here and now if that is quick.
    #[inline]
    pub(crate) fn flush(&self, send_replies: fn()) {
        if self.is_on() {
            // The write may not return: replies that this thread has gathered would stay with it.
            send_replies();
            self.write_or_wake();
        }
    }

    fn write_or_wake(&self) {
        let (now, mut state) = (self.clock.boot(), self.state.lock());
        let sync_was_due = state.sync_due();
        if state.suits_a_worker(now)
            && let Some(job) = state.take_write(now)
        {
            state.worker_is_writing = true;
            drop(state);
            self.perform(job);
            state = self.state.lock();
        }
        // The batch that opens an epoch has made a sync due when it was pushed.
        let is_news = state.write_due().is_some()
            || state.sync_due().is_some_and(|due| due <= now || Some(due) != sync_was_due);
        drop(state);
        if is_news {
            self.jobs.notify_one();
            self.progress.notify_waiters();
        }
    }

    fn note<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let stream = state.ledger.history.stream;
        let done = change(&mut state);
        self.gate.store(state.ledger.gate(), SeqCst);
        if stream != state.ledger.history.stream {
            self.on.store(state.ledger.footing != Footing::Off, SeqCst);
            // Those frames are gone, so nothing would ever tell that they can be written again.
            state.basing.failure = state.writing.failure.take().or(state.basing.failure.take());
            self.alarm.send_replace(());
        }
        done
    }

    /// A rare change, of which everybody hears.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let done = self.note(change);
        self.jobs.notify_all();
        self.progress.notify_waiters();
        done
    }

    /// Waits for a job; nothing at the end. For the threads.
    pub(crate) fn next_job(&self) -> Option<Job> {
        let mut state = self.state.lock();
        while !state.has_ended {
            let now = self.clock.boot();
            match (state.take(now), state.due()) {
                (Some(job), other) => {
                    if other.is_some_and(|due| due <= now) {
                        self.jobs.notify_one();
                    }
                    return Some(job);
                }
                (None, Some(due)) => _ = self.jobs.wait_for(&mut state, due.since(now)),
                (None, None) => self.jobs.wait(&mut state),
            }
        }
        None
    }

    /// Blocks.
    pub(crate) fn perform(&self, job: Job) {
        match job {
            Job::Write(appender, run, began) => self.write(appender, run, began),
            Job::Sync(syncer, round, unsynced) => self.sync(syncer, round, unsynced),
        }
        self.progress.notify_waiters();
    }

    fn write(&self, mut appender: Appender, run: Run, began: Boot) {
        let written = appender.append(&run);
        let now = self.clock.boot();
        self.note(|state| {
            (state.appender, state.writing, state.worker_is_writing) =
                (Some(appender), Work::default(), false);
            if now.since(began) > SLOW {
                state.wary_until = now.after(WARY);
            }
            match written {
                Ok(file) => {
                    state.unsynced.add(file, &run);
                    state.ledger.wrote(&run, began);
                }
                Err(_) if run.stream != state.ledger.history.stream => {}
                Err(error) => {
                    state.writing.failure = Some(error.to_string());
                    state.ledger.put_back(run);
                    state.rest(now);
                    self.alarm.send_replace(());
                }
            }
        });
    }

    fn sync(&self, mut syncer: Syncer, round: Round, unsynced: Unsynced) {
        let synced = syncer.sync(unsynced).map(|()| syncer.mark(round));
        self.note(|state| {
            (state.syncer, state.syncing) = (Some(syncer), Work::default());
            match synced {
                Ok(Ok(())) => return state.ledger.synced(round, true),
                Ok(Err(error)) => {
                    state.syncing.failure = Some(error.to_string());
                    state.ledger.synced(round, false);
                }
                Err(error) => {
                    state.basing.failure = Some(error.to_string());
                    state.ledger.break_off(state.ledger.history.last);
                }
            }
            state.rest(self.clock.boot());
        });
        // This thread lets the replies go now: the other one keeps the disk busy meanwhile.
        if self.state.lock().write_due().is_some() {
            self.jobs.notify_one();
        }
    }

    /// Returns once a condition holds; asked again after each change.
    pub async fn until<T>(&self, mut condition: impl FnMut(&Self) -> Option<T>) -> T {
        loop {
            // Made first, it is told of whatever happens behind the look.
            let changed = self.progress.notified();
            if let Some(found) = condition(self) {
                return found;
            }
            changed.await;
        }
    }

    /// Has a batch synced as soon as it is written, whatever the policy.
    pub(crate) fn urge(&self, batch: u64) {
        if self.state.lock().ledger.history.urged < batch {
            self.change(|state| state.ledger.history.urged = state.ledger.history.urged.max(batch));
        }
    }

    /// Returns when a power cut would leave a batch, and has it synced for that. False: there is no log on disk.
    pub async fn until_durable(&self, batch: u64) -> bool {
        self.until(|journal| {
            journal.urge(batch);
            if journal.is_on() { (journal.durable() >= Some(batch)).then_some(true) } else { Some(false) }
        })
        .await
    }

    /// Returns when the replies of a batch wait for the disk no more: they may leave, or never will.
    pub async fn until_passed(&self, batch: u64) {
        let is_given_up = || self.sickness().is_some() || !self.outrun().0.is_empty();
        self.until(|journal| (journal.gate() >= batch || is_given_up()).then_some(())).await;
    }
}
