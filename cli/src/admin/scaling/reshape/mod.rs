//! `rebalance`, `remove-node`, `repair` and `apply`: the subcommands that change the layout of a cluster.
//!
//! Each reads the cluster state once and builds a [`plan`]: a list of [`step`]s. `--dry-run` prints that
//! list, and [`execute`] receives only that list, so nothing is done that was not shown. Whether a step is
//! done follows from the cluster state alone, so an interrupted subcommand resumes by planning again.

pub(super) mod apply;
mod balance;
mod declared;
mod dragonfly;
mod execute;
mod expansion;
mod keys;
mod load;
mod node_settings;
mod plan;
pub(in crate::admin) mod rebalance;
mod recheck;
pub(super) mod remove;
pub(super) mod repair;
pub(super) mod room;
mod safety;
mod show;
mod step;
#[cfg(test)]
mod tests;
mod tuning;
