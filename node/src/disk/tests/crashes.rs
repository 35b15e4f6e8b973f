//! The crash model (I11): life after life of the shipped code on one medium, each ended at a seeded point.
//!
//! A life recovers, leads or follows, is rewound, writes checkpoints and meets a disk that fails; a seed says in which order all
//! that takes its steps. It ends within any call of the disk, killed or with the power. The next one must find exactly the data of
//! some position, and no earlier one than was promised. `CAPSTAN_CRASHES=10000` is the long form, `SEED` the first seed.

use super::super::journal::Job;
use super::super::obey;
use super::{Care, LEFT_OUT, Machine, UnderWay, poll};
use crate::core::NodeCore;
use crate::key::Key;
use crate::log::frame::HEAD;
use crate::log::{Frame, Kind, Wanted};
use crate::replication::tests::pair::SHARD;
use crate::store::effect::KeyChange;
use crate::store::object::{End, list};
use crate::store::{Change, Effect, NodeWide, codec, rebuild};
use capstan_proto::env::{Clock, UnixMs};
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;
use std::sync::Arc;

const KEYS: u64 = 12;
const LIVES: u64 = 10;
const POLICIES: [&str; 3] = ["always", "everysec", "no"];

/// Two in each slot.
fn key(number: u64) -> Vec<u8> {
    format!("{{{}}}{number}", number / 2).into_bytes()
}

/// All the data, as the effects that would build it.
fn data(core: &NodeCore) -> Vec<u8> {
    let mut all = Vec::new();
    for key in (0..KEYS).map(key) {
        let (key, slot) = (&key[..], Slot::of_key(&key));
        let lane = core.lanes.lock(core.lanes.of(slot));
        if let Some(entry) = lane.find(0, Key { bytes: key, slot, hash: core.lanes.hash(key) }) {
            rebuild::all(entry, |change| codec::encode(&Effect { slot, db: 0, key, change }, &mut all));
        }
    }
    all
}

/// What the world outside the machine knows.
#[derive(Default)]
struct Witness {
    data: BTreeMap<Position, Vec<u8>>,
    epoch: u64,
    acknowledged: Position,
    /// What a power cut must leave.
    safe: Position,
}

struct Life<'a> {
    machine: &'a Machine,
    witness: &'a mut Witness,
    core: Arc<NodeCore>,
    policy: &'static str,
    /// The positions of the present history.
    history: Vec<Position>,
    /// Taken by a thread, and not done yet.
    jobs: Vec<Job>,
    checkpoint: Option<UnderWay>,
    has_failed: bool,
}

