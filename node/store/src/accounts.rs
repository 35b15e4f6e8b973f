//! The two accounts of a node's memory: the keys that count against `maxmemory`, and those that do not.
//!
//! A slot's [`Access`] alone decides its account, so a slot changes accounts under the lane lock, together
//! with its owner.
//!
//! # Invariants
//!
//! * An account is the sum of [`SlotTable::occupied`] over its slots, in the node's lanes and in all its
//!   shadows. [`Account::Counted`] also has the search indexes and the dictionaries of compression.

use super::lane::{Access, Lane, SlotTable};
use capstan_base::slot::Slot;

/// Whether the memory of a slot counts against `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Account {
    /// Slots that this node serves, replicates or is staging for a migration. They count against `maxmemory`.
    Counted,
    /// All other slots: those of a shadow, and those of another shard whose keys wait for a release or for
    /// `capstan repair`. They may be dropped at any moment, so their memory causes no evictions and no
    /// refused writes.
    Transient,
}

impl Account {
    pub(crate) const ALL: [Self; 2] = [Self::Counted, Self::Transient];

    /// Returns whether a slot with this access counts against `maxmemory`. The slots of a shadow are always
    /// `Unassigned`, so they do not.
    #[inline]
    pub(crate) const fn of(access: Access) -> Self {
        match access {
            Access::Mine
            | Access::Migrating
            | Access::Importing
            | Access::Paused
            | Access::Following
            | Access::Replica
            | Access::Staged => Self::Counted,
            Access::Unassigned | Access::Elsewhere => Self::Transient,
        }
    }
}

impl SlotTable {
    /// Returns the bytes that the slot's entries and its table occupy.
    #[must_use]
    pub fn occupied(&self) -> usize {
        self.bytes + self.entries.allocation_size()
    }
}

impl Lane {
    /// Records that `slot` has grown by `bytes`.
    #[inline]
    pub(crate) fn account(&mut self, slot: Slot, bytes: i64) {
        self.memory.add(Account::of(self.slot(slot).access), bytes);
        self.note_allocated(usize::try_from(bytes).unwrap_or(0));
    }

    /// Moves the bytes of `slot` to another `Account` if its change of access, from `before`, affects whether
    /// it counts against `maxmemory`.
    pub(crate) fn change_account(&mut self, slot: Slot, before: Access) {
        let table = self.slot(slot);
        let (from, to) = (Account::of(before), Account::of(table.access));
        if from != to {
            let bytes = table.occupied() as i64;
            self.memory.add(from, -bytes);
            self.memory.add(to, bytes);
        }
    }

    /// Subtracts all slots of the lane from the node's memory totals, before a change of the whole lane.
    /// `enter_accounts` adds them back.
    pub(crate) fn leave_accounts(&mut self) {
        for account in Account::ALL {
            self.memory.add(account, -self.occupied_in(account));
        }
    }

    /// Adds all slots of the lane back to the node's memory totals, after `leave_accounts` and a change of
    /// the whole lane.
    pub(crate) fn enter_accounts(&mut self) {
        for account in Account::ALL {
            self.memory.add(account, self.occupied_in(account));
        }
    }

    fn occupied_in(&self, account: Account) -> i64 {
        let tables = self.slots.iter().filter(|table| Account::of(table.access) == account);
        tables.map(SlotTable::occupied).sum::<usize>() as i64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shadow::Shadow;
    use crate::{Change, Effect, Lanes, NodeWide};

    static VALUE: [u8; 50_000] = [7; 50_000];

    fn set(db: u8, key: &[u8]) -> Effect<'_> {
        Effect { slot: Slot::of_key(key), db, key, change: Change::set(&VALUE, None) }
    }

    fn write(lanes: &Lanes, db: u8, key: &[u8]) {
        lanes.lock(lanes.of(Slot::of_key(key))).apply(&set(db, key));
    }

    /// Returns how many values each account holds, and checks the sum of both against the tables.
    fn values(lanes: &Lanes) -> [usize; 2] {
        lanes.settle_memory(1);
        let of_lane = |number| Account::ALL.map(|account| lanes.lock(number).occupied_in(account) as usize);
        let counted: usize = (0..lanes.count()).map(|number| of_lane(number)[0]).sum();
        assert_eq!(lanes.memory_in(Account::Counted), counted);
        assert_eq!(lanes.memory(), counted + lanes.memory_in(Account::Transient));
        Account::ALL.map(|account| lanes.memory_in(account) / VALUE.len())
    }

    #[test]
    fn a_slot_counts_only_while_the_node_serves_replicates_or_stages_it() {
        let lanes = Lanes::new(4, 1, 1);
        write(&lanes, 0, b"key");
        assert_eq!(values(&lanes), [0, 1], "loaded, and not assigned yet");
        for counted in [
            Access::Mine,
            Access::Migrating,
            Access::Importing,
            Access::Paused,
            Access::Following,
            Access::Replica,
            Access::Staged,
        ] {
            for transient in [Access::Elsewhere, Access::Unassigned] {
                lanes.set_access(|_| counted);
                assert_eq!(values(&lanes), [1, 0], "{counted:?}");
                lanes.set_access(|_| transient);
                assert_eq!(values(&lanes), [0, 1], "{transient:?}");
            }
        }
    }

    #[test]
    fn flushes_and_releases_take_each_slot_out_of_its_own_account() {
        let (lanes, foreign) = (Lanes::new(1, 2, 1), Slot::of_key(b"foreign"));
        lanes.set_access(|slot| if slot == foreign { Access::Elsewhere } else { Access::Mine });
        for (db, key) in [(0, &b"own"[..]), (1, b"own"), (0, b"foreign"), (1, b"foreign")] {
            write(&lanes, db, key);
        }
        assert_eq!(values(&lanes), [2, 2]);
        lanes.apply_node_wide(NodeWide::FlushDb(1));
        assert_eq!(values(&lanes), [1, 1]);
        lanes.lock(0).empty(foreign);
        assert_eq!(values(&lanes), [1, 0]);
        write(&lanes, 0, b"foreign");
        lanes.apply_node_wide(NodeWide::FlushAll);
        assert_eq!((values(&lanes), lanes.memory()), ([0, 0], 0));
    }

    #[test]
    fn shadow_counts_as_data_only_after_its_swap() {
        let (lanes, staged) = (Lanes::new(4, 1, 1), Slot::of_key(b"staged"));
        lanes.set_access(|slot| if slot == staged { Access::Staged } else { Access::Replica });
        write(&lanes, 0, b"old");
        let mut shadow = Shadow::of(&lanes);
        for key in [&b"first"[..], b"second", b"staged"] {
            shadow.lane(Slot::of_key(key)).apply(&set(0, key));
        }
        assert_eq!(values(&lanes), [1, 3]);
        shadow.swap_into(&lanes, || ());
        assert_eq!(values(&lanes), [3, 0]);
    }
}
