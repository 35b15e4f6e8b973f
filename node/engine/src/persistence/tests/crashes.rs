//! The crash model (I11): runs successive incarnations of the real code on one simulated disk, and crashes
//! each at a seeded point.
//!
//! An incarnation recovers, acts as primary or replica, is rewound, writes checkpoints and meets disk
//! failures. The seed decides how these steps interleave. It ends in the middle of any disk operation, by a
//! kill or a power failure. The next incarnation must find exactly the data of some position, and not an
//! earlier one than was promised. Set `CAPSTAN_CRASHES=10000` for a long run, and `SEED` for the first seed.
//!
//! As a replica it follows a second node, which takes over from some earlier batch. The real session and
//! intake code decide between partial sync, rewind and full sync.

use super::super::apply_settings;
use super::{LEFT_OUT, Machine, RunningCheckpoint, Safeguard, poll};
use crate::log::wal::{Job, file_check};
use crate::log::{Kind, LogWanted};
use crate::persistence::high_water_mark;
use crate::replication::tests::pair::SHARD;
use crate::replication::tests::stepped::{Link, promote};
use crate::replication::wire::{Answer, Message, Received};
use crate::services::Services;
use capstan_node_resp::key::Key;
use capstan_node_store::effect::KeyChange;
use capstan_node_store::object::{End, list};
use capstan_node_store::{Change, Effect, NodeWide, codec, rebuild};
use capstan_proto::env::{Clock, UnixMs};
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

const KEYS: u64 = 12;
const INCARNATIONS: u64 = 10;
const POLICIES: [&str; 3] = ["always", "everysec", "no"];

/// Returns a test key. Each slot has two.
fn key(number: u64) -> Vec<u8> {
    format!("{{{}}}{number}", number / 2).into_bytes()
}

/// Returns all data, encoded as the effects that would build it.
fn data(core: &Services) -> Vec<u8> {
    let mut all = Vec::new();
    for key in (0..KEYS).map(key) {
        let (key, slot) = (&key[..], Slot::of_key(&key));
        let lane = core.engine.lanes.lock(core.engine.lanes.of(slot));
        if let Some(entry) = lane.find(0, Key { bytes: key, slot, hash: core.engine.lanes.hash(key) }) {
            rebuild::all(&entry.expanded(), |change| {
                codec::encode(&Effect { slot, db: 0, key, change }, &mut all)
            });
        }
    }
    all
}

fn apply(core: &Services, mut effects: &[u8]) {
    while !effects.is_empty() {
        let (effect, rest) = codec::decode(effects).expect("an effect");
        core.engine.lanes.lock(core.engine.lanes.of(effect.slot)).apply(&effect);
        effects = rest;
    }
}

/// Returns the newest position in the log that is not after `batch`.
fn up_to(core: &Services, batch: u64) -> Position {
    let batch = BatchNumber(batch).min(core.engine.log.last().batch);
    let epochs = core.engine.log.epochs();
    epochs
        .iter()
        .rfind(|start| start.first <= batch)
        .map(|start| Position { epoch: start.epoch, batch })
        .unwrap_or_default()
}

/// How many links have caught up with each sync method.
type SyncCounts = BTreeMap<&'static str, u64>;

/// What an observer outside the machine knows.
#[derive(Default)]
struct Witness {
    data: BTreeMap<Position, Vec<u8>>,
    epoch: u64,
    acknowledged: Position,
    /// The position that must survive a power failure.
    safe: Position,
}

struct NodeRun<'a> {
    machine: &'a Machine,
    witness: &'a mut Witness,
    sync_counts: &'a mut SyncCounts,
    core: &'a Arc<Services>,
    /// The other node of the shard, which never crashes.
    peer: &'a Arc<Services>,
    policy: &'static str,
    link: Option<Link<'a>>,
    /// The sync method that the primary chose, until the link has caught up.
    sync_method: Option<&'static str>,
    /// Jobs that a disk thread has taken and not finished yet.
    jobs: Vec<Job>,
    checkpoint: Option<RunningCheckpoint>,
    has_failed: bool,
}

