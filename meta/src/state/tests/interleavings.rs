//! Random interleavings of fresh, stale, duplicate and foreign-leader commands: I1, I2 and I3 hold after
//! each.
//!
//! A failure prints its seed; `CAPSTAN_SEED=<seed>` runs that one alone.

use super::builders::LEADER;
use super::generator::Generator;
use crate::state::{Applied, Command, Done, Operation, Outcome, Rejection, State, Switches, invariants};
use capstan_proto::level::Level;
use capstan_proto::topology::{Row, ShardRow, Topology};
use rand::RngExt;
use std::collections::{BTreeMap, VecDeque};

const SEEDS: u64 = 60;
const COMMANDS: u64 = 400;
/// The number of finished requests that the states keep. It is small so that some are evicted.
const REQUEST_CAPACITY: u32 = 64;
/// Most retries repeat one of this many most recent commands.
const RETRY_WINDOW: usize = 12;

#[derive(Default)]
struct Tally {
    accepted: u64,
    judged: u64,
    by_code: BTreeMap<String, u64>,
}

impl Tally {
    fn count(&mut self, outcome: &Outcome) {
        self.judged += 1;
        match outcome {
            Outcome::Done { .. } => self.accepted += 1,
            Outcome::Rejected(why) => *self.by_code.entry(why.code().to_owned()).or_default() += 1,
        }
    }
}

/// A model of the table of finished requests: the newest ones, in the order of their first use.
#[derive(Default)]
struct RequestModel(VecDeque<(Command, Outcome)>);

impl RequestModel {
    /// Returns whether the request was already known, or an error if `outcome` is not the expected one.
    fn recall(&mut self, command: &Command, outcome: &Outcome, level: Level) -> Result<bool, String> {
        let Some((first, answer)) = self.0.iter().find(|(first, _)| first.request == command.request) else {
            if level >= Level::SECOND && matches!(outcome, Outcome::Rejected(Rejection::ForeignLeader { .. }))
            {
                return Ok(false);
            }
            self.0.push_back((command.clone(), outcome.clone()));
            if self.0.len() > REQUEST_CAPACITY as usize {
                self.0.pop_front();
            }
            return Ok(false);
        };
        let expected = match first.operation == command.operation {
            true => answer.clone(),
            false => Outcome::Rejected(Rejection::RequestIdReused),
        };
        let same = match (outcome, &expected) {
            // From level 2 on, a rejection is stored as text.
            (Outcome::Rejected(said), Outcome::Rejected(known)) => {
                said.to_text_form() == known.to_text_form()
            }
            (said, known) => said == known,
        };
        match same {
            true => Ok(true),
            false => Err(format!("a known request id was answered otherwise: {outcome:?}, not {expected:?}")),
        }
    }
}

/// One run: the state, a watcher's topology built from the changed rows, and everything needed for a replay.
struct Run {
    switches: Switches,
    generator: Generator,
    raises: bool,
    state: State,
    watcher: Topology,
    /// Earlier states, from which stale commands are generated.
    seen: Vec<State>,
    log: Vec<(u64, Command)>,
    memory: RequestModel,
    snapshots: Vec<(usize, Vec<u8>)>,
    tally: Tally,
}

impl Run {
    fn new(seed: u64, switches: Switches) -> Self {
        Self {
            switches,
            generator: Generator::new(seed),
            raises: seed.is_multiple_of(2),
            state: State::remembering(REQUEST_CAPACITY),
            watcher: Topology::default(),
            seen: vec![State::remembering(REQUEST_CAPACITY)],
            log: Vec::new(),
            memory: RequestModel::default(),
            snapshots: Vec::new(),
            tally: Tally::default(),
        }
    }

    fn go(mut self) -> Result<Tally, String> {
        for index in 1..=COMMANDS {
            let command = self.draw();
            let before = self.state.clone();
            let applied = self.state.apply_with(self.switches, index, LEADER, &command);
            self.log.push((index, command.clone()));
            self.check(&before, &command, &applied)
                .map_err(|why| format!("{why}\n  after command {index}: {command:?}\n  -> {applied:?}"))?;
            match &applied.outcome {
                Outcome::Done { done: Done::Batch(outcomes), .. } => {
                    outcomes.iter().for_each(|outcome| self.tally.count(outcome));
                }
                outcome => self.tally.count(outcome),
            }
            if self.generator.rng.random_ratio(1, 8) {
                self.seen.push(self.state.clone());
            }
            if self.generator.rng.random_ratio(1, 60) {
                let bytes = self.state.encode_with(self.switches).map_err(|e| e.to_string())?;
                self.snapshots.push((self.log.len(), bytes));
            }
        }
        self.replay()?;
        self.check_past()?;
        Ok(self.tally)
    }

