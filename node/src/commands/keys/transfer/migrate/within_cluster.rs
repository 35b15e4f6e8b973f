//! The steps of a MIGRATE whose target is another shard of this cluster, from feature level 11 on.
//! [`capstan_node_engine::key_moves`] describes the protocol.

use super::job::{CHANGED, MigrateJob, Outcome};
use super::part::Part;
use crate::clients::outgoing::Target;
use capstan_node_engine::key_moves::KeyMove;
use capstan_node_resp::Error;
use tokio::time::timeout;

const NO_ANSWER: &str = "the target has not said in time which of the keys it already has, so none was sent";
const NOT_STORED: &str = "the target has not replicated the keys: its disk, its replicas or the meta group have not answered in time";
const REPLICAS_LAG: &str =
    "a replica of this node has not answered in time, so the keys were not removed here";

impl MigrateJob {
    /// Moves the keys to `target`, starting with `first`, if that was read already.
    pub(super) async fn move_to_shard(
        mut self: Box<Self>,
        key_move: KeyMove,
        target: Target,
        first: Option<Part>,
    ) -> Option<Outcome> {
        self.ticket = Some(key_move.ticket().to_string());
        let (is_owner, step_timeout) = (self.is_owner(), self.order.timeout);
        let mut target = Some(target);
        if is_owner || self.delete_already_moved(&key_move).await {
            self = self.send_all(&mut target, first).await?;
        }
        let is_connected = target.is_some();
        self.keep_connection(target);

        let mut conditions = None;
        if is_connected && self.has_arrivals() && self.until_removable(&key_move).await {
            let removed;
            (self, removed) = self.with_lanes(Self::remove).await?;
            if let Some((are_all_removed, removal)) = removed {
                key_move.record_deletion();
                conditions = Some(removal);
                if !are_all_removed {
                    self.fail(Error::err(CHANGED));
                }
            }
        }
        let (mut job, conditions) = match conditions {
            Some(removal) => (self, removal),
            None => self.conditions_of_a_read().await?,
        };

        let (failure, engine) = (job.failure.take(), job.core.engine.clone());
        let finishing = engine.spawn(async move {
            key_move.finish(job.doubtful_keys()).await;
            job.release();
        });
        // A shard that does not own the slot waits for the handover, because the tool closes the slot here next.
        if !is_owner && failure.is_none() {
            let _ = timeout(step_timeout, finishing).await;
        }
        Some(Outcome { failure, conditions })
    }

    /// Deletes the keys that an earlier MIGRATE has moved. Returns `false` if the command has failed.
    async fn delete_already_moved(&mut self, key_move: &KeyMove) -> bool {
        let is_done = matches!(
            timeout(self.order.timeout, key_move.delete_already_moved(self.names())).await,
            Ok(Some(()))
        );
        if !is_done {
            self.fail(Error::err(NO_ANSWER));
        }
        is_done
    }

    /// Waits until the keys that have arrived may be deleted here. Returns `false` if the command has failed.
    async fn until_removable(&mut self, key_move: &KeyMove) -> bool {
        // A replica that lags would delay the handover, and so every write to the keys.
        let waited = tokio::join!(
            timeout(self.order.timeout, key_move.until_stored()),
            timeout(self.order.timeout, key_move.until_replicas_follow())
        );
        let why = match waited {
            (Ok(Some(())), Ok(Some(()))) => return true,
            (Ok(Some(())), _) => REPLICAS_LAG,
            _ => NOT_STORED,
        };
        // This error replaces any earlier error such as BUSYKEY, from which the client would conclude that the other
        // keys were moved.
        self.failure = Some(Error::err(why));
        false
    }
}
