//! The undo log of the topology. For each change it stores the rows that reverse it, so that the topology can
//! be shown at any version that the history still covers.
//!
//! The undo log is part of the state, so it is identical on every server, whichever snapshot that started
//! from (I1). Snapshots include it from feature level 4 on. Validation never reads it. The rows are kept
//! encoded, which makes them small and cheap to put in a snapshot.

use super::State;
use super::history::{Event, History};
use super::shared_queue::SharedQueue;
use bytes::Bytes;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::Version;
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{Row, SlotRun, Topology};
use prost::Message;

/// The maximum total size of the undo log. A node's row takes about 250 bytes, so ten thousand typical
/// changes fit.
const BYTES_MAX: usize = 4 << 20;
/// The approximate size in bytes of an `UndoStep` without its rows.
const STEP_BYTES: usize = 32;

/// Why the cluster state cannot be shown as it was at a requested version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotKept {
    /// The requested version is too old. Contains the oldest version that is kept.
    #[error(
        "the oldest version that is kept is {0}: the past reaches back as far as the history (`history-length`), and not before feature level 4"
    )]
    Before(Version),
    /// The requested version does not exist yet. Contains the latest version.
    #[error("the cluster has only reached version {0}: see `capstan history`")]
    After(Version),
    /// The undo log cannot be decoded.
    #[error("the stored past is corrupt: {0}")]
    Damaged(#[from] BadMessage),
}

/// The rows that undo one command, leading from version `from` back to `to`.
#[derive(Debug, PartialEq, Eq)]
struct UndoStep {
    from: Version,
    /// The version before the command. Equal to `from` if an earlier command of the same `Operation::Batch`
    /// also changed rows.
    to: Version,
    /// An encoded [`v1::Rows`].
    rows: Bytes,
    /// The command's time if it was a step of a key-by-key slot move, because the history merges the events
    /// of those. Otherwise 0.
    time: UnixMs,
}

/// The undo log of the topology, from which its past versions are rebuilt.
///
/// *Invariants:* `steps` is ordered oldest first and has no gap up to the current version; `bytes` is their
/// total size.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Past {
    steps: SharedQueue<UndoStep>,
    bytes: usize,
}

impl Past {
    /// Records the undo step of a command that led from `before` to `now`. `replaced` is the output of
    /// [`replaced_by`] for the command's rows, in order. `time` is given for a step of a key-by-key slot
    /// move.
    pub(super) fn note(&mut self, before: Version, now: Version, replaced: &[Row], time: Option<UnixMs>) {
        if !replaced.is_empty() {
            let rows = v1::Rows { rows: replaced.iter().rev().map(Into::into).collect() };
            let (rows, time) = (rows.encode_to_vec().into(), time.unwrap_or_default());
            self.push(UndoStep { from: now, to: before, rows, time });
        }
    }

    fn push(&mut self, step: UndoStep) {
        self.bytes += STEP_BYTES + step.rows.len();
        self.steps.push_back(step);
    }

    /// Drops the steps that are older than the oldest event in `history`, or that exceed the size limit.
    pub(super) fn trim(&mut self, history: &History) {
        let told = history.iter().next().map(Event::first_version).unwrap_or_default();
        while let Some(oldest) = self.steps.get(0).filter(|step| step.from < told || self.bytes > BYTES_MAX) {
            self.bytes -= STEP_BYTES + oldest.rows.len();
            self.steps.pop_front();
        }
    }

    pub(super) fn write(&self) -> Vec<v1::StepBack> {
        let write = |step: &UndoStep| v1::StepBack {
            from: Some((&step.from).into()),
            to: Some((&step.to).into()),
            rows: step.rows.clone(),
            time_ms: step.time.0,
        };
        self.steps.iter().map(write).collect()
    }

    pub(super) fn read(steps: Vec<v1::StepBack>) -> Result<Self, BadMessage> {
        let mut past = Self::default();
        for v1::StepBack { from, to, rows, time_ms } in steps {
            past.push(UndoStep {
                from: super::stored::version(from)?,
                to: super::stored::version(to)?,
                rows,
                time: UnixMs(time_ms),
            });
        }
        Ok(past)
    }
}

impl State {
    /// Iterates over the versions and times of the commits of key-by-key slot moves, newest first.
    pub fn key_move_times(&self) -> impl Iterator<Item = (Version, UnixMs)> {
        let timed = self.past.steps.iter().rev().filter(|step| step.time != UnixMs::default());
        timed.map(|step| (step.from, step.time))
    }

    /// Returns the version of the last recorded change that was proposed at or before `time`.
    #[must_use]
    pub fn version_at(&self, time: UnixMs) -> Version {
        let event = self.history.iter().rev().find(|event| event.time <= time).map(|event| event.version);
        let step = self.key_move_times().find(|(_, at)| *at <= time).map(|(version, _)| version);
        event.max(step).unwrap_or_default()
    }

