//! Validates a node's heartbeat, and converts it for the lease table and the planner.

use crate::lease::{Heartbeat, StreamId};
use crate::planner::disks::{Disk, PrimaryProgress};
use crate::planner::migrations::ImportReport;
use crate::planner::migrations::announcements::AnnouncementReport;
use crate::planner::{Contents, LastHeartbeat};
use crate::state::{MIGRATIONS_MAX, SHARDS_MAX};
use capstan_proto::env::BootInstant;
use capstan_proto::holding::LagCounter;
use capstan_proto::ids::{
    AttemptId, BatchNumber, Incarnation, NodeId, Position, ShardEpoch, ShardId, Version,
};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::search_index::NAME_BYTES_MAX;
use capstan_proto::topology::Addresses;
use std::time::Duration;

/// The maximum length of a string in a heartbeat, in bytes. It also limits the number of entries in some of
/// the heartbeat's lists.
pub(super) const TEXT_MAX: usize = 512;

/// A validated heartbeat.
pub(super) struct ParsedHeartbeat {
    pub(super) heartbeat: Heartbeat,
    /// The planner's part of the heartbeat. The receiver fills in `number` and `received`.
    pub(super) reported: LastHeartbeat,
    pub(super) last: v1::HeartbeatRequest,
}

/// Validates and parses a heartbeat. A missing or oversized field is an error (I12).
pub(super) fn parse_heartbeat(
    stream: StreamId,
    mut last: v1::HeartbeatRequest,
) -> Result<ParsedHeartbeat, BadMessage> {
    let health = last.health.take().unwrap_or_default();
    if health.certificate_error.len() > TEXT_MAX {
        return Err(BadMessage::Field { field: "certificate error", why: "it is too long".to_owned() });
    }
    if health.busy_command.len() > TEXT_MAX {
        return Err(BadMessage::Field { field: "busy command", why: "it is too long".to_owned() });
    }
    if health.settings.len() > TEXT_MAX
        || health.settings.iter().any(|it| it.name.len() + it.value.len() > TEXT_MAX)
        || health.unmet_settings.len() > capstan_proto::wanted::REPORTED_MAX
        || health.unmet_settings.iter().any(|it| it.name.len() + it.value.len() + it.why.len() > TEXT_MAX)
    {
        return Err(BadMessage::Field { field: "settings", why: "they are too long".to_owned() });
    }
    let mut index_names = health.index_build.iter().map(|build| &build.name).chain(&health.paused_index);
    if index_names.any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(BadMessage::Field { field: "index name", why: "it is too long".to_owned() });
    }
    last.health = Some(health);
    if last.disk.as_ref().is_some_and(|disk| {
        disk.trouble.len().max(disk.outrun_by.len()).max(disk.disconnected.len()) > TEXT_MAX
    }) {
        return Err(BadMessage::Field { field: "disk status", why: "it is too long".to_owned() });
    }
    let trouble = last.taken_in.iter().any(|taken| taken.trouble.len() > TEXT_MAX);
    let too_many = last.let_go.len().max(last.taken_in.len()) > MIGRATIONS_MAX;
    if trouble || too_many || last.announced.len() > SHARDS_MAX {
        return Err(BadMessage::Field {
            field: "migrations",
            why: "they are too many or too long".to_owned(),
        });
    }
    if last.witnessed.len() > SHARDS_MAX {
        return Err(BadMessage::Field { field: "witness reports", why: "they are too many".to_owned() });
    }
    let addresses: Addresses = last.addresses.clone().unwrap_or_default().try_into()?;
    if addresses.ip.len() > TEXT_MAX || addresses.hostname.len() > TEXT_MAX {
        return Err(BadMessage::Field { field: "addresses", why: "they are too long".to_owned() });
    }
    let incarnation = last.incarnation.clone().ok_or(BadMessage::Missing("incarnation"))?;
    let confirmed: Version = last.confirmed.unwrap_or_default().try_into()?;
    let claim = match last.shard.is_empty() {
        true => None,
        false => Some((ShardId::from_slice(&last.shard)?, ShardEpoch(last.epoch))),
    };
    let incarnation: Incarnation = incarnation.try_into()?;
    let node = NodeId::from_slice(&last.node)?;
    let heartbeat = Heartbeat { stream, sequence: last.sequence, node, incarnation, claim, confirmed };
    let reported = planner_input(&last, incarnation, addresses, claim)?;
    Ok(ParsedHeartbeat { heartbeat, reported, last })
}

