//! Reports this node's slow log and its time by command, for `capstan slowlog`.
//!
//! The times are those of the latency histograms, which time each command of a sampled pipeline. The counters
//! of INFO commandstats charge a whole chunk of a pipeline to its last command, and would blame the wrong
//! one.

use crate::commands::table;
use crate::core::NodeCore;
use crate::metrics::slow::LogKind;
use capstan_proto::key_tally::LISTED_MAX;
use capstan_proto::rpc::v1;
use std::cmp::Reverse;

pub(super) fn report(core: &NodeCore, asked: &v1::CommandsQuestion) -> v1::CommandsAnswer {
    let limit = asked.limit.min(LISTED_MAX) as usize;
    let entries = match asked.order() {
        v1::SlowCommandOrder::Newest => core.slow.newest(LogKind::Slow, limit),
        v1::SlowCommandOrder::Slowest => {
            let mut entries = core.slow.newest(LogKind::Slow, LISTED_MAX as usize);
            entries.sort_by_key(|entry| Reverse(entry.amount));
            entries
        }
    };
    let slow = entries.into_iter().take(limit).map(|entry| v1::SlowCommand {
        time_ms: entry.at.saturating_mul(1000),
        duration_us: entry.amount,
        args: entry.args.into_iter().map(Into::into).collect(),
        client: entry.client.0,
    });
    let times = table().all().iter().filter_map(|command| {
        let times = core.sampled_times.of(command.id)?;
        let time_ns = times.sum.as_nanos() as u64;
        Some(v1::CommandTime { name: command.spec.full_name(), calls: times.count, time_ns })
    });
    let uptime_ms = core.now().since(core.engine.started()).as_millis() as u64;
    v1::CommandsAnswer { slow: slow.collect(), times: times.collect(), uptime_ms }
}
