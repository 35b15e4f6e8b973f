//! Begins a meta leader's timeline (rule `same-lineage`). The history has no event for that, because nothing
//! changes for clients or operators.

use super::State;
use super::change::Change;
use super::outcome::Done;
use capstan_proto::topology::Row;

/// Returns the change that begins a timeline with the entry at `index`, unless the entry continues the current one.
pub(super) fn begin(state: &State, seed: u64, index: u64) -> Option<Change> {
    let lineage = state.topology.lineage.after_entry(seed, state.timeline_entry, index, state.version())?;
    Some(Change { rows: vec![Row::Lineage(lineage.into())], ..Change::nothing(Done::Updated) })
}
