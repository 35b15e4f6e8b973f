//! Reconstructs the state of a lost meta group: the newest state found, corrected where the nodes' data
//! proves it outdated. It does no I/O.
//!
//! A node that has kept running knows every state that it has acted on. A restarted node knows only the state
//! that reached its disk, and its data may be newer: from a later epoch, or with slots that have since moved.
//! Following the outdated state would erase that data. A shard's log records each slot that the shard
//! acquires or releases before it accepts a write there (rule `free-on-release`), so no guessing is needed.

use super::survey::Survey;
use crate::admin::peer::AdoptionReport;
use crate::output;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::lineage::{Ancestry, StateId};
use capstan_proto::migration::{Migration, MigrationKind};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{Row, ShardRow, SlotRun, SlotVersion, SlotVersions, Topology};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct RecoveredState {
    /// The cluster state to restore.
    pub(super) last: Topology,
    /// Notes that are shown to the operator and recorded in the history.
    pub(super) notes: Vec<String>,
}

impl RecoveredState {
    pub(super) fn of(survey: &Survey) -> Result<Self, String> {
        let (view, found) = (&survey.newest, &survey.newest.topology);
        let mut notes = vec![format!(
            "the newest cluster state is version {}, with {}: {} of {} answered",
            found.version,
            output::counted(found.shards.len() as u64, "shard"),
            survey.reports.len(),
            output::counted(found.nodes.len() as u64, "node"),
        )];
        notes.extend(survey.missing_members().map(|row| {
            format!(
                "{} is left out: data that only it holds may be lost, and it still belongs to the old meta group",
                view.address(row.id)
            )
        }));
        let mut recovered = Self { last: found.clone(), notes };
        if !survey.is_restored() {
            objection(survey).map_or(Ok(()), Err)?;
            found.shards.values().for_each(|shard| recovered.follow_epoch(survey, shard));
            found.migrations.values().for_each(|migration| recovered.end_migration(survey, migration));
            recovered.follow_acquisitions(survey);
        } else {
            for node in survey.unbound_nodes() {
                let serves = survey.reports.get(&node).is_some_and(|account| account.has_lease);
                let (name, how) = (
                    view.address(node),
                    if serves { "STILL SERVES under the old group" } else { "joins late" },
                );
                recovered.notes.push(format!(
                    "{name} {how}: if its shard has another primary now, it drops the writes that primary lacks"
                ));
            }
        }
        Ok(recovered)
    }

    /// Corrects the recovered state for a promotion that it has missed: if a member's log has a later epoch
    /// than `shard`, records that epoch with the member as primary. That member must have restarted, or it
    /// would have reported the newer state. A restarted primary gets no lease, so the new meta group will
    /// choose a primary again.
    fn follow_epoch(&mut self, survey: &Survey, shard: &ShardRow) {
        let ahead = most_advanced(survey, shard).filter(|(_, account)| account.position.epoch > shard.epoch);
        let Some((node, account)) = ahead else { return };
        let Some(row) = survey.newest.topology.nodes.get(&node) else { return };
        let replicas =
            BTreeSet::from_iter(members(shard).filter(|node| *node != row.id)).into_iter().collect();
        let (primary, incarnation, epoch) = (row.id, row.incarnation, account.position.epoch);
        self.last.set(Row::Shard(ShardRow { primary, incarnation, epoch, replicas, ..shard.clone() }));
        let name = survey.newest.address(row.id);
        self.notes.push(format!(
            "shard {} has failed over since: it continues from the WAL of {name}",
            shard.number
        ));
    }

