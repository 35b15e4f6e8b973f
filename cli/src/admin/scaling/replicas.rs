//! `capstan add-node` and `capstan replicate`: add a node to a shard or move it to another shard, and wait
//! for its full sync.

use crate::admin::client::{Client, connect};
use crate::admin::view::{Role, View};
use crate::admin::{admission, change, health, in_sync, names, prompt};
use crate::args::scaling::{AddNodeArgs, ReplicateArgs};
use crate::output::{self, Code, Ended};
use crate::progress::StatusLines;
use capstan_meta::planner::placement::Overlap;
use capstan_proto::env::Env;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::topology::{NodeRow, ShardRow};
use serde::Serialize;
use std::time::Duration;

#[derive(Serialize)]
struct JoinReport<'a> {
    /// `false` for a dry run.
    done: bool,
    node: &'a str,
    /// `None` for a new shard, which has no number yet.
    shard: Option<u32>,
    role: &'static str,
    said: &'a str,
}

/// The role that a node is to get.
struct Assignment {
    node: NodeId,
    address: String,
    /// The id and number of the shard to replicate, or `None` to become the primary of a new shard.
    shard: Option<(ShardId, u32)>,
    /// A note on what happens to the keys that the node already has.
    note: Option<String>,
}

impl Assignment {
    fn describe(&self) -> String {
        let role = match self.shard {
            Some((_, number)) => format!("{} is a replica of shard {number}", self.address),
            None => format!("{} is the primary of a new shard, which has no slots yet", self.address),
        };
        [role].into_iter().chain(self.note.clone()).collect::<Vec<_>>().join("; ")
    }

    fn print_result(&self, done: bool, json: bool) -> Ended {
        let (said, shard) = (self.describe(), self.shard.map(|(_, number)| number));
        if json {
            let role = if shard.is_some() { "replica" } else { "primary" };
            output::json(&JoinReport { done, node: &self.address, shard, role, said: &said });
        } else {
            output::line(if done { said } else { format!("would be done: {said}") });
        }
        Ended::Success
    }
}

pub(super) async fn add(args: AddNodeArgs) -> Result<Ended, Ended> {
    let json = args.request.options.json;
    let mut client = connect(&args.request.options)?;
    let view = View::fetch(&mut client).await?;
    let node = names::free_node(&view, &args.node).map_err(Ended::refused)?;
    let role = if args.new_shard { Role::Primary } else { Role::Replica };
    let (view, note) = match admission::unassigned(&view, [node]).is_empty() {
        true => (view, None),
        false => admission::admit(&mut client, view, node, role, args.keys, &args.request.options).await?,
    };
    let Some(row) = view.topology.nodes.get(&node) else { return Err(Ended::refused("the node is gone")) };
    let shard = match (&args.shard, args.new_shard, row.shard) {
        (Some(text), _, _) => Some(names::shard(&view, text).map_err(Ended::refused)?),
        (None, true, _) => None,
        // The node has already joined: this is a rerun after an interruption.
        (None, false, Some(own)) => Some(own),
        (None, false, None) => Some(neediest(&view, row).ok_or_else(|| {
            Ended::refused("the cluster has no shard yet: `capstan create` forms a cluster, and --new-shard creates one shard")
        })?),
    };
    shard.map_or(Ok(()), |shard| admission::must_have_copy(&view, shard)).map_err(Ended::refused)?;
    let part = new_assignment(&view, node, shard, note);
    if args.step.dry_run {
        return Ok(part.print_result(false, json));
    }
    let joined = row.shard.is_some() && row.shard == shard;
    if !joined {
        let new_shard = if shard.is_some() { Vec::new() } else { change::new_shard_id().0.to_vec() };
        let to = shard.map(|shard| shard.0.to_vec().into());
        let join = v1::JoinVerb { node: node.0.to_vec().into(), shard: to, new_shard: new_shard.into() };
        change::ask(&mut client, args.request.request_id, Verb::Join(join)).await?;
    }
    finish_when_synced(&mut client, &part, args.wait.seconds, json).await
}

