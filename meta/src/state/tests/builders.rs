//! Fixtures and short constructors for the state machine tests.

use crate::state::{
    Applied, Command, Consent, Done, Fence, JoinRole, Operation, Outcome, Promote, Register, Rejection, State,
};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{
    GroupId, Incarnation, LeaderId, MetaId, NodeId, Position, RequestId, ShardEpoch, ShardId, SpawnToken,
};
use capstan_proto::level::Level;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{Addresses, ProcessPlace};

pub(super) const LEADER: LeaderId = LeaderId { term: 3, node: MetaId(1) };
pub(super) const OTHER: LeaderId = LeaderId { term: 4, node: MetaId(2) };

pub(super) fn node(n: u8) -> NodeId {
    NodeId([n; 20])
}

pub(super) fn shard(n: u8) -> ShardId {
    ShardId([0xa0 + n; 20])
}

pub(super) fn token(n: u32) -> SpawnToken {
    let mut bytes = [0; 16];
    bytes[..4].copy_from_slice(&n.to_le_bytes());
    SpawnToken(bytes)
}

pub(super) fn request(n: u64) -> RequestId {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&n.to_le_bytes());
    RequestId(bytes)
}

pub(super) fn place(machine: u8) -> ProcessPlace {
    ProcessPlace {
        machine: format!("machine-{machine}"),
        boot: "boot-1".into(),
        pid_namespace: 4,
        folder: (1, u64::from(machine)),
        birth_ns: None,
    }
}

pub(super) fn addresses(port: u16) -> Addresses {
    Addresses { ip: "127.0.0.1".into(), port, peer_port: port.saturating_add(10_000), ..Addresses::default() }
}

pub(super) fn range(first: u16, last: u16) -> SlotRange {
    let at = |n| Slot::new(n).expect("below 16384");
    SlotRange { first: at(first), last: at(last) }
}

pub(super) fn register(n: u8, incarnation: u32, last: Option<Incarnation>) -> Register {
    Register {
        node: node(n),
        token: token(incarnation),
        last,
        place: place(n),
        addresses: addresses(7000 + u16::from(n)),
        software: "0.1.0".into(),
        lease_over: None,
        predecessor: Default::default(),
    }
}

pub(super) fn promotion(state: &State, of: ShardId, candidate: NodeId) -> Promote {
    let row = &state.topology().shards[&of];
    Promote {
        shard: of,
        candidate,
        incarnation: state.topology().nodes[&candidate].incarnation,
        expected_epoch: row.epoch,
        position: Position::default(),
        fence: Fence::LeaseOver,
        attempt: None,
        consent: Consent::None,
        why: "its lease was over".into(),
        evidence: "last heartbeat 6.1 s ago".into(),
        observed: None,
    }
}

/// A state under a single leader, which assigns consecutive log indexes and request ids.
pub(super) struct Fixture {
    pub(super) state: State,
    pub(super) index: u64,
}

impl Fixture {
    /// Returns a founded group without nodes.
    pub(super) fn founded() -> Self {
        let mut bench = Self { state: State::default(), index: 0 };
        bench.done(Operation::Found { group: GroupId([7; 16]) });
        bench
    }

    /// Returns a cluster: shard 1 with primary 1 and replicas 2 (in sync) and 3, shard 2 with primary 4, and
    /// unassigned node 5.
    pub(super) fn cluster() -> Self {
        let mut bench = Self::founded();
        for n in 1..=5 {
            bench.done(Operation::Register(register(n, u32::from(n), None)));
        }
        for (n, s) in [(1, 1), (4, 2)] {
            bench.done(Operation::Join { node: node(n), role: JoinRole::Primary { new_shard: shard(s) } });
        }
        for n in [2, 3] {
            bench.done(Operation::Join { node: node(n), role: JoinRole::Replica { shard: shard(1) } });
        }
        bench.mark_synced(2);
        bench.done(Operation::AddSlots { shard: shard(1), ranges: vec![range(0, 8191)] });
        bench
    }

    /// Raises the feature level.
    pub(super) fn raise_level(&mut self) {
        self.done(Operation::Raise { level: Level::NEWEST, evidence: "3 meta servers".into() });
    }

    pub(super) fn mark_synced(&mut self, n: u8) {
        let row = self.state.topology().nodes[&node(n)].clone();
        let of = row.shard.expect("a member");
        let what =
            crate::state::NodeUpdate::Whole { shard: of, epoch: self.state.topology().shards[&of].epoch };
        self.done(Operation::Update { node: node(n), incarnation: row.incarnation, what });
    }

    pub(super) fn incarnation(&self, n: u8) -> Incarnation {
        self.state.topology().nodes[&node(n)].incarnation
    }

    pub(super) fn epoch(&self, n: u8) -> ShardEpoch {
        self.state.topology().shards[&shard(n)].epoch
    }

    pub(super) fn command(&mut self, leader: Option<LeaderId>, operation: Operation) -> Command {
        self.index += 1;
        let at = UnixMs(1_700_000_000_000 + self.index);
        Command { request: request(self.index), author: "test".into(), at, leader, operation }
    }

    pub(super) fn apply(&mut self, command: &Command) -> Applied {
        self.state.apply(self.index, LEADER, command)
    }

    /// Applies `operation` as a command of the current leader, with a fresh request id.
    pub(super) fn submit(&mut self, operation: Operation) -> Outcome {
        let command = self.command(Some(LEADER), operation);
        self.apply(&command).outcome
    }

    /// Applies a command that changes nothing, as the leader that has drawn `seed`.
    pub(super) fn begin_timeline(&mut self, seed: u64) {
        self.done_in_timeline(seed, Operation::Raise { level: Level::FIRST, evidence: String::new() });
    }

    pub(super) fn done_in_timeline(&mut self, seed: u64, operation: Operation) {
        let command = Box::new(self.command(Some(LEADER), operation));
        let entry =
            Command { operation: Operation::InTimeline { seed, command: command.clone() }, ..*command };
        let outcome = self.apply(&entry).outcome;
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    }

    pub(super) fn done(&mut self, operation: Operation) -> Done {
        match self.submit(operation) {
            Outcome::Done { done, .. } => done,
            Outcome::Rejected(why) => panic!("refused: {why}"),
        }
    }

    pub(super) fn refused(&mut self, operation: Operation) -> Rejection {
        let before = self.state.clone();
        match self.submit(operation) {
            Outcome::Rejected(why) => {
                assert_eq!(self.state.topology(), before.topology(), "a refusal changes nothing");
                assert_eq!(self.state.history(), before.history(), "a refusal changes nothing");
                why
            }
            Outcome::Done { done, .. } => panic!("accepted: {done:?}"),
        }
    }
}
