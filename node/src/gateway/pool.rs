//! Opens links on demand, lends them to clients, and closes those that are idle or whose node is gone.
//!
//! Commands that do not wait share one link to each node, so that many clients cost one system call. A command that
//! may block or take long borrows a link for itself.
//!
//! The links to a node are abandoned when the cluster state has given the node up, or when the node does not answer
//! a probe. A new epoch is a reason only if it has replaced a silent primary: a demoted one still answers, and so
//! reports what it has run.

use super::link::{Link, Pending, PushHandler, Response, Traffic};
use super::origin::Origin;
use super::wire::{self, Caller, Control, GREETING};
use capstan_node_engine::config::Key;
use capstan_node_engine::services::{Services, gateway_link};
use capstan_node_engine::view::View;
use capstan_proto::env::{BootInstant, Stream};
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::topology::NodeRow;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;

/// The interval at which [`Pool::tick`] must be called.
pub(crate) const TICK: Duration = Duration::from_millis(100);
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// Idle links count towards their node's `maxclients`, so a gateway keeps at most one for this many clients.
const CLIENTS_PER_IDLE_LINK: u64 = 100;
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of exclusive links that are being opened to one node.
const DIALS_MAX: usize = 16;
/// After a failed dial, clients get its error for this long, instead of each dialling again.
const DIAL_PAUSE: Duration = Duration::from_millis(10);
/// The interval between probes of a node that has unanswered requests and sends nothing.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The links to a silent node are abandoned after `gateway-timeout`, but not before this time.
const SILENCE_MIN: Duration = Duration::from_secs(3);
/// A primary that a failover replaces is probed. Its links are abandoned if it then sends nothing for this many ticks.
const DEPOSED_QUIET_TICKS: u32 = 5;
const GREETING_BYTES_MAX: usize = 256;

/// The kind of link that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// A link on which nothing waits. Each pinned database has its own, because a node parses its input anew
    /// whenever the database changes.
    Shared {
        home_db: u8,
    },
    Exclusive,
}

/// All links of a gateway.
pub(crate) struct Pool {
    pub(super) services: Arc<Services>,
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
}

/// The links to one node.
#[derive(Debug)]
struct Peer {
    traffic: Arc<Traffic>,
    state: Mutex<PeerState>,
    shared_dial: Semaphore,
    exclusive_dials: Semaphore,
}

#[derive(Debug, Default)]
struct PeerState {
    /// Each link with the tick of its last use.
    shared: BTreeMap<u8, (Arc<Link>, u32)>,
    idle: Vec<(Arc<Link>, u32)>,
    idle_max: usize,
    ticks: u32,
    failed_dial: Option<(BootInstant, String)>,
    /// The count of receptions at the last tick.
    receptions: u64,
    /// For how many ticks the node has owed a response and sent nothing.
    silent_ticks: u32,
    /// For how many ticks the node has sent nothing, whether or not it has owed a response.
    quiet_ticks: u32,
    /// For how many ticks the node has been a replaced primary.
    deposed_ticks: u32,
}

/// A link that a client may use. An exclusive one returns to the pool on drop. If it still has a request, it is
/// closed instead, which cancels a blocked command.
#[derive(Debug)]
pub(crate) struct Borrowed {
    pub(crate) node: NodeId,
    link: Arc<Link>,
    lender: Option<Arc<Peer>>,
}

impl Borrowed {
    pub(crate) fn send(&self, request: Vec<u8>) -> Pending {
        self.link.send(request)
    }

    /// Asks the node to respond now to the blocked request of this exclusive link.
    pub(crate) fn cancel(&self) {
        self.link.cancel();
    }

    pub(super) async fn broken(&self) {
        self.link.broken().await;
    }
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        let Some(peer) = self.lender.as_ref().filter(|_| self.link.is_idle()) else { return };
        let state = &mut *peer.state.lock();
        if state.idle.len() <= state.idle_max {
            state.idle.push((Arc::clone(&self.link), state.ticks));
        }
    }
}

impl PeerState {
    /// Records the node's `row`, and returns whether the node has sent nothing since a failover replaced it. Its successor
    /// serves long before the node is marked as failed.
    fn note_failover(&mut self, row: &NodeRow) -> bool {
        self.deposed_ticks = if row.reach.deposed { self.deposed_ticks.saturating_add(1) } else { 0 };
        self.deposed_ticks == DEPOSED_QUIET_TICKS + 1 && self.quiet_ticks >= DEPOSED_QUIET_TICKS
    }

