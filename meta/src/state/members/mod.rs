//! Validates the founding of the group, and the registration, death, eviction and updates of nodes (rule
//! `death-needs-proof`). [`joining`] adds nodes to shards, and [`leaving`] removes them.
//!
//! This module never makes a member of a shard its primary. Only [`super::failover`] does that, under a new
//! epoch.

pub(super) mod joining;
pub(super) mod leaving;

use super::change::{Change, EventText, check_length};
use super::command::{LeaseOver, NodeUpdate, Register};
use super::outcome::Done;
use super::rejection::Rejection;
use super::{DIR_LOST, NODES_MAX, State, holders, plain, witnesses};
use capstan_proto::event::{Facts, Kind, Subject};
use capstan_proto::holding::Holding;
use capstan_proto::ids::{GroupId, Incarnation, LeaderId, NodeId, ShardId, SpawnToken, Version};
use capstan_proto::level::Level;
use capstan_proto::reach::Reach;
use capstan_proto::rpc::v1::Exit;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::{Addresses, Location, NodeRow, Predecessor, ProcessPlace, Row, ShardRow};
use capstan_proto::witness::{Witness, WitnessStatus};

const HOST_MAX: usize = 255;
const PLACE_MAX: usize = 128;
const SOFTWARE_MAX: usize = 64;

impl State {
    pub(super) fn node(&self, node: NodeId) -> Result<&NodeRow, Rejection> {
        self.topology.nodes.get(&node).ok_or(Rejection::UnknownNode { node })
    }

    pub(super) fn shard(&self, shard: ShardId) -> Result<&ShardRow, Rejection> {
        self.topology.shards.get(&shard).ok_or(Rejection::UnknownShard { shard })
    }

    /// Returns the row of `node`, or a rejection if the node is unknown or recorded as dead.
    pub(super) fn live_node(&self, node: NodeId) -> Result<&NodeRow, Rejection> {
        let row = self.node(node)?;
        match row.dead {
            true => Err(Rejection::NodeDead { node, incarnation: row.incarnation }),
            false => Ok(row),
        }
    }
}

pub(super) fn found(state: &State, group: GroupId) -> Result<Change, Rejection> {
    match state.topology.group {
        Some(known) if known == group => Ok(Change::nothing(Done::Founded { group })),
        Some(known) => Err(Rejection::AlreadyFounded { group: known }),
        None => {
            let row = Row::Cluster { group, config_epoch: state.topology.config_epoch };
            let told =
                EventText::plain(Kind::GroupFounded, format!("founded group {group}"), Subject::default());
            Ok(Change::with_event(Done::Founded { group }, vec![row], told))
        }
    }
}

impl Register {
    /// Returns whether the node's previous incarnation, as named in this registration, is the one in `row`.
    ///
    /// After `capstan adopt` has restored the cluster state, a later incarnation is accepted too, because it
    /// may have registered only with the old meta group (rule `one-meta-group`).
    pub(crate) fn follows(&self, row: &NodeRow, version: Version) -> bool {
        let is_unseen = |last: Incarnation| version.generation > 0 && last.counter > row.incarnation.counter;
        self.last.is_some_and(|last| last == row.incarnation || is_unseen(last))
    }

    /// Returns whether the data directory has the record that the incarnation in `row` has ended. The record
    /// of any other incarnation proves nothing about that one (rule `record-ends-one-incarnation`).
    fn has_record_of(&self, row: &NodeRow) -> bool {
        self.predecessor == Predecessor::Ended && self.last == Some(row.incarnation)
    }

    /// Returns what this registration shows about the process of the incarnation in `row`.
    pub(crate) fn status_of(&self, row: &NodeRow) -> WitnessStatus {
        match self.has_record_of(row) {
            true => WitnessStatus::Exited,
            false => witnesses::status_after_restart(row, &self.place),
        }
    }
}

