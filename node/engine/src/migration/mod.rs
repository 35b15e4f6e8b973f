//! Slots move from shard to shard while clients use them: the way of the data.
//!
//! 1. The cluster state has a migration whose target this node leads: it begins to import when its turn comes (`limits.rs`,
//!    [`Imports`], `target.rs`).
//! 2. The primary of the slots' owner judges who asks (`admission.rs`), copies the slots piece by piece and follows with what is
//!    written to them (`source.rs`, `relay.rs`); writers that are faster than that are slowed down (`pressure.rs`).
//! 3. Once little is missing it lets the slots go (`engine/slot_handoff.rs`), sends the rest and an end mark.
//! 4. The target says that it holds everything, and so does whoever may follow it (`replica_acks.rs`, rule `target-has-all-data`).
//! 5. The meta group commits the end: the slots have another owner, all at once. The same commit releases them at the
//!    source, which frees its keys (`release.rs`). Keys that no release covers are kept and reported (`control/unexplained.rs`).
//!
//! Nothing in here decides who owns a slot. Whatever breaks begins anew, for as long as the cluster state has the migration.

mod admission;
pub(crate) mod limits;
pub(crate) mod pressure;
pub(crate) mod relay;
pub mod release;
pub(crate) mod replica_acks;
pub(crate) mod source;
mod target;

use crate::engine::{Engine, flush};
use crate::view::lease::Lead;
use capstan_proto::migration::{Migration, MigrationId, Way};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// Between two pieces the clients of this worker have their turn, and are answered: it may not rest for long.
pub(crate) async fn give_way() {
    // The first time the worker only learns who is ready.
    for _ in 0..2 {
        tokio::task::yield_now().await;
        flush::depart();
    }
    // So has whoever waits for this core: left to itself the scheduler would let milliseconds pass.
    std::thread::yield_now();
}

/// An import that is stopped with its place in the list.
struct Import(JoinHandle<()>);

impl Drop for Import {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// What is being imported, and as which lead.
#[derive(Default)]
pub struct Imports(BTreeMap<(MigrationId, Lead), Import>);

impl Imports {
    /// Begins what the newest state has, and stops what it has no more.
    pub fn follow(&mut self, core: &Arc<Migrations>, lead: Option<Lead>) {
        let topology = core.engine.topology();
        let wanted = |migration: &&Migration| {
            migration.way == Way::Copied && lead.is_some_and(|lead| migration.target == Some(lead.shard))
        };
        let wanted: BTreeMap<MigrationId, &Migration> =
            topology.migrations.values().filter(wanted).map(|migration| (migration.id, migration)).collect();
        self.0.retain(|(id, of), _| lead == Some(*of) && wanted.contains_key(id));
        core.engine.report.keep_taken_in(|id| wanted.contains_key(id));
        for (id, migration) in wanted {
            let Some(lead) = lead else { continue };
            self.0.entry((id, lead)).or_insert_with(|| {
                let importing = target::run(Arc::clone(core), migration.clone(), lead);
                Import(core.engine.spawn(importing))
            });
        }
    }
}

/// What the migrations from and to this node share.
#[allow(missing_debug_implementations)]
pub struct Migrations {
    pub(crate) engine: Arc<Engine>,
    pub(crate) replication: Arc<crate::replication::Replication>,
    /// Slows down the writers of slots that leave, where they write too fast.
    pub pressure: pressure::Pressure,
    pub(crate) limits: limits::Limits,
}

#[cfg(test)]
mod tests;
