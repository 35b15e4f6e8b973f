//! Ends the client connections of a node that is stopping. Followers go last, so that they get every write.

use crate::clients::ClientKind;
use crate::commands::server::script::long;
use crate::core::NodeCore;
use capstan_node_engine::engine::stopping::SHUTDOWN_GRACE;
use capstan_node_engine::replication::feed::FeedFacts;
use std::time::Duration;

/// How often a stopping node looks whether its followers have caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the clients of the gateway have to get the replies to the commands that it has sent.
const GATEWAY_GRACE: Duration = Duration::from_secs(1);

/// Lets every connection finish, and kills those that do not finish in time.
pub(super) async fn clients(core: &NodeCore) {
    // A timeout only means that some of them are closed with the others.
    let _ = tokio::time::timeout(GATEWAY_GRACE, gateway_clients(core)).await;
    core.clients.list().iter().filter(|client| !client.has_feed()).for_each(|client| client.finish());
    if tokio::time::timeout(SHUTDOWN_GRACE, followers(core)).await.is_err() {
        tracing::warn!("a follower has not caught up in time, and may lack the last writes");
    }
    core.clients.list().iter().for_each(|client| client.finish());
    let gone = async {
        tokio::select! {
            () = core.clients.all_gone() => {}
            () = long::until_only_stuck_clients(core) => {}
        }
    };
    if tokio::time::timeout(SHUTDOWN_GRACE, gone).await.is_ok() {
        return;
    }
    let late = core.clients.list();
    tracing::warn!(clients = late.len(), "clients did not finish in time: their connections are closed");
    for client in &late {
        // A connection whose reply is withheld does not watch its socket.
        client.outbox().into_iter().for_each(|outbox| outbox.abandon(&core.engine));
        client.kill();
    }
    long::kill_all(core);
    if tokio::time::timeout(SHUTDOWN_GRACE, core.clients.all_gone()).await.is_err() {
        tracing::warn!(
            clients = core.clients.count(),
            "connections are still busy: this stop is not recorded as orderly"
        );
    }
}

/// Waits until each follower that has loaded its RDB file has acknowledged the writes of all other clients.
async fn followers(core: &NodeCore) {
    let has_any = |is_wanted: &dyn Fn(&FeedFacts) -> bool| {
        core.replication.feeds.facts().iter().any(|feed| feed.is_online && is_wanted(feed))
    };
    while has_any(&|_| true) && core.clients.list().iter().any(|client| !client.has_feed()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let last_batch = core.engine.log.last().batch.0;
    while has_any(&|feed| feed.batch < last_batch || feed.unacknowledged_bytes > 0) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Closes the clients of the gateway between their commands, while its links to this node still work.
async fn gateway_clients(core: &NodeCore) {
    let clients = core.clients.list().into_iter();
    clients.filter(|client| client.kind == ClientKind::Gateway).for_each(|client| client.finish());
    while core.clients.count_of(ClientKind::Gateway) > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
