//! Publishes the changes of a plain group to the subscribers on the Sentinel port.

use crate::commands::sentinel::{Group, events};
use crate::core::NodeCore;
use std::sync::Arc;
use std::time::Duration;

/// How often the node checks that it can still tell who the primary is.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Follows the cluster state. Never returns.
pub(super) async fn run(core: Arc<NodeCore>) {
    let mut known: Option<Group> = None;
    loop {
        let current = Group::current(&core);
        match (&known, &current) {
            (Some(before), Some(after)) => {
                for (channel, message) in events::between(before, after) {
                    core.sentinel_channels.publish_local(channel.as_bytes(), message.as_bytes());
                }
            }
            (Some(_), None) => {
                tracing::warn!(
                    "this node knows no primary that takes writes: its Sentinel port answers no look-ups"
                );
                // Subscribers would miss a failover. They look the primary up again when they reconnect.
                let port = core.config().sentinel_port();
                core.clients
                    .list()
                    .iter()
                    .filter(|client| Some(client.to.port()) == port)
                    .for_each(|client| client.finish());
            }
            (None, Some(_)) => tracing::info!("the Sentinel port answers look-ups"),
            (None, None) => {}
        }
        known = current;
        // A timeout only means that the state has not changed.
        let _ = tokio::time::timeout(CHECK_INTERVAL, core.control.contact.state_changed.notified()).await;
    }
}
