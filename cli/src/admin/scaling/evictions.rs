//! Counts the keys that the targets of an operation evict, for the operations that may evict.

use crate::admin::client::{Client, Inspector};
use crate::admin::view::View;
use crate::output::counted;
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
    /// Reads the counters of the primaries of `targets` that have a `maxmemory`.
    pub(super) async fn begin(
        client: &mut Client,
        view: &View,
        targets: impl Iterator<Item = ShardId>,
    ) -> Self {
        let has_limit =
            |node: &NodeId| view.reports.get(node).is_some_and(|report| report.health.has_maxmemory);
        let primaries = targets.filter_map(|shard| Some(view.topology.shards.get(&shard)?.primary));
        let mut count =
            Self { inspector: None, before: primaries.filter(has_limit).map(|node| (node, 0)).collect() };
        if !count.before.is_empty() {
            count.inspector = client.inspector().await.ok();
            count.before = count.ask().await.into_iter().map(|(node, it)| (node, it.evicted_keys)).collect();
        }
        count
    }

    /// Returns how many keys those primaries have evicted since [`Self::begin`], for any reason.
    pub(super) async fn finish(self) -> u64 {
        let mut answers = self.ask().await;
        for _ in 0..POLLS_MAX {
            if !answers.iter().any(|(_, answer)| answer.is_evicting) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            answers = self.ask().await;
        }
        answers.iter().filter_map(|(node, it)| it.evicted_keys.checked_sub(*self.before.get(node)?)).sum()
    }

    async fn ask(&self) -> Vec<(NodeId, v1::SettingsAnswer)> {
        let Some(inspector) = &self.inspector else { return Vec::new() };
        let question = v1::SettingsQuestion { names: vec!["maxmemory".to_owned()] };
        let answers = inspector.ask_each(self.before.keys().copied().collect(), question).await;
        answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))).collect()
    }
}

/// Returns the line that reports `keys` evicted keys, unless that is 0.
pub(super) fn line(keys: u64) -> Option<String> {
    (keys > 0).then(|| format!("evicted meanwhile, to stay within maxmemory: {}", counted(keys, "key")))
}