    /// Returns a fresh command, a stale one, a duplicate, or a different command under a used request id.
    fn draw(&mut self) -> Command {
        if self.log.is_empty() {
            let group = capstan_proto::ids::GroupId([1; 16]);
            return Command {
                leader: None,
                operation: Operation::Found { group },
                ..self.generator.command(&self.state)
            };
        }
        // Every other run raises the feature level halfway through.
        if self.raises && self.log.len() as u64 == COMMANDS / 2 {
            let operation = Operation::Raise { level: Level::NEWEST, evidence: "all".into() };
            let raise = Command { operation, leader: None, ..self.generator.command(&self.state) };
            return raise.for_log(Level::FIRST).unwrap_or_else(|why| panic!("{why}"));
        }
        let rng = &mut self.generator.rng;
        match rng.random_range(0..10) {
            0 => {
                let lately = rng.random_range(1..=RETRY_WINDOW.min(self.log.len()));
                self.log[self.log.len() - lately].1.clone()
            }
            1 => self.log[rng.random_range(0..self.log.len())].1.clone(),
            2 => {
                let lately = rng.random_range(1..=RETRY_WINDOW.min(self.log.len()));
                let request = self.log[self.log.len() - lately].1.request;
                Command { request, ..self.generator.command(&self.state) }
            }
            3 | 4 => {
                let old = rng.random_range(0..self.seen.len());
                self.generator.command(&self.seen[old])
            }
            _ => self.generator.command(&self.state),
        }
    }

    fn check(&mut self, before: &State, command: &Command, applied: &Applied) -> Result<(), String> {
        invariants::check(before, &self.state).map_err(|broken| broken.to_string())?;
        self.check_rows(before, command, applied)?;
        self.check_memory(before, command, applied)?;
        self.check_touched(before, applied)?;
        let foreign = command.leader.is_some_and(|leader| leader != LEADER);
        match &applied.outcome {
            Outcome::Done { .. } if foreign && !applied.repeated => {
                Err("decision-names-leader: a decision of another leader was accepted".to_owned())
            }
            Outcome::Done { .. } => Ok(()),
            Outcome::Rejected(_) if !applied.rows.is_empty() => Err("a refusal changed rows".to_owned()),
            Outcome::Rejected(_) if without_requests(&self.state) != without_requests(before) => {
                Err("a refusal changed more than the finished requests".to_owned())
            }
            Outcome::Rejected(_) => Ok(()),
        }
    }

    /// Checks that `rows` are exactly the changes: a watcher that applies them has the same topology, and no
    /// row is redundant.
    fn check_rows(&mut self, before: &State, command: &Command, applied: &Applied) -> Result<(), String> {
        // In a batch, a later command may revert an earlier one's change.
        let single = !matches!(command.operation, Operation::Batch(_));
        for row in &applied.rows {
            let was = self.watcher.clone();
            self.watcher.set(row.clone());
            if single && was == self.watcher {
                return Err(format!("a row that changes nothing: {row:?}"));
            }
        }
        if applied.rows.is_empty() != (self.state.version() == before.version()) {
            return Err("the version moves with the rows, and only with them".to_owned());
        }
        self.watcher.version = self.state.version();
        match self.watcher == *self.state.topology() {
            true => Ok(()),
            false => Err("a watcher of the rows holds another topology".to_owned()),
        }
    }

