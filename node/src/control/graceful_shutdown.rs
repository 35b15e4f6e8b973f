//! A primary that is about to stop lets a replica serve in its place first: it tells the meta group
//! with its heartbeats, and waits for the new cluster state, within a bound.
//!
//! It decides how long waiting makes sense: not without a living replica, not when the meta group has fallen silent, not
//! beyond the hold limit and a margin. What an end would destroy is worth a minute: the data, while the only replica is being
//! copied, and a long command, which cannot be handed over; clients are served meanwhile. It promotes nobody and lets
//! nothing go: the meta group plans, the lease and the log hold and release. What is not handed over in time ends as a killed
//! process would, without loss of what was replicated.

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

/// Beyond the hold limit: planning, two commits, and the way of the new state to this node.
pub(crate) const MARGIN: Duration = Duration::from_secs(3);
/// A meta group that has answered no heartbeat for so long plans nothing either.
const SILENT_AFTER: Duration = Duration::from_millis(3 * HEARTBEAT_MAX_MS);
/// A client that has not been heard of for so long has found the new primary.
const QUIET: Duration = Duration::from_millis(200);
/// Clients that go on coming (those that only look, for instance) are not waited for longer.
const LINGER_MAX: Duration = Duration::from_secs(2);
/// How often the bounds are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The bound that holds whatever the settings say, and whatever is waited for.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The server's own bound, should this file not come to an end.
pub(crate) const LONGEST: Duration = Duration::from_secs(65);

const _: () = assert!(LONGEST.as_millis() > WAIT_MAX.as_millis() + LINGER_MAX.as_millis());

/// Returns when a hand-over was wanted and is done, or there is no point in waiting for it.
pub(crate) async fn when_wanted(life: &Life) {
    let mut in_force = life.in_force.subscribe();
    life.core.engine.stopping.wanted().await;
    let clock = &life.core.engine.env.clock;
    let begun = clock.boot();
    let (mut asked, mut ready_since, mut said) = (false, begun, None);
    let why = loop {
        let topology = life.core.engine.topology_snapshot();
        // Only what is in force in every lane: commands that were held are answered by then.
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
            // Its sender lives as long as the life.
            _ = in_force.changed() => {}
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    };
    let took_ms = clock.boot().since(begun).as_millis();
    tracing::info!(why, asked, took_ms, "the handover has ended");
    // A rolling restart has a primary hand over just before it is told to stop: its clients are no further then.
    let has_led = asked || life.handing_over.load(Ordering::SeqCst) != 0;
    if has_led && life.core.engine.topology().led_by(life.node).is_none() {
        linger(life).await;
    }
}

/// What is done for each replica. A copy lasts until it is on the replica's disk: only then is anything acknowledged.
fn served(life: &Life) -> BTreeMap<NodeId, Serving> {
    let mut served = life.core.services.replication.served();
    let silent = life.core.engine.log.followers().into_iter().filter(|follower| follower.acked == 0);
    served.extend(silent.map(|follower| (follower.who, Serving::Copying)));
    served
}

/// Tells clients where to go until none comes any more. A connection that is closed while a command is on its way leaves its
/// client without an answer, and without knowing whether it was done.
async fn linger(life: &Life) {
    let (clock, processed) = (&life.core.engine.env.clock, &life.core.engine.stats.processed);
    // Held commands are answered when the hold ends.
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

/// Why the meta group begins no failover yet.
fn obstacle(life: &Life, heir: Heir, hold_limit: Duration, now: Boot) -> Option<&'static str> {
    let busy = life.core.busy.longest(now).is_some_and(|(_, lasting)| lasting > busy_max(hold_limit));
    match heir {
        Heir::Copied => Some("the only replica is in a full sync"),
        Heir::Nobody | Heir::Able if busy => Some("a long command is running"),
        Heir::Nobody | Heir::Able => None,
    }
}

/// Who could lead a shard in this node's place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Heir {
    /// No replica lives.
    Nobody,
    /// None has everything yet, but one is getting it.
    Copied,
    /// One that follows, or that may be back in a moment.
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
        // The state calls it whole in each case: it once was.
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
