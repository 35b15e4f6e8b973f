//! Encodes commands as protobuf messages, the log format that allows new fields and new kinds of command.
//!
//! A message names the feature level that is needed to read it. A level above what this release supports is
//! an error when the log is read, whether from a leader or from disk. So a server that is too old stops
//! applying entries, and never applies a command that it only partly understands (I1).

use super::command::{LeaseOver, NodeEvent, NodeUpdate, Operation, Register};
use super::{cluster_commands, migrations, promotion};
use capstan_proto::holding::LagCounter;
use capstan_proto::ids::{Incarnation, NodeId, ShardEpoch, ShardId, SpawnToken};
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::{self, deed::Deed};
use capstan_proto::topology::{Addresses, Location, Predecessor};
use prost::Message as _;
use serde::{Deserialize, Serialize};

/// A protobuf-encoded command in the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(Level, Vec<u8>)")]
pub struct Message {
    needs: Level,
    deed: Vec<u8>,
}

impl TryFrom<(Level, Vec<u8>)> for Message {
    type Error = String;

    fn try_from((needs, deed): (Level, Vec<u8>)) -> Result<Self, String> {
        if needs > Level::NEWEST {
            let ours = Level::NEWEST;
            return Err(format!(
                "a command of feature level {needs}, but this version supports level {ours}: upgrade it"
            ));
        }
        let message = Self { needs, deed };
        message.read().map_err(|bad| format!("a command: {bad}"))?;
        Ok(message)
    }
}

impl Message {
    /// Encodes `operation` as protobuf, or returns `None` if this kind of command is only written in the
    /// first release's bincode format.
    pub(super) fn of(operation: &Operation) -> Option<Self> {
        let (needs, deed) = to_protobuf(operation)?;
        Some(Self { needs, deed: v1::Deed { deed: Some(deed) }.encode_to_vec() })
    }

    /// Returns the feature level that is needed to read this message.
    pub(super) const fn needs(&self) -> Level {
        self.needs
    }

    /// Decodes the command.
    pub(super) fn read(&self) -> Result<Operation, BadMessage> {
        let garbled = |why: prost::DecodeError| BadMessage::Field { field: "command", why: why.to_string() };
        let deed = v1::Deed::decode(&self.deed[..]).map_err(garbled)?.deed;
        Ok(match deed.ok_or(BadMessage::Missing("a command that this version knows"))? {
            Deed::Register(register) => Operation::Register(register.try_into()?),
            Deed::Addresses(new) => Operation::Update {
                node: NodeId::from_slice(&new.node)?,
                incarnation: read_incarnation(new.incarnation)?,
                what: NodeUpdate::Addresses(new.addresses.unwrap_or_default().try_into()?),
            },
            Deed::KeptLog(report) => kept_log(report)?,
            Deed::MissedWrites(report) => missed_writes(report)?,
            Deed::ReplicaLag(report) => replica_lag(report)?,
            Deed::DirBirth(report) => dir_birth(report)?,
            Deed::InSync(change) => in_sync(change)?,
            Deed::Reachable(v1::Reachable { node, incarnation, reachable }) => {
                read_update(&node, incarnation, NodeUpdate::Reachable(reachable))?
            }
            Deed::Raise(raise) => {
                Operation::Raise { level: Level::announced(raise.level), evidence: raise.evidence }
            }
            Deed::Evict(evict) => Operation::Evict {
                node: NodeId::from_slice(&evict.node)?,
                incarnation: read_incarnation(evict.incarnation)?,
                why: evict.why,
            },
            Deed::Exited(v1::DeadRequest { node, token, exit }) => Operation::Exited {
                node: NodeId::from_slice(&node)?,
                token: SpawnToken::from_slice(&token)?,
                exit: exit.unwrap_or_default(),
            },
            Deed::InitSetting(v1::InitialSetting { node, name, value }) => {
                Operation::InitSetting { node: NodeId::from_slice(&node)?, name, value }
            }
            Deed::Layout(change) => Operation::Layout(change.try_into()?),
            Deed::MoveReplica(what) => Operation::MoveReplica(what.try_into()?),
            Deed::Restore(what) => Operation::Restore(Box::new(what.try_into()?)),
            Deed::Access(change) => Operation::Access(change.try_into()?),
            Deed::Libraries(change) => Operation::Libraries(change.try_into()?),
            Deed::SearchIndex(change) => Operation::SearchIndex(change.try_into()?),
            Deed::Users(change) => Operation::Users(change.try_into()?),
            Deed::Witnesses(change) => Operation::Witnesses(change.try_into()?),
            Deed::Outage(outage) => Operation::Outage(outage.into()),
            Deed::RecordAcknowledged(reported) => {
                Operation::RecordAcknowledged(super::acknowledged::from_message(reported)?)
            }
            Deed::Want(change) => Operation::Want(capstan_proto::wanted::read_change(change)?),
            Deed::AutopilotChange(change) => Operation::Autopilot(change.try_into()?),
            Deed::AutopilotStep(step) => Operation::AutopilotStep(step.try_into()?),
            Deed::Pairing(change) => Operation::Pairing(Box::new(change.try_into()?)),
            Deed::PoweredOff(statement) => powered_off(statement)?,
            Deed::Lost(declaration) => lost(declaration)?,
            Deed::EndAnnouncement(end) => Operation::EndAnnouncement(end.try_into()?),
            Deed::Asked(asked) => {
                let (node, ask) = cluster_commands::read(asked)?;
                Operation::Asked { node, ask }
            }
            Deed::BeginMigration(v1::MigrationBegin { what, why }) => {
                let request = what.ok_or(BadMessage::Missing("migration"))?.try_into()?;
                Operation::BeginMigration { request, why }
            }
            Deed::EndMigration(end) => {
                let (migration, end) = migrations::read_end(end)?;
                Operation::EndMigration { migration, end }
            }
            Deed::Promote(promote) => Operation::Promote(promotion::read(promote)?),
            Deed::FirstCommand(note) => Operation::Note {
                shard: ShardId::from_slice(&note.shard)?,
                node: NodeId::from_slice(&note.node)?,
                what: NodeEvent::FirstServed { epoch: ShardEpoch(note.epoch) },
                evidence: note.evidence,
                delay_ms: Some(note.delay_ms),
            },
        })
    }
}

