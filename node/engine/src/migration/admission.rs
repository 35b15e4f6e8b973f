//! Whether a node that dials for slots gets them, and from where. Pure.
//!
//! Only the primary of the target of a migration that this node knows of, while this node leads the slots' owner, and both
//! know the same epochs of both shards. One that knows less than we do, or more, asks again in a moment.

use crate::replication::wire::migration::{Refusal, Wish};
use crate::view::View;
use crate::view::lease::Lead;
use capstan_proto::migration::{Migration, Way};

/// Judges a target's first words. What it is sent is what this node makes as this lead.
pub(super) fn judge(wish: &Wish, view: &View) -> Result<(Lead, Migration), Refusal> {
    let topology = view.topology();
    if topology.group != Some(wish.group) {
        return Err(Refusal::OtherGroup);
    }
    let source = topology.shards.get(&wish.source).filter(|shard| view.leads(shard));
    let source = source.ok_or(Refusal::NotPrimary)?;
    let fits = |migration: &&Migration| migration.way == Way::Copied && migration.target == Some(wish.target);
    let migration = topology.migrations.get(&wish.id()).filter(fits).ok_or(Refusal::NoMigration)?;
    let asks = topology.shards.get(&wish.target).is_some_and(|target| {
        (target.epoch, target.primary, target.incarnation) == (wish.target_epoch, wish.node, wish.incarnation)
    });
    match asks && source.epoch == wish.source_epoch {
        true => Ok((Lead { shard: source.id, epoch: source.epoch }, migration.clone())),
        false => Err(Refusal::OtherEpoch),
    }
}
