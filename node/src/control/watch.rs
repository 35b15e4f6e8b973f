//! Maintains this node's copy of the cluster state from a watch stream, which any meta server can serve and
//! which is resumed after a failure.
//!
//! Versions only grow. After a gap or an unreadable row, the whole state is fetched again. Rows of unknown
//! kinds are skipped. An event that needs a higher feature level than this binary supports stops the node,
//! which would otherwise confirm a version that it cannot fully read (rule `check-under-lane-lock`). The
//! state of another meta group is rejected (rule `one-meta-group`), and a group that lacks this node's state sends
//! none (rule `same-lineage`). `install.rs` puts each state into effect.

use super::backoff::Backoff;
use super::incarnation::IncarnationContext;
use bytes::Bytes;
use capstan_proto::ids::{GroupId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::watch_client::WatchClient;
use capstan_proto::rpc::{redirect, v1};
use capstan_proto::timing::PRECAUTION_AFTER_MS;
use capstan_proto::topology::{Row, Topology};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::Streaming;
use tonic::transport::Channel;

/// How long to wait for a meta server to open the stream before trying another.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The initial delay of the retry backoff.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The meta leader is not chosen for a new stream once it has answered no heartbeat for this long.
const LEADER_SILENCE_MAX: Duration = Duration::from_millis(PRECAUTION_AFTER_MS);
/// In a cluster of up to this many nodes, each node fetches the cluster state from the meta leader, whose
/// loss its heartbeats reveal at once. In a larger one, it picks a server at random, to spread the load.
const SMALL_CLUSTER_NODES: usize = 32;

/// The reason that an update of the cluster state from a meta server could not be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The event is malformed, so the whole state must be fetched again.
    #[error(transparent)]
    Bad(#[from] BadMessage),
    /// The event has the state of another meta group (rule `one-meta-group`).
    #[error("received the state of group {theirs}, but this node belongs to group {ours}")]
    OtherGroup {
        /// The group that this node belongs to.
        ours: GroupId,
        /// The group that sent the state.
        theirs: GroupId,
    },
    /// The event has a lower feature level than this node's state, so it cannot follow that state (rule
    /// `same-lineage`). A meta server of an earlier release does not check that.
    #[error("received a cluster state of feature level {theirs}, but this node has seen level {ours}")]
    LowerLevel { ours: Level, theirs: Level },
    /// The cluster uses formats that this binary cannot read (rule `check-under-lane-lock`).
    #[error("{0}")]
    TooOld(String),
}

/// Returns `copy` with `event` applied, or `None` if the event is not newer. `group` is the meta group that
/// this node belongs to.
pub fn apply_event(
    copy: &Topology,
    event: v1::WatchEvent,
    group: GroupId,
) -> Result<Option<Topology>, WatchError> {
    if let Some(why) = Level::announced(event.needs).refuses(Level::NEWEST) {
        return Err(WatchError::TooOld(why));
    }
    let version: Version = event.version.ok_or(BadMessage::Missing("version"))?.try_into()?;
    if version <= copy.version {
        return Ok(None);
    }
    let theirs = Level::announced(event.needs);
    if copy.level >= Level::LINEAGE && theirs < copy.level && copy.group == Some(group) {
        return Err(WatchError::LowerLevel { ours: copy.level, theirs });
    }
    let mut next = if event.whole { Topology::default() } else { copy.clone() };
    for row in event.rows {
        match Row::try_from(row) {
            Ok(row) => next.set(row),
            // A newer meta group may send new kinds of rows, which this node can ignore.
            Err(BadMessage::UnknownRow) => {}
            Err(bad) => return Err(bad.into()),
        }
    }
    if let Some(theirs) = next.group.filter(|theirs| *theirs != group) {
        return Err(WatchError::OtherGroup { ours: group, theirs });
    }
    next.version = version;
    Ok(Some(next))
}

/// Publishes each new cluster state to `states`, resuming from `known`. Returns only if this binary can no
/// longer read the state.
pub async fn run(
    incarnation: Arc<IncarnationContext>,
    group: GroupId,
    known: Topology,
    states: watch::Sender<Arc<Topology>>,
) {
    let mut copy = known;
    let mut resume = copy.version > Version::default();
    if resume {
        states.send_replace(Arc::new(copy.clone()));
    }
    let mut backoff = Backoff::starting_at(RETRY_DELAY);
    let (mut moved, mut may_use_leader) = (incarnation.heartbeat_moved.subscribe(), true);
    loop {
        scatter_if_large(&incarnation, &copy);
        let before = copy.version;
        if may_use_leader && states.borrow().nodes.len() <= SMALL_CLUSTER_NODES {
            prefer_leader(&incarnation);
        }
        // One group's changes cannot be applied to another group's state.
        let from = (resume && copy.group == Some(group)).then_some(copy.version);
        // The configured addresses were validated at the start.
        let Ok((address, channel)) = incarnation.watch_group.pick() else { return };
        let obeys = incarnation.core.engine.group_binding.expected_group(group, &copy);
        let watching = async {
            let events = open(&incarnation, &address, channel, obeys, from).await?;
            incarnation.watch_group.keep_only(&address);
            Ok::<_, String>(follow_stream(&incarnation, &address, events, group, &mut copy, &states).await)
        };
        let next = tokio::select! {
            biased;
            () = until_left_behind(&incarnation, &mut moved, &address, &states) => {
                incarnation.watch_group.mark_unreachable(&address);
                // A stream that was to fetch the whole state may not have delivered it yet.
                (resume, may_use_leader) = (from.is_some() || states.borrow().version > before, true);
                continue;
            }
            next = watching => next,
        };
        may_use_leader = matches!(next, Ok(Next::Resume));
        match next {
            Ok(Next::Resume | Next::Avoid) => resume = true,
            Ok(Next::Reload) => resume = false,
            // Returning stops the node, which also ends its lease.
            Ok(Next::Stop) => return,
            Err(why) => tracing::debug!(why, "cannot watch the cluster state yet"),
        }
        if copy.version > before {
            backoff.reset();
        }
        tokio::time::sleep(backoff.pause(copy.nodes.len(), incarnation.core.engine.env.random.u64())).await;
    }
}

/// Makes the meta leader the next server to watch, if it answers this node.
fn prefer_leader(incarnation: &IncarnationContext) {
    let heard = incarnation.last_leader_reply().max(incarnation.registered);
    let answers = incarnation.core.engine.now().since(heard) < LEADER_SILENCE_MAX;
    if let Some(leader) = incarnation.group.leader().filter(|_| answers) {
        incarnation.watch_group.set_leader(&leader);
    }
}

/// Waits until the heartbeats have found a leader, and the watch at `address` should move as well. In a small
/// cluster it follows them. In a large one it only leaves a former leader, whose host may be lost.
async fn until_left_behind(
    incarnation: &IncarnationContext,
    moved: &mut watch::Receiver<Option<String>>,
    address: &str,
    states: &watch::Sender<Arc<Topology>>,
) {
    // This cannot fail: `incarnation` owns the sender.
    while moved.changed().await.is_ok() {
        let is_small = states.borrow().nodes.len() <= SMALL_CLUSTER_NODES;
        let was_leader = moved.borrow_and_update().as_deref() == Some(address);
        if (is_small || was_leader) && incarnation.group.leader().is_some_and(|leader| leader != address) {
            return;
        }
    }
}

/// Picks a random meta server the first time that the cluster is seen to be large. Returns `true` if it did.
fn scatter_if_large(incarnation: &IncarnationContext, copy: &Topology) -> bool {
    copy.nodes.len() > SMALL_CLUSTER_NODES && incarnation.watch_group.randomize()
}

async fn open(
    incarnation: &IncarnationContext,
    address: &str,
    channel: Channel,
    obeys: v1::Obeyed,
    from: Option<Version>,
) -> Result<Streaming<v1::WatchEvent>, String> {
    let mut client =
        WatchClient::new(channel).max_decoding_message_size(capstan_proto::rpc::transport::MESSAGE_MAX);
    let node = Bytes::copy_from_slice(&incarnation.node.0);
    let obeys = Some(obeys);
    let request =
        v1::WatchRequest { from: from.as_ref().map(Into::into), node, level: Level::NEWEST.0, obeys };
    match tokio::time::timeout(OPEN_TIMEOUT, client.watch(request)).await {
        Ok(Ok(events)) => Ok(events.into_inner()),
        Ok(Err(status)) => {
            incarnation.watch_group.failed(address, &status);
            Err(format!("{address}: {}", redirect::reason(&status)))
        }
        Err(_) => {
            incarnation.watch_group.mark_unreachable(address);
            Err(format!("{address} does not answer"))
        }
    }
}

/// What to do after a stream has ended.
enum Next {
    /// Resume from the version of the local copy.
    Resume,
    /// Resume, at another server than this one.
    Avoid,
    /// Fetch the whole state again.
    Reload,
    /// Stop: this binary cannot read the state.
    Stop,
}

async fn follow_stream(
    incarnation: &IncarnationContext,
    address: &str,
    mut events: Streaming<v1::WatchEvent>,
    group: GroupId,
    copy: &mut Topology,
    states: &watch::Sender<Arc<Topology>>,
) -> Next {
    let mut rewatch = incarnation.watch_lagging.subscribe();
    loop {
        let event = tokio::select! {
            biased;
            // This cannot fail: `incarnation` owns the sender.
            _ = rewatch.changed() => {
                tracing::warn!(address, version = %copy.version, "this meta server's cluster state lags behind: switching to another");
                incarnation.watch_group.mark_unreachable(address);
                return Next::Avoid;
            }
            event = events.message() => event,
        };
        let event = match event {
            Ok(Some(event)) => event,
            Ok(None) => return Next::Resume,
            Err(status) => {
                incarnation.watch_group.failed(address, &status);
                tracing::debug!(
                    address,
                    why = redirect::reason(&status),
                    "the stream of cluster states has ended"
                );
                return Next::Resume;
            }
        };
        match apply_event(copy, event, group) {
            Ok(Some(next)) => {
                *copy = next;
                states.send_replace(Arc::new(copy.clone()));
                if scatter_if_large(incarnation, copy) {
                    return Next::Resume;
                }
            }
            Ok(None) => {}
            Err(error @ WatchError::TooOld(_)) => {
                tracing::error!(%error, "this node can no longer follow the cluster state");
                return Next::Stop;
            }
            // The heartbeats notice this too, and log it once.
            Err(error @ WatchError::LowerLevel { .. }) => {
                tracing::debug!(address, %error, "cannot apply the received cluster state");
                incarnation.watch_group.mark_unreachable(address);
                return Next::Avoid;
            }
            Err(error @ (WatchError::Bad(_) | WatchError::OtherGroup { .. })) => {
                tracing::error!(address, %error, "cannot apply the received cluster state");
                incarnation.watch_group.mark_unreachable(address);
                return Next::Reload;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::ConfigEpoch;
    use prost::Message;

    const OURS: GroupId = GroupId([1; 16]);

    fn event(index: u64, whole: bool, rows: &[Row]) -> v1::WatchEvent {
        let version = Version { generation: 0, index };
        v1::WatchEvent {
            version: Some((&version).into()),
            whole,
            rows: rows.iter().map(Into::into).collect(),
            needs: Level::FIRST.0,
        }
    }

    fn setting(name: &str) -> Row {
        Row::Setting { name: name.into(), value: "1".into() }
    }

    fn names(topology: &Topology) -> Vec<&str> {
        topology.settings.keys().map(String::as_str).collect()
    }

    #[test]
    fn changes_accumulate_and_a_full_state_replaces_them() {
        let first = apply_event(&Topology::default(), event(1, true, &[setting("a")]), OURS).expect("good");
        let first = first.expect("newer");
        let second =
            apply_event(&first, event(2, false, &[setting("b")]), OURS).expect("good").expect("newer");
        assert_eq!(names(&second), ["a", "b"]);
        let third =
            apply_event(&second, event(5, true, &[setting("c")]), OURS).expect("good").expect("newer");
        assert_eq!(names(&third), ["c"]);
        assert_eq!(third.version.index, 5);
    }

    #[test]
    fn old_or_repeated_event_is_ignored_even_if_it_is_a_full_state() {
        let copy = apply_event(&Topology::default(), event(7, true, &[setting("a")]), OURS).expect("good");
        let copy = copy.expect("newer");
        for old in [event(7, false, &[setting("b")]), event(3, true, &[])] {
            assert_eq!(apply_event(&copy, old, OURS), Ok(None));
        }
    }

    #[test]
    fn rows_of_unknown_kinds_are_skipped_and_damaged_ones_refuse_the_event() {
        let mut strange = event(1, false, &[setting("a")]);
        strange.rows.push(v1::Row { row: None }.encode_to_vec().into());
        let copy = apply_event(&Topology::default(), strange, OURS).expect("good").expect("newer");
        assert_eq!(names(&copy), ["a"]);
        let mut damaged = event(2, false, &[]);
        let short = v1::Row { row: Some(v1::row::Row::NodeGone(Bytes::from_static(b"short"))) };
        damaged.rows.push(short.encode_to_vec().into());
        assert!(matches!(apply_event(&copy, damaged, OURS), Err(WatchError::Bad(_))));
        assert!(apply_event(&copy, v1::WatchEvent::default(), OURS).is_err());
    }

    #[test]
    fn the_state_of_another_group_is_refused() {
        let theirs = GroupId([2; 16]);
        let row = Row::Cluster { group: theirs, config_epoch: ConfigEpoch(1) };
        let error = WatchError::OtherGroup { ours: OURS, theirs };
        assert_eq!(apply_event(&Topology::default(), event(1, true, &[row]), OURS), Err(error));
    }

    #[test]
    fn own_group_cannot_lower_the_feature_level() {
        let mut copy = Topology::default();
        copy.set(Row::Cluster { group: OURS, config_epoch: ConfigEpoch(1) });
        copy.set(Row::Level(Level::ELEVENTH));
        let older = v1::WatchEvent { needs: Level::TENTH.0, ..event(9, false, &[setting("a")]) };
        let error = WatchError::LowerLevel { ours: Level::ELEVENTH, theirs: Level::TENTH };
        assert_eq!(apply_event(&copy, older, OURS), Err(error));
    }

    #[test]
    fn event_of_a_higher_feature_level_is_rejected() {
        let newer = v1::WatchEvent { needs: Level::NEWEST.0 + 1, ..event(1, false, &[setting("a")]) };
        assert!(matches!(apply_event(&Topology::default(), newer, OURS), Err(WatchError::TooOld(_))));
    }
}
