//! What the pairing of this node's cluster means for its clients (`docs/internals/standby.md`).

use super::View;
use capstan_node_resp::Error;
use capstan_proto::pairing::PairRole;
use capstan_proto::slot::Slot;
use capstan_proto::topology::SlotRun;

impl View {
    /// Returns this view, in which the cluster counts as fenced if it `is_superseded` by its promoted standby. Its meta
    /// group may be unable to commit the fence.
    #[must_use]
    pub fn fenced_if(self, is_superseded: bool) -> Self {
        Self { is_superseded, ..self }
    }

    /// Returns the role of this node's cluster in its pair, or `None` if it is not paired.
    #[must_use]
    pub fn pair_role(&self) -> Option<PairRole> {
        self.topology
            .pairing
            .as_ref()
            .map(|pairing| if self.is_superseded { PairRole::Fenced } else { pairing.role })
    }

    /// Returns whether the pairing keeps clients, expiry and eviction from changing keys. That holds for a standby,
    /// and also for a fenced or demoting cluster, which follows nothing.
    #[must_use]
    pub fn is_following(&self) -> bool {
        self.pair_role().is_some_and(|role| role != PairRole::Active)
    }

    /// Returns whether the cluster is a standby or is fenced, so that writers must go to the other cluster.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.pair_role().is_some_and(|role| !role.is_source())
    }

    /// Returns the attempt of the switchover for which this node, as a primary, makes writes wait.
    pub(crate) fn demotion(&self) -> Option<u64> {
        let pairing = self.topology.pairing.as_ref().filter(|pairing| pairing.role == PairRole::Demoting)?;
        self.shard().is_some_and(|shard| self.leads(shard)).then_some(pairing.attempt)
    }

    /// Returns whether the pairing lists `slot` as uncopied. `None` stands for any slot of this node's shard.
    #[must_use]
    pub fn lacks_copy(&self, slot: Option<Slot>) -> bool {
        let Some(pairing) = &self.topology.pairing else { return false };
        let has_uncopied = |run: &SlotRun| {
            let next = pairing.uncopied.partition_point(|range| range.last < run.first);
            pairing.uncopied.get(next).is_some_and(|range| range.first <= run.last)
        };
        match slot {
            Some(slot) => pairing.lacks_copy(slot),
            None => self.shard().is_some_and(|shard| self.runs_of(shard.id).iter().any(has_uncopied)),
        }
    }

    /// Checks that the pairing allows a read of `slot`, or with `None` of the whole shard. `is_too_stale` is whether
    /// the lag behind the source exceeds `replica-max-lag`.
    pub fn check_standby_read(&self, slot: Option<Slot>, is_too_stale: bool) -> Result<(), Error> {
        let refusal = if self.lacks_copy(slot) {
            "LOADING This standby has no complete copy of the data yet: see `capstan standby`"
        } else if is_too_stale {
            "MASTERDOWN This cluster is further behind its source than replica-max-lag allows: see `capstan standby`"
        } else {
            return Ok(());
        };
        Err(Error::Custom(refusal.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::access_table;
    use crate::view::local_view::{LocalView, ViewChange};
    use crate::view::samples::{moving, paired, pairing, seen_by, shard, slot};
    use capstan_node_store::Access;
    use capstan_proto::migration::Mark;
    use capstan_proto::pairing::{PairGeneration, Pairing};
    use capstan_proto::slot::SlotRange;
    use capstan_proto::topology::Row;
    use std::sync::Arc;

    fn without_copy(first: u16, last: u16) -> Pairing {
        Pairing {
            uncopied: vec![SlotRange { first: slot(first), last: slot(last) }],
            ..pairing(PairRole::Standby)
        }
    }

    #[test]
    fn primary_follows_its_slots_unless_the_cluster_is_active() {
        for (role, own) in [
            (PairRole::Active, Access::Mine),
            (PairRole::Demoting, Access::Following),
            (PairRole::Standby, Access::Following),
            (PairRole::Fenced, Access::Following),
        ] {
            let access = [1, 4, 2].map(|byte| access_table(&seen_by(byte, paired(pairing(role))))[200]);
            assert_eq!(access, [own, Access::Replica, Access::Elsewhere], "{role:?}");
        }
    }

    #[test]
    fn standby_stages_a_migration_but_opens_no_slot_to_writes() {
        let mut topology = moving(1);
        topology.pairing = Some(Arc::new(pairing(PairRole::Standby)));
        for (of, mark) in [(1, Mark::Migrating { to: shard(2) }), (2, Mark::Importing { from: shard(1) })] {
            topology.set(Row::Open { slot: slot(300), shard: shard(of), mark: Some(mark) });
        }
        let [source, target] = [1, 2].map(|byte| access_table(&seen_by(byte, topology.clone())));
        assert_eq!([source[200], target[200]], [Access::Following, Access::Staged]);
        assert_eq!([source[300], target[300]], [Access::Following, Access::Elsewhere]);
    }

    #[test]
    fn shard_lacks_a_copy_only_if_one_of_its_own_slots_does() {
        // Shard 1 owns slots 100 to 8191.
        for (first, last, expected) in
            [(0, 99, false), (0, 100, true), (8191, 9000, true), (8192, 9000, false)]
        {
            for byte in [1, 4] {
                let view = seen_by(byte, paired(without_copy(first, last)));
                assert_eq!(view.lacks_copy(None), expected, "{first}-{last}");
            }
        }
    }

    #[test]
    fn missing_copy_is_reported_before_lag() {
        let view = seen_by(1, paired(without_copy(200, 200)));
        let code = |number, is_too_stale| {
            let refusal = view.check_standby_read(Some(slot(number)), is_too_stale).err()?.to_string();
            refusal.split(' ').next().map(str::to_owned)
        };
        assert_eq!(code(200, true).as_deref(), Some("LOADING"));
        assert_eq!(code(201, true).as_deref(), Some("MASTERDOWN"));
        assert_eq!(code(201, false), None);
    }

    #[test]
    fn role_attempt_generation_and_uncopied_slots_change_the_local_view() {
        let standby = || pairing(PairRole::Standby);
        for byte in [1, 4] {
            let local = |pairing| LocalView::of(&seen_by(byte, paired(pairing)));
            let change = |pairing| local(pairing).change_from(&local(standby()));
            for changed in [
                pairing(PairRole::Fenced),
                Pairing { attempt: 9, ..standby() },
                Pairing { generation: PairGeneration { pair: 7, number: 9 }, ..standby() },
                without_copy(200, 200),
            ] {
                assert_eq!(change(changed.clone()), ViewChange::Other, "{changed:?}");
            }
            assert_eq!(
                change(Pairing { peer_addresses: vec!["b:1".into()], ..standby() }),
                ViewChange::Nothing
            );
        }
    }
}