    /// Returns the topology as it was when the log had reached `version`. The result's own version is that of
    /// the last change up to then.
    pub fn topology_at(&self, version: Version) -> Result<Topology, NotKept> {
        let oldest = self.past.steps.get(0).map_or(self.version(), |step| step.to);
        // Not every event changes the topology, so the newest event may have a later version than the
        // topology.
        let newest = self
            .history
            .iter()
            .next_back()
            .map(|event| event.version)
            .unwrap_or_default()
            .max(self.version());
        if version < oldest {
            return Err(NotKept::Before(oldest));
        }
        if version > newest {
            return Err(NotKept::After(newest));
        }
        let garbled = |why: prost::DecodeError| BadMessage::Field { field: "rows", why: why.to_string() };
        let mut topology = self.topology.clone();
        for step in self.past.steps.iter().rev().take_while(|step| step.from > version) {
            for row in v1::Rows::decode(&step.rows[..]).map_err(garbled)?.rows {
                topology.set(Row::try_from(row)?);
            }
            topology.version = step.to;
        }
        Ok(topology)
    }
}

/// Returns the rows that undo applying `row` to `before`. Empty while no undo log is kept.
pub(super) fn replaced_by(before: &Topology, row: &Row) -> Vec<Row> {
    if before.level < Level::PAST_STATES {
        return Vec::new();
    }
    let node = |id| before.nodes.get(&id).cloned().map_or(Row::NodeGone(id), Row::Node);
    let shard = |id| before.shards.get(&id).cloned().map_or(Row::ShardGone(id), Row::Shard);
    let migration = |id| before.migrations.get(&id).cloned().map_or(Row::MigrationGone(id), Row::Migration);
    let drain = |node| Row::Drain { node, on: before.drained.contains(&node) };
    let staged = |node| Row::Staged { node, staged: before.staged.get(&node).cloned().unwrap_or_default() };
    let open = |(slot, shard)| Row::Open { slot, shard, mark: before.open.get(&(slot, shard)).copied() };
    let versioned = |shard| move |(slots, version)| Row::SlotVersion { shard, slots, version };
    match row {
        Row::Node(row) => vec![node(row.id)],
        Row::NodeGone(id) => vec![drain(*id), staged(*id), node(*id)],
        Row::Shard(row) => vec![shard(row.id)],
        Row::ShardGone(id) => {
            let marks = before.open.keys().copied().filter(|(_, at)| at == id).map(open);
            let versions = before.slot_versions.of(*id);
            let wanted = before.wanted.rows().filter(|row| row.shard == Some(*id)).map(Row::Wanted);
            let others = marks.chain(versions.runs().iter().copied().map(versioned(*id))).chain(wanted);
            others.chain([shard(*id)]).collect()
        }
        Row::Slots(run) => owners(before, run).into_iter().map(Row::Slots).collect(),
        Row::Setting { name, .. } => {
            vec![Row::Setting {
                name: name.clone(),
                value: before.settings.get(name).cloned().unwrap_or_default(),
            }]
        }
        Row::Cluster { group, .. } => {
            vec![Row::Cluster { group: before.group.unwrap_or(*group), config_epoch: before.config_epoch }]
        }
        Row::Drain { node, .. } => vec![drain(*node)],
        Row::Level(_) => vec![Row::Level(before.level)],
        Row::Library(library) => vec![super::libraries::undo_row(before, &library.name)],
        Row::LibraryGone(name) => vec![super::libraries::undo_row(before, name)],
        Row::SearchIndex(index) => vec![super::search_indexes::undo_row(before, &index.name)],
        Row::SearchIndexGone(name) => vec![super::search_indexes::undo_row(before, name)],
        // The undo log stores no password hashes, so a past topology shows the current ACL users.
        Row::User(_) => vec![Row::User(capstan_proto::users::UserRow::Stage(before.users.stage()))],
        Row::Migration(row) => vec![migration(row.id)],
        Row::MigrationGone(id) => vec![migration(*id)],
        Row::Open { slot, shard, .. } => vec![open((*slot, *shard))],
        Row::Staged { node, .. } => vec![staged(*node)],
        Row::Layout(_) => vec![Row::Layout(before.layout.clone())],
        Row::Autopilot(_) => vec![Row::Autopilot(before.autopilot.clone())],
        Row::Pairing(_) => vec![Row::Pairing(before.pairing.clone())],
        Row::Wanted(row) => {
            let value = before.wanted.get(row.shard, &row.name).cloned();
            vec![Row::Wanted(capstan_proto::wanted::WantedRow { value, ..row.clone() })]
        }
        Row::Lineage(_) => vec![Row::Lineage(before.lineage.clone())],
        Row::SlotVersion { shard, slots, .. } => {
            before.slot_versions.of(*shard).within(*slots).into_iter().map(versioned(*shard)).collect()
        }
    }
}

/// Returns the owners of the slots in `within`, as the fewest possible ranges of consecutive slots.
fn owners(topology: &Topology, within: &SlotRun) -> Vec<SlotRun> {
    let mut runs: Vec<SlotRun> = Vec::new();
    for slot in (within.first.number()..=within.last.number()).filter_map(Slot::new) {
        let owner = topology.owner(slot);
        match runs.last_mut() {
            Some(run) if run.owner == owner => run.last = slot,
            Some(_) | None => runs.push(SlotRun { first: slot, last: slot, owner }),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_log_is_limited_by_size() {
        let (mut past, at) = (Past::default(), |index| Version { generation: 0, index });
        for index in 0..9 {
            past.note(
                at(index),
                at(index + 1),
                &[Row::Setting { name: "x".repeat(BYTES_MAX / 4), value: String::new() }],
                None,
            );
            past.trim(&History::default());
        }
        assert_eq!(past.steps.iter().map(|step| step.to.index).collect::<Vec<_>>(), [6, 7, 8]);
    }
}
