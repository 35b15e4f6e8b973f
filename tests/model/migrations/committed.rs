//! Interns the committed states, so that a world stores only a number. Versions and histories are ignored.

use capstan_meta::state::{
    Command, Consent, Fence, JoinRole, NodeUpdate, Operation, Outcome, Promote, Register, State, Switches,
};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{
    BatchNumber, GroupId, Incarnation, LeaderId, MetaId, NodeId, Position, RequestId, ShardEpoch, ShardId,
    SpawnToken,
};
use capstan_proto::level::Level;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{Addresses, ProcessPlace, ShardRow};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

pub(super) const LEADER: LeaderId = LeaderId { term: 1, node: MetaId(1) };
/// The source shard and the target shard.
pub(super) const SHARDS: [ShardId; 2] = [ShardId([1; 20]), ShardId([2; 20])];

/// The first primary of each shard, and its replica.
pub(super) const fn node(shard: usize, member: usize) -> NodeId {
    NodeId([(10 * (shard + 1) + member) as u8; 20])
}

pub(super) fn incarnation(node: NodeId) -> Incarnation {
    Incarnation { counter: 1, token: SpawnToken([node.0[0]; 16]) }
}

pub(super) fn slot() -> Slot {
    Slot::of_key(b"")
}

/// Returns the command that replaces the primary of `shard` with `candidate`.
pub(super) fn promotion(shard: &ShardRow, candidate: NodeId) -> Operation {
    Operation::Promote(Promote {
        shard: shard.id,
        candidate,
        incarnation: incarnation(candidate),
        expected_epoch: shard.epoch,
        position: Position { epoch: ShardEpoch(9), batch: BatchNumber(9) },
        fence: Fence::LeaseOver,
        attempt: None,
        consent: Consent::None,
        why: String::new(),
        evidence: String::new(),
        observed: None,
    })
}

/// The number of a committed state.
pub(super) type Id = usize;

#[derive(Default)]
struct Table {
    states: Vec<Arc<State>>,
    by_rows: HashMap<String, Id>,
    /// The result of each command that was applied to a state, by the command's debug text.
    results: HashMap<(Id, String), Option<Id>>,
}

pub(super) struct Committed {
    switches: Switches,
    table: Mutex<Table>,
}

fn command(index: u64, operation: Operation) -> Command {
    let mut request = [0; 16];
    request[..8].copy_from_slice(&index.to_le_bytes());
    Command {
        request: RequestId(request),
        author: String::new(),
        at: UnixMs(0),
        leader: Some(LEADER),
        operation,
    }
}

impl Committed {
    pub(super) fn new(switches: Switches) -> Self {
        Self { switches, table: Mutex::default() }
    }

    /// Two shards with a whole replica each; the first owns the slot.
    pub(super) fn first(&self) -> Id {
        let mut operations = vec![
            Operation::Found { group: GroupId([1; 16]) },
            Operation::Raise { level: Level::NEWEST, evidence: String::new() },
        ];
        for (shard, id) in SHARDS.into_iter().enumerate() {
            let members = [node(shard, 0), node(shard, 1)];
            operations.extend(members.map(|node| {
                Operation::Register(Register {
                    node,
                    token: incarnation(node).token,
                    last: None,
                    place: ProcessPlace::default(),
                    addresses: Addresses { port: 7000, ..Addresses::default() },
                    software: String::new(),
                    lease_over: None,
                    predecessor: Default::default(),
                })
            }));
            let [primary, replica] = members;
            operations.push(Operation::Join { node: primary, role: JoinRole::Primary { new_shard: id } });
            operations.push(Operation::Join { node: replica, role: JoinRole::Replica { shard: id } });
            let what = NodeUpdate::Whole { shard: id, epoch: ShardEpoch(1) };
            operations.push(Operation::Update { node: replica, incarnation: incarnation(replica), what });
        }
        let ranges = vec![SlotRange { first: slot(), last: slot() }];
        operations.push(Operation::AddSlots { shard: SHARDS[0], ranges });
        let mut state = State::remembering(1);
        for (index, operation) in (1..).zip(operations) {
            let applied = state.apply(index, LEADER, &command(index, operation));
            assert!(matches!(applied.outcome, Outcome::Done { .. }), "{applied:?}");
        }
        self.keep(state)
    }

    pub(super) fn state(&self, id: Id) -> Arc<State> {
        Arc::clone(&self.table.lock().states[id])
    }

    /// The state after a command; nothing if it is refused, or changes no row.
    pub(super) fn apply(&self, id: Id, operation: Operation) -> Option<Id> {
        let key = (id, format!("{operation:?}"));
        if let Some(known) = self.table.lock().results.get(&key) {
            return *known;
        }
        let mut state = State::clone(&self.state(id));
        let index = state.version().index + 1;
        let applied = state.apply_with(self.switches, index, LEADER, &command(index, operation));
        let result = (!applied.rows.is_empty()).then(|| self.keep(state));
        self.table.lock().results.insert(key, result);
        result
    }

    fn keep(&self, state: State) -> Id {
        let topology = state.topology();
        let key = format!("{:?}", (&topology.shards, topology.runs(), &topology.migrations, &topology.open));
        let Table { states, by_rows, .. } = &mut *self.table.lock();
        *by_rows.entry(key).or_insert_with(|| {
            states.push(Arc::new(state));
            states.len() - 1
        })
    }
}
