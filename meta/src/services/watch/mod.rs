//! The Watch service. It streams the rows of the cluster state: first those that the watcher lacks, then
//! every change.
//!
//! Any member can serve a watch. If the watcher cannot keep up, or its server installs a snapshot, the stream
//! ends with `data_loss` and the watcher restarts from the version that it has. All buffers are bounded. A
//! watcher that cannot read the cluster's feature level is refused. With many watchers, changes are sent in
//! groups: see `pace`.

mod pace;

use super::access::Caller;
use crate::host::Host;
use crate::raft::{Change, MetaRaft, Start};
use capstan_proto::access::Role;
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use pace::Interest;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast, mpsc};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The maximum number of concurrent watchers with the cluster secret: one per data node, plus tools.
const WATCHERS_MAX: usize = 8192;
/// Watchers without the cluster secret have a separate limit, so that they cannot lock out data nodes. Viewers
/// have the same limit again for themselves.
const GUEST_WATCHERS_MAX: usize = 512;
/// The maximum number of events queued for one watcher.
const QUEUED_EVENTS_MAX: usize = 16;
/// The limit for combining changes of the cluster state into one watch event: no further change is added once
/// the event has this many rows.
const GATHERED_ROWS_MAX: usize = 4096;
/// A watcher that accepts no event for this long is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a meta server waits to catch up when a watcher already has a newer version of the cluster state
/// than the server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct WatchService {
    host: Arc<Host>,
    permits: Arc<Semaphore>,
    guest_permits: Arc<Semaphore>,
    viewer_permits: Arc<Semaphore>,
}

impl WatchService {
    pub(crate) fn new(host: Arc<Host>) -> Self {
        let [permits, guest_permits, viewer_permits] =
            [WATCHERS_MAX, GUEST_WATCHERS_MAX, GUEST_WATCHERS_MAX].map(|it| Arc::new(Semaphore::new(it)));
        Self { host, permits, guest_permits, viewer_permits }
    }
}

type Events = mpsc::Sender<Result<v1::WatchEvent, Status>>;

