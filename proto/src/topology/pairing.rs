//! What the pairing means for the rest of the cluster state, and its row as a message.

use super::Topology;
use crate::call_token::CallToken;
use crate::ids::ShardId;
use crate::pairing::{PairRole, Pairing};
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use crate::slot::{Slot, SlotRange};
use crate::slot_set::SlotSet;
use std::sync::Arc;

impl Topology {
    /// Returns the slots that `shard` owns.
    #[must_use]
    pub fn slot_set_of(&self, shard: ShardId) -> SlotSet {
        let runs = self.runs_of(shard);
        SlotSet::of(&Vec::from_iter(runs.iter().map(|run| SlotRange { first: run.first, last: run.last })))
    }

    /// Returns the slots that are open at `shard`, which does not own them.
    pub fn slots_imported_by(&self, shard: ShardId) -> impl Iterator<Item = Slot> {
        let open = self.open.keys().filter(move |(_, at)| *at == shard).map(|(slot, _)| *slot);
        open.filter(move |slot| self.owner(*slot) != Some(shard))
    }

    /// Returns whether a switchover is in progress, in which this cluster is the source or the standby.
    #[must_use]
    pub fn is_switching_over(&self) -> bool {
        self.pairing.as_ref().is_some_and(|it| it.role == PairRole::Demoting || it.switchover.is_some())
    }

    /// Returns whether clients may change the function libraries, search indexes and ACL users.
    #[must_use]
    pub fn owns_definitions(&self) -> bool {
        self.pairing.as_ref().is_none_or(|pairing| pairing.role == PairRole::Active)
    }
}

/// Encodes the row of the pairing. The id 0 stands for none.
pub(crate) fn write_row(pairing: Option<&Pairing>) -> v1::Pairing {
    let with_token = |it: &Pairing| v1::Pairing { call_token: CallToken::write(it.tokens.own), ..it.into() };
    pairing.map(with_token).unwrap_or_default()
}

pub(crate) fn read_row(row: &v1::Pairing) -> Result<Option<Arc<Pairing>>, BadMessage> {
    (row.id != 0).then(|| Pairing::try_from(row).map(Arc::new)).transpose()
}
