//! Records the state of this node's links, in both directions, and answers `StandbyQuestion`.

use crate::control::Control;
use capstan_node_engine::standby::{Bookmark, Follower};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::ids::ShardId;
use capstan_proto::pairing::{PairRole, write_slots};
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// The most links that a primary of the source serves. Each buffers a few megabytes.
pub(crate) const SERVED_LINKS_MAX: usize = 256;
/// The most links that a primary of the standby opens.
pub(super) const OPENED_LINKS_MAX: usize = 1024;

/// The state of one link.
#[derive(Debug, Default)]
pub(crate) struct LinkRecord {
    /// The status without `lag_ms`, which is derived from `as_of_ms`.
    pub(crate) status: v1::LinkStatus,
    /// The standby has every write from before this time on this node's clock. So the lag of a silent link grows.
    pub(crate) as_of_ms: Option<u64>,
    /// On a source, the slots that the standby's end of the link owns.
    pub(crate) wanted: SlotSet,
    /// On a source, the slots whose changes the link relays.
    pub(crate) followed: SlotSet,
}

/// A link's record. [`LinkRecords::statuses`] lists the link for as long as its task holds a clone.
pub(crate) type SharedRecord = Arc<Mutex<LinkRecord>>;

impl LinkRecord {
    pub(super) fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        self.as_of_ms.map(|as_of_ms| now_ms.saturating_sub(as_of_ms))
    }
}

/// The records of all links of a node.
#[derive(Debug, Default)]
pub(crate) struct LinkRecords {
    /// The links to the source's shards. A record outlives its link, so that the counters continue.
    opened: Mutex<BTreeMap<ShardId, SharedRecord>>,
    served: Mutex<Vec<Weak<Mutex<LinkRecord>>>>,
}

impl LinkRecords {
    /// Returns the record of the link to the source's shard `source`.
    pub(super) fn opened_to(&self, source: ShardId) -> SharedRecord {
        let mut opened = self.opened.lock();
        if opened.len() >= OPENED_LINKS_MAX {
            opened.retain(|_, record| Arc::strong_count(record) > 1);
        }
        Arc::clone(opened.entry(source).or_default())
    }

    /// Adds a link that this node serves. Returns `None` if it serves [`SERVED_LINKS_MAX`] already.
    pub(crate) fn add_served(&self, status: v1::LinkStatus) -> Option<SharedRecord> {
        let mut served = self.served.lock();
        served.retain(|record| record.strong_count() > 0);
        if served.len() >= SERVED_LINKS_MAX {
            return None;
        }
        let record = Arc::new(Mutex::new(LinkRecord { status, ..Default::default() }));
        served.push(Arc::downgrade(&record));
        Some(record)
    }

    /// Returns the state of each link, in either direction.
    fn statuses(&self, now_ms: u64) -> Vec<v1::LinkStatus> {
        let mut records = Vec::from_iter(self.served.lock().iter().filter_map(Weak::upgrade));
        records.extend(self.opened.lock().values().filter(|record| Arc::strong_count(record) > 1).cloned());
        let status = |record: &SharedRecord| {
            let record = record.lock();
            v1::LinkStatus { lag_ms: record.lag_ms(now_ms), ..record.status.clone() }
        };
        let mut statuses = Vec::from_iter(records.iter().map(status));
        statuses.sort_by_key(|status| status.source_shard);
        statuses
    }

    /// Returns whether each of `slots` is in the `part` of some served link that is up.
    fn cover(&self, slots: &SlotSet, part: fn(&LinkRecord) -> &SlotSet) -> bool {
        let mut uncovered = slots.clone();
        for record in Vec::from_iter(self.served.lock().iter().filter_map(Weak::upgrade)) {
            let record = record.lock();
            if record.status.is_up {
                uncovered.remove_all(part(&record));
            }
        }
        uncovered.is_empty()
    }
}

/// Returns the slots for which this node should serve links: those of its shard, if it is a primary of a source.
fn slots_to_serve(core: &Control) -> SlotSet {
    let view = core.engine.view();
    let shard =
        view.shard().filter(|shard| view.leads(shard) && view.pair_role().is_some_and(PairRole::is_source));
    shard.map(|shard| view.topology().slot_set_of(shard.id)).unwrap_or_default()
}

