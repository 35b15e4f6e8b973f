//! Graceful shutdown of a primary. It requests a failover in its heartbeats, and waits a limited time for the
//! new cluster state before it stops.
//!
//! This module decides how long to wait. It does not wait if no replica is running or the meta group is
//! unreachable, and normally waits at most `hold-limit` plus a margin. It waits up to a minute if stopping
//! would destroy something: the data, while the only replica is in a full sync, or a long command, which
//! cannot be handed over. Clients are served meanwhile.
//!
//! The meta group plans the failover, and the lease and the log control the pause and the replies. If the
//! hand-over does not finish in time, the node stops as if it had been killed, and loses nothing that was
//! replicated.

use super::life::Life;
use crate::replication::status::Serving;
use capstan_proto::env::Boot;
use capstan_proto::ids::NodeId;
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::timing::{HEARTBEAT_MAX_MS, busy_max};
use capstan_proto::topology::Topology;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time allowed in addition to `hold-limit`: for planning, two commits, and the delivery of the new state to
/// this node.
pub(crate) const MARGIN: Duration = Duration::from_secs(3);
/// The meta group counts as unreachable, and unable to plan a failover, after this long without a heartbeat
/// response.
const SILENT_AFTER: Duration = Duration::from_millis(3 * HEARTBEAT_MAX_MS);
/// After this long without any command, clients are assumed to have found the new primary.
const QUIET: Duration = Duration::from_millis(200);
/// Maximum wait for clients that keep sending commands, such as monitoring tools.
const LINGER_MAX: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Maximum wait for the hand-over, regardless of settings and obstacles.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The server's own timeout for the graceful shutdown, in case this module never returns.
pub(crate) const LONGEST: Duration = Duration::from_secs(65);

const _: () = assert!(LONGEST.as_millis() > WAIT_MAX.as_millis() + LINGER_MAX.as_millis());

