//! The model's commands and committed states. Both are interned, so that a world stores only their numbers.

use capstan_meta::state::{
    Command, Consent, Fence, JoinRole, LeaseOver, NodeUpdate, Operation, Outcome, Promote, Register, State,
    Switches, WitnessChange, WitnessStep,
};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{
    GroupId, Incarnation, LeaderId, MetaId, NodeId, Position, RequestId, ShardEpoch, ShardId, SpawnToken,
};
use capstan_proto::in_sync::Member;
use capstan_proto::level::Level;
use capstan_proto::rules::Rules;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{Addresses, ProcessPlace};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;

pub(super) const GROUP: GroupId = GroupId([1; 16]);
pub(super) const SHARD: ShardId = ShardId([9; 20]);
/// The epoch of the modelled primary.
pub(super) const EPOCH: ShardEpoch = ShardEpoch(1);
/// The id of the current leader. Every earlier leader has [`DEPOSED`].
pub(super) const LEADER: LeaderId = LeaderId { term: 2, node: MetaId(2) };
const DEPOSED: LeaderId = LeaderId { term: 1, node: MetaId(1) };

/// A data node: the primary, or one of its two replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Node {
    A,
    B,
    P,
}

/// Where a node is started a second time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Elsewhere {
    CopiedDirectory,
    /// The machine id and the lock file's inode are the same, so this looks like a reboot.
    ClonedMachine,
}

impl Node {
    pub(super) const fn id(self) -> NodeId {
        NodeId([self as u8 + 1; 20])
    }

    /// Returns the node's first incarnation, the only one that takes steps.
    pub(super) const fn member(self) -> Member {
        self.incarnation(1)
    }

    pub(super) const fn incarnation(self, counter: u8) -> Member {
        let token = SpawnToken([16 * self as u8 + counter; 16]);
        Member { node: self.id(), incarnation: Incarnation { counter: counter as u64, token } }
    }

    /// Returns the registration of the first incarnation, or that of the second in the same directory and
    /// boot.
    pub(super) fn registration(self, counter: u8) -> Register {
        let (machine, folder) = (format!("{self:?}"), (1, self as u64 + 1));
        Register {
            node: self.id(),
            token: self.incarnation(counter).incarnation.token,
            last: (counter > 1).then_some(self.member().incarnation),
            place: ProcessPlace { machine, boot: "boot".into(), pid_namespace: 1, folder, birth_ns: None },
            addresses: Addresses { ip: "127.0.0.1".into(), port: 7000, ..Addresses::default() },
            software: String::new(),
            lease_over: None,
            predecessor: Default::default(),
        }
    }

    /// Returns the registration of the second incarnation on another host, after the first one's grant has
    /// expired.
    pub(super) fn registration_elsewhere(self, elsewhere: Elsewhere) -> Operation {
        let mut register = self.registration(2);
        register.place.boot = "another boot".into();
        if elsewhere == Elsewhere::CopiedDirectory {
            (register.place.machine, register.place.folder) = ("another machine".into(), (1, 99));
        }
        register.lease_over =
            Some(LeaseOver { incarnation: self.member().incarnation, evidence: String::new() });
        Operation::Register(register)
    }

    /// Returns the command that records the first incarnation as dead.
    pub(super) const fn death(self) -> Operation {
        Operation::Dead { node: self.id(), token: self.member().incarnation.token }
    }

    /// Returns the promotion of the first incarnation, after the primary's grant has expired.
    pub(super) fn promotion(self) -> Operation {
        Operation::Promote(Promote {
            shard: SHARD,
            candidate: self.id(),
            incarnation: self.member().incarnation,
            expected_epoch: EPOCH,
            position: Position::default(),
            fence: Fence::LeaseOver,
            attempt: None,
            consent: Consent::None,
            why: String::new(),
            evidence: String::new(),
            observed: None,
        })
    }
}

/// A list of witnesses, or `None` for the absent list.
pub(super) type List = Option<&'static [Node]>;

pub(super) fn members(list: List) -> Option<Vec<Member>> {
    list.map(|nodes| nodes.iter().map(|node| node.member()).collect())
}

/// The meta leader that a command names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Author {
    Leader,
    DeposedLeader,
    /// The command is a node's or a supervisor's own.
    Nobody,
}

/// The number of a committed state.
pub(super) type StateId = usize;
/// The number of a command's operation.
pub(super) type OperationId = usize;

