//! Everything that the clients of the increment workload record: the outcomes by kind, by key and over time.
//! Pure.

use super::shards::Shard;
use super::timeline::Timeline;
use capstan_jepsen::counter::Account;
use capstan_proto::env::BootInstant;
use serde::Serialize;

/// The number of commands with each outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Counts {
    pub(crate) acknowledged: u64,
    /// Commands that were sent but got no reply.
    pub(crate) unknown: u64,
    /// Commands refused with CLUSTERDOWN, TRYAGAIN or a similar error.
    pub(crate) refused: u64,
    /// Commands answered with MOVED.
    pub(crate) redirected: u64,
    /// Commands that were not sent because connecting failed.
    pub(crate) not_sent: u64,
    /// Unexpected errors.
    pub(crate) other_errors: u64,
}

pub(crate) struct Ledger {
    pub(crate) begun: BootInstant,
    pub(crate) counts: Counts,
    /// The increments of each key, by the key's number.
    pub(crate) accounts: Vec<Account>,
    /// The acknowledgements of each shard.
    pub(crate) timelines: Vec<Timeline>,
    pub(crate) first_unexpected: Option<String>,
}

impl Ledger {
    pub(crate) fn new(shards: &[Shard], begun: BootInstant) -> Self {
        Self {
            begun,
            counts: Counts::default(),
            accounts: vec![Account::default(); shards.iter().map(|shard| shard.keys.len()).sum()],
            timelines: shards.iter().map(|_| Timeline::new(begun)).collect(),
            first_unexpected: None,
        }
    }

    pub(crate) fn acknowledge(&mut self, shard: usize, key: usize, node: &str, at: BootInstant) {
        self.counts.acknowledged += 1;
        self.accounts[key].acknowledged += 1;
        self.timelines[shard].note(at, node);
    }

    pub(crate) fn leave_unknown(&mut self, key: usize) {
        self.counts.unknown += 1;
        self.accounts[key].unknown += 1;
    }

    pub(crate) fn note_unexpected(&mut self, error: String) {
        self.counts.other_errors += 1;
        self.first_unexpected.get_or_insert(error);
    }
}
