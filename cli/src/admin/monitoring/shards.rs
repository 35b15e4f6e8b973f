//! `capstan shards`: lists every shard with its primary, replicas, epochs and slots.

use crate::admin::client::connect;
use crate::admin::view::{self, View};
use crate::args::options::AdminOptions;
use crate::output::{self, Ended};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::topology::{ShardPhase, ShardRow};
use serde::Serialize;

#[derive(Serialize)]
struct ShardEntry {
    number: u32,
    id: String,
    primary: String,
    primary_address: String,
    /// Whether the primary holds a lease, as far as the meta leader knows.
    serving: bool,
    replicas: Vec<String>,
    epoch: u64,
    config_epoch: u64,
    slot_count: usize,
    slots: Vec<[u16; 2]>,
    phase: &'static str,
    write_safety: &'static str,
    /// The replicas in the in-sync set of a strict shard.
    in_sync: Vec<String>,
    #[serde(skip)]
    shown_slots: String,
}

pub(super) async fn run(ask: AdminOptions) -> Result<Ended, Ended> {
    let mut client = connect(&ask)?;
    let view = View::fetch(&mut client).await?;
    let rows: Vec<ShardEntry> = view.shards().into_iter().map(|shard| row(&view, shard)).collect();
    if ask.json {
        output::json(&rows);
        return Ok(Ended::Success);
    }
    let header = ["SHARD", "PRIMARY", "SERVING", "REPLICAS", "EPOCH", "CONFIG-EPOCH", "SLOT-COUNT", "SLOTS"];
    output::table(&header, rows.into_iter().map(cells));
    output::legend(
        "EPOCH rises with each failover of the shard.\n\
         CONFIG-EPOCH is the number that Redis' tools show; it also rises when the shard gains slots.",
    );
    Ok(Ended::Success)
}

fn row(view: &View, shard: &ShardRow) -> ShardEntry {
    let runs = view.topology.runs_of(shard.id);
    ShardEntry {
        number: shard.number,
        id: shard.id.to_string(),
        primary: shard.primary.to_string(),
        primary_address: view.address(shard.primary),
        serving: view.holds_lease(shard.primary),
        replicas: shard.replicas.iter().map(ToString::to_string).collect(),
        epoch: shard.epoch.0,
        config_epoch: shard.config_epoch.0,
        slot_count: view::count(&runs),
        slots: runs.iter().map(|run| [run.first.number(), run.last.number()]).collect(),
        phase: match shard.phase {
            ShardPhase::Steady => "steady",
            ShardPhase::Planned { .. } => "planned failover",
            ShardPhase::Forced { .. } => "forced failover",
        },
        write_safety: view.topology.write_safety(shard).name(),
        in_sync: shard.safety.in_sync.members.iter().map(|member| member.node.to_string()).collect(),
        shown_slots: view::runs(&runs),
    }
}

fn cells(row: ShardEntry) -> Vec<String> {
    vec![
        row.number.to_string(),
        row.primary_address,
        if row.serving { "yes" } else { "no" }.to_owned(),
        match row.write_safety == WriteSafety::Strict.name() {
            true => format!("{} (strict, {} in sync)", row.replicas.len(), row.in_sync.len()),
            false => row.replicas.len().to_string(),
        },
        row.epoch.to_string(),
        row.config_epoch.to_string(),
        row.slot_count.to_string(),
        row.shown_slots,
    ]
}