#[derive(Default)]
struct Table {
    states: Vec<Arc<State>>,
    by_rows: HashMap<String, StateId>,
    operations: Vec<Operation>,
    applied: HashMap<(StateId, OperationId, Author), Option<StateId>>,
}

impl Table {
    fn keep(&mut self, state: State) -> StateId {
        let topology = state.topology();
        let rows = format!("{:?}", (topology.version, topology.level, &topology.nodes, &topology.shards));
        *self.by_rows.entry(rows).or_insert_with(|| {
            self.states.push(Arc::new(state));
            self.states.len() - 1
        })
    }
}

/// Returns the command of the log entry `index`. Its wall-clock time is that of the model's first instant.
fn command(index: u64, author: Author, operation: Operation) -> Command {
    let mut request = [0; 16];
    request[..8].copy_from_slice(&index.to_le_bytes());
    let leader = match author {
        Author::Leader => Some(LEADER),
        Author::DeposedLeader => Some(DEPOSED),
        Author::Nobody => None,
    };
    Command { request: RequestId(request), author: String::new(), at: UnixMs(0), leader, operation }
}

pub(super) struct Committed {
    switches: Switches,
    table: RwLock<Table>,
}

impl Committed {
    pub(super) fn new(rules: Rules) -> Self {
        Self { switches: Switches { rules, ..Switches::default() }, table: RwLock::default() }
    }

    /// Returns the first state: P leads the shard with the witnesses `listed`, and A and B are its replicas.
    pub(super) fn first(&self, level: Level, listed: List) -> StateId {
        let slot = Slot::of_key(b"key");
        let mut operations =
            vec![Operation::Found { group: GROUP }, Operation::Raise { level, evidence: String::new() }];
        operations.extend([Node::P, Node::A, Node::B].map(|node| Operation::Register(node.registration(1))));
        operations.push(Operation::Join { node: Node::P.id(), role: JoinRole::Primary { new_shard: SHARD } });
        operations
            .push(Operation::AddSlots { shard: SHARD, ranges: vec![SlotRange { first: slot, last: slot }] });
        for Member { node, incarnation } in [Node::A.member(), Node::B.member()] {
            operations.push(Operation::Join { node, role: JoinRole::Replica { shard: SHARD } });
            operations.push(Operation::Update {
                node,
                incarnation,
                what: NodeUpdate::Whole { shard: SHARD, epoch: EPOCH },
            });
        }
        if listed.is_some() {
            let (step, why) = (WitnessStep::Replace(members(listed)), String::new());
            operations.push(Operation::Witnesses(WitnessChange {
                shard: SHARD,
                epoch: EPOCH,
                revision: 0,
                step,
                why,
            }));
        }
        let mut state = State::remembering(1);
        for (index, operation) in (1..).zip(operations) {
            let applied = state.apply(index, LEADER, &command(index, Author::Leader, operation));
            assert!(matches!(applied.outcome, Outcome::Done { .. }), "{applied:?}");
        }
        self.table.write().keep(state)
    }

    pub(super) fn state(&self, id: StateId) -> Arc<State> {
        Arc::clone(&self.table.read().states[id])
    }

    /// Returns the number of `operation`. Operations that differ only in their text for the history get the
    /// same.
    pub(super) fn intern(&self, mut operation: Operation) -> OperationId {
        if let Operation::Witnesses(change) = &mut operation {
            change.why.clear();
        }
        let find = |table: &Table| table.operations.iter().position(|known| *known == operation);
        if let Some(id) = find(&self.table.read()) {
            return id;
        }
        let mut table = self.table.write();
        find(&table).unwrap_or_else(|| {
            table.operations.push(operation.clone());
            table.operations.len() - 1
        })
    }

    /// Returns the state after a command, or `None` if the command is rejected or changes no row.
    pub(super) fn apply(&self, id: StateId, operation: OperationId, author: Author) -> Option<StateId> {
        if let Some(known) = self.table.read().applied.get(&(id, operation, author)) {
            return *known;
        }
        let mut after = State::clone(&self.state(id));
        let index = after.version().index + 1;
        let command = command(index, author, self.table.read().operations[operation].clone());
        let done = after.apply_with(self.switches, index, LEADER, &command);
        let mut table = self.table.write();
        let next = (!done.rows.is_empty()).then(|| table.keep(after));
        table.applied.insert((id, operation, author), next);
        next
    }
}
