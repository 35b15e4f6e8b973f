//! Seeded histories of a simulated store, correct or with one defect, for testing the checkers.

use crate::history::{Action, History, Model, Op, Outcome, Step, Window};
use crate::query::Search;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Maximum number of operations on its key that a defect reaches back.
const DEPTH_MAX: usize = 12;

/// A defect that the simulated store shows once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Defect {
    /// A key loses its most recent writes
    Rollback,
    /// One operation runs on an old copy of its key
    OldCopy,
    /// One operation is executed twice
    Repeat,
}

/// The parameters of a simulated history.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Shape {
    /// The kind of object
    #[arg(long, value_enum, default_value_t = Model::Register)]
    pub(crate) model: Model,
    /// Number of operations
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub(crate) operations: u32,
    /// Number of keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) keys: u32,
    /// Concurrent clients on each key
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) clients: u32,
    /// Percentage of operations whose outcome is unknown
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub(crate) unknown: u32,
    /// Registers take only this many different values [default: each is new]
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    pub(crate) values: Option<i64>,
    /// A defect to inject once on each key
    #[arg(long, value_enum)]
    pub(crate) defect: Option<Defect>,
}

/// The state of one key, whatever its model.
#[derive(Debug, Clone, Default)]
struct Object {
    value: Option<i64>,
    lists: [Vec<i64>; 3],
    /// How many elements of the first list have been popped or delivered.
    taken: usize,
    pending: Vec<i64>,
}

impl Object {
    fn apply(&mut self, action: &mut Action) {
        match action {
            Action::Read { value } | Action::Count { value } => *value = self.value,
            Action::Write { value } => self.value = Some(*value),
            Action::Cas { from, to, found } => {
                *found = self.value;
                self.value = if from == found { Some(*to) } else { self.value };
            }
            Action::Txn { steps } => steps.iter_mut().for_each(|step| match step {
                Step::Append(list, value) => self.lists[*list as usize].push(*value),
                Step::Read(list, values) => values.clone_from(&self.lists[*list as usize]),
            }),
            Action::Add { value } | Action::Push { value } | Action::Publish { value } => {
                self.lists[0].push(*value)
            }
            Action::Remove { value } => self.lists[0].retain(|other| other != value),
            Action::Members { values } | Action::Rest { values } => {
                *values = self.lists[0][self.taken..].to_vec()
            }
            Action::Incr { value } => {
                self.value = Some(self.value.unwrap_or(0) + 1);
                *value = self.value;
            }
            Action::Pop { value } | Action::Deliver { value } => {
                *value = self.lists[0].get(self.taken).copied();
                self.taken += usize::from(value.is_some());
                self.pending.extend(*value);
            }
            Action::Ack { value } => self.pending.retain(|other| other != value),
            Action::Store { .. } | Action::Search(_) => {}
            Action::Audit { entries, pending, undelivered } => {
                (*entries, *pending) = (self.lists[0].clone(), self.pending.clone());
                *undelivered = self.lists[0][self.taken..].to_vec();
            }
        }
    }
}

/// A request of a random kind. `fresh` and the next three numbers are unused values, and `old` is one to
/// remove or acknowledge.
pub(crate) fn request(
    model: Model,
    rng: &mut SmallRng,
    fresh: i64,
    expected: Option<i64>,
    old: Option<i64>,
) -> Action {
    let (dice, value) = (rng.random_range(0..10), fresh);
    match (model, old) {
        (Model::Register, _) if dice < 5 => Action::Read { value: None },
        (Model::Register, _) if dice < 7 => Action::Write { value },
        (Model::Register, _) => Action::Cas { from: expected, to: value, found: None },
        (Model::Append, _) => {
            let count = rng.random_range(1..=4);
            let step = |at| match rng.random_range(0..6) {
                list @ 0..3 => Step::Append(list, fresh + at),
                list => Step::Read(list - 3, Vec::new()),
            };
            Action::Txn { steps: (0..count).map(step).collect() }
        }
        (Model::Set, Some(value)) if dice < 1 => Action::Remove { value },
        (Model::Set, _) if dice < 5 => Action::Add { value },
        (Model::Set, _) => Action::Members { values: Vec::new() },
        (Model::Counter, _) if dice < 5 => Action::Incr { value: None },
        (Model::Counter, _) => Action::Count { value: None },
        (Model::Queue, _) if dice < 6 => Action::Push { value },
        (Model::Queue, _) => Action::Pop { value: None },
        (Model::Stream, Some(value)) if dice < 3 => Action::Ack { value },
        (Model::Stream, _) if dice < 6 => Action::Deliver { value: None },
        (Model::Stream, _) => Action::Publish { value },
        (Model::Search, _) => final_read(model),
    }
}

