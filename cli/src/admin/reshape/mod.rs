//! The verbs that give a cluster another shape: `rebalance`, `remove-node`, `repair`, `apply`.
//!
//! Each looks at the cluster once and writes a [`course`]: a list of [`deed`]s. That list is what `--dry-run` prints, and it is
//! all that [`carry`] is given, so nothing is done that was not shown. A deed knows from the cluster state alone whether it is
//! done, and nothing is remembered anywhere else: whoever was interrupted asks again, and gets the course from there.

mod apply;
mod balance;
mod carry;
mod course;
mod declared;
mod deed;
mod keys;
mod rebalance;
mod remove;
mod repair;
mod show;
#[cfg(test)]
mod tests;

use crate::args::reshape::ReshapeVerb;
use crate::output::Ended;

pub(super) async fn run(verb: ReshapeVerb) -> Result<Ended, Ended> {
    match verb {
        ReshapeVerb::Rebalance(args) => rebalance::run(args).await,
        ReshapeVerb::RemoveNode(args) => remove::run(args).await,
        ReshapeVerb::Repair(args) => repair::run(args).await,
        ReshapeVerb::Apply(args) => apply::run(args).await,
    }
}