impl NodeRun<'_> {
    fn step(&mut self) {
        let (machine, wal) = (self.machine, self.core.engine.log.wal());
        match machine.below(200) {
            0..60 => apply(self.primary(), &self.effect()),
            60..80 => self.seal(),
            80..90 => wal.flush(|| ()),
            90..120 => self.jobs.extend(wal.state.lock().take(machine.boot())),
            120..150 if self.jobs.is_empty() => {}
            120..150 => wal.perform(self.jobs.remove(machine.below(self.jobs.len() as u64) as usize)),
            150..190 => (0..machine.below(6)).for_each(|_| self.take_piece()),
            190..194 => self.let_a_second_pass(),
            194..196 => self.lead(),
            196 => self.follow(),
            197 => self.flush_all(),
            _ => {
                self.policy = POLICIES[machine.below(3) as usize];
                let config = &self.core.engine.config;
                config.apply(config.plan(&[(b"appendfsync", self.policy.as_bytes())]).expect("a policy"));
                apply_settings(&self.core.disk);
            }
        }
        if self.core.engine.log.primary_epoch().0 == 0 {
            self.receive();
        }
        self.observe();
    }

    /// Returns a random effect. Most kinds reveal whether they were applied twice or out of order.
    fn effect(&self) -> Vec<u8> {
        let below = |end| self.machine.below(end);
        let (number, value, mut bytes) =
            (below(KEYS), &vec![below(256) as u8; 60 * below(8) as usize], Vec::new());
        let (key, to) = (&key(number), &key(number ^ 1));
        let change = match (below(10), number < KEYS / 2) {
            (0, _) => Change::DELETE,
            (1, _) => Change::Key(KeyChange::Rename { to }),
            (2, _) => Change::expire(Some(UnixMs(1 + below(99)))),
            (3..6, true) => Change::set(value, None),
            (_, true) => Change::write(below(99) as u32, b"written"),
            (_, false) => Change::List(list::Change::Push { end: End::Left, value }),
        };
        codec::encode(&Effect { slot: Slot::of_key(key), db: 0, key, change }, &mut bytes);
        bytes
    }

    fn primary(&self) -> &Services {
        if self.core.engine.log.primary_epoch().0 == 0 { self.peer } else { self.core }
    }

    fn seal(&mut self) {
        self.primary().engine.log.drain();
        self.observe();
    }

    /// Lets the replica process the next message or frame.
    fn receive(&mut self) {
        let core = self.core;
        let mut link = self.link.take().unwrap_or_else(|| Link::new(Arc::clone(self.peer), core));
        let Some(received) = link.next() else { return self.link = Some(link) };
        if let Received::Message(Message::Answer(answer)) = &received {
            core.engine.report.set_synced_with(None);
            self.sync_method = Some(match answer {
                Answer::Continue { .. } => "continued",
                Answer::Forked(_) => "rewound",
                Answer::Copy { .. } => "copied",
                Answer::Refused(why) => panic!("{why}"),
            });
        }
        // A long command stops a batch halfway, and a checkpoint tries to take a piece at that point.
        let is_applied = self.sync_method.is_none()
            && matches!(&received, Received::Frame(frame) if frame.kind() == Kind::Effects);
        let mut long = is_applied.then(|| {
            core.engine.lanes.lock_long(self.machine.below(core.engine.lanes.count() as u64) as usize)
        });
        let mut taking = Box::pin(link.take(received));
        let incarnations = loop {
            let taken = poll(taking.as_mut());
            drop(long.take());
            match taken {
                Poll::Ready(incarnations) => break incarnations,
                Poll::Pending => self.take_piece(),
            }
        };
        drop(taking);
        self.link = incarnations.then_some(link);
        if let Some(way) = self.sync_method.take_if(|_| core.engine.report.snapshot().synced_with.is_some()) {
            *self.sync_counts.entry(way).or_default() += 1;
        }
    }

    fn take_piece(&mut self) {
        if self.core.engine.log.wal().durable().is_none() || self.machine.below(40) == 0 {
            self.checkpoint.get_or_insert_with(|| self.machine.begin_checkpoint(self.core));
        }
        self.checkpoint.take_if(|checkpoint| poll(checkpoint.as_mut()).is_ready());
    }

    fn let_a_second_pass(&mut self) {
        self.jobs.drain(..).for_each(|job| self.core.engine.log.wal().perform(job));
        self.machine.now.lock().0 += 1_000_000_000;
        self.machine.work(self.core);
        let dir = self.machine.dir();
        let _ = poll(pin!(high_water_mark::persist(&self.core.engine, &dir)));
        // A healthy disk must not be reported as failed.
        assert!(
            self.checkpoint.is_some()
                || file_check::verify(self.core.engine.log.wal(), &dir)
                || self.has_failed
                || self.machine.files.fails()
        );
        if self.policy != "no" && !self.has_failed && !self.machine.files.fails() {
            self.witness.safe = self.witness.safe.max(self.witness.acknowledged);
        }
    }

    fn step_down(&mut self) {
        self.seal();
        self.link = None;
        self.primary().engine.log.step_down();
        self.witness.epoch += 1;
    }

    fn lead(&mut self) {
        self.step_down();
        self.core.engine.log.open_epoch(ShardEpoch(self.witness.epoch));
        self.core.engine.log.begin(LogWanted::No);
    }

    /// Makes the other node the primary, starting from the part of this node's log that it has.
    fn follow(&mut self) {
        self.step_down();
        let (core, peer, last) = (self.core, self.peer, self.core.engine.log.last());
        let fork = up_to(core, last.batch.0.saturating_sub(self.machine.below(4)));
        let fork = if self.witness.data.contains_key(&fork) { fork } else { last };
        peer.engine.lanes.apply_node_wide(NodeWide::FlushAll);
        apply(peer, &self.witness.data[&fork]);
        peer.engine.log.start_over(fork, core.engine.log.epochs());
        promote(peer, self.witness.epoch);
        self.observe();
    }

    fn flush_all(&mut self) {
        self.seal();
        self.primary().engine.lanes.apply_node_wide(NodeWide::FlushAll);
        self.seal();
    }

    /// Records the primary's data at a new position, and what may have been acknowledged so far.
    fn observe(&mut self) {
        let (core, last) = (self.core, self.primary().engine.log.last());
        if !self.witness.data.contains_key(&last) {
            let data = data(self.primary());
            self.witness.data.insert(last, data);
        }
        let (wal, witness) = (core.engine.log.wal(), &mut *self.witness);
        let passed = up_to(core, wal.gate().max(self.link.as_ref().map_or(0, Link::acknowledged)));
        witness.acknowledged = witness.acknowledged.max(passed);
        witness.safe = witness.safe.max(up_to(core, wal.durable().unwrap_or(0)));
        if self.policy == "always" {
            witness.safe = witness.safe.max(passed);
        } else if passed.epoch == self.core.engine.log.primary_epoch() {
            // See rule `batch-opens-epoch`.
            witness.safe = witness.safe.max(Position { batch: BatchNumber(0), ..passed });
        }
    }

    fn run(&mut self) {
        let machine = self.machine;
        self.core.engine.log.wal().set_shard(SHARD);
        if machine.below(2) == 0 {
            self.lead();
        } else if self.peer.engine.log.primary_epoch().0 == 0 {
            self.follow();
        }
        self.observe();
        for _ in 0..machine.below(800) {
            if machine.files.fails() {
                if machine.below(4) > 0 {
                    return;
                }
                self.has_failed = true;
                (0..20).for_each(|_| self.step());
                machine.files.fail_after(Some(machine.below(100)));
            }
            self.step();
        }
    }
}

