//! `capstan shards`: lists every shard with its primary, replicas, epochs and slots.

use crate::admin::stale;
use crate::admin::view::{self, View};
use crate::args::options::AdminOptions;
use crate::output::{self, Ended};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::topology::{ShardPhase, ShardRow};
use capstan_proto::witness::{FenceStage, Witness};
use serde::Serialize;

#[derive(Serialize)]
struct ShardEntry {
    number: u32,
    id: String,
    primary: String,
    primary_address: String,
    /// Whether the primary holds a grant, as far as the meta leader knows.
    serving: bool,
    /// Whether the primary has no grant, but may be serving on promises.
    may_be_serving: bool,
    /// The primary's witnesses, or `None` if it serves only under grants.
    witnesses: Option<Vec<String>>,
    /// `open`, `fenced` or `confirmed`.
    fence: &'static str,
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

pub(super) async fn run(options: AdminOptions) -> Result<Ended, Ended> {
    let mut client = stale::connect(&options)?;
    let view = stale::view(&mut client).await?;
    let rows: Vec<ShardEntry> = view.shards().into_iter().map(|shard| row(&view, shard)).collect();
    if options.json {
        stale::json_rows(rows, view.stale);
        return Ok(Ended::Success);
    }
    let header = ["SHARD", "PRIMARY", "SERVING", "REPLICAS", "EPOCH", "CONFIG-EPOCH", "SLOT-COUNT", "SLOTS"];
    output::table(&header, rows.into_iter().map(|row| cells(&view, row)));
    output::legend(
        "EPOCH rises with each failover of the shard.\n\
         CONFIG-EPOCH is the number that Redis' tools show; it also rises when the shard gains slots.",
    );
    Ok(Ended::Success)
}

fn row(view: &View, shard: &ShardRow) -> ShardEntry {
    let runs = view.topology.runs_of(shard.id);
    let ids = |list: &[Witness]| list.iter().map(|witness| witness.node.to_string()).collect();
    ShardEntry {
        number: shard.number,
        id: shard.id.to_string(),
        primary: shard.primary.to_string(),
        primary_address: view.address(shard.primary),
        serving: view.holds_lease(shard.primary),
        may_be_serving: view.may_be_serving(shard),
        witnesses: shard.witness_set.witnesses.as_deref().map(ids),
        fence: match shard.witness_set.stage {
            FenceStage::Open => "open",
            FenceStage::Fenced => "fenced",
            FenceStage::Confirmed => "confirmed",
        },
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

fn cells(view: &View, row: ShardEntry) -> Vec<String> {
    vec![
        row.number.to_string(),
        row.primary_address,
        match row.serving {
            true => "yes",
            false if row.may_be_serving => "maybe",
            false if view.stale.is_some() => "unknown",
            false => "no",
        }
        .to_owned(),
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
