//! The data path of slot migration, which moves slots between shards while clients use them.
//!
//! 1. When the cluster state has a migration whose target this node leads, the node starts importing as soon
//!    as its limits allow (`limits.rs`, [`Imports`], `target.rs`).
//! 2. The source's primary validates the request (`admission.rs`), copies the slots piece by piece, and
//!    relays new writes to them (`source.rs`). Writers that outrun the copy are slowed down
//!    (`pressure.rs`).
//! 3. When little is left, the source pauses the slots (`engine/slot_handoff.rs`), and sends the rest and an
//!    end marker.
//! 4. The target reports completion once it and every replica that could succeed it have all the data
//!    (`replica_acks.rs`, rule `target-has-all-data`).
//! 5. The meta group changes the owner of all the slots in one commit. The same commit releases them at the
//!    source, which frees its keys (`release.rs`). Keys that no release covers are kept and reported
//!    (`control/unexplained.rs`).
//!
//! Nothing in this module decides who owns a slot. After any failure the copy restarts, for as long as the
//! cluster state has the migration.

mod admission;
pub(crate) mod limits;
pub(crate) mod pressure;
pub mod release;
pub(crate) mod replica_acks;
mod room;
pub(crate) mod source;
mod target;

use crate::engine::Engine;
use crate::view::lease::PrimaryRole;
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// A running import task, which is aborted when dropped.
struct Import(JoinHandle<()>);

impl Drop for Import {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The tasks that import migrating slots into this node. Each is keyed by its migration, and by the shard and
/// epoch in which this node is the primary.
#[derive(Default)]
pub struct Imports(BTreeMap<(MigrationId, PrimaryRole), Import>);

impl Imports {
    /// Starts the imports that the newest cluster state calls for, and stops all others.
    pub fn follow(&mut self, core: &Arc<Migrations>, primary_role: Option<PrimaryRole>) {
        let topology = core.engine.topology();
        let wanted = |migration: &&Migration| {
            migration.way == MigrationKind::Copied
                && primary_role.is_some_and(|primary_role| migration.target == Some(primary_role.shard))
        };
        let wanted: BTreeMap<MigrationId, &Migration> =
            topology.migrations.values().filter(wanted).map(|migration| (migration.id, migration)).collect();
        self.0.retain(|(id, of), _| primary_role == Some(*of) && wanted.contains_key(id));
        core.engine.report.retain_imports(|id| wanted.contains_key(id));
        for (id, migration) in wanted {
            let Some(primary_role) = primary_role else { continue };
            self.0.entry((id, primary_role)).or_insert_with(|| {
                let importing = target::run(Arc::clone(core), migration.clone(), primary_role);
                Import(core.engine.spawn(importing))
            });
        }
    }
}

/// The state shared by all migrations to and from this node.
#[allow(missing_debug_implementations)]
pub struct Migrations {
    pub(crate) engine: Arc<Engine>,
    pub(crate) replication: Arc<crate::replication::Replication>,
    /// Slows down writers that outrun the copy of outgoing slots.
    pub pressure: pressure::Pressure,
    pub(crate) limits: limits::Limits,
}

#[cfg(test)]
mod tests;
