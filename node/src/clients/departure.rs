//! Closes the connections to a primary of a plain group that has stopped serving.
//!
//! Clients that use Sentinel or a proxy look for the primary only when they connect. Without the close, idle,
//! blocked and subscribed clients would stay with the former primary for ever.

use super::{Client, Clients, blocking};
use capstan_node_engine::engine::Engine;
use capstan_node_resp::Error;
use std::time::Duration;

/// For how long after a demotion new clients may still take this node for the primary.
const STALE_ADDRESS_PERIOD: Duration = Duration::from_secs(5);

/// Like [`close_connections`], on a node that has served as the primary, and whose address clients may
/// therefore still hold.
pub(crate) fn close_after_demotion(engine: &Engine, clients: &Clients, reason: &str) {
    *clients.demoted_at.lock() = Some(engine.now());
    close_connections(engine, clients, reason);
}

/// Closes all connections except those to the Sentinel port. Does nothing outside a plain group.
pub(crate) fn close_connections(engine: &Engine, clients: &Clients, reason: &str) {
    if !engine.is_in_plain_group() {
        return;
    }
    let mut leaving = clients.list();
    leaving.retain(|client| Some(client.to.port()) != engine.config.sentinel_port());
    if !leaving.is_empty() {
        tracing::info!(connections = leaving.len(), "{reason}: closing the clients' connections");
    }
    leaving.iter().for_each(|client| client.finish());
}

/// Returns whether a blocked client whose wait has ended with `error` is disconnected without a reply. Client
/// libraries reconnect after a close, but pass UNBLOCKED on to the application.
pub(crate) fn closes_instead_of_replying(engine: &Engine, error: &Error) -> bool {
    engine.is_in_plain_group() && *error == blocking::role_changed()
}

/// Returns whether `client` connected so soon after a demotion that it may have looked the primary up before
/// it.
pub(crate) fn may_have_stale_address(clients: &Clients, client: &Client) -> bool {
    clients.demoted_at.lock().is_some_and(|at| client.since < at.after(STALE_ADDRESS_PERIOD))
}

/// Notices that the lease of a primary has ended, and that clients no longer wait for it. A primary that is
/// cut off from the meta group learns nothing else of a failover.
#[derive(Debug, Default)]
pub(crate) struct LeaseWatch {
    /// Whether the node has had a lease since its clients were last sent away.
    has_served: bool,
}

impl LeaseWatch {
    pub(crate) fn tick(&mut self, engine: &Engine, clients: &Clients) {
        let now = engine.now();
        if engine.serving.covers(now) {
            self.has_served = true;
        } else if engine.role() != capstan_node_engine::view::role::Role::Primary {
            self.has_served = false;
        } else if !engine.serving.is_worth_waiting(now) && std::mem::take(&mut self.has_served) {
            close_after_demotion(engine, clients, "this primary has lost its lease");
        }
    }
}
