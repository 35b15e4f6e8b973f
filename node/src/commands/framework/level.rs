//! Keeps values that an older release cannot read out of a cluster whose feature level is too low for them.

use super::invoke::call::Within;
use super::{DataCtx, Outcome};
use crate::CAPSTAN_VERSION;
use crate::core::NodeCore;
use crate::persistence::import::Refusal;
use crate::persistence::import::sources::Source;
use crate::resp::Error;
use crate::store::rebuild;
use capstan_proto::env::UnixMs;
use capstan_proto::level::Level;

impl DataCtx<'_, '_> {
    /// Whether the command is replayed from an append-only file. The keyspace's time stands at 0 then.
    pub(crate) fn is_import(&self) -> bool {
        self.data.now() == UnixMs(0)
    }

    /// Refuses to create `what` below a feature level. An import is judged afterwards, by [`check_imported`].
    #[inline]
    pub(crate) fn require_level(&self, needed: Level, what: &str) -> Outcome {
        let level = self.core.lanes().tagging().level();
        if level >= needed || self.is_import() {
            return Ok(());
        }
        Err(self.level_too_low(level, needed, what))
    }

    /// Cluster clients retry TRYAGAIN. A script or a transaction may have written already, and must not be retried.
    #[cold]
    fn level_too_low(&self, level: Level, needed: Level, what: &str) -> Error {
        let fact = format!("{what} need feature level {needed}, but the cluster is at level {level}");
        let topology = self.core.engine.topology();
        let is_new =
            level == Level::FIRST && topology.nodes.values().all(|row| row.software == CAPSTAN_VERSION);
        if !is_new {
            return Error::err(format!("{fact}: finish its upgrade first"));
        }
        let code = if self.within == Within::Connection { "TRYAGAIN" } else { "ERR" };
        Error::Custom(format!("{code} {fact}: a new cluster raises it within seconds").into())
    }
}

/// Refuses a file of another server if it has brought a value that this node's shard may not hold yet. Blocks.
///
/// A node outside any shard is not judged: its keys can join a cluster only from level 6 on.
pub(crate) fn check_imported(core: &NodeCore, source: &Source) -> Result<(), Refusal> {
    let topology = core.engine.topology();
    let shard = core.engine.id().and_then(|id| topology.nodes.get(id)?.shard);
    if shard.is_none() || topology.level >= Level::NEWEST || matches!(source, Source::OurDump(_)) {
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
            return Err(Refusal::Unknown(source.path().to_owned(), why));
        }
    }
    Ok(())
}
