//! `capstan rebalance`: gives each shard its share of the slots, keys, bytes or load.

use super::plan::{Loads, Plan};
use super::{balance, execute, load};
use crate::admin::client::Client;
use crate::admin::client_port::NodeCredentials;
use crate::admin::names;
use crate::admin::view::View;
use crate::args::scaling::{Measure, RebalanceArgs, WEIGHT_ONE};
use crate::output::Ended;
use capstan_proto::ids::ShardId;
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;

pub(crate) async fn run(mut client: Client, args: RebalanceArgs) -> Result<Ended, Ended> {
    if args.duration.is_some() && args.by != Measure::Load {
        return Err(Ended::usage(
            "--duration sets how long the load is measured: add `--by load`, or omit --duration",
        ));
    }
    let (view, percent) = (View::fetch(&mut client).await?, args.threshold());
    if args.by == Measure::Load {
        return load::run(&mut client, &view, &args).await;
    }
    let primaries = NodeCredentials::with_password(&client, args.password.requirepass)
        .with_tickets(client.inspector().await?);
    let loads = primaries.loads(&view, args.by).await.map_err(Ended::refused)?;
    let plan = plan(&view, &args.weight, loads, percent).map_err(Ended::refused)?;
    let idle = format!("each shard is within {percent} % of its share, or as near as whole slots allow");
    execute::run(&mut client, &primaries, &plan, &args.reshape, &idle).await
}

pub(super) fn plan<'v>(
    view: &'v View,
    given: &[(String, u32)],
    loads: Loads,
    percent: f64,
) -> Result<Plan<'v>, String> {
    let weights = weights(view, given)?;
    let mut plan = begin(view)?;
    match loads.by == Measure::Slots || loads.reported.values().any(|load| *load > 0) {
        true => plan.loads = loads,
        false => plan.notes.push("the cluster has no keys, so slots are counted".to_owned()),
    }
    plan.distribute(&Slot::all().collect::<Vec<_>>(), &weights, percent);
    let by = plan.loads.by;
    balance::record_balance(&mut plan, by, &weights);
    Ok(plan)
}

/// Returns a plan with the migrations in progress. Fails if the cluster needs a repair first.
pub(super) fn begin(view: &View) -> Result<Plan<'_>, String> {
    if let ownerless @ 1.. = view.unassigned_slots() {
        return Err(format!("{ownerless} slots belong to no shard: run `capstan repair` first"));
    }
    let mut plan = Plan::new(view);
    plan.include_migrations()?;
    Ok(plan)
}

/// Returns the weight of every shard. A name in `given` identifies a shard directly or by one of its nodes.
pub(super) fn weights(view: &View, given: &[(String, u32)]) -> Result<Vec<(ShardId, u32)>, String> {
    let mut named = BTreeMap::new();
    for (name, weight) in given {
        let of_node = || view.topology.nodes.get(&names::node(view, name).ok()?)?.shard;
        let shard = names::shard(view, name).or_else(|why| of_node().ok_or(why))?;
        if named.insert(shard, *weight).is_some() {
            return Err(format!("shard '{name}' is given two weights"));
        }
    }
    let weighed = |id: ShardId| (id, named.get(&id).copied().unwrap_or(WEIGHT_ONE));
    let all: Vec<(ShardId, u32)> = view.shards().iter().map(|shard| weighed(shard.id)).collect();
    match all.iter().map(|(_, weight)| *weight).max() {
        None => Err("the cluster has no shard yet: `capstan create` forms one".to_owned()),
        Some(0) => Err("every shard has the weight 0: give at least one a higher weight".to_owned()),
        Some(_) => Ok(all),
    }
}
