//! Feature level checks, which keep values that an older release cannot read out of a cluster whose level is
//! too low for them.

use super::invoke::call::Within;
use super::{DataCtx, Outcome};
use crate::core::NodeCore;
use capstan_node_engine::CAPSTAN_VERSION;
use capstan_node_engine::persistence::import::ImportError;
use capstan_node_engine::persistence::import::sources::Source;
use capstan_node_resp::Error;
use capstan_node_store::{Data, rebuild};
use capstan_proto::env::UnixMs;
use capstan_proto::level::Level;
use capstan_proto::topology::Topology;
use std::time::Duration;

const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A new cluster raises its feature level within this time, so a shorter wait for it is not logged.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

impl DataCtx<'_, '_> {
    /// See [`is_import`].
    pub(crate) fn is_import(&self) -> bool {
        is_import(self.data)
    }

    /// See [`require`].
    #[inline]
    pub(crate) fn require_level(&self, needed: Level, what: &str) -> Outcome {
        require(self.core, self.data, self.within, needed, what)
    }
}

/// Returns whether the command is being replayed from an imported append-only file. An import is recognized by
/// its clock, which it sets to 0.
pub(crate) fn is_import(data: &Data<'_>) -> bool {
    data.now() == UnixMs(0)
}

/// Fails if the cluster's feature level is below `needed`. `what` names the feature in the error. An import is
/// exempt here, and is checked afterwards by [`check_imported`].
#[inline]
pub(crate) fn require(
    core: &NodeCore,
    data: &Data<'_>,
    within: Within,
    needed: Level,
    what: &str,
) -> Outcome {
    let level = core.lanes().open_batch().level();
    if level >= needed || is_import(data) {
        return Ok(());
    }
    Err(level_too_low(core, within, level, needed, what))
}

/// Builds the error for [`require`]. A new cluster raises its feature level within seconds, so there the code
/// is TRYAGAIN, which cluster clients retry. The code is ERR if an upgrade is unfinished, and in a script or a
/// transaction, which may already have written and must not be retried.
#[cold]
pub(super) fn level_too_low(
    core: &NodeCore,
    within: Within,
    level: Level,
    needed: Level,
    what: &str,
) -> Error {
    let fact = format!("{what} need feature level {needed}, but the cluster is at level {level}");
    if !is_new_cluster(&core.engine.topology(), level) {
        return Error::err(format!("{fact}: finish its upgrade first"));
    }
    let code = if within == Within::Connection { "TRYAGAIN" } else { "ERR" };
    Error::Custom(format!("{code} {fact}: a new cluster raises it within seconds").into())
}

/// Returns whether a cluster at `level` has yet to raise its level for the first time, and needs no upgrade.
fn is_new_cluster(topology: &Topology, level: Level) -> bool {
    level == Level::FIRST && topology.nodes.values().all(|row| row.software == CAPSTAN_VERSION)
}

/// Checks the keys that were imported from a file against the cluster's feature level. Blocking.
///
/// The node knows that level from its cache, so it may be too low: on the first start, in a new cluster, or
/// if its dump is newer than the cache. In those cases the node waits for the level instead of failing. A node
/// without a shard need not wait for levels up to 6, because below level 6 its keys cannot join the cluster.
pub(crate) fn check_imported(core: &NodeCore, source: &Source) -> Result<(), ImportError> {
    if !core.config().in_cluster() {
        // A standalone node has every feature, and no meta group to wait for.
        return Ok(());
    }
    let topology = core.engine.topology();
    let Some((needed, key)) = most_demanding_key(core, topology.level) else { return Ok(()) };
    let why = |level: Level| {
        format!(
            "'{key}' needs feature level {needed}, but the cluster is at level {level}. Finish its upgrade first"
        )
    };
    let shard = core.engine.id().and_then(|id| topology.nodes.get(id)?.shard);
    let is_own_dump = matches!(source, Source::OurDump(_));
    let must_have_level = !is_own_dump && (shard.is_some() || topology.level >= Level::JOINING_WITH_KEYS);
    if must_have_level && !is_new_cluster(&topology, topology.level) {
        return Err(ImportError::Unknown(source.path().to_owned(), why(topology.level)));
    }
    if !must_have_level && needed <= Level::JOINING_WITH_KEYS {
        return Ok(());
    }
    await_level(core, needed, |level| match level {
        Some(level) => tracing::warn!("waiting to serve {}: {}", source.path().display(), why(level)),
        None => tracing::warn!("waiting to serve {} until the meta group answers", source.path().display()),
    })
}

