//! The model's steps and their effects.

use super::world::{Bounds, Phase, Restore, Value, World};
use capstan_node::key_moves::verdict::{self, Arrival, Comparison, Exposure, Facts, Memory, Verdict};
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use capstan_proto::rules::Rule;
use stateright::{Model, Property};

/// A step. `at` is the shard that takes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Step {
    Set,
    Delete,
    /// The tool runs MIGRATE.
    Migrate,
    /// The tool makes a shard the owner, and closes the slot there.
    Gather {
        at: usize,
    },
    /// A RESTORE arrives.
    Deliver {
        index: usize,
    },
    /// The sender's wait for a reply ends without one.
    TimeOut {
        at: usize,
    },
    /// The sender takes the next step of its phase.
    Advance {
        at: usize,
    },
    /// A change becomes durable.
    Replicate {
        at: usize,
    },
    /// A new primary has the state with this index in the shard's log.
    FailOver {
        at: usize,
        index: usize,
    },
    /// The owner's new primary has the key again, although its deletion was durable.
    FailOverWithLoss,
}

pub(super) struct KeyMoves(pub(super) Bounds);

impl KeyMoves {
    const fn has_rule(&self) -> bool {
        self.0.rules.on(Rule::OneCopyCounts)
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Set => self.write(world, Some(world.writes + 1)),
            Step::Delete => self.write(world, None),
            Step::Migrate => self.migrate(world),
            Step::Gather { at } => gather(world, at),
            Step::Deliver { index } => self.deliver(world, index),
            Step::TimeOut { at } => {
                let phase = &mut world.shards[at].phase;
                matches!(phase, Phase::Sent | Phase::Stored | Phase::Judged(_))
                    .then(|| *phase = if self.has_rule() { Phase::Doubtful } else { Phase::Idle })
            }
            Step::Advance { at } => self.advance(world, at),
            Step::Replicate { at } => {
                let shard = &mut world.shards[at];
                (!shard.is_durable()).then(|| _ = shard.log.remove(0))
            }
            Step::FailOver { at, index } => {
                let is_left_out =
                    at == world.owner && world.is_gathering || at == 1 && world.had_lossy_failover;
                let value = *world.shards[at].log.get(index).filter(|_| !is_left_out)?;
                self.fail_over(world, at, value)
            }
            Step::FailOverWithLoss => {
                let value = world.shards[0]
                    .moved_value
                    .filter(|_| !world.is_gathering && world.shards[1].epoch == 1)?;
                world.had_lossy_failover = true;
                self.fail_over(world, 0, Some(value))
            }
        }
    }

    fn write(&self, world: &mut World, value: Value) -> Option<()> {
        let shard = &mut world.shards[world.writer().filter(|_| world.writes < self.0.writes)?];
        (shard.log, shard.moved_value) = (vec![value], None);
        world.written = value;
        world.writes += 1;
        Some(())
    }

    fn migrate(&self, world: &mut World) -> Option<()> {
        let (at, to) = (world.sender(), 1 - world.sender());
        let is_ready = world.shards[at].phase == Phase::Idle && world.migrations < self.0.migrations;
        let value = world.shards[at].value().filter(|_| is_ready)?;
        world.migrations += 1;
        begin_move(world, at);
        if self.has_rule() && at != world.owner {
            // A shard that does not own the slot asks first, without a digest.
            let verdict = judge(world, at, None)?;
            if has_moved(world, at, verdict) {
                world.shards[at].phase = Phase::Judged(verdict);
                return Some(());
            }
        }
        let sender = &mut world.shards[at];
        sender.phase = Phase::Sent;
        world.network.push(Restore { to, value, ticket: sender.ticket, sender_epoch: sender.epoch });
        Some(())
    }

    fn deliver(&self, world: &mut World, index: usize) -> Option<()> {
        let Restore { to, value, ticket: (number, receiver_epoch), sender_epoch } =
            *world.network.get(index)?;
        let is_of_newest_sender = world.shards[1 - to].epoch == sender_epoch;
        let receiver = &mut world.shards[to];
        // RESTORE waits like any write.
        (receiver.phase == Phase::Idle).then_some(())?;
        world.network.remove(index);
        // Without tickets, only a failover of the receiver stops a late key, by closing its connection.
        if receiver.epoch == receiver_epoch
            && (number > receiver.fence && is_of_newest_sender || !self.has_rule())
        {
            receiver.log.push(Some(value));
            (receiver.arrival, receiver.moved_value) = (Arrival::Pending, None);
        }
        Some(())
    }

    fn advance(&self, world: &mut World, at: usize) -> Option<()> {
        let (sender, receiver) = (world.shards[at].clone(), world.shards[1 - at].clone());
        let handing_over = Phase::HandingOver { is_receiver_told: false };
        let next = match sender.phase {
            Phase::Idle => return None,
            Phase::Sent => {
                let has_arrived = receiver.epoch == sender.ticket.1
                    && world.network.iter().all(|restore| restore.ticket != sender.ticket);
                (has_arrived && receiver.is_durable()).then_some(Phase::Stored)?
            }
            Phase::Stored => {
                world.shards[at].remove();
                if self.has_rule() { handing_over } else { Phase::Idle }
            }
            Phase::Doubtful if sender.value().is_none() => handing_over,
            Phase::Doubtful => {
                world.shards[1 - at].fence = sender.ticket.0;
                Phase::Judged(judge(world, at, sender.value())?)
            }
            Phase::Judged(verdict) => receiver.is_durable().then_some(Phase::Told(verdict))?,
            Phase::Told(verdict) if has_moved(world, at, verdict) => {
                world.shards[at].remove();
                handing_over
            }
            Phase::Told(_) if sender.is_inherited => handing_over,
            Phase::Told(_) => Phase::Idle,
            Phase::HandingOver { is_receiver_told: false } => {
                if receiver.arrival != Arrival::Unknown {
                    let position = Position { epoch: ShardEpoch(sender.epoch.into()), batch: BatchNumber(0) };
                    world.shards[1 - at].arrival = Arrival::HandedOver(position);
                    world.shards[at].handover_epoch = sender.epoch;
                }
                Phase::HandingOver { is_receiver_told: true }
            }
            Phase::HandingOver { is_receiver_told: true } => sender.is_durable().then_some(Phase::Idle)?,
        };
        let sender = &mut world.shards[at];
        sender.phase = next;
        sender.is_inherited &= next != Phase::Idle;
        Some(())
    }

    /// Gives shard `at` a new primary whose copy of the key is `value`.
    fn fail_over(&self, world: &mut World, at: usize, value: Value) -> Option<()> {
        let failovers = world.shards.iter().map(|shard| shard.epoch - 1).sum::<u8>();
        (failovers < self.0.failovers).then_some(())?;
        let inherits = self.has_rule() && at == world.owner && !world.is_gathering;
        let shard = &mut world.shards[at];
        if value.is_some() && shard.moved_value.take().is_some() {
            shard.lost_epochs.extend(1..=shard.handover_epoch);
        }
        shard.epoch += 1;
        (shard.log, shard.arrival, shard.fence) = (vec![value], Arrival::Unknown, 0);
        (shard.phase, shard.is_inherited) = (if inherits { Phase::Doubtful } else { Phase::Idle }, inherits);
        begin_move(world, at);
        // A reply that the old primary has not sent yet is lost.
        let other = &mut world.shards[1 - at];
        if matches!(other.phase, Phase::Judged(_)) {
            other.phase = Phase::Doubtful;
        }
        Some(())
    }
}

