//! Graceful shutdown of a primary. It requests a failover in its heartbeats, and waits a limited time for the
//! new cluster state before it stops.
//!
//! This module decides how long to wait. It does not wait if no replica is running or the meta group is
//! unreachable, and normally waits at most `hold-limit` plus a margin. It waits up to a minute if stopping
//! would destroy something: the data or the searches, while no replica is ready, or a long command, which cannot be
//! handed over. Clients are served meanwhile.
//!
//! The meta group plans the failover, and the lease and the log control the pause and the replies. If the
//! hand-over does not finish in time, the node stops as if it had been killed, and loses nothing that was
//! replicated.

use super::incarnation::IncarnationContext;
use capstan_node_engine::log::FollowerStatus;
use capstan_node_engine::replication::status::SessionPhase;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::timing::{MAINTENANCE_UNREACHABLE_AFTER_MS, busy_max};
use capstan_proto::topology::Topology;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time that a handover at shutdown may take in addition to `hold-limit`: for planning, two commits, and
/// the delivery of the new cluster state to this node.
pub(crate) const MARGIN: Duration = Duration::from_secs(3);
/// The meta group counts as unreachable, and unable to plan a failover, after this long without a heartbeat
/// response.
const META_UNREACHABLE_AFTER: Duration = Duration::from_millis(MAINTENANCE_UNREACHABLE_AFTER_MS);
/// A node that was told to wait for a replica outlasts this much silence of the meta group. Its leader may be stopping too.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(10);
/// After a handover, clients are assumed to have found the new primary once this node has received no command
/// for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// The longest time that the node keeps redirecting clients after a handover. Some, such as monitoring tools,
/// never stop sending commands.
const LINGER_MAX: Duration = Duration::from_secs(2);
/// A replica counts as receiving if its last acknowledgement is newer than this.
const RECEIVING_WINDOW: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for the handover at shutdown, even if `hold-limit` is higher or a full sync, a lag or a
/// long command delays it.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// After this long, the shard is handed to any replica that can get all the keys, even if the attempt may time out or
/// leave searches without an index. The rest of `WAIT_MAX` is for those attempts.
const READY_REPLICA_WAIT_MAX: Duration = Duration::from_secs(45);
/// The server stops after this long even if `hand_over_on_shutdown` has not returned.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(65);

const _: () = assert!(SHUTDOWN_TIMEOUT.as_millis() > WAIT_MAX.as_millis() + LINGER_MAX.as_millis());

