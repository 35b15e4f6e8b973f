//! Lets a standby take data and definitions only from a cluster state of the source that continues the one in its
//! pairing (rule `same-history`).
//!
//! The state is recorded before anything that depends on it, so the record also covers what a replica, a WAL or a
//! migration within the standby carries. The meta group compares the states again, and stops the standby at a fork.

use super::coordinator::propose;
use crate::control::Control;
use crate::control::admin::AdminError;
use capstan_proto::level::Level;
use capstan_proto::lineage::{Ancestry, Descent};
use capstan_proto::pairing::PairRole;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::topology::Topology;
use std::time::Duration;

/// How often a node checks whether its cluster state has the record yet.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// After this time a proposal is repeated, because an operator may have changed the pairing since its commit.
const REPEAT_DELAY: Duration = Duration::from_secs(1);

/// Why the standby takes nothing from a node of the source.
#[derive(Debug, thiserror::Error)]
pub(super) enum LineageError {
    #[error("the source was rolled back, and may have lost data that this standby still has")]
    RolledBack,
    #[error(
        "the source is back below feature level 11, and may have lost data that this standby still has: upgrade the \
         source again, or keep this data with `capstan standby promote --force`"
    )]
    BelowLevel,
    #[error("this standby's meta group cannot record the source's cluster state: {0}")]
    Unrecorded(#[from] AdminError),
}

/// Fails if the standby with `topology` has found that its source was rolled back.
pub(super) fn check_not_stopped(topology: &Topology) -> Result<(), LineageError> {
    let is_stopped = topology.pairing.as_ref().is_some_and(|own| own.source.is_rolled_back);
    if is_stopped { Err(LineageError::RolledBack) } else { Ok(()) }
}

/// Returns how the source's state `theirs` relates to the one that the standby with `topology` has recorded. If
/// either cluster cannot keep such a record, nothing is left to record, and the state counts as included.
pub(super) fn ancestry(topology: &Topology, theirs: Option<&Descent>) -> Result<Ancestry, LineageError> {
    check_not_stopped(topology)?;
    let own = topology.pairing.as_deref().filter(|own| own.role == PairRole::Standby);
    match (own.filter(|_| topology.level >= Level::STANDBY_SAFEGUARDS).map(|own| &own.source), theirs) {
        (Some(seen), Some(theirs)) => Ok(seen.ancestry_of(theirs)),
        (Some(seen), None) if seen.descent.is_some() => Err(LineageError::BelowLevel),
        (Some(_), None) | (None, _) => Ok(Ancestry::Included),
    }
}

/// Returns once the recorded state includes `theirs`. Fails if the source was rolled back.
pub(super) async fn record(core: &Control, theirs: Option<&Descent>) -> Result<(), LineageError> {
    let mut propose_at = core.engine.now();
    loop {
        let topology = core.engine.topology_snapshot();
        let ancestry = ancestry(&topology, theirs)?;
        let Some(theirs) = theirs.filter(|_| ancestry != Ancestry::Included) else { return Ok(()) };
        if core.engine.now() < propose_at {
            tokio::time::sleep(POLL_INTERVAL).await;
        } else {
            propose(core, topology.pairing.as_deref(), Change::SeeSource(theirs.into())).await?;
            propose_at = core.engine.now().after(REPEAT_DELAY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::coordinator::tests::{descent, pairing};
    use super::*;
    use capstan_node_engine::view::samples::paired;

    #[test]
    fn source_without_a_descent_is_followed_only_until_one_is_recorded() {
        let judged = |seen, level, theirs: Option<Descent>| {
            let mut own = pairing(PairRole::Standby, 1);
            own.source.descent = seen;
            let mut topology = paired(own);
            topology.level = level;
            ancestry(&topology, theirs.as_ref()).ok()
        };
        assert_eq!(judged(None, Level::ELEVENTH, None), Some(Ancestry::Included));
        assert_eq!(judged(None, Level::TENTH, Some(descent(1, 5))), Some(Ancestry::Included));
        assert_eq!(judged(None, Level::ELEVENTH, Some(descent(1, 5))), Some(Ancestry::Later));
        assert_eq!(judged(Some(descent(1, 5)), Level::ELEVENTH, None), None);
    }
}
