//! What a lost group has left: the newest state that was found, mended where the nodes' data proves it old. Pure.
//!
//! A node that has lived on knows every state that it has acted on. One that has restarted knows only what had reached its disk,
//! and its data may be further: of a later epoch, or with slots that have moved. To follow the state there would wipe that out.

use super::survey::Survey;
use crate::output;
use capstan_node::backup::account::Account;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::migration::Mark;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{Row, ShardRow, SlotRun, Topology};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Estate {
    pub(super) last: Topology,
    /// For the operator, and for the history.
    pub(super) notes: Vec<String>,
}

impl Estate {
    pub(super) fn of(survey: &Survey) -> Result<Self, String> {
        let (view, found) = (&survey.newest, &survey.newest.topology);
        let mut notes = vec![format!(
            "the newest cluster state is version {}, with {}: {} of {} answered",
            found.version,
            output::counted(found.shards.len() as u64, "shard"),
            survey.accounts.len(),
            output::counted(found.nodes.len() as u64, "node"),
        )];
        notes.extend(survey.missed().map(|row| {
            format!(
                "{} is left out: what only it holds may be lost, and it still obeys whom it did",
                view.address(row.id)
            )
        }));
        let mut estate = Self { last: found.clone(), notes };
        if !survey.is_restored() {
            objection(survey).map_or(Ok(()), Err)?;
            found.shards.values().for_each(|shard| estate.follow_epoch(survey, shard));
            estate.follow_keys(survey);
            found.shards.values().for_each(|shard| estate.keep_aside(survey, shard));
            estate.tell_of_migrations(survey);
        } else {
            for node in survey.strangers() {
                let serves = survey.accounts.get(&node).is_some_and(|account| account.has_lease);
                let (name, how) = (
                    view.address(node),
                    if serves { "STILL SERVES under the old group" } else { "comes late" },
                );
                estate.notes.push(format!(
                    "{name} {how}: if another leads its shard now, it drops what that one lacks"
                ));
            }
        }
        Ok(estate)
    }

    /// A log of a later epoch proves a promotion. Its holder has restarted, so the group chooses among the members anew.
    fn follow_epoch(&mut self, survey: &Survey, shard: &ShardRow) {
        let ahead = furthest(survey, shard).filter(|(_, account)| account.position.epoch > shard.epoch);
        let Some((node, account)) = ahead else { return };
        let Some(row) = survey.newest.topology.nodes.get(&node) else { return };
        let replicas =
            BTreeSet::from_iter(members(shard).filter(|node| *node != row.id)).into_iter().collect();
        let (primary, incarnation, epoch) = (row.id, row.incarnation, account.position.epoch);
        self.last.set(Row::Shard(ShardRow { primary, incarnation, epoch, replicas, ..shard.clone() }));
        let name = survey.newest.address(row.id);
        self.notes
            .push(format!("shard {} has failed over since: it goes on from the log of {name}", shard.number));
    }

    /// A slot that is empty at its owner and has keys at another shard has moved, unless the owner would know of its leaving, or the
    /// other of its coming. Slot by slot, since that gives up no last copy: at worst keys are back that had just been deleted.
    fn follow_keys(&mut self, survey: &Survey) {
        let found = &survey.newest.topology;
        let filled: BTreeMap<ShardId, BTreeSet<Slot>> = found
            .shards
            .values()
            .filter_map(|shard| Some((shard.id, furthest(survey, shard)?.1)))
            .map(|(shard, account)| (shard, account.filled.iter().flat_map(SlotRange::slots).collect()))
            .collect();
        for shard in found.shards.values() {
            let has_come = |slot: &Slot| {
                let owner = self.last.owner(*slot).filter(|owner| !self.knows(survey, *owner));
                let is_expected = || found.migration_of(*slot).is_some_and(|it| it.target == Some(shard.id));
                owner.and_then(|owner| filled.get(&owner)).is_some_and(|slots| !slots.contains(slot))
                    && (!self.knows(survey, shard.id) || is_expected())
                    && !found.open.contains_key(&(*slot, shard.id))
            };
            let come =
                BTreeSet::from_iter(filled.get(&shard.id).into_iter().flatten().copied().filter(has_come));
            for SlotRange { first, last } in SlotRange::of(&come) {
                self.last.set(Row::Slots(SlotRun { first, last, owner: Some(shard.id) }));
            }
            if !come.is_empty() {
                let slots = output::counted(come.len() as u64, "slot");
                self.notes.push(format!(
                    "shard {} gets {slots} in which only it has keys: they seem to have moved",
                    shard.number
                ));
            }
        }
    }