    fn take(&mut self, sharing: Sharing) -> Option<Arc<Link>> {
        match sharing {
            Sharing::Shared { home_db } => {
                let (link, used) = self.shared.get_mut(&home_db).filter(|(link, _)| !link.is_closed())?;
                *used = self.ticks;
                Some(Arc::clone(link))
            }
            Sharing::Exclusive => {
                std::iter::from_fn(|| self.idle.pop()).map(|(link, _)| link).find(|link| !link.is_closed())
            }
        }
    }
}

/// Returns whether `node` was removed, has exited, or has failed and is not a primary. A failed primary does not
/// count, because it may still be serving.
pub(crate) fn is_given_up(view: &View, node: NodeId) -> bool {
    let is_primary = |row| view.shard_of(row).is_some_and(|shard| shard.primary == node);
    let row = view.topology().nodes.get(&node);
    row.is_none_or(|row| row.dead || row.is_failed() && !is_primary(row))
}

impl Pool {
    pub(super) fn new(services: Arc<Services>) -> Arc<Self> {
        Arc::new(Self { services, peers: RwLock::default() })
    }

    /// Returns the number of open links.
    pub(super) fn count(&self) -> usize {
        self.peers.read().values().map(|peer| peer.traffic.open_links.load(Relaxed)).sum()
    }

    fn peer(&self, node: NodeId) -> Arc<Peer> {
        if let Some(peer) = self.peers.read().get(&node) {
            return Arc::clone(peer);
        }
        let new_peer = || Peer {
            traffic: Arc::default(),
            state: Mutex::default(),
            shared_dial: Semaphore::new(1),
            exclusive_dials: Semaphore::new(DIALS_MAX),
        };
        Arc::clone(self.peers.write().entry(node).or_insert_with(|| Arc::new(new_peer())))
    }

    /// Returns a link to `node`, or the cause for which there is none.
    pub(crate) async fn borrow(&self, node: NodeId, sharing: Sharing) -> Result<Borrowed, String> {
        let peer = self.peer(node);
        let ready = peer.state.lock().take(sharing);
        let link = match ready {
            Some(link) => link,
            None => Box::pin(self.open(node, &peer, sharing)).await?,
        };
        Ok(Borrowed { node, link, lender: (sharing == Sharing::Exclusive).then_some(peer) })
    }

    /// Opens a link whose push messages go to `on_push`. It never enters the pool.
    pub(super) async fn open_for_pushes(
        &self,
        node: NodeId,
        on_push: PushHandler,
    ) -> Result<Borrowed, String> {
        let link = self.dial(node, &self.peer(node), Some(on_push)).await?;
        Ok(Borrowed { node, link, lender: None })
    }

    /// Sends the encoded `commands` to `node` once, on an exclusive link.
    pub(crate) async fn call(&self, node: NodeId, caller: Caller, commands: &[u8]) -> Response {
        let caller = Caller { may_wait: true, ..caller };
        match self.borrow(node, Sharing::Exclusive).await {
            Ok(link) => {
                let request = wire::request(caller, commands.len(), |out| out.extend_from_slice(commands));
                link.send(request).response().await
            }
            Err(cause) => Response::not_sent(cause),
        }
    }

    async fn open(&self, node: NodeId, peer: &Peer, sharing: Sharing) -> Result<Arc<Link>, String> {
        let dials = if sharing == Sharing::Exclusive { &peer.exclusive_dials } else { &peer.shared_dial };
        let _permit = dials.acquire().await;
        if let Some(link) = peer.state.lock().take(sharing) {
            return Ok(link);
        }
        let links_max = self.services.engine.config.size(Key::Maxclients);
        if sharing == Sharing::Exclusive && self.count() as u64 >= links_max {
            return Err(format!("the gateway has {links_max} links open: raise maxclients"));
        }
        let link = self.dial(node, peer, None).await?;
        if let Sharing::Shared { home_db } = sharing {
            let state = &mut *peer.state.lock();
            state.shared.insert(home_db, (Arc::clone(&link), state.ticks));
        }
        Ok(link)
    }

    async fn dial(
        &self,
        node: NodeId,
        peer: &Peer,
        on_push: Option<PushHandler>,
    ) -> Result<Arc<Link>, String> {
        let engine = &self.services.engine;
        let level = engine.topology().level;
        if level < Level::GATEWAY {
            return Err(format!(
                "the gateway needs feature level {}, but the cluster is at level {level}: finish its upgrade",
                Level::GATEWAY
            ));
        }
        if is_given_up(&engine.view(), node) {
            return Err("its node has failed".into());
        }
        let failed_dial = peer.state.lock().failed_dial.clone();
        if let Some((_, cause)) = failed_dial.filter(|(at, _)| engine.now().since(*at) < DIAL_PAUSE) {
            return Err(cause);
        }
        let dialled = tokio::select! {
            biased;
            dialled = tokio::time::timeout(DIAL_TIMEOUT, self.connect(node, &peer.traffic)) => {
                dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            }
            () = peer.traffic.abandoned.notified() => Err(io::Error::other("it has failed")),
        };
        let stream = dialled.map_err(|error| {
            let cause = format!("its node could not be reached ({error})");
            peer.state.lock().failed_dial = Some((engine.now(), cause.clone()));
            cause
        })?;
        Ok(Arc::new(Link::start(stream, Arc::clone(&peer.traffic), on_push)))
    }

