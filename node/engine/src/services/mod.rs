//! Connects persistence and the jobs that move data to one engine, and provides the peer port.

pub mod gateway_link;
pub mod peer_port;
pub mod pubsub_link;
pub mod search_link;
pub mod witness_link;

use crate::backup::Backups;
use crate::engine::Engine;
use crate::key_moves::KeyMoves;
use crate::migration::Migrations;
use crate::persistence::{Frontend, Persistence};
use crate::replication::{Replication, urge_replicas};
use std::sync::{Arc, Weak};

/// The parts of a data node that the control path builds on: the engine, persistence, replication, migration
/// and backup.
#[allow(missing_debug_implementations)]
pub struct Services {
    /// The data, the log and the view.
    pub engine: Arc<Engine>,
    /// WAL, checkpoints and dumps.
    pub disk: Arc<Persistence>,
    /// The link to this node's primary, or the sessions with its replicas.
    pub replication: Arc<Replication>,
    /// Slot migrations.
    pub migrations: Arc<Migrations>,
    /// The moves of single keys to and from other shards.
    pub key_moves: Arc<KeyMoves>,
    pub(crate) backups: Arc<Backups>,
    /// The data path to or from the other cluster of a pair.
    pub standby: Arc<crate::standby::Standby>,
    /// The handler for messages that other nodes publish.
    pub subscribers: std::sync::OnceLock<Weak<dyn pubsub_link::Subscribers>>,
    /// The handler for the searches of other nodes.
    pub searcher: std::sync::OnceLock<Weak<dyn search_link::Searcher>>,
    /// The handler for the links of gateways.
    pub link_acceptor: std::sync::OnceLock<Weak<dyn gateway_link::LinkAcceptor>>,
    /// The connections on which primaries ask this node for promises.
    pub witness_links: witness_link::WitnessLinks,
}

impl Services {
    /// Builds the parts. Starts no task and opens no file.
    #[must_use]
    pub fn new(engine: Arc<Engine>, frontend: Weak<dyn Frontend>) -> Arc<Self> {
        let disk = Persistence::new(engine.clone(), frontend, urge_replicas);
        let replication = Arc::new(Replication::new(disk.clone()));
        let (pressure, limits, restoring) = Default::default();
        let migrations =
            Migrations { engine: engine.clone(), replication: replication.clone(), pressure, limits };
        let backups = Backups { engine: engine.clone(), disk: disk.clone(), restoring };
        Arc::new(Self {
            standby: crate::standby::Standby::new(disk.clone()),
            key_moves: KeyMoves::new(replication.clone()),
            engine,
            disk,
            replication,
            migrations: migrations.into(),
            backups: backups.into(),
            subscribers: Default::default(),
            searcher: Default::default(),
            link_acceptor: Default::default(),
            witness_links: Default::default(),
        })
    }

    /// Creates a node without the command and client layers.
    #[cfg(test)]
    pub(crate) fn bare(env: capstan_proto::env::Env, config: crate::config::Config) -> Arc<Self> {
        enum NoFrontend {}
        impl Frontend for NoFrontend {
            fn import(
                &self,
                _: &crate::persistence::import::sources::Source,
            ) -> Result<(), crate::persistence::import::ImportError> {
                match *self {}
            }
            fn serve_blocked_clients(&self) {
                match *self {}
            }
            fn has_clients(&self) -> bool {
                match *self {}
            }
        }
        Self::new(Engine::new(env, config, crate::engine::stats::Stats::new([])), Weak::<NoFrontend>::new())
    }
}