/// Validates a registration. It must name the node's current incarnation as its predecessor, and that
/// incarnation must be proven to have stopped. Repeating it with the same token changes nothing (rule
/// `death-needs-proof`).
pub(super) fn register(
    state: &State,
    register: &Register,
    leader: Option<LeaderId>,
    rules: Rules,
) -> Result<Change, Rejection> {
    let Register { node, token, place, addresses, software, .. } = register;
    check_place(place)?;
    check_addresses(addresses)?;
    check_printable("software", software, SOFTWARE_MAX)?;
    plain::check_registration(&state.topology, addresses)?;
    let (counter, shard, evidence) = match (state.topology.nodes.get(node), register.last) {
        (Some(row), _) if row.incarnation.token == *token => {
            return match row.dead {
                true => Err(Rejection::NodeDead { node: *node, incarnation: row.incarnation }),
                false => Ok(Change::nothing(Done::Registered { incarnation: row.incarnation })),
            };
        }
        (Some(row), Some(last)) if register.follows(row, state.version()) => {
            (last.counter.saturating_add(1), row.shard, proof_of_end(state, row, register, leader, rules)?)
        }
        (Some(row), last) => {
            let given = last.map_or_else(|| "none".to_owned(), |last| last.to_string());
            return Err(Rejection::StaleIncarnation { node: *node, given, current: row.incarnation });
        }
        (None, Some(given)) if state.topology.level < Level::NODE_EVICTION => {
            return Err(Rejection::NeverRegistered { node: *node, given });
        }
        (None, _) if state.topology.nodes.len() >= NODES_MAX => {
            return Err(Rejection::Full { what: "nodes".to_owned(), most: NODES_MAX as u32 });
        }
        (None, Some(last)) => {
            (last.counter.saturating_add(1), None, "it had been removed from the cluster state".to_owned())
        }
        (None, None) => (1, None, "first registration".to_owned()),
    };
    let row = NodeRow {
        id: *node,
        incarnation: Incarnation { counter, token: *token },
        place: place.clone(),
        addresses: addresses.clone(),
        shard,
        dead: false,
        // A new incarnation is not in sync until it reports a complete copy or is promoted (rule
        // `validate-promotion`).
        whole: false,
        software: software.clone(),
        holding: holding_after_restart(state, register),
        reach: Reach::default(),
    };
    Ok(registered(state, register, row, evidence))
}

/// Returns what is recorded about a member's copy on disk after its restart. It remains a holder (rule
/// `wait-for-holders`), but is marked if its data directory was replaced, because the WAL there may be an
/// older copy that looks intact. The record of an orderly stop does not change that: it does not show when
/// the other files were copied.
fn holding_after_restart(state: &State, register: &Register) -> Holding {
    let member = state.topology.nodes.get(&register.node).filter(|row| row.shard.is_some());
    let Some(row) = member.filter(|_| state.topology.level >= Level::HOLDERS) else {
        return Holding::default();
    };
    let directory_replaced = row.holding.directory_replaced
        || !register.place.has_same_dir(&row.place)
        || register.predecessor == Predecessor::NewerThanDirectory;
    Holding { directory_replaced, missed_writes: false, ..row.holding }
}

/// Builds the change that stores the new incarnation's row. If the previous incarnation was the candidate of
/// a planned failover, that is aborted. If it was a witness, the change records what is known of its end.
fn registered(state: &State, register: &Register, row: NodeRow, evidence: String) -> Change {
    let (node, incarnation) = (row.id, row.incarnation);
    let subject = Subject { shard: row.shard, nodes: vec![node] };
    let mut told = EventText {
        facts: Facts { incarnation: Some(incarnation.counter), ..Kind::NodeRegistered.into() },
        what: format!("registered node {node} in life {incarnation}"),
        why: String::new(),
        evidence,
        subject,
    };
    let ended = super::planned::end_of_candidate(state, &row);
    let previous = state.topology.nodes.get(&node);
    let previous = previous.map(|old| (old.incarnation, register.status_of(old)));
    let mut rows = vec![Row::Node(row)];
    if let Some((attempt, shard)) = ended {
        let number = shard.number;
        told.what = format!("{}, which ended failover {attempt} of shard {number} to it", told.what);
        told.facts.attempt = Some(attempt);
        told.why = "its process has restarted".to_owned();
        rows.push(Row::Shard(shard));
    }
    if let Some((old, status)) = previous {
        witnesses::mark(&state.topology, &mut rows, status, |it| it.node == node && it.incarnation == old);
    }
    Change::with_event(Done::Registered { incarnation }, rows, told)
}