    /// Connects, and waits for the greeting. A request that was sent before a refusal would have an unknown outcome.
    async fn connect(&self, node: NodeId, traffic: &Traffic) -> io::Result<Stream> {
        let mut stream = gateway_link::dial(&self.services, node).await?;
        let mut line = Vec::with_capacity(GREETING_BYTES_MAX);
        while !line.ends_with(b"\n") {
            if line.len() >= GREETING_BYTES_MAX || stream.read_buf(&mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        traffic.receptions.fetch_add(1, Relaxed);
        if line != GREETING {
            return Err(io::Error::other(super::frames::error_text(&line).unwrap_or_default()));
        }
        let (origin, mut message) = (Origin::of(&self.services.engine.view()), Vec::new());
        Control::Origin(origin.ok_or_else(|| io::Error::other("this node has not registered"))?)
            .encode(&mut message);
        stream.write_all(&message).await?;
        Ok(stream)
    }

    /// Closes idle links, probes silent nodes, and abandons the links to nodes that are gone. Time is counted in
    /// ticks, so that a suspension of this process is not held against another node.
    pub(super) fn tick(self: &Arc<Self>) {
        let ticks_in = |time: Duration| (time.as_millis() / TICK.as_millis()) as u32;
        let (config, view) = (&self.services.engine.config, self.services.engine.view());
        let silent_ticks_max = ticks_in(config.gateway_timeout().max(SILENCE_MIN));
        self.peers.write().retain(|node, peer| {
            let (traffic, mut state) = (&peer.traffic, peer.state.lock());
            state.idle_max = (config.size(Key::Maxclients) / CLIENTS_PER_IDLE_LINK) as usize;
            let ticks = state.ticks.wrapping_add(1);
            let is_kept = |(link, used): &(Arc<Link>, u32)| {
                !link.is_closed() && ticks.wrapping_sub(*used) < ticks_in(IDLE_TIME_MAX)
            };
            state.idle.retain(is_kept);
            state.shared.retain(|_, entry| is_kept(entry));

            let receptions = traffic.receptions.load(Relaxed);
            let is_silent = receptions == state.receptions && traffic.waiting_requests.load(Relaxed) > 0;
            state.silent_ticks = if is_silent { state.silent_ticks + 1 } else { 0 };
            state.quiet_ticks =
                if receptions == state.receptions { state.quiet_ticks.saturating_add(1) } else { 0 };
            (state.ticks, state.receptions) = (ticks, receptions);
            let is_replaced = view.node(*node).is_some_and(|row| state.note_failover(row));
            if is_replaced || is_given_up(&view, *node) || state.silent_ticks >= silent_ticks_max {
                traffic.abandoned.notify_waiters();
            } else if state.deposed_ticks == 1
                || is_silent && state.silent_ticks.is_multiple_of(ticks_in(PROBE_INTERVAL))
            {
                tokio::spawn(Arc::clone(self).probe(*node));
            }
            Arc::strong_count(peer) > 1 || traffic.open_links.load(Relaxed) > 0
        });
    }

    /// Makes `node` send something. A blocked command may leave a healthy node silent for ever.
    async fn probe(self: Arc<Self>, node: NodeId) {
        /// Probes get their own link, under an unused database number, so that they never queue behind a client.
        const PROBES: Sharing = Sharing::Shared { home_db: u8::MAX };
        if let Ok(link) = self.borrow(node, PROBES).await {
            link.send(wire::request(Caller::default(), 0, |_| {})).response().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_engine::view::samples::node_row;

    #[test]
    fn failover_abandons_links_once_and_only_those_to_a_quiet_primary() {
        let (serving, mut deposed) = (node_row(1, None), node_row(1, None));
        deposed.reach.deposed = true;
        for (quiet_ticks, expected) in [(DEPOSED_QUIET_TICKS, vec![DEPOSED_QUIET_TICKS]), (1, vec![])] {
            let mut state = PeerState { quiet_ticks, ..PeerState::default() };
            assert!(!state.note_failover(&serving));
            assert_eq!(Vec::from_iter((0..20).filter(|_| state.note_failover(&deposed))), expected);
        }
    }
}
