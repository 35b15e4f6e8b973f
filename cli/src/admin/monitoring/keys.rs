//! `capstan keys`: prints the largest or the busiest keys of the cluster.

use crate::admin::inspect::big_keys::{self, BigKeys, Group, Options, Progress};
use crate::admin::inspect::hot_keys::{self, HotKeys};
use crate::admin::inspect::missed_lines;
use crate::admin::live::figures;
use crate::admin::stale;
use crate::args::monitoring::KeysArgs;
use crate::output::{self, Ended};
use crate::progress::Meter;
use capstan_proto::slot::SLOTS;
use parking_lot::Mutex;
use std::time::Duration;

pub(super) async fn run(args: KeysArgs) -> Result<Ended, Ended> {
    let mut client = stale::connect(&args.options)?;
    let view = stale::view(&mut client).await?;
    let (json, mark) = (args.options.json, view.stale);
    if args.big {
        let meter = Mutex::new(Meter::new("scanning", SLOTS.into(), json));
        let show = move |progress: Progress| {
            meter.lock().show(progress.slots, format!("scanned {} keys", figures::exact(progress.keys)));
        };
        let options = Options { limit: args.limit, delimiter: args.delimiter, depth: args.depth };
        let found = big_keys::scan(&mut client, view, options, show).await?;
        match json {
            true => stale::json(&found, mark),
            false => print_big(&found),
        }
        return Ok(fail_if_missed(&found.missed));
    }
    let (inspector, duration) = (client.inspector().await?, Duration::from_secs(args.duration));
    if !json && output::on_a_terminal() {
        output::line(format!("measuring for {} s", args.duration));
    }
    let found = hot_keys::measure(&inspector, &view, duration, args.sort, args.limit).await?;
    match json {
        true => stale::json(&found, mark),
        false => {
            print_hot(&found);
            print_other_work(&found);
        }
    }
    Ok(fail_if_missed(&found.missed))
}

/// Returns a failure that names each of the `missed` nodes or slots, or success if there are none.
pub(super) fn fail_if_missed(missed: &[impl ToString]) -> Ended {
    if missed.is_empty() {
        return Ended::Success;
    }
    let lines = missed_lines(missed);
    Ended::refused(format!("the result is incomplete; `capstan check` shows the state of the nodes{lines}"))
}

pub(super) fn shard_cell(shard: Option<u32>) -> String {
    figures::or_unknown(shard.map(u64::from), |number| number.to_string())
}

fn print_big(found: &BigKeys) {
    output::line(found.totals());
    found.compression_advice().into_iter().for_each(output::line);
    if found.keys == 0 {
        return;
    }
    let largest = found.largest.iter().map(|key| {
        vec![
            figures::bytes(key.bytes),
            key.type_name.clone(),
            figures::or_unknown(key.elements, figures::exact),
            key.name.slot.to_string(),
            shard_cell(key.shard),
            key.name.to_string(),
        ]
    });
    output::line("");
    output::table(&["MEMORY", "TYPE", "ELEMENTS", "SLOT", "SHARD", "KEY"], largest);
    let cells = |group: &Group, name: String| {
        vec![figures::bytes(group.bytes), format!("{:.1}%", group.percent), figures::exact(group.keys), name]
    };
    let prefixes = found.prefix_rows().map(|(label, group)| cells(group, label));
    output::line("");
    output::table(&["MEMORY", "SHARE", "KEYS", "PREFIX"], prefixes);
    if !found.prefixes_exact {
        output::line(big_keys::INEXACT_PREFIXES);
    }
    output::line("");
    let types = found.types.iter().map(|group| cells(group, group.name.clone()));
    output::table(&["MEMORY", "SHARE", "KEYS", "TYPE"], types);
}

fn print_other_work(found: &HotKeys) {
    if found.other.is_empty() {
        return;
    }
    let rows = found.other.iter().map(|work| {
        let (commands, time) =
            (figures::count(work.commands_per_second), figures::nanos(work.time_ns_per_second));
        vec![commands, time, shard_cell(work.node.shard), work.node.address.clone(), work.describe()]
    });
    output::line("");
    output::table(&["COMMANDS/S", "TIME/S", "SHARD", "NODE", "OTHER WORK"], rows);
}

fn print_hot(found: &HotKeys) {
    if found.keys.is_empty() {
        output::line(hot_keys::NO_HOT_KEYS);
        return;
    }
    let rows = found.keys.iter().filter_map(|key| {
        let busiest = key.nodes.first()?;
        Some(vec![
            figures::count(key.commands_per_second),
            format!("{:.1}%", busiest.percent),
            figures::nanos(key.time_ns_per_second),
            figures::bytes(key.traffic_bytes_per_second),
            key.name.slot.to_string(),
            shard_cell(busiest.node.shard),
            busiest.node.address.clone(),
            key.name.to_string(),
        ])
    });
    output::table(&["COMMANDS/S", "SHARE", "TIME/S", "TRAFFIC/S", "SLOT", "SHARD", "NODE", "KEY"], rows);
    output::legend(&format!("{}\n{}", hot_keys::explain_columns("NODE", "SHARE"), found.totals()));
}
