//! Waits until the replicas of a MIGRATE's target have the keys. The source deletes the keys next, so a failover of
//! the target would otherwise lose them, however old they are.
//!
//! A cluster that has a standby waits for every replica. Otherwise an outdated replica could be promoted after the
//! slot has closed, and the standby would replace its own keys with that replica's copy of the slot.

use super::Target;
use capstan_node_engine::engine::Engine;
use capstan_node_resp::Error;
use capstan_proto::ids::NodeId;
use capstan_proto::topology::Topology;
use std::time::Duration;

/// The longest WAIT. After each, the replicas are counted again, in case one has failed.
const WAIT_STEP_MAX: Duration = Duration::from_millis(100);

impl Target {
    /// Waits until everything that was sent is on the replicas that could replace the target, if the target is a
    /// node of this cluster. Without a standby, it does not wait if the target's user may not run WAIT, or if WAIT
    /// is renamed.
    pub(crate) async fn until_replicated(&mut self, engine: &Engine) -> Result<(), Error> {
        let deadline = engine.now().after(self.step_timeout);
        let step_ms = WAIT_STEP_MAX.min(self.step_timeout / 2).as_millis().max(1).to_string();
        loop {
            let wanted = count_promotable_replicas(&engine.topology(), self.node);
            if wanted == 0 {
                return Ok(());
            }
            let reply = self.ask(&[b"WAIT", wanted.to_string().as_bytes(), step_ms.as_bytes()]).await?;
            let text = reply.text().unwrap_or_else(|| "neither a number nor a text".to_owned());
            let has_standby = has_standby(&engine.topology());
            let is_wait_refused = text.starts_with("NOPERM") && !self.has_logged_out(&text)
                || text.starts_with("ERR unknown command");
            let why = match reply.integer().and_then(|count| usize::try_from(count).ok()) {
                Some(count) if count >= wanted => return Ok(()),
                Some(_) if engine.now() < deadline => continue,
                Some(count) if has_standby => format!(
                    "only {count} of {wanted} replicas have answered in time, and a cluster with a standby needs all \
                     of them: bring the others back, or remove them"
                ),
                Some(count) => format!("only {count} of {wanted} replicas have answered in time"),
                None if is_wait_refused && !has_standby => return Ok(()),
                None => text.trim_end().to_owned(),
            };
            return Err(Error::err(format!(
                "the target has not replicated the keys, which stay here too: {why}"
            )));
        }
    }
}

fn has_standby(topology: &Topology) -> bool {
    topology.pairing.as_ref().is_some_and(|pairing| pairing.role.is_source())
}

/// Counts the replicas of the primary `node`: all of them in a cluster with a standby, and otherwise those that are
/// in sync and have not failed.
pub(crate) fn count_promotable_replicas(topology: &Topology, node: Option<NodeId>) -> usize {
    let Some(shard) = node.and_then(|node| topology.led_by(node)) else { return 0 };
    let replicas = shard.replicas.iter().filter_map(|id| topology.nodes.get(id));
    replicas.filter(|row| has_standby(topology) || !row.is_failed() && row.is_recorded_in_sync()).count()
}