fn kept_log(v1::KeptLog { node, incarnation, shard, kept }: v1::KeptLog) -> Result<Operation, BadMessage> {
    read_update(&node, incarnation, NodeUpdate::KeptLog { shard: ShardId::from_slice(&shard)?, kept })
}

fn missed_writes(report: v1::MissedWrites) -> Result<Operation, BadMessage> {
    let (shard, epoch) = (ShardId::from_slice(&report.shard)?, ShardEpoch(report.epoch));
    let what = NodeUpdate::MissedWrites { shard, epoch, missed: report.missed };
    read_update(&report.node, report.incarnation, what)
}

fn dir_birth(v1::DirBirth { node, incarnation, birth_ns }: v1::DirBirth) -> Result<Operation, BadMessage> {
    read_update(&node, incarnation, NodeUpdate::DirBirth { birth_ns })
}

fn powered_off(v1::PoweredOff { node, incarnation }: v1::PoweredOff) -> Result<Operation, BadMessage> {
    Ok(Operation::PoweredOff {
        node: NodeId::from_slice(&node)?,
        incarnation: read_incarnation(incarnation)?,
    })
}

fn lost(v1::LostNode { node, incarnation, powered_off }: v1::LostNode) -> Result<Operation, BadMessage> {
    Ok(Operation::Lost {
        node: NodeId::from_slice(&node)?,
        incarnation: read_incarnation(incarnation)?,
        powered_off,
    })
}

fn in_sync(change: v1::InSyncChange) -> Result<Operation, BadMessage> {
    let (shard, epoch) = (ShardId::from_slice(&change.shard)?, ShardEpoch(change.epoch));
    let what = NodeUpdate::InSync { shard, epoch, set: change.set.unwrap_or_default().try_into()? };
    read_update(&change.node, change.incarnation, what)
}

fn replica_lag(report: v1::ReplicaLag) -> Result<Operation, BadMessage> {
    let (shard, epoch) = (ShardId::from_slice(&report.shard)?, ShardEpoch(report.epoch));
    let what = NodeUpdate::ReplicaLag { shard, epoch, counter: LagCounter(report.counter) };
    read_update(&report.node, report.incarnation, what)
}

fn read_update(
    node: &[u8],
    incarnation: Option<v1::Incarnation>,
    what: NodeUpdate,
) -> Result<Operation, BadMessage> {
    Ok(Operation::Update {
        node: NodeId::from_slice(node)?,
        incarnation: read_incarnation(incarnation)?,
        what,
    })
}

pub(super) fn read_incarnation(incarnation: Option<v1::Incarnation>) -> Result<Incarnation, BadMessage> {
    incarnation.ok_or(BadMessage::Missing("incarnation"))?.try_into()
}

