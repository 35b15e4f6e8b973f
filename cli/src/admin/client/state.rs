//! Fetches the cluster state, and with it a leader's report that it answers no heartbeats.

use super::{Admin, AskError, Client};
use capstan_meta::controller::watchdog::STALL_KEY;
use capstan_proto::env::BoxFuture;
use capstan_proto::rpc::v1;

impl Client {
    /// Fetches the cluster state. With `linearizable` it is at least as new as the request; otherwise it is
    /// any server's copy.
    pub(crate) async fn state(&mut self, linearizable: bool) -> Result<v1::StateReply, AskError> {
        let request = v1::StateRequest { linearizable };
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move {
                let response = admin.state(request).await?;
                let stall = response.metadata().get(STALL_KEY);
                let stall_ms: Option<u64> = stall.and_then(|value| value.to_str().ok()?.parse().ok());
                Ok(response.map(|reply| (reply, stall_ms)))
            })
        };
        let (reply, stall_ms) =
            if linearizable { self.read_at_leader(&call).await? } else { self.read(&call).await? };
        self.leader_stall_ms = stall_ms;
        Ok(reply)
    }

    /// Returns for how long the meta leader had answered no heartbeats when it last sent the cluster state.
    pub(crate) const fn leader_stall_ms(&self) -> Option<u64> {
        self.leader_stall_ms
    }
}