    /// Checks that a change to what a primary may serve advances the version that its next grant names (rule
    /// `grant-waits-for-version`).
    fn check_touched(&self, before: &State, applied: &Applied) -> Result<(), String> {
        let (old, new) = (before.topology(), self.state.topology());
        if old.version == new.version {
            return Ok(());
        }
        // Comparing all slot ranges is slow, and most commands change no slots.
        let slots = applied.rows.iter().any(|row| matches!(row, Row::Slots(_)));
        let runs = if slots { [old.runs(), new.runs()] } else { Default::default() };
        let owned = |at: usize, id| runs[at].iter().filter(move |run| run.owner == Some(id));
        let late = |shard: &&ShardRow| {
            let differs = old.shards.get(&shard.id) != Some(*shard)
                || old.nodes.get(&shard.primary) != new.nodes.get(&shard.primary)
                || !owned(0, shard.id).eq(owned(1, shard.id));
            differs && self.state.grant_version(shard.id) != new.version
        };
        match new.shards.values().find(late) {
            Some(shard) => Err(format!(
                "grant-waits-for-version: shard {} has changed, and a grant would not say so",
                shard.number
            )),
            None => Ok(()),
        }
    }

    /// Checks that a duplicate is answered but not executed again, and that a reused id with another
    /// operation is rejected.
    fn check_memory(&mut self, before: &State, command: &Command, applied: &Applied) -> Result<(), String> {
        let level = self.state.topology().level;
        let Operation::Batch(members) = &command.operation else {
            let known = self.memory.recall(command, &applied.outcome, level)?;
            return match known && self.state != *before {
                true => Err("a known request id changed the state".to_owned()),
                false => Ok(()),
            };
        };
        match &applied.outcome {
            Outcome::Done { done: Done::Batch(outcomes), .. } if outcomes.len() == members.len() => members
                .iter()
                .zip(outcomes)
                .try_for_each(|(member, outcome)| self.memory.recall(member, outcome, level).map(|_| ())),
            Outcome::Done { .. } => Err("a batch without an outcome for each member".to_owned()),
            Outcome::Rejected(_) => Ok(()),
        }
    }

    /// Checks that queries for past versions return the topology as it was then.
    fn check_past(&self) -> Result<(), String> {
        let mut kept = self.seen.iter().map(State::topology).filter(|then| then.level >= Level::FOURTH);
        match kept.find(|then| self.state.topology_at(then.version).as_ref() != Ok(*then)) {
            Some(then) => Err(format!("version {} is shown otherwise than it was", then.version)),
            None => Ok(()),
        }
    }

    /// Checks that replaying the log, from the start or from any snapshot, yields the same bytes (I1).
    fn replay(&self) -> Result<(), String> {
        let encode = |state: &State| state.encode_with(self.switches).map_err(|e| e.to_string());
        let last = encode(&self.state)?;
        let empty = (0, State::remembering(REQUEST_CAPACITY));
        let decoded = self.snapshots.iter().map(|(from, bytes)| Ok((*from, State::decode(bytes)?)));
        let decoded: Result<Vec<_>, crate::state::BadSnapshot> = decoded.collect();
        for (from, mut state) in decoded.map_err(|e| e.to_string())?.into_iter().chain([empty]) {
            for (index, command) in &self.log[from..] {
                state.apply_with(self.switches, *index, LEADER, command);
            }
            if encode(&state)? != last {
                return Err(format!("I1: a replay from entry {from} yields other bytes"));
            }
        }
        Ok(())
    }
}

/// Returns `state` without its finished requests.
fn without_requests(state: &State) -> State {
    let mut state = state.clone();
    state.requests = crate::state::requests::Requests::new(1);
    state
}

fn seeds() -> Vec<u64> {
    match std::env::var("CAPSTAN_SEED").ok().and_then(|seed| seed.parse().ok()) {
        Some(seed) => vec![seed],
        None => (1..=SEEDS).collect(),
    }
}

