//! The pairing rows of both clusters, through switchovers in both directions, forced promotions and rejoins.
//!
//! A cluster acts on the last row that it has heard of the other, which can be arbitrarily old. The data is
//! reduced to one question: has a cluster accepted a write since its handover was recorded?

use super::Role;
use stateright::{Model, Property};

#[derive(Debug, Clone, Copy)]
pub(super) struct Generations {
    pub(super) generation_max: u8,
    /// The number of switchovers that may begin in one generation.
    pub(super) attempts: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Step {
    /// The cluster gets the other's summary.
    Hear,
    Begin,
    Demote,
    Decide,
    Activate,
    Abort,
    Promote,
    Fence,
    Rejoin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Row {
    role: Role,
    generation: u8,
    attempt: u8,
    is_switching: bool,
    has_handover: bool,
}

impl Row {
    fn new(role: Role, generation: u8) -> Self {
        Self { role, generation, ..Self::default() }
    }

    fn is_source(self) -> bool {
        matches!(self.role, Role::Active | Role::Demoting)
    }

    /// Returns the row after `step`, or `None` if the step is refused.
    fn after(self, step: Step, heard: Self) -> Option<Self> {
        let (role, next) = (self.role, self.generation + 1);
        let is_asked = heard.is_switching && heard.generation == self.generation;
        match step {
            Step::Hear => Some(self),
            Step::Begin => (role == Role::Standby && !self.is_switching).then_some(Self {
                attempt: self.attempt + 1,
                is_switching: true,
                ..self
            }),
            Step::Demote => (role == Role::Active && is_asked && heard.attempt > self.attempt)
                .then_some(Self { role: Role::Demoting, attempt: heard.attempt, ..self }),
            Step::Decide => (role == Role::Demoting && is_asked && heard.attempt == self.attempt)
                .then_some(Self { has_handover: true, ..Self::new(Role::Standby, next) }),
            Step::Activate => (role == Role::Standby && (heard.role, heard.generation) == (role, next))
                .then_some(Self::new(Role::Active, next)),
            Step::Abort if role == Role::Demoting => Some(Self { role: Role::Active, ..self }),
            Step::Abort => self.is_switching.then_some(Self { is_switching: false, ..self }),
            Step::Promote => (!self.is_source()).then_some(Self::new(Role::Active, next)),
            Step::Fence => (heard.is_source() && heard.generation > self.generation)
                .then_some(Self::new(Role::Fenced, heard.generation)),
            Step::Rejoin => {
                let is_superseded = match role {
                    Role::Fenced => heard.generation >= self.generation,
                    Role::Active => heard.generation > self.generation,
                    Role::Demoting | Role::Standby => false,
                };
                (is_superseded && heard.role == Role::Active)
                    .then_some(Self::new(Role::Standby, heard.generation))
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    rows: [Row; 2],
    /// What each cluster has last heard of the other.
    heard: [Row; 2],
    /// Whether each cluster has been active since its last decision.
    has_written: [bool; 2],
    is_forced: bool,
}

impl Model for Generations {
    type State = World;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<World> {
        let (source, standby) = (Row::new(Role::Active, 1), Row::new(Role::Standby, 1));
        let (rows, heard) = ([source, standby], [standby, source]);
        vec![World { rows, heard, has_written: [true, false], is_forced: false }]
    }

    fn actions(&self, _: &World, steps: &mut Vec<(usize, Step)>) {
        use Step::{Abort, Activate, Begin, Decide, Demote, Fence, Hear, Promote, Rejoin};
        for step in [Hear, Begin, Demote, Decide, Activate, Abort, Promote, Fence, Rejoin] {
            steps.extend([(0, step), (1, step)]);
        }
    }

    fn next_state(&self, last: &World, (side, step): (usize, Step)) -> Option<World> {
        let row = last.rows[side].after(step, last.heard[side])?;
        (row.generation <= self.generation_max && row.attempt <= self.attempts).then_some(())?;
        let mut world = last.clone();
        world.rows[side] = row;
        if step == Step::Hear {
            world.heard[side] = last.rows[1 - side];
        }
        world.has_written[side] = step != Step::Decide && (last.has_written[side] || row.is_source());
        world.is_forced |= step == Step::Promote;
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let (always, sometimes) = (Property::always, Property::sometimes);
        vec![
            always("only a forced promotion makes two sources", |_: &Self, world: &World| {
                world.is_forced || !world.rows.iter().all(|row| row.is_source())
            }),
            always("one of two sources is fenced once they are in contact", |_: &Self, world: &World| {
                let [first, second] = world.rows;
                !(first.is_source() && second.is_source())
                    || first.after(Step::Fence, second).is_some()
                        != second.after(Step::Fence, first).is_some()
            }),
            always("of two standbys, one can activate", |_: &Self, world: &World| {
                let [first, second] = world.rows;
                world.is_forced
                    || (first.role, second.role) != (Role::Standby, Role::Standby)
                    || first.after(Step::Activate, second).or(second.after(Step::Activate, first)).is_some()
            }),
            always("no handover outlasts a write", |_: &Self, world: &World| {
                (0..2).all(|side| !(world.rows[side].has_handover && world.has_written[side]))
            }),
            sometimes("a switchover is reversed", |_: &Self, world: &World| {
                !world.is_forced && world.rows[0] == Row::new(Role::Active, 3)
            }),
            sometimes("a fenced source rejoins", |_: &Self, world: &World| {
                world.rows == [Row::new(Role::Standby, 2), Row::new(Role::Active, 2)]
            }),
        ]
    }
}
