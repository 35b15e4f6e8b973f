//! Reads the facts of an event from its sentences. This module is not part of the stable API.
//!
//! An event has only sentences if it was stored below feature level 9, or sent by a server of release 0.4.0
//! or earlier. So a sentence that is reworded needs a new pattern beside its old one. The state machine's
//! tests check every event that they write against [`classify`].
//!
//! Below feature level 10, the meta leader can pass its observations to the state machine only as text. The
//! Raft log keeps such commands, so [`with_observations`] reads them at every level.

use super::{Facts, Kind, Loss, Subject};
use crate::env::UnixMs;
use crate::ids::{AttemptId, BatchNumber, Position, ShardEpoch};
use crate::rpc::v1;
use crate::slot::{Slot, SlotRange};
use std::fmt;

/// The prefix of the clause, in a promotion's evidence, that describes the possible loss. The clause comes
/// before the planner's own evidence, because the end of the evidence may be truncated.
pub const LOSS_CLAUSE: &str = "writes at risk: ";
/// The evidence of a migration that takes slots from a shard without their keys.
pub const SOURCE_IS_DEAD: &str = "every node of the source shard is dead: data lost";
/// The end of a promotion's reason if the candidate has keys that no log position describes, as from a dump.
pub const KEYS_OF_UNKNOWN_AGE: &str = "; the new primary has keys of unknown age";

/// The first words of each sentence. `_` stands for any word, and `{name}` for a word that gives the fact of
/// that name. The first pattern that matches counts.
const PATTERNS: &[(&str, Kind)] = &[
    ("founded group", Kind::GroupFounded),
    ("raised the feature level", Kind::LevelRaised),
    ("restored the cluster", Kind::ClusterRestored),
    ("the meta group", Kind::MetaOutage),
    ("set autopilot", Kind::AutopilotChanged),
    ("set _ of shard", Kind::ShardSettingChanged),
    ("set _ to", Kind::SettingChanged),
    ("gave _ slots to shard {target} {slots}", Kind::SlotsAssigned),
    ("_ search index", Kind::SearchIndexChanged),
    ("added fields to search index", Kind::SearchIndexChanged),
    ("deleted the alias", Kind::SearchIndexChanged),
    ("gave", Kind::AccessChanged),
    ("revoked the role", Kind::AccessChanged),
    ("created ACL user", Kind::UsersChanged),
    ("changed ACL user", Kind::UsersChanged),
    ("deleted ACL user", Kind::UsersChanged),
    ("prepared the nodes for ACL users", Kind::UsersChanged),
    ("loaded function library", Kind::LibrariesChanged),
    ("replaced function library", Kind::LibrariesChanged),
    ("deleted function library", Kind::LibrariesChanged),
    ("recorded a backup", Kind::BackupRecorded),
    ("began to expect a backup", Kind::BackupScheduleChanged),
    ("stopped expecting scheduled backups", Kind::BackupScheduleChanged),
    ("began to", Kind::MetaChangeBegun),
    ("turned autopilot", Kind::AutopilotChanged),
    ("paused autopilot", Kind::AutopilotChanged),
    ("resumed autopilot", Kind::AutopilotChanged),
    ("accepted cluster configuration", Kind::LayoutChanged),
    ("cluster configuration", Kind::LayoutChanged),
    ("registered node _ in life {incarnation} which ended failover {attempt}", Kind::NodeRegistered),
    ("registered node _ in life {incarnation}", Kind::NodeRegistered),
    ("node _ stopped in life {incarnation}", Kind::NodeStopped),
    ("node _ died in life {incarnation}", Kind::NodeDied),
    ("node _ was declared lost in life {incarnation}", Kind::NodeLost),
    ("stated that the host", Kind::NodePoweredOff),
    ("forgot node", Kind::NodeForgotten),
    ("node _ is at", Kind::NodeAddressChanged),
    ("node _ is unreachable", Kind::NodeUnreachable),
    ("node _ is reachable", Kind::NodeReachable),
    ("node _ is drained", Kind::NodeDrained),
    ("node _ is not drained", Kind::NodeUndrained),
    ("node _ will join", Kind::NodeStaged),
    ("node _ left shard", Kind::NodeLeft),
    ("node _ founded shard", Kind::ShardCreated),
    ("nodes _ and _ founded the cluster", Kind::ShardCreated),
    ("raised the config epoch", Kind::ConfigEpochRaised),
    ("node _ joined shard", Kind::ReplicaAdded),
    ("node _ replicates shard", Kind::ReplicaAdded),
    ("node _ migrated from shard", Kind::ReplicaMigrated),
    ("node _ holds a complete copy", Kind::ReplicaSynced),
    ("node _ is disconnected", Kind::ReplicaDisconnected),
    ("node _ has reconnected", Kind::ReplicaReconnected),
    ("node _ is no longer reported as disconnected", Kind::ReplicaReconnected),
    ("node _ joined", Kind::InSyncChanged),
    ("node _ left", Kind::InSyncChanged),
    ("began planned failover {attempt}", Kind::PlannedFailoverBegun),
    ("began forced failover {attempt}", Kind::ForcedFailoverBegun),
    ("ended planned failover {attempt}", Kind::FailoverAborted),
    ("told the witnesses", Kind::FenceBegun),
    ("confirmed the fence", Kind::FenceConfirmed),
    ("lifted the fence", Kind::FenceLifted),
    ("promoted node _ to primary of shard _ in epoch {epoch}", Kind::Promoted),
    ("node _ served its first command of shard _ in epoch {epoch}", Kind::FirstCommand),
    ("node _ held the clients of shard _ for {pause} us in attempt {attempt}", Kind::ClientsPaused),
    ("divided the slots", Kind::SlotsDivided),
    ("finished moving slots", Kind::RebalanceEnded),
    ("slot _ is open", Kind::SlotsOpened),
    ("_ slots of others are open", Kind::SlotsOpened),
    ("slot _ is not open", Kind::SlotClosed),
    // The shorter patterns are for slots that go to nobody, and for sentences that were truncated.
    ("began migration {attempt} of shard _ slots {slots} to shard {target}", Kind::MigrationBegun),
    ("began migration {attempt} of shard _ slots {slots}", Kind::MigrationBegun),
    ("ended migration {attempt} of shard _ slots {slots} to shard {target}", Kind::MigrationCompleted),
    ("ended migration {attempt} of shard _ slots {slots}", Kind::MigrationCompleted),
    ("undid migration {attempt} of shard _ slots {slots} to shard {target}", Kind::MigrationAborted),
    ("undid migration {attempt} of shard _ slots {slots}", Kind::MigrationAborted),
];

