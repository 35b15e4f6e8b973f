//! Interns the committed states, so that a world stores only a number. States that differ only in their
//! version count as equal.

use capstan_meta::state::{
    ClusterRequest, Command, Consent, Fence, JoinRole, NodeUpdate, Observations, Operation, Outcome, Promote,
    Register, State, Switches,
};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{
    AttemptId, GroupId, Incarnation, LeaderId, MetaId, NodeId, Position, RequestId, ShardEpoch, ShardId,
    SpawnToken,
};
use capstan_proto::in_sync::{InSyncSet, Member, WriteSafety};
use capstan_proto::level::Level;
use capstan_proto::rules::Rules;
use capstan_proto::settings::{MIN_IN_SYNC, STALLED_MEMBER_TIMEOUT};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{Addresses, ProcessPlace};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;

pub(super) const SHARD: ShardId = ShardId([9; 20]);
/// `stalled-member-timeout`, which is also the length of a time step. It is short enough that the tracker
/// does not mistake it for a pause of its own process.
pub(super) const STALL_MS: u64 = 200;
const LEADER: LeaderId = LeaderId { term: 1, node: MetaId(1) };

/// The number of a committed state.
pub(super) type Id = usize;

pub(super) const fn node(at: usize) -> NodeId {
    NodeId([at as u8 + 1; 20])
}

pub(super) const fn index(node: NodeId) -> usize {
    node.0[0] as usize - 1
}

pub(super) const fn member(at: usize, counter: u64) -> Member {
    let token = SpawnToken([16 * at as u8 + counter as u8; 16]);
    Member { node: node(at), incarnation: Incarnation { counter, token } }
}

/// The basis of a promotion: the kind of copy that the new primary has, or a hand-over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum PromotionBasis {
    Whole,
    Recovered,
    NoCopyLeft,
    HandedOver(AttemptId),
}

/// A cluster state command, in a form that can be stored in a world.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Proposal {
    Register(Member),
    Dead(Member),
    Whole(Member, ShardEpoch),
    InSync(Member, ShardEpoch, InSyncSet),
    /// The last field is the member whose log the candidate continues.
    Promote(Member, ShardEpoch, Position, PromotionBasis, Option<NodeId>),
    Begin(NodeId, ShardEpoch, AttemptId),
    Switch(WriteSafety),
    Leave(NodeId),
    Join(NodeId),
}

impl Proposal {
    fn operation(&self) -> Operation {
        let update =
            |by: Member, what| Operation::Update { node: by.node, incarnation: by.incarnation, what };
        match self.clone() {
            Self::Register(incarnation) => Operation::Register(registration(incarnation)),
            Self::Dead(incarnation) => {
                Operation::Dead { node: incarnation.node, token: incarnation.incarnation.token }
            }
            Self::Whole(by, epoch) => update(by, NodeUpdate::Whole { shard: SHARD, epoch }),
            Self::InSync(by, epoch, set) => update(by, NodeUpdate::InSync { shard: SHARD, epoch, set }),
            Self::Promote(candidate, epoch, position, ground, continued) => {
                promote(candidate, epoch, position, ground, continued)
            }
            Self::Begin(candidate, expected_epoch, last_attempt) => Operation::BeginPlanned {
                shard: SHARD,
                candidate,
                expected_epoch,
                last_attempt,
                why: "asked".into(),
            },
            Self::Switch(to) => {
                Operation::SetSetting { name: WriteSafety::setting_of(SHARD), value: to.name().into() }
            }
            Self::Leave(node) => Operation::Asked { node, ask: ClusterRequest::Reset },
            Self::Join(node) => Operation::Join { node, role: JoinRole::Replica { shard: SHARD } },
        }
    }
}

fn promote(
    candidate: Member,
    expected_epoch: ShardEpoch,
    position: Position,
    ground: PromotionBasis,
    continues_log_of: Option<NodeId>,
) -> Operation {
    let (fence, attempt, consent) = match ground {
        PromotionBasis::Whole => (Fence::LeaseOver, None, Consent::None),
        PromotionBasis::Recovered => (Fence::LeaseOver, None, Consent::Recovered),
        PromotionBasis::NoCopyLeft => (Fence::ProvenDead, None, Consent::NoCopyLeft),
        PromotionBasis::HandedOver(attempt) => (Fence::HandedOver, Some(attempt), Consent::None),
    };
    Operation::Promote(Promote {
        shard: SHARD,
        candidate: candidate.node,
        incarnation: candidate.incarnation,
        expected_epoch,
        position,
        fence,
        attempt,
        consent,
        why: String::new(),
        evidence: String::new(),
        observed: Some(Observations { continues_log_of, ..Observations::default() }),
    })
}

