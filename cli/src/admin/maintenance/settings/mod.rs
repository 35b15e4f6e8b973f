//! `capstan settings`: shows and changes settings, both the cluster-wide ones and those that each node has.
//!
//! The meta group stores a cluster-wide setting ([`cluster_wide`]). A node's own setting is only on that
//! node, so every node is asked: [`survey`] gathers the values, [`show`] prints them, and [`change_nodes`]
//! changes one. Storing those in the meta group too would give them a second source beside each node's
//! configuration, and nodes of different sizes need different values.

mod change_nodes;
mod cluster_wide;
mod show;
pub(in crate::admin) mod survey;

pub(crate) use cluster_wide::validate;

use crate::args::maintenance::{SettingsArgs, SettingsCommand};
use crate::output::Ended;
use capstan_node::config::{ROWS, Scope, rows};
use capstan_proto::settings::closest;

pub(super) async fn run(args: SettingsArgs) -> Result<Ended, Ended> {
    let options = &args.options;
    match (&args.command, args.node_setting()) {
        (Some(SettingsCommand::Nodes { pattern, all, shard }), _) => {
            let selection = survey::Selection::of(pattern.as_deref(), *all);
            show::many(options, selection, shard.as_deref()).await
        }
        (Some(SettingsCommand::Get { shard, .. }), Some(row)) => {
            show::one(options, row, shard.as_deref()).await
        }
        (Some(SettingsCommand::Set { value, shard, .. }), Some(row)) => {
            change_nodes::run(options, args.step.into(), row, value, shard.as_deref()).await
        }
        (Some(SettingsCommand::Get { name, shard }), None) => {
            cluster_wide::get(options, name, shard.as_deref()).await.map_err(|ended| with_hint(ended, name))
        }
        (Some(SettingsCommand::Set { name, value, shard, request_id }), None) => {
            let changing = cluster_wide::set(options, args.step, name, value, shard.as_deref(), *request_id);
            changing.await.map_err(|ended| with_hint(ended, name))
        }
        (None, _) => cluster_wide::list(options).await,
    }
}

/// Adds a hint to a failure if `name` looks like a mistyped setting of the nodes.
fn with_hint(ended: Ended, name: &str) -> Ended {
    let meant = closest(name, ROWS.iter().map(|row| row.name)).filter(|_| rows::find(name).is_none());
    match (ended, meant.and_then(rows::find).filter(|row| row.scope == Scope::Node)) {
        (Ended::Failure { code, message }, Some(row)) => {
            Ended::Failure { code, message: format!("{message}; the nodes have a setting '{}'", row.name) }
        }
        (ended, _) => ended,
    }
}