/// Returns the state of each of this node's links. A source knows no lag while some of its slots are not followed.
pub(crate) fn links(core: &Control) -> Vec<v1::LinkStatus> {
    let mut statuses = core.standby.links.statuses(core.engine.wall_time().0);
    if !core.standby.links.cover(&slots_to_serve(core), |record| &record.followed) {
        statuses.iter_mut().for_each(|status| status.lag_ms = None);
    }
    statuses
}

/// Answers `StandbyQuestion`. It locks lanes, so it must run on a worker thread.
pub(crate) async fn answer(core: &Control) -> v1::StandbyAnswer {
    let mut slots = Vec::new();
    // This follower only reads the bookmarks, which needs no link and no source.
    if let Some(follower) = Follower::new(&core.services.standby) {
        let coverage = follower.coverage().await;
        slots = slots_as_of(coverage.groups(), &coverage.uncovered);
    }
    let (engine, now_ms) = (&core.engine, core.engine.wall_time().0);
    let mut troubles = Vec::from_iter(core.standby.troubles.lock().values().cloned());
    troubles.extend(core.services.standby.why_blocked().filter(|_| !slots.is_empty()));
    v1::StandbyAnswer {
        now_ms,
        keys: engine.lanes.by_database().iter().map(|database| database.keys).sum(),
        maxmemory: engine.memory.limit().unwrap_or(0) as u64,
        compresses_values: engine.lanes.compression().is_on(),
        slots,
        links: links(core),
        lacks_link: !core.standby.links.cover(&slots_to_serve(core), |record| &record.wanted),
        trouble: troubles.join("; "),
        peer_pairing: core.standby.peer().and_then(|peer| peer.pairing.clone()),
        check: Some(super::node_check::of_this_node(core)),
        peer_has_unfinished_restore: core.standby.peer().is_some_and(|peer| peer.has_unfinished_restore),
    }
}

fn slots_as_of<'a>(
    groups: impl Iterator<Item = &'a (Bookmark, SlotSet)>,
    uncovered: &SlotSet,
) -> Vec<v1::SlotsAsOf> {
    let describe = |bookmark: &Bookmark, slots: &SlotSet| v1::SlotsAsOf {
        slots: write_slots(&slots.ranges()),
        as_of_ms: bookmark.as_of_ms,
        is_followed: bookmark.source.is_some(),
    };
    let mut all = Vec::from_iter(groups.map(|(bookmark, slots)| describe(bookmark, slots)));
    all.extend((!uncovered.is_empty()).then(|| describe(&Bookmark::default(), uncovered)));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::Position;

    #[test]
    fn served_links_are_limited_and_end_with_their_task() {
        let records = LinkRecords::default();
        let mut links = Vec::from_iter(std::iter::from_fn(|| records.add_served(Default::default())));
        assert_eq!((links.len(), records.statuses(0).len()), (SERVED_LINKS_MAX, SERVED_LINKS_MAX));
        links.clear();
        assert!(records.statuses(0).is_empty() && records.add_served(Default::default()).is_some());
    }

    #[test]
    fn counters_outlive_a_link_and_its_lag_grows_in_silence() {
        let (records, source) = (LinkRecords::default(), ShardId([1; 20]));
        let status = v1::LinkStatus { bytes: 9, ..Default::default() };
        *records.opened_to(source).lock() = LinkRecord { status, as_of_ms: Some(100), ..Default::default() };
        assert!(records.statuses(0).is_empty());
        let _link = records.opened_to(source);
        let shown = [50, 130, 900].map(|now_ms| records.statuses(now_ms).remove(0));
        assert_eq!(shown.map(|it| (it.bytes, it.lag_ms)), [(9, Some(0)), (9, Some(30)), (9, Some(800))]);
    }

    #[test]
    fn slots_without_a_bookmark_have_no_time() {
        let source = Some((ShardId([1; 20]), Position::default()));
        let groups = [source, None]
            .map(|source| (Bookmark { source, as_of_ms: 5, ..Bookmark::default() }, SlotSet::all()));
        let shown = |uncovered: SlotSet| {
            let all = slots_as_of(groups.iter(), &uncovered);
            Vec::from_iter(all.iter().map(|group| (group.as_of_ms, group.is_followed)))
        };
        assert_eq!(shown(SlotSet::default()), [(5, true), (5, false)]);
        assert_eq!(shown(SlotSet::all()), [(5, true), (5, false), (0, false)]);
    }
}
