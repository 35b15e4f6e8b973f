//! Waits for another node's answer, but only while that node is its shard's primary.

use super::Failure;
use capstan_node_engine::engine::Engine;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, ShardEpoch, ShardId};
use std::io;
use std::time::Duration;

/// How often a question to another node checks that the node is still the primary.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A shard's primary in one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Primary {
    pub(crate) node: NodeId,
    shard: ShardId,
    shard_number: u32,
    epoch: ShardEpoch,
}

impl Primary {
    /// Looks up the primary of `shard` in this node's cluster state.
    pub(crate) fn of(engine: &Engine, shard: ShardId) -> Result<Self, Failure> {
        let topology = engine.topology();
        let row = topology.shards.get(&shard).ok_or(Failure::SlotsMoving)?;
        Ok(Self { node: row.primary, shard, shard_number: row.number, epoch: row.epoch })
    }

    /// Awaits `response`, unless this primary is replaced or `deadline` passes first.
    pub(crate) async fn wait_for<T>(
        self,
        engine: &Engine,
        deadline: BootInstant,
        mut response: impl Future<Output = io::Result<T>> + Unpin,
    ) -> Result<T, Failure> {
        let why = loop {
            match tokio::time::timeout(CHECK_INTERVAL, &mut response).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => break format!("could not be reached ({error})"),
                // A primary that has timed out itself gets a moment to say why.
                Err(_)
                    if Self::of(engine, self.shard) == Ok(self)
                        && engine.now().since(deadline) < CHECK_INTERVAL => {}
                Err(_) => break "did not answer".into(),
            }
        };
        Err(Failure::Unavailable(format!("the primary of shard {} {why}", self.shard_number)))
    }
}