fn begin_move(world: &mut World, at: usize) {
    world.moves += 1;
    world.shards[at].ticket = (world.moves, world.shards[1 - at].epoch);
}

fn gather(world: &mut World, at: usize) -> Option<()> {
    let source = &world.shards[0];
    let is_refused = at == 0 && source.phase != Phase::Idle;
    let is_left_out = at == 1 && source.phase != Phase::Idle && world.shards[1].epoch > 1;
    (!world.is_gathering && !is_refused && !is_left_out)
        .then(|| (world.owner, world.is_gathering) = (at, true))
}

/// Asks the receiver about the key of shard `at`, whose `digest` is its value.
fn judge(world: &mut World, at: usize, digest: Value) -> Option<Verdict> {
    let exposure = if world.owner == at { Exposure::BehindSender } else { Exposure::Writable };
    let receiver_epoch = world.shards[at].ticket.1;
    let receiver = &mut world.shards[1 - at];
    (!receiver.is_inherited).then_some(())?;
    let comparison = match receiver.value() {
        None => Comparison::Missing,
        value if value == digest => Comparison::Equal,
        Some(_) => Comparison::Different,
    };
    let verdict = verdict::judge(Facts {
        arrival: receiver.arrival,
        comparison,
        exposure,
        memory: match receiver.epoch {
            1 => Memory::Complete,
            epoch if epoch == receiver_epoch => Memory::LostBeforeMove,
            _ => Memory::LostDuringMove,
        },
        is_sending: receiver.phase != Phase::Idle,
        is_unsent: digest.is_none(),
    })?;
    if verdict == Verdict::Withdrawn {
        receiver.log.push(None);
        receiver.arrival = Arrival::Unknown;
    }
    Some(verdict)
}

fn has_moved(world: &World, at: usize, verdict: Verdict) -> bool {
    match verdict {
        Verdict::NotMoved | Verdict::Withdrawn => false,
        Verdict::Moved => true,
        Verdict::MovedIfDeletionLost(position) => {
            world.shards[at].lost_epochs.iter().any(|epoch| u64::from(*epoch) == position.epoch.0)
        }
    }
}

impl Model for KeyMoves {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::new()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend([Step::Set, Step::Delete, Step::Migrate, Step::FailOverWithLoss]);
        steps.extend((0..world.network.len()).map(|index| Step::Deliver { index }));
        for (at, shard) in world.shards.iter().enumerate() {
            steps.extend([
                Step::Gather { at },
                Step::TimeOut { at },
                Step::Advance { at },
                Step::Replicate { at },
            ]);
            steps.extend((0..shard.log.len()).map(|index| Step::FailOver { at, index }));
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        self.take(&mut next, step).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let reads_last_write = |_: &Self, world: &World| {
            world.reader().is_none_or(|at| world.shards[at].value() == world.written)
        };
        let has_one_copy = |_: &Self, world: &World| {
            let is_reconciled = world.shards.iter().all(|shard| shard.phase == Phase::Idle);
            world.is_gathering || !is_reconciled || world.shards.iter().any(|shard| shard.value().is_none())
        };
        vec![
            Property::always("a read returns the last write", reads_last_write),
            Property::always("a reconciled key has one copy", has_one_copy),
            Property::always("the two shards never wait for each other", |_, world: &World| {
                let is_stuck = |at: usize| {
                    let sender = &world.shards[at];
                    sender.phase == Phase::Doubtful
                        && sender.value().is_some()
                        && judge(&mut world.clone(), at, sender.value()).is_none()
                };
                !(is_stuck(0) && is_stuck(1))
            }),
            Property::sometimes(
                "a write survives a lossy failover of the other shard",
                |_, world: &World| {
                    world.had_lossy_failover && world.reader() == Some(1) && world.written > Some(0)
                },
            ),
        ]
    }
}