fn registration(incarnation: Member) -> Register {
    let (at, counter) = (index(incarnation.node), incarnation.incarnation.counter);
    let dir = (1, at as u64 + 1);
    Register {
        node: incarnation.node,
        token: incarnation.incarnation.token,
        last: (counter > 1).then(|| member(at, counter - 1).incarnation),
        place: ProcessPlace {
            machine: "one".into(),
            boot: "boot".into(),
            pid_namespace: 1,
            folder: dir,
            birth_ns: None,
        },
        addresses: Addresses { ip: "127.0.0.1".into(), port: 7000, ..Addresses::default() },
        software: String::new(),
        lease_over: None,
        predecessor: Default::default(),
    }
}

fn command(index: u64, operation: Operation) -> Command {
    let mut request = [0; 16];
    request[..8].copy_from_slice(&index.to_le_bytes());
    // A death under a leader's name would declare the node lost.
    let leader = (!matches!(operation, Operation::Dead { .. })).then_some(LEADER);
    Command { request: RequestId(request), author: String::new(), at: UnixMs(0), leader, operation }
}

#[derive(Default)]
struct Table {
    states: Vec<Arc<State>>,
    by_rows: HashMap<String, Id>,
    applied: HashMap<(Id, Proposal), Option<Id>>,
}

impl Table {
    fn keep(&mut self, state: State) -> Id {
        let rows = format!("{:?}", (&state.topology().nodes, &state.topology().shards));
        *self.by_rows.entry(rows).or_insert_with(|| {
            self.states.push(Arc::new(state));
            self.states.len() - 1
        })
    }
}

pub(super) struct Committed {
    switches: Switches,
    table: RwLock<Table>,
}

impl Committed {
    pub(super) fn new(rules: Rules) -> Self {
        Self { switches: Switches { rules, ..Switches::default() }, table: RwLock::default() }
    }

    /// The first node leads an asynchronous shard, and the others are its replicas.
    pub(super) fn first(&self, nodes: usize, min_in_sync: u8) -> Id {
        let set =
            |name: &str, value: u64| Operation::SetSetting { name: name.into(), value: value.to_string() };
        let slot = Slot::of_key(b"key");
        let mut operations = vec![
            Operation::Found { group: GroupId([1; 16]) },
            Operation::Raise { level: Level::CONTINUED_LOGS, evidence: String::new() },
            set(MIN_IN_SYNC, min_in_sync.into()),
            set(STALLED_MEMBER_TIMEOUT, STALL_MS),
        ];
        operations.extend((0..nodes).map(|at| Proposal::Register(member(at, 1)).operation()));
        operations.push(Operation::Join { node: node(0), role: JoinRole::Primary { new_shard: SHARD } });
        operations
            .push(Operation::AddSlots { shard: SHARD, ranges: vec![SlotRange { first: slot, last: slot }] });
        operations.extend((1..nodes).map(|at| Proposal::Join(node(at)).operation()));
        let mut state = State::remembering(1);
        for (index, operation) in (1..).zip(operations) {
            let applied = state.apply(index, LEADER, &command(index, operation));
            assert!(matches!(applied.outcome, Outcome::Done { .. }), "{applied:?}");
        }
        self.table.write().keep(state)
    }

    pub(super) fn state(&self, id: Id) -> Arc<State> {
        Arc::clone(&self.table.read().states[id])
    }

    /// The state after a command; nothing if it is rejected, or changes no row.
    pub(super) fn apply(&self, id: Id, wish: Proposal) -> Option<Id> {
        let key = (id, wish);
        if let Some(known) = self.table.read().applied.get(&key) {
            return *known;
        }
        let mut after = State::clone(&self.state(id));
        let index = after.version().index + 1;
        let done = after.apply_with(self.switches, index, LEADER, &command(index, key.1.operation()));
        let mut table = self.table.write();
        let next = (!done.rows.is_empty()).then(|| table.keep(after));
        table.applied.insert(key, next);
        next
    }
}