    /// Completes a migration that was in progress if the source's or the target's log shows that it was
    /// committed. Otherwise rolls it back.
    fn end_migration(&mut self, survey: &Survey, migration: &Migration) {
        let found = &survey.newest.topology;
        let Some(source) = found.shards.get(&migration.id.source) else { return };
        let name = format!("migration {} of shard {}", migration.id.attempt, source.number);
        let Some(target) = migration.target.filter(|_| migration.way == MigrationKind::Copied) else {
            return self.notes.push(format!("{name} is rolled back"));
        };
        let (slots, number) = (&migration.slots, found.slot_versions.next(&migration.slots));
        // All slots of a migration move in one commit, so one logged slot proves the move of all.
        let has_logged = |shard, move_of: fn(SlotVersion) -> u32| {
            logged_versions(survey, shard)
                .any(|(slot, version)| move_of(version) == number && migration.has(slot))
        };
        if has_logged(source.id, |it| it.released) || has_logged(target, |it| it.acquired) {
            self.apply_move(slots, source.id, target, number);
            return self.notes.push(format!("{name} had ended, as the logs show"));
        }
        // Below the sixth feature level, logs do not record slot moves. Only a primary that has not restarted
        // can then prove that the migration was not committed.
        let has_log = |shard| found.shards.get(&shard).and_then(|row| most_advanced(survey, row)).is_some();
        let knows = |shard| {
            self.is_state_current(survey, shard) || found.level >= Level::SLOT_RELEASES && has_log(shard)
        };
        let doubt =
            if knows(source.id) && knows(target) { "" } else { ": possible loss, if it had ended unseen" };
        // Record that the target releases its partial copy. This is safe even if the migration did commit:
        // the target's log then shows that it acquired the slots, so it keeps their keys however late it
        // rejoins.
        if knows(source.id) && (knows(target) || found.level >= Level::SLOT_RELEASES) {
            SlotVersions::release(target, slots, number).into_iter().for_each(|row| self.last.set(row));
        }
        self.notes.push(format!("{name} is rolled back{doubt}"));
    }

    /// Applies the slot moves that the recovered state has missed, earliest first: each shard gets the slots
    /// that its log shows it has acquired since.
    fn follow_acquisitions(&mut self, survey: &Survey) {
        let mut moves: BTreeMap<(u32, ShardId), BTreeSet<Slot>> = BTreeMap::new();
        for &shard in survey.newest.topology.shards.keys() {
            let known = self.last.slot_versions.of(shard);
            for (slot, version) in
                logged_versions(survey, shard).filter(|(slot, it)| it.acquired > known.of(*slot).number())
            {
                moves.entry((version.acquired, shard)).or_default().insert(slot);
            }
        }
        for ((number, shard), slots) in moves {
            for &slot in &slots {
                let from = self.last.owner(slot).unwrap_or(shard);
                self.apply_move(&[SlotRange { first: slot, last: slot }], from, shard, number);
            }
            let (count, to) = (output::counted(slots.len() as u64, "slot"), self.last.shards.get(&shard));
            self.notes.extend(
                to.map(|to| format!("shard {} has acquired {count} since, as its log shows", to.number)),
            );
        }
    }

    /// Applies a slot move to the state, as the lost group did when it committed the move.
    fn apply_move(&mut self, slots: &[SlotRange], from: ShardId, to: ShardId, number: u32) {
        let mut rows = self.last.slot_versions.acquire(to, slots, number);
        if from != to {
            rows.extend(SlotVersions::release(from, slots, number));
        }
        for run in slots {
            rows.push(Row::Slots(SlotRun { first: run.first, last: run.last, owner: Some(to) }));
            rows.extend(
                run.slots().flat_map(|slot| [from, to].map(|shard| Row::Open { slot, shard, mark: None })),
            );
        }
        rows.into_iter().for_each(|row| self.last.set(row));
    }

    /// Returns whether the shard's primary has kept running since it received its cluster state. If so, the
    /// shard cannot have acted on a newer state than the one recovered.
    fn is_state_current(&self, survey: &Survey, shard: ShardId) -> bool {
        let primary = self.last.shards.get(&shard).and_then(|shard| survey.reports.get(&shard.primary));
        primary.is_some_and(|account| account.is_state_current)
    }
}

