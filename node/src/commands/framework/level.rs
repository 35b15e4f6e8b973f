//! Feature level checks, which keep values that an older release cannot read out of a cluster whose level is
//! too low for them.

use super::invoke::call::Within;
use super::{DataCtx, Outcome};
use crate::CAPSTAN_VERSION;
use crate::core::NodeCore;
use crate::persistence::import::ImportError;
use crate::persistence::import::sources::Source;
use crate::resp::Error;
use crate::store::{Data, rebuild};
use capstan_proto::env::UnixMs;
use capstan_proto::level::Level;

impl DataCtx<'_, '_> {
    /// See [`is_import`].
    pub(crate) fn is_import(&self) -> bool {
        is_import(self.data)
    }

    /// See [`require`].
    #[inline]
    pub(crate) fn require_level(&self, needed: Level, what: &str) -> Outcome {
        require(self.core, self.data, self.within, (needed, what))
    }
}

/// Returns whether the command is being replayed from an imported append-only file. An import is recognized by
/// its clock, which it sets to 0.
pub(super) fn is_import(data: &Data<'_>) -> bool {
    data.now() == UnixMs(0)
}

/// Fails if the cluster's feature level is below `needed`. `what` names the feature in the error. An import is
/// exempt here, and is checked afterwards by [`check_imported`].
#[inline]
pub(super) fn require(
    core: &NodeCore,
    data: &Data<'_>,
    within: Within,
    (needed, what): (Level, &str),
) -> Outcome {
    let level = core.lanes().open_batch().level();
    if level >= needed || is_import(data) {
        return Ok(());
    }
    Err(level_too_low(core, within, level, (needed, what)))
}

/// Builds the error for [`require`]. A new cluster raises its feature level within seconds, so there the code
/// is TRYAGAIN, which cluster clients retry. The code is ERR if an upgrade is unfinished, and in a script or a
/// transaction, which may already have written and must not be retried.
#[cold]
fn level_too_low(core: &NodeCore, within: Within, level: Level, (needed, what): (Level, &str)) -> Error {
    let fact = format!("{what} need feature level {needed}, but the cluster is at level {level}");
    let topology = core.engine.topology();
    let is_new = level == Level::FIRST && topology.nodes.values().all(|row| row.software == CAPSTAN_VERSION);
    if !is_new {
        return Error::err(format!("{fact}: finish its upgrade first"));
    }
    let code = if within == Within::Connection { "TRYAGAIN" } else { "ERR" };
    Error::Custom(format!("{code} {fact}: a new cluster raises it within seconds").into())
}

/// Fails if the keys imported from another server's file include a value that needs a higher feature level
/// than the cluster has. Blocking.
///
/// Below level 6, a node that is in no shard is not checked, because its keys cannot join the cluster yet.
pub(crate) fn check_imported(core: &NodeCore, source: &Source) -> Result<(), ImportError> {
    let topology = core.engine.topology();
    let shard = core.engine.id().and_then(|id| topology.nodes.get(id)?.shard);
    let cannot_join = shard.is_none() && topology.level < Level::SIXTH;
    if cannot_join || topology.level >= Level::NEWEST || matches!(source, Source::OurDump(_)) {
        return Ok(());
    }
    for number in 0..core.lanes().count() {
        let lane = core.lanes().lock(number);
        let mut entries = lane.slots().flat_map(|(_, table)| table.entries());
        if let Some(entry) = entries.find(|entry| rebuild::level(entry) > topology.level) {
            let (key, needed, level) = (entry.key().escape_ascii(), rebuild::level(entry), topology.level);
            let why = format!(
                "'{key}' needs feature level {needed}, but the cluster is at level {level}. Finish its upgrade first"
            );
            return Err(ImportError::Unknown(source.path().to_owned(), why));
        }
    }
    Ok(())
}