/// The request that reads all of a key at the end.
pub(crate) fn final_read(model: Model) -> Action {
    match model {
        Model::Register => Action::Read { value: None },
        Model::Append => Action::Txn { steps: (0..3).map(|list| Step::Read(list, Vec::new())).collect() },
        Model::Set => Action::Members { values: Vec::new() },
        Model::Counter => Action::Count { value: None },
        Model::Queue => Action::Rest { values: Vec::new() },
        Model::Search => Action::Search(Search::default()),
        Model::Stream => Action::Audit { entries: Vec::new(), pending: Vec::new(), undelivered: Vec::new() },
    }
}

/// A history. A rollback comes with the window in which it lost writes.
pub(crate) fn history(shape: &Shape, seed: u64) -> History {
    let (mut rng, mut history) = (SmallRng::seed_from_u64(seed), History::default());
    for key in 0..shape.keys {
        simulate(shape, key, &mut rng, &mut history);
    }
    history.ops.sort_by_key(|op| op.start);
    history
}

/// The operations of one key without their actions, each with the time at which it takes effect, in that
/// order.
fn schedule(shape: &Shape, key: u32, rng: &mut SmallRng) -> Vec<(u64, Op)> {
    let mut clocks = vec![0; shape.clients as usize];
    let mut ops = Vec::new();
    for at in 0..shape.operations.div_ceil(shape.keys) {
        let clock = &mut clocks[(at % shape.clients) as usize];
        let start = *clock + rng.random_range(1..1000);
        *clock = start + rng.random_range(0..2000);
        let (outcome, latest) = match rng.random_range(0..100) {
            dice if dice < shape.unknown => (Outcome::Unknown, *clock + 10_000),
            99 => (Outcome::Failed, *clock),
            _ => (Outcome::Ok, *clock),
        };
        let process = key * shape.clients + at % shape.clients;
        let op = Op::new(process, (start, *clock), outcome, &format!("k{key}"), Action::Read { value: None });
        ops.push((rng.random_range(start..=latest), op));
    }
    ops.sort_by_key(|(time, _)| *time);
    ops
}

fn simulate(shape: &Shape, key: u32, rng: &mut SmallRng, history: &mut History) {
    let ops = schedule(shape, key, rng);
    let (mut object, mut copy, mut used) = (Object::default(), (0, Object::default()), Vec::new());
    let defect_at = rng.random_range(0..ops.len());
    let copy_at = defect_at.saturating_sub(rng.random_range(1..=DEPTH_MAX));
    let end = ops.iter().map(|(time, op)| op.end.max(*time)).max().unwrap_or(0) + 1;
    for (at, (time, mut op)) in ops.into_iter().enumerate() {
        let fresh = shape.values.map_or(4 * at as i64, |values| rng.random_range(0..values));
        let expected = if rng.random_bool(0.7) { object.value } else { Some(fresh - 1) };
        let candidates = if shape.model == Model::Set { &object.lists[0] } else { &object.pending };
        let old = candidates.iter().copied().find(|value| !used.contains(value));
        op.action = request(shape.model, rng, fresh, expected, old);
        used.extend(old.filter(|_| matches!(op.action, Action::Remove { .. } | Action::Ack { .. })));
        if at == copy_at {
            copy = (time, object.clone());
        }
        let takes_effect = op.is_ok() || !op.is_failed() && rng.random_bool(0.5);
        let defect = shape.defect.filter(|_| at == defect_at);
        if defect == Some(Defect::Rollback) {
            object = copy.1.clone();
            history.windows.push(Window {
                unacknowledged_only: false,
                start: copy.0,
                end: time,
                slots: vec![(0, 16383)],
                why: "a rollback".to_owned(),
            });
        }
        match defect {
            _ if !takes_effect => {}
            Some(Defect::OldCopy) => copy.1.apply(&mut op.action),
            Some(Defect::Repeat) => (0..2).for_each(|_| object.apply(&mut op.action)),
            Some(Defect::Rollback) | None => object.apply(&mut op.action),
        }
        history.ops.push(op);
    }
    let mut last =
        Op::new(key * shape.clients, (end, end), Outcome::Ok, &format!("k{key}"), final_read(shape.model));
    object.apply(&mut last.action);
    history.ops.push(last);
}