/// Returns the reason not to restore the state, if there is one.
fn objection(survey: &Survey) -> Option<String> {
    let found = &survey.newest.topology;
    if found.shards.is_empty() || survey.reports.is_empty() {
        return Some("no node was found that knows of a shard: name another".to_owned());
    }
    if let Some(why) = contradiction(survey) {
        return Some(why);
    }
    // Once any node is bound to the new meta group, the adoption continues even if the old group is back.
    let has_begun = survey.unbound_nodes().len() < survey.reports.len();
    survey.reports.iter().find_map(|(node, account)| {
        let name = survey.newest.address(*node);
        if account.has_lease && !has_begun {
            return Some(format!("{name} still has a lease: its meta group is running, or was until a moment ago"));
        }
        let holds = account.shard.filter(|_| !account.is_state_current && !account.filled.is_empty())?;
        let is_known = found.shards.get(&holds).is_some_and(|shard| {
            members(shard).any(|member| member == *node) || account.position.epoch <= shard.epoch
        });
        (!is_known).then(|| {
            format!("{name} has data that no cluster state explains, and would drop it: find a node or a --backup with a newer \
             state, or pass --without {name}")
        })
    })
}

/// Returns an objection if some nodes have cluster states from which the newest one does not descend (rule
/// `same-lineage`). Their logs may use the same epochs for different writes, so only one side can be kept.
fn contradiction(survey: &Survey) -> Option<String> {
    let found = &survey.newest.topology;
    let is_forked = |report: &AdoptionReport| {
        let seen = StateId { timeline: report.timeline, version: report.version };
        report.group == found.group
            && !found.may_lack_lineage()
            && found.ancestry_of(seen) == Ancestry::Forked
    };
    let (forked, others): (Vec<_>, Vec<_>) = survey.reports.iter().partition(|(_, report)| is_forked(report));
    let names = |side: &[(&NodeId, &AdoptionReport)]| {
        Vec::from_iter(side.iter().map(|(node, _)| survey.newest.address(**node))).join(",")
    };
    (!forked.is_empty()).then(|| {
        format!(
            "the nodes have contradicting cluster states, because the meta group was put back from an older copy: {} on \
             one side, and {} on the other. Only the nodes that were not put back can have the writes that the copy lacks, \
             but a node without a WAL loses them when it restarts, so compare `INFO keyspace` on both sides. Stop the nodes \
             of the side whose data you give up, move their directories away, and name them with --without",
            names(&forked),
            names(&others)
        )
    })
}

fn members(shard: &ShardRow) -> impl Iterator<Item = NodeId> {
    shard.replicas.iter().copied().chain([shard.primary])
}

/// Returns, for each slot, the numbers of the last moves into and out of the shard, as recorded by the member
/// with the most advanced log.
fn logged_versions(survey: &Survey, shard: ShardId) -> impl Iterator<Item = (Slot, SlotVersion)> {
    let account = survey.newest.topology.shards.get(&shard).and_then(|row| most_advanced(survey, row));
    let runs = account.into_iter().flat_map(|(_, account)| &account.versions);
    runs.flat_map(|(run, version)| run.slots().map(|slot| (slot, *version)))
}

