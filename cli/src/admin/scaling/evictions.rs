//! Counts the keys that the targets of an operation evict, for the operations that may evict.

use crate::admin::client::{Client, Inspector};
use crate::admin::view::View;
use crate::logging;
use crate::output::{self, counted};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::rpc::v1;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node evicts in the background, so the count waits for that for at most `POLLS_MAX` times `POLL_INTERVAL`.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLLS_MAX: u32 = 50;

/// The counters of the targets' primaries before the operation.
pub(super) struct EvictionCount {
    inspector: Option<Inspector>,
    before: BTreeMap<NodeId, u64>,
}

impl EvictionCount {
    /// Reads the counters of the primaries of `targets`.
    pub(super) async fn begin(
        client: &mut Client,
        view: &View,
        targets: impl Iterator<Item = ShardId>,
    ) -> Self {
        let primaries = targets.filter_map(|shard| Some(view.topology.shards.get(&shard)?.primary));
        let mut count = Self { inspector: None, before: primaries.map(|node| (node, 0)).collect() };
        if !count.before.is_empty() {
            count.inspector = client.inspector().await.ok();
            count.before = count.ask().await.into_iter().map(|(node, it)| (node, it.evicted_keys)).collect();
        }
        count
    }

    /// Returns how many keys those primaries have evicted since [`Self::begin`], for any reason. Unless the output is
    /// `json`, also prints that.
    pub(super) async fn report(&self, json: bool) -> u64 {
        let mut answers = self.ask().await;
        for _ in 0..POLLS_MAX {
            if !answers.iter().any(|(_, answer)| answer.is_evicting) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            answers = self.ask().await;
        }
        let counts = Vec::from_iter(
            answers.iter().filter_map(|(node, it)| it.evicted_keys.checked_sub(*self.before.get(node)?)),
        );
        let keys = counts.iter().sum();
        if keys > 0 && !json {
            output::line(format!("evicted meanwhile, to stay within maxmemory: {}", counted(keys, "key")));
        }
        if counts.len() < self.before.len() {
            logging::error(
                "a primary has restarted or does not answer, so the keys that it has evicted are not counted",
            );
        }
        keys
    }

    async fn ask(&self) -> Vec<(NodeId, v1::SettingsAnswer)> {
        let Some(inspector) = &self.inspector else { return Vec::new() };
        let question = v1::SettingsQuestion { names: vec!["maxmemory".to_owned()] };
        let answers = inspector.ask_each(self.before.keys().copied().collect(), question).await;
        answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))).collect()
    }
}
