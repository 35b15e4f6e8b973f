//! `capstan drain`: fails over the primaries on a node or host, and reports progress until none is left.
//!
//! A node stays drained across restarts until `--end`. A shard with no replica that could take over keeps its
//! primary. The subcommand reports this, and the meta group keeps trying after the subcommand has exited.

use crate::admin::client::Client;
use crate::admin::view::View;
use crate::admin::{change, names};
use crate::args::maintenance::DrainArgs;
use crate::output::{self, Code, Ended};
use crate::progress::StatusLines;
use capstan_proto::env::Env;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::topology::ShardRow;
use serde::Serialize;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct DrainReport {
    /// `false` for a dry run.
    done: bool,
    nodes: Vec<String>,
    /// `true` if the nodes are drained, `false` if they may be promoted again.
    drained: bool,
    /// The numbers of the shards whose primary is currently one of `nodes`.
    leads: Vec<u32>,
}

pub(in crate::admin) async fn run(mut client: Client, args: DrainArgs) -> Result<Ended, Ended> {
    let json = args.request.options.json;
    let view = View::fetch(&mut client).await?;
    let nodes = names::nodes(&view, &args.node).map_err(Ended::refused)?;
    if args.step.dry_run {
        return Ok(print_result(&view, &nodes, (false, !args.end), json));
    }
    let given = args.request.request_id;
    if given.is_some() && nodes.len() > 1 {
        return Err(Ended::usage("--request-id applies to one node, but this host has several"));
    }
    // Mark all nodes as drained before waiting, so that none fails over to another node on the same host.
    for node in &nodes {
        let drain = v1::DrainVerb { node: node.0.to_vec().into(), end: args.end };
        change::ask(&mut client, given, Verb::Drain(drain)).await?;
    }
    if !args.end {
        wait_until_drained(&mut client, &nodes, &args).await?;
    }
    let view = View::fetch(&mut client).await?;
    Ok(print_result(&view, &nodes, (true, !args.end), json))
}

/// Waits until none of `nodes` is a primary.
async fn wait_until_drained(client: &mut Client, nodes: &[NodeId], args: &DrainArgs) -> Result<(), Ended> {
    let clock = Env::real().clock;
    let until = clock.boot().after(Duration::from_secs(args.wait));
    let mut progress = StatusLines::new(args.request.options.json);
    loop {
        let view = View::fetch(client).await?;
        let Some((node, left)) = primaries(&view, nodes).next() else { return Ok(()) };
        let reason = waits_for(&view, left);
        if clock.boot() >= until {
            let (address, name) = (view.address(node), &args.node);
            let message = format!(
                "{address} is still a primary: {reason}. It stays drained, and the meta group keeps trying; `capstan drain \
                 {name} --end` ends the drain"
            );
            return Err(Ended::Failure { code: Code::Unknown, message });
        }
        progress.print(&reason);
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
    }
}

/// Returns each of `nodes` that is a primary, with its shard.
fn primaries<'v>(view: &'v View, nodes: &'v [NodeId]) -> impl Iterator<Item = (NodeId, &'v ShardRow)> {
    nodes.iter().filter_map(|node| view.topology.led_by(*node).map(|shard| (*node, shard)))
}

fn print_result(view: &View, nodes: &[NodeId], (done, drained): (bool, bool), json: bool) -> Ended {
    let addresses: Vec<String> = nodes.iter().map(|node| view.address(*node)).collect();
    let leads: Vec<u32> = primaries(view, nodes).map(|(_, shard)| shard.number).collect();
    if json {
        output::json(&DrainReport { done, nodes: addresses, drained, leads });
        return Ended::Success;
    }
    let shards = match leads.is_empty() {
        true => "primary of no shard".to_owned(),
        false => {
            format!("primary of shard {}", leads.iter().map(u32::to_string).collect::<Vec<_>>().join(", "))
        }
    };
    let list = addresses.join(" ");
    output::line(match (done, drained) {
        (true, true) => format!("drained: {list}; now {shards}"),
        (true, false) => format!("no longer drained: {list}"),
        (false, true) => format!("would be drained: {list}; now {shards}"),
        (false, false) => format!("would no longer be drained: {list}"),
    });
    Ended::Success
}

/// Describes what the failover of a drained node's shard is waiting for.
fn waits_for(view: &View, shard: &ShardRow) -> String {
    if let Some((attempt, candidate)) = shard.phase.planned() {
        return format!(
            "shard {}: failover {attempt} to {} is in progress",
            shard.number,
            view.address(candidate)
        );
    }
    let able = |node: &&NodeId| {
        let row = view.topology.nodes.get(node);
        row.is_some_and(|row| view.is_synced(row) && !row.dead) && !view.topology.drained.contains(node)
    };
    match shard.replicas.iter().find(able) {
        Some(node) => {
            let at = view.address(*node);
            format!(
                "shard {}: the failover starts when {at} has nearly caught up; a failed attempt is retried after a pause",
                shard.number
            )
        }
        None => format!("shard {}: no replica is in sync", shard.number),
    }
}