/// Returns the proof that the incarnation in `row` has stopped, as text for the history, or `MustWait` if
/// there is none yet.
fn proof_of_end(
    state: &State,
    row: &NodeRow,
    register: &Register,
    leader: Option<LeaderId>,
    rules: Rules,
) -> Result<String, Rejection> {
    let last = row.incarnation;
    if !rules.on(Rule::DeathNeedsProof) {
        return Ok("nothing: the rule is switched off".to_owned());
    }
    if row.dead {
        return Ok(format!("incarnation {last} was recorded as exited"));
    }
    if register.place.proves_end_of(&row.place) {
        return Ok(format!("it holds the directory lock that incarnation {last} held, in the same boot"));
    }
    if register.has_record_of(row) {
        return Ok(format!("incarnation {last} has recorded in its directory that it stopped in order"));
    }
    let has_stopped = witnesses::check_node_stopped(&state.topology, row, rules).is_ok();
    match (&register.lease_over, leader) {
        (Some(LeaseOver { incarnation, evidence }), Some(leader)) if *incarnation == last && has_stopped => {
            Ok(format!("leader {leader} saw the lease of incarnation {last} expire: {evidence}"))
        }
        (Some(LeaseOver { incarnation, .. }), None) if *incarnation == last => {
            Err(Rejection::LeaderUnnamed { what: "registration after a lease's expiry".to_owned() })
        }
        (Some(_) | None, _) => Err(Rejection::MustWait { node: row.id, current: last }),
    }
}

/// Marks the incarnation with `token` as dead (rule `death-needs-proof`). Either its supervisor saw it exit,
/// or an operator declared it lost and `leader` saw its lease expire. No other incarnation of the node is
/// affected.
pub(super) fn dead(
    state: &State,
    node: NodeId,
    token: SpawnToken,
    exit: Option<Exit>,
    leader: Option<LeaderId>,
    rules: Rules,
) -> Result<Change, Rejection> {
    let row = state.node(node)?;
    let incarnation = row.incarnation;
    let (done, mut rows) = (Done::Dead { incarnation }, Vec::new());
    if leader.is_none() {
        let is_meant = |witness: &Witness| witness.node == node && witness.incarnation.token == token;
        witnesses::mark(&state.topology, &mut rows, WitnessStatus::Exited, is_meant);
    }
    if incarnation.token != token && rules.on(Rule::DeathNeedsProof) {
        // An incarnation that was replaced without proof may still be listed as a witness.
        if !rows.is_empty() {
            return Ok(Change { rows, ..Change::nothing(Done::Updated) });
        }
        let given = format!("token {token}");
        return Err(Rejection::StaleIncarnation { node, given, current: incarnation });
    }
    let mut fresh = NodeRow { dead: true, ..row.clone() };
    if leader.is_some() && state.topology.level >= Level::LOST_DIRECTORIES {
        fresh.place.folder = DIR_LOST;
    }
    if leader.is_some() {
        witnesses::check_node_stopped(&state.topology, row, rules)?;
    }
    if fresh == *row {
        return Ok(Change { rows, ..Change::nothing(done) });
    }
    rows.insert(0, Row::Node(fresh));
    let (kind, ended) = match leader {
        None if exit == Some(Exit::default()) => (Kind::NodeStopped, "stopped"),
        None => (Kind::NodeDied, "died"),
        Some(_) => (Kind::NodeLost, "was declared lost"),
    };
    let evidence = match leader {
        None if kind == Kind::NodeStopped => "its supervisor saw a clean exit".to_owned(),
        None => "its supervisor saw the process exit".to_owned(),
        Some(_) if row.dead => "its exit was already recorded".to_owned(),
        Some(leader) => format!("its exit was not observed; leader {leader} saw its lease expire"),
    };
    let told = EventText {
        facts: Facts { incarnation: Some(incarnation.counter), ..kind.into() },
        what: format!("node {node} {ended} in life {incarnation}"),
        why: match exit.unwrap_or_default() {
            Exit { code: 0, signal: 0 } => String::new(),
            Exit { code, signal: 0 } => format!("exit code {code}"),
            Exit { signal, .. } => format!("signal {signal}"),
        },
        evidence,
        subject: Subject { shard: row.shard, nodes: vec![node] },
    };
    Ok(Change::with_event(done, rows, told))
}