/// Returns the protobuf form of `operation` and the feature level needed to read it, or `None` if it has no
/// such form.
fn to_protobuf(operation: &Operation) -> Option<(Level, Deed)> {
    let id = |node: &NodeId| node.0.to_vec().into();
    Some(match operation {
        Operation::Register(register) => (register.level(), Deed::Register(register.into())),
        Operation::Update { node, incarnation, what } => return update(node, incarnation, what),
        Operation::Raise { level, evidence } => {
            (*level, Deed::Raise(v1::Raise { level: level.0, evidence: evidence.clone() }))
        }
        Operation::Evict { node, incarnation, why } => {
            let (node, incarnation) = (id(node), Some(incarnation.into()));
            (Level::NODE_EVICTION, Deed::Evict(v1::Eviction { node, incarnation, why: why.clone() }))
        }
        Operation::Exited { node, token, exit } => {
            let (node, token) = (id(node), token.0.to_vec().into());
            (Level::EXIT_STATUS, Deed::Exited(v1::DeadRequest { node, token, exit: Some(*exit) }))
        }
        Operation::InitSetting { node, name, value } => {
            let setting = v1::InitialSetting { node: id(node), name: name.clone(), value: value.clone() };
            (Level::INITIAL_SETTINGS, Deed::InitSetting(setting))
        }
        Operation::Layout(change) => (Level::LAYOUTS, Deed::Layout(change.into())),
        Operation::MoveReplica(what) => (Level::REPLICA_MIGRATION, Deed::MoveReplica(what.into())),
        Operation::Restore(what) => (Level::ADOPTION, Deed::Restore(what.as_ref().into())),
        Operation::Access(change) => (change.level(), Deed::Access(change.into())),
        Operation::Libraries(change) => (Level::FUNCTIONS, Deed::Libraries(change.into())),
        Operation::SearchIndex(change) => (change.level(), Deed::SearchIndex(change.into())),
        Operation::Users(change) => (change.level(), Deed::Users(change.into())),
        Operation::Witnesses(change) => (Level::WITNESSES, Deed::Witnesses(change.into())),
        Operation::Outage(outage) => (Level::OUTAGES, Deed::Outage((*outage).into())),
        Operation::RecordAcknowledged(reported) => (
            Level::ACKNOWLEDGED_POSITIONS,
            Deed::RecordAcknowledged(super::acknowledged::to_message(reported)),
        ),
        Operation::Want(rows) => {
            (Level::WANTED_SETTINGS, Deed::Want(capstan_proto::wanted::write_change(rows)))
        }
        Operation::Autopilot(change) => (change.level(), Deed::AutopilotChange(change.into())),
        Operation::AutopilotStep(step) => (Level::AUTOPILOT, Deed::AutopilotStep(step.into())),
        Operation::Pairing(request) => (request.level(), Deed::Pairing(request.as_ref().into())),
        Operation::PoweredOff { node, incarnation } => {
            let (node, incarnation) = (id(node), Some(incarnation.into()));
            (Level::WITNESSES, Deed::PoweredOff(v1::PoweredOff { node, incarnation }))
        }
        Operation::Lost { node, incarnation, powered_off } => {
            let (node, incarnation) = (id(node), Some(incarnation.into()));
            (Level::LOST_COMMAND, Deed::Lost(v1::LostNode { node, incarnation, powered_off: *powered_off }))
        }
        Operation::EndAnnouncement(end) => (Level::ANNOUNCED_MIGRATIONS, Deed::EndAnnouncement(end.into())),
        Operation::Asked { node, ask } => (ask.level(), Deed::Asked(cluster_commands::write(*node, ask))),
        Operation::BeginMigration { request, why } => {
            let what = Some(request.into());
            (Level::SLOT_MIGRATION, Deed::BeginMigration(v1::MigrationBegin { what, why: why.clone() }))
        }
        Operation::EndMigration { migration, end } => {
            (end.level(), Deed::EndMigration(migrations::write_end(*migration, end)))
        }
        // Without their observations, these two commands use the first release's format.
        Operation::Promote(promote) => {
            (Level::OBSERVATION_FIELDS, Deed::Promote(promotion::write(promote, promote.observed?)))
        }
        Operation::Note { shard, node, what: NodeEvent::FirstServed { epoch }, evidence, delay_ms } => {
            let (shard, evidence) = (shard.0.to_vec().into(), evidence.clone());
            let note =
                v1::FirstCommand { shard, node: id(node), epoch: epoch.0, delay_ms: (*delay_ms)?, evidence };
            (Level::OBSERVATION_FIELDS, Deed::FirstCommand(note))
        }
        // These commands use the first release's format.
        Operation::Found { .. }
        | Operation::Dead { .. }
        | Operation::Join { .. }
        | Operation::AddSlots { .. }
        | Operation::Replicate { .. }
        | Operation::BeginPlanned { .. }
        | Operation::EndAttempt { .. }
        | Operation::SetSetting { .. }
        | Operation::Batch(_)
        | Operation::BeginForced { .. }
        | Operation::Drain { .. }
        | Operation::Note { what: NodeEvent::Held { .. }, .. }
        | Operation::InTimeline { .. }
        | Operation::Message(_) => return None,
    })
}

