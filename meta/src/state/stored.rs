//! Snapshot format 2: the cluster state as a protobuf message.
//!
//! Unknown fields are skipped, so a field that must not be skipped needs a new feature level. A state with a
//! higher level than this version supports is rejected. The state's invariants are not checked here.

use super::access::Credentials;
use super::change::LoweredTtl;
use super::history::{Event, History};
use super::notes::Notes;
use super::outcome::{Done, Outcome};
use super::past::Past;
use super::rejection::Rejection;
use super::requests::{Digest, FinishedRequest, Requests};
use super::shard_versions::GrantVersions;
use super::snapshot::BadSnapshot;
use super::{State, acknowledged};
use bytes::Bytes;
use capstan_proto::env::UnixMs;
use capstan_proto::event::Subject;
use capstan_proto::ids::{AttemptId, ConfigEpoch, GroupId, NodeId, RequestId, ShardEpoch, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::{self, finished_request::Outcome as Wire};
use capstan_proto::topology::{Row, Topology};
use prost::Message;

fn to_bytes(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Encodes the `format` byte followed by `state`, with `requests` as its finished requests.
pub(super) fn write(format: u8, state: &State, requests: &Requests) -> Vec<u8> {
    let stored = v1::StoredState {
        level: state.topology.level.0,
        version: Some((&state.topology.version).into()),
        rows: state.topology.rows().iter().map(Into::into).collect(),
        requests_kept: requests.limit(),
        requests: requests.iter().map(finished).collect(),
        events: state.history.iter().map(event).collect(),
        past: state.past.write(),
        credentials: state.credentials.write(),
        lowered: state
            .lowered
            .map(|lowered| v1::LoweredTtl { ttl_ms: lowered.ttl_ms, until_ms: lowered.until.0 }),
        latest_ms: state.latest.0,
        shards_founded: state.shards_founded,
        timeline_entry: state.timeline_entry,
        noted: state.notes.0.iter().map(noted).collect(),
        acknowledged: (!state.acknowledged.is_empty()).then(|| acknowledged::to_message(&state.acknowledged)),
    };
    let mut bytes = Vec::with_capacity(1 + stored.encoded_len());
    bytes.push(format);
    bytes.extend(stored.encode_to_vec());
    bytes
}

/// Decodes the output of [`write()`], without its format byte.
pub(super) fn read(message: &[u8]) -> Result<State, BadSnapshot> {
    let garbled = |why: prost::DecodeError| BadMessage::Field { field: "snapshot", why: why.to_string() };
    let stored = v1::StoredState::decode(message).map_err(garbled)?;
    let level = Level::announced(stored.level);
    if level > Level::NEWEST {
        return Err(BadSnapshot::Newer(level));
    }
    let mut topology = Topology::default();
    for row in stored.rows {
        topology.set(Row::try_from(row)?);
    }
    topology.version = version(stored.version)?;
    let mut requests = Requests::new(stored.requests_kept);
    for finished in stored.requests {
        requests.remember(read_finished(finished)?);
    }
    let events = stored.events.into_iter().map(read_event).collect::<Result<Vec<_>, _>>()?;
    Ok(State {
        touched: GrantVersions::since(topology.version),
        topology,
        requests,
        history: History::from(events),
        past: Past::read(stored.past)?,
        credentials: Credentials::read(stored.credentials)?,
        lowered: stored
            .lowered
            .map(|lowered| LoweredTtl { ttl_ms: lowered.ttl_ms, until: UnixMs(lowered.until_ms) }),
        latest: UnixMs(stored.latest_ms),
        shards_founded: stored.shards_founded,
        timeline_entry: stored.timeline_entry,
        notes: Notes(stored.noted.into_iter().map(read_noted).collect::<Result<_, _>>()?),
        acknowledged: acknowledged::from_message(stored.acknowledged.unwrap_or_default())?,
    })
}

fn noted((shard, (epoch, attempt)): (&ShardId, &(ShardEpoch, AttemptId))) -> v1::NotedShard {
    v1::NotedShard { shard: to_bytes(&shard.0), epoch: epoch.0, attempt: attempt.0 }
}

fn read_noted(noted: v1::NotedShard) -> Result<(ShardId, (ShardEpoch, AttemptId)), BadMessage> {
    Ok((ShardId::from_slice(&noted.shard)?, (ShardEpoch(noted.epoch), AttemptId(noted.attempt))))
}

pub(super) fn version(version: Option<v1::Version>) -> Result<Version, BadMessage> {
    version.ok_or(BadMessage::Missing("version"))?.try_into()
}

fn event(event: &Event) -> v1::StoredEvent {
    v1::StoredEvent {
        version: Some((&event.version).into()),
        time_ms: event.time.0,
        who: event.who.clone(),
        what: event.what.clone(),
        why: event.why.clone(),
        evidence: event.evidence.clone(),
        shard: event.subject.shard.map(|shard| to_bytes(&shard.0)),
        nodes: event.subject.nodes.iter().map(|node| to_bytes(&node.0)).collect(),
        key_move: event.key_move.as_ref().map(Into::into),
        facts: event.facts.as_ref().map(Into::into),
    }
}

fn read_event(event: v1::StoredEvent) -> Result<Event, BadMessage> {
    let nodes = event.nodes.iter().map(|node| NodeId::from_slice(node)).collect::<Result<_, _>>()?;
    Ok(Event {
        version: version(event.version)?,
        time: UnixMs(event.time_ms),
        who: event.who,
        what: event.what,
        why: event.why,
        evidence: event.evidence,
        subject: Subject { shard: event.shard.as_deref().map(ShardId::from_slice).transpose()?, nodes },
        key_move: event.key_move.map(TryInto::try_into).transpose()?,
        facts: event.facts.as_ref().map(Into::into),
    })
}

fn finished(finished: &FinishedRequest) -> v1::FinishedRequest {
    v1::FinishedRequest {
        request: to_bytes(&finished.request.0),
        digest: to_bytes(&finished.digest.0),
        ..(&finished.outcome).into()
    }
}

impl From<&Outcome> for v1::FinishedRequest {
    /// Converts the outcome, leaving the request id and digest empty.
    fn from(outcome: &Outcome) -> Self {
        let (version, outcome) = match outcome {
            Outcome::Done { version, done } => (Some(version.into()), done_to_wire(done)),
            Outcome::Rejected(why) => (None, Some(Wire::Refused(why.into()))),
        };
        Self { version, outcome, ..Self::default() }
    }
}

impl From<&Rejection> for v1::Refusal {
    fn from(why: &Rejection) -> Self {
        let redis = why.redis_text().unwrap_or_default();
        Self { code: why.code().to_owned(), text: why.to_string(), redis }
    }
}

fn done_to_wire(done: &Done) -> Option<Wire> {
    Some(match done {
        Done::Founded { group } => Wire::Founded(to_bytes(&group.0)),
        Done::Registered { incarnation } => Wire::Registered(incarnation.into()),
        Done::Dead { incarnation } => Wire::Dead(incarnation.into()),
        Done::Updated => Wire::Updated(v1::Nothing {}),
        Done::Joined { shard, epoch } => {
            Wire::Joined(v1::JoinedShard { shard: to_bytes(&shard.0), epoch: epoch.0 })
        }
        Done::SlotsAdded { slots } => Wire::SlotsAdded(*slots),
        Done::Replicating => Wire::Replicating(v1::Nothing {}),
        Done::Promoted { epoch, config_epoch } => {
            Wire::Promoted(v1::NewPrimary { epoch: epoch.0, config_epoch: config_epoch.0 })
        }
        Done::AttemptBegun { attempt } => Wire::AttemptBegun(attempt.0),
        Done::AttemptEnded => Wire::AttemptEnded(v1::Nothing {}),
        Done::SettingStored { value, clamped_from } => {
            Wire::Setting(v1::StoredSetting { value: value.clone(), clamped_from: clamped_from.clone() })
        }
        Done::Drained => Wire::Drained(v1::Nothing {}),
        Done::Noted => Wire::Noted(v1::Nothing {}),
        Done::MigrationBegun { migration } => Wire::MigrationBegun(migration.into()),
        Done::MigrationEnded => Wire::MigrationEnded(v1::Nothing {}),
        Done::EpochBumped { epoch, higher } => {
            Wire::EpochBumped(v1::BumpedEpoch { epoch: epoch.0, higher: *higher })
        }
        // Outcomes are stored only for the commands in an `Operation::Batch`, not for the batch itself.
        Done::Batch(_) => return None,
    })
}

fn read_finished(finished: v1::FinishedRequest) -> Result<FinishedRequest, BadMessage> {
    let digest = finished.digest[..].try_into().map_err(|_| BadMessage::Missing("digest"))?;
    let done = match finished.outcome.ok_or(BadMessage::Missing("outcome"))? {
        Wire::Refused(v1::Refusal { code, text, redis }) => {
            Err(Rejection::InWords { code, text, redis: (!redis.is_empty()).then_some(redis) })
        }
        Wire::Founded(group) => Ok(Done::Founded { group: GroupId::from_slice(&group)? }),
        Wire::Registered(incarnation) => Ok(Done::Registered { incarnation: incarnation.try_into()? }),
        Wire::Dead(incarnation) => Ok(Done::Dead { incarnation: incarnation.try_into()? }),
        Wire::Updated(v1::Nothing {}) => Ok(Done::Updated),
        Wire::Joined(v1::JoinedShard { shard, epoch }) => {
            Ok(Done::Joined { shard: ShardId::from_slice(&shard)?, epoch: ShardEpoch(epoch) })
        }
        Wire::SlotsAdded(slots) => Ok(Done::SlotsAdded { slots }),
        Wire::Replicating(v1::Nothing {}) => Ok(Done::Replicating),
        Wire::Promoted(v1::NewPrimary { epoch, config_epoch }) => {
            Ok(Done::Promoted { epoch: ShardEpoch(epoch), config_epoch: ConfigEpoch(config_epoch) })
        }
        Wire::AttemptBegun(attempt) => Ok(Done::AttemptBegun { attempt: AttemptId(attempt) }),
        Wire::AttemptEnded(v1::Nothing {}) => Ok(Done::AttemptEnded),
        Wire::Setting(v1::StoredSetting { value, clamped_from }) => {
            Ok(Done::SettingStored { value, clamped_from })
        }
        Wire::Drained(v1::Nothing {}) => Ok(Done::Drained),
        Wire::Noted(v1::Nothing {}) => Ok(Done::Noted),
        Wire::MigrationBegun(id) => Ok(Done::MigrationBegun { migration: id.try_into()? }),
        Wire::MigrationEnded(v1::Nothing {}) => Ok(Done::MigrationEnded),
        Wire::EpochBumped(v1::BumpedEpoch { epoch, higher }) => {
            Ok(Done::EpochBumped { epoch: ConfigEpoch(epoch), higher })
        }
    };
    let outcome = match done {
        Ok(done) => Outcome::Done { version: version(finished.version)?, done },
        Err(refused) => Outcome::Rejected(refused),
    };
    Ok(FinishedRequest {
        request: RequestId::from_slice(&finished.request)?,
        digest: Digest(digest),
        outcome,
    })
}
