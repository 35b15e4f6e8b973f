//! Generates random commands from the state that a proposer saw, which may be current or stale.

use super::builders::{LEADER, OTHER, addresses, node, place, request, shard, token};
use crate::state::{
    AnnouncementEnd, ClusterRequest, Command, Consent, Draining, Fence, JoinRole, LeaseOver,
    MigrationOutcome, MigrationRequest, NodeEvent, NodeUpdate, OpenDirection, Operation, Promote, Register,
    State, WitnessChange, WitnessStep,
};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{
    AttemptId, BatchNumber, ConfigEpoch, GroupId, NodeId, Position, ShardEpoch, ShardId,
};
use capstan_proto::in_sync::{InSyncSet, Member, WriteSafety};
use capstan_proto::level::Level;
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::settings::WRITE_SAFETY;
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::topology::ShardPhase;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const NODES: u8 = 8;
const SHARDS: u8 = 4;

/// A deterministic stream of commands, derived from a seed.
pub(super) struct Generator {
    pub(super) rng: SmallRng,
    requests: u64,
    tokens: u32,
    now: u64,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: SmallRng::seed_from_u64(seed), requests: 0, tokens: 0, now: 1_700_000_000_000 }
    }

    /// Returns a command with a fresh request id, from a proposer that saw the state `seen`.
    pub(super) fn command(&mut self, seen: &State) -> Command {
        let operation = match self.rng.random_range(0..12) {
            0 => {
                let many = self.rng.random_range(1..5);
                Operation::Batch((0..many).map(|_| self.single(seen)).collect())
            }
            1 if seen.topology().level >= Level::EIGHTH => match self.announced(seen) {
                Some(commands) => Operation::Batch(commands),
                None => return self.single(seen),
            },
            _ => return self.single(seen),
        };
        self.wrap(operation)
    }

    fn single(&mut self, seen: &State) -> Command {
        if seen.topology().level >= Level::SIXTH && self.rng.random_ratio(1, 6) {
            let operation = self.strict(seen);
            return self.wrap(operation).for_log(Level::NEWEST).expect("a form");
        }
        if seen.topology().level >= Level::SEVENTH
            && self.rng.random_ratio(1, 10)
            && let Some(operation) = self.witnesses(seen)
        {
            return self.wrap(operation).for_log(Level::NEWEST).expect("a form");
        }
        let moves = seen.topology().level >= Level::THIRD && self.rng.random_ratio(1, 4);
        let operation = if moves { self.moving(seen) } else { self.operation(seen) };
        let command = self.wrap(operation);
        // Commands that move slots exist only in their Raft log form.
        if moves { command.for_log(Level::NEWEST).expect("a form") } else { command }
    }

    /// Returns the commands of the log entry that ends an announced migration.
    fn announced(&mut self, seen: &State) -> Option<Vec<Command>> {
        let topology = seen.topology();
        let slot = topology.runs().choose(&mut self.rng)?.first;
        let (source, target) =
            (topology.shards.get(&topology.owner(slot)?)?, topology.shards.get(&self.shard())?);
        let id = MigrationId { source: source.id, attempt: source.last_attempt.next() };
        let slots = vec![SlotRange { first: slot, last: slot }];
        let migration = Migration {
            id,
            target: Some(target.id),
            slots,
            way: MigrationKind::Emptied,
            forbids_eviction: false,
        };
        let complete = AnnouncementEnd::Complete { migration, source: source.epoch, target: target.epoch };
        let own = Operation::Asked {
            node: target.primary,
            ask: ClusterRequest::Own { slot, owner: target.primary },
        };
        let operations = match self.rng.random_ratio(1, 4) {
            true => vec![Operation::EndAnnouncement(AnnouncementEnd::Withdraw(id))],
            false => vec![own, Operation::EndAnnouncement(complete)],
        };
        Some(
            operations
                .into_iter()
                .map(|operation| self.wrap(operation).for_log(Level::NEWEST).expect("a form"))
                .collect(),
        )
    }

    /// Returns a command related to moving slots.
    fn moving(&mut self, seen: &State) -> Operation {
        let topology = seen.topology();
        let migrations: Vec<&Migration> = topology.migrations.values().collect();
        match (migrations.choose(&mut self.rng), self.rng.random_range(0..10)) {
            (Some(migration), 0..=5) => {
                let epoch =
                    |shard: ShardId| topology.shards.get(&shard).map_or(ShardEpoch(1), |row| row.epoch);
                let (source, target) = (epoch(migration.id.source), migration.target.map(epoch));
                let floor = Some(Position { epoch: ShardEpoch(1), batch: BatchNumber(3) });
                let end = match self.rng.random_ratio(1, 4) {
                    true => MigrationOutcome::Aborted { why: "too slow".into() },
                    false => MigrationOutcome::Completed {
                        source,
                        target,
                        floor,
                        evidence: "level".into(),
                        is_source_dead: None,
                    },
                };
                Operation::EndMigration { migration: migration.id, end }
            }
            (_, 6 | 7) => {
                let runs = topology.runs();
                let owned: Vec<_> = runs.iter().filter(|run| run.owner.is_some()).collect();
                let run = owned.choose(&mut self.rng);
                let drawn =
                    run.and_then(|run| Some((run.owner?, SlotRange { first: run.first, last: run.last })));
                let Some((source, range)) = drawn else { return self.setting() };
                let way = *[MigrationKind::Copied, MigrationKind::Emptied, MigrationKind::Left]
                    .choose(&mut self.rng)
                    .unwrap_or(&MigrationKind::Left);
                let target = (way != MigrationKind::Left).then(|| self.shard());
                Operation::BeginMigration {
                    request: MigrationRequest {
                        source,
                        target,
                        slots: vec![range],
                        way,
                        forbids_eviction: false,
                    },
                    why: "asked for".into(),
                }
            }
            (_, _) => Operation::Asked { node: self.node(), ask: self.ask() },
        }
    }

    fn ask(&mut self) -> ClusterRequest {
        let at = self.rng.random_range(0..SLOTS);
        let slot = Slot::new(at).expect("below 16384");
        let ranges = vec![SlotRange { first: slot, last: slot }];
        match self.rng.random_range(0..11) {
            0 => ClusterRequest::AddSlots { ranges, new_shard: self.shard() },
            1 => ClusterRequest::DelSlots { ranges },
            2 => ClusterRequest::SetConfigEpoch { epoch: ConfigEpoch(self.rng.random_range(1..9)) },
            3 => ClusterRequest::BumpEpoch,
            4 | 5 => ClusterRequest::Meet { peer: self.node(), new_shards: [self.shard(), self.shard()] },
            6 => ClusterRequest::Forget { node: self.node() },
            7 => ClusterRequest::Reset,
            8 => ClusterRequest::Open { slot, side: Some(OpenDirection::Migrating { to: self.node() }) },
            9 => ClusterRequest::Open { slot, side: Some(OpenDirection::Importing { from: self.node() }) },
            _ => ClusterRequest::Own { slot, owner: self.node() },
        }
    }

    fn wrap(&mut self, operation: Operation) -> Command {
        self.requests += 1;
        // Leaders' clocks differ: time mostly advances, but sometimes jumps back.
        self.now += self.rng.random_range(0..500);
        let back = if self.rng.random_ratio(1, 20) { 60_000 } else { 0 };
        let leader = match self.rng.random_range(0..20) {
            0 => Some(OTHER),
            1..=4 if !matches!(operation, Operation::Promote(_)) => None,
            _ => Some(LEADER),
        };
        Command {
            request: request(self.requests),
            author: format!("author-{}", self.rng.random_range(0..3)),
            at: UnixMs(self.now - back),
            leader,
            operation,
        }
    }

    pub(super) fn operation(&mut self, seen: &State) -> Operation {
        match self.rng.random_range(0..100) {
            0 => Operation::Found { group: GroupId([self.rng.random_range(1..3); 16]) },
            1..=21 => self.register(seen),
            22..=24 => self.dead(seen),
            25..=37 => self.update(seen),
            38..=48 => self.join(seen),
            49..=57 => self.add_slots(seen),
            58..=62 => Operation::Replicate { node: self.node(), shard: self.shard() },
            63..=86 => self.promote(seen),
            87..=90 => self.begin(seen),
            91..=92 => self.end(seen),
            93..=94 => self.drain(),
            95..=96 => self.note(seen),
            _ => self.setting(),
        }
    }

    fn node(&mut self) -> NodeId {
        node(self.rng.random_range(1..=NODES))
    }

    fn shard(&mut self) -> ShardId {
        shard(self.rng.random_range(1..=SHARDS))
    }

    fn register(&mut self, seen: &State) -> Operation {
        let n = self.rng.random_range(1..=NODES);
        self.tokens += 1;
        let row = seen.topology().nodes.get(&node(n));
        let last = row.map(|row| row.incarnation);
        let fresh = match (row, self.rng.random_ratio(1, 8)) {
            (Some(row), true) => row.incarnation.token,
            _ => token(self.tokens),
        };
        let machine = if self.rng.random_ratio(3, 4) { n } else { n + 100 };
        let lease_over = last
            .filter(|_| self.rng.random_ratio(1, 3))
            .map(|incarnation| LeaseOver { incarnation, evidence: "silent for 6 s".into() });
        Operation::Register(Register {
            node: node(n),
            token: fresh,
            last,
            place: place(machine),
            addresses: addresses(7000 + u16::from(n)),
            software: "0.1.0".into(),
            lease_over,
            predecessor: Default::default(),
        })
    }

    fn dead(&mut self, seen: &State) -> Operation {
        let node = self.node();
        let known = seen.topology().nodes.get(&node).map(|row| row.incarnation.token);
        Operation::Dead { node, token: known.unwrap_or(token(self.tokens)) }
    }

    /// Returns a proposal of the in-sync set by a strict primary: some of its replicas, or occasionally
    /// arbitrary nodes.
    fn in_sync(&mut self, seen: &State) -> Option<Operation> {
        let topology = seen.topology();
        let strict: Vec<_> = topology.shards.values().filter(|row| topology.is_strict(row)).collect();
        let row = *strict.choose(&mut self.rng)?;
        let is_wild = self.rng.random_ratio(1, 5);
        let fit =
            topology.nodes.values().filter(|node| is_wild || node.whole && row.replicas.contains(&node.id));
        let drawn = fit.filter(|_| self.rng.random_ratio(3, 4));
        let members = drawn.map(|node| Member { node: node.id, incarnation: node.incarnation }).collect();
        let set = InSyncSet { revision: row.safety.in_sync.revision, members };
        let what = NodeUpdate::InSync { shard: row.id, epoch: row.epoch, set };
        Some(Operation::Update { node: row.primary, incarnation: row.incarnation, what })
    }

    /// Returns a change of some shard's witness set: arbitrary nodes as witnesses, or any step of a fence.
    fn witnesses(&mut self, seen: &State) -> Option<Operation> {
        let row = seen.topology().shards.get(&self.shard())?;
        let drawn = seen.topology().nodes.values().filter(|_| self.rng.random_ratio(1, 4));
        let members = drawn.map(|node| Member { node: node.id, incarnation: node.incarnation }).collect();
        let steps = [
            WitnessStep::Replace(Some(members)),
            WitnessStep::Replace(None),
            WitnessStep::Fence,
            WitnessStep::Confirm,
            WitnessStep::Lift,
        ];
        Some(Operation::Witnesses(WitnessChange::of(
            row,
            steps.choose(&mut self.rng)?.clone(),
            String::new(),
        )))
    }

    /// Returns a command for strict mode: a proposal, or a change of mode for one shard or for all.
    fn strict(&mut self, seen: &State) -> Operation {
        self.in_sync(seen).filter(|_| self.rng.random_ratio(3, 4)).unwrap_or_else(|| {
            let of_shard = WriteSafety::setting_of(self.shard());
            let name = if self.rng.random_ratio(1, 2) { of_shard } else { WRITE_SAFETY.to_owned() };
            let value = ["strict", "strict", "async", ""][self.rng.random_range(0..4_usize)].to_owned();
            Operation::SetSetting { name, value }
        })
    }

    fn update(&mut self, seen: &State) -> Operation {
        let rows: Vec<_> = seen.topology().nodes.values().collect();
        let Some(row) = rows.choose(&mut self.rng) else {
            return Operation::Dead { node: self.node(), token: token(0) };
        };
        let what = match (row.shard, self.rng.random_ratio(2, 3)) {
            (Some(shard), true) => {
                let epoch = seen.topology().shards.get(&shard).map_or(ShardEpoch(1), |shard| shard.epoch);
                NodeUpdate::Whole { shard, epoch }
            }
            _ => NodeUpdate::Addresses(addresses(self.rng.random_range(0..20_000))),
        };
        Operation::Update { node: row.id, incarnation: row.incarnation, what }
    }

    fn join(&mut self, seen: &State) -> Operation {
        let free: Vec<_> = seen.topology().nodes.values().filter(|row| row.shard.is_none()).collect();
        let drawn = free.choose(&mut self.rng).map(|row| row.id);
        let node = drawn.unwrap_or_else(|| self.node());
        let role = match self.rng.random_ratio(1, 2) {
            true => JoinRole::Primary { new_shard: self.shard() },
            false => JoinRole::Replica { shard: self.shard() },
        };
        Operation::Join { node, role }
    }

    fn add_slots(&mut self, seen: &State) -> Operation {
        let ranges = (0..self.rng.random_range(1..4)).map(|_| {
            let from = self.rng.random_range(0..SLOTS);
            // Usually pick the next unowned range, but sometimes any slots.
            let free =
                (from..SLOTS).filter_map(Slot::new).find(|slot| seen.topology().owner(*slot).is_none());
            let first = match (free, self.rng.random_ratio(4, 5)) {
                (Some(slot), true) => slot.number(),
                _ => from,
            };
            let last = (first + self.rng.random_range(0..40)).min(SLOTS - 1);
            let at = |n| Slot::new(n).expect("below 16384");
            SlotRange { first: at(first), last: at(last) }
        });
        let ranges = ranges.collect();
        Operation::AddSlots { shard: self.shard(), ranges }
    }

    fn promote(&mut self, seen: &State) -> Operation {
        let rows: Vec<_> = seen.topology().shards.values().collect();
        let Some(row) = rows.choose(&mut self.rng) else {
            return Operation::Replicate { node: self.node(), shard: self.shard() };
        };
        let members: Vec<NodeId> = row.replicas.iter().copied().chain([row.primary]).collect();
        let planned = row.phase.planned().filter(|_| self.rng.random_ratio(2, 3));
        let drawn = members.choose(&mut self.rng).copied().unwrap_or(row.primary);
        let candidate = planned.map_or(drawn, |(_, candidate)| candidate);
        let incarnation = seen.topology().nodes.get(&candidate).map(|row| row.incarnation);
        Operation::Promote(Promote {
            shard: row.id,
            candidate,
            incarnation: incarnation.unwrap_or(row.incarnation),
            expected_epoch: row.epoch,
            position: Position { epoch: row.epoch, batch: BatchNumber(self.rng.random_range(0..9)) },
            fence: *[Fence::ProvenDead, Fence::LeaseOver, Fence::HandedOver]
                .choose(&mut self.rng)
                .unwrap_or(&Fence::LeaseOver),
            attempt: planned.map(|(attempt, _)| attempt),
            consent: match self.rng.random_range(0..4) {
                0 => Consent::None,
                1 => Consent::NoCopyLeft,
                _ => Consent::Operator { who: "operator".into() },
            },
            why: "a drill".into(),
            evidence: String::new(),
            observed: None,
        })
    }

    fn begin(&mut self, seen: &State) -> Operation {
        let rows: Vec<_> = seen.topology().shards.values().filter(|row| !row.replicas.is_empty()).collect();
        let Some(row) = rows.choose(&mut self.rng) else {
            return Operation::Replicate { node: self.node(), shard: self.shard() };
        };
        let drawn = row.replicas.choose(&mut self.rng).copied();
        let candidate = drawn.unwrap_or(row.primary);
        let (shard, expected_epoch, last_attempt) = (row.id, row.epoch, row.last_attempt);
        let why = "asked for".to_owned();
        match self.rng.random_ratio(1, 3) {
            true => {
                let who = "operator".into();
                Operation::BeginForced { shard, candidate, expected_epoch, last_attempt, who, why }
            }
            false => Operation::BeginPlanned { shard, candidate, expected_epoch, last_attempt, why },
        }
    }

    fn drain(&mut self) -> Operation {
        let what = if self.rng.random_ratio(1, 2) { Draining::Begins } else { Draining::Ends };
        Operation::Drain { node: self.node(), what }
    }

    fn note(&mut self, seen: &State) -> Operation {
        let shard = self.shard();
        let row = seen.topology().shards.get(&shard);
        let what = match self.rng.random_ratio(1, 2) {
            true => NodeEvent::FirstServed { epoch: row.map_or(ShardEpoch(1), |row| row.epoch) },
            false => NodeEvent::Held { attempt: AttemptId(1), hold_us: self.rng.random_range(0..9) },
        };
        Operation::Note {
            shard,
            node: row.map_or_else(|| node(1), |row| row.primary),
            what,
            evidence: "x".into(),
            delay_ms: None,
        }
    }

    fn end(&mut self, seen: &State) -> Operation {
        let rows: Vec<_> = seen.topology().shards.values().collect();
        let open = rows.iter().find(|row| row.phase != ShardPhase::Steady).or_else(|| rows.first());
        let (shard, attempt) = open.map_or((shard(1), AttemptId(1)), |row| (row.id, row.last_attempt));
        Operation::EndAttempt { shard, attempt, why: "hold limit".into() }
    }

    fn setting(&mut self) -> Operation {
        let (name, value) = *[
            ("cluster-node-timeout", "3000"),
            ("cluster-node-timeout", "9000"),
            ("cluster-node-timeout", "1"),
            ("cluster-require-full-coverage", "no"),
            ("cluster-require-full-coverage", ""),
            ("history-length", "100"),
            ("history-length", "400"),
            ("write-safety", "strict"),
            ("no-such-setting", "1"),
        ]
        .choose(&mut self.rng)
        .unwrap_or(&("cluster-node-timeout", ""));
        Operation::SetSetting { name: name.into(), value: value.into() }
    }
}