pub(super) async fn replicate(args: ReplicateArgs) -> Result<Ended, Ended> {
    let json = args.request.options.json;
    let mut client = connect(&args.request.options)?;
    let view = View::fetch(&mut client).await?;
    let node = names::node(&view, &args.node).map_err(Ended::refused)?;
    let shard = names::shard(&view, &args.shard).map_err(Ended::refused)?;
    let (view, note) =
        admission::admit(&mut client, view, node, Role::Replica, args.keys, &args.request.options).await?;
    admission::must_have_copy(&view, shard).map_err(Ended::refused)?;
    let part = new_assignment(&view, node, Some(shard), note);
    if args.steps.dry_run {
        return Ok(part.print_result(false, json));
    }
    let left = view.shards().into_iter().find(|row| row.replicas.contains(&node) && row.id != shard);
    let question = left.and_then(|left| match in_sync::refusal_without_one(&view, left) {
        Some(why) => {
            Some(format!("Without {}, shard {} refuses writes: {why}. Move it?", part.address, left.number))
        }
        None => (left.replicas.len() == 1)
            .then(|| format!("{} is the only replica of shard {}. Move it?", part.address, left.number)),
    });
    if let Some(question) = question {
        prompt::confirm_on(&mut client, &view, args.steps, &question).await?;
    }
    let verb = v1::ReplicateVerb { node: node.0.to_vec().into(), shard: shard.0.to_vec().into() };
    change::ask(&mut client, args.request.request_id, Verb::Replicate(verb)).await?;
    finish_when_synced(&mut client, &part, args.wait.seconds, json).await
}

fn new_assignment(view: &View, node: NodeId, shard: Option<ShardId>, note: Option<String>) -> Assignment {
    let shard = shard.and_then(|id| view.topology.shards.get(&id)).map(|shard| (shard.id, shard.number));
    Assignment { node, address: view.address(node), shard, note }
}

async fn finish_when_synced(
    client: &mut Client,
    part: &Assignment,
    seconds: u64,
    json: bool,
) -> Result<Ended, Ended> {
    if part.shard.is_some() {
        until_in_sync(client, part.node, seconds, json).await?;
    }
    Ok(part.print_result(true, json))
}

/// Picks the shard that most needs another replica. It prefers shards that still have a copy, then those with
/// the fewest running replicas, then those with the fewest members in the zone and on the host of `node`.
fn neediest(view: &View, node: &NodeRow) -> Option<ShardId> {
    let need = |shard: &&&ShardRow| {
        let members = [&shard.primary].into_iter().chain(&shard.replicas);
        let living: Vec<&NodeRow> =
            members.filter_map(|id| view.topology.nodes.get(id)).filter(|row| !row.dead).collect();
        let replicas = living.iter().filter(|row| view.role(row) == Role::Replica).count();
        let overlap = Overlap::of(node.domain(), &Vec::from_iter(living.iter().map(|row| row.domain())));
        (health::has_no_copy(view, shard), replicas, overlap, shard.number)
    };
    view.shards().iter().min_by_key(need).map(|shard| shard.id)
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits up to `seconds` until a replica could take over. The sync continues even if this subcommand exits.
async fn until_in_sync(client: &mut Client, node: NodeId, seconds: u64, json: bool) -> Result<(), Ended> {
    let clock = Env::real().clock;
    let until = clock.boot().after(Duration::from_secs(seconds));
    let mut progress = StatusLines::new(json);
    loop {
        let view = View::fetch(client).await?;
        let Some(row) = view.topology.nodes.get(&node) else {
            return Err(Ended::refused("the node is gone"));
        };
        if row.shard.is_none() {
            return Err(Ended::refused("the node has left its shard again: see `capstan history`"));
        }
        let Some(state) = view.unready(row) else { return Ok(()) };
        row.shard.map_or(Ok(()), |shard| admission::must_have_copy(&view, shard)).map_err(Ended::refused)?;
        let address = view.address(node);
        let unserved = view
            .topology
            .shards
            .values()
            .find(|it| Some(it.id) == row.shard && !view.holds_lease(it.primary));
        let doing = match unserved {
            Some(shard) => format!("waiting for shard {} to be served (`capstan check`)", shard.number),
            None => state.to_string(),
        };
        if clock.boot() >= until {
            let message =
                format!("{address} is a replica, and still {doing}: `capstan nodes` shows when it is done");
            return Err(Ended::Failure { code: Code::Unknown, message });
        }
        progress.print(&format!("{address} is {doing}"));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, SHARD, free, node, well};
    use capstan_proto::topology::Row;

    #[test]
    fn node_joins_the_shard_with_the_fewest_replicas_by_default() {
        let mut view = well();
        let (other, lead) = (ShardId([8; 20]), NodeId([3; 20]));
        let row = NodeRow { shard: Some(other), ..free(lead, "10.0.0.1", 7003) };
        view.topology.set(Row::Node(row));
        let shard = view.topology.shards[&SHARD].clone();
        view.topology.set(Row::Shard(ShardRow {
            id: other,
            number: 2,
            primary: lead,
            replicas: Vec::new(),
            ..shard
        }));
        let fresh = free(NodeId([4; 20]), "10.0.0.1", 7004);
        assert_eq!(neediest(&view, &fresh), Some(other), "it has no replica at all");
        node(&mut view, REPLICA).dead = true;
        assert_eq!(
            neediest(&view, &fresh),
            Some(SHARD),
            "both have none; the other's primary is on this machine"
        );
    }
}
