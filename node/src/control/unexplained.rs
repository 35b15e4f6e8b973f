//! Handles keys in other shards' slots that no migration or open slot explains: they are kept, counted and
//! reported (rule `free-on-release`).
//!
//! Such keys come from a Redis file, from a former standalone server, or from DELSLOTS. When a node becomes a
//! primary, the slots that hold such keys are opened as importing, because `redis-cli --cluster fix` checks
//! only open slots. So is a slot that its owner is migrating to this shard, if a key has arrived just as an operator
//! closed the slot here. The owner waits only for the keys of shards that have a mark.

use super::admin::MetaRequest;
use super::incarnation::IncarnationContext;
use crate::control::Control;
use capstan_node_engine::engine::lane_lock::with_lane;
use capstan_node_engine::migration::release::{self, is_explained};
use capstan_node_engine::view::lease::PrimaryRole;
use capstan_node_store::Lane;
use capstan_proto::ids::{ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{self, asked::Ask};
use capstan_proto::slot::{Slot, SlotRange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The minimum interval between two counts of unexplained keys, however fast the cluster state changes.
const COUNT_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// How often unexplained keys are counted again while there are some, even without a change of the cluster
/// state, because they may expire or be flushed.
const RECOUNT_WITH_KEYS: Duration = Duration::from_secs(1);
/// How often to count the keys in other shards' slots that no migration or open slot explains, if the last
/// count found none and the cluster state has not changed.
const RECOUNT_WITHOUT_KEYS: Duration = Duration::from_secs(10);
/// Maximum number of slot ranges with unexplained keys that a heartbeat lists.
const SLOT_RANGES_MAX: usize = 64;

/// How many keys each slot holds.
type Counts = BTreeMap<Slot, u64>;

/// Counts the unexplained keys periodically and after changes of the cluster state, while this node is a
/// primary. Never returns.
pub(crate) async fn run(incarnation: Arc<IncarnationContext>) {
    let mut in_force = incarnation.in_force.subscribe();
    let mut counter =
        Counter { incarnation: &incarnation, last: None, found: Counts::new(), to_open: BTreeSet::new() };
    loop {
        let version = *in_force.borrow_and_update();
        let again = counter.check(version).await;
        tokio::time::sleep(COUNT_INTERVAL_MIN).await;
        // `changed` cannot fail, because `incarnation` owns the sender. An error is the timeout.
        if tokio::time::timeout(again, in_force.changed()).await.is_err() {
            counter.last = counter.last.map(|(primary_role, _)| (primary_role, None));
        }
    }
}

struct Counter<'a> {
    incarnation: &'a IncarnationContext,
    /// The shard and epoch in which the keys were last counted, and the last version that had changed the
    /// view by then. The version is `None` when a recount is due.
    last: Option<(PrimaryRole, Option<Version>)>,
    /// The keys per slot that the last count found, including those in slots without an owner.
    found: Counts,
    /// The slots that held unexplained keys when this node became the primary, and that are not open yet.
    to_open: BTreeSet<Slot>,
}

impl Counter<'_> {
    /// Updates the report of unexplained keys for `version`. Returns the longest time to wait before the next
    /// check.
    async fn check(&mut self, version: Version) -> Duration {
        let (incarnation, core) = (self.incarnation, &self.incarnation.core);
        let Some(primary_role) = incarnation.duty.borrow().primary_role() else {
            self.last = None;
            return RECOUNT_WITHOUT_KEYS;
        };
        let ended = incarnation.unrecorded.lock().ended(&core.engine.topology(), primary_role.shard);
        // Freeing keys locks lanes, which the control path's thread must never do, so it runs as a task on a
        // worker thread.
        if !ended.is_empty() {
            let freed =
                core.engine.spawn(release::free(Arc::clone(&core.engine), primary_role, ended.clone())).await;
            let Ok(Some(())) = freed else { return Duration::ZERO };
            incarnation.unrecorded.lock().freed(&core.engine.topology(), primary_role.shard, &ended);
        }
        // `last_view_change` may already name a later version that has not taken effect. This count may not
        // reflect that one, so label the count with at most `version`.
        let affected = Some(version.min(*incarnation.last_view_change.lock()));
        if self.last != Some((primary_role, affected)) {
            let Ok(found) = core.engine.spawn(count(Arc::clone(core), primary_role.shard)).await else {
                return RECOUNT_WITH_KEYS;
            };
            if self.last.is_none_or(|(before, _)| before != primary_role) {
                self.to_open = found.keys().copied().collect();
            }
            (self.last, self.found) = (Some((primary_role, affected)), found);
        }
        self.to_open.retain(|slot| self.found.contains_key(slot));
        let topology = core.engine.topology_snapshot();
        let mut elsewhere = self.found.clone();
        elsewhere.retain(|slot, _| topology.owner(*slot).is_some());
        core.engine.report.set_unexplained(primary_role, report(version, &elsewhere));
        self.to_open
            .extend(elsewhere.keys().filter(|slot| topology.is_migrating_to(**slot, primary_role.shard)));
        let can_open = |slot: &Slot| elsewhere.contains_key(slot) && topology.migration_of(*slot).is_none();
        let slots: BTreeSet<Slot> = self.to_open.iter().copied().filter(can_open).collect();
        if !slots.is_empty() && topology.level >= Level::UNEXPLAINED_KEYS && open(incarnation, &slots).await {
            self.to_open = &self.to_open - &slots;
        }
        if self.found.is_empty() { RECOUNT_WITHOUT_KEYS } else { RECOUNT_WITH_KEYS }
    }
}

