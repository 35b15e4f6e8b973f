//! The request for a preview of autopilot.

use super::{Admin, AskError, Client};
use capstan_proto::env::BoxFuture;
use capstan_proto::rpc::v1;

impl Client {
    /// Fetches the steps that autopilot would take after `change`.
    pub(crate) async fn preview_autopilot(
        &mut self,
        change: v1::AutopilotChange,
    ) -> Result<v1::AutopilotStatus, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let change = change.clone();
            Box::pin(async move { admin.preview_autopilot(change).await })
        };
        self.read_at_leader(&call).await
    }
}