/// Returns the member with the most advanced log of the shard, and its report.
fn most_advanced<'a>(survey: &'a Survey, shard: &ShardRow) -> Option<(NodeId, &'a AdoptionReport)> {
    let responded = members(shard).filter_map(|node| Some((node, survey.reports.get(&node)?)));
    responded
        .filter(|(_, it)| it.shard == Some(shard.id) && it.position.epoch.0 > 0)
        .max_by_key(|(_, it)| it.position)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{self, PRIMARY, REPLICA, SHARD};
    use capstan_proto::ids::{AttemptId, BatchNumber, GroupId, Position, ShardEpoch};
    use capstan_proto::migration::MigrationId;

    const OTHER: ShardId = ShardId([8; 20]);

    /// Returns the report of a restarted node that has `keys`.
    fn account(shard: ShardId, epoch: u64, keys: &[u8]) -> AdoptionReport {
        let filled = SlotRange::of(&keys.chunks(1).map(Slot::of_key).collect());
        let position = Position { epoch: ShardEpoch(epoch), batch: BatchNumber(9) };
        AdoptionReport { shard: Some(shard), position, filled, ..AdoptionReport::default() }
    }

    fn survey(second: AdoptionReport) -> Survey {
        let mut survey = Survey::new(GroupId([2; 16]), fixtures::well().topology);
        survey.reports.extend([(PRIMARY, account(SHARD, 1, b"a")), (REPLICA, second)]);
        survey
    }

    #[test]
    fn node_with_a_later_epoch_in_its_log_becomes_the_primary() {
        let primary = |epoch| {
            RecoveredState::of(&survey(account(SHARD, epoch, b"a"))).map(|it| it.last.shards[&SHARD].primary)
        };
        assert_eq!([1, 2].map(primary), [Ok(PRIMARY), Ok(REPLICA)]);
    }

    /// Returns a survey of two restarted shards. The first owns the slots of "a" and "b", and the second has
    /// keys in both.
    fn two_shards(is_moving: bool) -> Survey {
        let mut survey = survey(account(OTHER, 1, b"ab"));
        assert!(RecoveredState::of(&survey).is_err_and(|why| why.contains("no cluster state explains")));
        let topology = &mut survey.newest.topology;
        topology.level = Level::SIXTH;
        let first = ShardRow { replicas: Vec::new(), ..topology.shards[&SHARD].clone() };
        for shard in [ShardRow { id: OTHER, primary: REPLICA, ..first.clone() }, first] {
            topology.set(Row::Shard(shard));
        }
        let (id, slots) =
            (MigrationId { source: SHARD, attempt: AttemptId(1) }, survey.reports[&REPLICA].filled.clone());
        if is_moving {
            topology.set(Row::Migration(Migration {
                id,
                target: Some(OTHER),
                slots,
                way: MigrationKind::Copied,
                forbids_eviction: false,
            }));
        }
        survey
    }

    /// Records a version of the slot of "a" in the log of `node`.
    fn logs(mut survey: Survey, node: NodeId, released: u32, acquired: u32) -> Survey {
        let slots = SlotRange { first: Slot::of_key(b"a"), last: Slot::of_key(b"a") };
        survey.reports.entry(node).or_default().versions = vec![(slots, SlotVersion { released, acquired })];
        survey
    }

    /// Returns, for "a" and "b", the slot's owner and the shard, if any, that must free the keys that it had
    /// there before any move.
    fn outcome(survey: &Survey) -> [(ShardId, Option<ShardId>); 2] {
        let last = RecoveredState::of(survey).expect("no objection").last;
        [b"a", b"b"].map(|key| Slot::of_key(key)).map(|slot| {
            let frees = |shard: &ShardId| last.slot_versions.of(*shard).of(slot).released > 0;
            (last.owner(slot).expect("it is owned"), [SHARD, OTHER].into_iter().find(frees))
        })
    }

    #[test]
    fn a_slot_changes_its_owner_only_if_a_log_has_recorded_its_move() {
        let (stays, arrived, undone) = ((SHARD, None), (OTHER, Some(SHARD)), (SHARD, Some(OTHER)));
        assert_eq!(outcome(&two_shards(false)), [stays; 2], "keys alone prove nothing, and are kept");
        assert_eq!(outcome(&logs(two_shards(false), REPLICA, 0, 1)), [arrived, stays]);
        assert_eq!(outcome(&two_shards(true)), [undone; 2]);
        assert_eq!(outcome(&logs(two_shards(true), REPLICA, 0, 1)), [arrived; 2]);
        assert_eq!(outcome(&logs(two_shards(true), PRIMARY, 1, 0)), [arrived; 2]);
        assert_eq!(
            outcome(&logs(two_shards(true), REPLICA, 1, 2)),
            [arrived, undone],
            "a second, smaller move"
        );
    }

    #[test]
    fn partial_copy_is_kept_unless_the_source_provably_has_the_keys() {
        let mut left_out = two_shards(true);
        left_out.reports.remove(&PRIMARY);
        assert_eq!(outcome(&left_out), [(SHARD, None); 2]);
        let mut without_versions = two_shards(true);
        without_versions.newest.topology.level = Level::FIFTH;
        assert_eq!(outcome(&without_versions), [(SHARD, None); 2]);
    }

    #[test]
    fn nodes_with_leases_are_adopted_only_to_finish_an_adoption() {
        let mut survey = survey(AdoptionReport { has_lease: true, ..AdoptionReport::default() });
        assert!(RecoveredState::of(&survey).is_err_and(|why| why.contains("still has a lease")));
        survey.reports.entry(PRIMARY).or_default().adopter = Some(survey.group);
        assert!(RecoveredState::of(&survey).is_ok());
    }
}
