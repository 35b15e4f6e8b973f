//! Decides whether the source accepts a target's request for slots. It does no I/O.
//!
//! The requester must be the primary of the target of a known migration, this node must be the primary of the
//! source, and both must agree on the epochs of both shards. A target with an older or newer cluster state is
//! refused, and retries shortly.

use crate::replication::wire::migration::{MigrationRequest, Refusal};
use crate::view::View;
use crate::view::lease::PrimaryRole;
use capstan_proto::migration::{Migration, MigrationKind};

/// Validates the request of a migration's target for the slots. Returns this primary's shard and epoch, and
/// the migration.
pub(super) fn admit(request: &MigrationRequest, view: &View) -> Result<(PrimaryRole, Migration), Refusal> {
    let topology = view.topology();
    if topology.group != Some(request.group) {
        return Err(Refusal::OtherGroup);
    }
    let source = topology.shards.get(&request.source).filter(|shard| view.leads(shard));
    let source = source.ok_or(Refusal::NotPrimary)?;
    let fits = |migration: &&Migration| {
        migration.way == MigrationKind::Copied && migration.target == Some(request.target)
    };
    let migration = topology.migrations.get(&request.id()).filter(fits).ok_or(Refusal::NoMigration)?;
    let asks = topology.shards.get(&request.target).is_some_and(|target| {
        (target.epoch, target.primary, target.incarnation)
            == (request.target_epoch, request.node, request.incarnation)
    });
    match asks && source.epoch == request.source_epoch {
        true => Ok((PrimaryRole { shard: source.id, epoch: source.epoch }, migration.clone())),
        false => Err(Refusal::OtherEpoch),
    }
}