    /// Other keys in slots that may have come unseen can be the only copy, or the newer one. No node frees a slot that is open.
    fn keep_aside(&mut self, survey: &Survey, shard: &ShardRow) {
        let Some((_, account)) = furthest(survey, shard) else { return };
        let (found, before) = (&survey.newest.topology, self.last.open.len());
        for slot in account.filled.iter().flat_map(SlotRange::slots) {
            let Some(from) = self.last.owner(slot).filter(|owner| *owner != shard.id) else { continue };
            let is_expected = found.migration_of(slot).is_some_and(|it| it.target == Some(shard.id));
            // A move needs both to begin, and either can have heard of its end alone.
            let [theirs, ours] = [from, shard.id].map(|shard| self.knows(survey, shard));
            let has_stayed = if is_expected { theirs && ours } else { theirs || ours };
            if !has_stayed && !found.open.contains_key(&(slot, shard.id)) {
                self.last.set(Row::Open { slot, shard: shard.id, mark: Some(Mark::Importing { from }) });
            }
        }
        if self.last.open.len() > before {
            let slots = output::counted((self.last.open.len() - before) as u64, "slot");
            self.notes.push(format!(
                "shard {} keeps its keys in {slots} of others aside, as importing: they may be the only or the newest copy. `capstan repair` brings them to their owners",
                shard.number
            ));
        }
    }

    fn tell_of_migrations(&mut self, survey: &Survey) {
        for migration in survey.newest.topology.migrations.values() {
            let Some(source) = self.last.shards.get(&migration.id.source) else { continue };
            let is_sure = migration.target.iter().chain([&source.id]).all(|shard| self.knows(survey, *shard));
            let doubt = if is_sure { "" } else { ": possible loss, if it had ended unseen" };
            self.notes.push(format!(
                "migration {} of shard {} is undone{doubt}",
                migration.id.attempt, source.number
            ));
        }
    }

    /// Whether a shard has acted on no newer state than was found.
    fn knows(&self, survey: &Survey, shard: ShardId) -> bool {
        let primary = self.last.shards.get(&shard).and_then(|shard| survey.accounts.get(&shard.primary));
        primary.is_some_and(|account| account.has_lived_on)
    }
}

/// Why nothing should be restored.
fn objection(survey: &Survey) -> Option<String> {
    let found = &survey.newest.topology;
    if found.shards.is_empty() || survey.accounts.is_empty() {
        return Some("no node was found that knows of a shard: name another".to_owned());
    }
    // What has begun is finished, even if the old group is back.
    let has_begun = survey.strangers().len() < survey.accounts.len();
    survey.accounts.iter().find_map(|(node, account)| {
        let name = survey.newest.address(*node);
        if account.has_lease && !has_begun {
            return Some(format!("{name} still has a lease: its meta group lives, or did until a moment ago"));
        }
        let holds = account.shard.filter(|_| !account.has_lived_on && !account.filled.is_empty())?;
        let is_known = found.shards.get(&holds).is_some_and(|shard| {
            members(shard).any(|member| member == *node) || account.position.epoch <= shard.epoch
        });
        (!is_known).then(|| {
            format!("{name} has data that no cluster state explains, and would drop it: find a node or a --backup that knows more, or say --without {name}")
        })
    })
}

fn members(shard: &ShardRow) -> impl Iterator<Item = NodeId> {
    shard.replicas.iter().copied().chain([shard.primary])
}