/// Waits for a shutdown request, and then until the shard is handed over or further waiting is pointless.
pub(crate) async fn when_wanted(life: &Life) {
    let mut in_force = life.in_force.subscribe();
    life.core.engine.stopping.wanted().await;
    let clock = &life.core.engine.env.clock;
    let begun = clock.boot();
    let (mut asked, mut ready_since, mut said) = (false, begun, None);
    let why = loop {
        let topology = life.core.engine.topology_snapshot();
        // Act only on a state that is in force in every lane. Paused commands are answered by then.
        let installed = *in_force.borrow_and_update() >= topology.version;
        let now = clock.boot();
        if installed && topology.led_by(life.node).is_none() {
            break "this node is not a primary";
        }
        let heir = heir(&topology, life.node, &served(life));
        if installed && heir == Heir::Nobody {
            break "no replica is running";
        }
        let obstacle = obstacle(life, heir, hold_limit(&topology), now);
        if obstacle.is_some() {
            ready_since = now;
        }
        if now.since(ready_since) > hold_limit(&topology) + MARGIN || now.since(begun) > WAIT_MAX {
            break "it timed out";
        }
        if obstacle != said {
            said = obstacle;
            obstacle.into_iter().for_each(|why| tracing::info!(why, "the handover is delayed"));
        }
        if obstacle.is_none() && now.since(life.heard().max(begun)) > SILENT_AFTER {
            break "the meta group is unreachable";
        }
        if !asked {
            asked = true;
            tracing::info!("asking the meta group for a failover before stopping");
            life.report.set_wants_handover(true);
        }
        tokio::select! {
            biased;
            // This cannot fail, because the sender lasts as long as the incarnation.
            _ = in_force.changed() => {}
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    };
    let took_ms = clock.boot().since(begun).as_millis();
    tracing::info!(why, asked, took_ms, "the handover has ended");
    // In a rolling restart, a primary hands over just before it is asked to stop, so its clients have not
    // moved yet either.
    let has_led = asked || life.handing_over.load(Ordering::SeqCst) != 0;
    if has_led && life.core.engine.topology().led_by(life.node).is_none() {
        linger(life).await;
    }
}

/// Returns the replication state of each replica. A full sync counts as running until it is on the replica's
/// disk, because the replica acknowledges nothing before that.
fn served(life: &Life) -> BTreeMap<NodeId, Serving> {
    let mut served = life.core.services.replication.served();
    let silent = life.core.engine.log.followers().into_iter().filter(|follower| follower.acked == 0);
    served.extend(silent.map(|follower| (follower.who, Serving::Copying)));
    served
}

/// Keeps redirecting clients until they stop sending commands. If a connection closes with a command in
/// flight, its client cannot know whether the command ran.
async fn linger(life: &Life) {
    let (clock, processed) = (&life.core.engine.env.clock, &life.core.engine.stats.processed);
    // Paused commands are answered when the pause ends.
    life.core.engine.hold.passed(&**clock).await;
    let begun = clock.boot();
    let (mut count, mut quiet_since) = (processed.load(Ordering::Relaxed), begun);
    while clock.boot().since(quiet_since) < QUIET && clock.boot().since(begun) < LINGER_MAX {
        tokio::time::sleep(LOOK_EVERY).await;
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
fn obstacle(life: &Life, heir: Heir, hold_limit: Duration, now: Boot) -> Option<&'static str> {
    let busy = life.core.busy.longest(now).is_some_and(|(_, lasting)| lasting > busy_max(hold_limit));
    match heir {
        Heir::Copied => Some("the only replica is in a full sync"),
        Heir::Nobody | Heir::Able if busy => Some("a long command is running"),
        Heir::Nobody | Heir::Able => None,
    }
}

/// Whether a replica could replace this node as the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Heir {
    /// No replica is running.
    Nobody,
    /// No replica is in sync yet, but one is in a full sync.
    Copied,
    /// A replica is following this node, or may reconnect shortly.
    Able,
}

fn heir(topology: &Topology, node: NodeId, served: &BTreeMap<NodeId, Serving>) -> Heir {
    let Some(shard) = topology.led_by(node) else { return Heir::Nobody };
    let lives = |id: &&NodeId| topology.nodes.get(*id).is_some_and(|row| !row.dead);
    let living: Vec<Option<&Serving>> =
        shard.replicas.iter().filter(lives).map(|replica| served.get(replica)).collect();
    let is = |serving| living.contains(&Some(&serving));
    match (living.is_empty(), is(Serving::Following), is(Serving::Copying)) {
        (true, _, _) => Heir::Nobody,
        (false, false, true) => Heir::Copied,
        (false, _, _) => Heir::Able,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{AttemptId, ConfigEpoch, Incarnation, ShardEpoch, ShardId, SpawnToken};
    use capstan_proto::topology::{Addresses, NodeRow, ProcessPlace, Row, ShardPhase, ShardRow};

    const SHARD: ShardId = ShardId([9; 20]);
    const LIFE: Incarnation = Incarnation { counter: 1, token: SpawnToken([1; 16]) };

    fn topology(dead: bool) -> Topology {
        let row = |id, dead| NodeRow {
            id: NodeId([id; 20]),
            incarnation: LIFE,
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
            incarnation: LIFE,
            epoch: ShardEpoch(1),
            config_epoch: ConfigEpoch(1),
            replicas: vec![NodeId([2; 20])],
            phase: ShardPhase::Steady,
            last_attempt: AttemptId(0),
            floor: None,
            safety: Default::default(),
        }));
        topology
    }

    #[test]
    fn the_only_living_replica_is_waited_for_while_it_is_copied() {
        let heir = |dead, serving: Option<Serving>| {
            let served = serving.map(|serving| (NodeId([2; 20]), serving)).into_iter().collect();
            heir(&topology(dead), NodeId([1; 20]), &served)
        };
        // The cluster state marks the replica as in sync in each case, because it was in sync earlier.
        assert_eq!(heir(false, Some(Serving::Copying)), Heir::Copied);
        assert_eq!(heir(false, Some(Serving::Following)), Heir::Able);
        assert_eq!(heir(false, None), Heir::Able, "its link may be back in a moment");
        assert_eq!(heir(true, None), Heir::Nobody);
    }

    #[test]
    fn a_replica_that_follows_takes_over_whoever_else_is_copied_and_a_replica_hands_nothing_over() {
        let mut topology = topology(false);
        let mut third = topology.nodes[&NodeId([2; 20])].clone();
        third.id = NodeId([3; 20]);
        topology.set(Row::Node(third));
        let mut shard = topology.shards[&SHARD].clone();
        shard.replicas.push(NodeId([3; 20]));
        topology.set(Row::Shard(shard));
        let served =
            BTreeMap::from([(NodeId([2; 20]), Serving::Copying), (NodeId([3; 20]), Serving::Following)]);
        assert_eq!(heir(&topology, NodeId([1; 20]), &served), Heir::Able);
        assert_eq!(heir(&topology, NodeId([2; 20]), &served), Heir::Nobody);
    }

    #[test]
    fn the_hold_limit_that_counts_has_an_end_of_its_own() {
        let mut topology = topology(false);
        assert_eq!(hold_limit(&topology), Duration::from_millis(2000));
        topology.set(Row::Setting { name: "hold-limit".into(), value: "86400000".into() });
        assert_eq!(hold_limit(&topology), WAIT_MAX);
    }
}
