//! Sorts history events into topics, and finds the steps of a failover.

use crate::admin::history_text;
use crate::admin::view::View;
use capstan_proto::event::{Facts, Kind, Subject};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use serde::{Deserialize, Serialize};

/// An event this long before a promotion is not one of its steps.
const STEP_BEFORE_MS_MAX: u64 = 120_000;

/// What an event is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::admin) enum Topic {
    Failover,
    Slots,
    Node,
    Cluster,
}

impl Topic {
    pub(in crate::admin) const ALL: [Self; 4] = [Self::Failover, Self::Slots, Self::Node, Self::Cluster];

    /// Returns the topic of `event`, which is one of `history`.
    pub(in crate::admin) fn of(event: &v1::HistoryEvent, history: &[v1::HistoryEvent]) -> Self {
        let facts = Facts::of(event);
        if facts.kind != Kind::ClientsPaused {
            return Self::of_facts(&facts);
        }
        // A pause has the topic of the failover or migration that it was for.
        let (shard, end) =
            (Subject::of(event).shard, history.partition_point(|it| index(it) <= index(event)));
        let mut earlier =
            history[..end].iter().rev().filter(|it| Subject::of(it).shard == shard).map(Facts::of);
        let cause = earlier.find(|it| it.attempt == facts.attempt && it.kind != Kind::ClientsPaused);
        Self::of_facts(&cause.unwrap_or(facts))
    }

    fn of_facts(facts: &Facts) -> Self {
        match facts.kind {
            Kind::NodeRegistered if facts.attempt.is_some() => Self::Failover,
            Kind::PlannedFailoverBegun
            | Kind::ForcedFailoverBegun
            | Kind::FailoverAborted
            | Kind::FenceBegun
            | Kind::FenceConfirmed
            | Kind::FenceLifted
            | Kind::Promoted => Self::Failover,
            Kind::NodeStaged
            | Kind::SlotsAssigned
            | Kind::SlotsDivided
            | Kind::RebalanceEnded
            | Kind::SlotsOpened
            | Kind::SlotClosed
            | Kind::MigrationBegun
            | Kind::MigrationCompleted
            | Kind::MigrationAborted => Self::Slots,
            Kind::NodeRegistered
            | Kind::NodeStopped
            | Kind::NodeDied
            | Kind::NodeLost
            | Kind::NodePoweredOff
            | Kind::NodeForgotten
            | Kind::NodeAddressChanged
            | Kind::NodeUnreachable
            | Kind::NodeReachable
            | Kind::NodeDrained
            | Kind::NodeUndrained
            | Kind::NodeLeft
            | Kind::ShardCreated
            | Kind::ConfigEpochRaised
            | Kind::ReplicaAdded
            | Kind::ReplicaMigrated
            | Kind::ReplicaSynced
            | Kind::ReplicaDisconnected
            | Kind::ReplicaReconnected
            | Kind::InSyncChanged
            | Kind::FirstCommand
            | Kind::ClientsPaused => Self::Node,
            Kind::GroupFounded
            | Kind::LevelRaised
            | Kind::ClusterRestored
            | Kind::MetaOutage
            | Kind::MetaChangeBegun
            | Kind::SettingChanged
            | Kind::ShardSettingChanged
            | Kind::NodeSettingChanged
            | Kind::AccessChanged
            | Kind::UsersChanged
            | Kind::LibrariesChanged
            | Kind::SearchIndexChanged
            | Kind::BackupRecorded
            | Kind::BackupScheduleChanged
            | Kind::AutopilotChanged
            | Kind::LayoutChanged
            | Kind::StandbyAccepted
            | Kind::FollowingBegun
            | Kind::StandbyCopied
            | Kind::DefinitionsMirrored
            | Kind::PairingLossRecorded
            | Kind::SourceLossAccepted
            | Kind::SwitchoverBegun
            | Kind::SwitchoverAborted
            | Kind::SwitchoverDecided
            | Kind::SwitchoverCompleted
            | Kind::StandbyPromoted
            | Kind::ClusterFenced
            | Kind::PairingEnded
            | Kind::Other => Self::Cluster,
        }
    }

    pub(in crate::admin) const fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Slots => "slots",
            Self::Node => "node",
            Self::Cluster => "cluster",
        }
    }
}

