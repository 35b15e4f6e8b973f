//! Measures the busiest keys on all nodes, and adds up the figures of a key's primary and replicas.

use super::text::KeyName;
use super::{Answers, MissedNode, NodeName, ask_members, percent};
use crate::admin::client::{AskError, Inspector};
use crate::admin::live::figures;
use crate::admin::view::View;
use crate::args::monitoring::HotKeyOrder;
use capstan_proto::rpc::v1;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

pub(in crate::admin) const NO_HOT_KEYS: &str = "No command has used a key during the measurement.";

/// Work without keys is listed from a thousandth of a core on, and a whole process from a tenth.
const OTHER_NS_PER_SECOND_MIN: u64 = 1_000_000;
const PROCESS_NS_PER_SECOND_MIN: u64 = 100_000_000;

#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct HotKeys {
    /// All commands of the nodes that have answered.
    pub(in crate::admin) commands_per_second: u64,
    /// Busiest first.
    pub(in crate::admin) keys: Vec<HotKey>,
    /// The work that no key accounts for, longest first.
    pub(in crate::admin) other: Vec<OtherWork>,
    pub(in crate::admin) missed: Vec<MissedNode>,
}

impl HotKeys {
    /// Returns a sentence on the commands of all nodes.
    pub(in crate::admin) fn totals(&self) -> String {
        format!("All nodes together ran {} commands a second.", figures::count(self.commands_per_second))
    }
}

/// Returns the sentence that explains two columns of a table of hot keys, which it calls `node` and `share`.
pub(in crate::admin) fn explain_columns(node: &str, share: &str) -> String {
    format!("{node} ran most of the key's commands, and {share} is the key's part of that node's commands.")
}

/// The searches of an index, or the calls of a command without keys, on one node. Or all work of that node's process.
#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct OtherWork {
    #[serde(flatten)]
    pub(in crate::admin) node: NodeName,
    /// `index`, `command` or `process`.
    kind: &'static str,
    name: String,
    pub(in crate::admin) commands_per_second: u64,
    pub(in crate::admin) time_ns_per_second: u64,
}

impl OtherWork {
    /// Returns what `answer` has, as far as it takes at least [`OTHER_NS_PER_SECOND_MIN`].
    fn all(node: &NodeName, answer: &v1::HotKeysAnswer) -> Vec<Self> {
        let Some(other) = &answer.other else { return Vec::new() };
        let rate = |count: u64| (count as f64 * 1e6 / answer.elapsed_us.max(1) as f64).ceil() as u64;
        let entry = |kind, name: &str, calls, time_ns| Self {
            node: node.clone(),
            kind,
            name: crate::output::printable(name),
            commands_per_second: rate(calls),
            time_ns_per_second: rate(time_ns),
        };
        let kind = |work: &v1::KeylessWork| if work.is_index { "index" } else { "command" };
        let work = other.work.iter().map(|work| entry(kind(work), &work.name, work.calls, work.time_ns));
        let process = Some(entry("process", "", answer.commands, other.cpu_ns));
        let process = process.filter(|it| it.time_ns_per_second >= PROCESS_NS_PER_SECOND_MIN);
        work.filter(|it| it.time_ns_per_second >= OTHER_NS_PER_SECOND_MIN).chain(process).collect()
    }

    pub(in crate::admin) fn describe(&self) -> String {
        match self.kind {
            "index" => format!("searches of the index {}", self.name),
            "command" => format!("{} without keys", self.name.to_uppercase().replace('|', " ")),
            _ => "the CPU time of the whole process".to_owned(),
        }
    }
}

/// The load of a key on all nodes together. Rates are rounded up.
#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct HotKey {
    #[serde(flatten)]
    pub(in crate::admin) name: KeyName,
    pub(in crate::admin) commands_per_second: u64,
    pub(in crate::admin) time_ns_per_second: u64,
    /// Requests and replies together.
    pub(in crate::admin) traffic_bytes_per_second: u64,
    /// The nodes that have ranked the key, beginning with the one that ran most of its commands.
    pub(in crate::admin) nodes: Vec<KeyOnNode>,
}

