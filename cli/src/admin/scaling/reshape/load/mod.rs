//! `capstan rebalance --by load`: measures the load of every slot on the primaries, and evens it out.
//!
//! [`estimate`] derives each slot's load from the nodes' answers, [`planning`] cuts the slots into bundles
//! and writes the plan, and [`placement`] chooses the bundles to move.

mod estimate;
mod placement;
mod planning;
#[cfg(test)]
mod tests;

use super::step::is_same_primary;
use super::{execute, rebalance};
use crate::admin::client::{Client, NoAnswer};
use crate::admin::client_port::NodeCredentials;
use crate::admin::view::View;
use crate::args::scaling::RebalanceArgs;
use crate::output::{self, Ended};
use crate::progress::StatusLines;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use estimate::{Measurement, ShardEstimate};
use planning::Measured;
use std::collections::BTreeMap;

const DURATION_DEFAULT_SECONDS: u64 = 5;
/// A measurement has one window per second, within these bounds. The longest `--duration` then gives windows
/// of ten seconds, which is the most that a node measures at once.
const WINDOWS_MIN: u64 = 5;
const WINDOWS_MAX: u64 = 30;

pub(super) async fn run(client: &mut Client, before: &View, args: &RebalanceArgs) -> Result<Ended, Ended> {
    // Report a mistake without waiting for the measurement.
    rebalance::weights(before, &args.weight).map_err(Ended::refused)?;
    rebalance::begin(before).map_err(Ended::refused)?;
    let primaries = Vec::from_iter(before.shards().iter().map(|shard| shard.primary));
    let seconds = args.duration.unwrap_or(DURATION_DEFAULT_SECONDS);
    StatusLines::new(args.reshape.options.json).print(&format!("measuring the load for {seconds} s"));
    let measured = measure(client, before, &primaries, seconds).await?;
    let measured = Measured { may_evict: args.reshape.allow_eviction, ..measured };
    let view = View::fetch(client).await?;
    if let Some(node) = primaries.iter().find(|node| !is_same_primary(before, &view, **node)) {
        let address = before.address(*node);
        return Err(Ended::refused(format!(
            "the primary {address} was restarted or replaced during the measurement: try again"
        )));
    }
    let (plan, idle) =
        planning::plan(&view, &args.weight, &measured, args.threshold()).map_err(Ended::refused)?;
    execute::run(client, &NodeCredentials::default(), &plan, &args.reshape, &idle).await
}

/// Measures all `primaries` side by side. Fails if one does not answer, because its shard would seem idle.
async fn measure(
    client: &mut Client,
    view: &View,
    primaries: &[NodeId],
    seconds: u64,
) -> Result<Measured, Ended> {
    let (inspector, mut measurement) = (client.inspector().await?, Measurement::default());
    let windows = seconds.clamp(WINDOWS_MIN, WINDOWS_MAX);
    let duration_ms = seconds * 1000 / windows;
    let mut shards = BTreeMap::<_, ShardEstimate>::new();
    for _ in 0..windows {
        let mut answers = Vec::new();
        for (node, answer) in inspector
            .ask_each(primaries.to_vec(), v1::SlotLoadQuestion { duration_ms, lists_foreign_slots: false })
            .await
        {
            let answer = answer.map_err(|why| unmeasured(view, node, &why))?;
            if let Some(shard) = view.topology.led_by(node) {
                shards.entry(shard.id).or_default().add_window(&answer, windows);
            }
            answers.push(answer);
        }
        measurement.add_window(&answers);
    }
    Ok(Measured { slots: measurement.finish(), shards, seconds: seconds as f64, may_evict: false })
}

fn unmeasured(view: &View, primary: NodeId, why: &NoAnswer) -> Ended {
    let (address, why) = (view.address(primary), output::printable(&why.to_string()));
    Ended::refused(format!(
        "nothing was moved, because the load of the primary {address} cannot be measured: {why}. Try again once \
         every primary answers, or use `--by bytes`"
    ))
}
