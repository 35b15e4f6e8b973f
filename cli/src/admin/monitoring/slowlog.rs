//! `capstan slowlog`: prints the slow commands of all nodes, and the time by command.

use super::keys::{fail_if_missed, shard_cell};
use crate::admin::inspect::commands::{self, Commands};
use crate::admin::inspect::text::quoted;
use crate::admin::live::figures;
use crate::admin::stale;
use crate::args::monitoring::SlowlogArgs;
use crate::output::{self, Ended};
use capstan_proto::access::Role;
use serde::Serialize;

#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    found: Commands,
    /// Whether the user's role hides arguments and clients.
    arguments_hidden: bool,
}

pub(super) async fn run(args: SlowlogArgs) -> Result<Ended, Ended> {
    let mut client = stale::connect(&args.options)?;
    let view = stale::view(&mut client).await?;
    let arguments_hidden = client.who_am_i().await?.role == Role::Viewer.word();
    let inspector = client.inspector().await?;
    let found = commands::gather(&inspector, &view, args.sort, args.limit).await?;
    let report = Report { found, arguments_hidden };
    if args.options.json {
        stale::json(&report, view.stale);
    } else {
        print_slow(&report);
        print_times(&report.found, args.limit as usize);
    }
    Ok(fail_if_missed(&report.found.missed))
}

fn print_slow(report: &Report) {
    if report.found.slow.is_empty() {
        output::line(commands::NO_SLOW_COMMANDS);
        return;
    }
    let rows = report.found.slow.iter().map(|slow| {
        vec![
            crate::time::time_in_seconds(slow.time_ms),
            figures::micros(slow.duration_us),
            shard_cell(slow.node.shard),
            slow.node.address.clone(),
            slow.client.clone().unwrap_or_else(|| figures::UNKNOWN.to_owned()),
            Vec::from_iter(slow.args.iter().map(|arg| quoted(arg))).join(" "),
        ]
    });
    output::table(&["TIME", "DURATION", "SHARD", "NODE", "CLIENT", "COMMAND"], rows);
    if report.arguments_hidden {
        output::line("Arguments and clients are hidden from the role viewer.");
    }
}

fn print_times(found: &Commands, limit: usize) {
    if found.commands.is_empty() {
        return;
    }
    output::line(format!("\nTime by command {}:", found.period()));
    let rows = found.commands.iter().take(limit).map(|row| {
        vec![
            figures::micros(row.total_us),
            format!("{:.1}%", row.percent),
            figures::exact(row.calls),
            figures::nanos(row.mean_ns),
            row.command.clone(),
        ]
    });
    output::table(&["TOTAL", "SHARE", "CALLS", "MEAN", "COMMAND"], rows);
}
