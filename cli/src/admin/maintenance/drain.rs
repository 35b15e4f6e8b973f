//! `capstan drain`: fails over the primaries on a node or host, and reports progress until it may stop.
//!
//! The node or host may stop once other nodes serve all its shards, and the quorum does not need the host in
//! place of an unreachable meta server.
//!
//! A node stays drained across restarts until `--end`. A shard with no replica that could take over keeps its
//! primary. The subcommand reports this, and the meta group keeps trying after the subcommand has exited.

use crate::admin::client::Client;
use crate::admin::view::View;
use crate::admin::{change, names};
use crate::args::maintenance::DrainArgs;
use crate::logging;
use crate::output::{self, Code, Ended};
use crate::progress::StatusLines;
use capstan_proto::env::Env;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::topology::{Location, NodeRow, ShardRow};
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
        return Ok(print_result(&view, &nodes, false, !args.end, json));
    }
    let given = args.request.request_id;
    if given.is_some() && nodes.len() > 1 {
        return Err(Ended::usage("--request-id applies to one node, but this host has several"));
    }
    // A drained primary fails over at once. Mark the others first, so that its successor is on another host.
    let (primaries, others): (Vec<&NodeId>, Vec<_>) =
        nodes.iter().partition(|node| view.topology.led_by(**node).is_some());
    for node in others.into_iter().chain(primaries) {
        let drain = v1::DrainVerb { node: node.0.to_vec().into(), end: args.end };
        change::ask(&mut client, given, Verb::Drain(drain)).await?;
    }
    if !args.end {
        wait_until_drained(&mut client, &nodes, &args).await?;
    }
    let view = View::fetch(&mut client).await?;
    Ok(print_result(&view, &nodes, true, !args.end, json))
}

/// Waits until `nodes` may stop, and then prints the [`warnings`] that more waiting would not remove.
async fn wait_until_drained(client: &mut Client, nodes: &[NodeId], args: &DrainArgs) -> Result<(), Ended> {
    let clock = Env::real().clock;
    let until = clock.boot().after(Duration::from_secs(args.wait));
    let mut progress = StatusLines::new(args.request.options.json);
    loop {
        let view = View::fetch(client).await?;
        let reason = match shard_wait_reason(&view, nodes) {
            Some(reason) => reason,
            None => {
                let group = client.members().await?;
                let Some(reason) = meta_wait_reason(&view, &group, nodes) else {
                    for warning in warnings(&view, &group, nodes) {
                        logging::error(&format!("warning: {warning}"));
                    }
                    return Ok(());
                };
                reason
            }
        };
        if clock.boot() >= until {
            let name = &args.node;
            let message = format!(
                "{name} may not stop yet: {reason}. It stays drained, and the meta group keeps trying; `capstan drain \
                 {name} --end` ends the drain"
            );
            return Err(Ended::Failure { code: Code::Unknown, message });
        }
        progress.print(&reason);
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
    }
}

/// Returns the shards of which one of `nodes` is a replica.
fn shards_replicated_by<'v>(view: &'v View, nodes: &'v [NodeId]) -> impl Iterator<Item = &'v ShardRow> {
    view.shards().into_iter().filter(|shard| shard.replicas.iter().any(|node| nodes.contains(node)))
}

/// Returns why a shard still needs one of `nodes`: as its primary, or for what may be its last running copy.
fn shard_wait_reason(view: &View, nodes: &[NodeId]) -> Option<String> {
    let unserved = |shard: &ShardRow| {
        let state = view.unready(view.topology.nodes.get(&shard.primary)?)?;
        Some(format!("shard {}: its primary {} is {state}", shard.number, view.address(shard.primary)))
    };
    let led = primaries(view, nodes).next().map(|(_, shard)| waits_for(view, shard));
    led.or_else(|| shards_replicated_by(view, nodes).find_map(unserved))
}