/// Waits for a shutdown request, and then until the shard is handed over or further waiting is pointless.
pub(crate) async fn hand_over_on_shutdown(incarnation: &IncarnationContext) {
    let mut in_force = incarnation.in_force.subscribe();
    incarnation.core.engine.stopping.requested().await;
    let clock = &incarnation.core.engine.env.clock;
    let begun = clock.boot();
    let (mut asked, mut ready_since, mut logged) = (false, begun, None);
    let why = loop {
        let topology = incarnation.core.engine.topology_snapshot();
        // Act on `topology` only once it has taken effect in every lane. Paused commands are answered by
        // then.
        let installed = *in_force.borrow_and_update() >= topology.version;
        let now = clock.boot();
        if installed && topology.led_by(incarnation.node).is_none() {
            break "this node is not a primary";
        }
        let successor = find_successor(&topology, incarnation.node, &served(incarnation));
        if installed && successor == Successor::Missing {
            break "no replica is running";
        }
        let obstacle = obstacle(incarnation, successor, hold_limit(&topology), now);
        if obstacle.is_some() {
            ready_since = now;
        }
        if now.since(ready_since) > hold_limit(&topology) + MARGIN || now.since(begun) > WAIT_MAX {
            break "it timed out";
        }
        if obstacle != logged {
            logged = obstacle;
            obstacle.into_iter().for_each(|why| tracing::info!(why, "the handover is delayed"));
        }
        if obstacle.is_none()
            && now.since(incarnation.last_leader_reply().max(begun)) > META_UNREACHABLE_AFTER
        {
            break "the meta group is unreachable";
        }
        let can_wait = now.since(begun) < READY_REPLICA_WAIT_MAX;
        incarnation.report.handover_can_wait.store(can_wait, Ordering::SeqCst);
        if !asked {
            asked = true;
            tracing::info!("asking the meta group for a failover before stopping");
            incarnation.report.set_wants_handover(true);
        }
        tokio::select! {
            biased;
            // This cannot fail, because the sender lasts as long as the incarnation.
            _ = in_force.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    };
    let took_ms = clock.boot().since(begun).as_millis();
    tracing::info!(why, asked, took_ms, "the handover has ended");
    // Keep redirecting clients if this node has just stopped being a primary. In a rolling restart, that
    // failover happens before the stop request, so `asked` is false although clients still come here.
    let has_led = asked || incarnation.handing_over.load(Ordering::SeqCst) != 0;
    if has_led && incarnation.core.engine.topology().led_by(incarnation.node).is_none() {
        linger(incarnation).await;
    }
}

/// Returns the replication state of each replica. A full sync counts as running until it is on the replica's
/// disk, because the replica acknowledges nothing before that.
fn served(incarnation: &IncarnationContext) -> BTreeMap<NodeId, SessionPhase> {
    let mut served = incarnation.core.services.replication.served();
    let silent = incarnation.core.engine.log.followers().into_iter().filter(|follower| follower.acked == 0);
    served.extend(silent.map(|follower| (follower.node, SessionPhase::Copying)));
    served
}

/// Keeps redirecting clients until they stop sending commands. If a connection closes with a command in
/// flight, its client cannot know whether the command ran.
async fn linger(incarnation: &IncarnationContext) {
    let (clock, processed) = (&incarnation.core.engine.env.clock, &incarnation.core.engine.stats.processed);
    // Wait for the end of the failover's pause first, because the paused commands get their replies only
    // then.
    incarnation.core.engine.pauses.changed(&**clock).await;
    let begun = clock.boot();
    let (mut count, mut quiet_since) = (processed.load(Ordering::Relaxed), begun);
    while clock.boot().since(quiet_since) < QUIET_PERIOD && clock.boot().since(begun) < LINGER_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = processed.load(Ordering::Relaxed);
        if now != count {
            (count, quiet_since) = (now, clock.boot());
        }
    }
}

fn hold_limit(topology: &Topology) -> Duration {
    Duration::from_millis(topology.setting_number(HOLD_LIMIT)).min(WAIT_MAX)
}

/// Returns the reason why the meta group cannot start a failover yet, if there is one.
fn obstacle(
    incarnation: &IncarnationContext,
    successor: Successor,
    hold_limit: Duration,
    now: BootInstant,
) -> Option<&'static str> {
    let busy = incarnation.core.busy.longest(now).is_some_and(|(_, lasting)| lasting > busy_max(hold_limit));
    let is_preparing = incarnation.report.is_successor_preparing.load(Ordering::SeqCst)
        && now.since(incarnation.last_leader_reply()) <= ELECTION_WAIT_MAX;
    match successor {
        Successor::InFullSync => Some("the only replica is in a full sync"),
        Successor::Missing | Successor::Available if busy => Some("a long command is running"),
        Successor::Available if is_replica_catching_up(incarnation, now) => Some("the replicas lag"),
        Successor::Available if is_preparing => Some("no replica is ready yet"),
        Successor::Missing | Successor::Available => None,
    }
}

/// Returns whether the replicas lag, and one of them is still receiving.
fn is_replica_catching_up(incarnation: &IncarnationContext, now: BootInstant) -> bool {
    let log = &incarnation.core.engine.log;
    let is_receiving = |follower: &FollowerStatus| {
        follower.acked < log.sent() && follower.last_ack.is_some_and(|at| now.since(at) < RECEIVING_WINDOW)
    };
    log.replica_lag().counter().is_lagging() && log.followers().iter().any(is_receiving)
}

/// Whether a replica could replace this node as the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Successor {
    /// No replica is running.
    Missing,
    /// No replica is in sync yet, but one is in a full sync.
    InFullSync,
    /// A replica is following this node, or may reconnect shortly.
    Available,
}

