//! Begins a meta leader's timeline (rule `same-lineage`). The history has no event for that, because nothing
//! changes for clients or operators.

use super::State;
use super::change::Change;
use super::outcome::Done;
use capstan_proto::lineage::TimelineId;
use capstan_proto::topology::Row;

/// Returns the change that ends the current timeline at the state's version, and begins the one with the random number
/// `seed`. Returns `None` if that has begun before.
pub(super) fn begin(state: &State, seed: u64) -> Option<Change> {
    let (present, seed) = (&state.topology.lineage, TimelineId(seed));
    if present.begun_with(seed).is_some() {
        return None;
    }
    let lineage = present.followed_by(seed.following(state.topology.state_id()), state.version())?;
    Some(Change { rows: vec![Row::Lineage(lineage.into())], ..Change::nothing(Done::Updated) })
}
