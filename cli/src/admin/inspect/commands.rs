//! Merges the slow logs of all nodes, and their time by command.

use super::text::escaped;
use super::{Answers, MissedNode, NodeName, ask_members, percent};
use crate::admin::client::{AskError, Inspector};
use crate::admin::view::View;
use crate::args::monitoring::SlowCommandOrder;
use crate::output;
use capstan_proto::rpc::v1;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(in crate::admin) const NO_SLOW_COMMANDS: &str =
    "No slow command is logged. The setting slowlog-log-slower-than says what is slow.";

#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct Commands {
    pub(in crate::admin) slow: Vec<SlowCommand>,
    /// Every command that has run, beginning with the one that took the most time.
    pub(in crate::admin) commands: Vec<CommandTime>,
    /// Each node counts `commands` from its start. These are the shortest and the longest of those periods.
    pub(in crate::admin) uptime_min_ms: u64,
    pub(in crate::admin) uptime_max_ms: u64,
    pub(in crate::admin) missed: Vec<MissedNode>,
}

impl Commands {
    /// Describes the period that the time by command covers.
    pub(in crate::admin) fn period(&self) -> String {
        format!("since the nodes started (up to {} ago)", output::duration(self.uptime_max_ms))
    }
}

#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct SlowCommand {
    /// When the command ended, as Unix time in milliseconds. It is precise only to the second.
    pub(in crate::admin) time_ms: u64,
    pub(in crate::admin) duration_us: u64,
    /// The command's name and its arguments, escaped. A viewer gets only the name.
    pub(in crate::admin) args: Vec<String>,
    /// The client's address. A viewer gets none.
    pub(in crate::admin) client: Option<String>,
    #[serde(flatten)]
    pub(in crate::admin) node: NodeName,
}

#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct CommandTime {
    pub(in crate::admin) command: String,
    pub(in crate::admin) calls: u64,
    pub(in crate::admin) total_us: u64,
    pub(in crate::admin) mean_ns: u64,
    /// The share of the time of all commands.
    pub(in crate::admin) percent: f64,
}

/// Returns the first `limit` slow commands in `order`, and the time of all commands.
pub(in crate::admin) async fn gather(
    inspector: &Inspector,
    view: &View,
    order: SlowCommandOrder,
    limit: u32,
) -> Result<Commands, AskError> {
    let sorted_by = match order {
        SlowCommandOrder::Newest => v1::SlowCommandOrder::Newest,
        SlowCommandOrder::Slowest => v1::SlowCommandOrder::Slowest,
    };
    let question = v1::CommandsQuestion { limit, order: sorted_by.into() };
    Ok(merge(ask_members(inspector, view, question).await?, order, limit))
}

fn merge(answers: Answers<v1::CommandsAnswer>, order: SlowCommandOrder, limit: u32) -> Commands {
    let logs =
        answers.given.iter().flat_map(|(node, answer)| answer.slow.iter().map(move |slow| (node, slow)));
    let mut slow = Vec::from_iter(logs);
    slow.sort_by_key(|(_, slow)| match order {
        SlowCommandOrder::Newest => Reverse(slow.time_ms),
        SlowCommandOrder::Slowest => Reverse(slow.duration_us),
    });
    let slow = Vec::from_iter(slow.into_iter().take(limit as usize).map(|(node, slow)| SlowCommand {
        time_ms: slow.time_ms,
        duration_us: slow.duration_us,
        args: slow.args.iter().map(|arg| escaped(arg)).collect(),
        client: (!slow.client.is_empty()).then(|| slow.client.clone()),
        node: node.clone(),
    }));
    let commands = time_by_command(answers.given.iter().flat_map(|(_, answer)| &answer.times));
    let uptimes = || answers.given.iter().map(|(_, answer)| answer.uptime_ms);
    let (uptime_min_ms, uptime_max_ms) = (uptimes().min().unwrap_or(0), uptimes().max().unwrap_or(0));
    Commands { slow, commands, uptime_min_ms, uptime_max_ms, missed: answers.missed }
}

fn time_by_command<'a>(times: impl Iterator<Item = &'a v1::CommandTime>) -> Vec<CommandTime> {
    // The nanoseconds of a large cluster overflow 64 bits within a year.
    let mut sums = BTreeMap::<&str, (u64, u128)>::new();
    for time in times {
        let (calls, nanos) = sums.entry(time.name.as_str()).or_default();
        (*calls, *nanos) = (calls.saturating_add(time.calls), *nanos + u128::from(time.time_ns));
    }
    let all_us = (sums.values().map(|(_, nanos)| nanos).sum::<u128>() / 1000) as u64;
    let mut rows = Vec::from_iter(sums.into_iter().map(|(name, (calls, nanos))| {
        let (total_us, mean_ns) = ((nanos / 1000) as u64, (nanos / u128::from(calls.max(1))) as u64);
        CommandTime { command: name.to_owned(), calls, total_us, mean_ns, percent: percent(total_us, all_us) }
    }));
    rows.sort_by_key(|row| Reverse(row.total_us));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, well};

    fn merged(order: SlowCommandOrder) -> Commands {
        let answer = |node, slow: [(u64, u64); 2], name: &str, uptime_ms| {
            let slow = slow.map(|(time_ms, duration_us)| v1::SlowCommand {
                time_ms,
                duration_us,
                ..Default::default()
            });
            let times =
                ["get", name].map(|name| v1::CommandTime { name: name.to_owned(), calls: 2, time_ns: 8000 });
            (
                NodeName::of(&well(), node),
                v1::CommandsAnswer { slow: slow.into(), times: times.into(), uptime_ms },
            )
        };
        let given = vec![
            answer(PRIMARY, [(4, 10), (1, 40)], "set", 9),
            answer(REPLICA, [(3, 30), (2, 20)], "ping", 5),
        ];
        merge(Answers { given, missed: Vec::new() }, order, 3)
    }

    #[test]
    fn slow_logs_are_interleaved_and_cut_to_the_limit() {
        let durations = |order| Vec::from_iter(merged(order).slow.iter().map(|slow| slow.duration_us));
        assert_eq!(durations(SlowCommandOrder::Newest), [10, 30, 20]);
        assert_eq!(durations(SlowCommandOrder::Slowest), [40, 30, 20]);
    }

    #[test]
    fn time_of_a_command_is_summed_over_the_nodes() {
        let all = merged(SlowCommandOrder::Newest);
        let first = &all.commands[0];
        assert_eq!(
            (first.command.as_str(), first.calls, first.total_us, first.mean_ns),
            ("get", 4, 16, 4000)
        );
        assert_eq!((first.percent, all.uptime_min_ms, all.uptime_max_ms), (50.0, 5, 9));
    }
}