fn find_successor(topology: &Topology, node: NodeId, served: &BTreeMap<NodeId, SessionPhase>) -> Successor {
    let Some(shard) = topology.led_by(node) else { return Successor::Missing };
    let is_running = |id: &&NodeId| topology.nodes.get(*id).is_some_and(|row| !row.dead);
    let living: Vec<Option<&SessionPhase>> =
        shard.replicas.iter().filter(is_running).map(|replica| served.get(replica)).collect();
    let is = |serving| living.contains(&Some(&serving));
    match (living.is_empty(), is(SessionPhase::Following), is(SessionPhase::Copying)) {
        (true, _, _) => Successor::Missing,
        (false, false, true) => Successor::InFullSync,
        (false, _, _) => Successor::Available,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{AttemptId, ConfigEpoch, Incarnation, ShardEpoch, ShardId, SpawnToken};
    use capstan_proto::topology::{Addresses, NodeRow, ProcessPlace, Row, ShardPhase, ShardRow};

    const SHARD: ShardId = ShardId([9; 20]);
    const INCARNATION: Incarnation = Incarnation { counter: 1, token: SpawnToken([1; 16]) };

    fn topology(dead: bool) -> Topology {
        let row = |id, dead| NodeRow {
            id: NodeId([id; 20]),
            incarnation: INCARNATION,
            place: ProcessPlace::default(),
            addresses: Addresses::default(),
            shard: Some(SHARD),
            dead,
            whole: true,
            software: String::new(),
            holding: Default::default(),
            reach: Default::default(),
        };
        let mut topology = Topology::default();
        topology.set(Row::Node(row(1, false)));
        topology.set(Row::Node(row(2, dead)));
        topology.set(Row::Shard(ShardRow {
            id: SHARD,
            number: 1,
            primary: NodeId([1; 20]),
            incarnation: INCARNATION,
            epoch: ShardEpoch(1),
            config_epoch: ConfigEpoch(1),
            replicas: vec![NodeId([2; 20])],
            phase: ShardPhase::Steady,
            last_attempt: AttemptId(0),
            floor: None,
            safety: Default::default(),
            witness_set: Default::default(),
        }));
        topology
    }

    #[test]
    fn shutdown_waits_for_the_full_sync_of_the_only_running_replica() {
        let successor = |dead, serving: Option<SessionPhase>| {
            let served = serving.map(|serving| (NodeId([2; 20]), serving)).into_iter().collect();
            find_successor(&topology(dead), NodeId([1; 20]), &served)
        };
        // The cluster state marks the replica as in sync in each case, because it was in sync earlier.
        assert_eq!(successor(false, Some(SessionPhase::Copying)), Successor::InFullSync);
        assert_eq!(successor(false, Some(SessionPhase::Following)), Successor::Available);
        assert_eq!(successor(false, None), Successor::Available, "its link may be back in a moment");
        assert_eq!(successor(true, None), Successor::Missing);
    }

    #[test]
    fn following_replica_is_a_successor_and_a_replica_has_none() {
        let mut topology = topology(false);
        let mut third = topology.nodes[&NodeId([2; 20])].clone();
        third.id = NodeId([3; 20]);
        topology.set(Row::Node(third));
        let mut shard = topology.shards[&SHARD].clone();
        shard.replicas.push(NodeId([3; 20]));
        topology.set(Row::Shard(shard));
        let served = BTreeMap::from([
            (NodeId([2; 20]), SessionPhase::Copying),
            (NodeId([3; 20]), SessionPhase::Following),
        ]);
        assert_eq!(find_successor(&topology, NodeId([1; 20]), &served), Successor::Available);
        assert_eq!(find_successor(&topology, NodeId([2; 20]), &served), Successor::Missing);
    }

    #[test]
    fn hold_limit_is_capped() {
        let mut topology = topology(false);
        assert_eq!(hold_limit(&topology), Duration::from_millis(2000));
        topology.set(Row::Setting { name: "hold-limit".into(), value: "86400000".into() });
        assert_eq!(hold_limit(&topology), WAIT_MAX);
    }
}
