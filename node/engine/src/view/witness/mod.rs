//! A node as the witness of other primaries: when it promises, and what it reports to the meta leader
//! (docs/internals/leases.md). `choice.rs` is the other side: whom a primary chooses.
//!
//! A witness decides nothing. It promises while its copy of the cluster state shows the asking process as an
//! unfenced primary, whether or not that copy lists the witness. It reports that it has stopped only when its
//! copy is fenced and its last promise has expired (rule `report-after-promise`).
//!
//! This module reads no clock and sends nothing. `control/witness/` does that.

mod choice;
#[cfg(test)]
mod choice_tests;
#[cfg(test)]
mod tests;

pub use choice::{Wanted, WitnessChoice};

use super::lease::{PROMISE, PrimaryRole};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{GroupId, ShardEpoch, ShardId, Version};
use capstan_proto::in_sync::Member;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::timing::{PROMISE_INTERVAL_MS, counted_by_leader};
use capstan_proto::topology::{ShardRow, Topology};
use capstan_proto::witness::{FenceStage, WitnessReport};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which a primary asks for promises, and at which a witness records that it is running.
pub const PROMISE_INTERVAL: Duration = Duration::from_millis(PROMISE_INTERVAL_MS);
/// A longer time between two calls of [`WitnessState::note_running`] means that the process was suspended.
const SUSPENDED_AFTER: Duration = PROMISE_INTERVAL.saturating_mul(2);

/// A primary's request for a promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PromiseRequest {
    /// The meta group of the primary.
    pub group: GroupId,
    pub primary_role: PrimaryRole,
    pub primary: Member,
    /// The incarnation that is asked. No other one promises.
    pub witness: Member,
}

/// A shard whose witness set lists this incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Listing {
    epoch: ShardEpoch,
    revision: u64,
    is_fenced: bool,
    /// The time from which the primary's silence counts: its last request, or when this node first saw itself
    /// listed, moved forward by the time for which this process was suspended.
    heard: BootInstant,
}

/// The state of one incarnation of a node as a witness.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WitnessState {
    me: Member,
    rules: Rules,
    /// The version of the cluster state that `listed` reflects. No promise is given from an older one.
    version: Version,
    listed: BTreeMap<ShardId, Listing>,
    /// The end of the last promise for each shard. Only shards of the cluster state get an entry, and expired
    /// entries are removed.
    promised: BTreeMap<ShardId, BootInstant>,
    last_running: Option<BootInstant>,
}

impl WitnessState {
    /// Creates the state of an incarnation that has promised nothing.
    #[must_use]
    pub const fn new(me: Member, rules: Rules) -> Self {
        let version = Version { generation: 0, index: 0 };
        Self { me, rules, version, listed: BTreeMap::new(), promised: BTreeMap::new(), last_running: None }
    }

    /// Records a new copy of the cluster state, unless it is older than the last one. `before` is the copy of
    /// the previous call, or an empty one. Only the shards that were written since then are read.
    pub fn follow(&mut self, copy: &Topology, before: &Topology, now: BootInstant) {
        if copy.version < self.version {
            return;
        }
        self.version = copy.version;
        self.listed.retain(|shard, _| copy.shards.contains_key(shard));
        copy.shards.written_since(&before.shards).for_each(|shard| self.follow_shard(shard, now));
    }

    fn follow_shard(&mut self, shard: &ShardRow, now: BootInstant) {
        let set = &shard.witness_set;
        let known = self.listed.remove(&shard.id).filter(|listing| listing.epoch == shard.epoch);
        if set.lists(self.me.node, self.me.incarnation) {
            let (heard, is_fenced) = (known.map_or(now, |known| known.heard), set.stage != FenceStage::Open);
            self.listed
                .insert(shard.id, Listing { epoch: shard.epoch, revision: set.revision, is_fenced, heard });
        }
    }

    /// Handles a request that was received before `now`, and returns whether the answer is a promise. `copy`
    /// is the newest cluster state that this node has received.
    pub fn answer(&mut self, request: &PromiseRequest, copy: &Topology, now: BootInstant) -> bool {
        let PromiseRequest { group, primary_role, primary, witness } = *request;
        if witness != self.me
            || copy.version < self.version
            || copy.group != Some(group)
            || PrimaryRole::of(copy, primary.node, primary.incarnation) != Some(primary_role)
        {
            return false;
        }
        if let Some(listing) = self.listed.get_mut(&primary_role.shard) {
            listing.heard = now;
        }
        let is_open =
            copy.shards.get(&primary_role.shard).is_some_and(|it| it.witness_set.stage == FenceStage::Open);
        if is_open {
            self.promised.retain(|_, until| now < *until);
            self.promised.insert(primary_role.shard, now.after(counted_by_leader(PROMISE)));
        }
        is_open
    }

    /// Records that this process is running. Call this at least once per [`PROMISE_INTERVAL`], and before
    /// [`Self::reports`]. The time of a suspension does not count as a primary's silence, because its
    /// requests may be waiting unread.
    pub fn note_running(&mut self, now: BootInstant) {
        let since_last = self.last_running.replace(now).map_or(Duration::ZERO, |last| now.since(last));
        if since_last > SUSPENDED_AFTER {
            self.listed
                .values_mut()
                .for_each(|listing| listing.heard = listing.heard.after(since_last).min(now));
        }
    }

    /// Returns one report for each shard that lists this incarnation.
    pub fn reports(&self, now: BootInstant) -> impl Iterator<Item = WitnessReport> {
        self.listed.iter().map(move |(&shard, listing)| WitnessReport {
            shard,
            epoch: listing.epoch,
            revision: listing.revision,
            silent: now >= listing.heard.after(PROMISE),
            stopped: self.stops_at(shard, listing).is_some_and(|at| now >= at),
        })
    }

    /// Returns the first time after `now` at which a report changes, unless a request or a new cluster state
    /// arrives first.
    #[must_use]
    pub fn next_change(&self, now: BootInstant) -> Option<BootInstant> {
        let times = |(shard, listing): (&ShardId, &Listing)| {
            [Some(listing.heard.after(PROMISE)), self.stops_at(*shard, listing)]
        };
        self.listed.iter().flat_map(times).flatten().filter(|at| *at > now).min()
    }

    /// Returns from when this witness counts as stopped for `shard`, or `None` if the shard is not fenced.
    fn stops_at(&self, shard: ShardId, listing: &Listing) -> Option<BootInstant> {
        let last_promise = self.promised.get(&shard).filter(|_| self.rules.on(Rule::ReportAfterPromise));
        listing.is_fenced.then(|| last_promise.copied().unwrap_or_default())
    }
}
