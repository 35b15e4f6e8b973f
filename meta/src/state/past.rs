//! The way back: for each change of the topology the rows that undo it, so that it can be shown as it was at any version that
//! the history still tells of.
//!
//! It is part of the state, so every server has the same, whatever snapshot it started from (I1); snapshots have room for it from
//! the fourth level on. No judgement reads it. The rows are kept as they are written: small, and cheap to put in a snapshot.

use super::State;
use super::history::History;
use bytes::Bytes;
use capstan_proto::ids::Version;
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{Row, SlotRun, Topology};
use prost::Message;
use std::collections::VecDeque;
use std::sync::Arc;

/// What all steps together may take. The row of a node takes 250 bytes, so ten thousand usual changes fit.
const BYTES_MAX: usize = 4 << 20;
/// What a step takes beside its rows, roughly.
const STEP_BYTES: usize = 32;

/// Why a version cannot be shown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotKept {
    /// It is older than this one.
    #[error(
        "the oldest version that is kept is {0}: the past reaches back as far as the history (`history-length`), and not before feature level 4"
    )]
    Before(Version),
    /// It is newer than this one.
    #[error("the cluster has only reached version {0}: see `capstan history`")]
    After(Version),
    /// The way to it cannot be read.
    #[error("the stored past is corrupt: {0}")]
    Damaged(#[from] BadMessage),
}

/// One command, backwards.
#[derive(Debug, PartialEq, Eq)]
struct Step {
    from: Version,
    /// The same as `from` within a batch.
    to: Version,
    /// A [`v1::Rows`].
    rows: Bytes,
}

/// *Invariants:* oldest first, without a gap up to the present version; `bytes` is what they take together.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Past {
    steps: VecDeque<Arc<Step>>,
    bytes: usize,
}

impl Past {
    /// A command has led from one version to the next; `replaced` is what [`replaced_by`] said of its rows, in their order.
    pub(super) fn note(&mut self, (before, now): (Version, Version), replaced: &[Row]) {
        if !replaced.is_empty() {
            let rows = v1::Rows { rows: replaced.iter().rev().map(Into::into).collect() };
            self.push(Step { from: now, to: before, rows: rows.encode_to_vec().into() });
        }
    }

    fn push(&mut self, step: Step) {
        self.bytes += STEP_BYTES + step.rows.len();
        self.steps.push_back(Arc::new(step));
    }

    /// Forgets what the history has forgotten, and what there is no room for.
    pub(super) fn keep(&mut self, history: &History) {
        let told = history.iter().next().map(|oldest| oldest.version).unwrap_or_default();
        while let Some(oldest) = self.steps.front().filter(|step| step.from < told || self.bytes > BYTES_MAX)
        {
            self.bytes -= STEP_BYTES + oldest.rows.len();
            self.steps.pop_front();
        }
    }

    pub(super) fn write(&self) -> Vec<v1::StepBack> {
        let write = |step: &Arc<Step>| v1::StepBack {
            from: Some((&step.from).into()),
            to: Some((&step.to).into()),
            rows: step.rows.clone(),
        };
        self.steps.iter().map(write).collect()
    }

    pub(super) fn read(steps: Vec<v1::StepBack>) -> Result<Self, BadMessage> {
        let mut past = Self::default();
        for v1::StepBack { from, to, rows } in steps {
            past.push(Step { from: super::stored::version(from)?, to: super::stored::version(to)?, rows });
        }
        Ok(past)
    }
}

impl State {
    /// The topology as it was when the log had come to this version. Its own version is that of the last change until then.
    pub fn topology_at(&self, version: Version) -> Result<Topology, NotKept> {
        let oldest = self.past.steps.front().map_or(self.version(), |step| step.to);
        // Not every event changes the topology.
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

/// The rows that bring back what this one is about to change; none where no past is kept.
pub(super) fn replaced_by(before: &Topology, row: &Row) -> Vec<Row> {
    if before.level < Level::FOURTH {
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
            marks.chain(versions.runs().iter().copied().map(versioned(*id))).chain([shard(*id)]).collect()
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
        Row::Library(library) => vec![super::libraries::outline(before, &library.name)],
        Row::LibraryGone(name) => vec![super::libraries::outline(before, name)],
        // The past keeps no password hashes: it shows the present users.
        Row::User(_) => vec![Row::User(capstan_proto::users::UserRow::Stage(before.users.stage()))],
        Row::Migration(row) => vec![migration(row.id)],
        Row::MigrationGone(id) => vec![migration(*id)],
        Row::Open { slot, shard, .. } => vec![open((*slot, *shard))],
        Row::Staged { node, .. } => vec![staged(*node)],
        Row::Layout(_) => vec![Row::Layout(before.layout.clone())],
        Row::SlotVersion { shard, slots, .. } => {
            before.slot_versions.of(*shard).within(*slots).into_iter().map(versioned(*shard)).collect()
        }
    }
}

/// Who owns these slots, as the fewest runs.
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
    fn large_changes_are_forgotten_by_what_they_take() {
        let (mut past, at) = (Past::default(), |index| Version { generation: 0, index });
        for index in 0..9 {
            past.note(
                (at(index), at(index + 1)),
                &[Row::Setting { name: "x".repeat(BYTES_MAX / 4), value: String::new() }],
            );
            past.keep(&History::default());
        }
        assert_eq!(past.steps.iter().map(|step| step.to.index).collect::<Vec<_>>(), [6, 7, 8]);
    }
}