#[test]
fn a_few_interleavings_keep_the_invariants() {
    for seed in 1..=2 {
        assert_eq!(Run::new(seed, Switches::default()).go().err(), None, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn random_interleavings_keep_the_invariants_and_replay_identically() {
    let mut tally = Tally::default();
    let seeds = seeds();
    for seed in &seeds {
        let run = Run::new(*seed, Switches::default()).go().unwrap_or_else(|why| {
            panic!("seed {seed}: {why}\n  replay: CAPSTAN_SEED={seed} tests/second-tier units random_interleavings")
        });
        tally.accepted += run.accepted;
        tally.judged += run.judged;
        for (code, count) in run.by_code {
            *tally.by_code.entry(code).or_default() += count;
        }
    }
    let share = 100 * tally.accepted / tally.judged.max(1);
    println!("{} commands, {share} % accepted, refused: {:?}", tally.judged, tally.by_code);
    if seeds.len() > 1 {
        assert!((30..=70).contains(&share), "{share} % accepted: the generator tests one side only");
        let rare =
            ["REQUESTIDREUSED", "FOREIGNLEADER", "STALEEPOCH", "STALEINCARNATION", "MUSTWAIT", "STALESET"];
        for code in rare.into_iter().chain(["SLOTBUSY", "ATTEMPTOVER", "NOTFENCED", "NOTWHOLE", "COPYLEFT"]) {
            assert!(tally.by_code.contains_key(code), "no interleaving met {code}");
        }
    }
}

#[cfg(debug_assertions)]
mod nets {
    use super::*;
    use crate::state::{Bug, Planted};
    use capstan_proto::rules::{Rule, Rules};

    /// Returns the first seed that fails with `switches`, and its error message.
    fn found_by(switches: Switches) -> Option<(u64, String)> {
        (1..=SEEDS).find_map(|seed| Run::new(seed, switches).go().err().map(|why| (seed, why)))
    }

    #[test]
    #[ignore = "slow"]
    fn each_planted_bug_is_found_within_the_budget_of_the_interleavings() {
        let bugs = [
            (Bug::StaleEpochAccepted, "I3"),
            (Bug::OwnedSlotTaken, "I9"),
            (Bug::RequestForgotten, "known request id"),
            (Bug::RequestsNotInSnapshot, "I1"),
        ];
        for (bug, named) in bugs {
            let switches = Switches { planted: Planted::bug(bug), ..Switches::default() };
            let (seed, why) = found_by(switches).unwrap_or_else(|| panic!("{bug:?} was not found"));
            println!("{bug:?}: seed {seed}: {}", why.lines().next().unwrap_or_default());
            assert!(why.contains(named), "{bug:?} was found for another reason: {why}");
        }
    }

    #[test]
    fn without_decision_names_leader_a_decision_of_another_leader_is_accepted_and_found() {
        let rules = Rules::ALL.without(Rule::DecisionsNameTheirLeader);
        let (_, why) = found_by(Switches { rules, ..Switches::default() }).expect("found");
        assert!(why.contains("decision-names-leader"), "{why}");
    }
}

#[test]
fn leader_id_is_checked_for_a_batch_and_for_each_of_its_commands() {
    use super::builders::{Fixture, OTHER};
    let mut bench = Fixture::cluster();
    let set = |value: &str| Operation::SetSetting { name: "hold-limit".into(), value: value.into() };
    let ours = bench.command(Some(LEADER), set("500"));
    let theirs = bench.command(Some(OTHER), set("600"));
    let nested = bench.command(None, Operation::Batch(vec![ours.clone()]));
    let batch = bench.command(None, Operation::Batch(vec![ours.clone(), theirs, nested]));
    let applied = bench.apply(&batch);
    let Outcome::Done { done: Done::Batch(outcomes), .. } = applied.outcome else {
        panic!("a batch is done, whatever its members are")
    };
    assert!(matches!(outcomes[0], Outcome::Done { .. }));
    assert!(matches!(outcomes[1], Outcome::Rejected(Rejection::ForeignLeader { .. })));
    assert!(matches!(outcomes[2], Outcome::Rejected(Rejection::BadBatch { .. })));
    assert_eq!(bench.state.topology().setting("hold-limit"), Some("500"));
    // When it is retried alone, the command gets the same answer as in the batch.
    let again = bench.apply(&ours);
    assert!(again.repeated && again.rows.is_empty() && again.outcome == outcomes[0]);
    let foreign = bench.command(Some(OTHER), Operation::Batch(vec![ours]));
    assert!(matches!(bench.apply(&foreign).outcome, Outcome::Rejected(Rejection::ForeignLeader { .. })));
    let empty = bench.command(None, Operation::Batch(Vec::new()));
    assert!(matches!(bench.apply(&empty).outcome, Outcome::Rejected(Rejection::BadBatch { .. })));
}