async fn count(core: Arc<Control>, shard: ShardId) -> Counts {
    let mut found = Counts::new();
    let lanes = &core.engine.lanes;
    let has_keys =
        |lane: &usize| (0..=u8::MAX).take(lanes.databases()).any(|db| lanes.keys_of(*lane, db) > 0);
    for lane in (0..lanes.count()).filter(has_keys) {
        let look = |lane: &mut Lane| {
            let topology = core.engine.topology();
            let filled = lane.slots().filter(|(_, table)| !table.is_empty() && !table.access().is_served());
            let unexplained = filled.filter(|(slot, table)| {
                !is_explained(&topology, shard, *slot) && !release::is_due(&core.engine, shard, *slot, table)
            });
            found.extend(unexplained.map(|(slot, table)| (slot, table.len() as u64)));
        };
        with_lane(lanes, lane, look).await;
    }
    found
}

/// Builds the heartbeat's report of unexplained keys. If there are more than `SLOT_RANGES_MAX` slot ranges,
/// the excess is merged into the last one.
fn report(version: Version, found: &Counts) -> v1::Unexplained {
    let mut runs = SlotRange::of(&found.keys().copied().collect());
    let rest = runs.split_off(runs.len().min(SLOT_RANGES_MAX - 1));
    runs.extend(
        rest.first().zip(rest.last()).map(|(from, to)| SlotRange { first: from.first, last: to.last }),
    );
    v1::Unexplained {
        version: Some((&version).into()),
        keys: found.values().sum(),
        slots: found.len() as u32,
        within: runs.iter().map(Into::into).collect(),
    }
}

/// Asks the meta group to open `slots` as importing on this node. Returns whether that succeeded.
async fn open(incarnation: &IncarnationContext, slots: &BTreeSet<Slot>) -> bool {
    let Some(admin) = incarnation.core.admin.get() else { return false };
    let ask = Ask::Keep(v1::SlotRuns { runs: SlotRange::of(slots).iter().map(Into::into).collect() });
    let opened = admin.change(MetaRequest::Ask { node: incarnation.node, ask }).await;
    match &opened {
        Ok(_) => tracing::warn!(
            slots = slots.len(),
            "keys of other shards are kept here: `redis-cli --cluster fix` or `capstan repair` moves them to their owners"
        ),
        Err(why) => {
            tracing::warn!(%why, "keys of other shards are kept here, and their slots are not open yet")
        }
    }
    opened.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_of_many_slots_is_bounded_and_covers_them_all() {
        let found: Counts = Slot::all().step_by(2).map(|slot| (slot, 3)).collect();
        let told = report(Version::default(), &found);
        assert_eq!((told.keys, told.slots, told.within.len()), (3 * 8192, 8192, SLOT_RANGES_MAX));
        let is_covered = |slot: u32| told.within.iter().any(|run| (run.first..=run.last).contains(&slot));
        assert!(found.keys().all(|slot| is_covered(slot.number().into())) && !is_covered(1));
    }
}