fn update(node: &NodeId, incarnation: &Incarnation, what: &NodeUpdate) -> Option<(Level, Deed)> {
    let (node, incarnation) = (node.0.to_vec().into(), Some(incarnation.into()));
    let id = |shard: &ShardId| shard.0.to_vec().into();
    Some(match what {
        NodeUpdate::Addresses(addresses) => {
            let new = v1::NewAddresses { node, incarnation, addresses: Some(addresses.into()) };
            (level_of(addresses), Deed::Addresses(new))
        }
        NodeUpdate::KeptLog { shard, kept } => {
            (Level::HOLDERS, Deed::KeptLog(v1::KeptLog { node, incarnation, shard: id(shard), kept: *kept }))
        }
        NodeUpdate::MissedWrites { shard, epoch, missed } => {
            let said =
                v1::MissedWrites { node, incarnation, shard: id(shard), epoch: epoch.0, missed: *missed };
            (Level::MISSED_WRITES, Deed::MissedWrites(said))
        }
        NodeUpdate::ReplicaLag { shard, epoch, counter } => {
            let report =
                v1::ReplicaLag { node, incarnation, shard: id(shard), epoch: epoch.0, counter: counter.0 };
            (Level::REPLICA_LAG, Deed::ReplicaLag(report))
        }
        NodeUpdate::Reachable(reachable) => {
            (Level::REACHABILITY, Deed::Reachable(v1::Reachable { node, incarnation, reachable: *reachable }))
        }
        NodeUpdate::InSync { shard, epoch, set } => {
            let change = v1::InSyncChange {
                node,
                incarnation,
                shard: id(shard),
                epoch: epoch.0,
                set: Some(set.into()),
            };
            (Level::STRICT_MODE, Deed::InSync(change))
        }
        NodeUpdate::DirBirth { birth_ns } => {
            (Level::RESTART_EVIDENCE, Deed::DirBirth(v1::DirBirth { node, incarnation, birth_ns: *birth_ns }))
        }
        // This update uses the first release's format.
        NodeUpdate::Whole { .. } => return None,
    })
}

/// Returns the feature level that is needed to read `addresses`.
fn level_of(addresses: &Addresses) -> Level {
    if addresses.is_plain || addresses.sentinel_port != 0 {
        Level::PLAIN_GROUPS
    } else if addresses.location != Location::default() {
        Level::ZONES
    } else {
        Level::PROTOBUF_STATE
    }
}

impl Register {
    /// Returns the feature level that is needed to read this registration as a message.
    fn level(&self) -> Level {
        match self.place.birth_ns.is_some() || self.predecessor != Predecessor::Unknown {
            true => Level::RESTART_EVIDENCE,
            false => level_of(&self.addresses),
        }
    }

    /// Removes the fields that cannot be stored at feature level `level`.
    pub(crate) fn limit_to(&mut self, level: Level) {
        if level < Level::RESTART_EVIDENCE {
            (self.place.birth_ns, self.predecessor) = (None, Predecessor::Unknown);
            self.addresses.location = Location::default();
        }
    }
}

impl From<&Register> for v1::Registration {
    fn from(register: &Register) -> Self {
        let Register { node, token, last, place, addresses, software, lease_over, predecessor } = register;
        Self {
            node: node.0.to_vec().into(),
            token: token.0.to_vec().into(),
            last: last.as_ref().map(Into::into),
            place: Some(place.into()),
            addresses: Some(addresses.into()),
            software: software.clone(),
            lease_over: lease_over.as_ref().map(|over| v1::LeaseEnd {
                incarnation: Some((&over.incarnation).into()),
                evidence: over.evidence.clone(),
            }),
            predecessor: *predecessor as u32,
        }
    }
}

impl TryFrom<v1::Registration> for Register {
    type Error = BadMessage;

    fn try_from(read: v1::Registration) -> Result<Self, BadMessage> {
        let lease_over = |over: v1::LeaseEnd| {
            Ok::<_, BadMessage>(LeaseOver {
                incarnation: read_incarnation(over.incarnation)?,
                evidence: over.evidence,
            })
        };
        Ok(Self {
            node: NodeId::from_slice(&read.node)?,
            token: SpawnToken::from_slice(&read.token)?,
            last: read.last.map(Incarnation::try_from).transpose()?,
            place: read.place.unwrap_or_default().try_into()?,
            addresses: read.addresses.unwrap_or_default().try_into()?,
            software: read.software,
            lease_over: read.lease_over.map(lease_over).transpose()?,
            predecessor: Predecessor::from_wire(read.predecessor),
        })
    }
}