#[tonic::async_trait]
impl v1::watch_server::Watch for WatchService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::WatchEvent, Status>> + Send>>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (caller, request) = (Caller::of(&request)?, request.into_inner());
        let from = request.from.map(|from| Version { generation: from.generation, index: from.index });
        let raft = self.host.in_group()?.raft.clone();
        super::admit_node(&raft, request.obeys.as_ref()).await?;
        let (node, permits) = (NodeId::from_slice(&request.node).ok(), Arc::clone(&self.permits));
        let (own_places, most) = match caller {
            Caller::Secret => (&self.permits, WATCHERS_MAX),
            Caller::Admin(_) if caller.role() == Role::Viewer => (&self.viewer_permits, GUEST_WATCHERS_MAX),
            Caller::Admin(_) => (&self.guest_permits, GUEST_WATCHERS_MAX),
        };
        let watcher = Watcher { caller, raft, node, permits, from, reads: Level::announced(request.level) };
        watcher.level()?;
        let full = |_| Status::resource_exhausted(format!("the limit of {most} watchers is reached"));
        let place = Arc::clone(own_places).try_acquire_owned().map_err(full)?;
        let (events, stream) = mpsc::channel(QUEUED_EVENTS_MAX);
        let mut stopping = self.host.stopping();
        tokio::spawn(async move {
            let served = serve(&watcher, &events, place);
            let stops = async { drop(stopping.wait_for(|stopping| *stopping).await) };
            tokio::select! {
                biased;
                gone = served => if let Some(status) = gone {
                    let _ = tokio::time::timeout(SEND_TIMEOUT, events.send(Err(status))).await;
                },
                () = stops => {
                    let _ = events.try_send(Err(Status::unavailable("this meta server is stopping")));
                }
                () = events.closed() => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}

/// One watch stream: its caller, its starting version, and the feature level that it can read.
struct Watcher {
    caller: Caller,
    raft: MetaRaft,
    /// The watching data node, or `None` for a tool, which gets each change as a separate event.
    node: Option<NodeId>,
    /// The server's permits for watchers with the cluster secret. The number in use determines how long
    /// events are delayed.
    permits: Arc<Semaphore>,
    from: Option<Version>,
    reads: Level,
}

impl Watcher {
    /// Returns the current feature level, or an error if the watcher's release cannot read that level. Such a
    /// watcher would skip rows that it must obey, and then confirm a version of the cluster state that it has
    /// not understood (rule `check-under-lane-lock`).
    fn level(&self) -> Result<Level, Status> {
        let level = self.raft.level();
        match level.refuses(self.reads) {
            Some(why) => Err(Status::failed_precondition(format!(
                "{why}. A client of your own states the level that it reads in the request's field `level`"
            ))),
            None => Ok(level),
        }
    }

    /// Sends consecutive changes as one event.
    async fn send(&self, events: &Events, changes: &[Change], whole: bool) -> Result<(), Status> {
        // `changes` are already applied on this server, so checking the credential now ensures that no change
        // made after its revocation is sent.
        self.caller.is_valid()?;
        let rows = changes.iter().flat_map(|change| change.rows.iter().zip(change.encoded()));
        let event = v1::WatchEvent {
            // `changes` are already applied on this server, so the current feature level is at least the one
            // that they need.
            needs: self.level()?.0,
            version: changes.last().map(|last| (&last.version).into()),
            whole,
            rows: rows.filter_map(|(row, encoded)| self.caller.visible_part(row, encoded)).collect(),
        };
        send(events, event).await
    }

    /// Waits for the changes that make up the next event. Returns at least one.
    async fn next(&self, live: &mut broadcast::Receiver<Change>) -> Result<Vec<Change>, RecvError> {
        let mut changes = Vec::new();
        if let Some((node, rest)) =
            self.node.zip(pace::event_delay(WATCHERS_MAX - self.permits.available_permits()))
        {
            let interest = Interest::of(self.raft.state().topology(), node);
            changes = gather(live, &interest, rest).await?;
        }
        if changes.is_empty() {
            changes.push(live.recv().await?);
        }
        Ok(changes)
    }
}

/// Collects the changes that arrive during the delay `rest`, which is repeated during a burst. Returns early
/// on a change that is urgent for the watching node, or at `GATHERED_ROWS_MAX` rows.
async fn gather(
    live: &mut broadcast::Receiver<Change>,
    interest: &Interest,
    rest: Duration,
) -> Result<Vec<Change>, RecvError> {
    let (mut changes, mut rows, mut rests) = (Vec::new(), 0, 0);
    let mut rested = std::pin::pin!(tokio::time::sleep(rest));
    loop {
        let change = tokio::select! {
            biased;
            change = live.recv() => change?,
            () = &mut rested => {
                rests += 1;
                if !pace::should_delay_again(rows, rests) {
                    return Ok(changes);
                }
                rested.set(tokio::time::sleep(rest));
                continue;
            }
        };
        rows += change.rows.len().max(1);
        let is_urgent = change.rows.iter().any(|row| interest.is_urgent(row));
        changes.push(change);
        if is_urgent || rows >= GATHERED_ROWS_MAX {
            return Ok(changes);
        }
    }
}

async fn send(events: &Events, event: v1::WatchEvent) -> Result<(), Status> {
    match tokio::time::timeout(SEND_TIMEOUT, events.send(Ok(event))).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(Status::cancelled("the watcher has disconnected")),
        Err(_) => Err(Status::data_loss("the watcher is too slow: start again")),
    }
}

/// Serves one watcher until its stream ends, and returns the reason.
async fn serve(watcher: &Watcher, events: &Events, _place: OwnedSemaphorePermit) -> Option<Status> {
    tokio::select! {
        biased;
        ended = follow(watcher, events) => ended.err(),
        why = watcher.caller.revoked() => Some(why),
    }
}

async fn follow(watcher: &Watcher, events: &Events) -> Result<(), Status> {
    let mut waited = Duration::ZERO;
    let mut follow = loop {
        let follow = watcher.raft.follow(watcher.from);
        let Start::Behind(version) = follow.start else { break follow };
        if waited >= CATCH_UP_TIMEOUT {
            return Err(Status::unavailable(format!(
                "this meta server is at version {version}: ask another"
            )));
        }
        tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        waited += CATCH_UP_POLL_INTERVAL;
    };
    match follow.start {
        Start::Full(whole) => watcher.send(events, &[whole], true).await?,
        Start::Since(missed) => {
            for change in missed {
                watcher.send(events, &[change], false).await?;
            }
        }
        Start::Behind(_) => {}
    }
    loop {
        match watcher.next(&mut follow.live).await {
            Ok(changes) => watcher.send(events, &changes, false).await?,
            Err(RecvError::Lagged(_)) => {
                return Err(Status::data_loss("the watcher fell behind: start again"));
            }
            Err(RecvError::Closed) => return Err(Status::data_loss("this server jumped ahead: start again")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::topology::{Row, Topology};

    #[tokio::test]
    async fn unrelated_changes_are_grouped_and_a_nodes_own_is_sent_at_once() {
        let change = |byte: u8| {
            let row = Row::Drain { node: NodeId([byte; 20]), on: true };
            Change::new(Version { generation: 0, index: byte.into() }, vec![row])
        };
        let (feed, mut live) = broadcast::channel(8);
        assert!((1..=5).all(|byte| feed.send(change(byte)).is_ok()));
        let interest = Interest::of(&Topology::default(), NodeId([3; 20]));
        assert_eq!(gather(&mut live, &interest, SEND_TIMEOUT).await, Ok([1, 2, 3].map(change).into()));
        assert_eq!(gather(&mut live, &interest, Duration::ZERO).await, Ok([4, 5].map(change).into()));
    }
}