/// Returns the number of voters, and the voters that are not on a drained host. A host counts as drained if
/// all its running nodes are in `nodes`, or were drained before.
fn voters_elsewhere<'g>(
    view: &View,
    group: &'g v1::MembersReply,
    nodes: &[NodeId],
) -> (usize, Vec<&'g v1::Member>) {
    let is_drained = |member: &v1::Member| {
        let (location, unlabelled) = (Location::from_wire(member.location.clone()), Location::default());
        let hosts = [&location, &unlabelled].map(|location| location.domain_at(&member.address).host);
        let is_beside = |row: &&NodeRow| {
            let names = [&row.addresses.ip, &row.addresses.hostname, &row.addresses.location.host];
            !row.dead && names.iter().any(|name| hosts.contains(&name.as_str()))
        };
        let mut beside = view.topology.nodes.values().filter(is_beside).peekable();
        beside.peek().is_some()
            && beside.all(|row| nodes.contains(&row.id) || view.topology.drained.contains(&row.id))
    };
    let voters = group.members.iter().filter(|member| member.voter);
    (voters.clone().count(), voters.filter(|member| !is_drained(member)).collect())
}

/// Returns a reason to wait if stopping the host of `nodes` would end the quorum only because another voter
/// is unreachable.
fn meta_wait_reason(view: &View, group: &v1::MembersReply, nodes: &[NodeId]) -> Option<String> {
    let (voters, others) = voters_elsewhere(view, group, nodes);
    let reachable = others.iter().filter(|member| member.reachable).count();
    let absent = others.iter().find(|member| !member.reachable)?;
    (2 * reachable <= voters && 2 * others.len() > voters).then(|| {
        format!(
            "the meta group has no quorum without this host while meta server {} is unreachable",
            absent.id
        )
    })
}

/// Returns the effects of stopping `nodes` that follow from the cluster's shape.
fn warnings(view: &View, group: &v1::MembersReply, nodes: &[NodeId]) -> Vec<String> {
    let refusal = |shard: &ShardRow| {
        let rows = shard.replicas.iter().filter_map(|id| view.topology.nodes.get(id));
        let left = rows.filter(|row| !nodes.contains(&row.id) && view.unready(row).is_none()).count();
        let (number, needed) = (shard.number, view.topology.replicas_for_writes(shard));
        (left < needed && !view.topology.runs_of(shard.id).is_empty()).then(|| {
            format!("shard {number} refuses writes while the drained nodes are down: it would have {left} of the {needed} replicas that writes need")
        })
    };
    let (voters, others) = voters_elsewhere(view, group, nodes);
    let outage = (others.len() < voters && 2 * others.len() <= voters)
        .then(|| "the meta group has no quorum while this host is down".to_owned());
    shards_replicated_by(view, nodes).filter_map(refusal).chain(outage).collect()
}

/// Returns each of `nodes` that is a primary, with its shard.
fn primaries<'v>(view: &'v View, nodes: &'v [NodeId]) -> impl Iterator<Item = (NodeId, &'v ShardRow)> {
    nodes.iter().filter_map(|node| view.topology.led_by(*node).map(|shard| (*node, shard)))
}

fn print_result(view: &View, nodes: &[NodeId], done: bool, drained: bool, json: bool) -> Ended {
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
    if !done && drained {
        primaries(view, nodes).for_each(|(_, shard)| output::line(preview(view, shard, nodes)));
    }
    Ended::Success
}

/// Returns the replicas of `shard` that could take over from a drained primary.
fn successors<'v>(view: &'v View, shard: &'v ShardRow) -> impl Iterator<Item = NodeId> {
    let is_able =
        |node: &NodeId| view.topology.nodes.get(node).is_some_and(|row| view.is_eligible(shard, row));
    shard.replicas.iter().copied().filter(is_able)
}

