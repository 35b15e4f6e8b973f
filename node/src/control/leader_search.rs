//! Finds the meta leader, by opening a heartbeat stream to all known servers in parallel.
//!
//! Only the leader accepts the stream. A server whose host is lost answers nothing until a timeout, so asking
//! the servers in turn would keep the node from a new leader for longer than a short lease lasts.

use super::backoff::Backoff;
use super::incarnation::IncarnationContext;
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::rpc::{redirect, v1};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Maximum heartbeats queued for the connection. If the queue is full, either the connection is stuck, or a
/// later heartbeat will carry the update.
const QUEUE_LEN_MAX: usize = 16;
/// The timeout for opening a stream, after which the server is dialled again.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// The initial delay before a server is asked again.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long the presumed leader is asked alone, so that the other servers usually get no connection.
const HEAD_START: Duration = Duration::from_millis(100);
/// A server that cannot be reached is asked this many times less often than one that knows no leader,
/// because each try needs a new connection.
const UNREACHABLE_SLOWDOWN: u32 = 3;
/// A redirect adds a server to the search only while it has fewer than this many.
const SERVERS_MAX: usize = 16;

/// A heartbeat stream that a meta server has accepted.
pub(super) struct Opened {
    pub(super) address: String,
    pub(super) up: mpsc::Sender<v1::HeartbeatRequest>,
    pub(super) down: Streaming<v1::HeartbeatReply>,
}

/// A failed try to open a stream.
struct Failure {
    address: String,
    why: String,
    is_reachable: bool,
    /// The leader that the server has named.
    redirect: Option<String>,
}

/// Returns the first stream that any server other than `except` accepts. Retries without a time limit.
/// `nodes` is the size of the cluster, which determines the backoff.
pub(super) async fn find(
    incarnation: &Arc<IncarnationContext>,
    nodes: usize,
    except: Option<String>,
) -> Opened {
    let is_wanted = |address: &String| except.as_ref() != Some(address);
    let presumed = incarnation.group.leader().filter(is_wanted);
    let (mut tries, mut backoffs) = (JoinSet::new(), BTreeMap::new());
    for address in presumed.iter().cloned().chain(incarnation.group.servers()).filter(is_wanted) {
        let waits = presumed.as_ref().is_some_and(|presumed| *presumed != address);
        if backoffs.insert(address.clone(), Backoff::starting_at(RETRY_DELAY)).is_none() {
            tries.spawn(open(
                Arc::clone(incarnation),
                address,
                if waits { HEAD_START } else { Duration::ZERO },
            ));
        }
    }
    while let Some(Ok(tried)) = tries.join_next().await {
        let Failure { address, why, is_reachable, redirect } = match tried {
            Ok(opened) => return opened,
            Err(failure) => failure,
        };
        tracing::debug!(why, "cannot open a heartbeat stream yet");
        if redirect.is_none() && except.is_none() {
            *incarnation.heartbeat_error.lock() = format!("no meta leader is reachable ({why})");
        }
        let is_new = |leader: &String| !backoffs.contains_key(leader) && backoffs.len() < SERVERS_MAX;
        if let Some(leader) = redirect.filter(is_wanted).filter(is_new) {
            backoffs.insert(leader.clone(), Backoff::starting_at(RETRY_DELAY));
            tries.spawn(open(Arc::clone(incarnation), leader, Duration::ZERO));
        }
        let random = incarnation.core.engine.env.random.u64();
        let pause = backoffs.get_mut(&address).map_or(RETRY_DELAY, |backoff| backoff.pause(nodes, random));
        let pause = if is_reachable { pause } else { pause * UNREACHABLE_SLOWDOWN };
        tries.spawn(open(Arc::clone(incarnation), address, pause));
    }
    // `except` is the only server.
    std::future::pending().await
}

async fn open(
    incarnation: Arc<IncarnationContext>,
    address: String,
    delay: Duration,
) -> Result<Opened, Failure> {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    let unreachable = |address, why| Failure { address, why, is_reachable: false, redirect: None };
    let mut client = match incarnation.group.channel(&address) {
        Ok(channel) => NodesClient::new(channel),
        Err(error) => return Err(unreachable(address, error.to_string())),
    };
    let (up, requests) = mpsc::channel(QUEUE_LEN_MAX);
    match tokio::time::timeout(OPEN_TIMEOUT, client.heartbeat(ReceiverStream::new(requests))).await {
        Ok(Ok(down)) => Ok(Opened { address, up, down: down.into_inner() }),
        Ok(Err(status)) => {
            incarnation.group.failed(&address, &status);
            let why = format!("{address}: {}", redirect::reason(&status));
            let redirect = redirect::leader(&status).map(str::to_owned);
            Err(Failure { address, why, is_reachable: redirect::answered(&status), redirect })
        }
        Err(_) => {
            incarnation.group.mark_unreachable(&address);
            let why = format!("{address} does not answer");
            Err(unreachable(address, why))
        }
    }
}