/// Declares a node lost, after `leader` saw its lease expire. The node is dead and drained in one change, so
/// a rejection leaves no part of it behind.
pub(super) fn lost(
    state: &State,
    node: NodeId,
    incarnation: Incarnation,
    powered_off: bool,
    leader: Option<LeaderId>,
    rules: Rules,
) -> Result<Change, Rejection> {
    leader.ok_or_else(|| Rejection::LeaderUnnamed { what: "declaration of a loss".to_owned() })?;
    let mut change = dead(state, node, incarnation.token, None, leader, rules)?;
    check_incarnation(state.node(node)?, incarnation)?;
    change.rows.push(Row::Drain { node, on: true });
    if powered_off {
        let statement = witnesses::powered_off(state, node, incarnation)?;
        change.rows.extend(statement.rows);
        match &mut change.event {
            Some(event) => event.why = "an operator stated that its host is powered off".to_owned(),
            None => change.event = statement.event,
        }
    }
    Ok(change)
}

/// Rejects a command that names another incarnation of the node than its current one.
pub(super) fn check_incarnation(row: &NodeRow, given: Incarnation) -> Result<(), Rejection> {
    if row.incarnation == given {
        return Ok(());
    }
    Err(Rejection::StaleIncarnation { node: row.id, given: given.to_string(), current: row.incarnation })
}

/// Removes a node from the cluster state, provided that it has no shard and is still in `incarnation`. The
/// cluster does not depend on any data of such a node.
pub(super) fn evict(
    state: &State,
    node: NodeId,
    incarnation: Incarnation,
    why: &str,
) -> Result<Change, Rejection> {
    let Some(row) = state.topology.nodes.get(&node) else { return Ok(Change::nothing(Done::Updated)) };
    if let Some(shard) = row.shard {
        return Err(Rejection::AlreadyMember { node, shard });
    }
    check_incarnation(row, incarnation)?;
    if witnesses::is_needed(&state.topology, node) {
        let text =
            format!("node {node} is still a witness of a shard: wait until that shard's primary drops it");
        return Err(Rejection::InWords { code: "WITNESS".to_owned(), text, redis: None });
    }
    let told = EventText {
        facts: Kind::NodeForgotten.into(),
        what: format!("forgot node {node}, which has no shard"),
        why: "to make room for others".to_owned(),
        evidence: why.to_owned(),
        subject: Subject::node(node),
    };
    Ok(Change::with_event(Done::Updated, vec![Row::NodeGone(node)], told))
}