pub(in crate::admin) fn is_promotion(event: &v1::HistoryEvent) -> bool {
    Facts::of(event).kind == Kind::Promoted
}

/// Returns whether `event` concerns the shard or node whose id is `id`, in hex digits.
pub(in crate::admin) fn is_about(event: &v1::HistoryEvent, id: &str) -> bool {
    let Subject { shard, nodes } = Subject::of(event);
    id.parse().is_ok_and(|id| shard == Some(id)) || id.parse().is_ok_and(|id| nodes.contains(&id))
}

/// Returns the position of `event` in the meta group's log.
pub(in crate::admin) fn index(event: &v1::HistoryEvent) -> u64 {
    event.version.unwrap_or_default().index
}

/// One step of a failover.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::admin) struct FailoverStep {
    pub(in crate::admin) time_ms: u64,
    pub(in crate::admin) title: &'static str,
    pub(in crate::admin) detail: String,
}

/// Returns the steps of the failover whose promotion is `events[at]`, in the order of their times.
pub(in crate::admin) fn failover_steps(
    view: &View,
    events: &[v1::HistoryEvent],
    at: usize,
) -> Vec<FailoverStep> {
    let Some(promotion) = events.get(at).filter(|event| is_promotion(event)) else { return Vec::new() };
    let (facts, subject) = (Facts::of(promotion), Subject::of(promotion));
    let old_primary = subject.nodes.last();
    let step = |event: &v1::HistoryEvent, title| FailoverStep {
        time_ms: history_text::time_ms(event),
        title,
        detail: history_text::event(view, event),
    };
    let of_shard = |event: &&v1::HistoryEvent| Subject::of(event).shard == subject.shard;
    // An attempt that has ended, or a fence that was lifted, belongs to an earlier failover.
    let is_earlier = |event: &v1::HistoryEvent| {
        matches!(Facts::of(event).kind, Kind::Promoted | Kind::FenceLifted | Kind::FailoverAborted)
            || event.time_ms + STEP_BEFORE_MS_MAX < promotion.time_ms
    };
    let before = events[..at].iter().rev().filter(of_shard).take_while(|event| !is_earlier(event));
    let after = events[at + 1..].iter().filter(of_shard).take_while(|event| !is_promotion(event));
    let mut steps =
        Vec::from_iter(before.filter_map(|event| Some(step(event, title_before(event, old_primary)?))));
    steps.extend(last_heartbeat(promotion.time_ms, &facts));
    steps.reverse();
    steps.push(step(promotion, "A replica is promoted"));
    let is_pause = |it: Facts| facts.attempt.is_some_and(|attempt| it.is(Kind::ClientsPaused, attempt));
    let pause = after.clone().find(|event| is_pause(Facts::of(event)));
    steps.extend(pause.map(|event| step(event, "Clients resume")));
    let first_command = after.clone().find(|event| Facts::of(event).kind == Kind::FirstCommand);
    steps.extend(first_command.map(|event| step(event, "First command")));
    steps.sort_by_key(|step| step.time_ms);
    steps
}

fn title_before(event: &v1::HistoryEvent, old_primary: Option<&NodeId>) -> Option<&'static str> {
    let is_of_primary = Subject::of(event).nodes.first() == old_primary;
    Some(match Facts::of(event).kind {
        Kind::NodeDied if is_of_primary => "The primary dies",
        Kind::NodeStopped if is_of_primary => "The primary stops",
        Kind::NodeLost if is_of_primary => "The primary is declared lost",
        Kind::NodeUnreachable if is_of_primary => "The primary is unreachable",
        Kind::PlannedFailoverBegun => "A planned failover begins",
        Kind::ForcedFailoverBegun => "A forced failover begins",
        Kind::FenceBegun => "The primary is fenced",
        Kind::FenceConfirmed => "The fence is confirmed",
        _ => return None,
    })
}

/// Returns the last heartbeat of a primary that has not handed over, from its successor's promotion.
fn last_heartbeat(promoted_ms: u64, promotion: &Facts) -> Option<FailoverStep> {
    let age_ms = promotion.heartbeat_age_ms.filter(|_| !promotion.is_handover)?;
    Some(FailoverStep {
        time_ms: promoted_ms.saturating_sub(age_ms),
        title: "Last heartbeat",
        detail: "the meta leader heard from the old primary for the last time".to_owned(),
    })
}