impl Life<'_> {
    fn step(&mut self) {
        let (machine, journal) = (self.machine, self.core.log.journal());
        match machine.below(200) {
            0..60 if self.core.log.leads().0 == 0 => self.receive(),
            0..60 => self.apply(&self.effect()),
            60..80 => self.seal(),
            80..90 => journal.flush(),
            90..120 => self.jobs.extend(journal.state.lock().take(machine.boot())),
            120..150 if self.jobs.is_empty() => {}
            120..150 => journal.perform(self.jobs.remove(machine.below(self.jobs.len() as u64) as usize)),
            150..190 => (0..machine.below(6)).for_each(|_| self.take_piece()),
            190..194 => self.let_a_second_pass(),
            194..196 => self.lead(),
            196 => self.rewind(),
            197 => self.flush_all(),
            _ => {
                self.policy = POLICIES[machine.below(3) as usize];
                let config = &self.core.config;
                config.apply(config.plan(&[(b"appendfsync", self.policy.as_bytes())]).expect("a policy"));
                obey(&self.core);
            }
        }
        self.look();
    }

    /// Most tell whether they were applied twice, or out of order.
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

    fn apply(&self, effect: &[u8]) {
        let (effect, _) = codec::decode(effect).expect("an effect");
        self.core.lanes.lock(self.core.lanes.of(effect.slot)).apply(&effect);
    }

    fn seal(&mut self) {
        self.core.log.drain();
        self.look();
    }

    fn next_position(&self) -> Position {
        Position { epoch: ShardEpoch(self.witness.epoch), batch: self.core.log.last().batch.next() }
    }

    /// As a replica's intake does, between whose steps a checkpoint may come.
    fn receive(&mut self) {
        let (core, effects) = (Arc::clone(&self.core), [self.effect(), self.effect()]);
        let applying = poll(std::pin::pin!(core.disk.between_batches()));
        if applying.is_ready() {
            let bytes = [&[0; HEAD][..], &effects.concat()].concat();
            let frame = Frame::seal(bytes[..].into(), self.next_position(), Kind::Effects, 2);
            core.log.append_received(&frame).expect("the next");
            self.apply(&effects[0]);
            self.take_piece();
            self.apply(&effects[1]);
        }
    }

    fn take_piece(&mut self) {
        if self.core.log.journal().durable().is_none() || self.machine.below(40) == 0 {
            self.checkpoint.get_or_insert_with(|| self.machine.begin_checkpoint(&self.core));
        }
        self.checkpoint.take_if(|checkpoint| poll(checkpoint.as_mut()).is_ready());
    }

    fn let_a_second_pass(&mut self) {
        self.jobs.drain(..).for_each(|job| self.core.log.journal().perform(job));
        self.machine.now.lock().0 += 1_000_000_000;
        self.machine.work(&self.core);
        if self.policy != "no" && !self.has_failed && !self.machine.files.fails() {
            self.witness.safe = self.witness.safe.max(self.witness.acknowledged);
        }
    }

    fn step_down(&mut self) {
        self.core.log.step_down();
        self.look();
        self.witness.epoch += 1;
    }

    fn lead(&mut self) {
        self.step_down();
        self.core.log.open_epoch(ShardEpoch(self.witness.epoch));
        self.core.log.begin(Wanted::No);
    }

    /// To the disk a whole copy is the same: other data, at a position that its log does not lead to.
    fn rewind(&mut self) {
        self.step_down();
        (0..4).for_each(|_| self.apply(&self.effect()));
        let batch = BatchNumber(1 + self.core.log.last().batch.0.saturating_sub(self.machine.below(9)));
        self.core.log.start_over(Position { epoch: ShardEpoch(self.witness.epoch), batch }, Vec::new());
        self.history.clear();
    }

    fn flush_all(&mut self) {
        self.seal();
        if self.core.log.leads().0 == 0 {
            let frame = Frame::node_wide(self.next_position(), NodeWide::FlushAll);
            self.core.log.append_received(&frame).expect("the next");
        }
        self.core.lanes.apply_node_wide(NodeWide::FlushAll);
        self.seal();
    }

    /// Notes the data of a new position, and what may be acknowledged by now.
    fn look(&mut self) {
        let (last, journal, witness) = (self.core.log.last(), self.core.log.journal(), &mut *self.witness);
        if self.history.last() != Some(&last) {
            self.history.push(last);
            witness.data.insert(last, data(&self.core));
        }
        let up_to = |batch| self.history.iter().rfind(|it| it.batch.0 <= batch).copied().unwrap_or_default();
        let passed = up_to(journal.gate());
        witness.acknowledged = witness.acknowledged.max(passed);
        witness.safe = witness.safe.max(up_to(journal.durable().unwrap_or(0)));
        if self.policy == "always" {
            witness.safe = witness.safe.max(passed);
        } else if passed.epoch == self.core.log.leads() {
            // ►12
            witness.safe = witness.safe.max(Position { batch: BatchNumber(0), ..passed });
        }
    }

    fn live(&mut self) {
        let machine = self.machine;
        self.core.log.journal().belongs_to(SHARD);
        self.look();
        if machine.below(2) == 0 {
            self.lead();
            self.look();
        }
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

/// One machine through all its lives; an error says which promise was broken.
fn run(seed: u64) -> Result<(), String> {
    let (machine, mut due) = (Machine::new(seed), Position::default());
    let mut witness = Witness { data: [(due, Vec::new())].into(), epoch: 1, ..Witness::default() };
    for life in 0..=LIVES {
        let broken = |what: String| format!("SEED={seed}, life {life}: {what}");
        let (policy, lanes) = (POLICIES[machine.below(3) as usize], (1 << machine.below(4)).to_string());
        machine.files.fail_after(Some(machine.below([6, 60, 200, 200][machine.below(4) as usize])));
        let core = machine.start(&[("meta", "127.0.0.1:1"), ("appendfsync", policy), ("lanes", &lanes)]);
        let core = core.map_err(|error| broken(error.to_string()))?;
        let found = core.log.last();
        if witness.data.get(&found) != Some(&data(&core)) {
            return Err(broken(format!("the data never was so at {found}")));
        }
        if core.disk.recovered().is_some_and(|recovered| recovered.complete) {
            due = due.max(witness.acknowledged);
        }
        if found < due {
            return Err(broken(format!("the log ends at {found}, and {due} was promised")));
        }
        witness.data.retain(|position, _| *position <= found);
        witness.acknowledged = witness.acknowledged.min(found);
        let (machine, witness, history, jobs) = (&*machine, &mut witness, Vec::new(), Vec::new());
        Life { machine, witness, core, policy, history, jobs, checkpoint: None, has_failed: false }.live();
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
fn after_any_crash_the_data_is_that_of_some_position_and_holds_what_was_promised() {
    let (first, crashes) = (number("SEED").unwrap_or(0), number("CAPSTAN_CRASHES").unwrap_or(500));
    assert_eq!((first..first + crashes.div_ceil(LIVES)).try_for_each(run), Ok(()));
}

#[test]
fn each_planted_bug_is_found() {
    for care in [Care::SyncNames, Care::AwaitLog, Care::SyncInherited] {
        LEFT_OUT.set(Some(care));
        let found = (0..1000).try_for_each(run).err();
        println!("without {care:?}: {}", found.unwrap_or_else(|| panic!("{care:?} is not missed")));
    }
}