pub(super) fn update(
    state: &State,
    node: NodeId,
    incarnation: Incarnation,
    what: &NodeUpdate,
) -> Result<Change, Rejection> {
    check_incarnation(state.node(node)?, incarnation)?;
    let row = state.live_node(node)?;
    let (fresh, kind, told) = match what {
        NodeUpdate::Addresses(addresses) => {
            check_addresses(addresses)?;
            let fresh = NodeRow { addresses: addresses.clone(), ..row.clone() };
            (fresh, Kind::NodeAddressChanged, describe_move(row, addresses))
        }
        NodeUpdate::Whole { shard, epoch } => {
            if row.shard != Some(*shard) {
                return Err(Rejection::NotMember { node, shard: *shard });
            }
            let current = state.shard(*shard)?;
            if current.epoch != *epoch {
                let stale = (*shard, *epoch, current.epoch);
                return Err(Rejection::StaleEpoch { shard: stale.0, expected: stale.1, current: stale.2 });
            }
            if current.primary == node {
                // A primary is marked as in sync only by its promotion, never by its own report.
                return Err(Rejection::IsPrimary { node, shard: *shard });
            }
            let told = format!("node {node} holds a complete copy of shard {}", current.number);
            let reach = Reach { deposed: false, ..row.reach };
            let fresh = NodeRow { whole: true, holding: row.holding.current(), reach, ..row.clone() };
            (fresh, Kind::ReplicaSynced, told)
        }
        NodeUpdate::Reachable(true) => {
            let told = format!("node {node} is reachable again");
            (NodeRow { reach: Reach::default(), ..row.clone() }, Kind::NodeReachable, told)
        }
        NodeUpdate::Reachable(false) => {
            let told = format!("node {node} is unreachable: no heartbeat for the failure timeout");
            let fresh = NodeRow { reach: Reach { unreachable: true, ..row.reach }, ..row.clone() };
            (fresh, Kind::NodeUnreachable, told)
        }
        NodeUpdate::InSync { shard, epoch, set } => {
            return super::in_sync::propose(state, row, *shard, *epoch, set);
        }
        NodeUpdate::DirBirth { birth_ns } => return Ok(add_birth_time(row, *birth_ns)),
        NodeUpdate::KeptLog { shard, kept } => return holders::set_keeps_wal(row, *shard, *kept),
        NodeUpdate::ReplicaLag { shard, epoch, counter } => {
            return holders::replica_lag(state, row, *shard, *epoch, *counter);
        }
        NodeUpdate::MissedWrites { shard, epoch, missed } => {
            return holders::missed_writes(state, row, *shard, *epoch, *missed);
        }
    };
    if fresh == *row {
        return Ok(Change::nothing(Done::Updated));
    }
    let subject = Subject { shard: row.shard, nodes: vec![node] };
    Ok(Change::with_event(Done::Updated, vec![Row::Node(fresh)], EventText::plain(kind, told, subject)))
}

/// Describes the new `addresses` of a node, for the history.
fn describe_move(row: &NodeRow, addresses: &Addresses) -> String {
    let Location { zone, host } = &addresses.location;
    let labels = match addresses.location == row.addresses.location {
        true => String::new(),
        false => format!(", with zone '{zone}' and physical-host '{host}'"),
    };
    format!("node {} is at {}:{} now{labels}", row.id, addresses.ip, addresses.port)
}

/// Returns the change that adds the birth time of the data directory to `row`, if the row has none.
fn add_birth_time(row: &NodeRow, birth_ns: u64) -> Change {
    let mut fresh = row.clone();
    fresh.place.birth_ns.get_or_insert(birth_ns);
    Change { rows: vec![Row::Node(fresh)], ..Change::nothing(Done::Updated) }
}

fn check_place(place: &ProcessPlace) -> Result<(), Rejection> {
    check_printable("machine id", &place.machine, PLACE_MAX)?;
    check_printable("boot id", &place.boot, PLACE_MAX)
}

fn check_addresses(addresses: &Addresses) -> Result<(), Rejection> {
    check_host("ip", &addresses.ip)?;
    check_host("host name", &addresses.hostname)?;
    for (field, label) in [("zone", &addresses.location.zone), ("physical host", &addresses.location.host)] {
        check_length(field, label, Location::LABEL_MAX)?;
        Location::check_label(label)
            .map_err(|_| bad_text(field, label, "text without control characters"))?;
    }
    match addresses.port {
        0 => Err(Rejection::BadField {
            field: "port".to_owned(),
            value: "0".to_owned(),
            want: "a port from 1 to 65535".to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Checks that a host is safe to print in `CLUSTER NODES`, whose fields are separated by spaces, commas and
/// `@`.
fn check_host(field: &str, text: &str) -> Result<(), Rejection> {
    check_length(field, text, HOST_MAX)?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".:-_%".contains(&byte);
    match text.bytes().all(plain) {
        true => Ok(()),
        false => Err(bad_text(field, text, "letters, digits and . : - _ % only")),
    }
}

fn check_printable(field: &str, text: &str, most: usize) -> Result<(), Rejection> {
    check_length(field, text, most)?;
    match text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') {
        true => Ok(()),
        false => Err(bad_text(field, text, "printable ASCII")),
    }
}

fn bad_text(field: &str, text: &str, want: &str) -> Rejection {
    let value = text.escape_debug().to_string();
    Rejection::BadField { field: field.to_owned(), value, want: want.to_owned() }
}
