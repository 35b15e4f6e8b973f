//! `capstan slots`: shows the owners of all slots, of one slot, or of a key's slot.

use crate::admin::stale;
use crate::admin::view::View;
use crate::args::monitoring::SlotsArgs;
use crate::output::{self, Ended};
use capstan_proto::slot::Slot;
use capstan_proto::topology::SlotRun;
use serde::Serialize;

#[derive(Serialize)]
struct SlotsEntry {
    first: u16,
    last: u16,
    /// The owning shard, or `None` for unassigned slots.
    shard: Option<u32>,
    primary: Option<String>,
    address: Option<String>,
}

pub(super) async fn run(args: SlotsArgs) -> Result<Ended, Ended> {
    let mut client = stale::connect(&args.options)?;
    let view = stale::view(&mut client).await?;
    let one = args.key.as_deref().map(|key| Slot::of_key(key.as_bytes())).or(args.slot.and_then(Slot::new));
    let runs = match one {
        Some(slot) => vec![SlotRun { first: slot, last: slot, owner: view.topology.owner(slot) }],
        None => view.topology.runs(),
    };
    let rows: Vec<SlotsEntry> = runs.iter().map(|run| row(&view, run)).collect();
    if args.options.json {
        stale::json_rows(rows, view.stale);
        return Ok(Ended::Success);
    }
    output::table(&["SLOTS", "COUNT", "SHARD", "PRIMARY"], rows.into_iter().map(cells));
    Ok(Ended::Success)
}

fn row(view: &View, run: &SlotRun) -> SlotsEntry {
    let shard = run.owner.and_then(|id| view.topology.shards.get(&id));
    SlotsEntry {
        first: run.first.number(),
        last: run.last.number(),
        shard: shard.map(|shard| shard.number),
        primary: shard.map(|shard| shard.primary.to_string()),
        address: shard.map(|shard| view.address(shard.primary)),
    }
}

fn cells(row: SlotsEntry) -> Vec<String> {
    let nobody = || "-".to_owned();
    vec![
        if row.first == row.last { row.first.to_string() } else { format!("{}-{}", row.first, row.last) },
        (u32::from(row.last) - u32::from(row.first) + 1).to_string(),
        row.shard.map_or_else(nobody, |number| number.to_string()),
        row.address.unwrap_or_else(nobody),
    ]
}
