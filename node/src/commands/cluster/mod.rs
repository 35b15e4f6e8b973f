//! CLUSTER and the related commands READONLY, READWRITE and ASKING.
//!
//! Queries are answered from this node's view of the cluster state. Changes are proposed to the meta group
//! (see `change`).

mod change;
pub(crate) mod dragonfly;
mod epochs;
mod failover;
mod keys;
mod members;
mod migration;
mod rows;
mod slots;

pub(crate) use change::{exec_cluster_changes, may_gather};
pub(crate) use rows::ROWS;

use super::{Args, Ctx, Outcome};
use crate::commands::framework::session::own_ip;
use capstan_node_engine::view::View;
use capstan_node_engine::view::render::info::{self, Lease};
use capstan_node_engine::view::render::nodes;
use capstan_node_resp::Error;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::slot::Slot;
use capstan_proto::topology::NodeRow;

fn info(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let now = ctx.core.engine.serving.now(&*ctx.core.engine.env.clock);
    let lease = if ctx.core.engine.serving.covers(now) { Lease::Valid } else { Lease::Expired };
    let text = info::text(&ctx.core.engine.view_now(), lease);
    ctx.out.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

fn myid(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let me = ctx.core.engine.view_now().me();
    ctx.out.bulk(me.to_string().as_bytes());
    Ok(())
}

/// `CLUSTER MYSHARDID`. A node that is in no shard replies with its own node id.
fn myshardid(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let view = ctx.core.engine.view_now();
    let shard = view.shard().map_or(ShardId(view.me().0), |shard| shard.id);
    ctx.out.bulk(shard.to_string().as_bytes());
    Ok(())
}

fn nodes(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let view = ctx.core.engine.view_now();
    let text = view.nodes_text(own_ip(ctx.session));
    ctx.out.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

fn owners(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.core.engine.view_now().for_redirects().slots_reply(own_ip(ctx.session), ctx.out);
    Ok(())
}

fn shards(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.core.engine.view_now().for_redirects().shards_reply(
        &own_ip(ctx.session).ip,
        ctx.core.engine.log.last().batch.0,
        ctx.out,
    );
    Ok(())
}

/// `CLUSTER LINKS`. The list is always empty, because nodes do not gossip.
fn links(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.array(0);
    Ok(())
}

fn keyslot(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    ctx.out.int(Slot::of_key(args.at(2)).number().into());
    Ok(())
}

/// Looks up a node by its textual `id`. Fails with "Unknown node" if it is not in the view.
fn node_by_id<'v>(view: &'v View, id: &[u8]) -> Result<&'v NodeRow, Error> {
    let text = String::from_utf8_lossy(&id[..id.len().min(128)]);
    let row = text.to_ascii_lowercase().parse::<NodeId>().ok().and_then(|id| view.node(id));
    row.ok_or_else(|| Error::err(format!("Unknown node {text}")))
}

fn replicas(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let view = ctx.core.engine.view_now();
    let primary = node_by_id(&view, args.at(2))?;
    if view.shown_primary_of(primary).is_some() {
        return Err(Error::err("The specified node is not a master"));
    }
    let ids = view.shard_of(primary).map_or(&[][..], |shard| &shard.replicas);
    let own_ip = own_ip(ctx.session);
    let follows = |row: &&NodeRow| view.shown_primary_of(row) == Some(primary.id);
    let rows: Vec<&NodeRow> = ids.iter().filter_map(|id| view.node(*id)).filter(follows).collect();
    ctx.out.array(rows.len());
    for row in rows {
        let mut line = String::new();
        nodes::line(&view, row, &own_ip, &mut line);
        ctx.out.bulk(line.as_bytes());
    }
    Ok(())
}

/// `CLUSTER COUNT-FAILURE-REPORTS`. Only the meta group reports failures, so the count is 0 or 1.
fn count_failure_reports(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let view = ctx.core.engine.view_now();
    ctx.out.int(view.shows_failed(node_by_id(&view, args.at(2))?).into());
    Ok(())
}

/// `CLUSTER SAVECONFIG`. There is nothing to save: before the node acts on a version of the cluster state, it
/// writes to disk what it needs from that version at its next start.
fn ok(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.ok();
    Ok(())
}

fn readonly(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.session.readonly = true;
    ctx.out.ok();
    Ok(())
}

fn readwrite(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.session.readonly = false;
    ctx.out.ok();
    Ok(())
}

fn asking(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.session.asking = true;
    ctx.out.ok();
    Ok(())
}

#[cfg(test)]
mod tests;