/// Returns the highest feature level that a key needs, and such a key, if that level is above `level`.
fn most_demanding_key(core: &NodeCore, level: Level) -> Option<(Level, String)> {
    let (mut highest, mut key) = (level, None);
    for number in 0..core.lanes().count() {
        if highest >= Level::NEWEST {
            break;
        }
        let lane = core.lanes().lock(number);
        for entry in lane.slots().flat_map(|(_, table)| table.entries()) {
            let needed = rebuild::level(entry).max(core.lanes().layout().level(entry.db()));
            if needed > highest {
                (highest, key) = (needed, Some(entry.key().escape_ascii().to_string()));
            }
        }
    }
    key.map(|key| (highest, key))
}

/// Blocks until the meta group reports the level `needed`, or the node stops. Meanwhile it calls `report` now
/// and then with the reported level.
fn await_level(core: &NodeCore, needed: Level, report: impl Fn(Option<Level>)) -> Result<(), ImportError> {
    let mut next_report = core.now().after(FIRST_REPORT_DELAY);
    while !core.engine.stopping.is_requested() {
        let level = core.engine.group_binding.seen.get().map(|state| state.borrow().level);
        if level >= Some(needed) {
            return Ok(());
        }
        if core.now() >= next_report {
            report(level);
            next_report = core.now().after(REPORT_INTERVAL);
        }
        std::thread::park_timeout(LEVEL_POLL_INTERVAL);
    }
    Err(ImportError::Stopping)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test_harness::TestNode;
    use std::sync::Arc;
    use tokio::sync::watch;

    #[test]
    fn the_key_with_the_highest_level_is_named() {
        let mut node = TestNode::new();
        for line in ["SET text 1", "XADD stream * field 1", "JSON.SET document $ 1"] {
            node.run_line(line);
        }
        assert_eq!(most_demanding_key(&node.core, Level::FIRST), Some((Level::NINTH, "document".into())));
        assert_eq!(most_demanding_key(&node.core, Level::NINTH), None);
    }

    #[test]
    fn pinned_key_needs_the_level_of_pinned_databases() {
        let node = TestNode::at_level(Level::TENTH);
        let (lanes, change) = (node.core.lanes(), capstan_node_store::Change::set(b"v", None));
        let slot = lanes.slot_of(1, b"job");
        lanes.lock(lanes.of(slot)).apply(&capstan_node_store::Effect { slot, db: 1, key: b"job", change });
        assert_eq!(
            most_demanding_key(&node.core, Level::TENTH),
            Some((Level::PINNED_DATABASES, "job".into()))
        );
    }

    #[test]
    fn a_standalone_node_does_not_wait_for_a_level() {
        let mut node = TestNode::new();
        node.run_line("JSON.SET document $ 1");
        assert!(check_imported(&node.core, &Source::OurDump("dump.rdb".into())).is_ok());
    }

    #[test]
    fn an_import_waits_until_the_meta_group_reports_its_level() {
        let state = |level| {
            let mut topology = Topology::default();
            topology.level = level;
            Arc::new(topology)
        };
        let (node, states) = (TestNode::new(), watch::Sender::new(state(Level::EIGHTH)));
        node.core.engine.group_binding.seen.get_or_init(|| states.subscribe());
        let finish_upgrade = |reported| {
            assert_eq!(reported, Some(Level::EIGHTH));
            states.send_replace(state(Level::NINTH));
        };
        await_level(&node.core, Level::NINTH, finish_upgrade).unwrap();
        assert_eq!(states.borrow().level, Level::NINTH, "it did not wait");
    }
}
