//! Begins a meta leader's timeline (rule `same-lineage`). The history has no event for that, because nothing
//! changes for clients or operators.

use super::State;
use super::change::Change;
use super::outcome::Done;
use capstan_proto::lineage::TimelineId;
use capstan_proto::topology::Row;

/// Ends the current timeline at the state's version, and begins the one with the random number `seed`, unless that has
/// begun before.
pub(super) fn begin(state: &State, seed: TimelineId) -> Change {
    let (present, timeline) = (&state.topology.lineage, seed.following(state.topology.state_id()));
    let lineage =
        present.followed_by(timeline, state.version()).filter(|_| present.begun_with(seed).is_none());
    let rows = Vec::from_iter(lineage.map(|lineage| Row::Lineage(lineage.into())));
    Change { rows, ..Change::nothing(Done::Updated) }
}
