//! Closes the connections to a primary of a plain group that has stopped serving, and to every node of a cluster
//! that has become a standby or has been fenced.
//!
//! Clients that use Sentinel or a proxy look for the primary only when they connect. Without the close, idle,
//! blocked and subscribed clients would stay with the former primary for ever.

use super::{Client, ClientKind, Clients, blocking};
use capstan_node_engine::engine::Engine;
use capstan_node_engine::view::{View, ViewSource};
use capstan_node_resp::Error;
use capstan_proto::env::BootInstant;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// For how long after a demotion new clients may still take this node for the primary.
const STALE_ADDRESS_PERIOD: Duration = Duration::from_secs(5);
/// For how long after the cluster has become read-only a waiting command may still get its reply.
const LAST_REPLY_PERIOD: Duration = Duration::from_secs(1);

/// Like [`close_connections`], on a node that has served as the primary, and whose address clients may
/// therefore still hold.
pub(crate) fn close_after_demotion(engine: &Engine, clients: &Clients, reason: &str) {
    *clients.demoted_at.lock() = Some(engine.now());
    close_connections(engine, clients, reason);
}

/// Closes the connections of direct clients, except those to the Sentinel port. A gateway finds the new primary
/// itself. Does nothing outside a plain group.
pub(crate) fn close_connections(engine: &Engine, clients: &Clients, reason: &str) {
    if !engine.is_in_plain_group() {
        return;
    }
    let mut leaving = clients.list();
    leaving.retain(|client| {
        client.kind == ClientKind::Direct && Some(client.to.port()) != engine.config.sentinel_port()
    });
    if !leaving.is_empty() {
        tracing::info!(connections = leaving.len(), "{reason}: closing the clients' connections");
    }
    leaving.iter().for_each(|client| client.finish());
}

/// Records `now` if the cluster has stopped taking writes for good between two views. A node that starts in a
/// read-only cluster has no clients that expect otherwise.
pub(crate) fn follow_pairing(clients: &Clients, before: &View, after: &View, now: BootInstant) {
    if before.source() == ViewSource::Live && !before.is_read_only() && after.is_read_only() {
        tracing::info!("this cluster takes no more writes: closing the clients' connections");
        *clients.read_only_at.lock() = Some(now);
    }
}

/// Closes the connections that were made before the cluster became read-only, except those that `stays` selects.
/// Must be called periodically: a connection whose write has waited for the switchover stays open until it has got
/// READONLY, for at most [`LAST_REPLY_PERIOD`].
pub(crate) fn close_former_writers(clients: &Clients, now: BootInstant, stays: impl Fn(&Client) -> bool) {
    let mut pending = clients.read_only_at.lock();
    let Some(read_only_at) = *pending else { return };
    let is_period_over = now.since(read_only_at) >= LAST_REPLY_PERIOD;
    *pending = pending.filter(|_| !is_period_over);
    drop(pending);
    for client in clients.list() {
        let expects_reply = client.awaits_reply.load(Relaxed) && !client.blocked.load(Relaxed);
        if client.since <= read_only_at && (is_period_over || !expects_reply) && !stays(&client) {
            client.finish();
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::Activity;
    use crate::clients::tests::enter;
    use capstan_node_engine::view::samples::{cluster, node, paired, pairing, seen_by};
    use capstan_proto::env::UnixMs;
    use capstan_proto::pairing::PairRole;
    use std::sync::Arc;

    fn view(role: PairRole) -> View {
        seen_by(1, paired(pairing(role)))
    }

    #[test]
    fn clients_are_sent_away_only_when_writes_end_for_good() {
        use PairRole::{Active, Demoting, Fenced, Standby};
        for (case, (before, after, is_closed)) in [
            (view(Demoting), Standby, true),
            (view(Active), Standby, true),
            (view(Active), Fenced, true),
            (seen_by(1, cluster()), Standby, true),
            (view(Active), Demoting, false),
            (view(Demoting), Active, false),
            (view(Standby), Active, false),
            (view(Fenced), Standby, false),
            (View::unknown(node(1), UnixMs(0)), Standby, false),
        ]
        .into_iter()
        .enumerate()
        {
            let clients = Arc::new(Clients::default());
            let guard = enter(&clients, 9, BootInstant(0)).expect("room");
            follow_pairing(&clients, &before, &view(after), BootInstant(1));
            close_former_writers(&clients, BootInstant(2), |_| false);
            assert_eq!(guard.client().is_killed(), is_closed, "case {case}");
        }
    }

    #[test]
    fn waiting_command_gets_time_for_its_reply_and_later_clients_stay() {
        let (clients, at) = (Arc::new(Clients::default()), BootInstant(5));
        let guards = [0, 0, 0, 6].map(|since| enter(&clients, 9, BootInstant(since)).expect("room"));
        let [waiting, blocked, exempt, _later] = guards.each_ref().map(|guard| guard.client());
        for client in [waiting, blocked] {
            client.note(&Activity { awaits_reply: true, ..Activity::default() });
        }
        blocked.note_blocked(true);
        follow_pairing(&clients, &view(PairRole::Demoting), &view(PairRole::Standby), at);
        let closed_at = |now| {
            close_former_writers(&clients, now, |client| client.id == exempt.id);
            guards.each_ref().map(|guard| guard.client().is_killed())
        };
        assert_eq!(closed_at(BootInstant(7)), [false, true, false, false]);
        assert_eq!(closed_at(at.after(LAST_REPLY_PERIOD)), [true, true, false, false]);
        assert!(clients.read_only_at.lock().is_none());
    }
}