/// Describes what would become of `shard` if `nodes`, among them its primary, were drained.
fn preview(view: &View, shard: &ShardRow, nodes: &[NodeId]) -> String {
    let others = successors(view, shard).filter(|node| !nodes.contains(node));
    match Vec::from_iter(others.map(|node| view.address(node))).join(" or ") {
        none if none.is_empty() => {
            format!(
                "shard {} would keep its primary: each replica is drained, down, too small or not ready",
                shard.number
            )
        }
        addresses => format!("shard {} would fail over to {addresses}", shard.number),
    }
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
    match successors(view, shard).next() {
        Some(node) => {
            let at = view.address(node);
            format!(
                "shard {}: the failover starts when {at} has nearly caught up; a failed attempt is retried after a pause",
                shard.number
            )
        }
        None if shard.replicas.iter().any(|node| view.would_evict(shard, *node)) => {
            format!(
                "shard {}: its keys exceed the maxmemory of a replica, which must be raised first",
                shard.number
            )
        }
        None if shard.replicas.iter().any(|node| view.topology.drained.contains(node)) => {
            format!("shard {}: each replica is drained, down or not ready", shard.number)
        }
        None => view
            .unready_member(shard)
            .unwrap_or_else(|| format!("shard {}: no replica is in sync", shard.number)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, node, well};

    #[test]
    fn dry_run_names_the_successor_unless_it_is_drained_too() {
        let view = well();
        let preview_of = |nodes: &[NodeId]| preview(&view, &view.topology.shards[&SHARD], nodes);
        assert_eq!(preview_of(&[PRIMARY]), "shard 1 would fail over to 127.0.0.1:7002");
        assert!(preview_of(&[PRIMARY, REPLICA]).starts_with("shard 1 would keep its primary"));
    }

    #[test]
    fn drained_replica_may_not_stop_while_its_shard_is_not_served() {
        let mut view = well();
        assert_eq!(shard_wait_reason(&view, &[REPLICA]), None);
        assert!(shard_wait_reason(&view, &[PRIMARY]).is_some());
        node(&mut view, PRIMARY).dead = true;
        let reason = shard_wait_reason(&view, &[REPLICA]);
        assert_eq!(reason.as_deref(), Some("shard 1: its primary 127.0.0.1:7001 is not running"));
    }

    #[test]
    fn drained_host_may_not_stop_while_the_quorum_needs_it_in_place_of_another() {
        let mut view = well();
        node(&mut view, REPLICA).addresses.ip = "b".to_owned();
        let group = |voters: &[(&str, bool)]| {
            let voter = |&(host, reachable): &(&str, bool)| v1::Member {
                address: format!("{host}:7050"),
                voter: true,
                reachable,
                ..v1::Member::default()
            };
            v1::MembersReply { members: voters.iter().map(voter).collect(), ..v1::MembersReply::default() }
        };
        for (voters, waits, warns) in [
            (&[("a", true), ("b", true), ("c", true)][..], false, false),
            (&[("a", true), ("b", true), ("c", false)], true, false),
            (&[("a", true), ("d", true), ("c", false)], false, false),
            (&[("b", true)], false, true),
        ] {
            let group = group(voters);
            assert_eq!(meta_wait_reason(&view, &group, &[REPLICA]).is_some(), waits, "{voters:?}");
            assert_eq!(!warnings(&view, &group, &[REPLICA]).is_empty(), warns, "{voters:?}");
        }
        let one_down = group(&[("a", true), ("b", true), ("c", false)]);
        node(&mut view, PRIMARY).addresses.ip = "b".to_owned();
        assert_eq!(meta_wait_reason(&view, &one_down, &[REPLICA]), None, "the host's other node stays");
        view.topology.drained.insert(PRIMARY);
        assert!(meta_wait_reason(&view, &one_down, &[REPLICA]).is_some());
    }

    #[test]
    fn drain_warns_of_a_shard_that_would_refuse_writes() {
        for (name, value) in [("write-safety", "strict"), ("min-replicas-to-write", "1")] {
            let mut view = well();
            view.topology.settings.insert(name.to_owned(), value.to_owned());
            let warnings = warnings(&view, &v1::MembersReply::default(), &[REPLICA]);
            assert!(
                matches!(&warnings[..], [only] if only.starts_with("shard 1 refuses writes")),
                "{name}: {warnings:?}"
            );
        }
    }
}