/// Runs all incarnations of one machine. The error names the guarantee that was violated.
fn run(seed: u64, sync_counts: &mut SyncCounts) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let _never_driven = runtime.enter();
    let (machine, mut due) = (Machine::new(seed), Position::default());
    let mut witness = Witness { data: [(due, Vec::new())].into(), epoch: 1, ..Witness::default() };
    let peer = &Machine::new(seed).start(&[("meta", "127.0.0.1:1"), ("appendonly", "no")]).expect("empty");
    for incarnation in 0..=INCARNATIONS {
        let broken = |what: String| format!("SEED={seed}, incarnation {incarnation}: {what}");
        let (policy, lanes) = (POLICIES[machine.below(3) as usize], (1 << machine.below(4)).to_string());
        machine.files.fail_after(Some(machine.below([6, 60, 200, 200][machine.below(4) as usize])));
        // Setting data aside needs a running runtime, so `aside.rs` tests that under power failures instead.
        let settings =
            [("meta", "127.0.0.1:1"), ("appendfsync", policy), ("lanes", &lanes), ("set-aside", "no")];
        let core = machine.start(&settings);
        let core = core.map_err(|error| broken(error.to_string()))?;
        let found = core.engine.log.last();
        if witness.data.get(&found) != Some(&data(&core)) {
            return Err(broken(format!("the data never was so at {found}")));
        }
        if core.disk.recovered().is_some_and(|recovered| recovered.complete) {
            due = due.max(witness.acknowledged);
        }
        if found < due {
            return Err(broken(format!("the log ends at {found}, and {due} was promised")));
        }
        witness
            .data
            .retain(|position, _| *position <= found || position.epoch == peer.engine.log.primary_epoch());
        witness.acknowledged = witness.acknowledged.min(found);
        let (machine, witness, core, jobs) = (&*machine, &mut witness, &core, Vec::new());
        NodeRun {
            machine,
            witness,
            sync_counts,
            core,
            peer,
            policy,
            link: None,
            sync_method: None,
            jobs,
            checkpoint: None,
            has_failed: false,
        }
        .run();
        due = witness.safe.max(witness.acknowledged);
        if machine.below(3) > 0 {
            machine.files.cut_power(machine.below(u64::MAX));
            due = witness.safe;
        }
    }
    Ok(())
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

#[test]
fn recovery_after_a_few_crashes_keeps_all_promised_writes() {
    let mut seeds = 0..30_u64.div_ceil(INCARNATIONS);
    assert_eq!(seeds.try_for_each(|seed| run(seed, &mut SyncCounts::new())), Ok(()));
}

#[test]
#[ignore = "slow"]
fn recovery_after_any_crash_yields_a_log_prefix_with_all_promised_writes() {
    let (first, crashes) = (number("SEED").unwrap_or(0), number("CAPSTAN_CRASHES").unwrap_or(500));
    let mut ways = SyncCounts::new();
    assert_eq!(
        (first..first + crashes.div_ceil(INCARNATIONS)).try_for_each(|seed| run(seed, &mut ways)),
        Ok(())
    );
    println!("{ways:?}");
    assert!(ways.len() == 3 || crashes < 500);
}

#[test]
#[ignore = "slow"]
fn each_planted_bug_is_found() {
    for care in [Safeguard::SyncNames, Safeguard::AwaitLog, Safeguard::SyncInherited] {
        LEFT_OUT.set(Some(care));
        let found = (0..1000).try_for_each(|seed| run(seed, &mut SyncCounts::new())).err();
        println!("without {care:?}: {}", found.unwrap_or_else(|| panic!("{care:?} is not missed")));
    }
}