/// The sentences of an event, and its time.
#[derive(Debug, Clone, Copy)]
pub struct Sentences<'a> {
    pub what: &'a str,
    pub why: &'a str,
    pub evidence: &'a str,
    pub time: UnixMs,
}

impl<'a> From<&'a v1::HistoryEvent> for Sentences<'a> {
    fn from(event: &'a v1::HistoryEvent) -> Self {
        Self { what: &event.what, why: &event.why, evidence: &event.evidence, time: UnixMs(event.time_ms) }
    }
}

/// Returns the facts of an event that has only sentences.
#[must_use]
pub fn classify(event: Sentences<'_>) -> Facts {
    let Sentences { what, why, evidence, .. } = event;
    let words = Vec::from_iter(what.split(' ').map(|word| word.trim_end_matches([',', ':'])));
    let Some(&(pattern, kind)) = PATTERNS.iter().find(|(pattern, _)| matches(pattern, &words)) else {
        return Facts::default();
    };
    let mut facts = Facts::from(kind);
    for (placeholder, word) in pattern.split(' ').zip(words) {
        match placeholder {
            "{epoch}" => facts.epoch = word.parse().ok().map(ShardEpoch),
            "{attempt}" => facts.attempt = word.parse().ok().map(AttemptId),
            "{incarnation}" => facts.incarnation = word.split('/').next().and_then(|it| it.parse().ok()),
            "{slots}" => facts.slots = word.split(',').filter_map(slot_range).collect(),
            "{target}" => facts.target_shard = word.parse().ok(),
            "{pause}" => facts.pause_us = word.parse().ok(),
            _ => {}
        }
    }
    match kind {
        Kind::SettingChanged => facts.setting = setting(what),
        Kind::MetaOutage => facts.outage = outage(what, evidence),
        Kind::Promoted => {
            let attempt =
                ["planned failover ", "forced failover "].iter().find_map(|it| why.strip_prefix(it));
            facts.attempt = attempt.and_then(|attempt| attempt.parse().ok()).map(AttemptId);
            facts.is_handover = evidence.contains("): it handed over;");
            facts.is_data_lost = what.ends_with("data lost");
            facts.is_lossy = facts.is_data_lost || what.ends_with("possible loss");
        }
        _ => {}
    }
    with_observations(facts, event)
}

/// Adds to `facts` what the meta leader has stated in the reason and evidence of the event's command.
#[must_use]
pub fn with_observations(mut facts: Facts, event: Sentences<'_>) -> Facts {
    let Sentences { why, evidence, .. } = event;
    match facts.kind {
        Kind::Promoted => {
            // Use the last clause, because an operator's name comes earlier and could contain the same text.
            let clause = evidence.rsplit_once(LOSS_CLAUSE).and_then(|(_, rest)| rest.split(';').next());
            facts.loss = Some(clause.and_then(loss).unwrap_or_else(|| loss_without_clause(&facts, event)));
            facts.is_lossy |= why.contains("possible loss") || evidence.contains("possible loss");
            let heartbeat = evidence.split("; ").find_map(|fact| fact.strip_prefix("last heartbeat "));
            facts.heartbeat_age_ms = heartbeat.and_then(ms_before);
        }
        Kind::FirstCommand => facts.delay_ms = ms_before(evidence),
        Kind::MigrationCompleted => facts.is_data_lost = is_source_dead(evidence),
        _ => {}
    }
    facts
}

