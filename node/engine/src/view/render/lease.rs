//! The source of a primary's lease and its witnesses, for INFO and the metrics.

use crate::log::replica_lag::ReplicaLag;
use crate::view::View;
use crate::view::lease::LeaseSource;
use crate::view::serving::Serving;
use capstan_proto::env::BootInstant;
use std::time::Duration;

/// What a node in a cluster reports about its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeaseFacts {
    /// `None` if the node has no valid lease, as on a replica.
    pub source: Option<LeaseSource>,
    /// How long the node has been serving without a grant, or zero if it is not.
    pub on_promises: Duration,
    /// The number of committed witnesses of the node's shard. `None` if the list is absent.
    pub witnesses: Option<usize>,
    /// Whether the cluster state records that the replicas of the node's shard lag.
    pub replicas_lag: bool,
}

impl LeaseFacts {
    #[must_use]
    pub fn collect(serving: &Serving, lag: &ReplicaLag, view: &View, now: BootInstant) -> Self {
        let witnesses = view.shard().and_then(|shard| shard.witness_set.witnesses.as_ref()).map(Vec::len);
        let primary = view.shard().and_then(|shard| view.topology().nodes.get(&shard.primary));
        let replicas_lag =
            lag.has_record_of_lag() || primary.is_some_and(|row| row.holding.lag_counter.is_lagging());
        Self {
            source: serving.source(now),
            on_promises: serving.on_promises_for(now),
            witnesses,
            replicas_lag,
        }
    }

    /// Returns the number of witnesses, or -1 if the list is absent.
    #[must_use]
    pub fn witness_count(&self) -> i32 {
        self.witnesses.map_or(-1, |count| count as i32)
    }

    /// Returns the fields of INFO's `cluster` section.
    #[must_use]
    pub fn info_fields(&self) -> [(&'static str, String); 4] {
        let source = match self.source {
            Some(LeaseSource::Grant) => "grant",
            Some(LeaseSource::Promises) => "promises",
            None => "none",
        };
        [
            ("capstan_lease_source", source.to_owned()),
            ("capstan_on_promises_ms", self.on_promises.as_millis().to_string()),
            ("capstan_witnesses", self.witness_count().to_string()),
            ("capstan_replicas_lag", u8::from(self.replicas_lag).to_string()),
        ]
    }
}