#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct KeyOnNode {
    #[serde(flatten)]
    pub(in crate::admin) node: NodeName,
    pub(in crate::admin) commands_per_second: u64,
    /// The key's share of the node's commands.
    pub(in crate::admin) percent: f64,
}

/// Measures for `duration`, and returns the `limit` busiest keys.
pub(in crate::admin) async fn measure(
    inspector: &Inspector,
    view: &View,
    duration: Duration,
    order: HotKeyOrder,
    limit: u32,
) -> Result<HotKeys, AskError> {
    let ranked_by = match order {
        HotKeyOrder::Commands => v1::HotKeyOrder::Commands,
        HotKeyOrder::Time => v1::HotKeyOrder::Time,
        HotKeyOrder::Traffic => v1::HotKeyOrder::Traffic,
    };
    let question =
        v1::HotKeysQuestion { duration_ms: duration.as_millis() as u64, limit, order: ranked_by.into() };
    Ok(merge(ask_members(inspector, view, question).await?, order, limit))
}

fn merge(answers: Answers<v1::HotKeysAnswer>, order: HotKeyOrder, limit: u32) -> HotKeys {
    let (mut by_name, mut commands_per_second) = (BTreeMap::new(), 0u64);
    for (node, answer) in &answers.given {
        let rate = |count: u64| (count as f64 * 1e6 / answer.elapsed_us.max(1) as f64).ceil() as u64;
        commands_per_second = commands_per_second.saturating_add(rate(answer.commands));
        for key in &answer.keys {
            let name = KeyName::new(&key.name, key.name_length, key.database, key.slot);
            let sum = by_name.entry(name.clone()).or_insert_with(|| HotKey {
                name,
                commands_per_second: 0,
                time_ns_per_second: 0,
                traffic_bytes_per_second: 0,
                nodes: Vec::new(),
            });
            sum.commands_per_second = sum.commands_per_second.saturating_add(rate(key.commands));
            sum.time_ns_per_second = sum.time_ns_per_second.saturating_add(rate(key.time_ns));
            sum.traffic_bytes_per_second =
                sum.traffic_bytes_per_second.saturating_add(rate(key.traffic_bytes));
            sum.nodes.push(KeyOnNode {
                node: node.clone(),
                commands_per_second: rate(key.commands),
                percent: percent(key.commands, answer.commands),
            });
            sum.nodes.sort_by_key(|on_node| Reverse(on_node.commands_per_second));
        }
    }
    let mut keys: Vec<HotKey> = by_name.into_values().collect();
    keys.sort_by_key(|key| {
        Reverse(match order {
            HotKeyOrder::Commands => key.commands_per_second,
            HotKeyOrder::Time => key.time_ns_per_second,
            HotKeyOrder::Traffic => key.traffic_bytes_per_second,
        })
    });
    keys.truncate(limit as usize);
    let mut other =
        Vec::from_iter(answers.given.iter().flat_map(|(node, answer)| OtherWork::all(node, answer)));
    other.sort_by_key(|work| Reverse(work.time_ns_per_second));
    other.truncate(limit as usize);
    HotKeys { commands_per_second, keys, other, missed: answers.missed }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, well};

    #[test]
    fn reads_on_a_replica_count_for_the_same_key() {
        let key =
            |name: &'static str, commands| v1::HotKey { name: name.into(), commands, ..Default::default() };
        let answer = |node, keys| {
            (
                NodeName::of(&well(), node),
                v1::HotKeysAnswer { elapsed_us: 2_000_000, commands: 1000, keys, other: None },
            )
        };
        let given =
            vec![answer(PRIMARY, vec![key("a", 600), key("b", 300)]), answer(REPLICA, vec![key("b", 500)])];
        let merged = merge(Answers { given, missed: Vec::new() }, HotKeyOrder::Commands, 1);
        let [hottest] = &merged.keys[..] else { panic!("one key: {merged:?}") };
        assert_eq!((hottest.name.key.as_str(), hottest.commands_per_second), ("b", 400));
        assert_eq!(
            (hottest.nodes[0].node.address.as_str(), hottest.nodes[0].percent),
            ("127.0.0.1:7002", 50.0)
        );
        assert_eq!(merged.commands_per_second, 1000);
    }
}
