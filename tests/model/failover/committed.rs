//! Interns the committed states, so that a world stores only a number.
//!
//! States with the same rows and version count as equal, regardless of their histories. Finished requests are
//! forgotten, so a resent request is checked only against epochs and incarnations, which is the harder case.

use super::world::{A, B, LEADER, SHARD};
use capstan_meta::state::{Command, JoinRole, NodeUpdate, Operation, Outcome, Register, State, Switches};
use capstan_proto::codec;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{GroupId, Incarnation, LeaderId, NodeId, RequestId, ShardEpoch, SpawnToken};
use capstan_proto::topology::{Addresses, ProcessPlace};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

type Key = Vec<u8>;

/// The number of a committed state.
pub(super) type Id = usize;

#[derive(Default)]
struct Table {
    states: Vec<Arc<State>>,
    by_rows: HashMap<Key, Id>,
    applied: HashMap<(Id, Key), Option<Id>>,
}

pub(super) struct Committed {
    switches: Switches,
    table: Mutex<Table>,
}

/// Returns incarnation number `counter` of `node`. Its token is made of the node's first byte and `counter`.
pub(super) fn nth_incarnation(node: NodeId, counter: u64) -> Incarnation {
    let mut token = [counter as u8; 16];
    token[0] = node.0[0];
    Incarnation { counter, token: SpawnToken(token) }
}

/// Returns where an incarnation runs: in the node's own directory or, if `copied`, in a copy on another
/// machine.
pub(super) fn place(node: NodeId, copied: bool) -> ProcessPlace {
    ProcessPlace {
        machine: if copied { "another" } else { "one" }.into(),
        boot: "boot".into(),
        pid_namespace: 1,
        folder: (1, u64::from(node.0[0])),
        birth_ns: None,
    }
}

pub(super) fn registration(node: NodeId, counter: u64, copied: bool) -> Register {
    Register {
        node,
        token: nth_incarnation(node, counter).token,
        last: (counter > 1).then(|| nth_incarnation(node, counter - 1)),
        place: place(node, copied),
        addresses: Addresses { ip: "127.0.0.1".into(), port: 7000, ..Addresses::default() },
        software: String::new(),
        lease_over: None,
        predecessor: Default::default(),
    }
}

fn command(index: u64, leader: LeaderId, operation: Operation) -> Command {
    let mut request = [0; 16];
    request[..8].copy_from_slice(&index.to_le_bytes());
    Command {
        request: RequestId(request),
        author: String::new(),
        at: UnixMs(0),
        leader: Some(leader),
        operation,
    }
}

impl Committed {
    pub(super) fn new(switches: Switches) -> Self {
        Self { switches, table: Mutex::default() }
    }

    /// Node A leads the shard, node B is its whole replica.
    pub(super) fn first(&self) -> Id {
        self.first_and(None)
    }

    /// The same, after one more command.
    pub(super) fn first_and(&self, more: Option<Operation>) -> Id {
        let mut state = State::remembering(1);
        let whole = NodeUpdate::Whole { shard: SHARD, epoch: ShardEpoch(1) };
        let operations = [
            Operation::Found { group: GroupId([1; 16]) },
            Operation::Register(registration(A, 1, false)),
            Operation::Register(registration(B, 1, false)),
            Operation::Join { node: A, role: JoinRole::Primary { new_shard: SHARD } },
            Operation::Join { node: B, role: JoinRole::Replica { shard: SHARD } },
            Operation::Update { node: B, incarnation: nth_incarnation(B, 1), what: whole },
        ];
        for (index, operation) in (1..).zip(operations.into_iter().chain(more)) {
            let applied = state.apply(index, LEADER, &command(index, LEADER, operation));
            assert!(matches!(applied.outcome, Outcome::Done { .. }), "{applied:?}");
        }
        Self::keep(&mut self.table.lock(), state)
    }

    pub(super) fn state(&self, id: Id) -> Arc<State> {
        Arc::clone(&self.table.lock().states[id])
    }

    /// The state after a command that `decided` under its id and that is committed under `leader`; nothing if
    /// it is rejected, or changes no row.
    pub(super) fn apply(
        &self,
        id: Id,
        decided: LeaderId,
        leader: LeaderId,
        operation: &Operation,
    ) -> Option<Id> {
        let key = (id, codec::encode(0, &(decided, leader, operation)).expect("plain data"));
        if let Some(known) = self.table.lock().applied.get(&key) {
            return *known;
        }
        let before = self.state(id);
        let index = before.version().index + 1;
        let mut after = State::clone(&before);
        let done =
            after.apply_with(self.switches, index, leader, &command(index, decided, operation.clone()));
        let mut table = self.table.lock();
        let next = (!done.rows.is_empty()).then(|| Self::keep(&mut table, after));
        table.applied.insert(key, next);
        next
    }

    fn keep(table: &mut Table, state: State) -> Id {
        let topology = state.topology();
        let rows = (
            topology.version,
            Vec::from_iter(topology.nodes.values()),
            Vec::from_iter(topology.shards.values()),
        );
        let key = codec::encode(0, &rows).expect("plain data");
        let Table { states, by_rows, .. } = table;
        *by_rows.entry(key).or_insert_with(|| {
            states.push(Arc::new(state.clone()));
            states.len() - 1
        })
    }
}