/// Returns whether `why`, the reason in a promotion's command, says that the candidate has keys.
#[must_use]
pub fn has_keys_of_unknown_age(why: &str) -> bool {
    why.ends_with(KEYS_OF_UNKNOWN_AGE)
}

/// Returns whether the evidence of a completed migration says that its keys are lost.
#[must_use]
pub fn is_source_dead(evidence: &str) -> bool {
    evidence.contains(SOURCE_IS_DEAD)
}

/// Parses `N ms before`.
#[must_use]
pub fn ms_before(text: &str) -> Option<u64> {
    text.strip_suffix(" ms before")?.parse().ok()
}

/// Parses the text form of a subject.
pub(super) fn subject(text: &str) -> Subject {
    let ids = |label| text.split(' ').zip(text.split(' ').skip(1)).filter(move |(word, _)| *word == label);
    Subject {
        shard: ids("shard").find_map(|(_, id)| id.parse().ok()),
        nodes: ids("node").filter_map(|(_, id)| id.parse().ok()).collect(),
    }
}

fn matches(pattern: &str, words: &[&str]) -> bool {
    // Most patterns fail at their first word, which is cheap to test.
    if !pattern.starts_with('_') && !words.first().is_some_and(|first| pattern.starts_with(first)) {
        return false;
    }
    let mut words = words.iter();
    pattern
        .split(' ')
        .all(|wanted| words.next().is_some_and(|word| *word == wanted || wanted.starts_with(['_', '{'])))
}

fn slot_range(text: &str) -> Option<SlotRange> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(SlotRange { first: Slot::new(first.parse().ok()?)?, last: Slot::new(last.parse().ok()?)? })
}

fn setting(what: &str) -> Option<v1::SettingChange> {
    let (name, values) = what.strip_prefix("set ")?.split_once(" to ")?;
    let (value, previous) = values.split_once(" (it was ")?;
    let previous = previous.strip_suffix(')').unwrap_or(previous);
    Some(v1::SettingChange { name: name.to_owned(), value: value.to_owned(), previous: previous.to_owned() })
}

fn outage(what: &str, evidence: &str) -> Option<v1::Outage> {
    let (from, until) = evidence.strip_prefix("from ")?.strip_suffix(" (Unix ms)")?.split_once(" until ")?;
    let is_start_known = what.starts_with("the meta group had no leader for ");
    Some(v1::Outage { from_ms: from.parse().ok()?, until_ms: until.parse().ok()?, is_start_known })
}

/// Formats the loss as the clause that the meta leader puts into a promotion's evidence.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(LOSS_CLAUSE)?;
        match *self {
            Self::None => f.write_str("none"),
            Self::All { until } => write!(f, "all until {} (Unix ms)", until.0),
            Self::Possible { from, until, after } => {
                f.write_str("those")?;
                after.iter().try_for_each(|after| write!(f, " after {after}"))?;
                from.iter().try_for_each(|from| write!(f, " from {}", from.0))?;
                write!(f, " until {} (Unix ms)", until.0)
            }
        }
    }
}

fn loss(clause: &str) -> Option<Loss> {
    let word_after = |name| clause.split(' ').skip_while(|word| *word != name).nth(1);
    let time = |name| word_after(name)?.parse().ok().map(UnixMs);
    match clause.split(' ').next()? {
        "none" => Some(Loss::None),
        "all" => Some(Loss::All { until: time("until")? }),
        "those" => {
            let after = word_after("after").and_then(position);
            Some(Loss::Possible { from: time("from"), until: time("until")?, after })
        }
        _ => None,
    }
}

/// Infers the loss of a promotion whose evidence has no clause about it: a promotion by an older release, or
/// a forced promotion of a restarted primary.
fn loss_without_clause(facts: &Facts, Sentences { why, evidence, time: until, .. }: Sentences<'_>) -> Loss {
    if facts.is_data_lost {
        return Loss::All { until };
    }
    let is_intact =
        why.starts_with("the primary's") && why.ends_with("; its disk had all that was acknowledged");
    if is_intact || why.starts_with("planned failover") {
        return Loss::None;
    }
    let at = evidence.split_once("; candidate at ").filter(|_| !facts.is_handover);
    Loss::Possible { from: None, until, after: at.and_then(|(_, rest)| position(rest.split(';').next()?)) }
}

fn position(text: &str) -> Option<Position> {
    let (epoch, batch) = text.split_once(':')?;
    Some(Position { epoch: ShardEpoch(epoch.parse().ok()?), batch: BatchNumber(batch.parse().ok()?) })
}