/// The member with the longest log of a shard.
fn furthest<'a>(survey: &'a Survey, shard: &ShardRow) -> Option<(NodeId, &'a Account)> {
    let heard = members(shard).filter_map(|node| Some((node, survey.accounts.get(&node)?)));
    heard
        .filter(|(_, it)| it.shard == Some(shard.id) && it.position.epoch.0 > 0)
        .max_by_key(|(_, it)| it.position)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::scene::{self, PRIMARY, REPLICA, SHARD};
    use capstan_proto::ids::{AttemptId, BatchNumber, GroupId, Position, ShardEpoch};
    use capstan_proto::migration::{Migration, MigrationId, Way};

    const OTHER: ShardId = ShardId([8; 20]);

    /// Of a node that has restarted, with these keys.
    fn account(shard: ShardId, epoch: u64, keys: &[u8]) -> Account {
        let filled = SlotRange::of(&keys.chunks(1).map(Slot::of_key).collect());
        let position = Position { epoch: ShardEpoch(epoch), batch: BatchNumber(9) };
        Account { shard: Some(shard), position, filled, ..Account::default() }
    }

    fn survey(second: Account) -> Survey {
        let mut survey = Survey::new(GroupId([2; 16]), scene::well().topology);
        survey.accounts.extend([(PRIMARY, account(SHARD, 1, b"a")), (REPLICA, second)]);
        survey
    }

    #[test]
    fn a_log_of_a_later_epoch_is_not_made_to_follow_the_old_primary() {
        let primary =
            |epoch| Estate::of(&survey(account(SHARD, epoch, b"a"))).map(|it| it.last.shards[&SHARD].primary);
        assert_eq!([1, 2].map(primary), [Ok(PRIMARY), Ok(REPLICA)]);
    }

    #[test]
    fn a_slot_follows_its_keys_only_where_nobody_would_know_of_its_move_and_keys_in_doubt_are_kept() {
        let mut survey = survey(account(OTHER, 1, b"ab"));
        assert!(Estate::of(&survey).is_err_and(|why| why.contains("no cluster state explains")));
        let first = ShardRow { replicas: Vec::new(), ..survey.newest.topology.shards[&SHARD].clone() };
        for shard in [ShardRow { id: OTHER, primary: REPLICA, ..first.clone() }, first] {
            survey.newest.topology.set(Row::Shard(shard));
        }
        let owners = |survey: &Survey| {
            Estate::of(survey).map(|it| [b"a", b"b"].map(|key| it.last.owner(Slot::of_key(key))))
        };
        assert_eq!(owners(&survey), Ok([Some(SHARD), Some(OTHER)]));
        survey.accounts.entry(REPLICA).or_default().has_lived_on = true;
        assert_eq!(owners(&survey), Ok([Some(SHARD); 2]));
        let (id, slots) =
            (MigrationId { source: SHARD, attempt: AttemptId(1) }, survey.accounts[&REPLICA].filled.clone());
        survey.newest.topology.set(Row::Migration(Migration {
            id,
            target: Some(OTHER),
            slots,
            way: Way::Copied,
        }));
        assert_eq!(owners(&survey), Ok([Some(SHARD), Some(OTHER)]), "only the source has heard of the end");
        survey.accounts.entry(PRIMARY).or_default().has_lived_on = true;
        assert_eq!(owners(&survey), Ok([Some(SHARD); 2]));

        let aside = |survey: &Survey| {
            Estate::of(survey)
                .map(|it| [b"a", b"b"].map(|key| it.last.open.contains_key(&(Slot::of_key(key), OTHER))))
        };
        assert_eq!(aside(&survey), Ok([false; 2]), "nobody has acted on an end");
        survey.accounts.entry(REPLICA).or_default().has_lived_on = false;
        assert_eq!(aside(&survey), Ok([true; 2]), "the target may have taken writes");
        survey.accounts.entry(PRIMARY).or_default().has_lived_on = false;
        assert_eq!(aside(&survey), Ok([true, false]), "one has keys at both, the other has moved");
        survey.accounts.entry(REPLICA).or_default().has_lived_on = true;
        survey.accounts.remove(&PRIMARY);
        assert_eq!(aside(&survey), Ok([true; 2]), "a source that is left out may have freed them");
    }

    #[test]
    fn nodes_with_leases_are_taken_from_their_group_only_to_finish_what_has_begun() {
        let mut survey = survey(Account { has_lease: true, ..Account::default() });
        assert!(Estate::of(&survey).is_err_and(|why| why.contains("still has a lease")));
        survey.accounts.entry(PRIMARY).or_default().adopter = Some(survey.group);
        assert!(Estate::of(&survey).is_ok());
    }
}
