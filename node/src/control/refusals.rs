//! Reports why this node currently refuses clients, for heartbeats, usage reports, INFO and metrics.
//!
//! Each condition calls the same function as the code that refuses a command or a connection, so a report
//! cannot differ from what clients see. A new refusal that depends on the node's state belongs here too.

use super::Control;
use crate::acl::Trust;
use capstan_node_engine::config::{Key, Mode};
use capstan_proto::refusal::{Refusal, Refusals};

impl Control {
    /// Returns the reasons that hold now. It waits for no lane and no disk.
    pub(crate) fn refusals(&self) -> Refusals {
        let (engine, disk) = (&self.engine, &self.services.disk);
        let (view, now) = (engine.view(), engine.now());
        let shard = view.shard().filter(|_| engine.mode == Mode::Cluster);
        let is_replica = shard.is_some_and(|shard| shard.primary != view.me());
        let takes_writes = !is_replica && (shard.is_some() || engine.mode != Mode::Cluster);
        let trust = self.acl.trust(now);
        let holds = |refusal: &Refusal| match refusal {
            Refusal::ClusterDown => shard.is_some() && !view.is_up(),
            Refusal::NoLease => shard.is_some() && !is_replica && !engine.serving.covers(now),
            Refusal::UsersUnconfirmed => {
                matches!(trust, Trust::Lapsed | Trust::CutOff) && self.acl.remaining_wait(now).is_none()
            }
            Refusal::Loading => {
                // A replica in a cluster with slots redirects its readers instead.
                let lacks_copy = is_replica && engine.is_in_plain_group() && !view.has_complete_copy();
                disk.is_loading() || trust == Trust::Unknown || lacks_copy
            }
            Refusal::OutOfMemory => takes_writes && engine.memory.refuses_writes(),
            Refusal::DiskFailed => takes_writes && disk.has_disk_failed(),
            Refusal::TooFewReplicas => takes_writes && engine.log.lacks_replicas(),
            Refusal::MaxClients => self.clients.refuses_connections(engine.config.size(Key::Maxclients), now),
        };
        Refusal::ALL.into_iter().filter(holds).collect()
    }
}
