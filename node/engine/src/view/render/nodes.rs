//! `CLUSTER NODES`: one line per node. Every line ends with a line feed, because redis-cli ignores a line
//! without one.
//!
//! `id ip:port@peer-port[,hostname] flags primary ping pong config-epoch link slots...`

use crate::view::{LocalEndpoint, View};
use capstan_proto::migration::Mark;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::fmt::Write;

/// Returns the text of `CLUSTER NODES`.
#[must_use]
pub(crate) fn text(view: &View, reached: &LocalEndpoint<'_>) -> String {
    let mut text = String::new();
    for node in view.nodes() {
        line(view, node, reached, &mut text);
        text.push('\n');
    }
    text
}

/// Appends the line of one node, without the line feed. `CLUSTER REPLICAS` uses this too.
pub fn line(view: &View, node: &NodeRow, reached: &LocalEndpoint<'_>, out: &mut String) {
    let shard = view.shard_of(node);
    let primary = view.shown_primary_of(node);
    let is_me = node.id == view.me();
    let at = &node.addresses;
    // Writing to a String cannot fail.
    let _ = write!(
        out,
        "{} {}:{}@{}",
        node.id,
        view.ip(node, &reached.ip),
        at.port_for(reached.is_tls),
        at.peer_port
    );
    if !at.hostname.is_empty() {
        let _ = write!(out, ",{}", at.hostname);
    }
    out.push(' ');
    if is_me {
        out.push_str("myself,");
    }
    out.push_str(if primary.is_some() { "slave" } else { "master" });
    if view.shows_failed(node) {
        out.push_str(",fail");
    }
    if at.ip.is_empty() && !is_me {
        out.push_str(",noaddr");
    }
    match primary {
        Some(primary) => {
            let _ = write!(out, " {primary}");
        }
        None => out.push_str(" -"),
    }
    // Nodes do not ping each other, because the meta group monitors them. The pong time is when this view was
    // installed.
    let pong = if is_me { 0 } else { view.installed().0 };
    // A failed former primary is still shown as a primary. Give it config epoch 0, so that no two primaries
    // show the same one.
    let of_shard = shard.filter(|shard| primary.is_some() || shard.primary == node.id);
    let epoch = if is_me { view.own_epoch().0 } else { of_shard.map_or(0, |shard| shard.config_epoch.0) };
    let link = if view.shows_failed(node) { "disconnected" } else { "connected" };
    let _ = write!(out, " 0 {pong} {epoch} {link}");
    if let Some(shard) = shard.filter(|shard| shard.primary == node.id) {
        slots(view, shard, out);
        if is_me {
            open_slots(view, shard, out);
        }
    }
    if let Some(staged) = view.staged().filter(|_| is_me) {
        staged.slots.iter().for_each(|run| out.push_str(&format!(" {run}")));
    }
}

/// Appends the shard's MIGRATING and IMPORTING slots, each with the primary on the other side.
fn open_slots(view: &View, shard: &ShardRow, out: &mut String) {
    let primary = |shard| view.topology().shards.get(shard).map(|shard| shard.primary);
    for ((slot, _), mark) in view.topology().open.iter().filter(|((_, at), _)| *at == shard.id) {
        let (sign, other) = match mark {
            Mark::Migrating { to } => ("->-", primary(to)),
            Mark::Importing { from: owner } | Mark::Emptying { to: owner } => ("-<-", primary(owner)),
        };
        if let Some(other) = other {
            let _ = write!(out, " [{slot}{sign}{other}]");
        }
    }
}

fn slots(view: &View, shard: &ShardRow, out: &mut String) {
    for run in view.runs_of(shard.id) {
        let _ = match run.first == run.last {
            true => write!(out, " {}", run.first),
            false => write!(out, " {}-{}", run.first, run.last),
        };
    }
}