/// Extracts the parts of a heartbeat that the planner uses.
fn planner_input(
    last: &v1::HeartbeatRequest,
    incarnation: Incarnation,
    addresses: Addresses,
    claim: Option<(ShardId, ShardEpoch)>,
) -> Result<LastHeartbeat, BadMessage> {
    let handed_over = |over: &v1::HandedOver| {
        let position = over.position.ok_or(BadMessage::Missing("position"))?;
        Ok::<_, BadMessage>((AttemptId(over.attempt), Position::try_from(position)?))
    };
    let synced_with = match last.whole_of.is_empty() {
        true => None,
        false => Some((ShardId::from_slice(&last.whole_of)?, ShardEpoch(last.whole_epoch))),
    };
    let held = |held: &v1::Held| {
        Ok::<_, BadMessage>((ShardId::from_slice(&held.shard)?, AttemptId(held.attempt), held.hold_us))
    };
    let served = |first: v1::FirstServed| (ShardEpoch(first.epoch), Duration::from_micros(first.ago_us));
    let position = last.position.map(Position::try_from).transpose()?;
    let led = position.filter(|_| claim.is_some()).zip(last.disk.as_ref());
    Ok(LastHeartbeat {
        incarnation,
        received: BootInstant(0),
        number: 0,
        addresses,
        dir_birth_ns: last.dir_birth_ns,
        claim,
        position,
        handed_over: last.handed_over.as_ref().map(handed_over).transpose()?,
        synced_with,
        wants_handover: last.wants_handover,
        handover_can_wait: last.handover_can_wait,
        is_far_behind: last.health.as_ref().is_some_and(|health| health.far_behind),
        is_building_indexes: last.health.as_ref().is_some_and(|health| health.index_build.is_some()),
        has_paused_index: last.health.as_ref().is_some_and(|health| health.paused_index.is_some()),
        busy: Duration::from_millis(last.health.as_ref().map_or(0, |health| health.busy_ms)),
        link_down: Duration::from_millis(last.health.as_ref().map_or(0, |health| health.link_down_ms)),
        first_served: last.first_served.map(served),
        client_pause: last.held.as_ref().map(held).transpose()?,
        stopped_serving: last.let_go.iter().map(stopped_serving).collect::<Result<_, _>>()?,
        with_pinned_keys: last
            .let_go
            .iter()
            .filter(|report| report.has_pinned_keys)
            .flat_map(stopped_serving)
            .map(|(id, _)| id)
            .collect(),
        broken_links: last
            .let_go
            .iter()
            .filter(|report| report.broken)
            .flat_map(stopped_serving)
            .map(|(id, _)| id)
            .collect(),
        imports: last.taken_in.iter().map(import_report).collect::<Result<_, _>>()?,
        disk: last.disk.as_ref().map(disk),
        contents: contents(last),
        memory: last.health.as_ref().map(Into::into).unwrap_or_default(),
        outrun_by: nodes(last.disk.iter().flat_map(|disk| &disk.outrun_by))?,
        disconnected: nodes(last.disk.iter().flat_map(|disk| &disk.disconnected))?,
        in_sync: last.in_sync.as_ref().map(in_sync).transpose()?,
        witness_proposal: last.witnesses.clone().map(TryInto::try_into).transpose()?,
        lag_counter: LagCounter(last.lag_counter),
        witnessed: last.witnessed.iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        reached: led.map(|(last, disk)| PrimaryProgress {
            last,
            near: Position { batch: BatchNumber(disk.near), ..last },
            acknowledged: disk.acknowledged.and_then(|position| position.try_into().ok()),
        }),
    })
}

/// Returns the announced migrations for which the sender of `last` has paused clients. A report that cannot
/// be decoded is skipped.
pub(super) fn announcement_reports(last: &v1::HeartbeatRequest) -> impl Iterator<Item = AnnouncementReport> {
    last.announced.iter().filter_map(|report| {
        Some(AnnouncementReport {
            migration: report.migration.clone()?.try_into().ok()?,
            claim: (ShardId::from_slice(&last.shard).ok()?, ShardEpoch(last.epoch)),
            keys: report.keys,
        })
    })
}

fn nodes<'a>(ids: impl Iterator<Item = &'a bytes::Bytes>) -> Result<Vec<NodeId>, BadMessage> {
    Ok(ids.map(|id| NodeId::from_slice(id)).collect::<Result<_, _>>()?)
}

fn in_sync(
    report: &v1::InSyncProposal,
) -> Result<(ShardEpoch, capstan_proto::in_sync::InSyncSet), BadMessage> {
    let set = report.set.as_ref().filter(|set| set.members.len() <= crate::state::REPLICAS_MAX);
    Ok((ShardEpoch(report.epoch), set.ok_or(BadMessage::Missing("in-sync set"))?.clone().try_into()?))
}

fn contents(last: &v1::HeartbeatRequest) -> Contents {
    if last.in_force.is_some_and(|version| version.index == 0) {
        Contents::Loading
    } else if last.health.as_ref().is_some_and(|health| health.keys > 0) {
        Contents::Keys
    } else {
        Contents::Empty
    }
}

fn disk(report: &v1::DiskLog) -> Disk {
    let (of, disk_failed) = (ShardId::from_slice(&report.shard).ok(), !report.trouble.is_empty());
    let v1::DiskLog { loading, intact, stale, basing, astray, was_outrun, .. } = *report;
    Disk {
        loading,
        of,
        intact,
        stale,
        needs_checkpoint: basing,
        long_disconnected: astray,
        failed: disk_failed,
        was_outrun,
    }
}

fn stopped_serving(report: &v1::LetGo) -> Result<(MigrationId, u64), BadMessage> {
    Ok((report.id.clone().ok_or(BadMessage::Missing("migration"))?.try_into()?, report.keys))
}

fn import_report(report: &v1::TakenIn) -> Result<ImportReport, BadMessage> {
    Ok(ImportReport {
        id: report.id.clone().ok_or(BadMessage::Missing("migration"))?.try_into()?,
        source: ShardEpoch(report.source_epoch),
        complete_at: report.whole_at.map(Position::try_from).transpose()?,
    })
}
